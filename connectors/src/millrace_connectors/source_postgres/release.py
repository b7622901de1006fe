"""Drops the replication slot of a source that is being deleted."""
from __future__ import annotations

import time
from typing import Any

from psycopg import errors, sql

from ..cdc import global_state
from ..protocol import ConfigError, ConnectorError, TransientError, describe
from . import replication
from .catalog import Connection
from .connection import connect, explained
from .parameters import address

IN_USE_SECONDS = 10
"""How long the run that was just stopped may take to let go of the slot."""


def release_slot(config: dict[str, Any], states: list[dict[str, Any]]) -> None:
    """Succeeds if the source has no slot afterwards. Otherwise raises ConnectorError with the statement to run."""
    slot = config["replication"]["slot"]
    try:
        with explained(config), connect(config) as connection:
            drop(connection, slot, global_state(states).get("shared_state", {}).get("lsn"))
    except ConnectorError as error:
        raise ConnectorError(
            f"The replication slot '{slot}' at {address(config)} was not dropped: {describe(error).rstrip('.')}."
            " An abandoned slot makes PostgreSQL keep its log until the disk is full. If no other client needs the"
            f" slot, run: SELECT pg_drop_replication_slot({sql.quote(slot)})") from error


def drop(connection: Connection, slot: str, saved_lsn: str | None) -> None:
    if replication.value(connection, "SELECT pg_is_in_recovery()"):
        raise ConfigError("this server is a standby, and the slot belongs to the primary")
    deadline = time.monotonic() + IN_USE_SECONDS
    while True:
        is_locked = replication.try_lock(connection, slot)  # a run does not read the slot during a snapshot
        row = connection.execute(
            "SELECT confirmed_flush_lsn > %s::pg_lsn FROM pg_replication_slots"
            " WHERE slot_name = %s AND database = current_database() AND plugin = 'pgoutput'",
            [saved_lsn, slot]).fetchone()
        if row is None:  # a slot with this name in another database was never this source's
            return
        if row[0]:
            raise ConfigError("another client has read it beyond this source's position")
        if is_locked:
            try:
                connection.execute("SELECT pg_drop_replication_slot(%s)", [slot])
                return
            except errors.ObjectInUse:
                pass
        if time.monotonic() > deadline:
            raise TransientError("another client is reading it")
        time.sleep(0.1)
