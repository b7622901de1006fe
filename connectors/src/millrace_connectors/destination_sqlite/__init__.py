"""The Airbyte destination for SQLite: a table for each stream in one file, each record in it exactly once."""
from __future__ import annotations

import contextlib
import os
import pathlib
import sqlite3
import sys

from .. import protocol
from ..destination import Destination, Store
from ..protocol import ConfigError, Output, TransientError
from ..tables import refuse_shared
from ..values import identifier
from .table import SQLiteTable

LOCK_SECONDS_MAX = 300  # how long another program may write to the file


@contextlib.contextmanager
def explained(path: str):
    """Raises SQLite's errors as what the user can do about them."""
    try:
        yield
    except sqlite3.IntegrityError as error:
        raise ConfigError(f"{error}: existing rows have duplicate values for the new primary key") from error
    except sqlite3.OperationalError as error:
        kind = ConfigError if "unable to open" in str(error) or "readonly" in str(error) else TransientError
        raise kind(f"{path}: {error}") from error
    except sqlite3.DatabaseError as error:
        raise ConfigError(f"{path}: {error}") from error


def connect(path: str) -> sqlite3.Connection:
    """A connection without transactions of its own, for any one thread at a time.

    - Raises: ConfigError if the path is relative: hosts run connectors in folders that they delete.
    """
    if not os.path.isabs(path):
        raise ConfigError(f"'path' must be an absolute path, but is '{path}'; "
                          "a connector's working directory is temporary")
    return sqlite3.connect(path, timeout=LOCK_SECONDS_MAX, isolation_level=None, check_same_thread=False)


class SQLiteStore(Store):
    def __init__(self, path: str, streams: list):
        self.path = path
        with explained(path):
            self.connection = connect(path)
            self.connection.execute("PRAGMA journal_mode = WAL")  # readers and the writer do not wait for each other
            self.connection.execute("PRAGMA synchronous = FULL")  # a commit survives a loss of power
            with self.transaction():
                places = self.places_of(streams)
                refuse_shared(places)
                self.tables = {stream: SQLiteTable(self.connection, stream, (), *place)
                               for stream, place in places.items()}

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

    def save(self, records: dict, complete: list) -> None:
        """
        - Raises: TransientError if another program writes for more than five minutes, or the disk is full.
        """
        with explained(self.path), self.transaction():
            for stream, messages in records.items():
                self.tables[stream].insert(messages)
            for stream in complete:
                self.tables[stream].complete()

    @contextlib.contextmanager
    def transaction(self):
        """All or nothing. After an exception the tables' columns may be others than remembered: the run must end."""
        self.connection.execute("BEGIN IMMEDIATE")
        try:
            yield
            self.connection.execute("COMMIT")
        except BaseException:
            if self.connection.in_transaction:
                self.connection.execute("ROLLBACK")
            raise

    def close(self) -> None:
        self.connection.close()


class DestinationSQLite(Destination):
    folder = pathlib.Path(__file__).parent

    def check(self, config: dict, output: Output) -> None:
        """Makes a table and takes it back."""
        with explained(config["path"]), contextlib.closing(connect(config["path"])) as connection:
            connection.execute("BEGIN IMMEDIATE")
            connection.execute("CREATE TABLE _airbyte_check (id)")
            connection.execute("ROLLBACK")

    def open(self, config: dict, streams: list, output: Output) -> SQLiteStore:
        return SQLiteStore(config["path"], streams)


def main() -> None:
    sys.exit(protocol.main(DestinationSQLite()))
