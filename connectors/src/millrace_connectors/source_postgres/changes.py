"""Turns the messages of the log into records."""
from __future__ import annotations

from psycopg import errors, sql

from ..protocol import Output, TransientError
from .pgoutput import UNCHANGED, Begin, Change, Commit, Relation, Truncate, decode
from .progress import Progress
from .snapshot import change_fields, expressions
from .tables import Table
from .values import Types, document, string


class Row:
    """How the rows of one relation, as the log describes it, become records of its stream."""

    def __init__(self, table: Table, relation: Relation, types: Types):
        self.table = table
        self.is_another = relation.oid != table.oid
        self.types = {column.name: types[column.type] for column in relation.columns}
        self.names = [string(name) + ":" for name in self.types]
        self.converters = [type.convert for type in self.types.values()]
        places = {name: place for place, name in enumerate(self.types)}
        self.key = [places[name] for name in table.key if name in places]
        self.lookups: dict[tuple, str] = {}

    def members(self, values: list) -> list:
        """The members of the JSON object; without those that are `UNCHANGED`."""
        return [name + ("null" if value is None else convert(value))
                for name, convert, value in zip(self.names, self.converters, values) if value is not UNCHANGED]

    def key_of(self, values: list) -> list:
        return [values[place] for place in self.key]


class Changes:
    """Sends the records of the streams of `tables`. `connection` looks up what the log leaves out."""

    def __init__(self, connection, tables: list[Table], progress: Progress, output: Output):
        self._connection = connection
        self._types = Types(connection)
        self._tables = {(table.schema, table.name): table for table in tables}
        self._progress = progress
        self._output = output
        self._rows: dict[int, Row | None] = {}
        self._transaction: Begin | None = None
        self.is_in_transaction = False

    def take(self, lsn: int, data: bytes) -> None:
        """Sends what one message of the log, at the place `lsn`, says about the streams."""
        message = decode(data)
        if isinstance(message, Change):
            row = self._rows[message.relation]
            if row and not self._is_seen(row.table):
                if row.is_another:
                    raise TransientError(f"{row.table.title} was replaced; the next run will copy the new table")
                self._change(row, message, lsn)
        elif isinstance(message, Begin):
            self._transaction = message
            self.is_in_transaction = True
        elif isinstance(message, Commit):
            self._progress.lsn = max(self._progress.lsn, message.end_lsn)
            self.is_in_transaction = False
        elif isinstance(message, Relation):
            table = self._tables.get((message.schema, message.name))
            self._rows[message.oid] = table and Row(table, message, self._types)
        elif isinstance(message, Truncate):
            self._truncate(message)

    def _is_seen(self, table: Table) -> bool:
        return self._progress[table].shows(self._transaction.commit_lsn, self._transaction.transaction)

    def _change(self, row: Row, change: Change, lsn: int) -> None:
        """An update that changes the key is a delete of the old one first; so is each update of a table without key."""
        new = change.new
        if new is None:
            return self._delete(row, change, lsn)
        if change.old is not None:
            if not change.old_is_key:
                new = [old if value is UNCHANGED else value for old, value in zip(change.old, new)]
            if not row.key or row.key_of(change.old) != row.key_of(new):
                self._delete(row, change, lsn)
        members = row.members(new)
        if len(members) < len(new):
            members += self._stored(row, new)
        self._record(row, members, lsn, False)

    def _delete(self, row: Row, change: Change, lsn: int) -> None:
        members = row.members(change.old)
        if change.old_is_key:
            members = [members[place] for place in row.key]
        self._record(row, members, lsn, True)

    def _record(self, row: Row, members: list, lsn: int, is_deleted: bool) -> None:
        data = "{" + ",".join(members) + change_fields(lsn, self._transaction.committed_at, is_deleted)
        self._output.record(row.table.name, data, row.table.schema)
        self._progress.count(len(data))

    def _stored(self, row: Row, values: list) -> list:
        """The members for `UNCHANGED` values, from the table as it is now.

        If they have changed again since, that change follows; none if the row is gone, and so does its delete.
        """
        missing = tuple(name for name, value in zip(row.types, values) if value is UNCHANGED)
        if missing not in row.lookups:
            row.lookups[missing] = self._lookup(row, missing)
        try:
            found = self._connection.execute(row.lookups[missing], row.key_of(values)).fetchone()
        except errors.UndefinedColumn as error:
            raise TransientError(f"the columns of {row.table.title} changed: {error.diag.message_primary}") from None
        return [document(found[0])[1:-1]] if found and found[0] != "{}" else []

    def _lookup(self, row: Row, names: tuple) -> str:
        """The query for those of the columns `names` that are still there, with parameters for the key."""
        def text(part: sql.Composable) -> str:
            return part.as_string(self._connection).replace("%", "%%")

        there = self._connection.execute(
            "SELECT attname::text FROM pg_attribute WHERE attrelid = %s AND attname = ANY(%s)",
            [row.table.oid, list(names)])
        columns = text(expressions({name: row.types[name] for name, in there}))
        key = " AND ".join(f"t.{text(sql.Identifier(name))} = %s" for name in row.table.key)
        table = text(row.table.identifier)
        return f"SELECT row_to_json(r.*)::text FROM (SELECT {columns} FROM {table} t WHERE {key}) r"

    def _truncate(self, message: Truncate) -> None:
        for oid in message.relations:
            if self._rows.get(oid):
                self._output.log("WARN", f"{self._rows[oid].table.title} was truncated. No deletes are sent, because"
                                         " the write-ahead log does not list the removed rows. Refresh the stream to"
                                         " remove them from the destination")
