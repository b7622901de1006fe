"""A view that does not follow its input says so to every reader, and each problem's action resolves it."""

import contextlib
import json
import shutil
import subprocess

import pytest

from support.cli import Cli
from support.consumers import settle
from support.monitoring import problems, wait_for_kinds
from support.query_api import append, create, rows, wait_for, wait_for_records
from support.server import EventReader


@pytest.fixture
def server(fresh):
    server = fresh().start()
    server.create("moves")
    append(server, "moves", [{"item": "cup", "n": 1}])
    create(server, "views", "stock", "SELECT item, sum(n) AS n FROM moves GROUP BY item")
    assert rows(server, "stock") == {"cup": {"item": "cup", "n": 1}}
    return server


def find(server, *expected):
    return wait_for_kinds(lambda: problems(server), set(expected))


def perform(server, problem):
    for request in problem["action"]["requests"]:
        response = server.request(request["method"], request["path"], request.get("body"))
        assert response.status < 300, response


def test_every_reader_learns_that_a_view_is_paused(server, tmp_path):
    path = "/v1/views/stock/rows"
    assert "millrace-view-state" not in server.get(path).headers and "view_state" not in server.get(path).json
    with contextlib.closing(EventReader(server, path)) as earlier:
        earlier.take(1, "ready")
        assert server.request("POST", "/v1/views/stock:pause").status == 200
        assert earlier.take(1, "status")[0]["state"] == "paused"
        with contextlib.closing(EventReader(server, path + "/cup")) as later:
            assert [later.next()[0] for _ in range(5)] == ["open", "snapshot", "status", "record", "ready"]

        assert server.get(path).json["view_state"] == "paused"
        for suffix, status in (("", 200), ("/cup", 200), ("/tray", 404)):
            response = server.get(path + suffix)
            assert (response.status, response.headers["millrace-view-state"]) == (status, "paused")
        assert "is paused" in server.request("POST", "/v1/sql", "SELECT * FROM stock").json["warnings"][0]
        large = ("WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c LIMIT 90000) "
                 "SELECT item, i FROM stock CROSS JOIN c")
        assert "is paused" in server.request("POST", "/v1/sql?format=csv", large).headers["millrace-warnings"]
        cli = Cli(tmp_path, server)
        for command in (("views", "rows", "stock"), ("views", "get", "stock", "cup"), ("sql", "SELECT * FROM stock")):
            done = cli.run(*command)
            assert "paused" in done.error and "cup" in done.output

        assert server.request("POST", "/v1/views/stock:resume").status == 200
        assert earlier.take(1, "status") == [{"state": "running"}]
        append(server, "moves", [{"item": "cup", "n": 1}])
        assert earlier.take(1)[0]["value"]["n"] == 2


def test_the_action_of_a_view_without_its_input_makes_it_run(server, tmp_path):
    connection = server.connection()
    connection.request("GET", "/v1/views/stock/rows?live=ndjson")
    with contextlib.closing(connection.getresponse()) as live:
        assert server.request("DELETE", "/v1/streams/moves?force=true").status == 204
        while "status" not in (line := json.loads(live.readline().strip() or "{}")):
            pass
        assert line["status"]["state"] == "failed"
    assert "failed again" in Cli(tmp_path, server).run("views", "resume", "stock", code=1).error
    problem = find(server, ("query_failed", "stock"))["query_failed"]
    assert problem["action"]["destructive"] and "`millrace views reset stock`" in problem["next_step"]
    perform(server, problem)
    append(server, "moves", [{"item": "tray", "n": 2}])
    assert rows(server, "stock") == {"tray": {"item": "tray", "n": 2}}
    find(server)


@pytest.mark.parametrize("order", [("current", "history"), ("history", "current")])
def test_the_actions_of_two_views_restore_their_table_in_either_order(server, order):
    assert server.request("PUT", "/v1/streams/items", {"table": True}).status == 201
    create(server, "views", "current", "SELECT count(*) AS n FROM items")
    create(server, "views", "history", 'SELECT count(*) AS n FROM "items$history"')
    assert server.request("DELETE", "/v1/streams/items?force=true").status == 204
    find(server, *(("query_failed", name) for name in order))
    listed = {problem["resource"]["name"]: problem for problem in server.get("/v1/problems").json["items"]}
    for name in order:
        perform(server, listed[name])
    assert server.get("/v1/streams/items").json["table"]
    find(server)


def test_the_action_of_a_query_with_a_gap_skips_it(server):
    create(server, "queries", "copy", "SELECT n FROM moves", into="copies")
    wait_for_records(server, "copies", 1)
    assert server.request("POST", "/v1/queries/copy:pause").status == 200
    append(server, "moves", [{"item": "cup", "n": 2}])
    rows(server, "stock")
    assert server.request("POST", "/v1/streams/moves:trim?force=true", {"before": "tail"}).status == 200
    append(server, "moves", [{"item": "cup", "n": 3}])
    assert server.request("POST", "/v1/queries/copy:resume").status == 200
    perform(server, find(server, ("query_failed", "copy"))["query_failed"])
    assert [record["value"]["n"] for record in wait_for_records(server, "copies", 2)] == [1, 3]
    find(server)


def test_a_query_that_discards_a_record_is_a_problem_until_it_is_dismissed(server):
    server.create("events")
    create(server, "queries", "parse", "SELECT json(text) AS value FROM events", into="parsed")
    append(server, "events", [{"text": "1"}, {"text": "{"}] * 10)
    assert "rejected 10 records" in find(server, ("query_rejecting", "parse"))["query_rejecting"]["message"]
    assert server.stop() == 0
    server.start()
    assert server.request("POST", "/v1/problems:dismiss?type=query&name=parse&failed=11").status == 400
    perform(server, find(server, ("query_rejecting", "parse"))["query_rejecting"])
    find(server)
    append(server, "events", [{"text": "{"}] + [{"text": "1"}] * 200)
    wait_for_records(server, "parsed", 210)
    assert "rejected 1 record." in find(server, ("query_rejecting", "parse"))["query_rejecting"]["message"]


def test_a_query_with_many_dead_letters_is_a_problem_until_its_records_are_valid_again(server):
    server.create("events")
    create(server, "queries", "parse", "SELECT json(text) AS value FROM events", into="parsed",
           dead_letter={"stream": "dead"})
    append(server, "events", [{"text": "1"}, {"text": "{"}] * 10)
    assert "50%" in find(server, ("query_rejecting", "parse"))["query_rejecting"]["message"]
    append(server, "events", [{"text": "1"}] * 200)
    find(server)


def test_an_inbox_is_a_problem_while_it_rejects_everything_or_has_no_stream(server, tmp_path):
    server.create("forms")
    path = server.request("PUT", "/v1/inboxes/hook", {"stream": "forms", "scheme": "url"}).json["path"]
    for _ in range(2):
        assert [server.request("POST", "/hooks/hook?secret=wrong", {}).status for _ in range(4)] == [401] * 4
        assert server.request("POST", path, {}).status == 200
    find(server)
    assert [server.request("POST", "/hooks/hook?secret=wrong", {}).status for _ in range(5)] == [401] * 5
    find(server, ("inbox_rejecting", "hook"))
    assert server.request("POST", path, {}).status == 200
    find(server)

    cli = Cli(tmp_path, server)
    assert "inbox hook" in cli.run("streams", "show", "forms").output
    assert "the inbox hook will reject" in cli.run("streams", "delete", "forms").error
    first, *later = (find(server, ("inbox_stream_unusable", "hook"))["inbox_stream_unusable"] for _ in range(10))
    assert {problem["since"] for problem in later} == {first["since"]}
    perform(server, first)
    assert server.request("POST", path, {}).status == 200
    find(server)


def test_a_paused_view_reports_its_size_after_its_state_was_rebuilt(server):
    before = server.request("POST", "/v1/views/stock:pause").json
    assert server.stop() == 0
    shutil.rmtree(server.directory / "data/sql-state")
    server.start()
    assert len(server.get("/v1/views/stock/rows").json["items"]) == 1
    after = wait_for(server, "/v1/views/stock", lambda view: view["lag"] == "0")
    assert (after["state_rows"], after["state_bytes"]) == ("1", before["state_bytes"])


def test_an_idle_query_fails_when_its_output_is_deleted(server, stream):
    query = f"/v1/queries/{stream}"
    create(server, "queries", stream, f'SELECT * FROM "{stream}"', into=f"{stream}.copy")
    wait_for(server, query, lambda status: status["state"] == "running")
    assert server.request("DELETE", f"/v1/streams/{stream}.copy?force=true").status == 204
    wait_for(server, query, lambda status: status["state"] == "failed")
    server.request("DELETE", query)


def test_a_view_keeps_its_totals_when_its_dead_letter_stream_is_created_again(server):
    create(server, "views", "total", "SELECT sum(abs(n)) AS n FROM moves", dead_letter={"stream": "rejected"})
    assert rows(server, "total") == {"[]": {"n": 1}}
    assert server.request("POST", "/v1/streams/moves:trim", {"before": "tail"}).status == 200
    assert server.request("DELETE", "/v1/streams/rejected?force=true").status == 204
    problem = find(server, ("query_failed", "total"))["query_failed"]
    assert not problem["action"]["destructive"]
    append(server, "moves", [{"item": "cup", "n": 2}, {"item": "tray", "n": -2**63}])
    perform(server, problem)
    assert rows(server, "total") == {"[]": {"n": 3}}
    assert len(server.read_all("rejected")) == 1


def test_a_view_without_its_input_never_looks_healthy(server, tmp_path):
    assert server.request("POST", "/v1/views/stock:pause").status == 200
    assert server.request("DELETE", "/v1/streams/moves?force=true").status == 204
    assert "was deleted" in Cli(tmp_path, server).run("views", "resume", "stock", code=1).error
    server.stop()
    server.start()
    assert server.get("/v1/views/stock/rows/cup?fresh=false").headers["millrace-view-state"] == "failed"


def test_dead_letters_do_not_reach_a_view_that_took_their_streams_name(server):
    server.create("dead")
    settings = {"stream": "moves", "start": "earliest", "dead_letter": {"stream": "dead"}}
    assert server.request("PUT", "/v1/subscriptions/work", settings).status == 201
    assert server.request("DELETE", "/v1/streams/dead?force=true").status == 204
    create(server, "views", "dead", "SELECT count(*) AS n FROM moves")
    [message] = server.request("POST", "/v1/subscriptions/work:pull", {"wait": "30s"}).json["messages"]
    settle(server, "work", term=[{"ack_id": message["ack_id"], "reason": "invalid"}])
    assert "a view" in find(server, ("subscription_blocked", "work"))["subscription_blocked"]["message"]
    assert all(set(record["value"]) == {"n"} for record in server.read_all("dead"))


def test_a_join_with_a_paused_view_is_a_problem(server):
    server.create("orders")
    create(server, "queries", "check", "SELECT s.n FROM orders o JOIN stock s ON s.item = o.item",
           join={"stock": {"latest": True}}, into="checked")
    append(server, "orders", [{"item": "cup"}])
    wait_for_records(server, "checked", 1)
    assert server.request("POST", "/v1/views/stock:pause").status == 200
    perform(server, find(server, ("query_input_paused", "check"))["query_input_paused"])
    find(server)

    assert server.request("DELETE", "/v1/views/stock?force=true").status == 204
    problem = find(server, ("query_failed", "check"))["query_failed"]
    assert "Create the view stock" in problem["next_step"] and "action" not in problem


@pytest.mark.parametrize("flags", [[], ["--http2-prior-knowledge"], ["-H", "Transfer-Encoding: chunked"]])
def test_an_inbox_is_a_problem_if_its_events_exceed_the_limit_of_all_requests(server, flags):
    path = server.request("PUT", "/v1/inboxes/hook", {"stream": "moves", "scheme": "url"}).json["path"]
    for _ in range(5):
        subprocess.run(["curl", "-s", *flags, "--json", "@-", f"http://127.0.0.1:{server.port}{path}"],
                       input=b"1" * (26 << 20), capture_output=True, check=False, timeout=60)
    assert "too_large" in find(server, ("inbox_rejecting", "hook"))["inbox_rejecting"]["message"]
