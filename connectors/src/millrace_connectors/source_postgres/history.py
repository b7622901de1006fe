"""Verifies that the server's WAL is still the one that the saved state refers to.

After a restore or a failover, the server reuses WAL positions for other transactions. Resuming at the saved position
would skip them, and the destination would keep rows that the database has lost.
"""
from __future__ import annotations

from typing import Any

from ..cdc import REFRESH_STEPS
from ..protocol import ConfigError, RefreshRequired
from . import replication
from .catalog import Connection
from .log import LogReader, run_command
from .pgoutput import Begin, decode
from .progress import Progress
from .replication import format_lsn, parse_lsn


def identify(connection: Connection, config: dict[str, Any]) -> dict[str, Any]:
    """Identifies the database cluster, its timeline and the running server process."""
    system, timeline, *_ = run_command(config, "IDENTIFY_SYSTEM")
    started = replication.value(connection, "SELECT pg_postmaster_start_time()::text")
    return {"system": system, "timeline": int(timeline), "started": started}


def verify_position(connection: Connection, config: dict[str, Any], progress: Progress, server: dict[str, Any]) -> None:
    """Raises ConfigError if the saved position is not part of the server's history."""
    saved, position = progress.server or server, format_lsn(progress.lsn)
    if saved["system"] != server["system"]:
        raise diverged(f"its system identifier changed from {saved['system']} to {server['system']}")
    if saved["timeline"] != server["timeline"]:
        history = run_command(config, f"TIMELINE_HISTORY {server['timeline']}")[1] if server["timeline"] > 1 else ""
        ends = {words[0]: words[1] for words in map(str.split, history.splitlines()) if len(words) > 1}
        if parse_lsn(ends.get(str(saved["timeline"]), "0/0")) < progress.lsn:
            raise diverged(f"its timeline {server['timeline']} does not contain the saved position {position} of"
                           f" timeline {saved['timeline']}")
    end = parse_lsn(replication.value(connection, "SELECT pg_current_wal_insert_lsn()::text"))
    if end < progress.lsn:
        raise diverged(f"its write-ahead log ends at {format_lsn(end)}, before the saved position {position}")


def verify_transactions(config: dict[str, Any], progress: Progress, slot: replication.Slot) -> None:
    """Reads the WAL from the last known transaction to the saved position, and raises ConfigError if it differs.

    This detects a restored server that has already written past the saved position. It must run before the slot
    advances.
    """
    if progress.last_commit is None:
        return
    start, transaction = progress.last_commit
    expected = [progress.last_commit] if transaction and start >= slot.confirmed else []
    start = max(start, slot.confirmed)
    if start >= progress.lsn:
        return
    found = []
    with LogReader(config, slot.name, config["replication"]["publication"], start) as reader:
        for message in reader.messages():
            begin = decode(message[1]) if message and message[1].startswith(b"B") else None
            if isinstance(begin, Begin):
                if begin.commit_lsn >= progress.lsn:
                    break
                found.append((begin.commit_lsn, begin.identifier))
            if reader.position >= progress.lsn or len(found) > len(expected):
                break
    if found != expected:
        raise diverged(f"its write-ahead log has different transactions before the saved position"
                       f" {format_lsn(progress.lsn)}")


def diverged(evidence: str) -> ConfigError:
    return RefreshRequired(
        f"The database was restored from a backup or replaced: {evidence}. Resuming would skip changes,"
        " and the destination may have rows that the database has lost. To repair the copy,"
        f" refresh all streams ({REFRESH_STEPS})")
