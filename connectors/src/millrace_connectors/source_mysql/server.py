"""Checks the server's settings, the user's privileges, and that the binary log still has a saved position."""
from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

import pymysql
from pymysql.constants import ER

from ..mysql import Config, Connection, error_code, is_mariadb, query, quote, version
from ..protocol import ConfigError, RefreshRequired, TransientError
from .binlog import FIRST_OFFSET, REFRESH_ALL, LogReader, Position
from .tables import Table
from .wire import connect

REQUIRED_SETTINGS = {"log_bin": "ON", "binlog_format": "ROW", "binlog_row_image": "FULL", "binlog_row_metadata": "FULL",
                     "binlog_row_value_options": "", "binlog_transaction_compression": "OFF",
                     "binlog_storage_engine": ""}
DENIED_CODES = {ER.DBACCESS_DENIED_ERROR, ER.ACCESS_DENIED_ERROR, ER.SPECIFIC_ACCESS_DENIED_ERROR}


def log_status(connection: Connection) -> list[tuple[Any, ...]]:
    has_old_syntax = is_mariadb(connection) or version(connection) < (8, 2)
    return query(connection, "SHOW MASTER STATUS" if has_old_syntax else "SHOW BINARY LOG STATUS")


def log_end(connection: Connection) -> Position:
    return Position(*log_status(connection)[0][:2])


def file_identity(config: Config, file: str) -> str:
    with connect(config) as connection:
        return LogReader(connection, Position(file, FIRST_OFFSET)).file_identity


def is_replica(connection: Connection) -> bool:
    if is_mariadb(connection):
        return any(count != "0" for _, count in query(connection, "SHOW GLOBAL STATUS LIKE 'Slaves_running'"))
    return bool(query(connection, "SHOW SLAVE STATUS" if version(connection) < (8, 0, 22) else "SHOW REPLICA STATUS"))


def verify(connection: Connection, config: Config, tables: list[Table], other_problems: list[str]) -> None:
    """Raises one ConfigError that names every wrong setting, every missing privilege, and `other_problems`."""
    settings = dict(query(connection, "SHOW GLOBAL VARIABLES WHERE variable_name LIKE '%log%'"))
    problems = [f"The server setting {name} is '{settings[name]}'. Set it to '{wanted}'."
                for name, wanted in REQUIRED_SETTINGS.items() if settings.get(name, wanted) != wanted]
    user, _, host = query(connection, "SELECT CURRENT_USER()")[0][0].rpartition("@")

    @contextlib.contextmanager
    def requiring(grant: str) -> Iterator[None]:
        """Privileges are tested by using them, because they can come from roles and wildcards."""
        try:
            yield
        except pymysql.Error as error:
            if error_code(error) not in DENIED_CODES:
                raise
            problems.append(f"A privilege is missing. Run GRANT {grant} TO {quote(user)}@{quote(host)}.")

    schemas = sorted({table.schema for table in tables} or {config["database"]})
    with requiring("REPLICATION CLIENT ON *.*"):
        for _, _, included, ignored, *_ in log_status(connection):
            for schema in schemas:
                if schema not in included.split(",") if included else schema in ignored.split(","):
                    option = "binlog_do_db" if included else "binlog_ignore_db"
                    problems.append(f"The server option {option} excludes {quote(schema)}. Remove the option.")
        name = "log_replica_updates" if "log_replica_updates" in settings else "log_slave_updates"
        if settings[name] != "ON" and is_replica(connection):
            problems.append(f"The server is a replica, and its setting {name} is 'OFF'. Set it to 'ON'.")
    # The server checks the privilege before it looks for a log, which may be disabled.
    with requiring("REPLICATION SLAVE ON *.*"), contextlib.suppress(TransientError):
        file_identity(config, "")
    for schema in [] if is_mariadb(connection) else schemas:
        with requiring(f"LOCK TABLES ON {quote(schema)}.*"):
            probe_lock(connection, schema)
    if problems or other_problems:
        raise ConfigError(" ".join(problems + other_problems))


def probe_lock(connection: Connection, schema: str) -> None:
    """Tests the LOCK TABLES privilege on a table that does not exist, so that no writer has to wait."""
    try:
        query(connection, f"LOCK TABLES {quote(schema, 'millrace privilege check')} READ")
        query(connection, "UNLOCK TABLES")
    except pymysql.Error as error:
        if error_code(error) not in (ER.NO_SUCH_TABLE, ER.TABLEACCESS_DENIED_ERROR):
            raise


def verify_position(connection: Connection, config: Config, position: Position, identity: str) -> None:
    """Raises ConfigError unless the log that was read up to `position` still exists."""
    sizes = {name: size for name, size, *_ in query(connection, "SHOW BINARY LOGS")}
    if not sizes.get(position.file):
        raise RefreshRequired(f"The binary log {position.file} was purged before the connector finished reading it."
                              f" {REFRESH_ALL}. To keep logs longer, increase binlog_expire_logs_seconds")
    if sizes[position.file] < position.offset or file_identity(config, position.file) != identity:
        raise RefreshRequired(f"The binary log {position.file} differs from the one that was read up to offset"
                              f" {position.offset}, so the server was reset, restored or replaced. {REFRESH_ALL}")
