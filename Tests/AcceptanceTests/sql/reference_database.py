"""Sends the same changes to a server and to plain SQLite, which then computes the rows that a view must have."""

import re

import sqlite_dialect
from support.query_api import append, change


class ReferenceDatabase:
    """`tables` and `streams` map the names of keyed tables and of plain streams to their columns."""

    def __init__(self, server, tables, streams=None):
        self.server, self.tables, self.columns = server, tables, tables | (streams or {})
        self.connection = sqlite_dialect.connect()
        for index, (name, columns) in enumerate(self.columns.items()):
            assert server.request("PUT", f"/v1/streams/{name}", {"shards": 1 + index % 2}).status == 201
            self.connection.execute(f"CREATE TABLE {name}({', '.join(columns)})")

    def close(self):
        self.connection.close()

    def change(self, table, pairs):
        """Sets the row of each integer key, or deletes it if the row is None."""
        for key, row in pairs:
            self.connection.execute(f"DELETE FROM {table} WHERE rowid = ?", [key])
            if row is not None:
                self._insert(table, key, row)
        change(self.server, table, pairs)

    def append(self, stream, rows):
        for row in rows:
            self._insert(stream, None, row)
        append(self.server, stream, rows)

    def rows(self, sql):
        cursor = self.connection.execute(sqlite_dialect.with_nulls_greatest(sql))
        names = [column[0] for column in cursor.description]
        return [dict(zip(names, row, strict=True)) for row in cursor]

    def create_view(self, name, sql, **fields):
        """Creates a view on the server, and returns the response."""
        tables = [table for table in self.tables if re.search(rf"\b{table}\b", sql)]
        return self.server.request(
            "PUT", f"/v1/views/{name}", {"sql": sql, **({"tables": tables} if tables else {}), **fields})

    def _insert(self, name, key, row):
        columns = self.columns[name]
        self.connection.execute(
            f"INSERT INTO {name}(rowid, {', '.join(columns)}) VALUES (?{', ?' * len(columns)})",
            [key, *map(row.get, columns)])
