"""Generates typed PostgreSQL tables, changes to them, and statements that are valid in PostgreSQL.

A form is SQL in which `{type}` stands for an expression of that type, and `{type_literal}` for a literal. No form
raises an error in PostgreSQL, because the order of evaluation decides whether such an error occurs.
"""

import re

TABLES = {"customers": 8, "orders": 30}
"""The number of keys of each table. Both tables have all of `COLUMNS`."""
COLUMNS = {
    "ref": ("int", "int"), "qty": ("int", "bigint"), "price": ("decimal", "numeric(8, 2)"),
    "rate": ("decimal", "numeric(5, 3)"), "weight": ("double", "float8"), "name": ("text", "text"),
    "note": ("text", "varchar(30)"), "paid": ("bool", "boolean"), "at": ("instant", "timestamptz"),
    "seen": ("local", "timestamp"), "due": ("date", "date"), "priority": ("enum", "priority"),
    "delay": ("interval", "interval"), "opens": ("time", "time"), "fee": ("money", "money"),
    "code": ("char", "char(4)"), "balance": ("long", "numeric(38, 18)"), "share": ("long", "numeric"),
    "email": ("caseless", "citext"), "doc": ("json", "jsonb")}
"""The type in forms, and the type in PostgreSQL."""
SCHEMA = "CREATE EXTENSION citext; CREATE TYPE priority AS ENUM ('low', 'medium', 'high');" + "".join(
    f"CREATE TABLE {table} (id int PRIMARY KEY, {', '.join(f'{name} {sql}' for name, (_, sql) in COLUMNS.items())});"
    for table in TABLES)


def quoted(*texts):
    return [f"'{text}'" for text in texts]


DAYS = ["2023-12-31", "2024-01-31", "2024-02-29", "2024-03-31", "2024-12-30", "2021-01-03", "1969-07-20"]
# No time of day occurs twice in any of the zones below when daylight saving time ends.
TIMES = ["00:00:00", "09:30:00", "12:00:00.25", "23:59:59"]
LITERALS = {
    "int": ["0", "1", "2", "3", "5", "7", "12", "(-1)", "(-7)"],
    "decimal": ["0.1", "0.2", "0.07", "1.15", "1.5", "2.5", "19.90", "3.00", "(-0.5)", "(-2.35)"],
    # Several of these have the same nearest double.
    "long": ["0", "1.5", "1.500000000000000001", "1.499999999999999999", "1234567.123456789012345678", "7",
             "1234567.123456789012345679", "0.000000000000000001", "9007199254740993", "12345678901234567890",
             "(-1.500000000000000001)", "(-0.999999999999999999)", "99999999999999.99", "2e19", "1e-18",
             "9007199254740992.5"],
    "caseless": quoted("ada", "Ada", "ADA", "Bob", "bob", "émile", "Émile", "_", "7"),
    # Sums of these are exact in any order.
    "double": ["0.25", "1.5", "2.5", "7", "(-0.5)", "(-3.75)"],
    "text": quoted("", "a", "Ada", "ada", "Émile", "émile", "Жук", "a_b", "50%", " pad ", "10", "9", "it''s", "a\\b",
                   "2024-3-5", "2024-10-01", "2024-10-01T02:00+02:00", "2024-10-01T00:00Z"),
    "bool": ["true", "false"],
    "instant": quoted(*(f"{day} {time}{zone}" for day in DAYS for time in TIMES for zone in ("+00", "-05"))),
    "local": quoted(*(f"{day} {time}" for day in DAYS for time in TIMES)),
    "date": quoted(*DAYS),
    "enum": quoted("low", "medium", "high"),
    "interval": quoted("90 seconds", "2 hours", "10 hours", "1 day", "24 hours", "36 hours", "-5 minutes"),
    "time": quoted(*TIMES),
    "money": quoted("9.99", "12.50", "1000", "-3"),
    "json": quoted('{"k": 9}', '{"k": 12}', '{"k": true}', '{"k": 5.70}', '{"k": "9"}', '{"k": "a"}', '{"k": null}'),
    "member": quoted("9", "true", "5.70", "12"),
    "divisor": ["0.1", "0.01", "0.05", "2.5", "4"],
    "quoted": quoted("1", "2", "-7"),
    "char": quoted("a", "ab", "B", "abcd"),
    "step": quoted("1 month", "1 year", "3 days", "90 minutes", "1 month 2 days", "2 weeks"),
    "unit": quoted("year", "quarter", "month", "week", "day", "hour"),
    "zone": quoted("UTC", "Europe/Berlin", "America/New_York", "Asia/Kolkata"),
    "like": quoted("a%", "A%", "%a", "_mile", "é%", "%\\_%", "%\\%", "%\\\\%", "___", "%"),
    "regex": quoted("^a", "^A.a$", "[0-9]+", "a|b", "d.?$", "^$", "\\d\\d"),
    "part": ["year", "quarter", "month", "week", "day", "dow", "isodow", "doy", "isoyear"],
    "operator": ["=", "<>", "<", "<=", ">", ">="],
    "direction": ["", "DESC", "NULLS FIRST", "DESC NULLS LAST"],
    "count": ["1", "2", "3", "5"]}
PREFIXES = {"instant": "timestamptz ", "local": "timestamp ", "date": "date "}
PLAIN = ["int", "decimal", "long", "double", "text", "instant", "local", "date"]
DECLARED = ["enum", "interval", "time", "money", "char", "caseless"]
"""Types whose order is known only from the declaration of a column."""

FORMS = {
    "int": [
        "({int} + {int})", "({int} - {int})", "({int} * {int_literal})", "({int} / nullif({int}, 0))",
        "({int} % nullif({int}, 0))", "abs({int})", "strpos({caseless_column}, {caseless_literal})",
        "coalesce({int_column}, {quoted_literal})", "{decimal}::int", "CAST({decimal} AS bigint)", "{bool}::int",
        "length({text})", "position({text} IN {text})", "({date} - {date})", "{int}::text::int",
        "extract({part_literal} FROM {date})::int", "date_part('hour', {instant})::int",
        "extract({part_literal} FROM {instant})::int", "floor({decimal} / {divisor_literal})::bigint",
        "round({double_column})::bigint", "{double_column}::bigint", "strpos({char_column}, ' ')",
        *(f"CASE {{{kind}_column}} WHEN {{{kind}_literal}} THEN 1 ELSE 0 END" for kind in DECLARED)],
    "decimal": [
        "({decimal} + {decimal})", "({decimal} - {int})", "({decimal} * {int_literal})",
        "({decimal_column} * {decimal_column})", "round({decimal}, 1)", "round({decimal})", "abs({decimal})",
        "floor({decimal})", "ceil({decimal})", "{decimal}::numeric(12, 1)", "{int}::numeric",
        "mod({decimal}, 0.7)", "trunc({decimal}, 1)", "nullif({decimal_column}, '1.5')",
        "CASE WHEN {bool} THEN {decimal_column} ELSE '2.50' END"],
    "long": [
        "({long_column} + {long})", "({long} - {decimal_column})", "({long_column} * 1e2)",
        "(-{long_column})", "({long_column} * {decimal_column})", "round({long_column}, 17)", "round({long_column})",
        "trunc({long_column}, 17)", "abs({long_column})", "floor({long_column})", "ceil({long_column})",
        "({long_column} + ({long_literal} - 1))", "{long_column}::numeric(30, 4)", "{long_column}::text::numeric"],
    "double": ["({double} + {double})", "({double} * {int_literal})", "({int_column} ^ 2)", "{int}::float8"],
    "text": [
        "lower({text})", "upper({text})", "({text} || {text})", "({text} || {int})", "concat({text}, {int})",
        "{int}::text", "{bool}::text", "{date}::text", "to_char({local}, 'YYYY-MM-DD HH12:MI:SS')",
        "left({text}, {int_literal})", "right({text}, {int_literal})",
        "substring({text} FROM {int_literal} FOR {count_literal})", "substring({text} FROM {int_literal})",
        "trim({text})", "trim(LEADING 'aA' FROM {text})", "replace({text}, 'a', 'xy')", "split_part({text}, 'a', 2)",
        "{text}::varchar(2)", "({decimal_column} + {int_literal})::text", "round({decimal}, 2)::text",
        "('$' || {decimal_column} * {decimal_literal})", "coalesce({decimal_column}, 0)::text",
        "lower({char_column})", "right({char_column}, 1)", "replace({char_column}, ' ', '_')", "concat({bool})",
        "({json_column}->>'k')::text", "({json_column}->>'k' || '')", "concat('@', {instant})",
        "({local}::text || '.')", "format('%s.%s', {decimal_column}, {bool})", "{local}::time::text",
        "({double_column} * 2)::text", "regexp_replace({text}, 'a', '[\\&]')"],
    "instant": [
        "({instant} + interval {step_literal})", "({instant} - interval {step_literal})",
        "date_trunc({unit_literal}, {instant})", "({local_column} AT TIME ZONE {zone_literal})", "{date}::timestamptz",
        "coalesce({date_column}, {instant})", "{instant_column}::timestamptz(0)"],
    "local": [
        "({local} + interval {step_literal})", "({date} - interval {step_literal})",
        "({instant} AT TIME ZONE {zone_literal})", "date_trunc({unit_literal}, {local})"],
    "date": ["{instant}::date", "{local}::date", "({date} + {count_literal})", "({date} - {count_literal})"],
    "bool": [
        *(f"({{{kind}}} {{operator_literal}} {{{kind}}})" for kind in PLAIN),
        *(f"({{{kind}_column}} {{operator_literal}} {{{kind}_literal}})" for kind in PLAIN + DECLARED),
        *(f"(nullif({{{kind}_column}}, {{{kind}_literal}}) IS NULL)" for kind in DECLARED),
        "({char_column} = ANY (ARRAY[{char_literal}, {char_literal}]))", "({json_column}->>'k' LIKE 't%')",
        "({json_column}->>'k' {operator_literal} {member_literal})", "({decimal} / {divisor_literal} = 3)",
        "(-{interval_column} < interval '-1 hour')", "({long_column} = {double_column})",
        *(f"(({{{kind}_column}}, {{int_column}}) {{operator_literal}} ({{{kind}_literal}}, {{quoted_literal}}))"
          for kind in ("enum", "char", "interval", "instant", "date")),
        "coalesce({bool_column}, 'yes')", "(nullif({instant_column}, {date_literal}) IS NULL)",
        "({bool} AND {bool})", "({bool} OR {bool})", "(NOT {bool})", "({bool} IS NOT TRUE)", "({text} IS NULL)",
        "({int} {operator_literal} {decimal})", "({int_column} IN ({quoted_literal}, {quoted_literal}))",
        "({int} IS DISTINCT FROM {int})", "({long_column} {operator_literal} {decimal})",
        "({decimal_column} {operator_literal} {long_literal})",
        "({long_column} IN ({long_literal}, {long_literal}))", "({long_column} BETWEEN {long_literal} AND {long})",
        "(CASE {long_column} WHEN {long_literal} THEN true ELSE false END)", "({long_column} > {double_column})",
        "(coalesce({caseless_column}, 'bob') = {caseless_literal})", "({caseless_column} = {text_column})",
        "({caseless_column} ~ {regex_literal})",
        "({caseless_column} IN ({caseless_literal}, {caseless_literal}))", "({caseless_column} LIKE {like_literal})",
        "(CASE {caseless_column} WHEN {caseless_literal} THEN true ELSE false END)",
        "({decimal} BETWEEN {decimal} AND {decimal})", "({instant} < {date})", "({int} NOT IN ({int}, {int_literal}))",
        "({text} = ANY (ARRAY[{text_literal}, {text_literal}]))", "({int} <> ALL (ARRAY[{int_literal}, 2]))",
        "({text} LIKE {like_literal})", "({text} NOT LIKE {like_literal})", "({text} ILIKE {like_literal})",
        "({text} ~ {regex_literal})", "({text} !~* {regex_literal})",
        "({instant} - {instant} > interval {interval_literal})"]}
for _kind in PLAIN:
    FORMS[_kind] += [form.replace("?", f"{{{_kind}}}") for form in (
        "coalesce(?, ?)", "greatest(?, ?)", "least(?, ?)", "CASE WHEN {bool} THEN ? ELSE ? END")]
FORMS["value"] = [f"{{{kind}}}" for kind in [*PLAIN, "bool"]]
FORMS["key"] = [f"{{{kind}_column}}" for kind in [*PLAIN, "bool", "enum", "char"]]
FORMS["order"] = [f"{{{kind}_column}} {{direction_literal}}" for kind in PLAIN + DECLARED]
FORMS["aggregate"] = [
    "count(*)", "count({value})", "count(DISTINCT {key})", "sum({int})", "sum({decimal})", "sum({double})",
    "sum({long})", "sum({decimal_column} + 9000000000000.01)", "sum(DISTINCT {long_column})",
    "count(DISTINCT {caseless_column})", "floor(coalesce(sum({int_column} * 2), 0) / 8 * 8)",
    "sum({decimal}) FILTER (WHERE {bool})", "bool_and({bool})", "bool_or({bool})",
    *(f"{name}({{{kind}}})" for name in ("min", "max") for kind in [*PLAIN, "enum_column", "money_column"])]

# Columns named `approximate` are doubles here and exact in PostgreSQL. `{other...}` reads the columns of `b`.
VIEWS = [
    "SELECT a.id, {value} AS x, {value} AS y FROM orders a WHERE {bool}",
    "SELECT a.id, {value} AS x, {decimal} / nullif({int}, 0) AS approximate FROM public.orders a",
    "SELECT {key} AS k, {aggregate} AS x, {aggregate} AS y, avg({decimal}) AS approximate FROM orders a GROUP BY 1",
    "SELECT {aggregate} AS x, {aggregate} AS y FROM orders a WHERE {bool}",
    "SELECT k, count(*) AS n, sum(v) AS x FROM (SELECT {value}, {decimal} FROM orders a) t (k, v) GROUP BY k",
    "SELECT a.id, {other value} AS x FROM orders a JOIN customers b ON b.id = a.ref WHERE {bool}",
    "SELECT b.id, b.name, {aggregate} AS x FROM customers b LEFT JOIN orders a ON a.ref = b.id GROUP BY b.id",
    "SELECT a.id FROM orders a WHERE EXISTS (SELECT 1 FROM customers b WHERE b.id = a.ref AND {other bool})",
    "SELECT a.id FROM orders a WHERE a.ref <> ALL (SELECT b.qty FROM customers b WHERE {other bool})",
    "SELECT {int} AS x FROM orders a EXCEPT SELECT {other int} FROM customers b",
    "SELECT {text} AS x FROM orders a INTERSECT SELECT {other text} FROM customers b",
    "SELECT {decimal} AS x FROM orders a UNION SELECT {other decimal} FROM customers b",
    "SELECT {local} AS x FROM orders a UNION SELECT {other local} FROM customers b",
    "SELECT DISTINCT ON (a.ref) a.ref, a.id FROM orders a ORDER BY a.ref, {order}, a.id",
    "SELECT a.id FROM orders a ORDER BY {order}, a.id FETCH FIRST {count_literal} ROWS ONLY",
    "SELECT a.id, b.id AS x, {other value} AS y FROM orders a FULL JOIN customers b ON b.id = a.ref AND {bool}",
    "SELECT b.id, {aggregate} AS x FROM orders a RIGHT JOIN customers b ON b.id = a.ref GROUP BY b.id",
    "SELECT ref, a.id, b.id AS x, c.id AS y FROM orders a FULL JOIN customers b USING (ref) "
    "RIGHT JOIN customers c USING (ref) WHERE {bool} IS NOT FALSE",
    "SELECT t.x, b.id, c.id AS y FROM (SELECT ref, 1 AS x FROM orders a WHERE {bool}) t "
    "JOIN customers c ON c.id = t.ref FULL JOIN customers b ON b.qty = c.ref",
    "SELECT * FROM (SELECT ref, {int} AS x FROM orders a) t FULL JOIN (SELECT id AS ref, name FROM customers) u "
    "USING (ref)",
    "SELECT a.id, (SELECT {other value} FROM customers b WHERE b.id = a.ref) AS x FROM orders a",
    "SELECT {key} AS k, string_agg({text}, ',' ORDER BY {order}, a.id) AS x FROM orders a GROUP BY 1",
    "SELECT array_agg({int} ORDER BY {order}, a.id) AS x FROM orders a WHERE {bool}",
    "SELECT percentile_cont(0.25) WITHIN GROUP (ORDER BY {decimal}) AS approximate, "
    "percentile_disc(0.6) WITHIN GROUP (ORDER BY {text}) AS x FROM orders a",
    "SELECT count(*) AS n, extract(epoch FROM a.delay) AS x FROM orders a GROUP BY a.delay",
    "SELECT count(*) AS n, lower(a.email) AS x FROM orders a GROUP BY a.email",
    "SELECT a.id, b.id AS x FROM orders a JOIN customers b ON b.email = a.email",
    "SELECT a.id, {double_column} / 0.1 + 0.2 AS x, ({long_column} / 1e9)::float8 AS approximate FROM orders a",
    "SELECT a.id FROM orders a WHERE a.due IN (SELECT b.at FROM customers b) OR a.share IN "
    "(SELECT b.weight FROM customers b)",
    "SELECT {date} AS x FROM orders a UNION SELECT {other local} FROM customers b",
    "SELECT string_agg(DISTINCT a.name, ',') AS x FROM orders a WHERE {bool}",
    "SELECT a.id FROM orders a WHERE a.code IN (SELECT b.name FROM customers b) OR a.delay IN "
    "(SELECT b.delay FROM customers b WHERE {other bool})",
    "SELECT a.id FROM orders a WHERE a.email IN (SELECT b.email FROM customers b WHERE {other bool})",
    "SELECT a.id, b.id AS x FROM orders a JOIN customers b ON {other long_column} {operator_literal} {long_column}",
    "SELECT a.id FROM orders a WHERE {long_column} {operator_literal} "
    "(SELECT max({other long_column}) FROM customers b)",
    "SELECT a.ref, sum({long}) AS x FROM orders a GROUP BY a.ref HAVING sum({long}) > {long_literal}",
    "SELECT a.ref, sum({long_column}) AS x FROM orders a GROUP BY a.ref ORDER BY x, a.ref LIMIT {count_literal}",
    "SELECT k, count(*) AS n, sum(v) AS x FROM (SELECT DISTINCT {long}, {long_column} FROM orders a) t (k, v) "
    "GROUP BY k",
    # The bound is far from every generated day, so the two clocks need not agree.
    "SELECT a.id FROM orders a WHERE a.at >= date_trunc('month', now()) - interval '45 years' AND {bool}"]
STATEMENTS = [
    *VIEWS,
    "SELECT a.id, {value} AS x FROM orders a ORDER BY {order}, {order}, a.id",
    "SELECT a.id, rank() OVER (ORDER BY {order}) AS x, sum({decimal}) OVER (ORDER BY a.id) AS y FROM orders a",
    "SELECT a.id, sum({long}) OVER (ORDER BY a.id ROWS 2 PRECEDING) AS x, max({long}) OVER (PARTITION BY a.email) AS y "
    "FROM orders a",
    "SELECT a.id FROM (SELECT * FROM (SELECT * FROM orders UNION ALL SELECT * FROM customers) u) a "
    "WHERE {long_column} > 1.5",
    "SELECT a.id, (SELECT b.qty FROM customers b WHERE b.id = a.ref) AS x FROM orders a ORDER BY x, a.id"]


class Generator:
    def __init__(self, rng):
        self.rng = rng

    def change(self, table, key):
        """Returns a statement that inserts, replaces or deletes the row of `key`."""
        if self.rng.random() < 0.15:
            return f"DELETE FROM {table} WHERE id = {key}"
        values = ["NULL" if self.rng.random() < 0.15 else self.rng.choice(LITERALS[kind]).strip("()")
                  for kind, _ in COLUMNS.values()]
        return (f"INSERT INTO {table} VALUES ({key}, {', '.join(values)}) ON CONFLICT (id) DO UPDATE SET "
                + ", ".join(f"{name} = excluded.{name}" for name in COLUMNS))

    def statements(self, forms, count):
        """Uses each form about equally often."""
        return [self._expand(forms[index % len(forms)], "a.", depth=2) for index in range(count)]

    def filter(self):
        """Returns the `select` and the `where` of a filter."""
        return self._expand("id, {value} AS x", "", depth=2), self._expand("{bool}", "", depth=3)

    def _expand(self, form, qualifier, depth):
        return re.sub(
            r"\{(other )?(\w+)}", lambda slot: self._expression(slot[2], "b." if slot[1] else qualifier, depth), form)

    def _expression(self, slot, qualifier, depth):
        kind, _, leaf = slot.partition("_")
        if leaf == "literal":
            return self.rng.choice(LITERALS[kind])
        if leaf == "column":
            return qualifier + self.rng.choice([name for name, (other, _) in COLUMNS.items() if other == kind])
        is_type = kind in LITERALS
        if is_type and (depth == 0 or self.rng.random() < 0.15):
            if self.rng.random() < 0.8:
                return self._expression(f"{kind}_column", qualifier, 0)
            literal = PREFIXES.get(kind, "") + self.rng.choice(LITERALS[kind])
            if kind == "long":
                return f"{literal}::numeric"
            return f"({literal})::{'float8' if kind == 'double' else 'text'}" if kind in ("double", "text") else literal
        return self._expand(self.rng.choice(FORMS[kind]), qualifier, depth - is_type)
