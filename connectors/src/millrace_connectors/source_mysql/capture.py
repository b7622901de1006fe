"""One run of change data capture, which alternates between snapshots and the binary log."""
from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Callable, Sequence
from typing import Any

from ..admissions import RETRY_SECONDS_MIN, Probe, StreamRefused
from ..cdc import send_changes
from ..marks import Marks, Name
from ..mysql import Config, Connection, query, quote
from ..protocol import ConfigError, Output
from . import server, snapshot, wire
from .binlog import LogReader
from .changes import Changes
from .progress import Progress
from .tables import Table, load_table, require_capturable

SLICE_SECONDS = 2.0
REREAD_TIME_SHARE = 0.2
"""The largest share of its time that a following run spends on snapshots that are outdated again and again."""
LOCK_RETRY_SECONDS = 15.0
ABSENT_SECONDS_MAX = 30.0
"""How long a following run waits for a table that a migration has dropped or renamed."""


class Capture:
    """Reads `tables` from the saved state up to the present, or indefinitely with `follow`.

    An outdated table is read again in slices, between which the changes of all tables are sent. Each slice is sent
    when the log has been read exactly up to its transaction's position, so the stream equals the table after the last
    one. If a gap interrupts the slices, the next attempt reads the table in one piece, which no gap can interrupt.
    """

    _connection: Connection

    def __init__(self, config: Config, tables: list[Table], states: list[Any], output: Output, marks: Marks,
                 refusals: dict[Name, str]) -> None:
        """`refusals` has a message for each stream that is left out."""
        self._config, self._output = config, output
        progress = self._progress = Progress(states, config, output, marks)
        for name, message in refusals.items():
            progress.admissions.refuse(name, message)
        self._tables = progress.admit(tables, lambda table: self._probe((table.schema, table.name)))
        progress.open_streams(self._tables)
        self._next_admission_at = time.monotonic() + RETRY_SECONDS_MIN
        self._can_add_table = False
        self._changes: Changes | None = None
        self._sliced: set[str] = set()
        self._absent_since: dict[str, float] = {}
        self._next_lock_at = 0.0

    def run(self) -> None:
        while True:
            try:
                # Each attempt has its own connection, because a refusal can leave the rest of a table unread.
                with wire.connect(self._config) as self._connection:
                    return self._read()
            except StreamRefused:
                self._tables = [table for table in self._tables if not self._progress.is_refused(table)]
                self._changes = None
                self._progress.drop_refused()

    def _read(self) -> None:
        """Continues from any state that this run has sent."""
        progress, follows = self._progress, self._config["follow"]
        for table in self._tables:
            progress.marks.declare(table)
        if progress.streams:
            server.verify_position(self._connection, self._config, progress.position, progress.file_identity)
            progress.send()  # fails if the state has a gap
        if pending := self._unfinished():
            snapshot.copy_tables(self._connection, self._config, pending, progress)
        while True:
            self._read_log(server.log_end(self._connection).lsn)
            progress.complete_snapshots(progress.copied_streams())
            if not follows:
                while progress.outdated:
                    self._reread()
                return
            self._follow_until_reread()
            if self._can_add_table:
                return  # the next run adds it
            self._reread()

    def _follow_until_reread(self) -> None:
        has_unfinished = bool(self._unfinished())

        def is_due() -> bool:
            return (has_unfinished or self._progress.is_reread_due) and time.monotonic() >= self._next_lock_at

        if not is_due():
            self._read_log(math.inf, lambda: is_due() or self._poll_refused())

    def _poll_refused(self) -> bool:
        """Whether a refused table can now be captured. Checks the tables only every few seconds."""
        if time.monotonic() >= self._next_admission_at:
            admissions = self._progress.admissions
            for name in admissions.refused:
                with contextlib.suppress(ConfigError):
                    if admissions.may_start(name, quote(*name), self._probe(name)):
                        require_capturable(self._connection, *name)
                        self._can_add_table = True
            self._next_admission_at = time.monotonic() + RETRY_SECONDS_MIN
        return self._can_add_table

    def _probe(self, name: Name) -> Probe:
        def verify(key_columns: Sequence[str], key: Sequence[str]) -> None:
            with wire.connect(self._config) as connection:
                table = require_capturable(connection, *name)
                snapshot.verify_rows(connection, table, key if table.key == key_columns else [], self._progress)

        return verify

    def _unfinished(self) -> list[Table]:
        return [table for table in self._tables if self._progress.needs_snapshot(table)]

    def _read_log(self, end: float, should_stop: Callable[[], bool] = lambda: False) -> None:
        progress = self._progress
        server.verify_position(self._connection, self._config, progress.position, progress.file_identity)
        if progress.lsn < end:
            self._changes = self._changes or Changes(self._connection, self._tables, progress, self._output)
            with wire.connect(self._config) as replica:
                send_changes(LogReader(replica, progress.position), self._changes, progress, end, should_stop)

    def _reread(self) -> None:
        """Reads the next slice of the unfinished tables, and of the outdated ones if they are due."""
        progress, began = self._progress, time.monotonic()
        is_due = progress.is_reread_due or not self._config["follow"]
        restarted = [table for table in self._tables if is_due and progress.is_outdated(table) and self._exists(table)]
        try:
            if tables := restarted + self._unfinished():
                self._copy_slice(tables, {table.title for table in restarted})
        except snapshot.TablesInUse as error:
            if not self._config["follow"]:
                raise
            self._output.warn_once(str(error))
            self._next_lock_at = time.monotonic() + LOCK_RETRY_SECONDS
        if is_due:
            progress.postpone_rereads((time.monotonic() - began) * (1 / REREAD_TIME_SHARE - 1))

    def _exists(self, table: Table) -> bool:
        """Raises ConfigError if the table is missing and the run may not wait for it any longer."""
        if load_table(self._connection, table.schema, table.name):
            self._absent_since.pop(table.title, None)
            return True
        absent_seconds = time.monotonic() - self._absent_since.setdefault(table.title, time.monotonic())
        if self._config["follow"] and self._progress.repairs(table) and absent_seconds < ABSENT_SECONDS_MAX:
            return False
        return bool(snapshot.reload(self._connection, table, self._progress))

    def _copy_slice(self, tables: list[Table], restarted: set[str]) -> None:
        """All tables share one transaction, so that a view of several can publish while cascades continue."""
        connection, progress = self._connection, self._progress
        position = snapshot.begin(connection, self._config, tables, progress)
        tables = [snapshot.reload(connection, table, progress) for table in tables]
        query(connection, "SAVEPOINT locked")
        self._read_log(position.lsn)
        query(connection, "ROLLBACK TO locked")  # releases the metadata locks of the other tables
        tables = [table for table in tables if table.title in restarted or not progress.is_outdated(table)]
        for table in tables:
            progress.adopt_key(table)
            progress.marks.declare(table)
            stream = progress[table]
            stream.lsn = progress.lsn
            if table.title in restarted:
                stream.snapshot, stream.last_key = "running", []
                progress.start_snapshot(table)
        progress.send()
        is_sliced = self._config["follow"] and self._sliced.isdisjoint(restarted)
        deadline = time.monotonic() + SLICE_SECONDS if is_sliced else math.inf
        for table in tables:
            snapshot.copy_table(connection, table, progress, deadline)
            (self._sliced.add if progress.needs_snapshot(table) else self._sliced.discard)(table.title)
        query(connection, "COMMIT")
        progress.complete_snapshots(progress.copied_streams())
