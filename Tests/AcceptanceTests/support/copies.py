"""Helpers for tests that compare a destination's table with its input and follow the actions of problems."""

import collections
import contextlib
import sqlite3

import psycopg
import pymysql

from support.monitoring import conforming
from support.polling import until
from support.query_api import append
from support.scripted_source import record
from support.server import PATIENCE

DATABASE_ERRORS = (sqlite3.Error, psycopg.Error, pymysql.Error)
DELETED = {"_ab_cdc_deleted_at": "2026-01-01T00:00:00Z"}
MIRRORED = {"name": "rows", "stream": "items", "sync_mode": "full_refresh", "primary_key": [["id"]], "mirror": True}


class Database:
    """An SQLite, PostgreSQL or MySQL database, and the `config` with which a connector reaches it."""

    def __init__(self, kind, config, connect):
        self.kind, self.config, self.connect = kind, config, connect

    @classmethod
    def sqlite(cls, path):
        return cls("sqlite", {"path": str(path)}, lambda: sqlite3.connect(path, PATIENCE, isolation_level=None))

    @classmethod
    def create(cls, kind, database_server):
        name = database_server.create_database()
        config = {**database_server.config(name), "ssl_mode": "disable"}
        return cls(kind, config, lambda: database_server.connect(name))

    def execute(self, *statements):
        """Returns the rows of the last statement as dictionaries."""
        with contextlib.closing(self.connect()) as connection:
            cursor = connection.cursor()
            for statement in statements:
                cursor.execute(statement)
            names = [column[0] for column in cursor.description or []]
            return [dict(zip(names, row, strict=True)) for row in cursor.fetchall()] if names else []

    def rows(self, table, columns):
        """Returns a multiset of tuples. A missing column counts as null, and an unreadable table gives None."""
        with contextlib.suppress(*DATABASE_ERRORS):
            return collections.Counter(tuple(map(row.get, columns)) for row in self.execute(f"SELECT * FROM {table}"))
        return None


def problems_of(server, *names):
    items = conforming(server.get("/v1/problems").json, "/v1/problems")["items"]
    return [problem for problem in items if problem["resource"]["name"] in names]


def describe(server, name):
    return "\n".join(map(str, [server.connector(name), *problems_of(server, name), *server.log_lines(name)[-10:]]))


def wait_for_problem(server, name, kind, seconds=PATIENCE):
    return until(
        lambda: [problem for problem in problems_of(server, name) if problem["kind"] == kind], seconds=seconds,
        description=lambda: f"{kind} is not listed: {describe(server, name)}")[0]


def wait_for_no_problems(server, name):
    until(lambda: not problems_of(server, name), lambda: describe(server, name))


def perform_action(server, problem):
    for request in problem["action"]["requests"]:
        response = server.request(request["method"], request["path"], request.get("body"))
        assert response.status in (200, 201), (request, response)


def update(server, name, **settings):
    response = server.request("PATCH", f"/v1/connectors/{name}", settings)
    assert response.status == 200, response
    return conforming(response.json, "/v1/connectors/{connector}")


def trim(server, stream, *, force=False):
    """Removes all records of a stream. `force` includes those that a reader has not processed."""
    for shard in server.get(f"/v1/streams/{stream}/shards").json["items"]:
        path = f"/v1/streams/{stream}/shards/{shard['shard']}:trim"
        response = server.request("POST", path + "?force=true" * force, {"before": shard["tail"]})
        assert response.status == 200, response


class Copy:
    """A destination that writes rows with the columns `id` and `n` to the table of its own name."""

    def __init__(self, server, database, name, stream, **settings):
        self.server, self.database, self.name, self.stream = server, database, name, stream
        if "mode" not in settings:
            settings = {"mode": "append_dedup", "primary_key": [["id"]], **settings}
        server.connect(name, f"destination-{database.kind}", database.config, stream=stream, target=name, **settings)

    def rows(self):
        return self.database.rows(self.name, ("id", "n"))

    def expect(self, *rows):
        """Waits until the table has exactly these rows, and the server has saved the position after them."""
        def is_confirmed():
            connector = self.server.connector(self.name)
            return connector["state"] == "completed" or connector["lag"] == "0" and connector["checkpoint"]

        until(lambda: self.rows() == collections.Counter(rows) and is_confirmed(),
              lambda: f"Expected {rows}, found {self.rows()}: {describe(self.server, self.name)}")

    def repair(self, kind):
        perform_action(self.server, wait_for_problem(self.server, self.name, kind))

    @contextlib.contextmanager
    def paused(self):
        self.server.act(self.name, "pause")
        self.server.wait_for(self.name, "paused")
        yield
        self.server.act(self.name, "resume")


def put(server, *pairs):
    append(server, "items", [{"id": key, "n": n} for key, n in pairs], key="id")


def delete(server, key):
    assert server.append("items", None, {"Record-Key": str(key)}).status == 200


def crash(server):
    server.kill()
    server.start()


def refresh_of(*keys, code=0):
    return {"lines": [record({"id": key, "n": 1}) for key in keys], "code": code}
