"""Change data capture: a snapshot of each new stream, then what changes, up to now or for as long as it may follow."""
from __future__ import annotations

import time
from typing import Callable

from ..cdc import send_changes
from ..protocol import ConfigError, Output, TransientError
from . import history, publication, replication
from .changes import Changes
from .connection import connect
from .fingerprint import Drift, compare, fingerprint
from .log import LogReader
from .problems import describe, publication_warnings, stream_warnings
from .progress import Progress
from .snapshot import copy_table
from .tables import Table

POLL_SECONDS_MIN = 2.0
POLL_TIME_SHARE = 0.05
"""The largest share of its time that a following run spends on polling the catalogs for DDL."""
UNPUBLISHED_SECONDS = 30.0
"""How long a following run leaves a table out of the publication, so that it does not interfere with a migration."""


def capture(config: dict, tables: list[Table], states: list, output: Output) -> None:
    """Reads `tables` from where `states` left off."""
    with connect(config) as connection:
        replication.check_server(connection, config["replication"]["slot"])
        replication.lock(connection, config["replication"]["slot"])
        Capture(connection, config, tables, Progress(states, config, output), output).run()


class Capture:
    """One run.

    Invariant: a stream's fingerprint is replaced only after the WAL has been read past the DDL that changed it, and in
    the same state that schedules the resulting copy. An interrupted run therefore detects the same DDL again.
    """

    def __init__(self, connection, config: dict, tables: list[Table], progress: Progress, output: Output):
        self.connection = connection
        self.config = config
        self.progress = progress
        self.output = output
        self.tables = tables
        self.deadline = float("inf")
        self.next_poll = 0.0
        self.inspect()

    def run(self) -> None:
        self.prepare()
        follow_end = self.progress.lsn + (self.config["follow_megabytes_max"] << 20)
        self.progress.send()  # before any record, so that a host that keeps records also gets their deletes
        self.copy()
        self.reconcile()
        if not self.config["follow"]:
            return self.read_log(replication.written_lsn(self.connection))
        self.deadline = time.monotonic() + self.config["follow_minutes_max"] * 60
        while True:
            self.read_log(follow_end, lambda: time.monotonic() > self.deadline or self.poll())
            if self.progress.lsn >= follow_end or time.monotonic() > self.deadline:
                return
            self.reconcile()

    def inspect(self) -> None:
        """Reloads the catalogs. Raises ConfigError if the tables cannot be captured safely."""
        started = time.monotonic()
        self.tables, self.catalog = publication.load(self.connection, self.config, self.tables)
        publication.verify(self.connection, self.catalog, self.tables)
        self.fingerprints = {table.oid: fingerprint(self.catalog, table) for table in self.tables}
        self.output.warn_once(describe(publication_warnings(self.catalog)))
        self.next_poll = started + max(POLL_SECONDS_MIN, (time.monotonic() - started) / POLL_TIME_SHARE)

    def prepare(self) -> None:
        """Prepares the publication and the slot, and starts new streams. Raises ConfigError if changes were lost."""
        progress = self.progress
        known = {table.oid for table in self.tables if progress[table]}
        server = history.identify(self.connection, self.config)
        if known:
            history.verify_position(self.connection, self.config, progress, server)
        progress.keep([table for table in self.tables if self.can_resume(table)])
        self.publish()  # before the slot is created, because the slot's WAL must contain the publication
        slot = replication.Slot(self.connection, self.config["replication"]["slot"])
        fresh = [table for table in self.tables if progress[table] is None]
        for table in fresh:
            if table.oid in known:
                progress.gap(table, "changes_missing",
                             f"copying {table.title} again, because it was replaced or was temporarily not"
                             " in the publication. No deletes are sent for rows that were removed in the"
                             " meantime")
            if set(self.catalog.definitions[table.oid].inheritors) - self.fingerprints.keys():
                self.output.log("WARN", f"The stream {table.title} does not include the rows of tables that inherit"
                                        " from it. Select those tables as separate streams")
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
            if len(fresh) == len(self.tables):
                progress.lsn, progress.last_commit = lsn, None
        progress.server = server
        progress.last_commit = progress.last_commit or (progress.lsn, "")
        for table in self.tables:
            stream, now = progress[table], self.fingerprints[table.oid]
            saved = stream.fingerprint or now
            if (saved.key_numbers, saved.column_definitions) != (now.key_numbers, now.column_definitions):
                stream.key = []  # an interrupted copy starts again, because the order of the key may have changed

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

    def copy(self) -> None:
        for table in self.tables:
            copy_table(self.connection, table, self.progress)

    def poll(self) -> bool:
        """Whether DDL has changed a fingerprint. Reads the catalogs only when a poll is due."""
        if time.monotonic() < self.next_poll:
            return False
        before = self.catalog.publication
        self.inspect()
        if self.catalog.publication.oid != before.oid:
            raise TransientError(f"The publication {before.title} was dropped; the next run will copy all tables again")
        unpublished = [table for table in self.tables if not self.fingerprints[table.oid].membership]
        for table in unpublished:
            self.deadline = min(self.deadline, time.monotonic() + UNPUBLISHED_SECONDS)
            self.output.warn_once(f"{table.title} was removed from the publication {before.title}, so its changes are"
                                  " missing. The table will be copied again when it is added back, or by the next run")
        return bool(self.changed_tables())

    def changed_tables(self) -> list[Table]:
        return [table for table in self.tables if self.fingerprints[table.oid].membership
                and self.progress[table].fingerprint != self.fingerprints[table.oid]]

    def reconcile(self) -> None:
        """Reports the effects of DDL, and copies the rows that the WAL does not have."""
        changed = self.changed_tables()
        if not changed:
            return
        # Older changes go first. Otherwise their deletes would be lost, or they would overwrite the copied rows.
        self.read_log(replication.durable_lsn(self.connection))
        for table in changed:
            stream = self.progress[table]
            drift = compare(stream.fingerprint, self.catalog, table) if stream.fingerprint else Drift()
            for warning in drift.warnings:
                self.progress.gap(table, "table_changed", warning)
            if drift.copied_partitions:
                self.output.log("INFO", f"Copying the partitions that were attached to {table.title}")
            if drift.copies_table or drift.copied_partitions:
                stream = self.progress.start(table, self.progress.lsn)
                stream.partitions = drift.copied_partitions
            stream.fingerprint = self.fingerprints[table.oid]
        if not all(self.progress[table].is_complete for table in changed):
            replication.settled_lsn(self.connection, self.output)
        self.progress.send()
        self.copy()

    def read_log(self, end: int, should_stop: Callable[[], bool] = lambda: False) -> None:
        settings = self.config["replication"]
        changes = Changes(self.connection, self.config, self.tables, self.progress, self.output)
        with LogReader(self.config, settings["slot"], settings["publication"], self.progress.lsn) as reader:
            send_changes(reader, changes, self.progress, end, should_stop)
