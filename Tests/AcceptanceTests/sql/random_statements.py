"""Generates nested SELECT statements whose results do not depend on the order of rows.

Every input and subquery has the columns in COLUMNS, so any of them can replace another. `id` and `ref` are integers,
`v` is a multiple of 0.25 so that sums are exact, `s` is text, and `ok` is a boolean. Each input also has an integer
field that no other input has, which statements use without a qualifier.
"""

import dataclasses
import itertools
import re

COLUMNS = ("id", "ref", "v", "s", "ok")
TABLES = ("a", "b", "c")
STREAMS = ("p", "q")
NAMES = ", ".join(COLUMNS)
NUMERIC_AGGREGATES = (
    "count(*)", "count(*)", "count({0}.v)", "sum({0}.v)", "total({0}.v)", "min({0}.v)", "max({0}.ref)", "count(*) + 1",
    "round(4 * avg({0}.v))", "coalesce(sum({0}.ref), -1)", "count(DISTINCT {0}.s)", "sum(DISTINCT {0}.v)",
    "count(*) FILTER (WHERE {0}.ok)", "max({0}.v) - min({0}.v)")
CONDITIONS = (
    "{0}.v > 0", "{0}.v <> 1", "{0}.s IS NULL", "{0}.ref IS NOT NULL", "{0}.ok", "NOT {0}.ok", "{0}.ok IS NOT TRUE",
    "{0}.ref IN (1, 2, NULL)", "{0}.s LIKE 'x%'", "{0}.id BETWEEN 1 AND 4", "{0}.id <> {0}.ref")
EQUALITIES = (
    "{0}.id = {1}.ref", "{0}.ref = {1}.id", "{1}.ref = {0}.ref", "{0}.id = {1}.id", "{0}.s = {1}.s",
    "{0}.v = {1}.ref", "{0}.ok = {1}.ref", "lower({0}.s) = lower({1}.s)", "{0}.id = {1}.ref + 1",
    "{0}.ref = {1}.ref AND {0}.s = {1}.s")
OTHER_CORRELATIONS = (
    "{0}.v < {1}.v", "{0}.ref = {1}.ref AND {0}.id <> {1}.id", "({0}.id = {1}.ref OR {0}.s > {1}.s)",
    "{0}.ref IS {1}.ref", "coalesce({1}.v, 0) >= {0}.id")
# Each has one feature that a view cannot maintain incrementally. {0} and {1} are sources.
REFRESH_SHAPES = (
    "SELECT id, rank() OVER (PARTITION BY ok ORDER BY v) AS ref, v, s, ok FROM {0} x",
    "SELECT id, ref, sum(v) OVER (PARTITION BY ref ORDER BY id) AS v, s, ok FROM {0} x",
    "SELECT id, ref, v, lag(s) OVER (ORDER BY {names}) AS s, ok FROM {0} x",
    # A constant upper limit on the number would make this incremental, and no condition has one for `v`.
    "SELECT id, ref, row_number() OVER (ORDER BY id, ref, x.v, s, ok) AS v, s, ok FROM {0} x",
    "SELECT {names} FROM {0} x UNION SELECT {names} FROM {1} y UNION ALL SELECT {names} FROM a",
    "SELECT {names} FROM {0} x ORDER BY {names} LIMIT 3 OFFSET 1",
    "WITH RECURSIVE r({names}) AS (SELECT {names} FROM {0} x WHERE x.ok UNION "
    "SELECT y.id, y.ref, r.v, y.s, y.ok FROM r JOIN {1} y ON y.id = r.ref) SELECT * FROM r",
)


def own_field(name):
    return f"only_{name}"


def random_row(rng, name, key):
    """Returns a record's value, in which many fields are null or missing."""
    row = {"id": key, "ref": rng.choice([None, 0, 1, 2, 3]), "v": rng.choice([None, None, -3, 1, 1.0, 2, 0.25, 7.5]),
           "s": rng.choice([None, "x", "X", "xy", "1", ""]), "ok": rng.choice([None, True, True, False])}
    present = {column: value for column, value in row.items() if value is not None or rng.random() < 0.5}
    return present | {own_field(name): rng.randrange(4)}


@dataclasses.dataclass
class Source:
    text: str
    alias: str
    # False if `*` includes more than COLUMNS.
    has_known_columns: bool
    is_left_joined: bool = False

    def __str__(self):
        return f"{self.text} {self.alias}"


class StatementGenerator:
    """Generates one statement with at most `size` nested statements."""

    def __init__(self, rng, size):
        self.rng, self.remaining = rng, size
        self.definitions = {}
        self.numbers = itertools.count()

    def incremental(self):
        sql = f"SELECT * FROM {self.source()}" if self.chance(0.1) else self.query()
        if sql.count("SELECT") == 1 and re.search(r"\b[pq]\b", sql) and (
                re.search(r"\bt\d+(,| (LEFT )?JOIN) ", sql) or not re.search("DISTINCT|count|LIMIT", sql)):
            # To only copy or join the records of a plain stream, a user needs a continuous query or `refresh`.
            return self.incremental()
        if "ORDER BY" not in sql and "* FROM" not in sql and self.chance(0.15):
            sql += " ORDER BY 3 DESC, 1"
        return self.with_definitions(sql)

    def refresh_only(self):
        shape = self.rng.choice(REFRESH_SHAPES)
        sql = shape.format(*(self.source().text for field in ("{0}", "{1}") if field in shape), names=NAMES)
        if sql.startswith("WITH") and self.definitions or self.chance(0.3):
            sql = self.rng.choice([self.projection, self.grouping])(Source(f"({sql})", self.name("t"), True))
        return self.with_definitions(sql)

    def with_definitions(self, sql):
        used = []
        for name, definition in reversed(self.definitions.items()):
            if re.search(rf"\b{name}\b", " ".join([*used, sql])):
                used.insert(0, definition)
        return f"WITH {', '.join(used)} {sql}" if used else sql

    def chance(self, probability):
        return self.rng.random() < probability

    def nests(self, probability):
        if self.remaining == 0 or not self.chance(probability):
            return False
        self.remaining -= 1
        return True

    def name(self, prefix):
        return f"{prefix}{next(self.numbers)}"

    def pick(self, templates, *sources):
        return self.rng.choice(templates).format(*(source.alias for source in sources))

    # Statements

    def query(self):
        if self.nests(0.15):
            operators = self.rng.choice([
                ["UNION ALL"], ["UNION ALL"], ["UNION"], ["UNION ALL", "UNION"], ["EXCEPT"], ["INTERSECT"],
                ["UNION ALL", "EXCEPT"], ["INTERSECT", "UNION"]])
            return self.select() + "".join(f" {operator} {self.select()}" for operator in operators)
        return self.top_list() if self.chance(0.1) else self.select()

    def select(self):
        shapes = [self.projection, self.grouping, self.ranking, self.join_using, self.outer_join]
        return self.rng.choices(shapes, [8, 5, 2, 1, 2])[0](self.source())

    def projection(self, first):
        sources, clauses = self.from_where(first)
        distinct = "DISTINCT " if self.chance(0.2) else ""
        # A common table expression with a list of columns rejects any `*` in a SELECT that reads a stream.
        if all(source.has_known_columns for source in sources) and self.chance(0.3):
            return f"SELECT {distinct}{f'{first.alias}.' if len(sources) > 1 else ''}* {clauses}"
        return f"SELECT {distinct}{self.results(self.value(column, sources) for column in COLUMNS)} {clauses}"

    def grouping(self, first):
        sources, clauses = self.from_where(first)
        source = self.rng.choice(sources)
        terms = self.rng.choice([[], ["ref"], ["ref"], ["id"], ["ref", "s"], ["ok"]])

        def aggregate():
            text = self.pick(NUMERIC_AGGREGATES, self.rng.choice(sources))
            if self.nests(0.08):
                return f"sum({self.scalar(self.rng.choice(sources))})"
            return f"{text} - {self.scalar(None)}" if self.nests(0.1) else text

        results = {"id": "count(*)", "ref": f"min({source.alias}.ref)", "v": aggregate(),
                   "s": f"max({source.alias}.s)", "ok": "count(*) > 1"}
        results |= {term: f"{source.alias}.{term}" for term in terms if self.chance(0.85)}
        sql = f"SELECT {'DISTINCT ' if self.chance(0.1) else ''}{self.results(results.values())} {clauses}"
        if not terms:
            return sql
        sql += " GROUP BY " + ", ".join(f"{source.alias}.{term}" for term in terms)
        if self.nests(0.3):
            inner, key = self.source(), f"{source.alias}.{terms[0]}"
            return sql + " HAVING " + self.rng.choice([
                f"{aggregate()} >= (SELECT {self.pick(NUMERIC_AGGREGATES, inner)} FROM {inner})",
                f"count(*) > (SELECT count(*) FROM {inner} WHERE {inner.alias}.ref = {key})",
                f"{key} NOT IN (SELECT {inner.alias}.id FROM {inner}) OR count(*) > 2",
                f"count(*) IN (SELECT {inner.alias}.ref FROM {inner})"])
        return sql + (f" HAVING {aggregate()} <> 2" if self.chance(0.2) else "")

    def ranking(self, source):
        partition = self.pick(["", "PARTITION BY {0}.ref ", "PARTITION BY {0}.s, {0}.ok "], source)
        columns = self.rng.choice([f"{source.alias}.*", self.results(f"{source.alias}.{name}" for name in COLUMNS)])
        ranked = (f"SELECT {columns}, row_number() OVER ({partition}ORDER BY {self.total_order(source)}) AS rn "
                  f"FROM {source}{self.where([source])}")
        limit = self.rng.choice(["rn <= 1", "rn <= 2", "rn <= 3 AND v > 0", "rn = 1", "rn < 3"])
        return f"SELECT {self.rng.choice(['id', 'rn AS id'])}, ref, v, s, ok FROM ({ranked}) WHERE {limit}"

    def top_list(self):
        source = self.source()
        results = self.results(f"{source.alias}.{name}" if self.chance(0.8) else "NULL" for name in COLUMNS)
        return (f"SELECT {results} FROM {source}{self.where([source])} "
                f"ORDER BY {self.total_order(source)} LIMIT {self.rng.randint(1, 4)}")

    def outer_join(self, left):
        right = self.partner([left])
        results = (f"{self.rng.choice([left, right]).alias}.{name}" for name in COLUMNS)
        condition = self.pick(["{0}.id = {1}.ref", "{0}.ref = {1}.ref", "{0}.s = {1}.s AND {0}.v < {1}.v"], left, right)
        kind = self.rng.choice(["RIGHT", "FULL"])
        return f"SELECT {self.results(results)} FROM {left} {kind} JOIN {right} ON {condition}"

    def join_using(self, left):
        right, shared = self.partner([left]), self.rng.choice([["id"], ["ref"], ["ref", "s"]])
        results = (name if name in shared else f"{self.rng.choice([left, right]).alias}.{name}" for name in COLUMNS)
        return (f"SELECT {self.results(results)} FROM {left} {self.rng.choice(['JOIN', 'LEFT JOIN'])} {right} "
                f"USING ({', '.join(shared)})")

    # Clauses

    def results(self, expressions):
        return ", ".join(
            text if text.endswith(f".{name}") and text.count(".") == 1 and " " not in text else f"{text} AS {name}"
            for text, name in zip(expressions, COLUMNS, strict=True))

    def total_order(self, source):
        """Only rows that are equal in all columns tie."""
        return ", ".join(f"{source.alias}.{name}{self.rng.choice(['', '', ' DESC', ' NULLS LAST'])}"
                         for name in self.rng.sample(COLUMNS, len(COLUMNS)))

    def source(self):
        alias = self.name("t")
        if self.definitions and self.chance(0.4):
            return Source(self.rng.choice(list(self.definitions)), alias, True)
        if not self.nests(0.5):
            return Source(self.rng.choice(TABLES * 2 + STREAMS), alias, False)
        if self.chance(0.15):
            inner = self.source()
            return Source(f"(SELECT * FROM {inner}{self.where([inner])})", alias, inner.has_known_columns)
        sql, name = self.query(), self.name("w")
        if self.chance(0.5):
            return Source(f"({sql})", alias, True)
        if self.chance(0.3):
            # The column list exchanges the two integer columns.
            return Source(f"(WITH {name}(ref, id, v, s, ok) AS ({sql}) SELECT {NAMES} FROM {name})", alias, True)
        self.definitions[name] = f"{name}{self.rng.choice(['', f'({NAMES})'])} AS ({sql})"
        return Source(name, alias, True)

    def partner(self, sources):
        """Returns a source to join, which is not a second plain stream."""
        source = self.source()
        if source.text in STREAMS and any(other.text in STREAMS for other in sources):
            source.text = self.rng.choice(TABLES)
        return source

    def from_where(self, first):
        sources, text, conditions = [first], f"FROM {first}", []
        while len(sources) < 3 and self.chance(0.3):
            source = self.partner(sources)
            condition = self.pick(EQUALITIES, source, self.rng.choice(sources))
            if self.chance(0.25):
                text += f", {source}"
                conditions.append(condition)
            else:
                extra = f" AND {self.pick(CONDITIONS, source)}" if self.chance(0.2) else ""
                source.is_left_joined = self.chance(0.5)
                text += f" {'LEFT JOIN' if source.is_left_joined else 'JOIN'} {source} ON {condition}{extra}"
            sources.append(source)
        return sources, text + self.where(sources, conditions)

    def where(self, sources, conditions=()):
        conditions = [*conditions, *([self.condition(sources)] if self.chance(0.6) else [])]
        self.rng.shuffle(conditions)
        return f" WHERE {' AND '.join(conditions)}" if conditions else ""

    # Expressions

    def value(self, column, sources):
        source = self.rng.choice(sources)
        field = f"{source.alias}.{column}"
        if column == "ok" and self.chance(0.3):
            return self.condition(sources)
        if column == "v" and self.nests(0.25):
            return self.scalar(source)
        if column == "ref" and source.text in TABLES + STREAMS and self.chance(0.2):
            others = [other.text for other in sources if other is not source and not other.has_known_columns]
            return own_field(source.text) if set(others) <= set(TABLES + STREAMS) - {source.text} else field
        if self.chance(0.07):
            return f"CASE WHEN {self.condition(sources)} THEN {field} END"
        return field

    def condition(self, sources):
        outer = self.rng.choice(sources)
        if not self.nests(0.6):
            return self.pick(CONDITIONS, outer)
        negation, kind = self.rng.choice(["", "NOT "]), self.rng.randrange(6)
        if kind == 5:
            text = self.threshold(outer)
        elif kind == 0:
            text = f"{outer.alias}.v {self.rng.choice(['<', '>=', '=', 'IS NOT'])} {self.scalar(outer)}"
        elif kind <= 2:
            inner, clauses = self.subquery(outer if self.chance(0.9) else None)
            text = f"{negation}EXISTS (SELECT {self.rng.choice(['1', '*'])} {clauses})"
        else:
            inner, clauses = self.subquery(outer if self.chance(0.3) else None)
            left, right = self.rng.choice([("ref", "ref"), ("id", "ref"), ("ref", "id"), ("s", "s"), ("v", "ok")])
            qualifier = self.rng.choice([f"{inner.alias}.", ""]) if inner.has_known_columns else f"{inner.alias}."
            text = f"{outer.alias}.{left} {negation}IN (SELECT {qualifier}{right} {clauses})"
        if self.chance(0.3):
            return f"({text} {self.rng.choice(['OR', 'OR', 'AND'])} {self.condition(sources)})"
        return self.rng.choice(["{}", "{}", "{}", "NOT ({})", "({}) IS NULL"]).format(text)

    def threshold(self, outer):
        """Compares a value with an uncorrelated aggregate, whose changes affect many rows."""
        inner, clauses = self.subquery(None)
        if self.chance(0.25):
            sides = [f"{outer.alias}.s", f"(SELECT {self.pick(['min({}.s)', 'max({}.s)'], inner)} {clauses})"]
        else:
            sides = [self.pick(["{}.v", "{}.ref", "{}.id - 1", "coalesce({}.v, 0)"], outer),
                     f"(SELECT {self.pick(NUMERIC_AGGREGATES, inner)} {clauses}){self.rng.choice(['', ' - 1'])}"]
        self.rng.shuffle(sides)
        return self.rng.choice([" < ", " <= ", " > ", " >= ", " = ", " <> "]).join(sides)

    def scalar(self, outer):
        if outer and self.chance(0.15):
            # A table has at most one row with each `id`.
            alias = self.name("t")
            return f"(SELECT {alias}.v FROM {self.rng.choice(TABLES)} {alias} WHERE {alias}.id = {outer.alias}.ref)"
        inner, clauses = self.subquery(outer if self.chance(0.7) else None)
        if self.chance(0.15):
            return f"(SELECT {inner.alias}.v {clauses} ORDER BY {self.total_order(inner)} LIMIT 1)"
        return f"(SELECT {self.pick(NUMERIC_AGGREGATES, inner)} {clauses})"

    def subquery(self, outer):
        """Returns the source and the clauses of a subquery, which is correlated with `outer` unless that is None."""
        inner = self.source()
        # A correlation other than `=` needs `refresh` if it names several tables, or one that a LEFT JOIN adds.
        is_one_table = outer and outer.text in TABLES + STREAMS and not outer.is_left_joined
        templates = OTHER_CORRELATIONS if is_one_table and self.chance(0.3) else EQUALITIES
        return inner, f"FROM {inner}{self.where([inner], [self.pick(templates, inner, outer)] if outer else [])}"
