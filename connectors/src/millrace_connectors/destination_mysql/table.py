"""Implements a stream's table for MySQL, with columns that widen and multi-row INSERT statements.

MySQL's unique indexes treat nulls as distinct, and cannot cover long text. The table's primary key is therefore a
separate column with the canonical text of the stream's key, or of the record's identity.
"""
from __future__ import annotations

import hashlib
import re
import unicodedata
from collections.abc import Iterable, Sequence
from typing import Any

import pymysql

from .. import mysql
from ..destination import Stream
from ..destination_keys import Changes, canonical_number
from ..destination_records import Column
from ..destination_state import chunks, literal, literals
from ..destination_types import declared_type
from ..protocol import ConfigError
from ..tables import BOOKKEEPING, Progress, RecordError, Table, type_for_schema
from ..values import Number, milliseconds_of, quote_in_ascii, quoted, without_half_pairs
from . import fields

Name = tuple[str, ...]
Columns = dict[str, Sequence[Any]]

KEY = "_airbyte_key"
CONVERTED = "_airbyte_converted"
KEY_LENGTH_MAX = 128
STATEMENT_BYTES = 1 << 20
PACKET_OVERHEAD_BYTES = 16
INVALID_IN_NAMES = re.compile(f"[\0\ud800-\udfff\U00010000-\U0010ffff]|\\s\\Z|(?i:^({KEY}|{CONVERTED})\\Z)"
                              "|(?i:^(db_row_id|db_trx_id|db_roll_ptr|fts_doc_id)\\Z)")  # InnoDB's own columns
TABLE_OPTIONS = "ENGINE = InnoDB ROW_FORMAT = DYNAMIC CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"
DUPLICATE_KEY = 1062
NO_SUCH_TABLE = 1146
INVALID_VALUE_CODES = {1264, 1265, 1292, 1301, 1366, 1367, 1406, 1411, 1416, 3140}


def fold(name: str) -> str:
    """MySQL compares column names without case, and some versions also without accents."""
    decomposed = unicodedata.normalize("NFD", name)
    return "".join(part for part in decomposed if not unicodedata.combining(part)).casefold()


def stored_key(text: str) -> str:
    """Hashes only long keys. A length prefix sorts integers numerically, so that a load appends to the index."""
    if len(text) + 2 > KEY_LENGTH_MAX:
        return "#" + hashlib.sha256(text.encode()).hexdigest()
    return f"{len(text):02x}{text}"


class MySQLTable(Table):
    nearest = staticmethod(without_half_pairs)
    fold = staticmethod(fold)
    null = fields.NULL
    hash_format = "1"
    invalid_in_names = INVALID_IN_NAMES
    internal_columns = (*BOOKKEEPING, KEY)
    state_definition = f"(name varchar(32) PRIMARY KEY, value longtext NOT NULL) {TABLE_OPTIONS}"

    def __init__(self, connection: mysql.Connection, stream: Stream, progress: Progress, database: str,
                 name: str) -> None:
        self._connection = connection
        self._packet_bytes_max: int = self.query("SELECT @@max_allowed_packet")[0][0]
        self._expects_new = True
        super().__init__(stream, progress, (database,), name)

    # Rows

    def append(self, columns: Columns) -> int:
        identities = zip(columns["_airbyte_extracted_at"], map(quote_in_ascii, columns["_airbyte_raw_id"]))
        rows = self._rows(columns, (moment.removesuffix("+00:00") + record_id for moment, record_id in identities))
        if self._insert_if_all_new(columns, rows):
            return len(rows)
        stored = self._versions(list(rows))
        if self.state.rewrites_duplicates:
            self._insert(columns, rows, list(stored), updates=True)
        self._insert(columns, rows, [key for key in rows if key not in stored])
        self._expects_new = not stored
        return len(rows) - len(stored)

    def merge(self, columns: Columns, changes: Changes) -> int:
        rows = self._rows(columns, changes.keys)
        if not any(changes.deletes) and self._insert_if_all_new(columns, rows):
            return len(rows)
        stored = self._versions(list(rows))
        inserted: list[str] = []
        updated: list[str] = []
        deleted: list[str] = []
        for key, change in zip(rows, changes):
            if key not in stored:
                if not change.is_delete:
                    inserted.append(key)
            elif not (self.compares_times and change.is_older_than(*stored[key])):
                (deleted if change.is_delete else updated).append(key)
        self.checksum.add(-self._hash_rows(deleted))
        for keys in chunks(deleted):
            self.execute(f"DELETE FROM {quoted(*self.current)} WHERE {KEY} IN {literals(keys)}")
        self._insert(columns, rows, updated, updates=True)
        # With ON DUPLICATE KEY UPDATE, a new row that violates a user's unique index would overwrite another row.
        self._insert(columns, rows, inserted)
        self._expects_new = not stored
        return len(inserted) - len(deleted)

    def _rows(self, columns: Columns, keys: Iterable[str]) -> dict[str, str]:
        """Returns each row's comma-separated literals by its stored key, which is also the last literal."""
        stored_keys = list(map(stored_key, keys))
        encoded = {
            **columns,
            "_airbyte_raw_id": fields.strings(columns["_airbyte_raw_id"]),
            "_airbyte_extracted_at": [f"'{text.removesuffix('+00:00')}'" for text in columns["_airbyte_extracted_at"]],
            "_airbyte_meta": fields.strings(columns["_airbyte_meta"]),
            KEY: fields.strings(stored_keys),
        }
        return dict(zip(stored_keys, map(",".join, zip(*encoded.values()))))

    def _versions(self, keys: list[str]) -> dict[str, tuple[str, int]]:
        """Returns the record ID and timestamp of each key that is in the table."""
        select = f"SELECT {KEY}, _airbyte_raw_id, CAST(_airbyte_extracted_at AS CHAR) FROM {quoted(*self.current)}"
        return {key.decode(): (record_id, milliseconds_of(moment)) for chunk in chunks(keys)
                for key, record_id, moment in self.query(f"{select} WHERE {KEY} IN {literals(chunk)}")}

    def _insert_if_all_new(self, columns: Columns, rows: dict[str, str]) -> bool:
        """Saves the lookup of the keys during an initial load."""
        if not self._expects_new:
            return False
        self.execute("SAVEPOINT all_new")
        try:
            self._insert(columns, rows, list(rows))
        except pymysql.IntegrityError as error:
            if mysql.error_code(error) != DUPLICATE_KEY:
                raise
            self.execute("ROLLBACK TO SAVEPOINT all_new")
            return False
        return True

    def _insert(self, columns: Columns, rows_by_key: dict[str, str], keys: list[str], updates: bool = False) -> None:
        if not keys:
            return
        rows = [rows_by_key[key] for key in keys]
        replaced_total = self._hash_rows(keys) if updates else 0
        names = list(map(quoted, columns))
        head = f"INSERT INTO {quoted(*self.current)} ({', '.join(names)}, {KEY}) VALUES ("
        assignments = ", ".join(f"{name} = VALUES({name})" for name in names)
        tail = f") ON DUPLICATE KEY UPDATE {assignments}" if updates else ")"
        step = max(1, len(rows) * STATEMENT_BYTES // sum(map(len, rows)))
        for start in range(0, len(rows), step):
            self._send(head, rows[start:start + step], tail)
        self.checksum.add(self._hash_rows(keys) - replaced_total)

    def hash_all_rows(self) -> int:
        return self._sum_hashes(quoted(*self.current))

    def _hash_rows(self, keys: list[str]) -> int:
        """Sums the hashes of rows that exist. Adjacent keys, as in a load, are read as one range."""
        if not keys or not self.checksum.columns:
            return 0
        table = f"{quoted(*self.current)} FORCE INDEX (PRIMARY)"
        in_range = f"{table} WHERE {KEY} BETWEEN {literal(min(keys))} AND {literal(max(keys))}"
        if not self.any(f"SELECT 1 FROM {in_range} LIMIT 1 OFFSET {len(keys)}"):
            return self._sum_hashes(in_range)
        return sum(self._sum_hashes(f"{table} WHERE {KEY} IN {literals(chunk)}") for chunk in chunks(keys))

    def _sum_hashes(self, rows: str) -> int:
        """Hashes the decimal text of each value's CRC, because the linear differences of CRCs can cancel in a sum."""
        values = (f"CRC32({quoted(name)}) + {index << 32}" for index, name in enumerate(self.checksum.columns))
        row_hash = f"CRC32(CONCAT(CRC32(CONCAT_WS(',', {', '.join(values)}))))"
        return int(self.query(f"SELECT COALESCE(SUM({row_hash}), 0) FROM {rows}")[0][0])

    def _send(self, head: str, rows: list[str], tail: str) -> None:
        statement = head + "),(".join(rows) + tail
        size = len(statement.encode()) + PACKET_OVERHEAD_BYTES
        if size <= self._packet_bytes_max:
            self._execute_exactly(statement)
        elif len(rows) > 1:
            self._send(head, rows[:len(rows) // 2], tail)
            self._send(head, rows[len(rows) // 2:], tail)
        else:
            raise RecordError(f"its row needs {size} bytes, but max_allowed_packet is {self._packet_bytes_max}")

    def _execute_exactly(self, statement: str) -> None:
        """Raises RecordError if a value was changed. Even in strict mode, a rounded decimal is only a note."""
        self.execute(statement)
        for _, code, message in self.query("SHOW WARNINGS"):
            if code in INVALID_VALUE_CODES:
                raise RecordError(f"{message} (MySQL error {code})")

    def move_matching_rows(self) -> None:
        old, new = quoted(*self.target), quoted(*self.next)
        joined = f"{old} JOIN {new} USING ({KEY})"
        names = [quoted(name) for name in self.written_columns if name != KEY]
        self.execute(f"UPDATE {joined} SET {', '.join(f'{old}.{name} = {new}.{name}' for name in names)}")
        self.execute(f"DELETE {new} FROM {joined}")

    # Columns

    def column_for(self, member: str, values: Column, kinds: set[type]) -> str | None:
        wanted = fields.type_of(values, kinds)
        name = self.column(member, wanted)
        assert name is not None, "InnoDB's limit on columns is below COLUMNS_MAX"
        present = self.columns[name]
        if present not in fields.OWN_TYPES:
            self._check_user_type(name, values, wanted, is_key=member in self.stream.key)
            return name
        if fields.fit_temporal(values, present):
            wanted = present
        if (widened := fields.widest(present, wanted)) != present:
            if widened == fields.JSON and not any(self._has_values(table, name) for table in self.tables):
                widened = wanted
            self.verify_values()  # the checksum starts again with the new type
            # After a crash between the two tables, `open_replacement` converts the second one.
            for table in self.tables:
                self.convert(table, name, present, widened)
        self.columns[name] = self.state.columns[name] = widened
        return name

    def _check_user_type(self, name: str, values: Sequence[Any], wanted: str, is_key: bool) -> None:
        """Rejects two conversions that MySQL makes without a warning."""
        column = f"the {self.columns[name]} column {quoted(name)}"
        original = self.state.columns[name] or fields.JSON
        if is_key and original != fields.JSON and fields.widest(original, wanted) == fields.JSON:
            # The keys 7 and "7" would be two rows with the same value.
            raise RecordError(f"its key has another JSON type than the keys in {column}")
        if fields.is_integer_type(self.columns[name]) and wanted != fields.INTEGER and any(
                isinstance(value, str) and "e-" in canonical_number(value) for value in values):
            raise RecordError(f"{column} cannot hold a fraction")

    def _has_values(self, table: Name, name: str) -> bool:
        return self.any(f"SELECT 1 FROM {quoted(*table)} WHERE {quoted(name)} IS NOT NULL LIMIT 1")

    def convert(self, table: Name, name: str, old_type: str, new_type: str) -> None:
        column, alter = quoted(name), f"ALTER TABLE {quoted(*table)}"
        is_json = new_type == fields.JSON
        becomes_text = is_json or new_type == fields.TEXT and old_type in fields.EXACT_TEXTS
        form = "JSON text" if is_json else "text"
        if becomes_text and any(row[4] == name for row in self.query(f"SHOW INDEX FROM {quoted(*table)}")):
            raise RecordError(f"the column {column} must change to {form} to hold its value, but an index uses it")
        if not becomes_text or old_type in fields.NUMBERS or not self._has_values(table, name):
            self.execute(f"{alter} MODIFY {column} {new_type}")
            return
        # The values and the type must change in one step, so the new values are prepared in a second column.
        if any(row[0] == CONVERTED for row in self._definitions(table)):
            self.execute(f"{alter} DROP {CONVERTED}")
        self.execute(f"{alter} ADD {CONVERTED} {new_type} AFTER {column}")
        value = fields.text_expression(column, old_type)
        if is_json:
            value = f"ELT({column} + 1, 'false', 'true')" if old_type == fields.BOOLEAN else f"JSON_QUOTE({value})"
        self._execute_exactly(f"UPDATE {quoted(*table)} SET {CONVERTED} = {value}")
        if self.any(f"SELECT 1 FROM {quoted(*table)} WHERE {CONVERTED} IS NULL AND {column} IS NOT NULL LIMIT 1"):
            raise ConfigError(f"The server cannot convert the column {column} of {quoted(*table)} to {form}."
                              " Filter out the values of other types, and restart the connector.")
        self.execute(f"{alter} DROP {column}, CHANGE {CONVERTED} {column} {new_type}, ALGORITHM = COPY")

    def may_hold(self, name: str, value: Any) -> bool:
        present = self.columns[name]
        if value is None or present not in fields.NUMBERS:
            return True
        return type(value) is Number and fields.type_of_number(canonical_number(value)) != fields.JSON

    def encode(self, values: Column, type: str, kinds: set[Any]) -> tuple[Sequence[str], list[int]]:
        return fields.encode(values, type, kinds)

    def type_of_schema(self, schema: dict[str, Any]) -> str | None:
        found = type_for_schema(schema, fields.SCHEMA_TYPES)
        return fields.DECLARED_TYPES.get(declared_type(schema) or "", found) if found == fields.TEXT else found

    def type_of_column(self, schema: dict[str, Any]) -> str:
        found = super().type_of_column(schema)
        if found != fields.INTEGER or "number" not in schema["type"]:
            return found
        return fields.DECIMALS[min(schema.get("millrace", {}).get("scale", 0), fields.SCALE_MAX)]

    def columns_of(self, table: Name) -> dict[str, str]:
        columns = {}
        for name, column_type, *_, comment in self._definitions(table):
            without_width = re.sub(r"(?<=int)\(\d+\)", "", column_type)
            own_type = f"{without_width} COMMENT {literal(comment)}"
            columns[name] = own_type if own_type in fields.OWN_TYPES else column_type
        self.refuse_foreign(table, columns)
        return {name: found for name, found in columns.items() if name not in (*self.internal_columns, CONVERTED)}

    def _definitions(self, table: Name) -> list[list[Any]]:
        rows = self.query(f"SHOW FULL COLUMNS FROM {quoted(*table)}")
        return [[part.decode(errors="replace") if isinstance(part, bytes) else part for part in row] for row in rows]

    def likely_written_columns(self) -> dict[str, str]:
        return {name: found for name, found in self.columns.items() if found in fields.OWN_TYPES}

    # Tables

    def create(self, table: Name) -> None:
        self.execute(f"CREATE TABLE IF NOT EXISTS {quoted(*table)} (_airbyte_raw_id text NOT NULL,"
                     " _airbyte_extracted_at datetime(3) NOT NULL, _airbyte_meta longtext,"
                     f" _airbyte_generation_id bigint NOT NULL, {KEY} varbinary({KEY_LENGTH_MAX}) PRIMARY KEY)"
                     f" {TABLE_OPTIONS}")

    def exists(self, table: Name) -> bool:
        try:
            self.query(f"SELECT 1 FROM {quoted(*table)} LIMIT 0")
        except pymysql.ProgrammingError as error:
            if mysql.error_code(error) != NO_SUCH_TABLE:
                raise
            return False
        return True

    def has_key(self, table: Name) -> bool:
        return self.state.keys.get(table[-1]) == list(self.stream.key)

    def replace_key(self, table: Name) -> None:
        earlier = self.state.keys.get(table[-1])
        if earlier is not None and self.has_rows(table):
            raise self.wrong_key(f"were written with the primary key ({', '.join(earlier)})" if earlier
                                 else "were written without a primary key")
        self.state.keys[table[-1]] = list(self.stream.key)

    def execute(self, statement: str) -> int:
        with self._connection.cursor() as cursor:
            return int(cursor.execute(statement))

    def query(self, statement: str) -> list[tuple[Any, ...]]:
        return mysql.query(self._connection, statement)
