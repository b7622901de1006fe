"""How the server runs views with `refresh`, stages or `now()`: settings, timers, fresh reads, names and status."""

import contextlib
import json
import time

import pytest

from support import metrics
from support.every_node import EveryNode
from support.polling import until
from support.query_api import Replica, append, change, create, rows, wait_for, wait_for_records
from support.receiver import Receiver
from support.tokens import bearer

MEDIANS = "SELECT user, median(total) AS typical FROM orders GROUP BY user"
REGULARS = "SELECT count(*) AS n FROM (SELECT user FROM orders GROUP BY user HAVING count(*) > 1)"


@pytest.fixture
def server(fresh):
    server = fresh("--webhook-allow", "127.0.0.0/8").start()
    server.create("orders")
    return server


def order(server, user, *totals):
    append(server, "orders", [{"user": user, "total": total} for total in totals])


def values(server, view):
    return sorted(rows(server, view).values(), key=json.dumps)


def published(server, view):
    """Returns the rows without asking for a refresh."""
    return [item["value"] for item in server.get(f"/v1/views/{view}/rows?fresh=false").json["items"]]


def patch(server, path, body):
    return server.request("PATCH", f"/v1/views/{path}", body)


def steps(server):
    return metrics.value(metrics.families(server), "millrace_query_steps", "_total")


def test_the_interval_is_validated_compared_and_changed(server):
    for body, code in (({"refresh": "999ms"}, "bad_value"), ({"refresh": "31d"}, "bad_value"), ({}, "invalid_sql")):
        problem = server.request("PUT", "/v1/views/v", {"sql": MEDIANS, **body}).json
        assert problem["code"] == code and "refresh" in problem["detail"], problem
    problem = server.request("PUT", "/v1/queries/q", {"sql": "SELECT 1 FROM orders", "into": "o", "refresh": "1s"}).json
    assert (problem["code"], problem["pointer"]) == ("unknown_field", "/refresh")

    order(server, "ada", 1, 2, 9)
    view = create(server, "views", "v", MEDIANS, refresh="60m")
    assert (view["refresh"], view["incremental"]) == ("1h", False)
    assert server.request("PUT", "/v1/views/v", {"sql": MEDIANS, "refresh": "1h"}).status == 200
    assert server.request("PUT", "/v1/views/v", {"sql": MEDIANS, "refresh": "2h"}).json["fields"] == ["refresh"]
    assert values(server, "v") == [{"user": "ada", "typical": 2}]

    # The trimmed records still count, so the state was kept.
    assert server.request("POST", "/v1/streams/orders/shards/0:trim", {"before": "3"}).status == 200
    assert patch(server, "v", {"refresh": "1s", "keep": "1d"}).json["refresh"] == "1s"
    for total, typical in ((10, 5.5), (11, 9)):
        order(server, "ada", total)
        until(lambda typical=typical: published(server, "v") == [{"user": "ada", "typical": typical}])


def test_adding_and_removing_the_interval_needs_a_rebuild(server):
    order(server, "ada", 1, 2)
    create(server, "views", "v", "SELECT user, count(*) AS n FROM orders GROUP BY user")
    for number, refresh in enumerate(("1h", None), start=2):
        problem = patch(server, "v", {"refresh": refresh}).json
        assert problem["pointer"] == "/refresh" and "rebuild=true" in problem["detail"]
        assert patch(server, "v?rebuild=true", {"refresh": refresh}).status == 200
        view = wait_for(server, "/v1/views/v", lambda view: "replacement" not in view)
        assert (view.get("refresh"), view["incremental"]) == (refresh, refresh is None)
        assert published(server, "v") == [{"user": "ada", "n": number}]
        order(server, "ada", 1)
        assert values(server, "v") == [{"user": "ada", "n": number + 1}]


def test_only_fresh_reads_of_new_records_shorten_the_interval(server):
    order(server, "ada", 1)
    create(server, "views", "v", MEDIANS, refresh="1h")
    create(server, "views", "sum", "SELECT sum(typical) AS total FROM v")
    assert values(server, "sum") == [{"total": 1}]

    order(server, "bob", 2)
    until(lambda: 'millrace_query_awaits_refresh{kind="view",name="v"} 1' in server.get("/metrics").body.decode())
    assert published(server, "v") == [{"user": "ada", "typical": 1}]
    assert values(server, "sum") == [{"total": 3}]
    before = steps(server)
    for _ in range(5):
        assert len(values(server, "v")) == 2
    assert steps(server) == before

    order(server, "eve", 4)
    wait_for(server, "/v1/views/v", lambda view: view["records_in"] == "3")
    assert server.request("POST", "/v1/views/v:pause").status == 200
    assert server.get("/v1/views/v/rows").json["code"] == "view_stopped"
    assert server.get("/v1/views/sum/rows").json["code"] == "view_stopped"
    assert published(server, "sum") == [{"total": 3}]
    server.kill()
    server.start()
    assert server.get("/v1/views/v/rows").json["code"] == "view_stopped"
    assert server.request("POST", "/v1/views/v:resume").status == 200
    until(lambda: published(server, "sum") == [{"total": 7}])


def test_live_readers_and_webhooks_get_only_the_differences_across_a_kill(server):
    order(server, "ada", 1)
    order(server, "bob", 5)
    create(server, "views", "v", MEDIANS, refresh="1h")
    with Receiver() as receiver, contextlib.closing(Replica(server, "/v1/views/v/rows?fresh=true")) as replica:
        replica.follow_until(rows(server, "v"))
        body = {"stream": "v", "start": "tail", "delivery": {"type": "webhook", "url": receiver.url}}
        assert server.request("PUT", "/v1/subscriptions/hook", body).status == 201
        order(server, "ada", 3)
        order(server, "bob", 5)
        wait_for(server, "/v1/views/v", lambda view: view["records_in"] == "4")
        server.kill()
        server.start()
        replica.reconnect(server)
        replica.follow_until(rows(server, "v"))
        assert replica.snapshots == 1
        changed = {"user": "ada", "typical": 2}
        assert [record["value"] for record in wait_for_records(server, "v", 3)[2:]] == [changed]
        receiver.wait_accepted(1)
        assert {post.key for post in receiver.accepted} == {"ada"}


@pytest.mark.parametrize("settings", [{}, {"refresh": "1s"}, {"refresh": "1h"}], ids=str)
def test_rows_leave_as_time_passes(server, settings):
    def add(lifetime_ms):
        end = int(time.time() * 1000) + lifetime_ms
        append(server, "orders", [{"user": "ada", "at": end - 60_000}])
        return end / 1000

    sql = "SELECT user, count(*) AS n FROM orders WHERE at > now() - ms('1m') GROUP BY user"
    create(server, "views", "v", sql, **settings)
    create(server, "views", "sum", "SELECT sum(n) AS n FROM v")
    add(3_600_000)
    for view in ("v", "sum"):
        ends = [add(lifetime) for lifetime in (300, 350)]
        rows(server, view)
        time.sleep(max(0, ends[-1] - time.time()) + 0.002)
        assert [row["n"] for row in values(server, view)] == [1]
    if settings.get("refresh") != "1h":
        add(1500)
        rows(server, "v")
        server.kill()
        server.start()
        until(lambda: published(server, "v") == [{"user": "ada", "n": 1}])


def test_the_clock_waits_for_unread_records(server):
    server.create("payments")
    create(server, "views", "unpaid", "SELECT o.id FROM orders o WHERE o._time < now() "
           "AND NOT EXISTS (SELECT 1 FROM payments p WHERE p.id = o.id)")
    assert rows(server, "unpaid") == {}
    assert server.request("POST", "/v1/views/unpaid:pause").status == 200
    wait_for(server, "/v1/views/unpaid", lambda status: status["state"] == "paused")
    # The payments take several steps, and the first of those also has the orders.
    append(server, "payments", [{"id": number} for number in range(1200)])
    append(server, "orders", [{"id": 1199}, {"id": -1}])
    assert server.request("POST", "/v1/views/unpaid:resume").status == 200
    until(lambda: rows(server, "unpaid"))
    assert [record["value"] for record in server.read_all("unpaid")] == [{"id": -1}]


def test_current_values_can_be_compared_with_the_clock(server):
    sql = "SELECT * FROM orders {} GROUP BY _key {}"
    refusal = server.request("PUT", "/v1/views/v", {"sql": sql.format("WHERE at > now()", "")})
    assert "move that condition to HAVING" in refusal.json["detail"]
    create(server, "views", "v", sql.format("", "HAVING at > now()"))
    change(server, "orders", [("a", {"at": "2999-01-01"}), ("b", {"at": "2999-01-01"}), ("b", {"at": "2001-01-01"})])
    assert rows(server, "v") == {"a": {"at": "2999-01-01"}}


def test_names_are_bound_by_the_fields_at_creation(server):
    server.create("users", {"table": True, "shards": 2})
    append(server, "users", [{"id": "ada"}, {"id": "bob", "country": "DE"}], key="id")
    append(server, "orders", [{"user": "ada", "padding": "x" * 100_000}] * 8 + [{"user": "bob", "total": 2}])
    sql = "SELECT country, sum(total) AS spent FROM orders JOIN users ON id = user WHERE total > 0 GROUP BY country"
    create(server, "views", "v", sql)
    assert values(server, "v") == [{"country": "DE", "spent": 2}]

    append(server, "orders", [{"user": "bob", "total": 3, "country": "FR"}])
    assert "ambiguous" in server.request("PUT", "/v1/views/other", {"sql": sql}).json["detail"]
    assert server.request("PUT", "/v1/views/v", {"sql": sql}).status == 200
    assert patch(server, "v", {"dead_letter": {"stream": "dead"}}).status == 200
    server.kill()
    server.start()
    assert values(server, "v") == [{"country": "DE", "spent": 5}]
    assert server.request("POST", "/v1/views/v:reset").status == 200
    assert values(server, "v") == [{"country": "DE", "spent": 5}]

    root = server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"]
    scopes = {"scopes": ["queries:manage:*", "streams:append:*", "streams:read:orders"]}
    narrow = server.request("PUT", "/v1/tokens/narrow", scopes, bearer(root)).json["secret"]
    assert server.request("PUT", "/v1/views/other", {"sql": sql}, bearer(narrow)).status == 403


@pytest.mark.parametrize(("body", "first", "second"), [
    ({"sql": REGULARS, "start": "earliest"}, {"n": 1}, {"n": 2}),
    ({"sql": "SELECT median(total) AS n FROM orders", "refresh": "1s"}, {"n": 2}, {"n": 4}),
], ids=["stages", "refresh"])
def test_previews_and_live_statements(server, body, first, second):
    order(server, "ada", 1, 3)
    assert server.request("POST", "/v1/sql?format=ndjson", body).json == first
    with contextlib.closing(server.connection()) as connection:
        connection.request("POST", "/v1/sql?live=ndjson", json.dumps(body), {"Content-Type": "application/json"})
        response = connection.getresponse()
        assert response.status == 200, response.read()
        results = (json.loads(line).get("value") for line in response if line.strip())
        assert first in results
        order(server, "bob", 5, 7)
        assert second in results


def test_every_node_serves_fresh_rows_and_stages():
    with EveryNode() as cluster:
        cluster.create("orders", {"shards": 3})
        create(cluster, "views", "v", MEDIANS, refresh="1h")
        create(cluster, "views", "sum", "SELECT sum(typical) AS total FROM v")
        stages = [stage["sql"] for stage in create(cluster, "views", "regulars", REGULARS)["stages"]]
        for number in range(1, 5):
            order(cluster, f"u{number}", 1, 3)
            assert values(cluster, "sum") == [{"total": 2 * number}]
            assert values(cluster, "regulars") == [{"n": number}]
        for node in cluster.cluster.nodes:
            view, listed = (json.loads(node.call("GET", f"/v1/views{path}")[1]) for path in ("/regulars", ""))
            assert view["incremental"] and view["stages"] == listed["items"][0]["stages"]
            assert [stage["sql"] for stage in view["stages"]] == stages and view["stages"][0]["rows"] >= 4
