"""Connects to PostgreSQL, and turns its errors into what the user can do about them."""
from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator

import psycopg

from ..protocol import ConfigError, ConnectorError, RefreshRequired, TransientError
from .parameters import address, connection_string

VERSION_MIN = 130000  # wal_status of slots, publish_via_partition_root
SETTINGS = {
    # Text that reads the same everywhere; values.py relies on it.
    "client_encoding": "UTF8", "TimeZone": "UTC", "DateStyle": "ISO", "IntervalStyle": "iso_8601",
    "bytea_output": "hex", "extra_float_digits": "1",
    # A long read is no mistake.
    "statement_timeout": "0", "lock_timeout": "0", "idle_in_transaction_session_timeout": "0",
    "idle_session_timeout": "0", "transaction_timeout": "0", "tcp_user_timeout": "0", "jit": "off",
    # A serializable read could make the application's transactions fail with serialization errors.
    "default_transaction_isolation": "read committed",
    # Policies are checked explicitly (problems.py), so that one that shows every row is accepted.
    "row_security": "on",
    # While the host takes nothing, nobody answers the server; yet its shutdown waits for an answer.
    "wal_sender_timeout": "5min",
    # A reader that was killed gives up its place at once, one whose machine died soon.
    "tcp_keepalives_idle": "10", "tcp_keepalives_interval": "5", "tcp_keepalives_count": "3",
}
ENCODING_ADVICE = ("A text value cannot be converted to UTF-8. Correct the value. If it was written after the initial"
                   " snapshot began, it remains in the write-ahead log, so also refresh all streams (:reset).")
CONFIG_STATES = {
    "22021": ENCODING_ADVICE,
    "22P05": ENCODING_ADVICE,
    "28": "Check 'username' and 'password', and pg_hba.conf on the server.",
    "3D000": "Check 'database'.",
    "42501": "The README of source-postgres lists the required privileges.",
    "53400": "All replication slots are in use. Increase max_replication_slots on the server.",
}
CONFIG_TEXTS = {
    "authentication failed": "28", "no pg_hba.conf entry": "28", "no password supplied": "28",
    "does not exist": "3D000",
}
INVALID_PARAMETER = re.compile(r'invalid ("?\w+"? value|integer value|port number)|could not match \d+ |weak sslmode')
PROXIES: set[str] = set()
"""The connection strings that lead to a proxy, so that each one is probed only once."""


def connect(config: dict, **options) -> psycopg.Connection:
    """A connection that commits each statement and writes values as values.py expects them.

    A pooler hands its sessions to other clients, so there the connection is one transaction with local settings.
    """
    connection = open_connection(config, **options)
    if connection.info.server_version < VERSION_MIN:
        raise ConfigError(f"PostgreSQL {VERSION_MIN // 10000} or later is required")
    is_pooled = is_behind_pooler(connection, config)
    if is_pooled and config["replication"]["method"] == "cdc":
        connection.close()
        raise ConfigError(f"{address(config)} is a connection pooler, but change data capture requires a direct"
                          " connection. Set 'host' and 'port' to those of PostgreSQL itself")
    if is_pooled:
        connection.prepare_threshold = None
        connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    apply = ("SELECT set_config(name, wanted, %s) FROM pg_settings"  # older servers lack some
             " JOIN unnest(%s::text[], %s::text[]) s (wanted_name, wanted) ON name = wanted_name")
    connection.execute(apply, [is_pooled, list(SETTINGS), list(SETTINGS.values())])
    if not is_pooled:
        with contextlib.suppress(psycopg.errors.InvalidParameterValue):  # a server on Windows accepts only 0
            connection.execute(apply, [False, ["client_connection_check_interval"], ["1000"]])
    return connection


def open_connection(config: dict, **options) -> psycopg.Connection:
    try:
        return psycopg.connect(connection_string(config), autocommit=True, **options)
    except psycopg.Error as error:
        if isinstance(error, psycopg.ProgrammingError) or INVALID_PARAMETER.search(str(error)):
            raise ConfigError(f"The connection parameters are invalid: {error}") from error
        raise


def is_behind_pooler(connection: psycopg.Connection, config: dict) -> bool:
    """Poolers and proxies announce a process ID of their own. Only a proxy passes any startup option to the server."""
    if connection.execute("SELECT pg_backend_pid()").fetchone() == (connection.info.backend_pid,):
        return False
    if connection_string(config) in PROXIES:
        return False
    try:
        with open_connection(config, options=f"{connection.info.options} -c millrace.probe=on".strip()) as probe:
            if probe.execute("SELECT current_setting('millrace.probe', true)").fetchone() != ("on",):
                return True
    except psycopg.OperationalError as error:
        if "support" not in str(error):  # PgBouncer: "unsupported startup parameter"
            raise
        return True
    PROXIES.add(connection_string(config))
    return False


@contextlib.contextmanager
def explained(config: dict):
    """Raises PostgreSQL's errors as a ConfigError with advice, or as a TransientError."""
    try:
        yield
    except psycopg.Error as error:
        raise explain(error, config) from error


@contextlib.contextmanager
def reading(title: str) -> Iterator[None]:
    """Raises ConfigError with the name of the table `title` if a row or a missing privilege prevents reading it."""
    try:
        yield
    except (psycopg.errors.CharacterNotInRepertoire, psycopg.errors.UntranslatableCharacter) as error:
        raise RefreshRequired(f"Cannot read {title}: {error.diag.message_primary}. {ENCODING_ADVICE}") from error
    except psycopg.errors.ProgramLimitExceeded as error:
        raise ConfigError(f"Cannot read {title}, because a row exceeds a limit of PostgreSQL, such as 1 GB of JSON:"
                          f" {error.diag.message_primary}. Shorten or delete the row") from error
    except psycopg.errors.InsufficientPrivilege as error:
        raise ConfigError(f"Cannot read {title}: {error.diag.message_primary}. {CONFIG_STATES['42501']}") from error


def explain(error: psycopg.Error, config: dict) -> ConnectorError:
    text = error.diag.message_primary or str(error)
    state = error.sqlstate
    if state is None and isinstance(error, psycopg.OperationalError):  # while connecting there is only text
        state = next((state for part, state in CONFIG_TEXTS.items() if part in text), None)
        if state is None:
            return TransientError(f"cannot connect to {address(config)}: {text}."
                                  " Check 'host', 'port' and 'ssl_mode', and check that the server is running.")
    advice = CONFIG_STATES.get(state) or CONFIG_STATES.get((state or "")[:2])
    if advice:
        kind = RefreshRequired if advice is ENCODING_ADVICE else ConfigError
        return kind(f"{text}. {advice}")
    if isinstance(error, (psycopg.errors.UndefinedColumn, psycopg.errors.UndefinedTable)):
        return TransientError(f"a table changed while it was being read: {text}. The next run uses its new definition")
    if isinstance(error, psycopg.OperationalError):
        return TransientError(text)
    return ConnectorError(f"{text} (SQLSTATE {state})")
