"""SQL uses the columns that a source declares: decimals are exact, and text is compared as in the database."""

import json
import random
from decimal import Decimal

import pytest

from support import log_source, scripted_source
from support.copies import perform_action, problems_of, wait_for_no_problems, wait_for_problem
from support.log_source import Log, change, columns
from support.polling import until
from support.query_api import append, create, rows, wait_for, wait_for_records
from support.server import drawn_seed

INTEGER = {"type": "integer"}


def scale(places):
    return {"type": "number", "millrace": {"scale": places}}


def typed(json_type, database_type):
    return {"type": json_type, "millrace": {"type": database_type}}


@pytest.fixture
def server(fresh, tmp_path):
    flags = scripted_source.register(tmp_path / "types")
    log_source.register(tmp_path / "types")
    return fresh(*flags).start()


def capture(server, directory, **tables):
    """Creates a source, and a table for each keyword, whose value has the columns besides `id`."""
    log = Log(directory, *tables)
    for table in tables:
        server.create(table, {"table": True})
    assert server.request("PUT", "/v1/connectors/in", log.settings).status == 201
    log.commit(*(columns(table, **{"id": INTEGER, **declared}) for table, declared in tables.items()))
    for table in tables:
        wait_for(server, f"/v1/streams/{table}/table", lambda status: status.get("columns"))
    return log


def load(server, log, **tables):
    log.commit(*(change(table, {"id": n, **row}) for table in tables for n, row in enumerate(tables[table])))
    for table in tables:
        until(lambda table=table: len(rows(server, table)) == len(tables[table]))


def run(server, sql, **fields):
    response = server.request("POST", "/v1/sql", {"sql": sql, **fields})
    assert response.status == 200, response
    return response.json


def exact(found):
    """The printed digits of each row, in a fixed order."""
    return sorted(json.loads(json.dumps(list(found)), parse_float=Decimal))


# Each expression is valid in SQL and, with the last item if there is one, in Python.
TERMS = [
    ("price",), ("price * quantity",), ("price + fee",), ("wide - price",), ("price * rate",), ("-price + 3",),
    ("price * (1 - 0.07) - fee", "price * (1 - Decimal('0.07')) - fee"),
    ("coalesce(NULL, price) * (quantity * 0.1)", "price * quantity * Decimal('0.1')"),
    ("CASE WHEN quantity > 4 THEN price ELSE fee * 3 END", "price if quantity > 4 else fee * 3"),
    ("max(price, fee) - abs(wide)",),
]


def test_money_equals_pythons_decimals(server, tmp_path):
    rng, current = random.Random(drawn_seed()), {}
    log = capture(server, tmp_path, t={
        "part": INTEGER, "quantity": INTEGER, "price": scale(2), "fee": scale(3), "rate": scale(4), "wide": scale(30)})
    sums = ", ".join(f"{rng.choice(['sum', 'total'])}({term[0]}) AS s{n}" for n, term in enumerate(TERMS))
    grouped = f"SELECT part, {sums}, max(price) - min(fee) + sum(price) * count(*) AS mixed FROM t GROUP BY part"
    plain = "SELECT id, " + ", ".join(f"{term[0]} AS v{n}" for n, term in enumerate(TERMS)) + " FROM t"
    create(server, "views", "grouped", grouped)
    create(server, "views", "plain", plain)
    create(server, "views", "history", "SELECT sum(price * quantity) AS s FROM t$history")
    create(server, "queries", "each", plain, tables=["t"], into="each")

    def values(row):
        return [eval(term[-1], {"Decimal": Decimal}, row) for term in TERMS]

    def draw(places):
        units = rng.randint(-10**places, 10**places) * rng.choice([1, 1, 100]) + rng.randrange(3)
        return Decimal(units).scaleb(-places)

    def sent(row):
        return {name: int(value) if value % 1 == 0 else float(value) for name, value in row.items()}

    history = []
    for turn in range(3):
        changes = []
        for key in [*rng.choices(range(60), k=80), 100 + turn]:
            if key in current and rng.random() < 0.3:
                del current[key]
                changes.append(change("t", {"id": key}, is_delete=True))
                continue
            current[key] = {"id": key, "part": rng.randrange(6), "quantity": rng.randrange(9), "price": draw(2),
                            "fee": draw(3), "rate": draw(4), "wide": draw(2)}
            history.append(current[key])
            changes.append(change("t", sent(current[key])))
        log.commit(*changes)
        until(lambda turn=turn: str(100 + turn) in rows(server, "plain"))

        expected, running = [], []
        for part in sorted({row["part"] for row in current.values()}):
            members = [row for row in current.values() if row["part"] == part]
            prices = [row["price"] for row in members]
            mixed = max(prices) - min(row["fee"] for row in members) + sum(prices) * len(members)
            expected.append([part, *map(sum, zip(*map(values, members), strict=True)), mixed])
        ordered = [current[key] for key in sorted(current)]
        for n, row in enumerate(ordered):
            running.append([row["id"], sum(one["price"] * one["quantity"] for one in ordered[max(0, n - 2):n + 1])])
        each = [[row["id"], *values(row)] for row in ordered]
        window = ("WITH c AS (SELECT id, price * quantity AS amount FROM t) "
                  "SELECT id, sum(amount) OVER (ORDER BY id ROWS 2 PRECEDING) FROM c")
        for sql, right in [(grouped, expected), (plain, each), (window, running)]:
            result = run(server, sql)
            assert (exact(result["rows"]), result["warnings"]) == (right, [])
        total = [[sum(row["price"] * row["quantity"] for row in history)]]
        for view, right in [("grouped", expected), ("plain", each), ("history", total)]:
            assert exact(list(row.values()) for row in rows(server, view).values()) == right
            assert server.get(f"/v1/views/{view}").json["warnings"] == []
        if turn == 1:
            server.kill()
            server.start()

    def copied():
        latest = {record["key"]: record["value"] for record in server.read_all("each")}
        return exact(list(row.values()) for row in latest.values() if row)

    until(copied, accept=lambda found: found == each)


def test_a_paid_invoice_is_not_open(server, tmp_path):
    log = capture(server, tmp_path, invoices={"total": scale(2)}, payments={"invoice": INTEGER, "amount": scale(2)})
    load(server, log, invoices=[{"total": 30.3}, {"total": 7}],
         payments=[{"invoice": 0, "amount": 10.1}, {"invoice": 0, "amount": 20.2}, {"invoice": 1, "amount": 6.99}])
    underpaid = ("SELECT i.id, i.total - sum(p.amount) AS due FROM invoices i JOIN payments p ON p.invoice = i.id "
                 "GROUP BY i.id, i.total HAVING sum(p.amount) < i.total")
    top = ("SELECT invoice, sum(amount) AS paid, avg(amount) / 7 + sum(amount) > 0 AS other FROM payments "
           "GROUP BY invoice ORDER BY paid DESC LIMIT 1")
    for name, sql, right in [("underpaid", underpaid, [1, 0.01]), ("top", top, [0, 30.3, 1])]:
        create(server, "views", name, sql)
        assert [list(row.values()) for row in rows(server, name).values()] == run(server, sql)["rows"] == [right]
        assert server.get(f"/v1/views/{name}").json["warnings"] == []
    for sql, right in [
        ("SELECT id FROM invoices WHERE total = 10.10 + 20.20", [[0]]),
        ("SELECT total / 2 FROM invoices WHERE id = 1", [[3.5]]),
        ("SELECT i.id FROM invoices i JOIN payments p ON p.amount * 3 = i.total + 0", [[0]]),
        ("SELECT sum(DISTINCT amount) FILTER (WHERE invoice = 0) FROM payments", [[30.3]]),
        ("SELECT (SELECT sum(amount) FROM payments WHERE invoice = 0) - total FROM invoices WHERE id = 0", [[0]]),
        ("SELECT sum(amount) FROM (SELECT * FROM payments UNION ALL SELECT * FROM payments) WHERE id < 2", [[60.6]]),
        ("SELECT sum(amount), total(amount) FROM payments WHERE 0", [[None, 0]]),
    ]:
        result = run(server, sql)
        assert (result["rows"], result["warnings"]) == (right, []), sql
    weighed = run(server, "SELECT sum(total * :weight) FROM invoices", params={"weight": 0.0001})
    assert weighed["rows"] == [[0.00373]]
    windowed = run(server, "SELECT sum(amount) AS paid, sum(DISTINCT amount) - max(amount) AS rest "
                   "FROM payments$history WHERE invoice = 0", window={"size": "1000d"})
    assert (windowed["rows"], windowed["warnings"]) == ([[30.3, 10.1]], [])

    server.create("plain")
    append(server, "plain", [{"a": 10.1, "b": 20.2}])
    assert run(server, "SELECT a + b FROM plain")["rows"] == [[30.3]]


def test_long_decimals_keep_their_digits_through_parameters_windows_and_views_of_views(server):
    def digits(method, path, body=None):
        response = server.request(method, path, body)
        assert response.status == 200 and not response.json.get("warnings"), response
        return json.loads(response.body, parse_float=Decimal)

    def values(sql, params="[]", more=""):
        return digits("POST", "/v1/sql", f'{{"sql":"{sql}","params":{params}{more}}}'.encode())["rows"]

    low, high = Decimal("1234567.123456789012345678"), Decimal("1234567.123456789012345679")
    server.create("transfers", {"columns": {"wallet": "text", "amount": "numeric(38,18)"}})
    server.create("plain")
    for stream in "transfers", "plain":
        for wallet, amount in ("a", low), ("b", high), ("a", low), ("b", low):
            body = f'{{"wallet":"{wallet}","amount":{amount}}}'.encode()
            assert server.request("POST", f"/v1/streams/{stream}/records", body).status == 200
    balances = "SELECT wallet, sum(amount) AS total, max(amount) AS most FROM transfers GROUP BY wallet"
    create(server, "views", "balances", balances)
    create(server, "views", "richest", "SELECT wallet, total * 2 AS twice FROM balances ORDER BY total DESC LIMIT 1")
    create(server, "views", "amounts", "SELECT amount, count(*) AS n FROM transfers GROUP BY amount")
    server.kill()
    server.start()
    expected = [["a", 2 * low, low], ["b", low + high, high]]
    assert values("SELECT wallet, total, most FROM balances ORDER BY total") == expected
    assert values(balances, more=',"window":{"size":"1000d"}') == expected
    assert values("SELECT wallet, twice FROM richest") == [["b", 2 * (low + high)]]
    assert sorted(rows(server, "amounts")) == [str(low), str(high)]
    for parameter in high, f'"{high}"':
        assert values("SELECT n FROM amounts WHERE amount = ANY($1)", f"[[{parameter}]]") == [[1]]
        assert values("SELECT n FROM amounts WHERE amount = $1", f"[{parameter}]") == [[1]]
        assert values("SELECT wallet, amount - $1 FROM transfers WHERE amount >= $1", f"[{parameter}]") == [["b", 0]]
    assert server.request("POST", "/v1/streams/transfers/records", b'{"wallet":"c","amount":1E+18}').status == 200
    assert values("SELECT sum(amount) - 1e18, min(amount)::float8 FROM transfers") == [
        [3 * low + high, Decimal(str(float(low)))]]
    assert values("SELECT sum(CAST(_value->'amount' AS numeric)) FROM plain") == [[3 * low + high]]
    assert values("SELECT amount FROM plain WHERE wallet = 'b'") == [[high], [low]]
    create(server, "views", "highest", "SELECT max(id) AS id FROM plain")
    append(server, "plain", [{"id": 1}, {"id": -2**70}])
    assert rows(server, "highest") == {"[]": {"id": 1}}
    assert server.get("/v1/views/highest").json["records_rejected"] == "1"
    for sql, advice in [("SELECT amount * amount FROM transfers", "38 digits"),
                        ("SELECT mod(amount, 7) FROM transfers", "Round it")]:
        response = server.request("POST", "/v1/sql", {"sql": sql})
        assert response.status == 422 and advice in response.json["detail"], response


def test_an_integer_is_not_compared_with_text_that_has_a_fraction(server):
    server.create("t", {"columns": {"account": "integer"}})
    append(server, "t", [{"account": 7}])
    assert run(server, "SELECT account FROM t WHERE account = $1 AND account = '7'", params=["7"])["rows"] == [[7]]
    for condition, params in ("account = '7.0'", []), ("account = $1", ["7.0"]):
        response = server.request("POST", "/v1/sql", {"sql": f"SELECT * FROM t WHERE {condition}", "params": params})
        assert response.status == 422 and "integer" in response.json["detail"], response
    response = server.request("PUT", "/v1/queries/q", {"sql": "SELECT * FROM t", "into": "out", "key": "acount"})
    assert response.status == 422 and "acount" in response.json["detail"], response
    create(server, "queries", "q", "SELECT * FROM t", into="out", key="account")


def test_a_number_that_replaces_declared_text_stays_a_number(server):
    server.create("t", {"columns": {"name": "text"}})
    append(server, "t", [{}])
    assert run(server, "SELECT min(coalesce(name, 5)), max(coalesce(name, '5')) FROM t")["rows"] == [[5, "5"]]


def test_a_join_of_text_with_the_same_number_fails_until_the_row_is_corrected(server):
    for table in "users", "orders":
        server.create(table, {"table": True})
    append(server, "users", [{"id": 5}], key="id")
    append(server, "orders", [{"id": 1, "user": 5}], key="id")
    create(server, "views", "v", "SELECT count(*) AS n FROM orders o JOIN users u ON u.id = o.user")
    assert rows(server, "v") == {"[]": {"n": 1}}
    append(server, "orders", [{"id": 2, "user": "5"}], key="id")
    assert server.get("/v1/views/v/rows").status == 409
    assert b"CAST" in server.get("/v1/views/v").body
    append(server, "orders", [{"id": 2, "user": 5}], key="id")
    assert rows(server, "v") == {"[]": {"n": 2}}


def test_a_view_that_is_older_than_the_declaration_is_exact_or_has_a_problem(server, tmp_path):
    log = Log(tmp_path, "empty", "used")
    for table in ("empty", "used"):
        server.create(table, {"table": True})
        create(server, "views", f"{table}.sum", f"SELECT sum(amount) AS total FROM {table}")
    assert server.request("PUT", "/v1/connectors/in", log.settings).status == 201
    load(server, log, used=[{"amount": 10.1}, {"amount": 20.2}])
    log.commit(*(columns(table, id=INTEGER, amount=scale(2)) for table in ("empty", "used")))
    load(server, log, empty=[{"amount": 10.1}, {"amount": 20.2}])
    assert rows(server, "empty.sum") == {"[]": {"total": 30.3}}
    [problem] = until(lambda: problems_of(server, "empty.sum", "used.sum"), interval=0.2)
    assert (problem["kind"], problem["resource"]["name"]) == ("query_column_changed", "used.sum")
    perform_action(server, problem)
    until(lambda: rows(server, "used.sum") == {"[]": {"total": 30.3}})


def test_declared_columns_exist_without_values(server, tmp_path):
    log = capture(server, tmp_path, t={"note": {"type": "string"}}, u={"size": INTEGER})
    assert run(server, "SELECT * FROM t")["columns"] == ["id", "note"]
    assert server.request("POST", "/v1/sql?format=csv", {"sql": "SELECT * FROM t"}).body.split() == [b"id,note"]
    assert server.get("/v1/views/t/rows?format=csv").body.split() == [b"id,note"]
    load(server, log, t=[{}], u=[{}])
    assert run(server, "SELECT note, size FROM t JOIN u ON t.id = u.id")["warnings"] == []
    assert "does not occur" in run(server, "SELECT size FROM t")["warnings"][0]


def test_a_dropped_column_is_a_problem_only_for_the_table_that_it_is_read_from(server, tmp_path):
    log = capture(server, tmp_path, t={"name": {}}, u={"name": {}})
    for table in "tu":
        create(server, "views", f"from-{table}", f"SELECT {table}.name FROM t JOIN u ON t.id = u.id")
    log.commit(columns("u", id=INTEGER))
    wait_for(server, "/v1/views/from-u", lambda view: "name of u" in " ".join(view["warnings"]))
    assert server.get("/v1/views/from-t").json["warnings"] == []


def test_a_misspelled_column_of_a_database_table_is_rejected(server, tmp_path):
    capture(server, tmp_path, t={"id": typed("integer", "integer"), "note": typed("string", "text")})
    create(server, "views", "notes", "SELECT id, note FROM t")
    for table in "t", "notes":
        for method, path in ("POST", "/v1/sql"), ("PUT", "/v1/views/wrong"):
            response = server.request(method, path, {"sql": f"SELECT id, nte FROM {table}"})
            assert response.status == 422 and "nte" in response.json["detail"], response


@pytest.mark.parametrize("event", ["renamed", "restored", "retyped"])
def test_a_view_stops_at_a_changed_column_and_loses_nothing(server, tmp_path, event):
    def act(method, suffix, body=None):
        response = server.request(method, f"/v1/views/v{suffix}", body)
        assert response.status == 200, response

    integer, text = typed("integer", "integer"), typed("string", "text")
    log = capture(server, tmp_path, t={"id": integer, "size": integer})
    load(server, log, t=[{"size": 1}])
    create(server, "views", "v", "SELECT id, size FROM t")
    create(server, "views", "unaffected", "SELECT id FROM t")
    create(server, "queries", "q", "SELECT id, size FROM t", tables=["t"], into="results")
    assert rows(server, "v") == {"0": {"id": 0, "size": 1}}
    wait_for_records(server, "results", 1)

    name, declared, values = ("size", text, ["1", "2"]) if event == "retyped" else ("amount", integer, [1, 2])
    log.commit(columns("t", id=integer, **{name: declared}))
    load(server, log, t=[{name: value} for value in values])
    until(lambda: len(rows(server, "unaffected")) == 2)
    for path in "/v1/views/v", "/v1/queries/q":
        wait_for(server, path, lambda status: status["state"] == "failed")
    problem = wait_for_problem(server, "v", "query_column_changed")
    for stream in "v", "results":
        assert [record["value"] for record in server.read_all(stream)] == [{"id": 0, "size": 1}]

    if event == "renamed":
        act("PATCH", "?rebuild=true", {"sql": "SELECT id, amount AS size FROM t"})
        act("POST", ":reset")
    elif event == "retyped":
        perform_action(server, problem)
    else:
        log.commit(columns("t", id=integer, size=integer))
        load(server, log, t=[{"size": value} for value in values])
        until(lambda: "size" in rows(server, "t")["1"])
        act("POST", ":resume")
    wait_for(server, "/v1/views/v", lambda view: view["state"] == "running")
    assert rows(server, "v") == {str(n): {"id": n, "size": value} for n, value in enumerate(values)}
    wait_for_no_problems(server, "v")


def test_text_is_compared_without_case_if_the_source_ignores_it(server, tmp_path):
    log = capture(server, tmp_path, t={"email": {"type": "string", "millrace": {"ignores_case": True}}})
    load(server, log, t=[{"email": "A@b"}, {"email": "a@B"}])
    for sql, right in [
        ("SELECT count(*) FROM t WHERE email = 'a@b'", 2), ("SELECT count(*) FROM t WHERE email IN ('a@b', 'c')", 2),
        ("SELECT count(*) FROM (SELECT email AS e FROM t GROUP BY 1)", 1), ("SELECT count(DISTINCT email) FROM t", 1),
        ("SELECT count(*) FROM (SELECT DISTINCT email FROM t)", 1),
        ("SELECT count(*) FROM t a JOIN t b ON a.email = lower(b.email)", 4),
        ("SELECT count(*) FROM t WHERE email IS NOT NULL AND email <> ''", 2),
        ("SELECT count(*) FROM t WHERE email = 'a@b' COLLATE NOCASE", 2),
        ("SELECT count(*) FROM t WHERE email::text = 'A@b'", 1),
    ]:
        result = run(server, sql)
        assert (result["rows"], result["warnings"]) == ([[right]], []), sql
    for sql in "SELECT a.id FROM t a JOIN t b USING (email)", "SELECT email FROM t UNION SELECT email FROM t":
        response = server.request("POST", "/v1/sql", {"sql": sql})
        assert response.status == 422 and "lower(email)" in response.json["detail"], response
    create(server, "views", "counts", "SELECT email, count(*) AS n FROM t GROUP BY email")
    assert rows(server, "counts") == {"a@b": {"email": "A@b", "n": 2}}
    assert server.get("/v1/views/counts").json["warnings"] == []


def test_reading_change_records_as_events_causes_a_warning(server):
    for name, is_table in [("shop.new-orders", False), ("shop.items", True)]:
        server.create(name, {"table": is_table})
        append(server, name, [{"id": 1, "_ab_cdc_deleted_at": None}] * 2, key="id")
    count, window = "SELECT count(*) AS n FROM shop.new-orders", {"size": "1000d"}
    assert '{"table":true}' in run(server, count)["warnings"][0]
    assert "shop.new-orders$history" in run(server, count, window=window)["warnings"][0]
    for sql, fields, right in [
        (count + "$history", {}, 2), (count + "$history", {"window": window}, 2),
        (count + " WHERE _ab_cdc_deleted_at IS NULL", {}, 2), ("SELECT count(*) FROM shop.items", {}, 1),
        ('SELECT count("shop.items$history".id) FROM shop.items$history', {}, 2),
        ("SELECT count(*) FROM shop.items i JOIN shop.items$history h ON h.id = i.id", {}, 2),
    ]:
        result = run(server, sql, **fields)
        assert (result["rows"], result["warnings"]) == ([[right]], []), sql
    assert "millrace-warnings" not in server.get("/v1/streams/shop.new-orders/records?from=earliest&format=csv").headers

    create(server, "queries", "events", "SELECT id FROM shop.new-orders", into="events", start="earliest")
    wait_for(server, "/v1/queries/events", lambda query: '"tables"' in " ".join(query["warnings"]))
    create(server, "queries", "history", "SELECT id FROM shop.new-orders$history", into="history", start="earliest")
    wait_for_records(server, "history", 2)
    assert server.get("/v1/queries/history").json["warnings"] == []
    joined = run(server, "SELECT h.id FROM shop.new-orders$history o JOIN shop.items$history h ON h.id = o.id",
                 join={"shop.items$history": {"before": "1h", "after": "1h"}})
    assert (len(joined["rows"]), joined["warnings"]) == (4, [])
    missing = server.request("POST", "/v1/sql", {"sql": "SELECT * FROM shop.itms$history"}).json["detail"]
    assert '"shop.itms" does not exist' in missing and '"shop.items"' in missing


@pytest.mark.parametrize("kind", ["RIGHT", "FULL OUTER"])
def test_an_outer_join_with_json_each_finds_its_matches(server, kind):
    server.create("orders")
    append(server, "orders", [{"id": 1}, {"id": 2}])
    unmatched = [] if kind == "RIGHT" else [[None, 2]]
    join = "SELECT j.value, o.id FROM {} " + kind + " JOIN {} ON j.value = o.id ORDER BY 1 NULLS FIRST"
    result = run(server, join.format("orders o", "json_each('[1,9]') j"))
    assert (result["rows"], result["warnings"]) == ([*unmatched, [1, 1], [9, None]], [])
    unmatched = [] if kind == "RIGHT" else [[9, None]]
    result = run(server, join.format("json_each('[1,9]') j", "orders o"))
    assert (result["rows"], result["warnings"]) == ([[None, 2], [1, 1], *unmatched], [])


def test_a_parameter_takes_the_type_of_a_declared_time_or_boolean(server, tmp_path):
    time = {"type": "string", "millrace": {"type": "timestamp with time zone"}}
    log = capture(server, tmp_path, sales={"at": time, "paid": {"type": "boolean", "millrace": {"type": "boolean"}}})
    load(server, log, sales=[{"at": "2024-02-29T00:00:00Z", "paid": True}, {"at": None, "paid": False}])
    for condition, value in ("at = $1", "2024-02-29"), ("at = $1", "2024-02-29 01:00+01:00"), ("paid = $1", "true"):
        assert run(server, f"SELECT id FROM sales WHERE {condition}", params=[value])["rows"] == [[0]]


@pytest.mark.parametrize("results", ["id, level, wait", "*", "t.*"])
def test_declared_types_pass_through_views(server, tmp_path, results):
    level = {"type": "string", "millrace": {"type": "level", "labels": ["low", "medium", "high"]}}
    wait = {"type": "string", "millrace": {"type": "interval"}}
    log = capture(server, tmp_path, tasks={"level": level, "wait": wait})
    load(server, log, tasks=[{"level": "low", "wait": "10:00:00"}, {"level": "medium", "wait": "2 days"},
                             {"level": "high", "wait": "02:00:00"}])
    create(server, "views", "first", f"SELECT {results} FROM tasks t")
    server.stop()
    server.start()
    create(server, "views", "second", "SELECT id, level AS rank, wait FROM first WHERE level >= 'medium'")
    result = run(server, "SELECT id FROM second ORDER BY rank DESC")
    assert (result["rows"], result["warnings"]) == ([[2], [1]], [])
    assert run(server, "SELECT id FROM second WHERE wait > '3 hours'")["rows"] == [[1]]
