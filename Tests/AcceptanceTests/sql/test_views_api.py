"""The routes of views: their lifecycle, rows by key and by page, live rows, SQL over views, scopes and tickets."""

import contextlib
import json

import pytest

from support.query_api import Replica, append, create, row_path, rows, wait_for
from support.server import EventReader
from support.tokens import bearer

SPEND = 'SELECT user, count(*) AS n, sum(total) AS spent FROM "{}" GROUP BY user'


@pytest.fixture
def view(server, stream):
    name = f"{stream}.spend"
    create(server, "views", name, SPEND.format(stream))
    yield name
    server.request("DELETE", f"/v1/views/{name}")


def order(user, total=1):
    return {"user": user, "total": total}


def test_a_view_is_created_once_listed_and_deleted_with_its_stream(server, stream, view):
    path, body = f"/v1/views/{view}", {"sql": SPEND.format(stream)}
    again = server.request("PUT", path, body)
    assert (again.status, again.json["inputs"], again.json["desired_state"]) == (200, [stream], "running")
    assert server.request("PUT", path, body, {"If-None-Match": "*"}).json["code"] == "already_exists"
    assert server.request("PUT", path, {**body, "keep": "1d"}).json["fields"] == ["keep"]
    append(server, stream, [order("u1", 2), order("u1", 3.5), order("u2")])
    assert server.get(row_path(view, "u1") + "?fresh=true").json == {"user": "u1", "n": 2, "spent": 5.5}
    status = wait_for(server, path, lambda status: status["lag"] == "0" and status["state"] == "running")
    assert (status["records_in"], status["state_rows"], status["last_error"]) == ("3", "2", None)
    assert [(one["name"], one["state"]) for one in server.get(f"/v1/views?prefix={view}").json["items"]] == [
        (view, "running")]
    assert server.get(f"/v1/queries?prefix={view}").json["items"] == []
    assert server.get(f"/v1/queries/{view}").json["code"] == "query_not_found"
    assert server.request("DELETE", f"/v1/queries/{view}").status == 404
    assert server.append(view, {"forged": True}).status == 403
    assert server.request("DELETE", f"/v1/streams/{view}").status == 409
    assert server.request("DELETE", f"/v1/streams/{stream}").json["queries"] == [view]
    assert server.request("DELETE", path, headers={"If-Match": '"0-0"'}).status == 412
    assert server.request("DELETE", path, headers={"If-Match": again.headers["etag"]}).status == 204
    assert server.get(f"{path}/rows").json["code"] == "view_not_found"
    wait_for(server, f"/v1/streams?prefix={view}", lambda page: page["items"] == [])


@pytest.mark.parametrize("fields, code, words", [
    ({"sql": None}, "missing_field", "/sql"),
    ({"sql": "SELECT user, median(cents) FROM {} GROUP BY user"}, "invalid_sql", "`refresh`"),
    ({"sql": "SELECT user, count(*) FROM absent GROUP BY user"}, "sql_unknown_stream", "absent"),
    ({"kep": "1d"}, "unknown_field", "keep"),
    ({"keep": "soon"}, "bad_value", "/keep"),
    ({"into": "elsewhere"}, "unknown_field", "/v1/queries"),
    ({"window": {"size": "1m"}}, "unknown_field", "tumble"),
])
def test_an_invalid_view_is_rejected_with_advice_and_creates_nothing(server, stream, name, fields, code, words):
    body = {"sql": SPEND.format(stream), **fields}
    body["sql"] = body["sql"] and body["sql"].format(f'"{stream}"')
    problem = server.request("PUT", f"/v1/views/{name}", body).json
    assert problem["code"] == code and words in problem["detail"], problem
    assert [server.get(f"/v1/{kind}/{name}").status for kind in ("views", "streams")] == [404, 404]


def test_every_kind_of_group_has_a_key_that_finds_its_row(server, stream, name):
    values = ["u1", "a/b c:pause", "é", "", "5", 5, "7", 8.5, None, "null", "[1]", '"q"', ".."]
    append(server, stream, [{"g": value, "h": 1} for value in values])
    create(server, "views", name, f'SELECT g, count(*) AS n FROM "{stream}" GROUP BY g')
    create(server, "views", f"{name}.pairs", f'SELECT g, h, count(*) AS n FROM "{stream}" GROUP BY g, h')
    create(server, "views", f"{name}.total", f'SELECT count(*) AS n FROM "{stream}"')
    found = rows(server, name, page_size=3)
    assert len(found) == len(values) and list(found) == sorted(found, key=str.encode)
    for key, row in found.items():
        assert server.get(row_path(name, key)).json == row
    for key, value in [("5", 5), ('"5"', "5"), ("7", "7"), ('".."', ".."), ("null", None), ("a/b c:pause", values[1])]:
        assert server.get(row_path(name, key)).json == {"g": value, "n": 1}
    assert server.get(row_path(f"{name}.pairs", '["u1", 1]') + "?fresh=true").json == {"g": "u1", "h": 1, "n": 1}
    assert server.get(row_path(f"{name}.total", "[]") + "?fresh=true").json == {"n": len(values)}
    assert server.get(row_path(name, "absent")).json["code"] == "row_not_found"


def test_the_key_of_a_table_names_no_row_with_a_quoted_key(server, name):
    server.create(name, {"table": True})
    append(server, name, [{"id": '"7"'}], key="id")
    assert server.get(row_path(name, "7") + "?fresh=true").json["code"] == "row_not_found"
    with contextlib.closing(Replica(server, row_path(name, "7") + "?live=sse")) as replica:
        append(server, name, [{"id": '"7"'}, {"id": "7"}], key="id")
        replica.follow_until({"7": {"id": "7"}})


def test_fresh_rows_of_a_paused_view_are_an_error_and_resume_catches_up(server, stream, view):
    append(server, stream, [order("u1")])
    before = rows(server, view)
    assert server.request("POST", f"/v1/views/{view}:pause").json["desired_state"] == "paused"
    wait_for(server, f"/v1/views/{view}", lambda status: status["state"] == "paused")
    append(server, stream, [order("u1")])
    assert server.get(row_path(view, "u1") + "?fresh=false").json == before["u1"]
    assert server.get(row_path(view, "u1")).json["code"] == "view_stopped"
    assert server.request("POST", f"/v1/views/{view}:resume").status == 200
    assert rows(server, view)["u1"]["n"] == 2


def test_live_rows_are_a_snapshot_and_then_only_the_changes_that_were_missed(server, stream, view):
    append(server, stream, [order("u1"), order("u2")])
    with contextlib.closing(Replica(server, f"/v1/views/{view}/rows?live=sse&fresh=true")) as replica:
        assert [replica.step()[0] for _ in range(5)] == ["open", "snapshot", "record", "record", "ready"]
        append(server, stream, [order("u1")])
        assert replica.step()[1]["value"] == {"user": "u1", "n": 2, "spent": 2}
        replica.close()
        append(server, stream, [order("u3")])
        replica.reconnect(server)
        replica.follow_until(rows(server, view))
        assert replica.snapshots == 1

        replica.close()
        append(server, stream, [order("u4")])
        expected = rows(server, view)
        tail = server.get(f"/v1/streams/{view}/shards").json["items"][0]["tail"]
        assert server.request("POST", f"/v1/streams/{view}/shards/0:trim", {"before": tail}).status == 200
        replica.reconnect(server)
        replica.follow_until(expected)
        assert replica.snapshots == 2

        assert server.request("DELETE", f"/v1/views/{view}").status == 204
        while replica.step()[0] != "end":
            pass
        assert server.get(replica.path, headers={"Last-Event-ID": replica.events.last_id}).status == 204


def test_a_live_reader_loses_the_rows_that_a_reset_removes(server, stream, view):
    append(server, stream, [order("old"), order("new")])
    with contextlib.closing(Replica(server, f"/v1/views/{view}/rows")) as replica:
        replica.follow_until(rows(server, view))
        assert server.request("POST", f"/v1/streams/{stream}/shards/0:trim", {"before": "1"}).status == 200
        assert server.request("POST", f"/v1/views/{view}:reset?force=true").status == 200
        assert list(expected := rows(server, view)) == ["new"]
        replica.follow_until(expected)


def test_a_slow_reader_of_a_changing_view_is_exact_when_it_is_ready(server, stream, name):
    create(server, "views", name, f'SELECT user, count(*) AS n, max(pad) AS pad FROM "{stream}" GROUP BY user')
    users = [f"u{number:04}" for number in range(600)]
    for start in range(0, len(users), 100):
        append(server, stream, [{"user": user, "pad": "x" * 20_000} for user in users[start:start + 100]])
    with contextlib.closing(Replica(server, f"/v1/views/{name}/rows?fresh=true")) as replica:
        counts = {}
        while not replica.is_ready:
            event, data = replica.step()
            if event != "record":
                continue
            assert data["value"]["n"] > counts.get(data["key"], 0), "a row must not repeat or go back"
            counts[data["key"]] = data["value"]["n"]
            if "offset" not in data and len(counts) % 100 == 1:
                append(server, stream, [{"user": user} for user in (users[0], users[300], users[-1])])
                assert server.get(row_path(name, users[0]) + "?fresh=true").status == 200
        assert counts[users[0]] == counts[users[300]] == counts[users[-1]] > 1
        replica.follow_until(rows(server, name))
    assert server.request("DELETE", f"/v1/views/{name}").status == 204


def test_one_row_can_be_followed_as_ndjson_before_it_exists(server, stream, view):
    with contextlib.closing(server.connection()) as connection:
        connection.request("GET", row_path(view, "u2") + "?live=ndjson")
        with connection.getresponse() as response:
            assert [list(json.loads(response.readline())) for _ in range(2)] == [["snapshot"], ["ready"]]
            append(server, stream, [order("u1"), order("u2", 7)])
            assert json.loads(response.readline())["value"] == {"user": "u2", "n": 1, "spent": 7}


def test_sql_reads_the_rows_of_a_view_and_not_its_changes(server, stream, view):
    for total in (1, 2):
        append(server, stream, [order(f"u{number}", total * number) for number in range(3)])
        rows(server, view)
    for sql, expected in [
        ('SELECT * FROM "{view}" ORDER BY spent DESC LIMIT 1', [["u2", 2, 6]]),
        ('SELECT spent FROM "{view}" WHERE _key = \'u1\'', [[3]]),
        ('SELECT count(*) FROM "{stream}" o JOIN "{view}" v ON v.user = o.user WHERE v.spent > 0', [[4]]),
    ]:
        response = server.request("POST", "/v1/sql", {"sql": sql.format(view=view, stream=stream)})
        assert response.json.get("rows") == expected, response


def test_scopes_and_tickets(fresh):
    server = fresh().start()
    for stream in ("orders", "users"):
        server.create(stream)
    append(server, "orders", [order("u1"), order("u2")])
    root = bearer(server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"])

    def token(name, *scopes):
        return bearer(server.request("PUT", f"/v1/tokens/{name}", {"scopes": scopes}, root).json["secret"])

    body = {
        "sql": "SELECT o.user, count(u.name) AS n FROM orders o LEFT JOIN users u ON u.id = o.user GROUP BY o.user",
        "join": {"users": {"latest": True}}, "dead_letter": {"stream": "rejects"}}
    needed = [
        "queries:manage:spend", "streams:read:orders", "streams:read:users", "streams:append:spend",
        "streams:append:rejects"]
    for number, missing in enumerate(needed):
        headers = token(f"t{number}", *(scope for scope in needed if scope != missing))
        assert server.request("PUT", "/v1/views/spend", body, headers).json["scopes"] == [missing]
    assert server.request("PUT", "/v1/views/spend", body, token("owner", *needed)).status == 201
    manager, reader = token("manager", needed[0]), token("reader", "streams:read:spend")
    for action in ("resume", "reset"):
        assert server.request("POST", f"/v1/views/spend:{action}", headers=manager).status == 403
    assert server.get("/v1/views/spend/rows", headers=manager).status == 403
    assert server.get("/v1/views", headers=token("other", "queries:manage:other")).json["items"] == []
    assert len(server.get("/v1/views/spend/rows?fresh=true", headers=reader).json["items"]) == 2

    ticket = server.request("POST", "/v1/tickets", {"path": "/v1/views/spend/rows/u1"}, reader).json
    assert server.get(f"/v1/views/spend/rows?ticket={ticket['ticket']}").status == 401
    with contextlib.closing(Replica(server, ticket["url"])) as replica:
        replica.follow_until({"u1": {"user": "u1", "n": 0}})
        with contextlib.closing(EventReader(server, ticket["url"])) as second:
            assert second.status == 401
        replica.reconnect(server)
        assert server.request("DELETE", "/v1/tokens/reader", headers=root).status == 204
        assert replica.events.take(1, "problem")[0]["code"] == "unauthenticated"
