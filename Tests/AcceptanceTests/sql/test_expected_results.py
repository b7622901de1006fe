"""Statements that SQLite alone would answer wrongly or slowly give the result that their author means, or a warning."""

import hashlib
import json
import os
import random
import re

import pytest

from sql_results import canonical_rows, error, rows, run
from sql_workers import stat, workers
from support import query_api
from support.server import drawn_seed

PEOPLE = [
    {"id": 1, "oid": 7, "name": {"given": "Mira", "family": "Stone"}, "paid": True, "total": 5, "ref": "1",
     "tags": ["new", "urgent"], "items": [{"sku": "a"}, {"sku": "b"}]},
    {"id": 2, "oid": 8, "name": {"given": "Tom", "family": "Reed"}, "paid": False, "total": 1250, "ref": "2",
     "tags": ["not urgent"], "items": []},
]


@pytest.fixture
def people(server, stream):
    """Returns a function that puts a stream of two records in the place of P."""
    server.append_lines(stream, PEOPLE)
    return lambda sql: re.sub(r"\bP\b", f'"{stream}"', sql)


def test_ordinary_statements_are_right_and_have_no_warning(server, people):
    for sql, expected in [
        ("SELECT name->>'given' || ' ' || name->>'family' FROM P LIMIT 1", [["Mira Stone"]]),
        ("SELECT 'n=' || id * 2, try_cast(name->>'given' AS numeric), ref::int FROM P LIMIT 1", [["n=2", None, 1]]),
        ("SELECT total * 19.9, 10.1 + 20.2, sum(id / 10.0) FROM P WHERE id = 1", [[99.5, 30.3, 0.1]]),
        ("SELECT round(total, -2), CAST(total AS DECIMAL) / 2 FROM P", [[0.0, 2.5], [1300.0, 625.0]]),
        ("SELECT CAST(1.006 AS DECIMAL(10, 2)), floor(log10(1000))", [[1.01, 3.0]]),
        ("SELECT oid FROM (SELECT * FROM P ORDER BY total LIMIT 1)", [[7]]),
        ("SELECT json_group_array(json_object('p', coalesce(paid, 0))) FROM P GROUP BY id",
         [[[{"p": True}]], [[{"p": False}]]]),
        ("SELECT json_array(p) FROM (SELECT _value->>'paid' AS p FROM P ORDER BY total LIMIT 1)", [[[True]]]),
        ("SELECT id FROM P a WHERE (a.ref, a.total) IN (SELECT CAST(b.id AS INTEGER), b.total FROM P b)", [[1], [2]]),
        ("SELECT id, name->>'given', count(*) FROM P GROUP BY id", [[1, "Mira", 1], [2, "Tom", 1]]),
        ("SELECT id, max(total) FROM P", [[2, 1250]]),
        ("SELECT a.id FROM P a LEFT JOIN (SELECT id, count(*) + 1 AS n FROM P WHERE id = 2 GROUP BY id) g "
         "ON g.id = a.id WHERE coalesce(g.n, 1) = a.id", [[1], [2]]),
        ("SELECT (id > 1) = (total > 9), ref + 1 FROM P", [[1, 2], [1, 3]]),
        ("SELECT concat('a', NULL, 1), concat_ws('-', 'a', NULL, 'b'), median(id), variance(id) FROM P",
         [["a1", "a-b", 1.5, 0.5]]),
        ("SELECT sha256('é')", [[hashlib.sha256("é".encode()).hexdigest()]]),
        (r"""SELECT json_remove('{"\u00e9":1,"a":2,"é":3}', '$.é'), json_set('{"a":1,"a":2}', '$.a', 3)""",
         [[{"a": 2}, {"a": 3}]]),
        ('SELECT "id - oid" FROM (SELECT id - oid FROM P LIMIT 1)', [[-6]]),
        ("SELECT (id > 0) > (id > 1), CAST(ref AS INTEGER), ref * 2, total % 2 FROM P", [[1, 1, 2, 1], [0, 2, 4, 0]]),
        ("SELECT json_array(first_value(paid) OVER (ORDER BY id)) FROM P LIMIT 1", [[[True]]]),
        ("SELECT json_array_length(_value, '$.tags'), json_type(name, '$.given') FROM P", [[2, "text"], [1, "text"]]),
        ("SELECT id FROM (SELECT id, _time FROM P UNION ALL SELECT id, _time FROM P) ORDER BY _time DESC LIMIT 1",
         [[2]]),
        ("SELECT DISTINCT id FROM P ORDER BY _time DESC", [[2], [1]]),
        ("SELECT id FROM P GROUP BY id, _time ORDER BY _time DESC", [[2], [1]]),
        ("SELECT id FROM P GROUP BY -id ORDER BY iso(max(_time)) DESC, count(*)", [[2], [1]]),
        ("SELECT id FROM (SELECT * FROM (SELECT id, _time FROM P) ORDER BY 2 DESC LIMIT 1)", [[2]]),
        ("SELECT max_by(id, _time / 1000), date(ms('1960-02-01')) FROM P", [[2, "1960-02-01"]]),
        ("SELECT nullif('2026-03-05T12:00:00+05:00', '2026-03-05T07:00:00Z')", [[None]]),
        ("SELECT json_array(value) FROM json_each('[true,1]') GROUP BY key", [[[True]], [[1]]]),
    ]:
        assert json.dumps(rows(server, people(sql))) == json.dumps(expected), sql


def test_a_mistake_is_an_error(server, people):
    for sql, message in [
        ("SELECT id, sum(total) FROM P", "id is neither in GROUP BY"), ("SELECT *, count(*) FROM P", "GROUP BY"),
        ("SELECT (name->>'given') + ' ' FROM P", "concat()"), ("SELECT id FROM P WHERE id = 1 || id = 2", "write OR"),
        ("SELECT id FROM P WHERE ((id = 1) || (paid))", "write OR"),
        ("SELECT id FROM P WHERE (1 < id) < 5", "1 < x AND x < 5"), ("SELECT id FROM P WHERE ((ref)) > (1)", "CAST"),
        ("SELECT count(*) FROM P GROUP BY _shard HAVING total > 9", "total>9 is neither"),
        ("SELECT id, count(*), max(_time) FROM P", "id is neither in GROUP BY"),
        ("SELECT CAST(name->>'given' AS REAL) FROM P", '"Mira"'), ("SELECT name->>'given' * 2 FROM P", "arithmetic"),
        ("SELECT 19.5 % 2", "mod(x, y)"), ("SELECT id FROM P WHERE ref = 'a' OR 'b'", "x IN ("),
        ("SELECT sum(tags) FROM P", "not a number"), ("SELECT total / (id - 1) FROM P", "Division by zero"),
        ('SELECT id FROM P WHERE ref = "DE"', "write 'DE'"),
        ("SELECT id FROM P WHERE total > '10'", "Remove the quotes"),
    ]:
        assert message in error(server, people(sql)), sql


def test_habits_from_other_dialects_cause_a_warning(server, people):
    for sql, warning in [
        ("SELECT array_contains(items, 'a', 'sk') FROM P", "'sk'"),
        ("SELECT name->>'givne' FROM P", "Did you mean given?"),
        ("SELECT value->>'sk' FROM P, json_each(items)", "'sk'"),
        ("SELECT 1 FROM P, json_each(_value, '$.tagz')", "Did you mean tags?"),
        ("SELECT json_type(name, '$.givne') FROM P", "Did you mean given?"),
    ]:
        assert warning in " ".join(run(server, people(sql))["warnings"]), sql
    for sql, message in [
        ("SELECT tags || items FROM P", "json_patch"),
        ("SELECT name || '{}' FROM P", "json_patch"),
        ("SELECT 1 FROM P WHERE tags > 5", "is an object or an array"),
        ("SELECT 1 FROM P WHERE (ref, id) IN (VALUES (1, 1))", "ref is text"),
        ("SELECT 1 FROM P WHERE (ref, id) = (1, 1)", "ref is text"),
        ("SELECT 1 FROM P WHERE CAST(id AS TEXT) = oid", "compared with"),
        ("SELECT 1 FROM P a JOIN P b ON CAST(a.id AS TEXT) = b.id", "cast to text"),
        ("SELECT 1 FROM P a JOIN P b ON a.ref = b.id", "ref contains text"),
        ("WITH c AS (SELECT _value->>'ref' AS r FROM P) SELECT 1 FROM c, P WHERE r = id", "contains text"),
        ("SELECT count(*) OVER (ORDER BY ref RANGE 7 PRECEDING) FROM P", "RANGE"),
        ("SELECT id FROM P EXCEPT SELECT ref FROM P", "ref contains text"),
        ("SELECT 1 FROM P JOIN (SELECT ref AS id FROM P) USING (id)", "ref contains text"),
    ]:
        assert message in error(server, people(sql)), sql


def test_a_field_can_have_another_type_in_each_stream(server, name, people):
    server.create(f"{name}.other")
    server.append(f"{name}.other", {"id": "x", "person": 1})
    sql = f"""SELECT a.id, b.id FROM P a JOIN "{name}.other" b ON a.id = b.person WHERE a.id = 1 AND b.id = 'x'"""
    assert rows(server, people(sql)) == [[1, "x"]]


def test_a_view_keeps_the_fraction_of_a_decimal_quotient(server, name, people):
    query_api.create(server, "views", f"{name}.half", people("SELECT sum(CAST(id AS DECIMAL)) / 2 AS half FROM P"))
    assert server.get(f"/v1/views/{name}.half/rows?fresh=true").json["items"][0]["value"] == {"half": 1.5}
    server.request("DELETE", f"/v1/views/{name}.half")


def test_a_filter_can_search_an_array(server, stream, people):
    for condition in [
        "'urgent' IN (SELECT value FROM json_each(tags))", "array_contains(tags, 'urgent')",
        "EXISTS (SELECT 1 FROM json_each(items) WHERE value->>'sku' = 'b')", "array_contains(items, 'b', 'sku')",
        "(SELECT count(*) FROM json_each(tags)) > 1",
    ]:
        page = server.read(stream, from_="earliest", where=condition).json
        assert [record["value"]["id"] for record in page["records"]] == [1], condition
    for condition in ["EXISTS (SELECT 1 FROM json_each(tags), _record)", "(SELECT sum(total) FROM json_each(tags))"]:
        assert server.read(stream, where=condition).json["code"] == "invalid_sql", condition


def test_outer_joins_with_a_view_list_each_row_once(server, name):
    for stream, values in [(f"{name}.users", ["ada", "bob", "cy"]), (f"{name}.orders", ["cy", "bob"])]:
        server.create(stream)
        for value in values:
            server.append(stream, {"user": value}, {"Record-Key": value})
    query_api.create(server, "views", f"{name}.people", sql=f'SELECT * FROM "{name}.users" GROUP BY _key')
    for kind in ["RIGHT", "FULL"]:
        sql = (f'SELECT p.user, o.user FROM "{name}.orders" o {kind} JOIN "{name}.people" p '
               "ON p._key = o.user ORDER BY 1")
        found = server.request("POST", "/v1/sql?fresh=true", {"sql": sql}).json["rows"]
        assert found == [["ada", None], ["bob", "bob"], ["cy", "cy"]]
    server.request("DELETE", f"/v1/views/{name}.people")


JOINS = [
    "SELECT o_id, p_id FROM {o} o {side} JOIN {p} p ON (p.p_data->>'k') = (o.o_data->>'k')",
    "SELECT o_id, p_id FROM {o} {side} JOIN {p} ON lower(p_name) = lower(o_name) AND p_id % 2 = o_id % 2",
    "SELECT o_id FROM {o} WHERE NOT EXISTS (SELECT 1 FROM {p} WHERE (p_data->>'k') = (o_data->>'k'))",
    "SELECT o_id, (SELECT count(*) FROM {p} WHERE p_id + 1 = o_id) FROM {o}",
    "SELECT o_id, p_id FROM {o} o, json_each(o_tags) i, {p} p WHERE p_id = CAST(i.value AS INTEGER)",
    "SELECT o_id, p_id FROM {o} o, json_each(o.o_tags) i, {p} p, json_each(p.p_tags) j WHERE i.value = j.value",
    "SELECT p_id FROM {p} WHERE NOT EXISTS (SELECT 1 FROM {o} o, json_each(o.o_tags) i WHERE i.value + 0 = p_id)",
    "WITH a AS (SELECT o_data->>'k' AS k FROM {o}), b AS (SELECT p_id, p_data->>'k' AS k FROM {p}) "
    "SELECT a.k, p_id FROM a {side} JOIN b ON a.k = b.k",
    "SELECT o_id, p_id FROM (SELECT * FROM {o}) x {side} JOIN (SELECT p_id, p_name AS n FROM {p}) y "
    "ON lower(y.n) = lower(x.o_name)",
    "SELECT n FROM (SELECT lower(o_name) AS n FROM {o}) x {side} JOIN (SELECT lower(p_name) AS n FROM {p}) y USING (n)",
    "SELECT o_id, p_id FROM {o} {side} JOIN {p} ON nullif(p_id, 3) IS NOT DISTINCT FROM nullif(o_id, 5)",
    "SELECT o_id, p_id FROM {o} {side} JOIN {p} ON p_name = o_name COLLATE NOCASE",
    "SELECT o_id, p_id FROM {o} JOIN {p} ON (p_id % 2, lower(p_name)) = (o_id % 2, lower(o_name)) AND p_id > 3",
    "SELECT o_id FROM {o}, {p} WHERE (o_id = p_id AND o_id < 9) OR (o_id = p_id AND p_name > 'N2')",
    "WITH x AS (SELECT * FROM {o}) SELECT a.o_id FROM x a {side} JOIN x b ON (a.o_data->>'k') = (b.o_data->>'k')",
    "SELECT o_name, p_name FROM (SELECT o_name FROM {o} GROUP BY 1) a "
    "{side} JOIN (SELECT p_name FROM {p} GROUP BY 1) b ON lower(o_name) = lower(p_name)",
    "WITH x AS (SELECT o_name, rank() OVER (ORDER BY o_name) AS r FROM (SELECT o_name FROM {o} GROUP BY 1) g) "
    "SELECT a.r, b.o_name FROM x a {side} JOIN x b ON a.r = b.r",
]


def load_pair(server, name, count, keys, rng):
    tables = {}
    for table in "op":
        tables[table] = [{
            f"{table}_id": n, f"{table}_name": rng.choice("nN") + str(rng.randrange(keys)),
            f"{table}_data": {"k": f"k{rng.randrange(keys)}"} if rng.random() < 0.9 else {},
            f"{table}_tags": [rng.randrange(keys) for _ in range(rng.randrange(3))]} for n in range(count)]
        server.create(f"{name}.{table}")
        for start in range(0, count, 5000):
            assert server.append_lines(f"{name}.{table}", tables[table][start:start + 5000]).status == 200
    return tables


def test_joins_on_expressions_and_unqualified_names_agree_with_duckdb(server, name):
    import duckdb

    database = duckdb.connect(config={"threads": 1, "autoload_known_extensions": False})
    for table, records in load_pair(server, name, 40, 30, random.Random(drawn_seed())).items():
        database.execute(
            f"CREATE TABLE {table}s({table}_id INTEGER, {table}_name TEXT, {table}_data JSON, {table}_tags JSON)")
        database.executemany(f"INSERT INTO {table}s VALUES (?, ?, ?, ?)",
                             [[n, text, json.dumps(data), json.dumps(tags)] for n, text, data,
                              tags in map(dict.values, records)])
    for template, side in {(template, side) for template in JOINS for side in ["", "LEFT", "RIGHT", "FULL"]}:
        reference = template.format(o="os", p="ps", side=side).replace("i.value + 0", "CAST(i.value AS INTEGER)")
        sql = template.format(o=f'"{name}.o"', p=f'"{name}.p"', side=side)
        assert canonical_rows(rows(server, sql)) == canonical_rows(database.execute(reference).fetchall()), sql
    database.close()


def rows_without_comparing_all_pairs(server, sql):
    """Hundreds of millions of pairs take minutes of CPU time. Unlike a timeout, that does not depend on other load."""
    def cpu_seconds():
        ticks = sum(int(field) for pid in workers(server, "statements") for field in stat(pid)[11:13])
        return ticks / os.sysconf("SC_CLK_TCK")

    before = cpu_seconds()
    found = rows(server, sql)
    assert cpu_seconds() - before < 20, sql
    return found


def test_equality_joins_do_not_compare_all_pairs(fresh, name):
    server = fresh("--sql-timeout", "10m").start()
    load_pair(server, name, 20_000, 20_000, random.Random(1))
    for template in JOINS:
        for side in ["", "LEFT"] if "{side}" in template else [""]:
            sql = template.format(o=f'"{name}.o"', p=f'"{name}.p"', side=side)
            assert rows_without_comparing_all_pairs(server, f"SELECT count(*) FROM ({sql})")[0][0] > 0


def test_a_name_is_bound_by_all_records_and_not_by_a_sample(server, name):
    inner, outer = f'"{name}.sales"', f'"{name}.customers"'
    server.create(f"{name}.sales")
    server.create(f"{name}.customers")
    server.append_lines(f"{name}.customers", [{"customer": 1}, {"customer": 2}])
    server.append_lines(f"{name}.sales", [{"buyer": 1, "text": "x" * 100}] * 10_000)
    unsold = f"SELECT customer FROM {outer} WHERE NOT EXISTS (SELECT 1 FROM {inner} WHERE buyer = customer)"
    joined = f"SELECT count(*) FROM {outer} JOIN {inner} ON buyer = customer"
    assert (rows(server, unsold), rows(server, joined)) == ([[2]], [[10_000]])
    missing = run(server, f"SELECT 1 FROM {outer} c JOIN {inner} s ON s.customer = c.customer")["warnings"]
    assert [warning.split(" does")[0] for warning in missing] == [f"The field customer of the stream {name}.sales"]

    server.append_lines(f"{name}.sales", [{"buyer": 5, "customer": 5}])
    assert rows(server, unsold) == []
    assert "ambiguous" in server.request("POST", "/v1/sql", {"sql": joined}).json["detail"]


def test_regular_expressions_extract_and_replace_like_duckdb(server):
    import duckdb

    rng = random.Random(drawn_seed())
    parts = ["a", "b+", "(a|ab)", "(b*)", "a+?", "[ab]{1,2}", "(?:é|c)", r"\b", ".", "c?", "$"]
    calls = []
    for _ in range(300):
        pattern = f"({rng.choice(parts)})" + "".join(rng.choices(parts, k=rng.randrange(3)))
        text = "".join(rng.choices("abc é", k=rng.randrange(8)))
        if r"\b" in pattern:
            # RE2 also tests for a boundary inside a character.
            text = text.replace("é", "c")
        calls.append(rng.choice([
            f"regexp_extract('{text}', '{pattern}')", f"regexp_extract('{text}', '{pattern}', 1)",
            f"regexp_replace('{text}', '{pattern}', '<\\1>')", f"regexp_replace('{text}', '{pattern}', '[\\0]', 'g')"]))
    sql = "SELECT " + ", ".join(calls)
    expected = duckdb.connect().execute(sql).fetchone()
    assert dict(zip(calls, rows(server, sql)[0], strict=True)) == dict(zip(calls, expected, strict=True))


def test_groups_that_do_not_fit_the_hash_table_have_the_same_results(fresh):
    server = fresh("--sql-memory-bytes-max", "16MiB").start()
    server.create("s")
    for part in range(3):
        server.append_lines("s", [{"k": f"{n % 9000:0300}", "x": n + part / 10} for n in range(10_000)])
    sql = "SELECT CAST(k AS INTEGER), count(*), sum(x), avg(x), min(x), max(x) FROM s GROUP BY k HAVING count(*) > 2"
    # A subquery is always grouped by sorting.
    assert rows(server, sql) == rows(server, f"SELECT * FROM ({sql})") != []


def test_an_interval_join_on_an_expression_sees_only_its_interval(server, name):
    rng = random.Random(drawn_seed())
    orders, payments = ([{"t": 1000 * n, "data": {"k": rng.randrange(20)}} for n in range(400)] for _ in range(2))
    for stream, records in [("orders", orders), ("payments", payments)]:
        server.create(f"{name}.{stream}")
        server.append_lines(f"{name}.{stream}", records)
    sql = f"""SELECT o.t, p.t AS paid FROM "{name}.orders" o
              JOIN "{name}.payments" p ON o.data->>'k' = p.data->>'k'"""
    body = {"sql": sql, "time": "t", "join": {f"{name}.payments": {"before": "10s", "after": "30s"}}}
    assert server.request("POST", "/v1/sql", body).json["rows"] == [
        [order["t"], payment["t"]] for order in orders for payment in payments
        if order["data"] == payment["data"] and -10_000 <= payment["t"] - order["t"] <= 30_000]


@pytest.mark.parametrize("more", ["", "AND u._shard = o._shard"], ids=["alone", "beside a weak equality"])
def test_a_query_joins_a_changing_table_on_a_nested_field(server, name, more):
    for stream in ["users", "orders"]:
        server.create(f"{name}.{stream}")
    sql = f"""SELECT count(*) AS n, sum(u.version) AS versions FROM "{name}.orders" o
              JOIN "{name}.users" u ON lower(u.data->>'mail') = o.data->>'mail' {more}"""
    query_api.create(server, "views", name, sql, join={f"{name}.users": {"latest": True}})
    for version in [1, 2]:
        users = [{"id": f"u{n}", "version": version, "data": {"mail": f"U{n}"}} for n in range(5000)]
        query_api.append(server, f"{name}.users", users, key="id")
        query_api.append(server, f"{name}.orders", [{"data": {"mail": f"u{n}"}} for n in range(5000)])
        query_api.wait_for(server, f"/v1/views/{name}", lambda view, n=version: view["records_in"] == str(10_000 * n))
    assert rows(server, f'SELECT * FROM "{name}"') == [[10_000, 15_000]]
    assert server.get(f"/v1/views/{name}").json["warnings"] == []
    server.request("DELETE", f"/v1/views/{name}")


def test_outer_joins_with_subqueries_use_an_index(fresh):
    server, stream = fresh("--sql-timeout", "10m").start(), "numbers"
    server.create(stream)
    for start in range(0, 60_000, 10_000):
        query_api.append(server, stream, [{"n": start + number} for number in range(10_000)])
    right = f'(SELECT n + 10 AS n FROM "{stream}" GROUP BY 1 ORDER BY max(_time)) b'
    for left in (f'"{stream}" a', f'(SELECT n FROM "{stream}" GROUP BY n) a'):
        for kind, expected in (("FULL", [60_010, 60_000, 60_000]), ("RIGHT", [60_000, 59_990, 60_000])):
            sql = f"SELECT count(*), count(a.n), count(b.n) FROM {left} {kind} JOIN {right} ON a.n = b.n"
            assert rows_without_comparing_all_pairs(server, sql) == [expected], sql


def test_warnings_follow_the_values_that_a_statement_reads(server, stream):
    query_api.append(server, stream, [{"kind": "number", "v": 1}, {"kind": "text", "v": "a"}] * 200)
    assert rows(server, f"SELECT sum(v) FROM `{stream}` WHERE kind = 'number'") == [[200]]
    long = server.request("POST", "/v1/sql?format=csv", f"SELECT printf('%1000d', v = 1) FROM `{stream}`")
    assert "contains text" in long.headers["millrace-warnings"]
