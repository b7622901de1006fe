"""Change data capture: a snapshot of each new stream, then what changes, up to now or for as long as it may follow."""
from __future__ import annotations

import math
import time
from typing import Callable, Sequence

from ..admissions import Probe, StreamRefused
from ..cdc import KEY_CHANGED, send_changes
from ..marks import Marks
from ..protocol import ConfigError, Output, TransientError
from . import admission, history, publication, replication
from .changes import Changes
from .confirmations import Confirmations
from .connection import connect
from .fingerprint import Drift, compare, fingerprint
from .log import LogReader
from .parameters import pinned
from .problems import describe, omissions, publication_warnings, stream_warnings
from .progress import UNCONFIRMED_BYTES_MAX, Progress
from .snapshot import copy_table, verify_rows
from .tables import Table

POLL_SECONDS_MIN = 2.0
POLL_TIME_SHARE = 0.05
"""The largest share of its time that a following run spends on polling the catalogs for DDL."""
UNPUBLISHED_SECONDS = 30.0
"""How long a following run leaves a table out of the publication, so that it does not interfere with a migration."""
SLICE_SECONDS = 1.0
"""How long outdated tables are read before the changes of all tables are sent again."""
REREAD_ROUNDS_MAX = 3
"""How often a run without `follow` starts snapshots of outdated tables. The next run repairs later gaps."""
CONFIRMATION_SECONDS = 10.0
"""How long a run waits at its end for the host to store the last state."""


def capture(config: dict, tables: list[Table], states: list, output: Output, marks: Marks,
            confirmations: Confirmations, refusals: dict[admission.StreamName, str]) -> None:
    """Reads `tables` from where `states` left off. `refusals` are the streams that are left out."""
    with connect(config) as connection:
        config = pinned(config, connection.info)
        replication.check_server(connection, config["replication"]["slot"])
        replication.lock(connection, config["replication"]["slot"])
        progress = Progress(states, config, output, marks, confirmations)
        for name, message in refusals.items():
            progress.admissions.refuse(name, message)
        run = Capture(connection, config, tables, progress, output, confirmations, list(refusals))
        try:
            run.run()
        finally:
            run.close_log()
        run.confirm_last_state()


class Capture:
    """One run.

    Invariant: a stream's fingerprint is replaced only after the WAL has been read past the DDL that changed it, and in
    the same state that schedules the resulting copy. An interrupted run therefore detects the same DDL again.
    """

    def __init__(self, connection, config: dict, tables: list[Table], progress: Progress, output: Output,
                 confirmations: Confirmations, refused: list[admission.StreamName]):
        self.connection = connection
        self.confirmations = confirmations
        self.refused = refused
        self.config = config
        self.progress = progress
        self.output = output
        self.tables = progress.admit(tables, self.probe)
        self.waiting = [table for table in tables if progress.is_refused(table)]
        """The tables that were refused while they were being read."""
        self.deadline = float("inf")
        self.next_poll = 0.0
        self.log: tuple[LogReader, Changes] | None = None
        self.inspect()

    def run(self) -> None:
        self.prepare()
        follow_end = math.inf
        if not self.confirmations.is_enabled:
            megabytes = replication.follow_megabytes(self.connection, self.config["follow_megabytes_max"])
            follow_end = self.progress.lsn + (megabytes << 20)
        self.progress.send()  # before any record, so that a host that keeps records also gets their deletes
        while True:
            try:
                return self.read(follow_end)
            except StreamRefused:
                self.close_log()
                self.waiting += filter(self.progress.is_refused, self.tables)
                self.tables = [table for table in self.tables if not self.progress.is_refused(table)]
                self.progress.drop_refused()

    def read(self, follow_end: float) -> None:
        """Continues from any state that this run has sent."""
        # A following run alternates between marked snapshots and the WAL, so that the other tables stay current and
        # the slot advances.
        alternating = self.progress.marks.open if self.config["follow"] and self.confirmations.is_enabled else set()
        self.copy([table for table in self.copying_tables() if (table.schema, table.name) not in alternating])
        self.reconcile()
        if self.config["follow"]:
            return self.follow(follow_end)
        self.read_log(replication.written_lsn(self.connection))
        self.pass_read_rows(self.tables)
        self.finish_snapshots()
        for _ in range(REREAD_ROUNDS_MAX):
            if self.progress.outdated:
                self.restart_outdated()
                self.finish_snapshots()

    def follow(self, end: float) -> None:
        progress = self.progress
        self.deadline = min(self.deadline, time.monotonic() + self.config["follow_minutes_max"] * 60)
        while True:
            if progress.is_reread_due:
                self.restart_outdated()
            self.advance_snapshots()
            if not self.copying_tables():
                self.read_log(end, lambda: self.is_over or self.poll() or progress.is_reread_due)
            if progress.lsn >= end or self.is_over:
                return self.finish_snapshots()
            self.reconcile()

    @property
    def is_over(self) -> bool:
        return time.monotonic() > self.deadline or self.confirmations.has_ended

    def confirm_last_state(self) -> None:
        """Frees the WAL of this run, because the next one may be hours away. Waits for the host only if it is much."""
        if not self.confirmations.is_enabled:
            return
        slot = replication.Slot(self.connection, self.config["replication"]["slot"])
        slot.require(self.progress.lsn)
        if self.progress.lsn - slot.confirmed >= UNCONFIRMED_BYTES_MAX:
            self.confirmations.wait(self.progress.lsn, CONFIRMATION_SECONDS)
        if (lsn := self.confirmations.lsn) > slot.confirmed:
            # PostgreSQL discards WAL only up to a restart point that it decodes after the position was confirmed.
            for _ in range(2):
                slot.advance(self.connection, lsn)

    def inspect(self) -> None:
        """Reloads the catalogs. Raises ConfigError if the tables cannot be captured safely."""
        started = time.monotonic()
        self.tables, self.catalog = publication.load(self.connection, self.config, self.tables)
        publication.verify(self.connection, self.catalog, self.tables)
        self.fingerprints = {table.oid: fingerprint(self.catalog, table) for table in self.tables}
        for table in self.tables:
            self.progress.marks.declare(table)
        self.output.warn_once(describe(publication_warnings(self.catalog)))
        for table in self.tables:
            if not self.config["allow_partial_tables"] and (omitted := omissions(self.catalog, table)):
                self.output.warn_once(f"The stream {table.title} lacks {omitted}")
        self.next_poll = started + max(POLL_SECONDS_MIN, (time.monotonic() - started) / POLL_TIME_SHARE)

    def refuse_changed_tables(self) -> None:
        """Raises StreamRefused if DDL has made it impossible to capture a new table."""
        new = {(table.schema, table.name): table for table in self.tables if self.progress.is_new(table)}
        obstacles = admission.stream_obstacles(self.connection, self.config, new)
        for name, reason in obstacles.items():
            self.progress.refuse(new[name], ConfigError(reason))
        if obstacles:
            raise StreamRefused

    def probe(self, table: Table) -> Probe:
        def verify(key_columns: Sequence[str], key: Sequence[str]) -> None:
            name = table.schema, table.name
            if reason := admission.stream_obstacles(self.connection, self.config, [name]).get(name):
                raise ConfigError(reason)
            [current], _ = publication.load(self.connection, self.config, [table])
            verify_rows(self.connection, current, key if current.key == key_columns else [], self.progress)

        return verify

    def prepare(self) -> None:
        """Prepares the publication and the slot, and starts new streams. Raises ConfigError if changes were lost."""
        progress = self.progress
        known = {table.oid for table in self.tables if progress[table]}
        server = history.identify(self.connection, self.config)
        if known:
            history.verify_position(self.connection, self.config, progress, server)
        progress.keep([table for table in self.tables if self.can_resume(table)])
        progress.resume_ahead(replication.next_lsn(self.connection))
        self.publish()  # before the slot is created, because the slot's WAL must contain the publication
        slot = replication.Slot(self.connection, self.config["replication"]["slot"])
        fresh = [table for table in self.tables if progress[table] is None]
        for table in self.tables:
            if progress[table]:
                progress.resume(table)
        for table in fresh:
            if table.oid in known:
                progress.gap(table, "changes_missing",
                             f"copying {table.title} again, because it was replaced or was temporarily not"
                             " in the publication. No deletes are sent for rows that were removed in the"
                             " meantime")
            for warning in stream_warnings(self.catalog, table):
                self.output.log("WARN", warning)
        if len(fresh) < len(self.tables):
            slot.require(progress.lsn)
            if progress.server != server:  # a restore requires a restart
                history.verify_transactions(self.config, progress, slot)
            slot.advance(self.connection, progress.lsn)
        elif not slot.exists:
            slot.create(self.connection, self.output)
        if fresh:
            lsn = replication.settled_lsn(self.connection, self.output)
            for table in fresh:
                progress.start(table, lsn).fingerprint = self.fingerprints[table.oid]
                progress.start_snapshot(table)
            if len(fresh) == len(self.tables):
                progress.lsn, progress.last_commit = lsn, None
        progress.server = server
        progress.last_commit = progress.last_commit or (progress.lsn, "")
        for table in self.tables:
            stream, now = progress[table], self.fingerprints[table.oid]
            saved = stream.fingerprint or now
            if (saved.key_numbers, saved.column_definitions) != (now.key_numbers, now.column_definitions):
                stream.key = []  # an interrupted copy starts again, because the order of the key may have changed
            lacks_mark = (table.schema, table.name) in progress.marks.requested - progress.marks.open
            if lacks_mark and progress.is_copying(table) and not stream.partitions:
                progress.restart(table)

    def can_resume(self, table: Table) -> bool:
        """Whether the table is still in the publication that the saved state was read from."""
        stream, now = self.progress[table], self.fingerprints[table.oid]
        saved = stream and stream.fingerprint
        if saved and saved.is_filtered and not now.membership:
            title = self.catalog.publication.title
            raise ConfigError(
                f"{table.title} is no longer in the publication {title}, where it had a column list or a row filter."
                f" Restore them with ALTER PUBLICATION {title} ADD TABLE ONLY {table.title} (columns) WHERE (filter)")
        is_published = now.membership and (self.catalog.publication.via_root or not table.is_partitioned)
        return bool(is_published) and (not saved or saved.publication == now.publication)

    def publish(self) -> None:
        version = self.catalog.publication.version
        if not publication.publish(self.connection, self.catalog, self.tables):
            return
        self.inspect()
        for stream in filter(None, (self.progress[table] for table in self.tables)):
            # This run's own change of an option does not interrupt the other streams.
            if stream.fingerprint and stream.fingerprint.publication_version == version:
                stream.fingerprint = stream.fingerprint._replace(publication_version=self.catalog.publication.version)

    def copying_tables(self) -> list[Table]:
        return [table for table in self.tables if self.progress.is_copying(table)]

    def copy(self, tables: list[Table], deadline: float = float("inf")) -> None:
        for table in tables:
            self.progress.marks.verify_key(table)
            if self.log:
                self.log[1].unchanged.close_snapshot()  # it would be older than the copied rows
            copy_table(self.connection, table, self.progress, deadline)

    def restart_outdated(self) -> None:
        self.reconcile_now()
        if self.log and self.log[1].has_found_missing_changes:
            # Changes of a removed partition must precede the snapshot, or the host would keep their rows. A reader
            # learns the partition only with its first change, so it takes a new one to detect any that still follow.
            self.read_log(replication.durable_lsn(self.connection))
            self.close_log()
        for table in self.tables:
            if self.progress.is_outdated(table):
                self.progress.restart(table)
        self.progress.send()
        self.progress.postpone_rereads()

    def advance_snapshots(self) -> None:
        """Copies for a short time and catches up with the WAL, which completes the snapshots that were fully read."""
        progress = self.progress
        self.copy(self.copying_tables(), time.monotonic() + SLICE_SECONDS)
        if self.copied_streams():
            self.reconcile_now()  # the WAL does not show the DDL that ran during the copy
        elif not self.copying_tables():
            return
        elif self.poll():
            self.reconcile()
        copied = self.copied_streams()
        # A copied row can be as new as the WAL's current end.
        self.read_log((replication.durable_lsn if copied else replication.written_lsn)(self.connection))
        self.pass_read_rows(copied)
        # With a gap that remains, whole rows replace updates indefinitely.
        progress.complete_snapshots((table.schema, table.name) for table in copied
                                    if not progress.is_ahead(table) or progress.has_gap(table))

    def pass_read_rows(self, tables: list[Table]) -> None:
        """Reads the WAL past the whole rows that were sent in place of updates."""
        if any(self.progress.is_ahead(table) and self.progress.marks.fills(table) for table in tables):
            self.read_log(replication.durable_lsn(self.connection))

    def copied_streams(self) -> list[Table]:
        """The streams whose marked snapshot only waits for the WAL."""
        waiting = self.progress.marks.open - self.progress.outdated
        return [table for table in self.tables if (table.schema, table.name) in waiting
                and self.progress[table].is_complete and self.fingerprints[table.oid].membership]

    def finish_snapshots(self) -> None:
        while self.copying_tables() or self.copied_streams():
            self.advance_snapshots()

    def poll(self) -> bool:
        """Whether DDL has changed a fingerprint. Reads the catalogs only when a poll is due."""
        if time.monotonic() < self.next_poll:
            return False
        before = self.catalog.publication
        try:
            self.inspect()
        except ConfigError:
            self.refuse_changed_tables()
            raise
        if self.catalog.publication.oid != before.oid:
            raise TransientError(f"The publication {before.title} was dropped; the next run will copy all tables again")
        unpublished = [table for table in self.tables if not self.fingerprints[table.oid].membership]
        for table in unpublished:
            self.deadline = min(self.deadline, time.monotonic() + UNPUBLISHED_SECONDS)
            self.output.warn_once(f"{table.title} was removed from the publication {before.title}, so its changes are"
                                  " missing. The table will be copied again when it is added back, or by the next run")
        refusals = admission.refusals(self.connection, self.config, self.refused)
        admissions = self.progress.admissions
        for name, message in refusals.items():
            admissions.refuse(name, message)
        if len(refusals) < len(self.refused) or (self.config["follow"] and not self.is_over and any(
                admissions.may_start((table.schema, table.name), table.title, self.probe(table))
                for table in self.waiting)):
            self.deadline = 0.0  # the next run adds the table
        return bool(self.changed_tables())

    def changed_tables(self) -> list[Table]:
        return [table for table in self.tables if self.fingerprints[table.oid].membership
                and self.progress[table].fingerprint != self.fingerprints[table.oid]]

    def reconcile(self) -> None:
        """Reports the effects of DDL, and copies the rows that the WAL does not have."""
        changed = self.changed_tables()
        if not changed:
            return
        progress = self.progress
        self.close_log()
        for table in filter(progress.repairs, changed):
            if self.drift(table).needs_snapshot:
                progress.outdate(table)  # before the changes that follow the DDL
        # Older changes go first. Otherwise their deletes would be lost, or they would overwrite the copied rows.
        self.read_log(replication.durable_lsn(self.connection))
        copied, must_settle = [], False
        for table in changed:
            stream, drift = progress[table], self.drift(table)
            if drift.key_warning:
                progress.gap(table, KEY_CHANGED, drift.key_warning)
            for warning in drift.warnings:
                progress.gap(table, "table_changed", warning)
            if drift.copied_partitions:
                self.output.log("INFO", f"Copying the partitions that were attached to {table.title}")
            stream.fingerprint = self.fingerprints[table.oid]
            if progress.is_outdated(table) or (progress.is_copying(table) and drift != Drift()):
                progress.outdate(table)
                # Any other DDL has waited for all transactions that changed the table.
                must_settle |= drift.copies_table or table.is_partitioned
            elif drift.copies_table or drift.copied_partitions:
                stream = progress.start(table, progress.lsn)
                stream.partitions, stream.fingerprint = drift.copied_partitions, self.fingerprints[table.oid]
                if drift.copies_table:
                    progress.start_snapshot(table)
                copied.append(table)
        if copied or must_settle:
            self.close_log()
            replication.settled_lsn(self.connection, self.output)
        progress.send()
        self.copy(copied)

    def reconcile_now(self) -> None:
        self.next_poll = 0.0
        self.poll()
        self.reconcile()

    def drift(self, table: Table) -> Drift:
        saved = self.progress[table].fingerprint
        return compare(saved, self.catalog, table) if saved else Drift()

    def read_log(self, end: float, should_stop: Callable[[], bool] = lambda: False) -> None:
        """Keeps the log open afterwards, because a new reader decodes the WAL again from the slot's position."""
        if not self.log:
            settings = self.config["replication"]
            self.log = (LogReader(self.config, settings["slot"], settings["publication"], self.progress.lsn,
                                  self.confirmations),
                        Changes(self.connection, self.config, self.tables, self.progress, self.output))
            # PostgreSQL silently starts at the slot's position if another client has advanced it.
            replication.Slot(self.connection, settings["slot"]).require(self.progress.lsn)
        reader, changes = self.log

        def between_transactions() -> bool:
            changes.unchanged.close_snapshot(self.progress.lsn)
            return should_stop()

        send_changes(reader, changes, self.progress, end, between_transactions)

    def close_log(self) -> None:
        if self.log:
            self.log[0].close()
            self.log[1].unchanged.close()
        self.log = None
