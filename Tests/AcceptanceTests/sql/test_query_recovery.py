"""Queries and views neither lose nor repeat output when servers, workers, nodes and state files fail."""

import contextlib
import http.client
import itertools
import json
import os
import pathlib
import random
import shutil
import signal
import sqlite3
import threading
import time

import pytest

from support.cli import Cli
from support.every_node import Cluster, scratch
from support.polling import poll, until
from support.query_api import append, create, rows, wait_for, wait_for_records
from support.server import BINARY, LONG, PATIENCE, Server, drawn_seed

TOTALS = "SELECT g, count(*) AS n, sum(id) AS total FROM numbers GROUP BY g"
GROUPS = 7


def numbers(first, count):
    return [{"id": number, "g": f"g{number % GROUPS}"} for number in range(first, first + count)]


def create_statements(server):
    """Creates a view, a query without state that rejects every fifth record, and a query with windows."""
    server.create("numbers", {"shards": 2})
    server.create("copied", {"shards": 2})
    create(server, "views", "totals", TOTALS)
    overflow = "abs(-9223372036854775807 - (id % 5 = 0))"
    create(server, "queries", "copy", f"SELECT id FROM numbers WHERE {overflow} > 0", into="copied",
           dead_letter={"stream": "copy.rejected"})
    create(server, "queries", "windows", "SELECT id FROM numbers", into="windowed", window={"size": "100ms"},
           lateness="50ms", idle="200ms", dead_letter={"stream": "windows.late"})


def ids(server, *streams):
    return sorted(record["value"]["id"] for stream in streams for record in server.read_all(stream))


def folded(server, view):
    """Returns the rows that the view's changes add up to, and checks that no change is repeated."""
    found = {}
    for change in server.read_all(view):
        key, value = change["key"], change["value"]
        if value is None:
            del found[key]
        else:
            assert value["n"] > found.get(key, {"n": 0})["n"], change
            found[key] = value
    return found


def check_exactly_once(server):
    stored = ids(server, "numbers")
    assert stored and len(set(stored)) == len(stored)
    groups = {f"g{group}": [number for number in stored if number % GROUPS == group] for group in range(GROUPS)}
    expected = {g: {"g": g, "n": len(members), "total": sum(members)} for g, members in groups.items() if members}
    assert rows(server, "totals") == expected
    assert folded(server, "totals") == expected
    for streams in (("copied", "copy.rejected"), ("windowed", "windows.late")):
        until(lambda streams=streams: len(ids(server, *streams)) >= len(stored))
        assert ids(server, *streams) == stored
    assert ids(server, "copy.rejected") == [number for number in stored if number % 5 == 0]
    status = wait_for(server, "/v1/queries/copy", lambda status: status["lag"] == "0")
    assert int(status["records_in"]) == len(stored) == int(status["records_out"]) + int(status["records_rejected"])


@contextlib.contextmanager
def appending(server):
    """Appends unique numbers until the block ends. A failed append is not retried, so the stream is the reference."""
    stop = threading.Event()

    def run():
        for first in itertools.count(0, 10):
            if stop.wait(0.005):
                return
            with contextlib.suppress(OSError, http.client.HTTPException):
                server.append_lines("numbers", numbers(first, 10), shard=first // 10 % 2)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def wait_for_progress(server):
    before = int(wait_for(server, "/v1/views/totals", lambda status: status["state"] == "running")["records_in"])
    wait_for(server, "/v1/views/totals", lambda status: int(status.get("records_in", 0)) > before)


def metric(server, name):
    lines = server.get("/metrics").body.decode().splitlines()
    return float(next(line for line in lines if line.startswith(f"{name} ")).split()[1])


def state_files(server):
    return sorted((server.directory / "data/sql-state").glob("view-*"))


def kill_workers(server):
    """Kills the server's own child processes, which are its SQL workers."""
    for stat in pathlib.Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            if int(stat.read_text().rpartition(")")[2].split()[1]) == server.process.pid:
                os.kill(int(stat.parent.name), signal.SIGKILL)


@pytest.fixture
def started(fresh):
    server = fresh().start()
    create_statements(server)
    return server


def test_crashes_and_lost_state_files_neither_lose_nor_repeat_output(started):
    server, chance = started, random.Random(drawn_seed())
    with appending(server):
        for fault in ["workers", "server", "deleted", "damaged"] * (10 if LONG else 1):
            wait_for_progress(server)
            time.sleep(chance.random() / 20)
            if fault == "workers":
                kill_workers(server)
                continue
            server.kill()
            for file in (server.directory / "data/sql-state").iterdir():
                if fault == "deleted":
                    file.unlink(missing_ok=True)
                elif fault == "damaged":
                    file.write_bytes(chance.randbytes(5000))
            server.start()
        wait_for_progress(server)
    check_exactly_once(server)
    assert metric(server, "millrace_query_state_rebuilds_total") >= 1


def test_a_reset_removes_each_row_once_and_survives_a_crash(started):
    server = started
    append(server, "numbers", numbers(0, 50), shard=0)
    check_exactly_once(server)
    for query in ("copy", "windows"):
        wait_for(server, f"/v1/queries/{query}", lambda status: status["lag"] == "0")
    assert server.request("POST", "/v1/streams/numbers/shards/0:trim", {"before": "48"}).status == 200
    assert server.request("POST", "/v1/views/totals:reset?force=true").status == 200
    server.kill()
    server.start()
    expected = {"g6": {"g": "g6", "n": 1, "total": 48}, "g0": {"g": "g0", "n": 1, "total": 49}}
    assert rows(server, "totals") == folded(server, "totals") == expected


def test_a_view_outlives_its_input_and_follows_a_new_one_after_a_reset(started):
    server = started
    append(server, "numbers", numbers(1, 1))
    before = rows(server, "totals")
    assert server.request("DELETE", "/v1/streams/numbers").json["code"] == "stream_in_use"
    assert server.request("DELETE", "/v1/streams/numbers?force=true").status == 204
    server.create("numbers")
    append(server, "numbers", numbers(2, 1))
    for _ in range(2):
        status = wait_for(server, "/v1/views/totals", lambda status: status["state"] == "failed")
        assert '"numbers" was deleted' in status["last_error"]["message"]
        assert server.get("/v1/views/totals/rows/g1?fresh=false").json == before["g1"]
        server.kill()
        server.start()
    assert server.request("POST", "/v1/views/totals:reset?force=true").status == 200
    assert list(rows(server, "totals")) == ["g2"]
    assert state_files(server)
    assert server.request("DELETE", "/v1/views/totals").status == 204
    assert poll(lambda: not state_files(server))


def test_cycles_and_writes_to_a_view_are_rejected(started):
    server = started
    for path, body, text in [
        ("queries/loop", {"sql": "SELECT id FROM copied", "into": "numbers"}, "numbers → copied"),
        ("queries/loop", {"sql": "SELECT id FROM copied", "into": "totals"}, "is a view"),
        ("views/copied", {"sql": TOTALS}, "already exists"),
        ("subscriptions/s", {"stream": "numbers", "dead_letter": {"stream": "totals"}}, "is a view"),
    ]:
        response = server.request("PUT", f"/v1/{path}", body)
        assert 400 <= response.status < 500 and text in response.json["detail"], response


def test_an_exhausted_quota_stops_a_query_until_it_is_resumed(fresh):
    server = fresh("--queries-max", "1").start()
    server.create("numbers")
    server.create("out", {"limits": {"stored_bytes": "100"}})
    create(server, "queries", "copy", "SELECT id FROM numbers", into="out")
    assert "--queries-max" in server.request("PUT", "/v1/views/totals", {"sql": TOTALS}).json["detail"]
    append(server, "numbers", numbers(0, 50))
    status = wait_for(server, "/v1/queries/copy", lambda status: status["state"] == "failed")
    assert "stored_bytes" in status["last_error"]["message"]
    assert server.request("PATCH", "/v1/streams/out", {"limits": {"stored_bytes": None}}).status == 200
    assert server.request("POST", "/v1/queries/copy:resume").status == 200
    assert [record["value"]["id"] for record in wait_for_records(server, "out", 50)] == list(range(50))


def test_the_journal_is_compacted_and_still_restores_the_rows(fresh, tmp_path):
    server = fresh().start()
    server.create("texts")
    create(server, "views", "texts.last", "SELECT k, last(text) AS text FROM texts GROUP BY k")
    for number in range(40):
        append(server, "texts", [{"k": "first" if number == 0 else f"k{number % 3}", "text": f"{number:>100000}"}])
        expected = rows(server, "texts.last")
    until(lambda: metric(server, "millrace_query_journal_compactions_total") >= 1)
    assert server.stop() == 0
    [view] = json.loads(Cli(tmp_path).run("inspect", "--json", server.directory / "data").output)["queries"]
    assert (view["kind"], view["name"]) == ("view", "texts.last") and int(view["journal"]["earliest"]) > 10
    shutil.rmtree(server.directory / "data/sql-state")
    assert rows(server.start(), "texts.last") == expected


def test_a_state_that_has_moved_to_a_merge_tree_survives_a_crash_and_a_rebuild(fresh):
    server = fresh().start()
    server.create("texts")
    create(server, "views", "texts.last", "SELECT k, count(*) AS n, last(text) AS text FROM texts GROUP BY k")
    expected = {}

    def write(keys):
        records = [{"k": f"k{key}", "text": f"{len(expected):>20000}"} for key in keys]
        append(server, "texts", records)
        for record in records:
            expected[record["k"]] = record | {"n": expected.get(record["k"], {"n": 0})["n"] + 1}

    for first in range(6):
        write(range(first, 600, 6))
    assert rows(server, "texts.last") == expected
    write(range(0, 700, 7))
    server.kill()
    assert rows(server.start(), "texts.last") == expected
    assert server.get("/v1/views/texts.last/rows/k7").json == expected["k7"]
    server.kill()
    with contextlib.closing(sqlite3.connect(state_files(server)[0])) as file:
        assert file.execute("SELECT count(*) FROM trees").fetchone() == (1,)
    shutil.rmtree(server.directory / "data/sql-state")
    server.start()
    write(range(0, 700, 9))
    assert rows(server, "texts.last") == expected


def test_a_backup_under_load_restores_queries_that_continue(started, fresh, tmp_path):
    with appending(started):
        wait_for_progress(started)
        (tmp_path / "backup.tar").write_bytes(started.get("/v1/backup").body)
    restored = fresh()
    Cli(tmp_path).run("restore", tmp_path / "backup.tar", "--data", restored.directory / "data")
    Cli(tmp_path).run("verify", restored.directory / "data")
    assert not state_files(restored)
    append(restored.start(), "numbers", numbers(10**6, 20))
    check_exactly_once(restored)


@pytest.mark.long
def test_idle_queries_take_no_steps_and_write_nothing(started):
    append(started, "numbers", numbers(0, 20))
    check_exactly_once(started)

    def work():
        return [metric(started, f"millrace_{name}_total") for name in ("query_steps", "records_appended")]

    time.sleep(7)  # The last position is written to the journal after five seconds.
    before = work()
    time.sleep(7)
    assert work() == before


class Through(Server):
    """Sends requests to the node of a cluster that `node` names."""

    def __init__(self, node):
        self.node, self.tls = node, None

    @property
    def port(self):
        return self.node.port


@pytest.fixture
def cluster():
    folder = scratch()
    made = Cluster(folder, BINARY)
    yield made
    made.kill()
    shutil.rmtree(folder, ignore_errors=True)


def wait_for_members(server, count):
    wait_for(server, "/v1/cluster", lambda status: len((status["view"] or {"nodes": []})["nodes"]) == count)


@pytest.mark.long
def test_killed_and_woken_owners_neither_lose_nor_repeat_output(cluster):
    cluster.start()
    server = Through(cluster["n1"])
    wait_for_members(server, 3)
    create_statements(server)
    faults = itertools.product(["views/totals", "queries/windows", "queries/copy"], ["freeze", "kill"])
    with appending(server):
        for path, fault in faults:
            wait_for_progress(server)
            owner = cluster[wait_for(server, f"/v1/{path}", lambda status: status["state"] == "running")["node"]]
            server.node = next(node for node in cluster.nodes if node is not owner)
            owner.process.send_signal(signal.SIGSTOP if fault == "freeze" else signal.SIGKILL)
            wait_for_members(server, 2)
            wait_for(server, f"/v1/{path}", lambda status, owner=owner: (
                status["state"] == "running" and status["node"] != owner.name))
            wait_for_progress(server)
            if fault == "freeze":
                owner.process.send_signal(signal.SIGCONT)
            else:
                owner.process.wait(PATIENCE)
                cluster.wait_ready([owner.start()], PATIENCE)
            wait_for_members(server, 3)
        wait_for_progress(server)
    check_exactly_once(server)


@pytest.mark.long
def test_queries_continue_after_a_migration_to_a_cluster(started, cluster, tmp_path):
    with appending(started):
        wait_for_progress(started)
        assert started.stop() == 0
    cluster.start_servers()
    Cli(tmp_path).run("migrate", "--from", f"file:{started.directory / 'data'}",
                      variables={"MILLRACE_STORE": cluster.store})
    Cli(tmp_path).run("member", "keys", "generate", "--key-file", cluster.key)
    cluster.wait_ready([node.start() for node in cluster.nodes], PATIENCE)
    server = Through(cluster["n2"])
    wait_for_members(server, 3)
    append(server, "numbers", numbers(10**6, 20))
    check_exactly_once(server)
