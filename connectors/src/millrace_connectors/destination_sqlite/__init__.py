"""The Airbyte destination for SQLite: a table for each stream in one file, each record in it exactly once."""
from __future__ import annotations

import contextlib
import os
import pathlib
import sqlite3
import sys

from .. import protocol
from ..destination import Destination
from ..destination_keys import are_from_different_shards
from ..destination_store import WAIT_SECONDS_MAX, SQLStore
from ..protocol import ConfigError, ConnectorError, Output, TransientError
from ..tables import RecordError, refuse_shared
from ..values import identifier
from .table import SQLiteTable


@contextlib.contextmanager
def explained(path: str):
    """Raises SQLite's errors as what the user can do about them."""
    try:
        yield
    except sqlite3.DatabaseError as error:
        raise explain(error, path) from error


def explain(error: sqlite3.DatabaseError, path: str) -> ConnectorError:
    if isinstance(error, (sqlite3.IntegrityError, sqlite3.DataError)):
        return RecordError(str(error))
    is_permanent = "unable to open" in str(error) or "readonly" in str(error)
    kind = TransientError if isinstance(error, sqlite3.OperationalError) and not is_permanent else ConfigError
    return kind(f"{path}: {error}")


def file_identity(path: str) -> int | None:
    try:
        return os.stat(path).st_ino
    except OSError:
        return None


def connect(path: str) -> sqlite3.Connection:
    """A connection without transactions of its own, for any one thread at a time.

    - Raises: ConfigError if the path is relative: hosts run connectors in folders that they delete.
    """
    if not os.path.isabs(path):
        raise ConfigError(f"'path' must be an absolute path, but is '{path}'; "
                          "a connector's working directory is temporary")
    return sqlite3.connect(path, timeout=WAIT_SECONDS_MAX, isolation_level=None, check_same_thread=False)


class SQLiteStore(SQLStore):
    driver_error = sqlite3.DatabaseError

    def __init__(self, config: dict, streams: list, output: Output):
        super().__init__(config, streams, output)
        self.path = config["path"]
        self.connection = None
        self.file = None
        self.start()

    def begin(self, streams: list, writes: bool) -> None:
        if file_identity(self.path) != self.file:  # SQLite would keep writing to a deleted or replaced file
            self.close()
        if self.connection is None:
            self.connection = connect(self.path)
            self.connection.execute("PRAGMA journal_mode = WAL")  # readers and the writer do not wait for each other
            self.connection.execute("PRAGMA synchronous = FULL")  # a commit survives a loss of power
            self.connection.create_function("are_from_different_shards", 2, are_from_different_shards)
            self.file = file_identity(self.path)
            self.places = self.places_of(self.streams)
            refuse_shared(self.places)
        self.connection.execute("BEGIN IMMEDIATE" if writes else "BEGIN")

    def places_of(self, streams: list) -> dict:
        """The tables' names. SQLite has no schemas, and does not tell upper from lower case."""
        taken = [name for name, in self.connection.execute("SELECT name FROM sqlite_master WHERE type = 'table'")]
        places = {}
        for stream in streams:
            name = f"{stream.namespace}_{stream.name}" if stream.namespace else stream.name
            if name.lower().startswith("sqlite_"):
                name = "_" + name
            places[stream] = identifier(name, taken, str.lower),
            taken += places[stream]
        return places

    def open_table(self, stream, progress) -> SQLiteTable:
        return SQLiteTable(self.connection, stream, progress, (), *self.places[stream])

    def explain(self, error: sqlite3.DatabaseError) -> ConnectorError:
        return explain(error, self.path)

    def commit(self) -> None:
        self.connection.commit()

    def rollback(self) -> None:
        self.connection.rollback()

    def close(self) -> None:
        if self.connection is not None:
            self.connection.close()
            self.connection = None


class DestinationSQLite(Destination):
    folder = pathlib.Path(__file__).parent

    def check(self, config: dict, output: Output) -> None:
        """Makes a table and takes it back."""
        with explained(config["path"]), contextlib.closing(connect(config["path"])) as connection:
            connection.execute("BEGIN IMMEDIATE")
            connection.execute("CREATE TABLE _airbyte_check (id)")
            connection.execute("ROLLBACK")

    def open(self, config: dict, streams: list, output: Output) -> SQLiteStore:
        return SQLiteStore(config, streams, output)


def main() -> None:
    sys.exit(protocol.main(DestinationSQLite()))
