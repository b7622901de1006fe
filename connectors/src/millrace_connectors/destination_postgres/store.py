"""A PostgreSQL database that takes batches, each in a transaction, and waits for a server that is away."""
from __future__ import annotations

import time

import psycopg

from ..destination import Store
from ..protocol import ConfigError, ConnectorError, Output, TransientError
from ..tables import refuse_shared
from ..values import identifier, quoted
from .table import PostgresTable

AWAY_SECONDS_MAX = 300
RETRY_SECONDS_MAX = 10
# A connection that fails has no SQLSTATE, only text.
CONFIG_TEXTS = ("authentication failed", "no pg_hba.conf entry", "pg_hba.conf rejects", "no password supplied",
                "does not exist", "not permitted to log in", "permission denied for database", "does not support SSL",
                "certificate verify failed", "does not match host name")
# SQLSTATE prefixes for which a retry may succeed: connection errors, deadlocks and serialization failures, exhausted
# disk, memory or connections, locks, cancellation and shutdown, I/O errors, and expired sessions.
TRANSIENT_STATES = ("08", "40", "53000", "53100", "53200", "53300", "55006", "55P03", "57", "58", "25P03", "25P04")
# Internal errors, and objects that another session created at the same moment. All remaining states are permanent.
SYSTEM_STATES = ("XX", "42P06", "42P07", "42701", "42710")
# Replacing a large table, or waiting for the host, can take longer than any timeout that suits an application.
TIMEOUTS = ["statement_timeout", "transaction_timeout", "idle_in_transaction_session_timeout", "idle_session_timeout"]


def connect(config: dict) -> psycopg.Connection:
    connection = psycopg.connect(
        host=config["host"], port=config["port"], dbname=config["database"], user=config["username"],
        password=config.get("password"), sslmode=config["ssl_mode"], sslrootcert=config.get("ssl_root_certificate"),
        connect_timeout=20, application_name="destination-postgres", client_encoding="UTF8",
        # A server that vanished without a word is noticed after a minute.
        keepalives_idle=30, keepalives_interval=10, keepalives_count=3, tcp_user_timeout=60_000)
    connection.execute("SELECT set_config(name, '0', false) FROM pg_settings WHERE name = ANY(%s)", [TIMEOUTS])
    is_standby = connection.execute("SELECT pg_is_in_recovery()").fetchone()[0]
    connection.commit()
    if is_standby:  # not a ConfigError, because a failover may be in progress
        connection.close()
        raise ConnectorError(f"the server at {config['host']} is a read-only standby. Set 'host' to the primary")
    return connection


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
    return ConfigError(f"{'. '.join(part.rstrip('.') for part in parts if part)} (SQLSTATE {state})")


def ensure_schema(connection: psycopg.Connection, name: str) -> None:
    # IF NOT EXISTS would ask for the right to create schemas even where nothing is to be done.
    if connection.execute("SELECT FROM pg_namespace WHERE nspname = %s", [name]).fetchone() is None:
        connection.execute(f"CREATE SCHEMA IF NOT EXISTS {quoted(name)}")


class PostgresStore(Store):
    def __init__(self, config: dict, streams: list, output: Output):
        self.config = config
        self.output = output
        self.streams = streams
        self.tables: dict = {}
        self.written: set = set()  # streams for which this run has committed records
        refuse_shared({stream: self.place_of(stream) for stream in streams})
        try:
            self.connection = connect(config)
            self.open_tables()
            self.connection.commit()
        except psycopg.Error as error:
            raise explain(error) from error

    def place_of(self, stream) -> tuple:
        return identifier(stream.namespace or self.config["schema"]), identifier(stream.name)

    def open_tables(self) -> None:
        for number, stream in enumerate(self.streams):
            if stream not in self.tables:
                schema, name = self.place_of(stream)
                if stream in self.written and not self.connection.execute(
                        "SELECT to_regclass(%s)", [quoted(schema, name)]).fetchone()[0]:
                    self.output.log("WARN", f"the table {quoted(schema, name)} was dropped or renamed, so it is created"
                                            " again without its earlier rows. To load them again, reset this connector")
                    self.written.remove(stream)
                ensure_schema(self.connection, schema)
                self.tables[stream] = PostgresTable(self.connection, number, stream, (schema,), name)

    def save(self, records: dict, complete: list) -> None:
        """
        - Raises: TransientError if the server is away for more than five minutes.
        """
        deadline, pause, mended, frees_types = time.monotonic() + AWAY_SECONDS_MAX, 0.5, False, False
        while True:
            try:
                return self.save_once(records, complete, frees_types)
            except psycopg.Error as error:
                reason = explain(error)
                if isinstance(reason, TransientError) and time.monotonic() <= deadline:
                    self.output.log("WARN", f"{reason}; retrying in {pause:g} s")
                    time.sleep(pause)
                    pause = min(pause * 2, RETRY_SECONDS_MAX)
                elif mended or isinstance(reason, TransientError) or not error.sqlstate:
                    raise reason from error
                else:
                    # A table may have been altered or published since its definition was loaded.
                    mended, frees_types = True, isinstance(error, psycopg.DataError)
                    self.output.log("WARN", f"{reason}; reloading the table definitions and retrying")

    def save_once(self, records: dict, complete: list, frees_types: bool) -> None:
        try:
            if self.connection.closed:
                self.connection = connect(self.config)
            self.open_tables()
            for stream, messages in records.items():
                if frees_types:
                    self.tables[stream].free_types()
                self.tables[stream].insert(messages)
            for stream in complete:
                self.tables[stream].complete()
            self.connection.commit()
            self.written.update(records)
        except BaseException:
            self.reset()
            raise

    def reset(self) -> None:
        """Forgets what an interrupted transaction may have undone."""
        self.tables.clear()
        self.connection.close()

    def close(self) -> None:
        self.connection.close()
