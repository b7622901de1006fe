"""All 22 TPC-H queries give PostgreSQL's rows over a captured database, ad hoc and as incremental views."""

import datetime
import decimal
import random

import pytest

from support.connectors import ConnectorServer
from support.polling import until
from support.postgres_workload import write_types
from support.query_api import rows
from tpch import COLUMNS, KEYS, QUERIES, QUOTIENTS, SIZES, random_row

# With this seed, every query has a result in every round, and the changes affect it.
SEED = 3
ROUNDS = 3


def write_row(connection, table, row):
    placeholders = ", ".join(f"%({column})s" for column in row)
    assignments = ", ".join(f"{column} = excluded.{column}" for column in row)
    connection.execute(f"""INSERT INTO {table} ({", ".join(row)}) VALUES ({placeholders})
                           ON CONFLICT ({", ".join(KEYS[table])}) DO UPDATE SET {assignments}""", row)


def create_tables(connection, rng):
    connection.execute("CREATE TABLE markers (id integer PRIMARY KEY)")
    for table, size in SIZES.items():
        connection.execute(f"CREATE TABLE {table} ({COLUMNS[table]}, PRIMARY KEY ({', '.join(KEYS[table])}))")
        for key in range(size):
            write_row(connection, table, random_row(rng, table, key))


def change_rows(connection, rng):
    """Updates or deletes a fifth of each table's rows. An update restores a row that an earlier round has deleted."""
    for table, size in SIZES.items():
        for key in rng.sample(range(size), size // 5):
            if rng.random() < 0.75:
                write_row(connection, table, random_row(rng, table, key))
            else:
                condition = " AND ".join(f"{column} = %({column})s" for column in KEYS[table])
                connection.execute(f"DELETE FROM {table} WHERE {condition}", random_row(random.Random(0), table, key))


def capture(server, config):
    names = [*SIZES, "markers"]
    for name in names:
        server.create(name, {"table": True})
    replication = {"method": "cdc", "slot": config["database"]}
    server.connect("tpch", "source-postgres", {**config, "follow": True, "replication": replication},
                   streams=[{"name": name, "stream": name} for name in names])


def wait_for_capture(server, connection):
    # A marker can overtake the records of other streams in its batch, but the next marker cannot.
    for _ in range(2):
        (marker,) = connection.execute("INSERT INTO markers SELECT count(*) FROM markers RETURNING id").fetchone()
        until(lambda: server.ids("markers"), lambda: server.log_lines("tpch")[-10:],
              accept=lambda ids, marker=marker: marker in ids)


def as_json(column, value):
    """Returns what the server must give for a value of PostgreSQL. Only quotients may differ in their last digits."""
    if isinstance(value, datetime.date):
        return value.isoformat()
    if isinstance(value, decimal.Decimal):
        return pytest.approx(float(value), rel=1e-12) if column in QUOTIENTS else float(value)
    return value


def postgres_rows(connection, sql):
    cursor = connection.execute(sql)
    names = [column.name for column in cursor.description]
    return [[as_json(name, value) for name, value in zip(names, row, strict=True)] for row in cursor]


def check_query(server, number, expected):
    response = server.request("POST", "/v1/sql", {"sql": QUERIES[number]})
    assert response.status == 200, (number, response)
    assert response.json["rows"] == expected, f"query {number}"


def check_view(server, number, expected):
    """A view serves its rows in the order of their keys. No query has duplicate rows, so membership is sufficient."""
    found = [list(row.values()) for row in rows(server, f"q{number}").values()]
    assert len(found) == len(expected), (number, found, expected)
    for row in expected:
        assert row in found, f"view {number}"


def test_tpch_queries_and_views_equal_postgres_after_updates_and_deletes(tmp_path, postgres):
    database, rng = postgres.create_database(), random.Random(SEED)
    server, results = ConnectorServer(tmp_path / "server", kinds=()), {number: [] for number in QUERIES}
    write_types(server.directory / "types")
    with postgres.connect(database) as connection, server:
        create_tables(connection, rng)
        capture(server, postgres.config(database))
        wait_for_capture(server, connection)
        for number, sql in QUERIES.items():
            response = server.request("PUT", f"/v1/views/q{number}", {"sql": sql})
            assert response.status == 201, (number, response)
        for index in range(ROUNDS):
            if index > 0:
                change_rows(connection, rng)
                wait_for_capture(server, connection)
            for number, sql in QUERIES.items():
                expected = postgres_rows(connection, sql)
                assert expected and None not in expected[0], f"query {number} has no result to compare"
                check_query(server, number, expected)
                check_view(server, number, expected)
                results[number].append(repr(expected))
        for number in QUERIES:
            assert len(set(results[number])) > 1, f"the changes do not affect query {number}"
            status = server.get(f"/v1/views/q{number}").json
            assert (status["incremental"], status["records_rejected"]) == (True, "0"), status
        # The PostgreSQL server is shared, and deleting the connector releases its replication slot.
        server.disconnect("tpch")
