"""Every node of a cluster serves every query and view, whichever node runs it."""

import concurrent.futures
import contextlib
import json
import threading

from asking import millrace, until
from nodes import AnyNode
from support.query_api import Replica, append, create, row_path, rows, wait_for, wait_for_records


def test_views_and_queries_work_through_any_node(cluster):
    server, nodes = AnyNode(cluster), range(len(cluster.nodes))
    sql = "SELECT user, sum(total) AS spent FROM s0 GROUP BY user"
    append(server, "s0", [{"user": f"u{number}", "total": number} for number in range(20)], key="user")
    create(server, "views", "spend", sql)
    assert [server.request("PUT", "/v1/views/spend", {"sql": sql}).status for _ in nodes] == [200] * 3
    assert len({server.get("/v1/views/spend").json["node"] for _ in nodes}) == 1
    with contextlib.ExitStack() as stack:
        replicas = [stack.enter_context(contextlib.closing(Replica(server, "/v1/views/spend/rows"))) for _ in nodes]
        for number in nodes:
            append(server, "s0", [{"user": "u1", "total": 10}], key="user")
            assert server.get(row_path("spend", "u1") + "?fresh=true").json["spent"] == 11 + 10 * number
        for replica in replicas:
            replica.follow_until(rows(server, "spend", page_size=7))
            replica.reconnect(server)
        append(server, "s0", [{"user": "u2", "total": 1}], key="user")
        expected = rows(server, "spend")
        for replica in replicas:
            replica.follow_until(expected)
            assert replica.snapshots == 1
    assert [server.get("/v1/views").json["items"][0]["state"] for _ in nodes] == ["running"] * 3
    total = {"sql": "SELECT sum(spent) FROM spend"}
    assert [server.request("POST", "/v1/sql", total).json["rows"] for _ in nodes] == [[[221]]] * 3

    append(server, "s1", [{"user": "u1"}])
    lookup = "SELECT v.spent FROM s1 JOIN spend v ON v.user = s1.user"
    join = {"spend": {"latest": True}}
    preview = {"sql": lookup, "join": join}
    assert [server.request("POST", "/v1/sql", preview).json["rows"] for _ in nodes] == [[[31]]] * 3
    for number in nodes:
        create(server, "queries", f"lookup{number}", lookup, join=join, into=f"out{number}")
        assert [record["value"] for record in wait_for_records(server, f"out{number}", 1)] == [{"spent": 31}]
        assert server.request("POST", f"/v1/queries/lookup{number}:pause").status == 200
        wait_for(server, f"/v1/queries/lookup{number}", lambda status: status["state"] == "paused")
        assert server.request("DELETE", f"/v1/queries/lookup{number}").status == 204
    until(lambda: server.request("DELETE", "/v1/views/spend").status == 204, "the view is deleted")


def test_closing_an_input_on_any_node_closes_the_last_window(cluster):
    server = AnyNode(cluster)
    server.create("jobs", {"shards": 4})
    names = [f"count{index}" for index in range(3)]
    fields = {"window": {"size": "1m"}, "time": "ts", "lateness": "2s", "idle": None}
    for name in names:
        create(server, "queries", name, "SELECT count(*) AS n FROM jobs", into=name, **fields)
    append(server, "jobs", [{"id": number, "ts": 0} for number in range(10)], key="id")
    for name in names:
        wait_for(server, f"/v1/queries/{name}", lambda query: query["records_in"] == "10")
    assert server.request("POST", "/v1/streams/jobs:close").status == 200
    for name in names:
        assert [record["value"] for record in wait_for_records(server, name, 1)] == [{"n": 10}]


def test_a_planned_move_loads_the_state_first_and_fails_no_read(cluster):
    server = AnyNode(cluster)
    server.create("users")
    create(server, "views", "current", "SELECT * FROM users GROUP BY _key")
    append(server, "users", [{"id": number, "bio": "x" * 300} for number in range(5000)], key="id")
    assert server.get("/v1/views/current/rows/5?fresh=true").status == 200
    owner = server.get("/v1/views/current").json["node"]
    other = next(node for node in cluster.nodes if node is not cluster[owner])
    reader, is_done = AnyNode(cluster), threading.Event()

    def read():
        statuses = set()
        while not is_done.wait(0.01):
            statuses.add(reader.get("/v1/views/current/rows/5").status)
        return statuses

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        statuses = pool.submit(read)
        try:
            assert millrace(other, "drain", owner, "--wait").returncode == 0
            view = json.loads(other.call("GET", "/v1/views/current")[1])
            assert (view["state"], view["state_rows"]) == ("running", "5000") and view["node"] != owner
            append(server, "users", [{"id": "new"}], key="id")
        finally:
            millrace(other, "resume", owner)
            try:
                wait_for(server, "/v1/views/current",
                         lambda view: (view["node"], view["state_rows"]) == (owner, "5001"))
            finally:
                is_done.set()
        assert statuses.result() == {200}
    until(lambda: server.request("DELETE", "/v1/views/current").status == 204, "the view is deleted")


def test_every_node_notices_that_an_idle_input_was_deleted(cluster):
    server, names = AnyNode(cluster), [f"orphan{number}" for number in range(6)]
    server.create("gone")
    for name in names:
        create(server, "views", name, "SELECT count(*) AS n FROM gone")
        rows(server, name)
    assert server.request("DELETE", "/v1/streams/gone?force=true").status == 204
    for name in names:
        wait_for(server, f"/v1/views/{name}", lambda view: view["state"] == "failed")
        server.request("DELETE", f"/v1/views/{name}")
