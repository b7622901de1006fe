"""Version 0.3.0 refuses a store with an unfinished cascade, and ignores what a finished one has stored."""

import contextlib
import sqlite3
import subprocess

import pytest

from support.backups import take
from support.connectors import ConnectorServer
from support.data_files import data, tool
from support.earlier_release import BEFORE, earlier_release_has, needs_earlier_release
from support.erased_stream import AT_ONCE, ErasedStream, leave_copies_in_deleted_resources, wait_done
from support.polling import until
from support.query_api import append, create, rows, wait_for
from support.server import PATIENCE

pytestmark = needs_earlier_release
COUNTS = "SELECT count(*) AS n FROM {} GROUP BY _key"


@pytest.fixture(autouse=True)
def release_without_cascades():
    if not earlier_release_has("erasure") or b"--cascade" in subprocess.check_output(
            [BEFORE, "streams", "erase", "--help"]):
        pytest.skip("applies only to an earlier release that has erasure, but no cascades")


@contextlib.contextmanager
def rolled_back(server):
    server.stop()
    command = [BEFORE, *server.command()[1:]]
    server.command = lambda: command
    yield server.start()
    server.stop()
    del server.command
    server.start()


def cascade(server):
    response = server.request("POST", "/v1/streams/s:erase", {"key": "ada", "cascade": True})
    assert response.status == 200, response
    return f"/v1/streams/s/erasures/{response.json['erasure']['id']}"


def add(server, stream, *names):
    append(server, stream, [{"id": name} for name in names], key="id")


def select(path, statement):
    with contextlib.closing(sqlite3.connect(path, timeout=10)) as database, contextlib.suppress(sqlite3.Error):
        return sorted(database.execute(statement))
    return None


def test_the_delete_for_destinations_is_gated_until_it_is_erased(tmp_path):
    with contextlib.closing(ConnectorServer(tmp_path / "server", ["destination-sqlite"], AT_ONCE)) as server:
        def wait_for_rows(*names):
            until(lambda: select(tmp_path / "copy", "SELECT id FROM t") == [(name,) for name in names])

        server.start().connect(
            "copy", "destination-sqlite", {"path": str(tmp_path / "copy")}, stream="s", target="t",
            mode="append_dedup", primary_key=[["id"]])
        add(server, "s", "ada", "bob")
        wait_for_rows("ada", "bob")
        assert server.request("POST", "/v1/connectors/copy:pause").status == 200
        server.wait_for("copy", "paused")
        erasure = cascade(server)
        # The journal is clean, and only the undelivered delete remains.
        wait_for(server, erasure, lambda status: len(status["waiting_for"]) == 1 and "readers_behind" in status)
        server.stop()
        refused = subprocess.run([BEFORE, *server.command()[1:]], capture_output=True, text=True, timeout=PATIENCE)
        assert refused.returncode != 0 and "erasure-2" in refused.stderr, refused
        assert server.start().request("POST", "/v1/connectors/copy:resume").status == 200
        wait_done(server, erasure)
        with rolled_back(server):
            add(server, "s", "eve")
            wait_for_rows("bob", "eve")
            assert [record["key"] for record in server.read_all("s")] == ["bob", "eve"]
            create(server, "views", "counts", COUNTS.format("s"))
            assert sorted(rows(server, "counts")) == ["bob", "eve"]
        assert server.get(erasure).json["state"] == "done"


def test_former_inputs_losses_and_histories_are_ignored(fresh, tmp_path):
    first, server = fresh().start(), fresh(*AT_ONCE)
    for stream, view in [("s", "counts"), ("former", "rebuilt")]:
        first.create(stream)
        create(first, "views", view, COUNTS.format(stream))
    add(first, "s", "ada", "bob")
    rows(first, "counts")
    take(first, tmp_path / "backup.tar")
    erasure = cascade(first)
    assert tool("erasures", "export", tmp_path / "list.json", "--url", first.url).returncode == 0
    assert tool("restore", tmp_path / "backup.tar", "--data", data(server)).returncode == 0
    # The replayed retraction loses this record, because it is trimmed.
    add(server.start(), "s", "ada")
    rows(server, "counts")
    assert server.request("POST", "/v1/streams/s:trim", {"before": "tail"}).status == 200
    assert tool("erasures", "apply", tmp_path / "list.json", "--url", server.url).returncode == 0
    wait_done(server, erasure)
    server.create("other")
    add(server, "other", "bob")
    assert server.request("PATCH", "/v1/views/rebuilt?rebuild=true", {"sql": COUNTS.format("other")}).status == 200
    deleted = ErasedStream(server)
    unfinished = deleted.erase("ada")
    assert server.request("DELETE", deleted.path).status == 204
    until(
        lambda: str(select(data(server) / "catalog.db", "SELECT bucket, value FROM entries")),
        accept=lambda text: all(form in text for form in ("former_inputs", "lost_at", "erasure-history")))

    def check(*names):
        for stream, view in [("s", "counts"), ("other", "rebuilt")]:
            add(server, stream, names[-1])
            assert rows(server, view) == {name: {"n": 1} for name in names}

    with rolled_back(server):
        check("bob", "eve")
    check("bob", "eve", "joe")
    with rolled_back(server):
        for view in ("counts", "rebuilt"):
            for action in ("pause", "resume"):
                assert server.request("POST", f"/v1/views/{view}:{action}").status == 200
        check("bob", "eve", "joe", "kim")
    check("bob", "eve", "joe", "kim", "zoe")
    assert deleted.status(unfinished)["stream_deleted"]
    add(server, "s", "ada")
    assert "ada" in rows(server, "counts")
    wait_done(server, cascade(server))
    assert "ada" not in rows(server, "counts")


def test_a_pending_sweep_continues_after_a_rollback(fresh):
    server = fresh().start()
    people = ErasedStream(server)
    leave_copies_in_deleted_resources(people, "ada")
    erasure = people.erase("ada", cascade=True)
    with rolled_back(server):
        people.append("eve")
        people.check()
    assert "deleted resources" in str(people.status(erasure)["waiting_for"])
    server.stop()
    server.arguments += AT_ONCE
    server.start()
    people.wait_done(erasure)
    assert people.traces() == []
