"""Statements, filters and views over a captured database give PostgreSQL's rows or an error, under changes and kills.

SEED repeats the data and the statements of a run. Run pytest with `-rP` to see the errors and their share.
"""

import collections
import datetime
import decimal
import json
import math
import random

from support.connectors import ConnectorServer
from support.polling import until
from support.postgres_workload import write_types
from support.server import LONG, drawn_seed
from typed_statements import SCHEMA, STATEMENTS, TABLES, VIEWS, Generator

ROUNDS = 6 if LONG else 2
STATEMENTS_PER_ROUND = len(STATEMENTS) * (15 if LONG else 3)
FILTERS_PER_ROUND = 150 if LONG else 30
VIEWS_PER_ROUND = len(VIEWS) * (2 if LONG else 1)
MAX_ERROR_SHARE = {"statement": 0.05, "filter": 0.05, "view": 0.2}


def is_equal(column, expected, found):
    """Allows the documented representations: booleans as 1 and 0, times as RFC 3339 text, and quotients as doubles."""
    if expected is None or found is None:
        return expected is found
    if isinstance(expected, datetime.datetime):
        return isinstance(found, str) and in_utc(datetime.datetime.fromisoformat(found)) == in_utc(expected)
    if isinstance(expected, datetime.date):
        return found == expected.isoformat()
    if column == "approximate":
        return math.isclose(expected, found, rel_tol=1e-12, abs_tol=1e-12)
    return expected == (float(found) if isinstance(expected, float) else found)


def with_all_digits(response):
    return json.loads(response.body, parse_float=decimal.Decimal)


def in_utc(time):
    return time.replace(tzinfo=time.tzinfo or datetime.UTC)


def unmatched(columns, expected, found, is_ordered):
    """Returns the rows that only PostgreSQL has, and those that only the server has."""
    missing, extra = [], list(found)
    for row in expected:
        candidates = extra[:1] if is_ordered else extra
        match = next((other for other in candidates if all(
            is_equal(*values) for values in zip(columns, row, other, strict=True))), None)
        if match is None:
            missing.append(row)
        else:
            extra.remove(match)
    return missing, extra


class Comparison:
    """A PostgreSQL database, a server that captures it, and the outcomes of the SQL that both have run."""

    def __init__(self, server, connection, rng):
        self.server, self.connection, self.rng = server, connection, rng
        self.generator, self.marker = Generator(rng), 0
        self.totals, self.errors, self.differences = collections.Counter(), collections.Counter(), []
        connection.execute(f"SET timezone = 'UTC'; {SCHEMA} CREATE TABLE markers (id int PRIMARY KEY)")

    def capture(self, config):
        names = [*TABLES, "markers"]
        for name in names:
            self.server.create(name, {"table": True, "shards": 2 if name == "orders" else 1})
        replication = {"method": "cdc", "slot": config["database"]}
        self.server.connect("shop", "source-postgres", {**config, "follow": True, "replication": replication},
                            streams=[{"name": name, "stream": name} for name in names])

    def change_rows(self, share):
        for table, size in TABLES.items():
            for key in self.rng.sample(range(size), int(size * share)):
                self.connection.execute(self.generator.change(table, key))

    def wait_for_capture(self):
        def has_marker():
            connector = self.server.connector("shop")
            assert connector["state"] != "failed", connector
            if connector["state"] == "backoff":
                self.server.act("shop", "restart")
            return self.marker in self.server.ids("markers")

        # A marker can overtake the records of other streams in its batch, but the next marker cannot.
        for _ in range(2):
            self.marker += 1
            self.connection.execute(f"INSERT INTO markers VALUES ({self.marker})")
            until(has_marker, lambda: self.server.log_lines("shop")[-10:])

    def check_statement(self, sql):
        response = self.server.request("POST", "/v1/sql", {"sql": sql})
        if self._succeeded("statement", sql, response):
            self._compare("statement", sql, with_all_digits(response)["rows"], is_ordered="orders a ORDER BY" in sql)

    def check_filters(self, count):
        """A filter reads the history of a table, so only its results for the current rows are compared."""
        latest = {record["key"]: record for record in self.server.read_all("orders")}
        current = {(record["shard"], record["offset"]) for record in latest.values()
                   if record["value"] and not record["value"]["_ab_cdc_deleted_at"]}
        for _ in range(count):
            select, where = self.generator.filter()
            sql = f"SELECT {select} FROM orders WHERE {where}"
            response = self.server.read("orders", select=select, where=where, limit=10_000)
            if not self._succeeded("filter", sql, response):
                continue
            assert response.json["up_to_date"], sql
            if skipped := response.json.get("skipped"):
                self._count_error("filter", sql, skipped[0])
            else:
                records = with_all_digits(response)["records"]
                self._compare("filter", sql, [list(record["value"].values()) for record in records
                                              if (record["shard"], record["offset"]) in current])

    def create_views(self, prefix):
        """Returns the SQL of the views that the server accepts, by name."""
        views = {}
        for index, sql in enumerate(self.generator.statements(VIEWS, VIEWS_PER_ROUND)):
            if self._succeeded("view", sql, self.server.request("PUT", f"/v1/views/{prefix}-{index}", {"sql": sql})):
                views[f"{prefix}-{index}"] = sql
        return views

    def check_view(self, name, sql):
        response = self.server.get(f"/v1/views/{name}/rows?fresh=true&page_size=1000")
        # A view may report an error for a row, but must not stop.
        assert response.status == 200 or self.server.get(f"/v1/views/{name}").json["state"] != "failed", (sql, response)
        if self._succeeded("view", sql, response):
            self._compare("view", sql, [list(item["value"].values()) for item in with_all_digits(response)["items"]])

    def _succeeded(self, kind, sql, response):
        """Only 422 and, from a view that cannot compute a row, 409 are errors of the SQL. A crash fails the test."""
        if response.status in (200, 201):
            return True
        assert response.status in (409, 422), (sql, response)
        self._count_error(kind, sql, response.json["detail"])
        return False

    def _count_error(self, kind, sql, message):
        self.connection.execute(sql)  # An error counts only for valid SQL.
        self.totals[kind] += 1
        self.errors[kind] += 1
        print(f"error in {kind}: {sql}\n  {message}")

    def _compare(self, kind, sql, found, is_ordered=False):
        self.totals[kind] += 1
        cursor = self.connection.execute(sql)
        missing, extra = unmatched([column.name for column in cursor.description], cursor, found, is_ordered)
        if missing or extra:
            self.differences.append(f"{kind}: {sql}\n  only PostgreSQL: {missing[:3]}\n  only Millrace: {extra[:3]}")


def test_every_result_equals_that_of_postgres_or_is_an_error(tmp_path, postgres):
    database = postgres.create_database()
    server = ConnectorServer(tmp_path / "server", kinds=())
    write_types(server.directory / "types")
    with postgres.connect(database) as connection, server:
        comparison = Comparison(server, connection, random.Random(drawn_seed()))
        comparison.change_rows(1)
        comparison.capture(postgres.config(database))
        comparison.wait_for_capture()
        for number in range(ROUNDS):
            views = comparison.create_views(f"round-{number}")
            comparison.change_rows(0.4)
            if number % 2:
                server.kill()
                server.start()
            comparison.change_rows(0.4)
            comparison.wait_for_capture()
            for name, sql in views.items():
                comparison.check_view(name, sql)
                assert server.request("DELETE", f"/v1/views/{name}").status == 204
            for sql in comparison.generator.statements(STATEMENTS, STATEMENTS_PER_ROUND):
                comparison.check_statement(sql)
            comparison.check_filters(FILTERS_PER_ROUND)
        # The PostgreSQL server is shared, and deleting the connector releases its replication slot.
        server.disconnect("shop")
    shares = {kind: comparison.errors[kind] / total for kind, total in comparison.totals.items()}
    for kind, share in shares.items():
        print(f"{kind}s: {comparison.errors[kind]} errors in {comparison.totals[kind]} ({share:.1%})")
    assert not comparison.differences, "\n".join(comparison.differences)
    assert all(share <= MAX_ERROR_SHARE[kind] for kind, share in shares.items()), shares
