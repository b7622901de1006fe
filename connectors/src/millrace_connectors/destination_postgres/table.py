"""PostgreSQL's dialect of a stream's table: typed columns that widen, filled by COPY."""
from __future__ import annotations

import psycopg

from ..destination_keys import SHARD_DIGITS_MAX, Changes
from ..destination_records import Column
from ..destination_types import all_match, declared_type
from ..protocol import ConfigError
from ..tables import BOOKKEEPING, RECORD_IDENTITY, RecordError, Table, type_for_schema
from ..values import Number, quoted
from . import fields

TYPES = {"string": "text", "integer": "numeric", "number": "numeric", "boolean": "boolean", "object": "jsonb",
         "array": "jsonb"}
OWN_TYPES = set(TYPES.values())
COLUMNS = """
SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute
WHERE attrelid = %s::regclass AND attnum > 0 AND NOT attisdropped AND attgenerated = '' AND attidentity = ''
ORDER BY attnum"""
PLAIN_COLUMNS = """
SELECT attname FROM pg_attribute
WHERE attrelid = %s::regclass AND NOT atthasdef AND NOT attnotnull AND col_description(attrelid, attnum) IS NULL"""
NUMBER_TYPES = ("smallint", "integer", "bigint", "numeric", "real", "double precision")
# The negation of Change.is_older_than.
IS_REPLACEABLE = f"""NOT (stored._airbyte_extracted_at > given._airbyte_extracted_at
AND strpos(stored._airbyte_raw_id, '-') - 1 BETWEEN 1 AND {SHARD_DIGITS_MAX}
AND strpos(given._airbyte_raw_id, '-') - 1 BETWEEN 1 AND {SHARD_DIGITS_MAX}
AND split_part(stored._airbyte_raw_id, '-', 1) <> split_part(given._airbyte_raw_id, '-', 1))"""
IS_DELETE = "given._airbyte_generation_id IS NULL"  # how the temporary table marks a delete
# These settings change the text of values, and therefore their hashes.
TEXT_SETTINGS = "SELECT pg_backend_pid(), " + ", ".join(f"current_setting('{name}')" for name in (
    "TimeZone", "IntervalStyle", "extra_float_digits", "bytea_output", "lc_monetary"))
# With the values 'UTC' and 'iso_8601', to_jsonb writes times and intervals as source-postgres does.
SET_STYLE = "SELECT set_config('TimeZone', %s, true), set_config('IntervalStyle', %s, true)"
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
    null = fields.NULL

    def __init__(self, connection: psycopg.Connection, number: int, *stream_and_names):
        self.connection = connection
        self.batch = ("pg_temp", f"_airbyte_batch_{number}")
        self.batch_columns: list | None = None
        self.expects_new = True
        [(pid, *settings)] = self.query(TEXT_SETTINGS)
        self.shares_session = pid != connection.info.backend_pid  # a pooler announces a process ID of its own
        self.hash_format = " ".join([str(connection.info.server_version // 10000), *settings])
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

    def column_for(self, member: str, values: Column, kinds: set) -> str | None:
        """The column for these values: made if need be, or given another type, which is jsonb if it has values."""
        wanted = "numeric" if kinds == {str, Number} and fields.fit_numeric(values) else fields.type_of(kinds)
        name = self.column(member, wanted)
        if name is not None and self.has_user_type(name):
            # Another type for a key column would change which keys are equal.
            if not self.relaxes_types or member in self.stream.key or self.accepts(name, values, kinds):
                return name
            self.free_type(name)
        if self.columns.get(name) in fields.EXACT_TEXTS:
            self.fit_declared_type(name, values, is_key=member in self.stream.key)
        present = self.columns.get(name)
        if present in OWN_TYPES - {wanted, "jsonb"} and not (present == "numeric" and fields.fit_numeric(values)):
            if self.has_values(name):
                self.retype(name, "jsonb", f"to_jsonb({quoted(name)})")
            else:
                # A key's column is made before its first value, as text if the schema does not know better.
                self.retype(name, wanted, f"{quoted(name)}::text::{wanted}")
        return name

    def fit_declared_type(self, name: str, values: Column, is_key: bool) -> None:
        """Changes a time, interval or UUID column to text unless it holds all values exactly.

        Raises RecordError for a key column that has values, because their text may differ from that of later records.
        """
        present = self.columns[name]
        if all_match(fields.EXACT_TEXTS[present], values) and (
                not self.relaxes_types or self.accepts(name, values, values.kinds)):
            return
        if is_key and self.has_values(name):
            raise RecordError(f"the key column {quoted(name)} has the type {present}, which cannot hold its value. To"
                              " store such keys, change the column to text and replace the table's rows")
        self.retype(name, "text", f"to_jsonb({quoted(name)}) #>> '{{}}'", uses_source_style=True)

    def has_values(self, name: str) -> bool:
        return any(self.any(f"SELECT 1 FROM {quoted(*table)} WHERE {quoted(name)} IS NOT NULL LIMIT 1")
                   for table in self.tables)

    def retype(self, name: str, type: str, expression: str, uses_source_style: bool = False) -> None:
        self.verify_values()  # the checksum starts again with the new type
        [style] = self.query("SELECT current_setting('TimeZone'), current_setting('IntervalStyle')")
        if uses_source_style:
            self.connection.execute(SET_STYLE, ["UTC", "iso_8601"])
        try:
            self.alter(f"ALTER COLUMN {quoted(name)} TYPE {type} USING {expression}")
        except psycopg.errors.FeatureNotSupported as error:
            raise ConfigError(
                f"the column {quoted(name)} of {quoted(*self.target)} must change from {self.columns[name]} to {type}"
                f" to store a new value, but {error.diag.message_detail or error.diag.message_primary}. Drop the"
                " dependent object, restart the connector, and then create the object again") from error
        self.connection.execute(SET_STYLE, style)
        self.columns[name] = self.state.columns[name] = type

    def convert(self, table: tuple, name: str, old_type: str, new_type: str) -> None:
        value = f"to_jsonb({quoted(name)})" if new_type == "jsonb" else f"{quoted(name)}::text::{new_type}"
        self.execute(f"ALTER TABLE {quoted(*table)} ALTER COLUMN {quoted(name)} TYPE {new_type} USING {value}")

    def has_user_type(self, name: str) -> bool:
        return self.columns[name] != self.state.columns[name]

    def accepts(self, name: str, values: Column, kinds: set) -> bool:
        """Whether the column's type can parse all values."""
        try:
            with self.connection.transaction(force_rollback=True):
                self.execute(f"CREATE TEMPORARY TABLE _airbyte_probe (value {self.columns[name]})")
                self.copy(("pg_temp", "_airbyte_probe"), {"value": self.encode(values, self.columns[name], kinds)[0]})
        except psycopg.DataError:
            return False
        return True

    def free_type(self, name: str) -> None:
        """Changes a column from the user's type to the closest type that this destination uses."""
        present = self.columns[name]
        was_numeric = present.partition("(")[0] in NUMBER_TYPES and self.state.columns[name] != "text"
        type = "numeric" if was_numeric and not present.endswith("]") else present if present in OWN_TYPES else "text"
        self.retype(name, type, f"{quoted(name)}::text::{type}")

    def may_hold(self, name: str, value) -> bool:
        present = self.columns[name]
        return (value is None or self.has_user_type(name) or present in ("jsonb", fields.type_of({type(value)}))
                or present == "numeric" and fields.fit_numeric([value])
                or present in fields.EXACT_TEXTS and all_match(fields.EXACT_TEXTS[present], Column([value])))

    def can_parse(self, name: str, value: object) -> bool:
        return value is None or name not in self.columns or self.accepts(name, Column([value]), {type(value)})

    def encode(self, values: Column, type: str, kinds: set) -> tuple:
        return fields.encode(values, type, kinds)

    def append(self, columns: dict) -> int:
        if (added := self.stage_and_insert(columns)) is not None:
            return added
        if self.state.rewrites_duplicates:
            added = self.merge_staged(has_deletes=False, may_repeat_keys=True)
        else:
            added = self.write(f"{self.insert_staged()} ON CONFLICT ({', '.join(RECORD_IDENTITY)}) DO NOTHING")
        self.expects_new = added == len(columns["_airbyte_raw_id"])
        return added

    def merge(self, columns: dict, changes: Changes) -> int:
        if has_deletes := any(changes.deletes):
            generation = str(self.stream.generation)
            columns["_airbyte_generation_id"] = [None if is_delete else generation for is_delete in changes.deletes]
        if has_deletes or any(fields.NULL in columns[name] for name in self.key_columns()):
            self.expects_new = False
        # Keys that differ as JSON can be equal in the user's type, in a declared type, or after `nearest`.
        may_repeat_keys = any(columns["_airbyte_meta"]) or any(
            self.has_user_type(name) or self.columns[name] in fields.EXACT_TEXTS for name in self.key_columns())
        added = self.stage_and_insert(columns)
        return self.merge_staged(has_deletes, may_repeat_keys) if added is None else added

    def stage_and_insert(self, columns: dict) -> int | None:
        """Fills the temporary table. If all of its rows are new, inserts them and returns their number."""
        for name in BOOKKEEPING:
            columns[name] = fields.escape(columns[name])
        self.clear_batch()
        self.copy(self.batch, columns)
        if self.expects_new:
            try:
                with self.connection.transaction():
                    return self.write(self.insert_staged())
            except psycopg.errors.UniqueViolation:
                self.expects_new = False
        return None

    def insert_staged(self) -> str:
        table, names = quoted(*self.current), ", ".join(map(quoted, self.written_columns))
        return f"INSERT INTO {table} AS stored ({names}) SELECT {names} FROM {quoted(*self.batch)} given"

    def write(self, statement: str, sign: int = 1) -> int:
        """Returns the number of rows that the statement affects, and adds their hashes to the checksum with `sign`."""
        [(count, total)] = self.query(f"WITH written AS ({statement} RETURNING {self.row_hash()} AS hash)"
                                      " SELECT count(*), coalesce(sum(hash), 0) FROM written")
        self.checksum.add(sign * int(total))
        return count

    def row_hash(self) -> str:
        """The hash of the row `stored`. In the text of a row, a null is empty and a value's commas are quoted."""
        values = ", ".join(f"stored.{quoted(name)}" for name in self.checksum.columns)
        # Trimming bytes is much faster than trimming characters, and SQL_ASCII prevents any conversion.
        trimmed = f"btrim(convert_to(ROW({values})::text, 'SQL_ASCII'), ',)')"
        return f"hashtext(convert_from({trimmed}, 'SQL_ASCII'))" if values else "0"

    def hash_all_rows(self) -> int:
        return int(self.query(f"SELECT coalesce(sum({self.row_hash()}), 0) FROM {quoted(*self.current)} stored")[0][0])

    @property
    def is_replaceable(self) -> str:
        return IS_REPLACEABLE if self.compares_times else "true"

    def copy(self, table: tuple, columns: dict) -> int:
        text = "\n".join(map("\t".join, zip(*columns.values()))) + "\n"
        target = f"{quoted(*table)} ({', '.join(map(quoted, columns))})"
        with self.connection.cursor() as cursor:
            with cursor.copy(f"COPY {target} FROM STDIN") as copy:
                copy.write(text.encode())
            return cursor.rowcount

    def clear_batch(self) -> None:
        """The temporary table is empty at the begin of each transaction; it must have the columns of the other."""
        if self.shares_session or self.batch_columns != list(self.columns.items()):
            self.execute(f"DROP TABLE IF EXISTS {quoted(*self.batch)}")
            names = ", ".join([*BOOKKEEPING, *map(quoted, self.columns)])
            self.execute(f"CREATE TEMPORARY TABLE {quoted(*self.batch)} ON COMMIT"
                         f" {'DROP' if self.shares_session else 'DELETE ROWS'}"
                         f" AS SELECT {names} FROM {quoted(*self.current)} WITH NO DATA")
            self.batch_columns = list(self.columns.items())

    def merge_staged(self, has_deletes: bool, may_repeat_keys: bool) -> int:
        """From the temporary table to the stream's. Of rows with the same key the last one counts."""
        table, batch, key = quoted(*self.current), quoted(*self.batch), ", ".join(map(quoted, self.key_columns()))
        if may_repeat_keys:
            self.execute(f"DELETE FROM {batch} WHERE ctid = ANY (ARRAY(SELECT ctid FROM (SELECT ctid, row_number() OVER"
                         f" (PARTITION BY {key} ORDER BY ctid DESC) AS place FROM {batch}) ranked WHERE place > 1))")
        self.execute(f"ANALYZE {batch} ({key}, _airbyte_generation_id)")
        added = 0
        for selected, same, has_nulls in self.key_conditions(self.batch):
            if has_nulls:
                # Statistics may not show these nulls yet, and a nested loop without an index takes quadratic time.
                self.execute(f"CREATE INDEX IF NOT EXISTS {quoted(self.batch[-1] + '_key')} ON {batch} ({key})")
            matches = f"{selected} AND {same} AND {self.is_replaceable} AND {IS_DELETE}"
            if has_deletes:
                added -= self.write(f"DELETE FROM {table} stored USING {batch} given WHERE {matches}", sign=-1)
            added += self.upsert(f"{selected} AND NOT {IS_DELETE}", same, has_nulls)
        return added

    def upsert(self, selected: str, same: str, has_nulls: bool) -> int:
        """Writes the selected rows of the temporary table, and returns how many are new."""
        table, names = quoted(*self.current), list(map(quoted, self.written_columns))
        insert = f"{self.insert_staged()} WHERE {selected}"
        # Unlike NOT EXISTS, a scalar subquery is not planned as a join that reads the whole table for each batch.
        replaced_hash = (f"(SELECT CASE WHEN {self.is_replaceable} THEN {self.row_hash()} ELSE 0 END"
                         f" FROM {table} stored WHERE {same})")
        [(added, total)] = self.query(
            f"SELECT count(*) - count(hash), coalesce(sum(hash), 0) FROM (SELECT {replaced_hash} AS hash"
            f" FROM {quoted(*self.batch)} given WHERE {selected} OFFSET 0) replaced")
        self.checksum.add(-int(total))
        if has_nulls and self.connection.info.server_version < 150000:  # nulls never conflict
            matches = f"{selected} AND {same} AND {self.is_replaceable}"
            self.write(self.update_statement(self.current, self.batch, matches))
            return self.write(f"{insert} AND {replaced_hash} IS NULL")
        self.write(f"{insert} ON CONFLICT ({', '.join(map(quoted, self.key_columns()))}) DO UPDATE SET"
                   f" {', '.join(f'{name} = excluded.{name}' for name in names)}"
                   f" WHERE {self.is_replaceable.replace('given.', 'excluded.')}")
        return added

    def key_conditions(self, source: tuple):
        """For each pattern of nulls in the keys of `source`, yields the conditions that select and that join its rows.

        The third value says whether the pattern has a null. IS NOT DISTINCT FROM cannot use an index.
        """
        key = list(map(quoted, self.key_columns()))
        tests = ", ".join(f"{name} IS NULL" for name in key)
        for nulls in self.query(f"SELECT DISTINCT {tests} FROM {quoted(*source)}"):
            pattern = list(zip(key, nulls))
            yield (" AND ".join(f"given.{name} IS {'NULL' if is_null else 'NOT NULL'}" for name, is_null in pattern),
                   " AND ".join(f"stored.{name} " + ("IS NULL" if is_null else f"= given.{name}")
                                for name, is_null in pattern), any(nulls))

    def update_statement(self, table: tuple, source: tuple, condition: str) -> str:
        values = ", ".join(f"{name} = given.{name}" for name in map(quoted, self.written_columns))
        return f"UPDATE {quoted(*table)} stored SET {values} FROM {quoted(*source)} given WHERE {condition}"

    def move_matching_rows(self) -> None:
        for selected, same, _ in self.key_conditions(self.next):
            self.execute(self.update_statement(self.target, self.next, f"{selected} AND {same}"))
            self.execute(f"DELETE FROM {quoted(*self.next)} given USING {quoted(*self.target)} stored"
                         f" WHERE {selected} AND {same}")

    def execute(self, statement: str) -> int:
        return self.connection.execute(statement).rowcount

    def query(self, statement: str) -> list:
        cursor = self.connection.execute(statement)
        return [] if cursor.description is None else cursor.fetchall()

    def exists(self, table: tuple) -> bool:
        return self.connection.execute("SELECT to_regclass(%s) IS NOT NULL", [quoted(*table)]).fetchone()[0]

    def likely_written_columns(self) -> dict:
        plain = {name for name, in self.connection.execute(PLAIN_COLUMNS, [quoted(*self.target)])}
        return {name: type for name, type in self.columns.items() if name in plain and type in OWN_TYPES}

    def columns_of(self, table: tuple) -> dict:
        """The lock keeps the result valid until the transaction ends."""
        self.execute(f"LOCK TABLE {quoted(*table)} IN ACCESS SHARE MODE")
        columns = dict(self.connection.execute(COLUMNS, [quoted(*table)]).fetchall())
        self.refuse_foreign(table, columns)
        return {name: type for name, type in columns.items() if name not in BOOKKEEPING}

    def has_key(self, table: tuple) -> bool:
        """Before version 15 the index permits duplicate keys with nulls, which earlier releases stored."""
        if self.state_table.is_new and self.stream.key and self.connection.info.server_version < 150000:
            return False
        return super().has_key(table)

    def indexes_of(self, table: tuple) -> list:
        return [name for name, in self.connection.execute(INDEXES, [quoted(*table)])]

    def create_key(self, name: str, table: tuple, key: str) -> None:
        # Before version 15 a null in a key equals nothing.
        nulls = "NULLS NOT DISTINCT" if self.connection.info.server_version >= 150000 else ""
        self.execute(f"CREATE UNIQUE INDEX {quoted(name)} ON {quoted(*table)} ({key}) {nulls}")

    def type_of_schema(self, schema: dict) -> str | None:
        found = type_for_schema(schema, TYPES)
        return fields.DECLARED_TYPES.get(declared_type(schema), found) if found == "text" else found
