"""The routes and commands that erase keys: input, scopes, the audit entry, the status and the list of copies."""

import contextlib
import json

import pytest

from support.cli import Cli
from support.consumers import subscribe
from support.monitoring import conforming
from support.polling import until
from support.tokens import Tokens, bearer

ALWAYS = [("http_caches", None), ("backups", None)]


def erase(server, stream, body, query="", secret=None):
    body = {"cascade": False, **body}
    answer = server.request("POST", f"/v1/streams/{stream}:erase{query}", body, secret and bearer(secret))
    assert answer.status == 200, answer
    return conforming(answer.json, "/v1/streams/{stream}:erase", "post")


def copies(server, stream, secret=None):
    found = erase(server, stream, {"key": "k"}, "?dry_run=true", secret)["copies"]
    return [(copy["type"], copy.get("name")) for copy in found]


def fill(server, stream, keys):
    for key in keys:
        assert server.append(stream, key, {"Record-Key": key}).status == 200


def values(server, stream):
    return [record["value"] for record in server.read_all(stream)]


def test_a_dry_run_counts_and_each_form_of_the_key_erases(server, stream):
    path = f"/v1/streams/{stream}/erasures"
    fill(server, stream, "aabcde")
    preview = erase(server, stream, {"key": "a"}, "?dry_run=true")
    assert (preview["dry_run"], preview["records"], preview["records_complete"]) == (True, "2", True)
    assert values(server, stream) == list("aabcde") and server.get(path).json["items"] == []
    bodies = [{"key": "a"}, {"keys": ["b", "c"]}, {"key_base64": "ZA=="}]
    ids = [erase(server, stream, body)["erasure"]["id"] for body in bodies]
    assert values(server, stream) == ["e"]
    first = conforming(server.get(f"{path}?page_size=2").json, "/v1/streams/{stream}/erasures")
    rest = server.get(f"{path}?page_token={first['next_page_token']}").json
    assert [item["id"] for item in first["items"] + rest["items"]] == ids[::-1]
    one = conforming(server.get(f"{path}/{ids[1]}").json, "/v1/streams/{stream}/erasures/{erasure}")
    assert (one["state"], one["key_count"], len(one["waiting_for"])) == ("removing", 2, 1)
    for unknown in ("1", "x", "9" * 30):
        assert server.get(f"{path}/{unknown}").json["code"] == "erasure_not_found"


@pytest.mark.parametrize("body, code", [
    (None, "missing_field"), ({"key": 7}, "wrong_type"), ({"key": None}, "wrong_type"), ({"keys": "a"}, "wrong_type"),
    ({"keys": ["a", 7]}, "wrong_type"), ({"keys": []}, "bad_value"), ({"keys": ["a"] * 1001}, "bad_value"),
    ({"key": "a", "keys": ["a"]}, "bad_value"), ({"key_base64": "?"}, "bad_value"),
    ({"key": ""}, "bad_value"), ({"keys": ["a", ""]}, "bad_value"),
    ({"key": "a", "cascade": "yes"}, "wrong_type"), ({"cascade": True}, "missing_field"),
    ({"key": "a", "dry_run": True}, "unknown_field")])
def test_invalid_input_erases_nothing(server, stream, body, code):
    fill(server, stream, "a")
    answer = server.request("POST", f"/v1/streams/{stream}:erase", body)
    assert (answer.status, answer.json["code"]) == (400, code)
    assert values(server, stream) == ["a"]


def test_copies_are_followed_downstream_and_only_visible_ones_are_named(fresh):
    server = fresh("--webhook-allow", "127.0.0.0/8").start()
    for name in ("s", "dead", "unrelated"):
        server.create(name)
    for path, fields in {
            "queries/q": {"sql": "SELECT * FROM s", "into": "out"},
            "views/v": {"sql": "SELECT user, count(*) AS n FROM out GROUP BY user"}}.items():
        assert server.request("PUT", f"/v1/{path}", fields).status == 201
    subscribe(server, "worker", "v", dead_letter={"stream": "dead"})
    subscribe(server, "hook", "dead", delivery={"type": "webhook", "url": server.url})
    subscribe(server, "bystander", "unrelated", dead_letter={"stream": "s"})
    downstream = [("view", "v"), ("dead_letters", "dead"), ("webhook", "hook"), ("consumer", "worker"), *ALWAYS]
    assert copies(server, "s") == [("query", "q"), ("query_output", "out"), *downstream]
    assert copies(server, "out") == [("query", "q"), *downstream]
    for query in ("", "?dry_run=true"):
        rejected = server.request("POST", f"/v1/streams/v:erase{query}", {"key": "k"})
        assert rejected.status == 403 and "/v1/views/v:erase" in rejected.json["detail"]
    root = bearer(server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"])
    narrow = server.request("PUT", "/v1/tokens/narrow", {"scopes": ["streams:erase:s", "streams:read:dead"]}, root)
    assert copies(server, "s", narrow.json["secret"]) == [("dead_letters", "dead"), ("other", None), *ALWAYS]


def test_copies_include_the_source_and_the_siblings_of_a_fork(server, name):
    assert server.request("PUT", f"/v1/stream/{name}", [1]).status == 201
    left, right = f"{name}.left", f"{name}.right"
    for fork in (left, right):
        headers = {"Stream-Forked-From": f"/v1/stream/{name}"}
        assert server.request("PUT", f"/v1/stream/{fork}", None, headers).status == 201
    assert copies(server, name) == [("fork", left), ("fork", right), *ALWAYS]
    assert copies(server, left) == [("fork_source", name), ("fork", right), *ALWAYS]


def test_erasing_has_its_own_scope_and_is_audited_without_the_key(fresh, tmp_path):
    server = fresh().start()
    tokens = Tokens(server.port, tmp_path / "foreign")
    manager = tokens.make("manager", ["streams:manage:*", "streams:read:_audit"])
    eraser = tokens.make("eraser", ["streams:erase:orders"])
    body = {"key": "ada@example.com"}
    assert tokens.ask("POST", "/v1/streams/orders:erase", body, manager)[2]["scopes"] == ["streams:erase:orders"]
    assert "system stream" in tokens.ask("POST", "/v1/streams/_audit:erase", body)[2]["detail"]
    responses = [erase(server, "orders", body, query, eraser) for query in ("?dry_run=true", "")]
    for secret in (manager, eraser):
        assert len(tokens.ask("GET", "/v1/streams/orders/erasures", secret=secret)[2]["items"]) == 1

    def entries():
        records = tokens.ask("GET", "/v1/streams/_audit/records", secret=manager)[2]["records"]
        return [record["value"] for record in records if record["value"]["token"] == "eraser"]

    until(lambda: len(entries()) == 2)
    assert [(one["operation"], one.get("dry_run")) for one in entries()] == [("eraseKey", True), ("eraseKey", None)]
    assert body["key"] not in json.dumps([responses, entries()]) + server.log_text()


def test_the_command_erases_and_waits(fresh, tmp_path):
    server = fresh("--erase-interval", "0s").start()
    server.create("s")
    fill(server, "s", "aabcd")
    cli = Cli(tmp_path, server)
    for flags in ([], ["--key", ""]):
        assert "missing or empty" in cli.run("streams", "erase", "s", *flags, code=64).error
    assert "UTF-8" in cli.run("streams", "erase", "s", "--key-file", "-", given="a".encode("utf-16"), code=64).error
    for key, is_padded in [(" a", True), ("a\t", True), ("a b", False)]:
        assert ("whitespace" in cli.run("streams", "erase", "s", "--key", key, "--dry-run").error) == is_padded
    preview = cli.run("streams", "erase", "s", "--key", "a", "--dry-run").output
    assert "Would erase 2 records" in preview and "backups" in preview
    assert values(server, "s") == list("aabcd")
    result = cli.run("streams", "erase", "s", "--key-file", "-", "--wait", "--json", given="\ufeffa\r\nb\r\n")
    first = json.loads(result.output)["erasure"]
    assert (first["state"], first["waiting_for"], values(server, "s")) == ("done", [], ["c", "d"])
    for key, is_missing in [("c", False), ("typo", True)]:
        assert ("Check the spelling" in cli.run("streams", "erase", "s", "--key", key).error) == is_missing
    for number in range(32):
        erase(server, "s", {"key": str(number)})
    listed = json.loads(cli.run("streams", "erasures", "s", "--wait", "--json").output)["items"]
    assert [item["state"] for item in listed] == ["done"] * 32
    assert server.get(f"/v1/streams/s/erasures/{first['id']}").json["state"] == "done"
    for is_deleted in (False, True):
        if is_deleted:
            assert server.request("DELETE", "/v1/streams/s").status == 204
        assert "no longer listed" in server.get(f"/v1/streams/s/erasures/{first['id']}").json["warning"]
        for mistyped in ("1", first["id"][:-1]):
            assert server.get(f"/v1/streams/s/erasures/{mistyped}").json["code"] == "erasure_not_found"


@pytest.mark.parametrize("reply, remaining", [("\n", ["a"]), ("y\n", [])])
def test_the_command_asks_in_a_terminal(server, stream, tmp_path, reply, remaining):
    fill(server, stream, "a")
    with contextlib.closing(Cli(tmp_path, server).terminal("streams", "erase", stream, "--key", "a")) as terminal:
        terminal.read("[y/N]")
        assert "Permanently erase 1 record " in terminal.text
        terminal.type(reply)
        assert terminal.end() == len(remaining)
    assert values(server, stream) == remaining
