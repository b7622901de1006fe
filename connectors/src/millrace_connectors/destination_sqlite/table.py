"""SQLite's dialect of a stream's table: columns without a type, in which each value keeps its own."""
from __future__ import annotations

import itertools
import math
import sqlite3
from decimal import Decimal

from ..tables import BOOKKEEPING, RECORD_IDENTITY, Table
from ..values import HALF_PAIR, Number, quoted, readable_json, without_half_pairs

INTEGER_MAX = (1 << 63) - 1
# The negation of Change.is_older_than. The first two parameters of each row are the record's ID and timestamp.
IS_REPLACEABLE = "NOT (_airbyte_extracted_at > ?2 AND are_from_different_shards(_airbyte_raw_id, ?1))"


def number(text: str):
    """The integer or the float that is exactly the number in the text, else the text."""
    digits = text.lower().partition("e")[0].strip("-0.")  # none for zero
    if text[0] == "-" and not digits:
        return str(text)  # only floats have a negative zero, and SQLite does not keep it
    if text.lstrip("-").isdigit():
        return int(text) if len(text) < 19 or len(text) < 21 and abs(int(text)) <= INTEGER_MAX else str(text)
    value = float(text)
    if repr(value) == text:
        return value
    is_in_range = not math.isinf(value) and (value != 0 or not digits)
    return value if is_in_range and Decimal(repr(value)) == Decimal(text) else str(text)


def held(value):
    """The value as SQLite's binding takes it."""
    kind = type(value)
    if kind is Number:
        return number(value)
    if kind is dict or kind is list:
        return readable_json(value)
    return value


class SQLiteTable(Table):
    bookkeeping_types = ("TEXT NOT NULL", "TEXT NOT NULL", "TEXT", "INTEGER NOT NULL")
    nearest = staticmethod(without_half_pairs)
    fold = staticmethod(str.lower)

    def __init__(self, connection: sqlite3.Connection, *stream_and_names):
        self.connection = connection
        super().__init__(*stream_and_names)

    def column_for(self, member: str, values: list, kinds: set) -> str | None:
        return self.column(member, "")

    def encode(self, values: list, type: str, kinds: set) -> tuple:
        if kinds != {str}:
            values = [held(value) for value in values]
        text = "".join([value for value in values if isinstance(value, str)])
        if text.isascii() or not HALF_PAIR.search(text):
            return values, []
        found = [without_half_pairs(value) for value in values]
        return found, [row for row, value in enumerate(values) if found[row] != value]

    def append(self, columns: dict) -> int:
        if self.state.rewrites_duplicates:
            return self.upsert(list(columns), list(zip(*columns.values())))
        return self.connection.executemany(
            f"INSERT INTO {quoted(*self.current)} ({', '.join(map(quoted, columns))})"
            f" VALUES ({', '.join('?' * len(columns))}) ON CONFLICT ({', '.join(RECORD_IDENTITY)}) DO NOTHING",
            zip(*columns.values())).rowcount

    def merge(self, columns: dict, changes: list) -> int:
        table, key = quoted(*self.current), self.key_columns()
        versioned = [*RECORD_IDENTITY, *key]
        matches = self.matches(versioned)
        rows, keys = zip(*columns.values()), list(zip(*(columns[name] for name in versioned)))
        # Earlier releases stored every version of a key that contains a null.
        added = -self.connection.executemany(
            f"DELETE FROM {table} WHERE {matches} AND rowid < (SELECT max(rowid) FROM {table} WHERE {matches})",
            [values for values in keys if None in values]).rowcount
        for is_delete, run in itertools.groupby(zip(changes, keys, rows), lambda item: item[0].is_delete):
            if is_delete:
                added -= self.connection.executemany(f"DELETE FROM {table} WHERE {matches} AND {IS_REPLACEABLE}",
                                                     [values for _, values, _ in run]).rowcount
            else:
                added += self.upsert(list(columns), [row for _, _, row in run])
        return added

    def upsert(self, names: list, rows: list) -> int:
        """Returns the number of new rows. ON CONFLICT would miss a key that contains a null."""
        table, matches, listed = quoted(*self.current), self.matches(names), ", ".join(map(quoted, names))
        values = ", ".join(f"?{number + 1}" for number in range(len(names)))
        added = self.connection.executemany(
            f"INSERT INTO {table} ({listed}) SELECT {values} WHERE NOT EXISTS (SELECT 1 FROM {table} WHERE {matches})",
            rows).rowcount
        if added < len(rows):
            self.connection.executemany(
                f"UPDATE {table} SET ({listed}) = ({values}) WHERE {matches} AND {IS_REPLACEABLE}", rows)
        return added

    def matches(self, parameters: list) -> str:
        return " AND ".join(f"{quoted(name)} IS ?{parameters.index(name) + 1}" for name in self.key_columns())

    def move_matching_rows(self) -> None:
        old, new, names = quoted(*self.target), quoted(*self.next), ", ".join(map(quoted, self.written_columns))
        key = list(map(quoted, self.key_columns()))
        same = " AND ".join(f"{old}.{name} IS {new}.{name}" for name in key)
        self.execute(f"UPDATE {old} SET ({names}) = (SELECT {names} FROM {new} WHERE {same})"
                     f" WHERE rowid IN (SELECT max(rowid) FROM {old} GROUP BY {', '.join(key)})"
                     f" AND EXISTS (SELECT 1 FROM {new} WHERE {same})")
        self.execute(f"DELETE FROM {new} WHERE EXISTS (SELECT 1 FROM {old} WHERE {same})")

    def may_hold(self, name: str, value) -> bool:
        return True

    def execute(self, statement: str) -> int:
        return self.connection.execute(statement).rowcount

    def query(self, statement: str) -> list:
        return self.connection.execute(statement).fetchall()

    def exists(self, table: tuple) -> bool:
        return self.any(f"PRAGMA table_info({quoted(*table)})")

    def likely_written_columns(self) -> dict:
        return {name: "" for _, name, type, _, default, _ in self.query(f"PRAGMA table_info({quoted(*self.target)})")
                if not type and default is None}

    def columns_of(self, table: tuple) -> dict:
        names = [row[1] for row in self.connection.execute(f"PRAGMA table_info({quoted(*table)})")]
        self.refuse_foreign(table, names)
        return {name: "" for name in names if name not in BOOKKEEPING}

    def indexes_of(self, table: tuple) -> list:
        return [row[1] for row in self.connection.execute(f"PRAGMA index_list({quoted(*table)})")]

    def create_key(self, name: str, table: tuple, key: str) -> None:
        self.execute(f"CREATE UNIQUE INDEX {quoted(name)} ON {quoted(*table)} ({key})")

    def type_of_schema(self, schema: dict) -> str | None:
        return "" if "type" in schema else None
