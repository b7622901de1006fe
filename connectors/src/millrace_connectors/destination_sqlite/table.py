"""SQLite's dialect of a stream's table: columns without a type, in which each value keeps its own."""
from __future__ import annotations

import contextlib
import itertools
import math
import sqlite3
import zlib
from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal

from ..destination_keys import Changes
from ..tables import BOOKKEEPING, RECORD_IDENTITY, Table
from ..values import HALF_PAIR, Number, quoted, readable_json, without_half_pairs

INTEGER_MAX = (1 << 63) - 1
HASH_MODULUS = (1 << 32) - 5
NULL_SUFFIX = ", None)"  # no other value's representation ends with one of these characters
PARAMETERS_MAX = 999  # the limit before SQLite 3.32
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
    hash_format = "1"

    def __init__(self, connection: sqlite3.Connection, *stream_and_names):
        self.connection = connection
        super().__init__(*stream_and_names)
        self.expects_new = not self.has_rows(self.current)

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
        write = self.upsert if self.state.rewrites_duplicates else self.insert_rows
        return self.insert_if_all_new(columns) or self.write_by_key(
            columns, lambda: write(list(columns), zip(*columns.values())))

    def merge(self, columns: dict, changes: Changes) -> int:
        has_null_key = any(None in columns[name] for name in self.key_columns())
        if has_null_key or any(changes.deletes):
            self.expects_new = False
        return self.insert_if_all_new(columns) or self.write_by_key(
            columns, lambda: self.merge_rows(columns, changes, self.upsert_nullable if has_null_key else self.upsert))

    def insert_if_all_new(self, columns: dict) -> int:
        """Inserts all rows or none, and returns their number. This saves the lookup of the keys during a load."""
        if not self.expects_new:
            return 0
        [(last,)] = self.query(f"SELECT coalesce(max(rowid), 0) FROM {quoted(*self.current)}")
        self.execute("SAVEPOINT all_new")
        with contextlib.suppress(sqlite3.IntegrityError):  # an update may not violate the user's constraint
            self.insert_rows(list(columns), zip(*columns.values()))
        added, total = self.tally(f"rowid > {last}")
        if added != len(columns["_airbyte_raw_id"]):
            self.execute("ROLLBACK TO all_new")
            return 0
        self.checksum.add(total)
        return added

    def write_by_key(self, columns: dict, write: Callable[[], None]) -> int:
        """Compares the rows that have the keys of a batch before and after `write`, and returns the rows gained."""
        keys = list(dict.fromkeys(zip(*(columns[name] for name in self.key_columns()))))
        count_before, total_before = self.tally_keys(keys)
        write()
        count, total = self.tally_keys(keys)
        self.checksum.add(total - total_before)
        self.expects_new = not count_before
        return count - count_before

    def tally_keys(self, keys: list) -> tuple[int, int]:
        names, tallies = self.key_columns(), []
        same = " AND ".join(f"stored.{quoted(name)} IS given.column{index}" for index, name in enumerate(names, 1))
        step = PARAMETERS_MAX // len(names)
        for part in (keys[start:start + step] for start in range(0, len(keys), step)):
            values = ",".join([f"({','.join('?' * len(names))})"] * len(part))
            rows = f"SELECT stored.rowid FROM (VALUES {values}) given CROSS JOIN {quoted(*self.current)} stored"
            tallies.append(self.tally(f"rowid IN ({rows} ON {same})", list(itertools.chain.from_iterable(part))))
        return sum(count for count, _ in tallies), sum(total for _, total in tallies)

    def hash_all_rows(self) -> int:
        return self.tally("1")[1]

    def tally(self, condition: str, parameters: Sequence = ()) -> tuple[int, int]:
        """Counts rows and sums their hashes. Each CRC is squared, because linear differences can cancel in a sum."""
        names = ", ".join(map(quoted, self.checksum.columns)) or "1"
        count = total = 0
        self.connection.text_factory = bytes  # another client can store invalid UTF-8
        try:
            rows = self.connection.execute(f"SELECT {names} FROM {quoted(*self.current)} WHERE {condition}", parameters)
            for text in map(repr, rows):
                count += 1
                total += zlib.crc32(text.rstrip(NULL_SUFFIX).encode()) ** 2 % HASH_MODULUS
        finally:
            self.connection.text_factory = str
        return count, total

    @property
    def is_replaceable(self) -> str:
        return IS_REPLACEABLE if self.compares_times else "1"

    def merge_rows(self, columns: dict, changes: Changes, upsert: Callable[[list, list], None]) -> None:
        table, key = quoted(*self.current), self.key_columns()
        versioned = [*RECORD_IDENTITY, *key]
        matches = self.matches(versioned)
        rows, keys = zip(*columns.values()), list(zip(*(columns[name] for name in versioned)))
        # Earlier releases stored every version of a key that contains a null.
        self.connection.executemany(
            f"DELETE FROM {table} WHERE {matches} AND rowid < (SELECT max(rowid) FROM {table} WHERE {matches})",
            [values for values in keys if None in values])
        for is_delete, run in itertools.groupby(zip(changes.deletes, keys, rows), lambda item: item[0]):
            if is_delete:
                self.connection.executemany(f"DELETE FROM {table} WHERE {matches} AND {self.is_replaceable}",
                                            [values for _, values, _ in run])
            else:
                upsert(list(columns), [row for _, _, row in run])

    def insert_rows(self, names: list, rows: Iterable, on_conflict: str = "NOTHING") -> None:
        self.connection.executemany(
            f"INSERT INTO {quoted(*self.current)} ({', '.join(map(quoted, names))})"
            f" VALUES ({', '.join('?' * len(names))})"
            f" ON CONFLICT ({', '.join(map(quoted, self.key_columns()))}) DO {on_conflict}", rows)

    def upsert(self, names: list, rows: Iterable) -> None:
        values = ", ".join(f"{name} = excluded.{name}" for name in map(quoted, names))
        self.insert_rows(names, rows, f"UPDATE SET {values} WHERE {self.is_replaceable}")

    def upsert_nullable(self, names: list, rows: list) -> None:
        """ON CONFLICT would miss a key that contains a null."""
        table, matches, listed = quoted(*self.current), self.matches(names), ", ".join(map(quoted, names))
        values = ", ".join(f"?{number + 1}" for number in range(len(names)))
        added = self.connection.executemany(
            f"INSERT INTO {table} ({listed}) SELECT {values} WHERE NOT EXISTS (SELECT 1 FROM {table} WHERE {matches})",
            rows).rowcount
        if added < len(rows):
            self.connection.executemany(
                f"UPDATE {table} SET ({listed}) = ({values}) WHERE {matches} AND {self.is_replaceable}", rows)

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
