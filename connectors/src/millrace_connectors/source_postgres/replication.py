"""Creates, checks and advances the replication slot of change data capture.

The slot only ever moves to the position of a state that the host has stored, so that whatever the host lost can be
read again.
"""
from __future__ import annotations

import time

from psycopg import errors, sql

from ..cdc import REFRESH_STEPS
from ..protocol import ConfigError, Output, RefreshRequired, TransientError

IN_USE_SECONDS = 30
FAILOVER_VERSION_MIN = 170000


def format_lsn(lsn: int) -> str:
    return f"{lsn >> 32:X}/{lsn & 0xFFFFFFFF:X}"


def parse_lsn(text: str) -> int:
    high, low = text.split("/")
    return int(high, 16) << 32 | int(low, 16)


def value(connection, query, parameters=()):
    """The first column of the first row, or None if there is no row."""
    row = connection.execute(query, parameters).fetchone()
    return row[0] if row else None


def written_lsn(connection) -> int:
    """The end of the log on the server's disk: all that was committed before now comes earlier."""
    return parse_lsn(value(connection, "SELECT pg_current_wal_flush_lsn()::text"))


def next_lsn(connection) -> int:
    """The current end of the WAL, including asynchronous commits. A reader of the log reaches it soon."""
    # Assigning a transaction ID forces a commit record, which makes the WAL writer flush everything before it.
    return parse_lsn(value(connection, "SELECT pg_current_wal_insert_lsn()::text, txid_current()"))


def durable_lsn(connection) -> int:
    """Returns `next_lsn` when a crash can no longer undo it."""
    lsn = next_lsn(connection)
    while written_lsn(connection) < lsn:
        time.sleep(0.01)
    return lsn


def settled_lsn(connection, output: Output) -> int:
    """A place in the log such that any snapshot taken from now on shows all that was committed before it.

    A transaction is in the log a moment before others see it. So this waits for all that had begun, as the creation of
    a slot does.
    """
    lsn = durable_lsn(connection)
    transaction = value(connection, "SELECT txid_current()")
    delay = 0.01
    while value(connection, "SELECT txid_snapshot_xmin(txid_current_snapshot())") <= transaction:
        if delay > 1:
            output.log("INFO", "waiting for transactions that started before the snapshot to finish")
        time.sleep(delay)
        delay = min(delay * 2, 10)
    return lsn


def follow_megabytes(connection, configured: int) -> int:
    """How much WAL a run may follow if its host confirms nothing, so that the slot advances only between runs."""
    limit = value(connection, "SELECT setting::int FROM pg_settings WHERE name = 'max_slot_wal_keep_size'")
    # A slot also retains the WAL since the last checkpoint or so before its position, and the next run starts late.
    return configured if limit < 0 else min(configured, max(1, limit // 4))


def check_server(connection, slot: str) -> None:
    """Raises ConfigError if the server or the user cannot do logical decoding."""
    if value(connection, "SELECT pg_is_in_recovery()"):
        raise ConfigError("this server is a standby, but change data capture requires the primary. Check 'host'")
    if value(connection, "SHOW wal_level") != "logical":
        raise ConfigError("wal_level is not 'logical'. Run ALTER SYSTEM SET wal_level = logical and restart the server")
    name = f"millrace_check_{connection.info.backend_pid}"
    try:  # needs the same rights and the same free place as the real one, but waits for nobody
        connection.execute("SELECT pg_create_physical_replication_slot(%s, false, true)", [name])
        connection.execute("SELECT pg_drop_replication_slot(%s)", [name])
    except errors.InsufficientPrivilege:
        user = sql.Identifier(connection.info.user).as_string(None)
        raise ConfigError(f"the user cannot use replication slots. Run ALTER ROLE {user} REPLICATION") from None
    except errors.ConfigurationLimitExceeded:
        if not Slot(connection, slot).exists:
            raise


def try_lock(connection, slot: str) -> bool:
    """Keeps all other runs off the slot until the connection ends. Returns False if another run has the lock."""
    return value(connection, "SELECT pg_try_advisory_lock(hashtext('millrace source-postgres'), hashtext(%s))", [slot])


def lock(connection, slot: str) -> None:
    deadline = time.monotonic() + IN_USE_SECONDS
    while not try_lock(connection, slot):
        if time.monotonic() > deadline:
            raise TransientError(f"the slot '{slot}' is in use by another run of source-postgres. Stop that run, or"
                                 " configure a different 'slot'")
        time.sleep(0.1)


class Slot:
    """The slot of the configuration, as the server has it."""

    def __init__(self, connection, name: str):
        self.name = name
        row = connection.execute(
            "SELECT plugin, database = current_database(), wal_status, confirmed_flush_lsn::text"
            " FROM pg_replication_slots WHERE slot_name = %s", [name]).fetchone()
        self.exists = row is not None
        if not self.exists:
            return
        plugin, is_here, wal_status, confirmed = row
        if plugin != "pgoutput" or not is_here:
            raise ConfigError(f"the slot '{name}' belongs to another database or plugin. Configure a different 'slot'")
        if wal_status == "lost" or confirmed is None:
            raise RefreshRequired(
                f"the slot '{name}' has lost changes, because PostgreSQL invalidated it (see max_slot_wal_keep_size"
                " and idle_replication_slot_timeout)."
                f" Run SELECT pg_drop_replication_slot('{name}'), then refresh all streams ({REFRESH_STEPS})")
        self.confirmed = parse_lsn(confirmed)

    def create(self, connection, output: Output) -> None:
        output.log("INFO", f"creating the replication slot '{self.name}'; this waits for open transactions to finish")
        failover = ", failover => true" if connection.info.server_version >= FAILOVER_VERSION_MIN else ""
        connection.execute(f"SELECT pg_create_logical_replication_slot(%s, 'pgoutput'{failover})", [self.name])

    def require(self, lsn: int) -> None:
        """Raises ConfigError unless the slot still has all changes from `lsn` on."""
        if not self.exists:
            raise RefreshRequired(
                f"the slot '{self.name}' no longer exists, so the changes since the saved state are lost."
                f" Refresh all streams ({REFRESH_STEPS})")
        if lsn < self.confirmed:
            raise RefreshRequired(
                f"the saved state is at {format_lsn(lsn)}, but the slot '{self.name}' has already advanced to"
                f" {format_lsn(self.confirmed)}, so the changes in between are lost. Either the state was restored from"
                " a backup, or another program uses the slot. If one does, configure a different 'slot'. Then refresh"
                f" all streams ({REFRESH_STEPS})")

    def advance(self, connection, lsn: int) -> None:
        """Lets the server discard the WAL before `lsn`, which the host has confirmed."""
        deadline = time.monotonic() + IN_USE_SECONDS
        while True:
            try:
                connection.execute("SELECT pg_replication_slot_advance(%s, %s::pg_lsn)", [self.name, format_lsn(lsn)])
                return
            except errors.ObjectInUse as error:
                if time.monotonic() > deadline:
                    raise TransientError(f"{error.diag.message_primary}. Stop the process that is reading the slot, or"
                                         " configure a different 'slot'") from None
                time.sleep(0.1)
