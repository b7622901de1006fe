"""Continuous queries and views whose streams close or expire, and lookups that could silently miss."""

import pytest

from support.polling import until
from support.query_api import append, create, rows, wait_for, wait_for_records

START = 1_748_851_200_000
MINUTES = {"window": {"size": "1m"}, "time": "ts", "lateness": "2s"}
UNPAID = "SELECT o.id FROM orders o WHERE NOT EXISTS (SELECT 1 FROM payments p WHERE p.id = o.id)"


@pytest.fixture
def node(fresh):
    return fresh().start()


def close(node, stream):
    response = node.request("POST", f"/v1/streams/{stream}:close")
    assert response.status == 200, response


def values(node, stream, count):
    return [record["value"] for record in wait_for_records(node, stream, count)]


def test_closing_the_inputs_closes_the_last_windows_and_intervals(node):
    assert node.request("PUT", "/v1/streams/orders", {"shards": 3}).status == 201
    node.create("payments")
    append(node, "orders", [{"id": n, "ts": START + n * 40_000} for n in range(3)], shard=1)
    append(node, "payments", [{"id": 1, "ts": START + 50_000}])
    count = "SELECT count(*) AS n FROM orders"
    create(node, "queries", "before", count, into="before", idle=None, **MINUTES)
    join = {"payments": {"before": "0s", "after": "15m"}}
    create(node, "queries", "unpaid", UNPAID, into="unpaid", join=join, time="ts", lateness="2s", idle=None)
    wait_for(node, "/v1/queries/before", lambda query: query["records_in"] == "3")
    close(node, "orders")
    create(node, "queries", "after", count, into="after", **MINUTES)
    assert values(node, "before", 2) == values(node, "after", 2) == [{"n": 2}, {"n": 1}]
    wait_for(node, "/v1/queries/before", lambda query: query["watermark"] == "9999-12-31T23:59:59.999Z")
    assert node.read_all("unpaid") == []
    close(node, "payments")
    assert values(node, "unpaid", 2) == [{"id": 0}, {"id": 2}]


def test_a_closed_output_fails_the_query_and_leaves_a_view_readable(node):
    node.create("events")
    create(node, "queries", "copy", "SELECT n FROM events", into="copies")
    create(node, "views", "latest", "SELECT * FROM events GROUP BY _key", dead_letter={"stream": "keyless"})
    close(node, "copies")
    close(node, "keyless")
    append(node, "events", [{"n": 1}], key="n")
    assert rows(node, "latest") == {"1": {"n": 1}}
    append(node, "events", [{"n": 2}])
    for path, stream in [("queries/copy", "copies"), ("views/latest", "keyless")]:
        failed = wait_for(node, f"/v1/{path}", lambda query: query["state"] == "failed")
        assert f'"{stream}" is closed' in failed["last_error"]["message"]
    assert wait_for(node, "/v1/views/latest/rows/1?fresh=false", bool) == {"n": 1}
    assert node.request("DELETE", "/v1/streams/copies?force=true").status == 204
    node.create("copies")
    assert node.request("POST", "/v1/queries/copy:reset").status == 200
    assert values(node, "copies", 2) == [{"n": 1}, {"n": 2}]


def test_the_stream_of_a_view_cannot_close_expire_or_have_an_inbox(node):
    node.create("events")
    create(node, "views", "total", "SELECT count(*) AS n FROM events")
    for method, path, body in [
        ("POST", "/v1/streams/total:close", None),
        ("PATCH", "/v1/streams/total", {"idle_ttl": "1s"}),
        ("PATCH", "/v1/streams/total", {"expires_at": "2100-01-01T00:00:00Z"}),
        ("PUT", "/v1/inboxes/hook", {"stream": "total", "scheme": "github"}),
    ]:
        response = node.request(method, path, body)
        assert (response.status, response.json.get("view")) == (403, "total"), response
    assert node.request("PATCH", "/v1/streams/total", {"idle_ttl": None}).status == 200
    append(node, "events", [{}])
    assert rows(node, "total") == {"[]": {"n": 1}}


def test_lookups_and_live_statements_keep_an_idle_stream(node):
    for stream in ("orders", "users", "watched", "unused"):
        node.create(stream)
    append(node, "users", [{"id": 1}], key="id")
    sql = "SELECT count(*) AS n FROM orders o JOIN users u ON u.id = o.user"
    create(node, "views", "known", sql, join={"users": {"latest": True}})
    rows(node, "known")
    live = node.connection()
    live.request("POST", "/v1/sql?live=ndjson", "SELECT * FROM watched")
    assert b"ready" in live.getresponse().readline()
    for stream, ttl in [("users", "3s"), ("watched", "3s"), ("unused", "4s")]:
        assert node.request("PATCH", f"/v1/streams/{stream}", {"idle_ttl": ttl}).status == 200

    def has_expired(stream):
        append(node, "orders", [{"user": 1}])
        return node.get(f"/v1/streams/{stream}").status == 404

    until(lambda: has_expired("unused"))
    assert [node.get(f"/v1/streams/{stream}").status for stream in ("users", "watched")] == [200, 200]
    live.close()


def test_a_lookup_in_a_view_finds_rows_that_were_appended_earlier(node):
    node.create("users")
    node.create("orders")
    create(node, "views", "profiles", "SELECT * FROM users GROUP BY _key")
    sql = "SELECT u.id FROM orders o LEFT JOIN profiles u ON u.id = o.user"
    create(node, "queries", "named", sql, join={"profiles": {"latest": True}}, into="out")
    for last in range(199, 1000, 200):
        append(node, "users", [{"id": n} for n in range(last - 199, last + 1)], key="id")
        append(node, "orders", [{"user": last}])
        assert values(node, "out", last // 200 + 1)[-1] == {"id": last}


def test_a_number_that_is_joined_with_a_key_is_rejected(node):
    node.create("users")
    node.create("orders")
    append(node, "users", [{"id": 1}], key="id")
    append(node, "orders", [{"user": 1, "ts": START // 1000}])
    lookup = "SELECT count(*) AS n FROM orders o JOIN users u ON u._key = {}"
    join = {"join": {"users": {"latest": True}}}
    for name, sql, fields in [
        ("text", lookup.format("CAST(o.user AS TEXT)"), join),
        ("seconds", "SELECT count(*) FROM orders GROUP BY tumble(ts, '1m')", {}),
        ("intended", "SELECT count(*) FROM orders GROUP BY tumble(ts, 60)", {}),
    ]:
        create(node, "views", name, sql, **fields)
        rows(node, name)
        assert node.get(f"/v1/views/{name}").json["warnings"] == []
    create(node, "views", "number", lookup.format("o.user"), **join)
    rows(node, "number")
    status = node.get("/v1/views/number").json
    assert status["records_rejected"] == "1" and "_key is text" in " ".join(status["warnings"])
    assert rows(node, "text") == {"[]": {"n": 1}}
    assert list(rows(node, "seconds")) == [str(START // 60_000 * 60_000)]
