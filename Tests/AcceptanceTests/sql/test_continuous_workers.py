"""The processes that run continuous queries and views: sharing, limits, and what happens when they die."""

import os
import signal

from sql_workers import ENDLESS, HAYSTACK, STUCK, kills, workers
from support.polling import poll, until
from support.query_api import append, create, rows, wait_for, wait_for_records

TOTAL = "SELECT sum(n) AS total FROM numbers"


def start(fresh, *arguments):
    """Starts a server on which all queries and views share one worker."""
    server = fresh("--loops", "1", "--query-workers-max", "4", *arguments).start()
    server.create("numbers")
    server.create("other")
    return server


def total(server, view):
    return [row["total"] for row in rows(server, view).values()]


def test_views_share_a_bounded_number_of_workers_and_survive_their_death(fresh):
    server = start(fresh)
    views = [f"total{index}" for index in range(6)]
    for view in views:
        create(server, "views", view, TOTAL)
    append(server, "numbers", [{"n": 1}])
    assert [total(server, view) for view in views] == [[1]] * 6
    running = workers(server, "continuous")
    assert 1 <= len(running) <= 4
    for pid in running:
        os.kill(pid, signal.SIGKILL)
    until(lambda: kills(server, pool="continuous", reason="crashed") == len(running))
    append(server, "numbers", [{"n": 2}])
    for view in views:
        wait_for(server, f"/v1/views/{view}/rows?fresh=false", lambda page: page["items"][0]["value"] == {"total": 3})
        assert server.request("DELETE", f"/v1/views/{view}").status == 204
    assert poll(lambda: not list((server.directory / "data/sql-state").iterdir()))


def test_a_slow_query_is_moved_away_from_the_view_that_it_delays(fresh):
    server = start(fresh)
    create(server, "views", "total", TOTAL)
    create(server, "queries", "spin", f"SELECT ({ENDLESS} SELECT count(*) FROM n) AS c FROM other", into="spun")
    append(server, "other", [{}])
    appended = 0

    def is_moved():
        nonlocal appended
        appended += 1
        append(server, "numbers", [{"n": 1}])
        return kills(server, pool="continuous", reason="moved")

    until(is_moved)
    append(server, "numbers", [{"n": 1}])
    wait_for(server, "/v1/views/total/rows?fresh=false",
             lambda page: page["items"][0]["value"] == {"total": appended + 1})
    assert kills(server, pool="continuous") == 1
    assert server.get("/v1/queries/spin").json["state"] != "failed"


def test_a_query_that_is_stuck_in_one_call_fails_alone(fresh):
    server = start(fresh, "--query-timeout", "100ms")
    create(server, "queries", "copy", "SELECT n FROM numbers", into="copies")
    create(server, "queries", "stuck", f"SELECT {STUCK} AS a FROM other", into="found")
    append(server, "other", [HAYSTACK])
    failed = wait_for(server, "/v1/queries/stuck", lambda query: query["state"] == "failed")
    assert "--query-timeout" in failed["last_error"]["message"]
    append(server, "numbers", [{"n": 1}])
    assert [record["value"] for record in wait_for_records(server, "copies", 1)] == [{"n": 1}]
