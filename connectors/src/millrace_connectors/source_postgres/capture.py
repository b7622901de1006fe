"""Change data capture: a snapshot of each new stream, then what changes, up to now or for as long as it may follow."""
from __future__ import annotations

import time

from ..protocol import Output
from . import replication
from .changes import Changes
from .connection import connect
from .log import LogReader
from .progress import Progress
from .snapshot import copy_table
from .tables import Table

STATE_SECONDS = 1.0
STATE_SECONDS_WHEN_IDLE = 0.1
HEARTBEAT_SECONDS = 10.0


def capture(config: dict, tables: list[Table], states: list, output: Output) -> None:
    """Reads `tables` from where `states` left off."""
    settings = config["replication"]
    with connect(config) as connection:
        replication.check_server(connection, settings["slot"])
        replication.lock(connection, settings["slot"])
        progress = Progress(states)
        prepare(connection, settings, tables, progress, output)
        kept_from = progress.lsn
        progress.send(output)  # before any record: who keeps records without a state must not miss their deletes
        for table in tables:
            copy_table(connection, table, progress, output)
        end = replication.written_lsn(connection)
        if config["follow"]:
            end = kept_from + (config["follow_megabytes_max"] << 20)
        deadline = time.monotonic() + config["follow_minutes_max"] * 60 if config["follow"] else float("inf")
        with LogReader(config, settings["slot"], settings["publication"], progress.lsn) as reader:
            send_changes(reader, Changes(connection, tables, progress, output), progress, output, end, deadline)


def prepare(connection, settings: dict, tables: list[Table], progress: Progress, output: Output) -> None:
    """Makes publication and slot ready and begins new streams.

    - Raises: ConfigError if changes since the state are lost.
    """
    added = replication.publish(connection, settings["publication"], tables)  # the slot's log must know it
    slot = replication.Slot(connection, settings["slot"])
    known = {table.oid for table in tables if progress[table]}
    progress.keep([table for table in tables if table.oid not in added])
    fresh = [table for table in tables if progress[table] is None]
    for table in fresh:
        if table.oid in known:
            output.log("WARN", f"copying {table.title} again, because it was replaced or was temporarily not in the"
                               " publication. No deletes are sent for rows that were removed in the meantime."
                               " Refresh the stream to remove them from the destination")
    if len(fresh) < len(tables):
        slot.advance(connection, progress.lsn)
    elif not slot.exists:
        slot.create(connection, output)
    if fresh:
        lsn = replication.settled_lsn(connection, output)
        for table in fresh:
            progress.start(table, lsn)
        if len(fresh) == len(tables):
            progress.lsn = lsn


def send_changes(reader: LogReader, changes: Changes, progress: Progress, output: Output, end: int, deadline: float
                 ) -> None:
    """Sends changes with states between transactions, until the place `end` in the log or the time `deadline`.

    Which states the host has stored is only known when it starts the next run with one. Until then the server has to
    keep its log; so even who follows for ever ends well every so often, for the host to start it again.
    """
    sent = time.monotonic()
    for message in reader.messages():
        if message is not None:
            changes.take(*message)
        if changes.is_in_transaction:
            continue
        if message is None:
            progress.lsn = max(progress.lsn, reader.position)
        now = time.monotonic()
        is_over = progress.lsn >= end or now > deadline
        pause = STATE_SECONDS_WHEN_IDLE if message is None else STATE_SECONDS
        if is_over or progress.is_due or now - sent > (pause if progress.has_records else HEARTBEAT_SECONDS):
            progress.send(output)
            sent = now
        if is_over:
            return
