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
CONFIG_TEXTS = ("authentication failed", "no pg_hba.conf entry", "no password supplied", "does not exist")
# Authorization, no such database, no such schema, missing rights, a row or a key that is too large.
CONFIG_STATES = ("28", "3D", "3F", "42501", "54")


def connect(config: dict) -> psycopg.Connection:
    return psycopg.connect(
        host=config["host"], port=config["port"], dbname=config["database"], user=config["username"],
        password=config.get("password"), sslmode=config["ssl_mode"], sslrootcert=config.get("ssl_root_certificate"),
        connect_timeout=20, application_name="destination-postgres", client_encoding="UTF8",
        # A server that vanished without a word is noticed after a minute.
        keepalives_idle=30, keepalives_interval=10, keepalives_count=3, tcp_user_timeout=60_000)


def explain(error: psycopg.Error) -> ConnectorError:
    """The error as the host should see it: what only the user can mend is a ConfigError."""
    text = error.diag.message_primary or str(error)
    state = error.sqlstate or ""
    if state.startswith(CONFIG_STATES) or not state and any(part in text for part in CONFIG_TEXTS):
        return ConfigError(text)
    if isinstance(error, (psycopg.errors.FeatureNotSupported, psycopg.errors.UniqueViolation)):
        # A view uses a column that must be widened; a table has several rows with what is now the key.
        return ConfigError(f"{text}: {error.diag.message_detail}")
    if isinstance(error, psycopg.OperationalError):
        return TransientError(text)
    return ConnectorError(f"{text} (SQLSTATE {state})")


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
            except psycopg.OperationalError as error:
                reason = explain(error)
                if isinstance(reason, ConfigError) or time.monotonic() > deadline:
                    raise reason from error
                self.output.log("WARN", f"{reason}; retrying in {pause:g} s")
                time.sleep(pause)
                pause = min(pause * 2, RETRY_SECONDS_MAX)
            except psycopg.Error as error:
                # Someone has changed the tables, or has given columns types that the data does not fit any more.
                if mended:
                    raise explain(error) from error
                mended, frees_types = True, isinstance(error, psycopg.DataError)
                self.output.log("WARN", f"{explain(error)}; reloading the table definitions and retrying")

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
        except BaseException:
            self.reset()
            raise

    def reset(self) -> None:
        """Forgets what an interrupted transaction may have undone."""
        self.tables.clear()
        self.connection.close()

    def close(self) -> None:
        self.connection.close()
