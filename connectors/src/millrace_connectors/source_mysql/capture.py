"""One run of change data capture, which alternates between snapshots and the binary log."""
from __future__ import annotations

import math
from typing import Any

from ..cdc import send_changes
from ..mysql import Config, Connection
from ..protocol import Output
from . import server, snapshot, wire
from .binlog import LogReader
from .changes import Changes
from .progress import Progress
from .tables import Table


def capture(connection: Connection, config: Config, tables: list[Table], states: list[Any], output: Output) -> None:
    """Reads `tables` from the saved state up to the present, or indefinitely with `follow`."""
    server.verify(connection, config, tables, [problem for table in tables for problem in table.problems])
    progress = Progress(states, config, output, tables)

    def read_log(end: float) -> None:
        server.verify_position(connection, config, progress.position, progress.file_identity)
        if progress.lsn < end:
            changes = Changes(connection, tables, progress, output)
            with wire.connect(config) as replica:
                send_changes(LogReader(replica, progress.position), changes, progress, end,
                             lambda: end == math.inf and changes.needs_snapshot)

    if progress.streams:
        server.verify_position(connection, config, progress.position, progress.file_identity)
        progress.send()  # fails if the state has a gap
    while True:
        if pending := [table for table in tables if progress.needs_snapshot(table)]:
            snapshot.copy_tables(connection, config, pending, progress)
        # Catching up first delivers the earlier deletes, and lets one snapshot cover a series of DDL statements.
        read_log(server.log_end(connection).lsn)
        if outdated := progress.outdated_streams():
            for stream in outdated:
                stream.snapshot, stream.lsn = "running", progress.lsn
        elif config["follow"]:
            read_log(math.inf)
        else:
            return
