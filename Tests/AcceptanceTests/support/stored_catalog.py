"""Reads and edits the catalog of a data directory, and checks that an old store has been migrated.

docs/dev/formats.md describes the entries.
"""

import contextlib
import hashlib
import json
import pathlib
import sqlite3
from typing import Any

from support.server import PATIENCE, files_under

Entries = dict[tuple[str, str], bytes]
"""The values of a catalog, by bucket and key."""

FORMAT = 2
MARKER_PREFIX = "requires-newer-millrace-for-"
VERSION = ("counters", f"{MARKER_PREFIX}store-format")
MIGRATED, MIGRATING = b"2", b"2 from 1"


class DirectoryCatalog:
    """The `catalog.db` of a data directory."""

    def __init__(self, data: pathlib.Path) -> None:
        self.path = data / "catalog.db"

    def entries(self) -> Entries:
        with contextlib.closing(sqlite3.connect(f"{self.path.as_uri()}?mode=ro", PATIENCE, uri=True)) as database:
            rows = database.execute("SELECT bucket, key, CAST(value AS BLOB) FROM entries")
            return {(bucket, key): value for bucket, key, value in rows}

    def put(self, entries: Entries) -> None:
        with contextlib.closing(sqlite3.connect(self.path, PATIENCE)) as database, database:
            for (bucket, key), value in entries.items():
                database.execute("UPDATE counter SET revision = revision + 1")
                database.execute(
                    "INSERT OR REPLACE INTO entries SELECT ?, ?, ?, revision FROM counter", (bucket, key, value))


def documents(entries: Entries) -> dict[tuple[str, str], Any]:
    """Returns the subscriptions and connectors, which are the entries that can have decoys in format 1."""
    return {name: json.loads(value) for name, value in entries.items() if name[0] in ("subscriptions", "connectors")}


def with_decoys(entries: Entries) -> list[tuple[str, str]]:
    return [name for name, document in documents(entries).items() if "gated" in document]


def old_markers(entries: Entries) -> list[tuple[str, str]]:
    return [name for name in entries if name[0] == "counters" and name[1].startswith(MARKER_PREFIX) and name != VERSION]


def assert_migrated(entries: Entries) -> None:
    assert entries.get(VERSION) == MIGRATED, entries.get(VERSION)
    assert with_decoys(entries) == [], with_decoys(entries)
    assert old_markers(entries) == [], old_markers(entries)


def file_digests(data: pathlib.Path) -> dict[str, str]:
    """Returns a digest of each file. Omits the lock, and SQLite's shared memory and empty log, which readers create."""
    digests = {}
    for path in files_under(data):
        is_empty_log = path.name.endswith("-wal") and path.stat().st_size == 0
        if path.name != "lock" and not path.name.endswith("-shm") and not is_empty_log:
            with path.open("rb") as file:
                digests[str(path.relative_to(data))] = hashlib.file_digest(file, "sha1").hexdigest()
    return digests
