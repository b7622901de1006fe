"""Tables and their views follow the commits, snapshots and columns of a source."""

import pathlib
import random
import time

import pytest

from support import log_source, scripted_source
from support.log_source import Log, change, columns, mark
from support.monitoring import kinds, problems
from support.polling import until
from support.query_api import Replica, create, rows, wait_for
from support.server import drawn_seed
from support.transfers import run_transfers


@pytest.fixture
def server(fresh, tmp_path):
    flags = scripted_source.register(tmp_path / "types")
    log_source.register(tmp_path / "types")
    return fresh(*flags).start()


def capture(server, directory, *tables, **fields):
    log = Log(directory, *tables)
    for table in tables:
        server.create(table, fields)
    assert server.request("PUT", "/v1/connectors/in", log.settings).status == 201
    return log


def wait_for_ids(server, view, ids):
    until(lambda: sorted(row["id"] for row in rows(server, view).values()), accept=lambda found: found == ids)


@pytest.mark.parametrize("is_table", [True, False])
def test_a_snapshot_removes_the_rows_that_it_lacks_and_appears_at_once(server, tmp_path, is_table):
    log = capture(server, tmp_path, "t", table=is_table, shards=2)
    log.snapshot("t", [{"id": n} for n in range(4)])
    create(server, "views", "ids", "SELECT id FROM t", tables=["t"])
    wait_for_ids(server, "ids", [0, 1, 2, 3])
    if is_table:
        assert server.request("POST", "/v1/streams/t:trim", {"before": "tail"}).status == 200

    log.commit(mark("t", "STARTED"))
    log.commit(change("t", {"id": 1}), change("t", {"id": 7}))
    wait_for(server, "/v1/views/ids", lambda view: view["records_in"] == "6")
    server.kill()
    log.commit(change("t", {"id": 8}))
    wait_for(server.start(), "/v1/views/ids", lambda view: view["records_in"] == "7")
    assert len(server.get("/v1/views/ids/rows?fresh=false").json["items"]) == 4

    if is_table:
        assert server.get("/v1/streams/t/table").json["loading"] is True
        refusal = server.request("POST", "/v1/streams/t:trim", {"before": "tail"})
        assert refusal.status == 503 and "snapshot" in refusal.json["detail"], refusal
    log.commit(mark("t", "COMPLETE"))
    log.commit(change("t", {"id": 2}))
    wait_for_ids(server, "ids", [1, 2, 7, 8])
    log.snapshot("t", [])
    wait_for_ids(server, "ids", [])
    assert not kinds(problems(server))


@pytest.mark.parametrize("settings", [{}, {"refresh": "1s"}], ids=["stages", "refresh"])
def test_a_view_whose_first_input_is_a_plain_stream_hides_an_unfinished_snapshot(server, tmp_path, settings):
    log = capture(server, tmp_path, "t", table=True)
    server.create("events")
    server.append_lines("events", [{"id": n} for n in range(3)])
    log.snapshot("t", [{"id": 0}])
    create(server, "views", "ids", "SELECT e.id FROM events e WHERE e.id IN (SELECT t.id FROM t)", **settings)
    wait_for_ids(server, "ids", [0])

    log.commit(mark("t", "STARTED"))
    log.commit(change("t", {"id": 1}))
    wait_for(server, "/v1/views/ids", lambda view: view["records_in"] == "5")
    time.sleep(1.3 if settings else 0)
    assert [row["value"] for row in server.get("/v1/views/ids/rows?fresh=false").json["items"]] == [{"id": 0}]
    log.commit(mark("t", "COMPLETE"))
    wait_for_ids(server, "ids", [1])


@pytest.mark.parametrize("kind", ["source-log", "source-unmarked-log"])
def test_an_unfinished_snapshot_stays_hidden_across_resets_and_crashes(server, tmp_path, kind):
    log = Log(tmp_path, "t")
    server.create("t", {"table": True})
    create(server, "views", "ids", "SELECT id FROM t")
    assert server.request("PUT", "/v1/connectors/in", {**log.settings, "type": kind}).status == 201
    log.snapshot("t", [{"id": 0}])
    wait_for_ids(server, "ids", [0])
    switch = pathlib.Path(f"{log.path}.wait")

    def act(verb):
        assert server.request("POST", f"/v1/connectors/in:{verb}").status == 200

    def count_runs():
        return server.get("/v1/connectors/in/logs?from=-100").body.count(b"Reading from the beginning")

    def crash_and_delay_the_next_run():
        server.kill()
        switch.touch()
        wait_for(server.start(), "/v1/views/ids", lambda view: view["records_in"] == "3")
        time.sleep(0.7)  # A view that holds back changes asks its source for a commit several times per second.
        assert [record["value"] for record in server.read_all("ids")] == [{"id": 0}]

    act("pause")
    wait_for(server, "/v1/connectors/in", lambda source: source["state"] == "paused")
    log.path.write_text("")
    act("reset")
    act("resume")
    # These commits have one frame each, which does not have to pass through the connector's journal.
    log.commit(mark("t", "STARTED"))
    log.commit(change("t", {"id": 1}))
    log.commit(change("t", {"id": 2}))
    wait_for(server, "/v1/views/ids", lambda view: view["records_in"] == "3")
    crash_and_delay_the_next_run()

    # The run after the second reset begins, but commits nothing.
    log.path.write_text("")
    act("reset")
    earlier_runs = count_runs()
    switch.unlink()
    until(count_runs, accept=lambda runs: runs > earlier_runs)
    crash_and_delay_the_next_run()

    log.snapshot("t", [{"id": 3}])
    log.write("END")
    switch.unlink()
    wait_for_ids(server, "ids", [3])
    assert {record["value"]["id"] for record in server.read_all("ids") if record["value"]} == {0, 3}


def test_a_record_before_the_state_of_a_snapshots_start_fails_the_run(server, tmp_path):
    log = capture(server, tmp_path, "t", table=True)
    log.commit(mark("t", "STARTED"), change("t", {"id": 1}), mark("t", "COMPLETE"))
    source = wait_for(server, "/v1/connectors/in", lambda source: source["last_error"])
    assert "no state" in source["last_error"]["message"] and server.read_all("t") == []


def test_readers_learn_of_a_failed_source_and_operators_of_a_dropped_column(server, tmp_path):
    log = capture(server, tmp_path, "t", table=True)
    log.commit(columns("t", id={"type": "integer"}, total={"type": ["null", "number"]}), change("t", {"id": 1}))
    status = wait_for(server, "/v1/streams/t/table", lambda table: table["rows"] == "1")
    assert status["columns"] == [{"name": "id", "type": "integer"}, {"name": "total", "type": "number"}]
    create(server, "views", "ids", "SELECT id FROM t")
    create(server, "views", "sum", "SELECT sum(total) AS sum FROM t")
    create(server, "views", "chained", "SELECT count(*) AS n FROM ids")
    replica = Replica(server, "/v1/views/chained/rows?live=sse")
    replica.follow_until({"[]": {"n": 1}})

    switch = pathlib.Path(f"{log.path}.fail")
    switch.touch()
    log.write("FAIL")
    until(replica.step, accept=lambda event: event[0] == "status" and "source" in event[1]["warnings"][0])
    until(lambda: server.get("/v1/views/t/rows/1").headers.get("millrace-warnings"))
    until(lambda: server.request("POST", "/v1/sql", {"sql": "SELECT * FROM ids"}).json["warnings"])
    replica.close()
    switch.unlink()

    log.commit(columns("t", id={"type": "integer"}, amount={"type": "number"}))
    until(lambda: kinds(problems(server)), accept=lambda found: found == {("query_column_changed", "sum")})
    assert "total" in server.get("/v1/views/sum").json["warnings"][0]
    log.commit(change("t", {"id": 2, "amount": 5}))
    wait_for(server, "/v1/views/sum", lambda view: view["state"] == "failed")
    until(lambda: kinds(problems(server)), accept=lambda found: found == {("query_column_changed", "sum")})
    until(lambda: "warnings" not in server.get("/v1/views/ids/rows").json)


def test_a_snapshot_completes_a_table_that_began_with_trimmed_records(server, tmp_path):
    log = capture(server, tmp_path, "t")
    log.commit(change("t", {"id": 1}))
    until(lambda: server.read_all("t"))
    assert server.request("POST", "/v1/streams/t:trim", {"before": "tail"}).status == 200
    assert server.request("PATCH", "/v1/streams/t", {"table": True}).status == 200
    until(lambda: ("table_incomplete", "t") in kinds(problems(server)), interval=0.2)
    log.snapshot("t", [{"id": 1}])
    wait_for(server, "/v1/streams/t/table", lambda table: table["complete"] and not table["loading"])
    assert server.get("/v1/streams/t/table").json["warnings"] == []
    wait_for_ids(server, "t", [1])


def test_readers_of_a_partial_first_snapshot_are_warned_even_without_the_source(server, tmp_path):
    log = capture(server, tmp_path, "t", table=True)
    create(server, "views", "ids", "SELECT id FROM t")
    log.commit(mark("t", "STARTED"))
    log.commit(change("t", {"id": 1}))
    wait_for_ids(server, "t", [1])
    assert not kinds(problems(server))
    assert server.request("DELETE", "/v1/connectors/in").status == 204
    for view in ("t", "ids"):
        assert "first snapshot" in server.get(f"/v1/views/{view}/rows").json["warnings"][0]
    log.commit(mark("t", "COMPLETE"))
    assert server.request("PUT", "/v1/connectors/in", log.settings).status == 201
    wait_for(server, "/v1/streams/t/table", lambda table: table["complete"] and not table["warnings"])


def test_an_endless_source_without_marks_holds_back_neither_views_nor_trims(server, tmp_path):
    log = Log(tmp_path, "t")
    server.create("t", {"table": True})
    create(server, "views", "ids", "SELECT id FROM t")
    assert server.request("PUT", "/v1/connectors/in", {**log.settings, "type": "source-unmarked-log"}).status == 201
    log.commit(change("t", {"id": 1}))
    wait_for_ids(server, "ids", [1])
    assert server.request("POST", "/v1/streams/t:trim", {"before": "tail"}).status == 200


def test_a_commit_that_exceeds_one_step_of_a_view_appears_at_once(server, tmp_path):
    log = capture(server, tmp_path, "t", table=True)
    create(server, "views", "wide", "SELECT id, turn, printf('%.*c', 100000, 'x') AS text FROM t")
    create(server, "views", "turns", "SELECT min(turn) AS low, max(turn) AS high, count(text) AS n FROM wide")
    create(server, "views", "torn", "SELECT t.id FROM t JOIN turns ON turns.low <> t.turn")
    create(server, "views", "late", "SELECT min(turn) AS low FROM t", refresh="1h")
    create(server, "views", "mixed", "SELECT t.id FROM t JOIN late ON late.low = t.turn")
    assert "different commits" in wait_for(server, "/v1/views/mixed", lambda view: view["warnings"])["warnings"][0]

    def turn_of(key):
        return server.get(f"/v1/views/wide/rows/{key}?fresh=false").json.get("turn", 0)

    def has_arrived(turn):
        first, last = turn_of(100), turn_of(249)
        assert first <= last
        return first == turn

    for turn in (1, 2):
        log.commit(*(change("t", {"id": n, "turn": turn}) for n in range(100, 250)))
        until(lambda turn=turn: has_arrived(turn), interval=0.001)
    # On a busy machine, the low-priority worker can need longer for these 30 MB than a fresh read waits.
    until(lambda: any(record["value"]["high"] == 2 for record in server.read_all("turns")), seconds=180)
    assert rows(server, "turns") == {"[]": {"low": 2, "high": 2, "n": 150}}
    states = {tuple(record["value"].values()) for record in server.read_all("turns")}
    assert states <= {(None, None, 0), (1, 1, 150), (2, 2, 150)}
    assert rows(server, "torn") == {} and server.read_all("torn") == []
    assert "different commits" not in str(server.get("/v1/views/torn").json["warnings"])


def test_a_view_holds_back_its_changes_while_one_of_its_paths_is_stopped(server, tmp_path):
    log = capture(server, tmp_path, "invoices", "payments", table=True)
    create(server, "views", "sums", "SELECT id, sum(cents) AS cents FROM payments GROUP BY id")
    create(server, "views", "paid", "SELECT id FROM sums WHERE cents > 0")
    create(server, "views", "unpaid", "SELECT i.id FROM invoices i LEFT JOIN paid p ON p.id = i.id WHERE p.id IS NULL")
    create(server, "views", "count", "SELECT count(*) AS n FROM unpaid")
    log.commit(change("invoices", {"id": 1}))
    wait_for_ids(server, "unpaid", [1])

    def commit_a_paid_and_an_unpaid_invoice(first):
        log.commit(change("invoices", {"id": first}), change("payments", {"id": first, "cents": 5}))
        log.commit(change("invoices", {"id": first + 1}))
        wait_for_ids(server, "invoices", list(range(1, first + 2)))
        assert [server.get(f"/v1/views/{view}/rows").status for view in ("unpaid", "count")] == [409, 409]

    assert server.request("POST", "/v1/views/sums:pause").status == 200
    wait_for(server, "/v1/views/sums", lambda view: view["state"] == "paused")
    commit_a_paid_and_an_unpaid_invoice(2)
    until(lambda: ("query_input_paused", "paid") in kinds(problems(server)))
    assert server.request("POST", "/v1/views/sums:resume").status == 200
    wait_for_ids(server, "unpaid", [1, 3])

    assert server.request("DELETE", "/v1/views/sums?force=true").status == 204
    commit_a_paid_and_an_unpaid_invoice(4)
    create(server, "views", "sums", "SELECT id, sum(cents) AS cents FROM payments GROUP BY id")
    assert server.request("POST", "/v1/views/paid:reset?force=true").status == 200
    wait_for_ids(server, "unpaid", [1, 3, 5])
    assert [record["value"] for record in server.read_all("unpaid")] == [{"id": 1}, {"id": 3}, {"id": 5}]


def test_a_view_of_transfers_never_shows_another_total(server, tmp_path):
    log = capture(server, tmp_path, "checking", "savings", table=True, shards=3)
    run_transfers(server, log, random.Random(drawn_seed()), crash=lambda: (server.kill(), server.start()))
