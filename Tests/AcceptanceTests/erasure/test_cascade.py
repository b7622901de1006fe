"""A cascading erasure removes a key from every resource of a pipeline, and changes nothing else."""

import base64
import contextlib
import json
import os
import shutil
import signal
import sqlite3

import pytest

from support import erased_stream
from support.backups import take as take_backup
from support.cli import Cli
from support.connectors import ConnectorServer
from support.consumers import settle, subscribe, take
from support.data_files import data as data_directory
from support.data_files import tool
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
    erased_stream.wait_done(server, path)


def keys(server, stream):
    return sorted(one.get("key") or "" for one in server.read_all(stream))


def files_with(server, text):
    """Also searches Base64, in which webhook attempts are stored."""
    forms = [text.encode()] + [
        base64.b64encode(b"x" * shift + text.encode())[4:(shift + len(text)) * 4 // 3] for shift in range(3)]
    contents = ((name, data.rstrip(b"\0")) for name, data in file_contents(server.directory))
    return [name for name, data in contents if any(form in data for form in forms)]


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
    server.create("dead")
    create(server, "views", "profiles", "SELECT * FROM people")
    create(server, "views", "cities", "SELECT city, count(*) AS n FROM people GROUP BY city")
    create(server, "queries", "notes", "SELECT id, note FROM people", into="out")
    subscribe(server, "worker", "out", dead_letter={"stream": "dead"})
    with Receiver(lambda post: (200, {}, post.body)) as receiver:
        subscribe(server, "hook", "out", delivery={"type": "webhook", "url": receiver.url, "secret": SECRET})
        server.connect(
            "copy", "destination-sqlite", {"path": str(database)}, stream="people", target="people",
            mode="append_dedup", primary_key=[["id"]])
        # The catalog encrypts this configuration.
        lines = [record(person(name)) for name in NAMES] + [state()]
        server.connect(
            "crm", "source-scripted", {"lines": lines}, schedule="once",
            streams=[{"name": "rows", "stream": "people", "primary_key": [["id"]]}])
        server.wait_for("crm", "completed")
        messages = take(server, "worker", 3)
        reasons = [{"ack_id": one["ack_id"], "reason": one["record"]["value"]["note"]} for one in messages]
        settle(server, "worker", term=reasons)
        wait_for_records(server, "dead", 3)
        wait_for(server, "/v1/subscriptions/hook/attempts", lambda page: len(page["items"]) == 3)
        until(lambda: select(database, "people") == NAMES)
        assert rows(server, "cities")["Bath"]["n"] == 3
        server.stop()
        server.start()
        attempts = server.get("/v1/subscriptions/hook/attempts").json["items"]
        assert files_with(server, "note-of-ada")

        preview = cascade(server, "people", query="?dry_run=true")
        assert places(preview["plan"]) == {
            ("table", "people"), ("view", "profiles"), ("view", "cities"), ("query", "notes"), ("query_output", "out"),
            ("dead_letters", "dead"), ("consumer", "worker"), ("webhook", "hook"), ("connector", "copy"),
            ("source_connector", "crm")}
        assert places(preview["copies"]) == {
            ("source_connector", "crm"), ("webhook", "hook"), ("consumer", "worker")}
        assert preview["records"] == "1" and sorted(rows(server, "people")) == NAMES

        result = cascade(server, "people")
        assert result["plan"] == preview["plan"]
        assert "checkpoints" in next(copy for copy in result["copies"] if copy.get("name") == "crm")["next_step"]
        assert sorted(rows(server, "people")) == sorted(rows(server, "profiles")) == ["bob", "eve"]
        assert rows(server, "cities") == {"Bath": {"city": "Bath", "n": 2}}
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
        reasons = [one["reason"] for one in server.get("/v1/subscriptions/worker/dead_letters").json["items"]]
        assert sorted(reasons) == ["erased", "note-of-bob-1", "note-of-eve-1"]
        kept = server.get("/v1/subscriptions/hook/attempts").json["items"][-3:]
        assert [one["id"] for one in kept] == [one["id"] for one in attempts]
        assert [one for one in kept if one in attempts] == [one for one in attempts if "note-of-ada" not in str(one)]
        append(server, "people", [person("zoe")], key="id")
        until(lambda: select(database, "people") == ["bob", "eve", "zoe"])
        assert server.connector("crm")["state"] == "completed"


@pytest.mark.parametrize("is_at_once", [True, False])
def test_a_replayed_cascade_is_done_only_when_no_part_or_journal_keeps_the_person(pipeline, tmp_path, is_at_once):
    server, backup, listed = pipeline, tmp_path / "backup.tar", tmp_path / "list.json"
    server.create("people")
    create(server, "views", "latest", "SELECT max(note) AS note FROM people GROUP BY _key")
    create(server, "queries", "notes", "SELECT id, note FROM people", into="out")
    subscribe(server, "worker", "out")
    with Receiver(lambda post: (200, {}, post.body)) as receiver:
        subscribe(server, "hook", "latest", delivery={"type": "webhook", "url": receiver.url, "secret": SECRET})
        server.connect(
            "crm", "source-scripted", {"lines": [record(person(name)) for name in NAMES] + [state()]}, schedule="once",
            streams=[{"name": "rows", "stream": "people", "primary_key": [["id"]]}])
        server.wait_for("crm", "completed")
        settle(server, "worker", term=[
            {"ack_id": one["ack_id"], "reason": one["record"]["value"]["note"]} for one in take(server, "worker", 3)])
        wait_for(server, "/v1/subscriptions/hook/attempts", lambda page: len(page["items"]) == 3)
        server.stop()
        take_backup(server.start(), backup)
        result = cascade(server, "people")
        assert tool("erasures", "export", listed, "--url", server.url).returncode == 0
        server.stop()
        directory = data_directory(server)
        shutil.move(directory, tmp_path / "lost")
        done = tool("restore", backup, "--data", directory, *(["--erasure-list", listed] if is_at_once else []))
        assert done.returncode == 0, done
        shutil.copy(tmp_path / "lost/connector.key", directory)
        server.start()
        if not is_at_once:
            assert tool("erasures", "apply", listed, "--url", server.url).returncode == 0
        wait_done(server, "people", result)
        for stream in ("out", "latest"):
            assert {one["state"] for one in server.get(f"/v1/streams/{stream}/erasures").json["items"]} == {"done"}
        assert files_with(server, "note-of-ada") == []
        reasons = [one["reason"] for one in server.get("/v1/subscriptions/worker/dead_letters").json["items"]]
        assert sorted(reasons) == ["erased", "note-of-bob-1", "note-of-eve-1"]


def test_the_next_steps_cover_the_views_downstream(fresh):
    server = fresh().start()
    server.create("s")
    create(server, "views", "cities", "SELECT city, count(*) AS n FROM s GROUP BY city")
    create(server, "views", "down", "SELECT city, n FROM cities")
    subscribe(server, "worker", "cities")
    steps = {one.get("name"): one["next_step"] for one in cascade(server, "s")["copies"]}
    assert "Views downstream" in steps["cities"] and "even if it has disappeared" in steps["down"]
    copies = str(server.request("POST", "/v1/views/cities:erase", {"key": "Bath"}).json["copies"])
    assert "/v1/views/down:erase" in copies and "Repeat the erasure with cascade" not in copies


def test_a_long_history_of_attempts_survives_a_cascade_during_deliveries(fresh):
    server = fresh(*AT_ONCE, "--webhook-allow", "127.0.0.0/8").start()
    server.create("s")

    def history():
        found, token = [], ""
        while True:
            page = server.get(f"/v1/subscriptions/hook/attempts?page_size=100&page_token={token}").json
            found += page["items"]
            if not (token := page["next_page_token"]):
                return found

    with Receiver(lambda post: (200, {}, post.body.ljust(3000))) as receiver:
        subscribe(server, "hook", "s", delivery={"type": "webhook", "url": receiver.url, "secret": SECRET})
        append(server, "s", [person(name, version) for version in range(100) for name in NAMES], key="id")
        before = until(history, accept=lambda found: len(found) == 300)
        append(server, "s", [person("bob", version) for version in range(100, 200)], key="id")
        wait_done(server, "s", cascade(server, "s"))
        until(lambda: len(history()) == 400)
        server.stop()
    assert files_with(server, "note-of-ada") == []
    server.start()
    after = history()
    assert [one["id"] for one in after[100:]] == [one["id"] for one in before]
    # The newest responses can have been waiting to be stored when the journal was cleaned.
    others = [(old, new) for old, new in zip(before, after[100:], strict=True) if "note-of-ada" not in str(old)]
    assert all(old == new or "(erased)" in str(new) for old, new in others) and "note-of-bob-0" in str(after)


def test_only_the_destinations_that_can_delete_the_row_receive_the_delete(pipeline, tmp_path):
    server = pipeline
    server.create("dead")
    sinks = {
        "latest": {"mode": "append_dedup", "primary_key": [["id"]]}, "history": {"mode": "append"},
        "notes": {"mode": "append_dedup", "primary_key": [["note"]], "dead_letter": {"stream": "dead"}}}
    for name, fields in sinks.items():
        server.connect(name, "destination-sqlite", {"path": str(tmp_path / name)}, stream="s", target="t", **fields)
    append(server, "s", [*map(person, NAMES), {"id": "ada"}, {"id": "bob"}], key="id")
    until(lambda: keys(server, "dead") == ["ada", "bob"])
    until(lambda: select(tmp_path / "latest", "t") == NAMES and len(select(tmp_path / "history", "t") or []) == 5)
    create(server, "views", "total", "SELECT count(*) AS n FROM s")
    create(server, "views", "paused", "SELECT count(*) AS n FROM s GROUP BY _key")
    assert [row["n"] for row in rows(server, "total").values()] == [5] and len(rows(server, "paused")) == 3
    server.request("POST", "/v1/views/paused:pause")
    result = cascade(server, "s")
    assert places(result["copies"]) == {("connector", "history"), ("connector", "notes"), ("view", "total")}
    wait_done(server, "s", result)
    assert [row["n"] for row in rows(server, "total").values()] == [5], "The delete record is not an event."
    append(server, "s", [person("zoe")], key="id")
    until(lambda: select(tmp_path / "latest", "t") == ["bob", "eve", "zoe"])
    until(lambda: select(tmp_path / "history", "t") == ["ada", "ada", "bob", "bob", "eve", "zoe"])
    until(lambda: select(tmp_path / "notes", "t") == [*NAMES, "zoe"])
    assert keys(server, "dead") == ["bob"]


def test_a_rejected_cascade_appends_no_delete(pipeline, tmp_path):
    server = pipeline
    server.stop()
    server.arguments += ["--erase-interval", "1h"]
    server.start().connect(
        "copy", "destination-sqlite", {"path": str(tmp_path / "copy")}, stream="s", target="t", mode="append_dedup",
        primary_key=[["id"]])
    append(server, "s", map(person, NAMES), key="id")
    # The stream reaches its limit of pending keys.
    for part in range(10):
        body = {"keys": [f"{part}-{number}" for number in range(1000)], "cascade": False}
        assert server.request("POST", "/v1/streams/s:erase", body).status == 200
    assert send(server, "s").json["code"] == "catalog_full" and keys(server, "s") == NAMES


def test_a_destination_that_rejects_a_trimmed_record_after_the_cascade_does_not_store_it_again(pipeline, tmp_path):
    server = pipeline
    server.create("dead")
    server.connect(
        "copy", "destination-sqlite", {"path": str(tmp_path / "copy")}, stream="s", target="t", mode="append_dedup",
        primary_key=[["city"]], dead_letter={"stream": "dead"})
    append(server, "s", [person("bob")], key="id")
    until(lambda: select(tmp_path / "copy", "t") == ["bob"])
    [destination] = server.programs("destination-sqlite")
    os.kill(destination, signal.SIGSTOP)
    try:
        append(server, "s", [{"id": "ada", "note": "note-of-ada"}], key="id")
        until(lambda: server.connector("copy"), accept=lambda status: int(status["records"]) == 2)
        assert server.request("POST", "/v1/streams/s:trim?force=true", {"before": "tail"}).status == 200
        result = cascade(server, "s")
    finally:
        os.kill(destination, signal.SIGCONT)
    [letter] = until(lambda: server.read_all("dead"))
    assert (letter["value"], letter["headers"]["millrace-reason"]) == (None, "erased")
    wait_done(server, "s", result)
    assert files_with(server, "note-of-ada") == []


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
    create(server, "queries", "rekey", "SELECT city, note FROM s", into="by-city", key="city")
    wait_for_records(server, "by-city", 3)
    assert "note-of-ada" in json.dumps(server.read_all("branch"))
    result = Cli(tmp_path, server).run("streams", "erase", "s", "--key", "ada", "--cascade", "--wait", code=1)
    plan, copies = result.output.split("Copies may remain")
    assert "fork branch" in plan and "dead_letters retry" in plan
    assert "Copies remain in: stream by-city, stream shared." in result.error
    assert "dead_letters shared" in copies and "query_output by-city" in copies
    for stream in ("s", "retry", "branch"):
        assert keys(server, stream) == ["bob", "eve"], stream
    assert keys(server, "shared") == NAMES and keys(server, "by-city") == ["Bath"] * 3


def test_a_view_of_an_earlier_stream_with_the_same_name_is_named(server, name):
    server.create(name)
    append(server, name, map(person, NAMES), key="id")
    create(server, "views", f"{name}.counts", f'SELECT count(*) AS n FROM "{name}" GROUP BY _key')
    assert server.request("DELETE", f"/v1/streams/{name}?force=true").status == 204
    server.create(name)
    assert places(cascade(server, name)["copies"]) == {("view", f"{name}.counts")}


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
    for stream in ("s", "dead"):
        server.create(stream)
    subscribe(server, "worker", "s", dead_letter={"stream": "dead"})
    append(server, "s", map(person, NAMES), key="id")
    settle(server, "worker", term=[{"ack_id": one["ack_id"], "reason": "bad"} for one in take(server, "worker", 3)])
    until(lambda: server.get("/v1/subscriptions/worker/dead_letters").json["items"][2:])
    # The stream reaches its limit of pending keys.
    for part in range(10):
        body = {"keys": [f"{part}-{number}" for number in range(1000)]}
        assert server.request("POST", "/v1/streams/dead:erase", body).status == 200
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
    assert files_with(server, "note-of-ada") == []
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
