"""PostgreSQL's dialect of a stream's table: typed columns that widen, filled by COPY."""
from __future__ import annotations

import psycopg

from ..protocol import ConfigError
from ..tables import BOOKKEEPING, DELETED_AT, IS_ANOTHER, Table
from ..values import Number, quoted
from . import fields

TYPES = {"string": "text", "integer": "numeric", "number": "numeric", "boolean": "boolean", "object": "jsonb",
         "array": "jsonb"}
OWN_TYPES = set(TYPES.values())
COLUMNS = """
SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute
WHERE attrelid = %s::regclass AND attnum > 0 AND NOT attisdropped AND attgenerated = '' AND attidentity = ''
ORDER BY attnum"""
INDEXES = "SELECT relname FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid WHERE indrelid = %s::regclass"
LACKS_IDENTITY = """
SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE c.oid = %s::regclass AND relreplident <> 'f' AND pg_get_replica_identity_index(c.oid) IS NULL
  AND EXISTS (SELECT FROM pg_publication_tables JOIN pg_publication USING (pubname)
              WHERE schemaname = nspname AND tablename = relname AND (pubupdate OR pubdelete))"""


class PostgresTable(Table):
    # The identifier sorts by bytes: no locale slows its index down.
    bookkeeping_types = ('text COLLATE "C" NOT NULL', "timestamptz NOT NULL", "jsonb", "bigint NOT NULL")
    nearest = staticmethod(fields.nearest)

    def __init__(self, connection: psycopg.Connection, number: int, *stream_and_names):
        self.connection = connection
        self.batch = ("pg_temp", f"_airbyte_batch_{number}")
        self.batch_columns: list = []
        self.expects_new = True
        super().__init__(*stream_and_names)

    def create(self, table: tuple) -> None:
        """Also gives a published table the replica identity that PostgreSQL requires for updates and deletes.

        The key's index cannot be the identity, because its columns are nullable.
        """
        super().create(table)
        if self.connection.execute(LACKS_IDENTITY, [quoted(*table)]).fetchone() is None:
            return
        self.refuse_foreign(table, dict(self.connection.execute(COLUMNS, [quoted(*table)]).fetchall()))
        statement = f"ALTER TABLE {quoted(*table)} REPLICA IDENTITY FULL"
        try:
            self.execute(statement)
        except psycopg.errors.InsufficientPrivilege:
            raise ConfigError(f"the table {quoted(*table)} is in a publication but has no replica identity. Ask its"
                              f" owner to run: {statement}") from None

    def column_for(self, member: str, values: list, kinds: set) -> str | None:
        """The column for these values: made if need be, or given another type, which is jsonb if it has values."""
        wanted = "numeric" if kinds == {str, Number} and fields.fit_numeric(values) else fields.type_of(kinds)
        name = self.column(member, wanted)
        present = self.columns.get(name)
        if present in OWN_TYPES - {wanted, "jsonb"} and not (present == "numeric" and fields.fit_numeric(values)):
            if self.has_values(name):
                self.retype(name, "jsonb", f"to_jsonb({quoted(name)})")
            else:
                # A key's column is made before its first value, as text if the schema does not know better.
                self.retype(name, wanted, f"{quoted(name)}::text::{wanted}")
        return name

    def has_values(self, name: str) -> bool:
        return any(self.any(f"SELECT FROM {quoted(*table)} WHERE {quoted(name)} IS NOT NULL LIMIT 1")
                   for table in self.tables)

    def retype(self, name: str, type: str, expression: str) -> None:
        try:
            self.alter(f"ALTER COLUMN {quoted(name)} TYPE {type} USING {expression}")
        except psycopg.errors.FeatureNotSupported as error:
            raise ConfigError(
                f"the column {quoted(name)} of {quoted(*self.target)} must change from {self.columns[name]} to {type}"
                f" to store a new value, but {error.diag.message_detail or error.diag.message_primary}. Drop the"
                " dependent object, restart the connector, and then create the object again") from error
        self.columns[name] = type

    def free_types(self) -> None:
        """Makes text of columns to which someone gave another type than this destination does."""
        for name, type in self.columns.items():
            if type not in OWN_TYPES:
                self.retype(name, "text", f"{quoted(name)}::text")

    def encode(self, values: list, type: str, kinds: set) -> tuple:
        return fields.encode(values, type, kinds)

    def store(self, columns: dict, count: int) -> None:
        """By COPY alone as long as it is likely that all rows are new."""
        for name in BOOKKEEPING:
            columns[name] = fields.escape(columns[name])
        deletes = DELETED_AT in columns and bool(self.stream.key)
        if self.expects_new and not deletes:
            try:
                with self.connection.transaction():
                    return self.copy(self.current, columns)
            except psycopg.errors.UniqueViolation:
                pass
        self.clear_batch()
        self.copy(self.batch, columns)
        added = self.merge(deletes)
        self.expects_new = not self.stream.key and added == count

    def copy(self, table: tuple, columns: dict) -> None:
        text = "\n".join(map("\t".join, zip(*columns.values()))) + "\n"
        target = f"{quoted(*table)} ({', '.join(map(quoted, columns))})"
        with self.connection.cursor() as cursor:
            with cursor.copy(f"COPY {target} FROM STDIN") as copy:
                copy.write(text.encode())

    def clear_batch(self) -> None:
        """The temporary table is empty at the begin of each transaction; it must have the columns of the other."""
        if self.batch_columns != list(self.columns.items()):
            self.execute(f"DROP TABLE IF EXISTS {quoted(*self.batch)}")
            names = ", ".join([*BOOKKEEPING, *map(quoted, self.columns)])
            self.execute(f"CREATE TEMPORARY TABLE {quoted(*self.batch)} ON COMMIT DELETE ROWS"
                         f" AS SELECT {names} FROM {quoted(*self.current)} WITH NO DATA")
            self.batch_columns = list(self.columns.items())

    def merge(self, deletes: bool) -> int:
        """From the temporary table to the stream's. Of rows with the same key the last one counts."""
        table, batch, key = quoted(*self.current), quoted(*self.batch), ", ".join(map(quoted, self.key_columns()))
        names = [*BOOKKEEPING, *map(quoted, self.columns)]
        prefix = f"WITH latest AS (SELECT DISTINCT ON ({key}) * FROM {batch} ORDER BY {key}, ctid DESC) "
        action = "UPDATE SET " + ", ".join(f"{name} = excluded.{name}" for name in names)
        condition = ""
        if not self.stream.key:
            action += f" WHERE {IS_ANOTHER}"
        if deletes:
            same = " AND ".join(f"old.{quoted(name)} = latest.{quoted(name)}" for name in self.key_columns())
            prefix = (f"{prefix.rstrip()}, gone AS (DELETE FROM {table} old USING latest"
                      f" WHERE latest.{DELETED_AT} IS NOT NULL AND {same}) ")
            condition = f" WHERE {DELETED_AT} IS NULL"
        columns = ", ".join(names)
        return self.connection.execute(
            f"{prefix}INSERT INTO {table} AS old ({columns}) SELECT {columns} FROM latest{condition}"
            f" ON CONFLICT ({key}) DO {action}").rowcount

    def execute(self, statement: str) -> None:
        self.connection.execute(statement)

    def any(self, query: str) -> bool:
        return self.connection.execute(query).fetchone() is not None

    def columns_of(self, table: tuple) -> dict:
        columns = dict(self.connection.execute(COLUMNS, [quoted(*table)]).fetchall())
        self.refuse_foreign(table, columns)
        return {name: type for name, type in columns.items() if name not in BOOKKEEPING}

    def indexes_of(self, table: tuple) -> list:
        return [name for name, in self.connection.execute(INDEXES, [quoted(*table)])]

    def create_key(self, name: str, table: tuple, key: str) -> None:
        # Before version 15 a null in a key equals nothing.
        nulls = "NULLS NOT DISTINCT" if self.connection.info.server_version >= 150000 else ""
        self.execute(f"CREATE UNIQUE INDEX {quoted(name)} ON {quoted(*table)} ({key}) {nulls}")

    def type_of_schema(self, schema: dict) -> str | None:
        names = schema.get("type", [])
        types = {TYPES.get(name) for name in ([names] if isinstance(names, str) else names) if name != "null"}
        return types.pop() if len(types) == 1 else None
