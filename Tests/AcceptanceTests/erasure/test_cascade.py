"""A cascading erasure removes a key from every resource of a pipeline, and changes nothing else."""

import base64
import contextlib
import json
import re
import sqlite3

import pytest

from support.cli import Cli
from support.connectors import ConnectorServer
from support.consumers import settle, subscribe, take
from support.erased_stream import AT_ONCE, file_contents
from support.monitoring import conforming
from support.polling import until
from support.query_api import append, create, rows, wait_for, wait_for_records
from support.receiver import SECRET, Receiver
from support.scripted_source import record, state
from support.tokens import bearer

NAMES = ["ada", "bob", "eve"]


def person(name, version=1):
    return {"id": name, "city": "Bath", "note": f"note-of-{name}-{version}"}


def send(server, stream, key="ada", query="", secret=None):
    body = {"key": key, "cascade": True}
    return server.request("POST", f"/v1/streams/{stream}:erase{query}", body, secret and bearer(secret), timeout=120)


def cascade(server, stream, **options):
    answer = send(server, stream, **options)
    assert answer.status == 200, answer
    return conforming(answer.json, "/v1/streams/{stream}:erase", "post")


def places(items):
    return {(item["type"], item["name"]) for item in items if "name" in item}


def wait_done(server, stream, result):
    path = f"/v1/streams/{stream}/erasures/{result['erasure']['id']}"
    wait_for(server, path, lambda status: status["state"] == "done")


def keys(server, stream):
    return sorted(one.get("key") or "" for one in server.read_all(stream))


def files_with(server, text):
    """Also searches Base64, in which webhook attempts are stored."""
    forms = [text.encode()] + [base64.b64encode(b"x" * shift + text.encode())[4:-4] for shift in range(3)]
    pattern = re.compile(b"|".join(map(re.escape, forms)))
    return [name for name, data in file_contents(server.directory) if pattern.search(data)]


def select(path, table):
    with contextlib.closing(sqlite3.connect(path, timeout=10)) as database, contextlib.suppress(sqlite3.Error):
        return sorted(row[0] for row in database.execute(f"SELECT id FROM {table}"))
    return None


@pytest.fixture
def pipeline(tmp_path):
    server = ConnectorServer(
        tmp_path / "server", ["source-scripted", "destination-sqlite"], [*AT_ONCE, "--webhook-allow", "127.0.0.0/8"])
    yield server.start()
    server.close()


def test_no_file_keeps_the_person_and_everything_else_stays(pipeline, tmp_path):
    server, database = pipeline, tmp_path / "copy.db"
    server.create("people", {"table": True, "shards": 2})
    for stream in ("dead", "failed"):
        server.create(stream)
    create(server, "views", "profiles", "SELECT * FROM people")
    create(server, "views", "cities", "SELECT city, count(*) AS n, min(note) AS first FROM people GROUP BY city")
    create(server, "queries", "notes", "SELECT id, note FROM people", into="out")
    subscribe(server, "worker", "out", dead_letter={"stream": "dead"})
    with Receiver(lambda post: (200, {}, post.body)) as receiver:
        subscribe(server, "hook", "out", delivery={"type": "webhook", "url": receiver.url, "secret": SECRET})
        server.connect(
            "copy", "destination-sqlite", {"path": str(database)}, stream="people", target="people",
            mode="append_dedup", primary_key=["id"])
        # The catalog encrypts this configuration.
        lines = [record(person(name)) for name in NAMES] + [state()]
        server.connect(
            "crm", "source-scripted", {"lines": lines}, schedule="once",
            streams=[{"name": "rows", "stream": "people", "primary_key": ["id"]}])
        server.wait_for("crm", "completed")
        messages = take(server, "worker", 3)
        settle(server, "worker", term=[{"ack_id": one["ack_id"], "reason": one["value"]["note"]} for one in messages])
        wait_for_records(server, "dead", 3)
        wait_for(server, "/v1/subscriptions/hook/attempts", lambda page: len(page["items"]) == 3)
        until(lambda: select(database, "people") == NAMES)
        assert rows(server, "cities")["Bath"]["first"] == "note-of-ada-1"
        server.stop()
        server.start()
        attempts = server.get("/v1/subscriptions/hook/attempts").json["items"]
        assert files_with(server, "note-of-ada")

        preview = cascade(server, "people", query="?dry_run=true")
        assert places(preview["plan"]) == {
            ("table", "people"), ("view", "profiles"), ("view", "cities"), ("query", "notes"), ("query_output", "out"),
            ("dead_letters", "dead"), ("consumer", "worker"), ("webhook", "hook"), ("connector", "copy"),
            ("source_connector", "crm")}
        assert places(preview["copies"]) == {("source_connector", "crm"), ("webhook", "hook"), ("consumer", "worker")}
        assert preview["records"] == "1" and sorted(rows(server, "people")) == NAMES

        result = cascade(server, "people")
        assert result["plan"] == preview["plan"]
        assert sorted(rows(server, "people")) == sorted(rows(server, "profiles")) == ["bob", "eve"]
        assert rows(server, "cities") == {"Bath": {"city": "Bath", "n": 2, "first": "note-of-bob-1"}}
        assert "note-of-ada" not in json.dumps([server.read_all(name) for name in ("people", "out", "dead")])

        def is_done():
            pulled = server.request("POST", "/v1/subscriptions/worker:pull", {"wait": "0s"}).json["messages"]
            if pulled:
                settle(server, "worker", ack=[one["ack_id"] for one in pulled])
            return server.get(f"/v1/streams/people/erasures/{result['erasure']['id']}").json

        until(is_done, accept=lambda status: status["state"] == "done")
        assert files_with(server, "note-of-ada") == []
        until(lambda: select(database, "people") == ["bob", "eve"])
        server.kill()
        server.start()
        assert files_with(server, "note-of-ada") == []
        for stream in ("people", "profiles", "out", "dead"):
            assert keys(server, stream) == ["bob", "eve"], stream
        reasons = [one["reason"] for one in server.get("/v1/subscriptions/worker/dead-letters").json["items"]]
        assert sorted(reasons) == ["erased", "note-of-bob-1", "note-of-eve-1"]
        kept = server.get("/v1/subscriptions/hook/attempts").json["items"][-3:]
        assert [one["id"] for one in kept] == [one["id"] for one in attempts]
        assert [one for one in kept if one in attempts] == [one for one in attempts if "note-of-ada" not in str(one)]
        append(server, "people", [person("zoe")], key="id")
        until(lambda: select(database, "people") == ["bob", "eve", "zoe"])
        assert server.connector("crm")["state"] == "completed"


def test_only_the_destinations_that_can_delete_the_row_receive_the_delete(pipeline, tmp_path):
    server = pipeline
    server.create("dead")
    sinks = {
        "latest": {"mode": "append_dedup", "primary_key": ["id"]}, "history": {"mode": "append"},
        "notes": {"mode": "append_dedup", "primary_key": ["note"], "dead_letter": {"stream": "dead"}}}
    for name, fields in sinks.items():
        server.connect(name, "destination-sqlite", {"path": str(tmp_path / name)}, stream="s", target="t", **fields)
    append(server, "s", [*map(person, NAMES), {"id": "ada"}, {"id": "bob"}], key="id")
    until(lambda: keys(server, "dead") == ["ada", "bob"])
    until(lambda: select(tmp_path / "latest", "t") == NAMES and len(select(tmp_path / "history", "t") or []) == 5)
    result = cascade(server, "s")
    assert places(result["copies"]) == {("connector", "history"), ("connector", "notes")}
    wait_done(server, "s", result)
    append(server, "s", [person("zoe")], key="id")
    until(lambda: select(tmp_path / "latest", "t") == ["bob", "eve", "zoe"])
    until(lambda: select(tmp_path / "history", "t") == ["ada", "ada", "bob", "bob", "eve", "zoe"])
    until(lambda: select(tmp_path / "notes", "t") == [*NAMES, "zoe"])
    assert keys(server, "dead") == ["bob"]


def test_forks_and_cycles_are_followed_and_untraced_copies_are_named(fresh, tmp_path):
    server = fresh(*AT_ONCE).start()
    assert server.request("PUT", "/v1/stream/s", None, {"Content-Type": "application/json"}).status == 201
    for stream in ("retry", "shared", "other"):
        server.create(stream)
    for stream in ("s", "retry", "shared"):
        append(server, stream, map(person, NAMES), key="id")
    assert server.request("PUT", "/v1/stream/branch", None, {"Stream-Forked-From": "/v1/stream/s"}).status == 201
    for stream, dead in [("s", "retry"), ("retry", "s"), ("s", "shared"), ("other", "shared")]:
        subscribe(server, f"{stream}-{dead}", stream, dead_letter={"stream": dead})
    create(server, "queries", "rekey", "SELECT city AS _key, note FROM s", into="by-city")
    wait_for_records(server, "by-city", 3)
    assert "note-of-ada" in json.dumps(server.read_all("branch"))
    output = Cli(tmp_path, server).run("streams", "erase", "s", "--key", "ada", "--cascade", "--wait").output
    plan, copies = output.split("Copies may remain")
    assert "fork branch" in plan and "dead_letters retry" in plan and "The bytes are removed" in copies
    assert "dead_letters shared" in copies and "query_output by-city" in copies
    for stream in ("s", "retry", "branch"):
        assert keys(server, stream) == ["bob", "eve"], stream
    assert keys(server, "shared") == NAMES and keys(server, "by-city") == ["Bath"] * 3


def test_a_missing_scope_changes_nothing_and_names_only_visible_resources(fresh):
    server = fresh().start()
    for stream in ("s", "dead"):
        server.create(stream)
    append(server, "s", map(person, NAMES), key="id")
    subscribe(server, "private", "s", dead_letter={"stream": "dead"})
    root = server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"]

    def token(name, *scopes):
        return server.request("PUT", f"/v1/tokens/{name}", {"scopes": scopes}, bearer(root)).json["secret"]

    narrow = token("narrow", "streams:erase:s", "streams:read:dead")
    for query in ("?dry_run=true", ""):
        rejected = send(server, "s", query=query, secret=narrow)
        assert (rejected.status, rejected.json["scopes"]) == (403, ["streams:erase:dead"])
        assert "cannot see" in rejected.json["detail"] and b"private" not in rejected.body
    assert server.request("GET", "/v1/streams/s/erasures", None, bearer(narrow)).json["items"] == []
    enough = token("enough", "streams:erase:*", "subscriptions:manage:private")
    erasure = cascade(server, "s", secret=enough)["erasure"]
    assert "subscription private" in str(erasure["waiting_for"])
    seen = server.request("GET", f"/v1/streams/s/erasures/{erasure['id']}", None, bearer(narrow)).json["waiting_for"]
    assert "stream dead" in str(seen) and "cannot see" in seen[-1] and "private" not in str(seen)


def test_an_interrupted_cascade_is_done_only_after_it_is_repeated(fresh):
    server = fresh().start()
    server.create("s")
    server.create("dead", {"shards": 1024})
    subscribe(server, "worker", "s", dead_letter={"stream": "dead"})
    append(server, "s", map(person, NAMES), key="id")
    settle(server, "worker", term=[{"ack_id": one["ack_id"], "reason": "bad"} for one in take(server, "worker", 3)])
    until(lambda: server.get("/v1/subscriptions/worker/dead-letters").json["items"][2:])
    # A stream with this many shards has room for 1,024 pending keys.
    for count in (1000, 24):
        assert server.request("POST", "/v1/streams/dead:erase", {"keys": [f"{n}" for n in range(count)]}).status == 200
    failed = send(server, "s")
    assert failed.status == 503 and "stream dead" in failed.json["detail"] and keys(server, "s") == ["bob", "eve"]
    server.kill()
    server.arguments += AT_ONCE
    server.start()
    path = f"/v1/streams/s/erasures/{failed.json['erasure']}"
    wait_for(server, "/v1/streams/dead/erasures", lambda page: page["items"][0]["state"] == "done")
    status = wait_for(server, path, lambda status: len(status["waiting_for"]) == 1)
    assert (status["state"], status["completed_at"]) == ("removing", None) and "repeat it" in status["waiting_for"][0]
    assert b"millrace_erasure_open_cascades 1" in server.get("/metrics").body
    result = cascade(server, "s")
    assert result["erasure"]["id"] == status["id"]
    wait_done(server, "s", result)
    assert files_with(server, "note-of-ada") == [] and files_with(server, "note-of-bob")
    wait_done(server, "s", cascade(server, "s"))
    assert keys(server, "s") == ["bob", "eve"]


def test_rejected_appends_can_be_erased(server, name):
    for stream in (name, f"{name}.dead"):
        server.create(stream)
    for key in NAMES:
        answer = server.append(name, "{", {"Record-Key": key}, raw=True, query=f"?dead_letter={name}.dead")
        assert answer.status == 200, answer
    assert server.append(name, {"id": 1}, query="?key_pointer=/note-of-ada").status == 400
    assert b"note-of-ada" in server.get(f"/v1/streams/{name}/rejections").body
    assert {"type", "next_step"} == next(
        copy for copy in cascade(server, name)["copies"] if copy["type"] == "dead_letters").keys()
    assert b"note-of-ada" not in server.get(f"/v1/streams/{name}/rejections").body
    cascade(server, f"{name}.dead")
    assert keys(server, f"{name}.dead") == ["bob", "eve"]
