"""Turns the messages of the log into records."""
from __future__ import annotations

import contextlib
import time

from psycopg import errors, sql

from ..cdc import change_fields
from ..protocol import Output, TransientError
from . import publication
from .catalog import quote
from .deferred import DeferredRows
from .fingerprint import compare, current_names
from .pgoutput import UNCHANGED, Begin, Change, Commit, Relation, Truncate, decode
from .problems import reject, row_security_problems
from .progress import Progress, is_visible
from .replication import value
from .snapshot import expressions
from .tables import Table
from .values import Types, document, string

VISIBLE_SECONDS_MAX = 60


class Row:
    """Converts the rows of one relation in the WAL to records. `names` are the current names of its columns."""

    def __init__(self, table: Table, relation: Relation, names: list[str], types: Types):
        self.table = table
        flagged = [index for index, column in enumerate(relation.columns) if column.is_key]
        if relation.has_full_identity or not flagged:
            self.key = [names.index(name) for name in table.key] if set(table.key) <= set(names) else []
        else:
            self.key = flagged
        self.key_names = [names[index] for index in self.key]
        self.types = {name: types[column.type] for name, column in zip(names, relation.columns)}
        self.names = [string(name) + ":" for name in self.types]
        self.converters = [type.convert for type in self.types.values()]
        self.lookups: dict[tuple, str | None] = {}

    def members(self, values: list) -> list:
        """The members of the JSON object; without those that are `UNCHANGED`."""
        return [name + ("null" if value is None else convert(value))
                for name, convert, value in zip(self.names, self.converters, values) if value is not UNCHANGED]

    def key_of(self, values: list) -> list:
        return [values[place] for place in self.key]


class Changes:
    """Sends the records of the streams of `tables`. `connection` looks up what the log leaves out."""

    def __init__(self, connection, config: dict, tables: list[Table], progress: Progress, output: Output):
        self._connection = connection
        self._config = config
        self._types = Types(connection)
        self._tables = {table.oid: table for table in tables}
        self._names = {(table.schema, table.name): table for table in tables}
        self._progress = progress
        self._output = output
        self._relations: dict[int, Relation] = {}
        self._rows: dict[int, Row] = {}
        self._deferred: dict[Row, DeferredRows] = {}
        self._last_relation: Relation | None = None
        self._altered: set[int] = set()
        self._precedes_copy = False
        self._snapshot = ""
        self._transaction: Begin | None = None
        self.is_in_transaction = False
        self.has_found_missing_changes = False

    def take(self, lsn: int, data: bytes) -> None:
        """Sends what one message of the log, at the place `lsn`, says about the streams."""
        message = decode(data)
        if isinstance(message, Change):
            table = self._tables.get(message.relation)
            if self._last_relation:
                self._check_origin(table, message.relation)
            if table and not self._is_seen(table):
                self._change(self._rows.get(table.oid) or self._row(table), message, lsn)
                self._precedes_copy |= self._awaits_copy(table)
        elif isinstance(message, Begin):
            self._transaction = message
            self.is_in_transaction = True
        elif isinstance(message, Commit):
            for row in list(self._deferred):
                self._send_deferred(row, self._transaction.commit_lsn)
            if self._precedes_copy:
                self._wait_until_visible()  # otherwise an older version of a row could follow its change
                self._precedes_copy = False
            self._progress.lsn = max(self._progress.lsn, message.end_lsn)
            self._progress.last_commit = self._transaction.commit_lsn, self._transaction.identifier
            self.is_in_transaction = False
        elif isinstance(message, Relation):
            if self._relations.get(message.oid, message) != message:
                self._rows.pop(message.oid, None)
                self._altered.add(message.oid)
            self._relations[message.oid] = self._last_relation = message
        elif isinstance(message, Truncate):
            self._last_relation = None
            self._truncate(message)

    def _is_seen(self, table: Table) -> bool:
        return self._progress[table].shows(self._transaction.commit_lsn, self._transaction.transaction)

    def _awaits_copy(self, table: Table) -> bool:
        return not self._progress[table].is_complete or self._progress.is_outdated(table)

    def _row(self, table: Table) -> Row:
        relation = self._relations[table.oid]
        names = [column.name for column in relation.columns]
        has_other_names = names != list(table.columns)
        has_other_types = [self._types[column.type].schema for column in relation.columns] != [
            type.schema for type in table.columns.values()]
        repairs = self._progress.repairs(table)
        if has_other_names or (repairs and (has_other_types or table.oid in self._altered)):
            self._altered.discard(table.oid)
            self._wait_until_visible()
            [table], catalog = publication.load(self._connection, self._config, [table])
            saved = self._progress[table].fingerprint
            self._progress.marks.declare(table)
            if repairs and saved and compare(saved, catalog, table).needs_snapshot:
                self._progress.outdate(table)  # the next poll would come after views have published this change
            if has_other_names:
                names = current_names(saved, catalog, table, relation)
        row = self._rows[table.oid] = Row(table, relation, names, self._types)
        return row

    def _check_origin(self, table: Table | None, oid: int) -> None:
        """Reports DDL that was reverted before a fingerprint could show it.

        The first change of a partition follows two Relation messages: one for the root, and one for the partition.
        """
        origin, self._last_relation = self._last_relation, None
        own = self._tables.get(origin.oid)
        named = self._names.get((origin.schema, origin.name))
        if origin.oid == oid:
            if named and not own and not self._is_seen(named):
                self._output.warn_once(f"Another table had the name {named.title}. Its changes are not sent")
            return
        if own and not self._is_seen(own):
            self._missing(own, f"{own.title} was temporarily a partition, so changes are missing")
        if not table or self._is_seen(table):
            return
        name = f"The partition {quote(origin.schema, origin.name)} of {table.title}"
        root = self._relations[oid]
        flagged = {column.name for column in origin.columns if column.is_key}
        row = self._rows.get(oid) or self._row(table)
        needed = {root.columns[index].name for index in row.key or range(len(root.columns))}
        if flagged and not needed <= flagged:
            self._missing(table, f"{name} had a different replica identity, so deletes may be missing")
        saved = self._progress[table].fingerprint
        if not saved or str(origin.oid) not in saved.partitions:
            self._wait_until_visible()
            if value(self._connection, "SELECT pg_partition_root(%s::oid)::oid", [origin.oid]) != oid:
                self._missing(table, f"{name} was detached or dropped. No deletes are sent for its rows")
            elif saved:
                # The partition may be dropped before the next poll, which must then find it missing.
                partitions = {**saved.partitions, str(origin.oid): ""}
                self._progress[table].fingerprint = saved._replace(partitions=partitions)

    def _wait_until_visible(self) -> None:
        """Waits until queries see the current transaction, which is in the WAL before a synchronous standby has it."""
        deadline = time.monotonic() + VISIBLE_SECONDS_MAX
        transaction, delay = self._transaction.transaction, 0.0
        while not self._snapshot or not is_visible(transaction, self._snapshot):
            if time.monotonic() > deadline:
                raise TransientError(f"The committed transaction {transaction} is still not visible after"
                                     f" {VISIBLE_SECONDS_MAX} s. Check the server's synchronous standbys")
            time.sleep(delay)
            delay = 0.01
            self._snapshot = value(self._connection, "SELECT txid_current_snapshot()::text")

    def _change(self, row: Row, change: Change, lsn: int) -> None:
        """An update that changes the key is a delete of the old one first; so is each update of a table without key."""
        if self._deferred and row not in self._deferred:
            # The columns have changed. PostgreSQL allows that only while no uniqueness check is pending.
            for earlier in [one for one in self._deferred if one.table.oid == row.table.oid]:
                self._send_deferred(earlier, lsn)
        new = change.new
        if new is None:
            return self._delete(row, change, lsn)
        if change.old is not None:
            # An out-of-line value is never null, so a null in the old row means that the WAL omits the column.
            new = [old if value is UNCHANGED and old is not None else value for old, value in zip(change.old, new)]
            if not row.key or row.key_of(change.old) != row.key_of(new):
                self._delete(row, change, lsn)
        members = row.members(new)
        if len(members) < len(new):
            members += self._stored(row, new)
        if row.key or not row.table.has_deferrable_key:
            return self._record(row, members, lsn, False)
        if row not in self._deferred:
            self._deferred[row] = DeferredRows()
        self._deferred[row].add(members)

    def _send_deferred(self, row: Row, lsn: int) -> None:
        for members in self._deferred.pop(row).drain():
            self._record(row, members, lsn, False)

    def _delete(self, row: Row, change: Change, lsn: int) -> None:
        old = change.old
        if change.old_is_key and row.key:
            old = [value if index in row.key else UNCHANGED for index, value in enumerate(old)]
        if set(row.key_names) != set(row.table.key) or None in row.key_of(old):
            self._missing(row.table, f"Rows of {row.table.title} were deleted while it had a different key or replica"
                                     " identity, so the destination may not find them")
        members = row.members(old)
        if row not in self._deferred or not self._deferred[row].remove(members):
            self._record(row, members, lsn, True)

    def _record(self, row: Row, members: list, lsn: int, is_deleted: bool) -> None:
        data = "{" + ",".join(members) + change_fields(lsn, self._transaction.committed_at, is_deleted)
        self._progress.record(row.table, data.encode())

    def _stored(self, row: Row, values: list) -> list:
        """The members for `UNCHANGED` values, from the table as it is now.

        If they have changed again since, that change follows; none if the row is gone, and so does its delete.
        """
        missing = tuple(name for name, value in zip(row.types, values) if value is UNCHANGED)
        if missing not in row.lookups:
            row.lookups[missing] = self._lookup(row, missing)
        query, key, found = row.lookups[missing], row.key_of(values), None
        if query and UNCHANGED not in key:
            self._wait_until_visible()
            with contextlib.suppress(errors.DataError):  # the key's type has changed, and this value does not fit it
                found = value(self._connection, query, key)
        if found is None:
            reject(row_security_problems(self._connection, row.table))
            self._output.warn_once(
                f"An update of {row.table.title} is sent without the unchanged large values of"
                f" {', '.join(map(quote, missing))}, because the row was deleted or given another key later. The"
                " write-ahead log has such values only with REPLICA IDENTITY FULL; see the connector's README")
        return [document(found)[1:-1]] if found and found != "{}" else []

    def _lookup(self, row: Row, names: tuple) -> str | None:
        """The query for the columns `names`, with parameters for the key. None if the key no longer exists."""
        def text(part: sql.Composable) -> str:
            return part.as_string(self._connection).replace("%", "%%")

        table = row.table
        if not row.key or not set(row.key_names) <= table.columns.keys():
            return None
        # An unknown name belongs to a column that was dropped, or that now has a name which the change lacks.
        has_unknown = not set(names) <= table.columns.keys()
        columns = text(expressions({name: type for name, type in table.columns.items()
                                    if name in names or (has_unknown and name not in row.types)}))
        key = " AND ".join(f"t.{text(sql.Identifier(name))} = %s" for name in row.key_names)
        source = ("" if table.is_partitioned else "ONLY ") + text(table.identifier)
        return f"SELECT row_to_json(r.*)::text FROM (SELECT {columns} FROM {source} t WHERE {key}) r"

    def _missing(self, table: Table, message: str) -> None:
        self.has_found_missing_changes = True
        self._progress.gap(table, "changes_missing", message)

    def _truncate(self, message: Truncate) -> None:
        for table in map(self._tables.get, message.relations):
            if table and not self._is_seen(table):
                self._progress.gap(table, "truncated",
                                   f"{table.title} was truncated. No deletes are sent, because the write-ahead log does"
                                   " not list the removed rows")
                self._precedes_copy |= self._awaits_copy(table)
