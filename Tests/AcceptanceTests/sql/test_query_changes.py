"""PATCH changes the settings of a query or view, and replaces a view's statement, without losing state."""

import contextlib
import random
import time

import pytest

from sql_results import replay
from support.cli import Cli
from support.query_api import Replica, append, create, rows, wait_for, wait_for_records
from support.server import drawn_seed

TOTALS = "SELECT n % {0} AS k, sum(n) AS total, {0} AS m FROM a GROUP BY 1"


@pytest.fixture
def server(fresh):
    server = fresh().start()
    server.create("a")
    return server


def patch(server, path, status=200, **fields):
    response = server.request("PATCH", f"/v1/{path}", fields)
    assert response.status == status, response
    return response.json


def test_a_query_keeps_its_open_windows(server, tmp_path):
    created = create(server, "queries", "q", "SELECT count(*) AS n FROM a", into="out", window={"size": "1m"},
                     time="ts", lateness="1d")
    assert created["idle"] == "75s" and "storage" not in created
    append(server, "a", [{"ts": 1}, {"ts": 2}, {"ts": 70_000}])
    wait_for(server, "/v1/queries/q", lambda status: status["records_in"] == "3")
    assert "another query" in patch(server, "queries/q", 400, time="at")["detail"]
    assert patch(server, "queries/q", 400, lateness=None)["pointer"] == "/lateness"
    patch(server, "queries/q", 400, dead_letter={"stream": "a"})
    Cli(tmp_path, server).run("queries", "update", "q", "--lateness", "1s", "--idle", "never", "--dead-letter", "late")
    assert wait_for_records(server, "out", 1)[0]["value"] == {"n": 2}
    append(server, "a", [{"ts": 3}])
    assert wait_for_records(server, "late", 1)[0]["value"] == {"ts": 3}
    assert "dead_letter" not in patch(server, "queries/q", dead_letter=None)


@pytest.mark.parametrize("initial", [None, "1d"])
def test_keep_can_be_added_and_removed(server, initial):
    create(server, "views", "v", "SELECT k, count(DISTINCT n) AS n FROM a GROUP BY k", keep=initial)
    append(server, "a", [{"k": "old", "n": 0}])
    for number, keep in enumerate(["1h", None, "2h", "1ms"], 1):
        append(server, "a", [{"k": "busy", "n": number}])
        assert rows(server, "v") == {"old": {"k": "old", "n": 1}, "busy": {"k": "busy", "n": number}}
        assert patch(server, "views/v", keep=keep).get("keep") == keep
    wait_for(server, "/v1/views/v/rows?fresh=false", lambda page: not page["items"])


def test_keep_drops_no_group_that_has_unread_records(server):
    create(server, "views", "v", "SELECT k, count(*) AS n FROM a GROUP BY k", keep="1h")
    append(server, "a", [{"k": "busy"}])
    rows(server, "v")
    assert server.request("POST", "/v1/views/v:pause").status == 200
    for _ in range(10):
        append(server, "a", [{"k": "other", "text": "x" * 900_000}])
    append(server, "a", [{"k": "busy"}])
    patch(server, "views/v", keep="1ms")
    assert server.request("POST", "/v1/views/v:resume").status == 200
    wait_for(server, "/v1/views/v/rows?fresh=false", lambda page: not page["items"])
    assert [r["value"] and r["value"]["n"] for r in server.read_all("v") if r["key"] == "busy"] == [1, 2, None]


def test_readers_see_one_complete_statement_during_replacements_and_crashes(server):
    rng, count = random.Random(drawn_seed()), 0
    create(server, "views", "v", TOTALS.format(2))
    create(server, "views", "outer", "SELECT count(*) AS n, sum(total) AS total FROM v")
    for _ in range(12):
        append(server, "a", [{"n": number} for number in range(count, count + 5000)])
        count, modulus = count + 5000, rng.randint(2, 5)
        patch(server, "views/v?rebuild=true", sql=TOTALS.format(modulus))
        time.sleep(rng.choice([0, 0.01, 0.05]))
        if rng.random() < 0.3:
            server.kill()
            server.start()
        found = rows(server, "v")
        m = found["0"]["m"]
        assert found == {str(k): {"k": k, "total": sum(range(k, count, m)), "m": m} for k in range(m)}
    assert wait_for(server, "/v1/views/v", lambda view: "replacement" not in view)["sql"] == TOTALS.format(modulus)
    assert rows(server, "outer") == {"[]": {"n": modulus, "total": sum(range(count))}}
    assert rows(server, "v") == replay(server, "v")


def test_live_readers_get_a_new_snapshot(server, tmp_path):
    append(server, "a", [{"n": 3}])
    create(server, "views", "v", TOTALS.format(2))
    create(server, "views", "outer", "SELECT count(*) FROM v")
    with contextlib.closing(Replica(server, "/v1/views/v/rows")) as replica:
        replica.follow_until(rows(server, "v"))
        assert "rebuild=true" in patch(server, "views/v", 400, sql=TOTALS.format(3))["detail"]
        assert "own rows" in patch(server, "views/v?rebuild=true", 422, sql='SELECT count(*) FROM "outer"')["detail"]
        Cli(tmp_path, server).run("views", "update", "v", "--rebuild", "--sql", TOTALS.format(3))
        while replica.snapshots < 2:
            replica.step()
        replica.follow_until({"0": {"k": 0, "total": 3, "m": 3}})


def test_a_rebuild_keeps_the_columns_that_readers_use(server):
    create(server, "views", "v", TOTALS.format(2))
    create(server, "views", "outer", "SELECT sum(total) FROM v")
    sql = "SELECT sum(n) AS amount FROM a"
    assert "column total" in patch(server, "views/v?rebuild=true", 409, sql=sql)["detail"]
    patch(server, "views/v?rebuild=true&force=true", sql=sql)


def test_the_action_of_a_failed_rebuild_cancels_it(fresh):
    server = fresh("--query-state-bytes-max", "1MiB").start()
    server.create("a")
    append(server, "a", [{"n": number} for number in range(100)])
    create(server, "views", "v", TOTALS.format(1))
    expected = rows(server, "v")
    patch(server, "views/v?rebuild=true", sql="SELECT printf('%50000d', n) FROM a GROUP BY n")
    [problem] = wait_for(server, "/v1/problems", lambda page: page["items"])["items"]
    [request] = problem["action"]["requests"]
    assert server.request(request["method"], request["path"], request["body"]).status == 200
    assert rows(server, "v") == expected


def test_a_view_whose_differences_exceed_a_quota_keeps_its_previous_rows_and_says_so(server):
    append(server, "a", [{"n": n} for n in range(6)])
    create(server, "views", "v", TOTALS.format(3))
    previous = rows(server, "v")
    patch(server, "streams/v", limits={"stored_bytes": "1"})
    patch(server, "views/v?rebuild=true", sql=TOTALS.format(2))
    status = wait_for(server, "/v1/views/v", lambda status: status["state"] == "failed")
    assert "replacement" not in status and "stored_bytes" in status["last_error"]["message"]
    for restarts in (False, True):
        if restarts:
            server.kill()
            wait_for(server.start(), "/v1/views/v", lambda status: status["state"] == "failed")
        page = server.get("/v1/views/v/rows?fresh=false").json
        assert page["view_state"] == "failed"
        assert {item["key"]: item["value"] for item in page["items"]} == previous == replay(server, "v")
        assert server.get("/v1/views/v/rows").status == 409
    patch(server, "streams/v", limits={"stored_bytes": None})
    wait_for(server, "/v1/views/v", lambda status: status["state"] == "running")
    expected = {"0": {"k": 0, "total": 6, "m": 2}, "1": {"k": 1, "total": 9, "m": 2}}
    assert rows(server, "v") == expected == replay(server, "v")
