"""Holds back the new rows of tables with a deferrable key until their transaction ends.

Rows may share such a key during a transaction. In WAL order, `SET id = id + 1` writes a new row 2 and then deletes the
old row 2, so a destination that deduplicates by `id` would lose the new row. Sending the deletes first prevents that.
"""
from __future__ import annotations

import hashlib
import json
import sqlite3
from collections.abc import Iterator


class DeferredRows:
    """A multiset of rows, each a list of JSON members. SQLite moves them to a temporary file if they exceed its cache.

    Invariant: it contains the rows that the current transaction has written and not deleted.
    """

    def __init__(self) -> None:
        self._database = sqlite3.connect("")
        self._database.executescript("CREATE TABLE rows (digest BLOB, members TEXT); CREATE INDEX i ON rows (digest)")

    def add(self, members: list[str]) -> None:
        self._database.execute("INSERT INTO rows VALUES (?, ?)", [digest(members), json.dumps(members)])

    def remove(self, members: list[str]) -> bool:
        """Removes one equal row. Returns False if there is none, because the row is older than the transaction."""
        return self._database.execute("DELETE FROM rows WHERE rowid = (SELECT max(rowid) FROM rows WHERE digest = ?)",
                                      [digest(members)]).rowcount > 0

    def drain(self) -> Iterator[list[str]]:
        """Yields the rows in the order in which they were added, and then releases the storage."""
        for members, in self._database.execute("SELECT members FROM rows ORDER BY rowid"):
            yield json.loads(members)
        self._database.close()


def digest(members: list[str]) -> bytes:
    return hashlib.sha256(json.dumps(members).encode()).digest()
