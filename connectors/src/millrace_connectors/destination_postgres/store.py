"""A PostgreSQL database that takes batches, each in a transaction, and waits for a server that is away."""
from __future__ import annotations

import psycopg

from ..destination_state import digest
from ..destination_store import WAIT_SECONDS_MAX, SQLStore
from ..protocol import ConfigError, ConnectorError, Output, TransientError
from ..tables import RecordError, refuse_shared
from ..values import identifier, quoted
from .table import PostgresTable

# A connection that fails has no SQLSTATE, only text.
CONFIG_TEXTS = ("authentication failed", "no pg_hba.conf entry", "pg_hba.conf rejects", "no password supplied",
                "does not exist", "not permitted to log in", "permission denied for database", "does not support SSL",
                "certificate verify failed", "does not match host name")
# SQLSTATE prefixes for which a retry may succeed: connection errors, deadlocks and serialization failures, exhausted
# disk, memory or connections, locks, cancellation and shutdown, I/O errors, and expired sessions.
TRANSIENT_STATES = ("08", "40", "53000", "53100", "53200", "53300", "55006", "55P03", "57", "58", "25P03", "25P04")
# Internal errors, and objects that another session created at the same moment. All remaining states are permanent.
SYSTEM_STATES = ("XX", "42P06", "42P07", "42701", "42710")
# Invalid values, violated constraints, oversized rows or keys, and exceptions that a trigger raises.
RECORD_STATES = ("22", "23", "54000", "P0001")
# Replacing a large table, or waiting for the host, can take longer than any timeout that suits an application.
SETTINGS = {"statement_timeout": "0", "transaction_timeout": "0", "idle_in_transaction_session_timeout": "0",
            "lock_timeout": f"{WAIT_SECONDS_MAX}s", "standard_conforming_strings": "on", "DateStyle": "ISO",
            "jit": "off"}


def connect(config: dict) -> psycopg.Connection:
    connection = psycopg.connect(
        host=config["host"], port=config["port"], dbname=config["database"], user=config["username"],
        password=config.get("password"), sslmode=config["ssl_mode"], sslrootcert=config.get("ssl_root_certificate"),
        connect_timeout=20, application_name="destination-postgres", client_encoding="UTF8", prepare_threshold=None,
        # A server that vanished without a word is noticed after a minute.
        keepalives_idle=30, keepalives_interval=10, keepalives_count=3, tcp_user_timeout=60_000)
    connection.isolation_level = psycopg.IsolationLevel.READ_COMMITTED
    # Every other setting is local to a transaction, because a pooler hands its sessions to other clients.
    connection.execute("SELECT set_config('idle_session_timeout', '0', false) WHERE pg_backend_pid() = %s"
                       " AND current_setting('idle_session_timeout', true) <> '0'", [connection.info.backend_pid])
    is_standby = connection.execute("SELECT pg_is_in_recovery()").fetchone()[0]
    connection.commit()
    if is_standby:  # not a ConfigError, because a failover may be in progress
        connection.close()
        raise ConnectorError(f"the server at {config['host']} is a read-only standby. Set 'host' to the primary")
    return connection


def apply_settings(connection: psycopg.Connection) -> None:
    """Starts a transaction with `SETTINGS`, except those that the server is too old to have."""
    connection.execute("SELECT set_config(name, wanted, true) FROM unnest(%s::text[], %s::text[]) s (name, wanted)"
                       " WHERE current_setting(name, true) IS NOT NULL", [list(SETTINGS), list(SETTINGS.values())])


def explain(error: psycopg.Error) -> ConnectorError:
    """The error as the host should see it: what only the user can mend is a ConfigError."""
    text = error.diag.message_primary or str(error)
    state = error.sqlstate or ""
    if not state and any(part in text for part in CONFIG_TEXTS):
        return ConfigError(text)
    if state.startswith(TRANSIENT_STATES) or not state and isinstance(error, psycopg.OperationalError):
        return TransientError(text)
    if state == "23505" and error.diag.schema_name == "pg_catalog":
        return TransientError(f"another session created the same schema or table at the same time: {text}")
    if not state or state.startswith(SYSTEM_STATES):
        return ConnectorError(f"{text} (SQLSTATE {state})")
    # The details of other errors, such as a violated check constraint, contain the whole row.
    has_safe_detail = state.startswith(("0A", "23505", "2B", "42", "55"))
    parts = (text, error.diag.message_detail if has_safe_detail else None, error.diag.message_hint)
    kind = RecordError if state.startswith(RECORD_STATES) else ConfigError
    return kind(f"{'. '.join(part.rstrip('.') for part in parts if part)} (SQLSTATE {state})")


def ensure_schema(connection: psycopg.Connection, name: str) -> None:
    # IF NOT EXISTS would ask for the right to create schemas even where nothing is to be done.
    if connection.execute("SELECT FROM pg_namespace WHERE nspname = %s", [name]).fetchone() is None:
        connection.execute(f"CREATE SCHEMA IF NOT EXISTS {quoted(name)}")


class PostgresStore(SQLStore):
    driver_error = psycopg.Error
    explain = staticmethod(explain)

    def __init__(self, config: dict, streams: list, output: Output):
        super().__init__(config, streams, output)
        self.connection = None
        refuse_shared({stream: self.place_of(stream) for stream in streams})
        self.start()

    def place_of(self, stream) -> tuple:
        return identifier(stream.namespace or self.config["schema"]), identifier(stream.name)

    def begin(self, streams: list, writes: bool) -> None:
        if self.connection is None:
            self.connection = connect(self.config)
        apply_settings(self.connection)
        for place in sorted(map(self.place_of, streams)):
            self.connection.execute("SELECT pg_advisory_xact_lock(%s)", [int(digest(quoted(*place))[:15], 16)])

    def open_table(self, stream, progress) -> PostgresTable:
        schema, name = self.place_of(stream)
        ensure_schema(self.connection, schema)
        return PostgresTable(self.connection, self.streams.index(stream), stream, progress, (schema,), name)

    def commit(self) -> None:
        self.connection.commit()

    def rollback(self) -> None:
        self.connection.rollback()

    def close(self) -> None:
        if self.connection is not None:
            self.connection.close()
            self.connection = None
