"""Completes updates that lack a large (TOAST) value, which the WAL omits unless the update changed it.

The host fills in such a value only if its row is exactly the version before the update. Otherwise the whole current row
replaces the update. A record therefore never combines two versions of a row.
"""
from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from psycopg import errors, sql

from . import publication
from .catalog import Catalog, Connection
from .connection import connect
from .fingerprint import Drift, Fingerprint, compare
from .pgoutput import Begin
from .problems import reject, row_security_problems, unchanged_value_problems
from .progress import Progress, StreamProgress, is_visible
from .replication import next_lsn, value
from .snapshot import rows
from .tables import Table


class Inspection(NamedTuple):
    """A table's current definition. `is_intact` if no DDL has changed its rows since the fingerprint `saved`."""

    table: Table
    catalog: Catalog
    saved: Fingerprint | None
    is_intact: bool


class UnchangedValues:
    """Decides between a fill and a whole row. `wait_until_visible` waits until queries see the current transaction.

    Whole rows come from one snapshot, which stays open until the log has passed it. With a new snapshot for each row,
    the host would stay ahead of the log for as long as the application keeps writing.

    Invariants: an open snapshot is at least as new as every row that was read from a table. The transactions that it
    shows were committed before `_snapshot_lsn`.
    """

    def __init__(self, connection: Connection, config: dict[str, Any], progress: Progress,
                 wait_until_visible: Callable[[], None]) -> None:
        self._wait_until_visible = wait_until_visible
        self._connection, self._config, self._progress = connection, config, progress
        self._inspections: dict[int, Inspection] = {}
        self._lacked_row: set[int] = set()
        self._reader: Connection | None = None
        self._snapshot = ""
        self._snapshot_lsn = 0

    def suspect(self, oid: int) -> None:
        """Notes that DDL may have changed a table. PostgreSQL sends a Relation message after any such DDL."""
        self._inspections.pop(oid, None)

    def can_fill(self, table: Table, transaction: Begin) -> bool:
        """Whether the host has each row that `transaction` updates exactly as it was before the update."""
        progress, stream = self._progress, self._stream(table)
        if not progress.marks.fills(table) or not stream.is_complete or progress.has_gap(table):
            return False
        if transaction.commit_lsn < stream.ahead_until and (not self._snapshot or self._shows(transaction)):
            return False
        if table.oid in self._lacked_row:  # a table that was truncated or rewritten looks empty in an older snapshot
            self._lacked_row.remove(table.oid)
            self.suspect(table.oid)
        return self._inspect(table).is_intact

    def whole_row(self, table: Table, transaction: Begin, key: dict[str, str], missing: list[str]) -> bytes | None:
        """Returns the JSON object of the row with `key` at a time after `transaction`, or None if it is gone.

        Raises ConfigError if the host never fills in values, until the table has REPLICA IDENTITY FULL.
        """
        table, catalog, _, _ = self._inspect(table)
        if not self._progress.marks.fills(table):
            reject(unchanged_value_problems(catalog, table, missing))
        reader = self._reader = self._reader or connect(self._config)
        if not self._shows(transaction):
            self.close_snapshot()
            self._wait_until_visible()
            reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
            self._snapshot = value(reader, "SELECT txid_current_snapshot()::text")
            self._snapshot_lsn = next_lsn(self._connection)
        self._stream(table).ahead_until = self._snapshot_lsn
        where = sql.SQL(" AND ").join(
            sql.SQL("{} = {}").format(sql.Identifier("t", name), text) for name, text in key.items())
        try:
            with reader.transaction(force_rollback=True):  # releases the lock, which would block the application's DDL
                found: list[bytes] = [data for data, _ in rows(reader, table, [], where)]
        except errors.DataError:  # the key's type has changed, and this value does not fit it
            found = []
        if found:
            return found[0]
        reject(row_security_problems(self._connection, table))
        self._lacked_row.add(table.oid)
        return None

    def close_snapshot(self, lsn: float = float("inf")) -> None:
        """Closes the snapshot, unless it may show transactions after `lsn`."""
        if self._reader and self._snapshot and lsn >= self._snapshot_lsn:
            self._reader.execute("ROLLBACK")
            self._snapshot = ""

    def close(self) -> None:
        if self._reader:
            self._reader.close()

    def _stream(self, table: Table) -> StreamProgress:
        stream = self._progress[table]
        assert stream, "every stream has started before the log is read"
        return stream

    def _shows(self, transaction: Begin) -> bool:
        return bool(self._snapshot) and is_visible(transaction.transaction, self._snapshot)

    def _inspect(self, table: Table) -> Inspection:
        saved, known = self._stream(table).fingerprint, self._inspections.get(table.oid)
        if not known or known.saved != saved:
            self._wait_until_visible()
            [table], catalog = publication.load(self._connection, self._config, [table])
            is_intact = (saved is not None and saved.file == catalog.definitions[table.oid].file
                         and compare(saved, catalog, table) == Drift())
            known = self._inspections[table.oid] = Inspection(table, catalog, saved, is_intact)
        return known
