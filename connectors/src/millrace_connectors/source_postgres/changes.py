"""Turns the messages of the log into records."""
from __future__ import annotations

import time

from ..cdc import change_fields
from ..protocol import ConfigError, Output, TransientError
from . import publication
from .catalog import quote
from .deferred import DeferredRows
from .fingerprint import compare, current_names
from .pgoutput import UNCHANGED, Begin, Change, Commit, Relation, Truncate, decode
from .progress import Progress, is_visible
from .replication import value
from .tables import Table
from .unchanged import UnchangedValues
from .values import Types, string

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
        self.unchanged = UnchangedValues(connection, config, progress, self._wait_until_visible)
        self.is_in_transaction = False
        self.has_found_missing_changes = False

    def take(self, lsn: int, data: bytes) -> None:
        """Sends what one message of the log, at the place `lsn`, says about the streams."""
        message = decode(data)
        if isinstance(message, Change):
            table = self._tables.get(message.relation)
            try:
                if self._last_relation:
                    self._check_origin(table, message.relation)
                if table and not self._is_seen(table):
                    self._change(self._rows.get(table.oid) or self._row(table), message, lsn)
                    self._precedes_copy |= self._awaits_copy(table)
            except ConfigError as error:
                self._refuse(self._tables[message.relation], error)
        elif isinstance(message, Begin):
            self._transaction = message
            self.is_in_transaction = True
        elif isinstance(message, Commit):
            for row in list(self._deferred):
                try:
                    if not self._progress.is_refused(row.table):
                        self._send_deferred(row, self._transaction.commit_lsn)
                except ConfigError as error:
                    self._refuse(row.table, error)
            if self._precedes_copy:
                self._wait_until_visible()  # otherwise an older version of a row could follow its change
                self._precedes_copy = False
            self._progress.lsn = max(self._progress.lsn, message.end_lsn)
            self._progress.last_commit = self._transaction.commit_lsn, self._transaction.identifier
            self.is_in_transaction = False
        elif isinstance(message, Relation):
            self.unchanged.suspect(message.oid)
            if self._relations.get(message.oid, message) != message:
                self._rows.pop(message.oid, None)
                self._altered.add(message.oid)
            self._relations[message.oid] = self._last_relation = message
        elif isinstance(message, Truncate):
            self._last_relation = None
            self._truncate(message)

    def _refuse(self, table: Table, error: ConfigError) -> None:
        """Ignores a new stream for the rest of the transaction. Raises `error` for any other stream."""
        self._progress.refuse(table, error)
        del self._tables[table.oid]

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
        deletes = change.old is not None and (not row.key or row.key_of(change.old) != row.key_of(new))
        members = row.members(new)
        is_incomplete = len(members) < len(new)
        data = self._complete(row, change, new, members, lsn) if is_incomplete else None
        if deletes:
            self._delete(row, change, lsn)
        if is_incomplete:
            return self._progress.record(row.table, data) if data else None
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
        self._progress.record(row.table, self._data(members, lsn, is_deleted))

    def _data(self, members: list, lsn: int, is_deleted: bool = False) -> bytes:
        return ("{" + ",".join(members) + change_fields(lsn, self._transaction.committed_at, is_deleted)).encode()

    def _complete(self, row: Row, change: Change, new: list, members: list, lsn: int) -> bytes | None:
        """The record, if any, for a row with `UNCHANGED` values. Asks the host to fill them in where that is right."""
        table, key = row.table, row.key_of(new)
        if not key or UNCHANGED in key or set(row.key_names) != set(table.key):
            return self._missing(table, f"Rows of {table.title} with large values were updated while it had a different"
                                        " key or replica identity. These updates are not sent")
        missing = [name for name, value in zip(row.types, new) if value is UNCHANGED]
        # An update that moves a row into the publication's row filter arrives as an insert.
        if not change.is_insert and self.unchanged.can_fill(table, self._transaction):
            data = self._data(members, lsn)
            if not self._progress.admits(table, data):
                return None
            previous = [value if index in row.key else UNCHANGED for index, value in enumerate(change.old or new)]
            self._progress.marks.request_fill(table, "{" + ",".join(row.members(previous)) + "}", missing)
            return data
        found = self.unchanged.whole_row(table, self._transaction, dict(zip(row.key_names, key)), missing)
        return found and found[:-1] + change_fields(lsn, self._transaction.committed_at).encode()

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
