"""Manages the connection, transactions and locks of destination-mysql."""
from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Any

import pymysql

from .. import mysql
from ..destination import Stream
from ..destination_state import digest
from ..destination_store import WAIT_SECONDS_MAX, SQLStore
from ..protocol import ConfigError, ConnectorError, Output, TransientError
from ..tables import Progress, RecordError, refuse_shared
from ..values import identifier, quoted
from .table import DUPLICATE_KEY, INVALID_IN_NAMES, INVALID_VALUE_CODES, MySQLTable

# With the last two modes, MySQL reads the standard identifiers and strings that the shared code writes.
SQL_MODE = "STRICT_ALL_TABLES,NO_AUTO_VALUE_ON_ZERO,NO_ENGINE_SUBSTITUTION,ANSI_QUOTES,NO_BACKSLASH_ESCAPES"
RECORD_CODES = {
    *INVALID_VALUE_CODES,
    DUPLICATE_KEY, 1048, 1451, 1452, 3819, 4025,  # violated constraints
    1117, 1118,  # too many columns, or an oversized row
    1644,  # a trigger's SIGNAL
}
DEFINITION_CODES = {1060, 1170, 1364, 1553, 1832, 1833, 3108, 3780, 3959}
"""Errors that a column, index or constraint of the user causes for every record."""


def connect(config: mysql.Config) -> mysql.Connection:
    connection = mysql.connect(config, sql_mode=SQL_MODE)
    mysql.query(connection, f"SET lock_wait_timeout = {WAIT_SECONDS_MAX}, sql_notes = 1, completion_type = 0,"
                            f" innodb_lock_wait_timeout = {WAIT_SECONDS_MAX}")
    return connection


def lock(connection: mysql.Connection, table: tuple[str, str]) -> None:
    """Excludes other connectors from a table. Unlike a row lock, a named lock survives the implicit commit of DDL."""
    if mysql.query(connection, "SELECT GET_LOCK(%s, %s)", [digest(quoted(*table)), WAIT_SECONDS_MAX]) != [(1,)]:
        raise TransientError(f"Another connector has locked the table {quoted(*table)} for {WAIT_SECONDS_MAX} seconds")


class MySQLStore(SQLStore):
    driver_error = pymysql.Error

    def __init__(self, config: dict[str, Any], streams: list[Stream], output: Output) -> None:
        super().__init__(config, streams, output)
        with mysql.explained(config):
            self._connection = connect(config)
            [(ignores_case,)] = mysql.query(self._connection, "SELECT @@lower_case_table_names")
        self._places = {}
        for stream in streams:
            database = config["database"]
            if stream.namespace:
                database = identifier(stream.namespace, invalid=INVALID_IN_NAMES)
            name = identifier(stream.name, invalid=INVALID_IN_NAMES)
            self._places[stream] = (database.lower(), name.lower()) if ignores_case else (database, name)
        refuse_shared(self._places)
        self.start()

    def begin(self, streams: Sequence[Stream], writes: bool) -> None:
        if not self._connection.open:
            self._connection = connect(self.config)
        self._connection.autocommit(False)
        for place in sorted(self._places[stream] for stream in streams):
            lock(self._connection, place)

    def open_table(self, stream: Stream, progress: Progress) -> MySQLTable:
        database, name = self._places[stream]
        if stream.namespace:
            mysql.query(self._connection, f"CREATE DATABASE IF NOT EXISTS {quoted(database)}")
        return MySQLTable(self._connection, stream, progress, database, name)

    def explain(self, error: pymysql.Error) -> ConnectorError:
        code, explained = mysql.error_code(error), mysql.explain(error, self.config)
        if code in DEFINITION_CODES:
            return ConfigError(f"{explained}. Correct the table's definition, and restart the connector.")
        return RecordError(str(explained)) if code in RECORD_CODES else explained

    def commit(self) -> None:
        self._connection.commit()
        mysql.query(self._connection, "DO RELEASE_ALL_LOCKS()")

    def rollback(self) -> None:
        self._connection.rollback()
        mysql.query(self._connection, "DO RELEASE_ALL_LOCKS()")

    def close(self) -> None:
        with contextlib.suppress(pymysql.Error):
            self._connection.close()
