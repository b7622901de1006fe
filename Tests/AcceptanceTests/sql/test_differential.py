"""Random statements and filters over random records, compared with plain SQLite and with DuckDB.

The references get ordinary tables that Python fills, so they share no JSON handling, table or encoder with the server.
"""

import csv
import io
import json
import random
import re
import sqlite3

import pytest

import sqlite_dialect
from sql_results import INFINITIES, canonical_rows
from support.server import LONG, drawn_seed

ROUNDS = 25 if LONG else 1
# None of these is a time, which the server orders differently from SQLite. test_times.py covers times.
TEXTS = ["", "a", "A", "ab", "5", "5.0", "-1", "é", "水🌊", 'q"\\/', "it's", "x,y\n", "26-31-01"]
INTEGERS = [0, 1, 2, 5, -1, 100, 2**53 + 1, 2**63 - 1, -(2**63)]
BIG_INTEGERS = [2**63, 2**64 + 1, -(2**63) - 1, 10**30]
REALS = [0.5, 1.0, 5.0, -2.25, 1e100, 0.125]
# The JSON name of each field, and its column in the reference, where names ignore case.
FIELDS = {"a": "a", "b": "b", "n": "n", "userId": "user1", "userid": "user2", "é x": "accent", "oid": "oid_"}


def any_value(rng, depth=0):
    kind = rng.randrange(12 if depth == 0 else 10)
    if kind == 10:
        return [any_value(rng, 1) for _ in range(rng.randrange(4))]
    if kind == 11:
        return {name: any_value(rng, 1) for name in rng.sample(["p", "q", "]}"], rng.randrange(3))}
    return rng.choice(([INTEGERS] * 3 + [TEXTS] * 3 + [REALS, BIG_INTEGERS, [True, False], [None]])[kind])


def stored(value, text):
    """Returns what docs/sql-reference.md says that SQL sees for a JSON value."""
    if isinstance(value, (list, dict)) or value in BIG_INTEGERS:
        return text.encode()
    return value


def random_record(rng):
    """Returns a record's text and its columns. Names can repeat, and the last one counts."""
    if rng.random() < 0.05:
        return rng.choice(["5", '"a"', "null", '[{"a":1}]']), {}
    members, columns = [], {}
    for name in rng.choices([*FIELDS, "other"], k=rng.randrange(10)):
        value = rng.choice([rng.randrange(6), rng.randrange(6), "3", 2.5]) if name == "n" else any_value(rng)
        escape = rng.random() < 0.5
        text = json.dumps(value, ensure_ascii=escape)
        members.append(json.dumps(name, ensure_ascii=escape) + rng.choice([":", " : "]) + text)
        columns[name] = stored(value, text)
        if name == "a":
            part = value.get("p") if isinstance(value, dict) else None
            columns["a.p"] = stored(part, json.dumps(part))
    return "{" + rng.choice([",", " , "]).join(members) + "}", columns


def load(server, reference, rng, stream, table):
    """Appends the same random records to a stream of two shards and to a table of the reference."""
    server.create(stream, {"shards": 2})
    columns = ", ".join(FIELDS.values())
    reference.execute(f"CREATE TABLE {table}(_shard INTEGER, _offset INTEGER, {columns}, nested)")
    for shard in range(2):
        rows = []
        for _ in range(4):
            records = [random_record(rng) for _ in range(rng.randint(1, 10))]
            lines = "".join(text + "\n" for text, _ in records)
            assert server.append(stream, lines, {"Content-Type": "application/x-ndjson"}, shard, raw=True).status == 200
            body = rng.choice([b'{"a":1,"n":1}', b"\xff\x00{", b"text"])
            assert server.append(stream, body, {"Content-Type": "image/png"}, shard, raw=True).status == 200
            rows += [fields for _, fields in records] + [{"a": 1, "n": 1} if body.endswith(b"}") else {}]
        for offset, fields in enumerate(rows):
            values = [shard, offset, *(fields.get(name) for name in [*FIELDS, "a.p"])]
            reference.execute(f"INSERT INTO {table} VALUES ({', '.join('?' * len(values))})", values)


def number(sql):
    """Text in arithmetic is an error, so this gives it the value NULL in both dialects."""
    return f"nullif(iif(typeof({sql}) IN ('integer', 'real'), {sql}, NULL), 1e100)"


def integer(sql):
    """The server rounds where SQLite truncates."""
    return f"CAST(iif(typeof({sql}) = 'integer', {sql}, NULL) AS INTEGER)"


def beside(literal, other):
    """The server reads a quoted number as a number if `other` has a numeric type, so both dialects get no quotes."""
    is_typed = re.search(r" AS (REAL|INTEGER)\)|length\(", other)
    return f"({literal[1:-1]})" if is_typed and re.fullmatch(r"'-?[0-9.]+'", literal) else literal


def is_type_error(message):
    """Unlike SQLite, the server refuses to order text and numbers, and rejects a few other mistakes."""
    return bool(re.search("is compared with|comparison with NULL|A chain such as|Integer overflow. For|than 64 bits|"
                          "cannot be ordered against|joins only text|but _key is text|"
                          "spell times differently", message))


class Generator:
    """Writes SQL in which `{a}` and similar stand for names, which the server and the reference spell differently."""

    def __init__(self, rng):
        self.rng = rng

    def field(self, tables):
        table = self.rng.choice(tables)
        name = self.rng.choice([*FIELDS.values(), "n", "a"])
        others = [f"{table}_offset", f"{table}_shard", f"coalesce({table}{{nested}}, NULL)"]
        return self.rng.choice([f"{table}{{{name}}}"] * 8 + others)

    def literal(self):
        value = self.rng.choice([*INTEGERS[:-1], *REALS, *TEXTS, None])
        if isinstance(value, str):
            return "'" + value.replace("'", "''") + "'"
        return "NULL" if value is None else f"({value!r})" if value < 0 else repr(value)

    def value(self, tables, depth=2):
        if depth == 0 or self.rng.random() < 0.5:
            return self.field(tables) if self.rng.random() < 0.8 else self.literal()
        x, y = self.value(tables, depth - 1), self.value(tables, depth - 1)
        x, y = beside(x, y), beside(y, x)
        # A quotient such as 0.2 is a decimal only for the server, so it is never an operand.
        operator = self.rng.choice("+-/" if depth == 2 else "+-")
        return self.rng.choice([
            f"({number(x)} {operator} nullif({number(y)}, 0))",
            f"coalesce({x}, {y})", f"nullif({x}, {y})", f"typeof({x})",
            f"({x} || {y})", f"trim({x})", f"abs({x})", f"round(length({x}))", f"max({x}, {y})",
            self.rng.choice([integer(x), f"CAST({number(x)} AS REAL)", f"CAST({x} AS TEXT)"]),
            f"CASE WHEN {self.condition(tables, depth - 1)} THEN {x} ELSE {y} END"])

    def condition(self, tables, depth=2):
        if depth > 0 and self.rng.random() < 0.4:
            x, y = self.condition(tables, depth - 1), self.condition(tables, depth - 1)
            return self.rng.choice([f"({x} AND {y})", f"({x} OR {y})", f"NOT ({x})"])
        x = self.value(tables, depth)
        y = self.literal() if self.rng.random() < 0.6 else self.value(tables, depth)
        x, y = beside(x, y), beside(y, x)
        operator = self.rng.choice(["=", "<>", "<", "<=", ">", ">=", "IS", "IS NOT"])
        return self.rng.choice([f"{x} {operator} {y}"] * 5 + [
            f"{x} IS NULL", f"{x} IN ({beside(self.literal(), x)}, {beside(self.literal(), x)}, 1)",
            f"{x} BETWEEN 1 AND {y}",
            f"CAST({x} AS TEXT) LIKE '{self.rng.choice(['%a%', '_', '5%'])}'"])

    def link(self):
        """Returns a condition between the tables x and y that an index can serve."""
        terms = []
        for _ in range(self.rng.randint(1, 2)):
            outer = self.field(["x."])
            outer = self.rng.choice([outer, outer, integer(outer), f"CAST({outer} AS TEXT)"])
            terms.append(f"{self.field(['y.'])} {self.rng.choice(['=', '=', '=', '<', '>='])} {outer}")
        return " AND ".join(terms)

    def statement(self):
        one, x, y, both = [""], ["x."], ["y."], ["x.", "y."]
        other = self.rng.choice(["{s}", "{t}"])
        join = self.rng.choice(["JOIN", "LEFT JOIN", "CROSS JOIN", "RIGHT JOIN", "FULL JOIN"])
        compound = self.rng.choice(["UNION ALL", "UNION", "EXCEPT", "INTERSECT"])
        v, w, c = self.value(one), self.value(one), self.condition(one)
        return self.rng.choice([
            f"SELECT {v}, {w} FROM {{s}} WHERE {c}",
            f"SELECT DISTINCT {v} FROM {{s}} WHERE {c}",
            f"SELECT {v} AS k, count(*), count({w}), min({w}), max({w}), total({{n}}) FROM {{s}} GROUP BY k",
            f"SELECT {v} AS k, _shard, _offset FROM {{s}} ORDER BY k DESC, _shard, _offset LIMIT 7 OFFSET 2",
            f"SELECT {v} FROM {{s}} {compound} SELECT {w} FROM {{t}} WHERE {c}",
            f"WITH c AS (SELECT * FROM {{s}} WHERE {c}) SELECT {v} FROM c",
            f"SELECT {v} FROM {{s}} WHERE {self.field(one)} IN (SELECT {w} FROM {{t}})",
            f"SELECT _shard, _offset, rank() OVER (PARTITION BY {v} ORDER BY {w}) FROM {{s}}",
            f"SELECT {self.value(both)}, y._offset FROM {{s}} x {join} {other} y ON {self.link()}",
            f"SELECT count(*) FROM {{s}} x {join} {other} y ON {self.link()} WHERE {self.condition(both)}",
            f"SELECT x._offset, (SELECT max({self.value(y)}) FROM {other} y WHERE {self.link()}) FROM {{s}} x",
            f"SELECT {self.value(x)} FROM {{s}} x WHERE NOT EXISTS (SELECT 1 FROM {other} y WHERE {self.link()})",
        ])


def for_server(sql, **streams):
    names = {column: f"`{name}`" if " " in name else name for name, column in FIELDS.items()}
    return sql.format(**names, nested="a->>'$.p'", **{key: f'"{name}"' for key, name in streams.items()})


def for_reference(sql):
    # Without the plus, SQLite takes the first row that an equality matches as the maximum, although 5 and '5' match.
    sql = sql.replace("(SELECT max(", "(SELECT max(+")
    return sqlite_dialect.with_nulls_greatest(
        sql.format(**{column: column for column in FIELDS.values()}, nested="nested", s="s", t="t"))


@pytest.fixture(params=range(ROUNDS))
def rng(request):
    return random.Random(drawn_seed() + request.param)


@pytest.fixture
def reference():
    connection = sqlite_dialect.connect()
    # The reference answers every join with plain scans.
    connection.execute("PRAGMA automatic_index = OFF")
    yield connection
    connection.close()


def test_statements_agree_with_sqlite(server, name, rng, reference):
    load(server, reference, rng, f"{name}.s", "s")
    load(server, reference, rng, f"{name}.S", "t")
    generator, nonempty = Generator(rng), 0
    for count in range(800):
        if count >= 400 and nonempty > 150:
            break
        # Whether an overflow is reached depends on the plan, so only filters test errors.
        template = generator.statement().replace("abs(", "sign(")
        sql = for_server(template, s=f"{name}.s", t=f"{name}.S")
        expected = reference.execute(for_reference(template)).fetchall()
        response = server.request("POST", "/v1/sql", {"sql": sql})
        if response.status == 422 and is_type_error(response.json["detail"]):
            continue
        assert response.status == 200, (sql, response)
        if any("keep all digits" in warning for warning in response.json["warnings"]):
            continue  # The reference orders integers beyond 64 bits as blobs.
        assert canonical_rows(response.json["rows"]) == canonical_rows(expected), sql
        nonempty += bool(expected)
    assert nonempty > 150


def test_filters_agree_with_sqlite(server, name, rng, reference):
    load(server, reference, rng, name, "s")
    positions = reference.execute("SELECT _shard, _offset FROM s").fetchall()
    generator, compared = Generator(rng), 0
    for _ in range(100):
        condition, value = generator.condition([""]), generator.value([""])
        matches, failures = [], []
        for position in positions:
            record = "FROM (SELECT * FROM s WHERE _shard = ? AND _offset = ? LIMIT 1)"
            try:
                if reference.execute(for_reference(f"SELECT 1 {record} WHERE ({condition})"), position).fetchall():
                    row = reference.execute(for_reference(f"SELECT {value} {record}"), position).fetchone()
                    if row[0] in INFINITIES:
                        failures.append(position)
                    else:
                        matches.append([*position, *row])
            except sqlite3.OperationalError as error:
                assert "overflow" in str(error)
                failures.append(position)
        filter_ = {"where": for_server(condition), "select": for_server(value) + " AS v"}
        response = server.read(name, from_="earliest", limit=1000, **filter_)
        if response.status == 422 and is_type_error(response.json["detail"]):
            continue
        assert response.status == 200 and response.json["up_to_date"], (filter_, response)
        skipped = {(entry["shard"], int(entry["offset"])): entry for entry in response.json.get("skipped", [])}
        refused = {position for position, entry in skipped.items() if is_type_error(json.dumps(entry))}
        rows = [[record["shard"], int(record["offset"]), record["value"]["v"]] for record in response.json["records"]]
        assert canonical_rows(rows) == canonical_rows(row for row in matches if tuple(row[:2]) not in refused), filter_
        assert set(skipped) == set(failures) | refused, filter_
        compared += len(positions) - len(refused)
    assert compared > 50 * len(positions)


def test_star_returns_every_member_in_every_format(server, stream, rng):
    records = [random_record(rng)[0] for _ in range(100)]
    lines = "".join(text + "\n" for text in records)
    assert server.append(stream, lines, {"Content-Type": "application/x-ndjson"}, raw=True).status == 200
    objects = [value if isinstance(value, dict) else {"_value": value} for value in map(json.loads, records)]
    columns = list(dict.fromkeys(name for value in objects for name in value))
    rows = [[value.get(name) for name in columns] for value in objects]

    def body(format_):
        sql = f'SELECT * FROM "{stream}" ORDER BY _offset'
        return server.request("POST", f"/v1/sql?format={format_}", {"sql": sql}).body

    document = json.loads(body("json"))
    assert json.dumps([document["columns"], document["rows"]]) == json.dumps([columns, rows])
    assert json.dumps([json.loads(line) for line in body("ndjson").splitlines()]) == json.dumps(objects)
    header, *cells = csv.reader(io.StringIO(body("csv").decode(), newline=""))
    assert header == columns
    for line, row in zip(cells, rows, strict=True):
        for cell, value in zip(line, row, strict=True):
            assert cell == (value or "") if value is None or isinstance(value, str) else json.loads(cell) == value


def test_statements_agree_with_duckdb(server, name, rng, tmp_path):
    """The dialects agree if each field has one type, and NULLs are ordered explicitly."""
    import duckdb

    database = duckdb.connect(config={
        "threads": 1, "autoinstall_known_extensions": False, "autoload_known_extensions": False})
    for table in ("s", "t"):
        records = [{
            "id": number, "g": rng.randrange(5), "n": rng.choice(INTEGERS[:7]), "x": rng.randrange(-40, 40) / 4,
            "w": rng.choice(TEXTS), "ok": rng.random() < 0.5, "o": {"p": rng.choice(TEXTS)},
        } for number in range(60)]
        for record in records:
            del record[rng.choice(list(record)[1:])]
        server.create(f"{name}.{table}")
        assert server.append_lines(f"{name}.{table}", records).status == 200
        path = tmp_path / f"{table}.ndjson"
        path.write_text("".join(json.dumps(record) + "\n" for record in records))
        types = "{id: 'BIGINT', g: 'BIGINT', n: 'BIGINT', x: 'DOUBLE', w: 'VARCHAR', ok: 'BOOLEAN', o: 'JSON'}"
        database.execute(f"CREATE TABLE {table} AS FROM read_ndjson(?, columns = {types})", [str(path)])

    def condition():
        return rng.choice([
            f"a.x > {rng.randint(-10, 10)}", f"a.g IN (1, {rng.randrange(5)})", "a.ok", "NOT a.ok", "a.w IS NULL",
            "a.w >= 'a'", "a.n = 9007199254740993", "a.g * 2 < a.x", "length(a.w) = 2", "(a.o->>'$.p') = a.w"])

    def key():
        return rng.choice(["a.g", "a.w", "a.ok", "a.n", "a.o->>'$.p'", "split_part(a.w, '-', 2)", "coalesce(a.g, -1)"])

    for _ in range(60):
        where = f"WHERE {condition()} {rng.choice(['AND', 'OR'])} {condition()}"
        column, side = rng.choice(["g", "w", "n", "x"]), rng.choice(["", "LEFT", "FULL"])
        template = rng.choice([
            f"SELECT a.id, {key()} FROM {{s}} a {where}",
            f"SELECT {key()}, count(*), sum(a.x), avg(a.g), sum(a.n), count(DISTINCT a.w), max_by(a.id, a.id % 61) "
            f"FROM {{s}} a {where} GROUP BY 1",
            f"SELECT a.id, b.id FROM {{s}} a {side} JOIN {{t}} b ON a.{column} = b.{column} {where}",
            f"SELECT a.id, (SELECT count(*) FROM {{t}} b WHERE b.{column} < a.{column}) FROM {{s}} a {where}",
            f"SELECT a.id, sum(a.x) OVER (PARTITION BY {key()} ORDER BY a.id) FROM {{s}} a {where}",
            f"SELECT a.id FROM {{s}} a {where} ORDER BY a.{column} NULLS LAST, a.id LIMIT 5",
        ])
        sql = template.format(s=f'"{name}.s"', t=f'"{name}.t"')
        response = server.request("POST", "/v1/sql", {"sql": sql})
        assert response.status == 200, (sql, response)
        expected = database.execute(template.format(s="s", t="t")).fetchall()
        assert canonical_rows(response.json["rows"]) == canonical_rows(expected), sql
    database.close()
