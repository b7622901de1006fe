"""`where`, `select` and tickets with a condition, on the rows of views and tables."""

import base64
import concurrent.futures
import contextlib
import json
import random
import threading
import urllib.parse

import pytest

from support import metrics
from support.cli import Cli
from support.own_rows import OVERFLOW, Authorized, Shop
from support.query_api import Replica, append, change, create, rows, wait_for
from support.server import LONG, EventReader, drawn_seed


def authorized(server):
    return Authorized(server, server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"])


@pytest.fixture
def admin(fresh):
    """A server with authentication and the table `orders`."""
    admin = authorized(fresh().start())
    admin.create("orders", {"table": True})
    return admin


def query(**parameters):
    return urllib.parse.urlencode(
        {name: json.dumps(value) if name == "params" else value for name, value in parameters.items()})


def keys(server, view, **parameters):
    response = server.get(f"/v1/views/{view}/rows?fresh=true&page_size=1000&{query(**parameters)}")
    assert response.status == 200, response
    return [item["key"] for item in response.json["items"]]


def test_each_reader_has_exactly_its_own_rows_and_learns_no_others(fresh):
    server = fresh().start()

    def restart():
        server.kill()
        server.start()

    with contextlib.closing(Shop(authorized(server), drawn_seed(), reader_count=16)) as shop:
        shop.run(200 if LONG else 10, restart)


def test_snapshots_during_writes_miss_no_change(admin):
    admin.create("busy", {"table": True, "shards": 2})
    change(admin, "busy", [(number, {"customer": number % 3, "n": 0}) for number in range(3000)])
    rng, is_done = random.Random(drawn_seed()), threading.Event()

    def write():
        while not is_done.wait(0.002):
            values = [None, *({"customer": customer, "n": rng.random()} for customer in range(3))]
            change(admin, "busy", [(rng.randrange(3000), rng.choice(values)) for _ in range(20)])

    with contextlib.ExitStack() as stack, concurrent.futures.ThreadPoolExecutor(1) as pool:
        writer, replicas = pool.submit(write), []
        try:
            for condition in ["customer = :me", "customer + 0 = :me"] * 3:
                url = admin.ticket("busy/rows", condition, me=1)
                replicas.append(stack.enter_context(contextlib.closing(Replica(admin.target, url))))
                while not replicas[-1].is_ready:
                    replicas[-1].step()
                if rng.random() < 0.3:
                    replicas[-1].reconnect(admin.target)
        finally:
            is_done.set()
        writer.result()
        expected = {key: row for key, row in rows(admin, "busy").items() if row["customer"] == 1}
        for replica in replicas:
            replica.follow_until(expected)


def test_a_read_continues_after_an_erasure_and_ends_when_its_token_is_revoked(admin):
    change(admin, "orders", [("a", {"customer": "ada"}), ("b", {"customer": "bob"}), ("c", {"customer": "ada"})])
    secret = admin.request("PUT", "/v1/tokens/backend", {"scopes": ["streams:read:orders"]}).json["secret"]
    url = Authorized(admin.target, secret).ticket("orders/rows", "customer = :me", me="ada")
    with contextlib.closing(Replica(admin.target, url + "&fresh=true")) as replica:
        replica.follow_until({"a": {"customer": "ada"}, "c": {"customer": "ada"}})
        change(admin, "orders", [("b", None), ("a", None)])
        rows(admin, "orders")
        response = admin.request("POST", "/v1/streams/orders:erase", {"key": "a"})
        assert response.status < 300, response
        change(admin, "orders", [("d", {"customer": "ada"})])
        replica.follow_until({"c": {"customer": "ada"}, "d": {"customer": "ada"}})
        assert admin.request("DELETE", "/v1/tokens/backend").status == 204
        assert replica.events.take(1, "problem")[0]["code"] == "unauthenticated"


def test_the_responses_to_a_ticket_do_not_depend_on_other_rows(admin):
    change(admin, "orders", [(key, {"customer": "ada", "risk": 1}) for key in ("b", "d")])
    url = admin.ticket("orders/rows", "abs(risk) > 0 AND customer = :me", me="ada")
    one_row = admin.ticket("orders/rows/c", "customer = :me", me="ada")
    probes = [
        "", "page_size=1", "page_size=2", "format=csv", "format=ndjson", query(where="secret = 1"),
        query(where="_key = 'c'"), query(where="1) OR (1"), query(where="customer = :me", params={"me": "bob"}),
        query(select="abs(risk) AS risk, secre"), query(select="_offset"),
        query(select="secre, rowid, _OFFSET", page_size=1), query(select="secre, rowid, _OFFSET"),
        "page_token=" + base64.urlsafe_b64encode(b"p1:c").decode().rstrip("=")]

    def responses():
        rows(admin, "orders")
        found = [admin.target.get(path) for path in (one_row, *(f"{url}&{probe}" for probe in probes))]
        with contextlib.closing(EventReader(admin.target, url)) as events:
            live = [(events.next(), events.last_id) for _ in range(5)]
        return live, [
            (one.status, {**one.json, "request_id": 0, "instance": 0},
             {name: value for name, value in one.headers.items() if name not in ("date", "request-id")})
            for one in found]

    before = responses()
    assert [status for status, _, _ in before[1]] == [
        404, 200, 200, 200, 400, 400, 200, 200, 422, 200, 200, 400] + [200] * 3
    others = [f"{letter}{number or ''}" for letter in "ace" for number in range(100)]
    change(admin, "orders", [(key, {"customer": "bob", "risk": OVERFLOW, "secret": "x"}) for key in others])
    change(admin, "orders", [(key, None) for key in others[1::2]])
    assert responses() == before


def test_a_ticket_hides_why_a_view_has_failed_and_how_many_changes_it_had(admin):
    admin.create("events")
    append(admin, "events", [{"customer": "bob"}])
    create(admin, "views", "counts", "SELECT customer, count(*) AS n FROM events GROUP BY customer")
    url = admin.ticket("counts/rows", "customer = :me", me="ada")
    assert admin.request("POST", "/v1/views/counts:pause").status == 200
    wait_for(admin, "/v1/views/counts", lambda view: view["state"] == "paused")
    append(admin, "events", [{"customer": "bob"}])
    problem = admin.target.get(url + "&fresh=true").json
    assert (problem["code"], "paused" in problem["detail"]) == ("view_stopped", False)
    with contextlib.closing(EventReader(admin.target, url)) as events:
        events.take(1, "ready")
        assert admin.request("DELETE", "/v1/views/counts").status == 204
        assert events.take(1, "end") == [{"reason": "deleted"}]
        assert admin.target.get(url + "&live=sse", headers={"Last-Event-ID": events.last_id}).status == 204


def test_a_ticket_for_rows_is_rejected_if_its_kind_was_changed(admin):
    path, _, ticket = admin.ticket("orders/rows", "customer = :me", me="ada").partition("?ticket=")
    seal = bytearray(base64.urlsafe_b64decode(ticket + "=="))
    assert seal[16] & 0x7f == 5
    seal[16] -= 2
    assert admin.target.get(f"{path}?ticket={base64.urlsafe_b64encode(seal).decode().rstrip('=')}").status == 401


def test_a_reader_resumes_without_a_snapshot_if_its_rows_are_unchanged(admin):
    change(admin, "orders", [("a", {"customer": "ada"}), ("b", {"customer": "bob"})])
    url = admin.ticket("orders/rows", "customer = :me", me="ada") + "&fresh=true"
    cursor = admin.target.get(url).json["cursor"]
    change(admin, "orders", [("b", None)])
    with contextlib.closing(admin.connection()) as connection:
        connection.request("GET", f"{url}&live=ndjson&cursor={cursor}")
        lines = (json.loads(line) for line in connection.getresponse() if line.strip())
        assert next(lines) == {"ready": {"cursor": cursor}}
        change(admin, "orders", [("b", {"customer": "ada"}), ("b", {"customer": "bob"})])
        assert next(lines)["value"] == {"customer": "ada"}
        assert next(lines) == {"key": "b", "value": None, "cursor": cursor}


def test_a_condition_on_the_leading_terms_reads_only_those_rows(admin):
    admin.create("events")
    append(admin, "events", [{"a": f"c{a}", "b": b, "c": c} for a in range(50) for b in range(11) for c in range(10)])
    create(admin, "views", "cube", "SELECT c, b, a AS customer, count(*) AS n FROM events GROUP BY a, b, c")
    create(admin, "views", "flat", "SELECT a AS customer, count(*) AS n FROM events GROUP BY a")
    assert (len(rows(admin, "cube")), len(rows(admin, "flat"))) == (5500, 50)
    for view, where, count in [
            ("cube", "customer = 'c1'", 110), ("cube", "b = 1 AND customer IN ('c1', 'c10')", 20),
            ("cube", "customer = 'c1' AND b = 1 AND c = 2", 1), ("cube", "customer = 'c1' AND customer = 'c2'", 0),
            ("flat", "customer IN ('c1', 'c7', 5)", 2), ("flat", "_key = 'c3'", 1)]:
        before = metrics.value(metrics.families(admin), "millrace_filter_records", "_total")
        assert len(keys(admin, view, where=where)) == count, where
        assert metrics.value(metrics.families(admin), "millrace_filter_records", "_total") - before == count, where
    assert len(keys(admin, "cube", where="b = 1")) == 500


def test_equalities_that_the_server_decides_agree_with_sql(admin):
    values = [
        "5", "5.0", "5e0", "5.5", '"5"', "1", "true", "false", "0", "-0", "-5", "null", '"null"', '""', '"a"', '"A"',
        '"\\u0061"', '"a\'"', "[5]", '{"v":5}', "9007199254740993", "9007199254740992.0", '"b","v":"a"', '"a","v":"b"']
    lines = "".join(f'{{"id":{number},"v":{value}}}\n' for number, value in enumerate(values))
    headers = {"Content-Type": "application/x-ndjson"}
    assert admin.append("orders", lines, headers, raw=True, query="?key_pointer=/id").status == 200
    create(admin, "views", "groups", "SELECT v, count(*) AS n FROM orders GROUP BY v")
    create(admin, "views", "pairs", "SELECT v, id, count(*) AS n FROM orders GROUP BY v, id")
    for view in ("orders", "groups", "pairs"):
        for value in (5, "5", 1, True, 0, -5, 5.5, None, "null", "", "a", "a'", "a' OR '1", 9007199254740993):
            # A ticket's integer also equals its plain spelling as text.
            text = str(value) if type(value) in (int, str) else None
            number = 5 if value == "5" else None if isinstance(value, str) else value
            expected = keys(admin, view, where="iif(typeof(v) = 'text', v = :text, v = :number)",
                            params={"text": text, "number": number})
            url = admin.ticket(f"{view}/rows", "v = :v", v=value)
            assert [item["key"] for item in admin.target.get(url).json["items"]] == expected, (view, value)
    assert keys(admin, "orders", where="v = :v", params={"v": "a' OR '1"}) == []
    assert keys(admin, "orders", where="/* ' */ v = :v AND ':x' = [:x] IS NULL", params={"v": "a'"}) == ["17"]


@pytest.mark.parametrize("is_trimmed", [False, True])
def test_a_slow_reader_catches_up_from_the_log_or_gets_a_snapshot(admin, is_trimmed):
    url = admin.ticket("orders/rows", "customer = :me", me="ada")
    with contextlib.closing(Replica(admin.target, url)) as replica:
        replica.follow_until({})
        for version in range(30):
            change(admin, "orders", [
                (number, {"customer": "ada" if (number + version) % 3 else "bob", "text": f"{version:02}" * 2000})
                for number in range(100)])
        expected = {key: row for key, row in rows(admin, "orders").items() if row["customer"] == "ada"}
        if is_trimmed:
            assert admin.request("POST", "/v1/streams/orders:trim", {"before": "tail"}).status == 200
        replica.follow_until(expected)
        assert replica.snapshots == 1 or is_trimmed
        assert admin.request("POST", "/v1/streams/orders:close").status == 200
        assert replica.events.take(1, "end") == [{"reason": "closed"}]


def test_mistakes_in_a_filter_are_reported(admin):
    change(admin, "orders", [("a", {"customer": "ada", "risk": OVERFLOW}), ("b", {"customer": "bob", "risk": 1})])
    path = "/v1/views/orders/rows?fresh=true&"
    assert '"a" was left out' in admin.get(path + query(where="abs(risk) > 0")).json["warnings"][0]
    assert "custmer" in admin.get(path + query(where="custmer = 'ada'")).json["warnings"][0]
    for parameters, status, words in [
            ({"where": "risk >"}, 422, "where"), ({"where": "risk > :n"}, 400, ":n has no value"),
            ({"where": "risk > :n", "params": {"n": [1]}}, 400, "IN (:n)"), ({"params": {}}, 400, "requires"),
            ({"where": "1", "params": [1]}, 400, "JSON object"), ({"where": "_time > 0"}, 400, "no _time"),
            ({"where": "1", "live": "sse", "cursor": "r1\n"}, 400, "cursor")]:
        response = admin.get(path + query(**parameters))
        assert (response.status, words in response.json["detail"]) == (status, True), response
    for fields, pointer in [
            ({"where": "customer = :me"}, "/params"), ({"params": {"me": 1}}, "/params"),
            ({"where": "customer ="}, "/where"), ({"where": "_offset = 0"}, "/where")]:
        response = admin.request("POST", "/v1/tickets", {"path": "/v1/views/orders/rows", **fields})
        assert response.json["pointer"] == pointer, response


def read_with_ticket(admin, path, where, **params):
    url = admin.request("POST", "/v1/tickets", {"path": path, "where": where, "params": params}).json["url"]
    response = admin.target.get(url)
    assert response.status == 200, response
    return response.json


def test_a_ticket_warns_about_a_column_that_its_view_lacks(admin):
    change(admin, "orders", [("a", {"customer": "ada"})])
    for name, columns, expected in ("renamed", "customer AS buyer", (0, 1)), ("whole", "*", (1, 0)):
        create(admin, "views", name, f"SELECT {columns} FROM orders")
        assert keys(admin, name) == ["a"]
        page = read_with_ticket(admin, f"/v1/views/{name}/rows", "customer = :id", id="ada")
        warnings = [warning for warning in page.get("warnings", []) if "the column customer" in warning]
        assert (len(page["items"]), len(warnings)) == expected, page


def test_a_ticket_distinguishes_ids_that_are_spellings_of_one_date(admin):
    ids = ["1001-2-3", "1001-02-03", "1001/2/3", "1001-02-03T00:00:00Z"]
    change(admin, "orders", [(number, {"customer": one}) for number, one in enumerate(ids)])
    assert len(keys(admin, "orders")) == len(ids)
    for one in ids:
        for where in "customer = :id", "customer IN (:id, '')", "customer IS :id", "customer = coalesce(absent, :id)":
            page = read_with_ticket(admin, "/v1/views/orders/rows", where, id=one)
            assert [item["value"]["customer"] for item in page["items"]] == [one], where
            page = read_with_ticket(admin, "/v1/streams/orders/records", where, id=one)
            assert [record["value"]["customer"] for record in page["records"]] == [one], where


def test_the_command_line_filters_rows_and_creates_tickets(admin, tmp_path):
    change(admin, "orders", [(number, {"customer": number % 2, "n": number}) for number in range(2100)])
    cli = Cli(tmp_path, admin.target, MILLRACE_TOKEN=admin.secret)
    flags = ["--where", "customer = :me", "--param", "me=1"]
    lines = cli.run("views", "rows", "orders", "--fresh", "--select", "n", *flags).output.splitlines()
    assert sorted(json.loads(line)["n"] for line in lines) == list(range(1, 2100, 2))
    url = cli.run("tickets", "create", "--view", "orders", *flags).output.strip()
    page = admin.target.get(url.removeprefix(admin.target.url)).json
    assert {item["value"]["customer"] for item in page["items"]} == {1}


def test_a_function_around_a_parameter_does_not_widen_a_ticket(admin):
    paths = ("kim/f", "k_m/f", "kam/f")
    change(admin, "orders", [(path, {"path": path, "level": level}) for level, path in enumerate(paths, 1)])

    def visible(condition, value):
        return [item["key"] for item in admin.target.get(admin.ticket("orders/rows", condition, p=value)).json["items"]]

    assert len(keys(admin, "orders")) == 3
    for pattern in ("lower(:p || '/%')", "CAST(:p || '/%' AS TEXT)", "concat_ws('/', :p, '%')", "printf('%s/%%', :p)"):
        assert [visible(f"path LIKE {pattern}", value) for value in ("k_m", "%")] == [["k_m/f"], []], pattern
    assert visible("level <= min(:p, 5)", 1) == ["kim/f"]
    assert set(visible("level <= min(:p, 5)", "1")) <= {"kim/f"}
    assert (len(visible("level <> :p", 1)), visible("level <> :p", "x")) == (2, [])
