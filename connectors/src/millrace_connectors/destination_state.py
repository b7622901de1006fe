"""Stores what a destination knows about a table in a companion table, in the same transactions as the rows."""
from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

from .destination_keys import Changes, shard_of
from .destination_records import Records

T = TypeVar("T")
Query = Callable[[str], list[tuple[Any, ...]]]
LIST_LENGTH_MAX = 500
STATEMENT_BYTES = 1 << 20
ROW_PREFIX, CHANGE_PREFIX = "r", "k"
"""The entries of `RowKeys` for a view and for a change stream. The names of tombstones are hexadecimal."""


@dataclass
class Gap:
    """A finding that the table differs from its input."""

    message: str
    at_ms: int
    cause: str | None


@dataclass
class ChecksumState:
    table: str
    format: str
    columns: dict[str, str]
    """The type of each hashed column, in hashing order."""
    total: int = 0
    due_ms: int = 0


@dataclass
class ChangeState:
    has_entries: bool = False
    """Whether `RowKeys` has seen every record since the stream's beginning."""
    differs: bool = False
    """Whether some change record had a record key other than its primary key."""
    extends_key: bool = True
    """Whether each such primary key consisted of the record key and more fields."""
    probed_records: int = 0
    ambiguous_rows: int = 0


@dataclass
class TableState:
    """The field names are stored, as are those of the nested classes, and must not change."""

    columns: dict[str, str | None] = field(default_factory=dict)
    """The columns that records write, each with the type that the connector gave it, or None if the user created it."""
    rows: dict[str, int] = field(default_factory=dict)
    """The expected number of rows in the table and in its pending replacement, by table name."""
    generation: int | None = None
    """The last generation that was started to replace the table."""
    newest_ms: int = 0
    """The greatest timestamp of a processed record."""
    newest_tombstone_ms: int = 0
    newest_without_origin_ms: int = 0
    origins: dict[str, int | None] = field(default_factory=dict)
    """For each origin, the timestamp after which its record IDs get a suffix. The first origin needs no suffix."""
    rewrites_duplicates: bool = False
    """Whether a redelivered record rewrites its row in append mode, which repairs its values."""
    key_encodings: dict[str, list[Any]] = field(default_factory=dict)
    """The candidates of `KeyEncoding`."""
    keys: dict[str, list[str]] = field(default_factory=dict)
    """The primary key by table name, for a database whose indexes do not show it."""
    gaps: dict[str, Gap] = field(default_factory=dict)
    """The latest finding of each kind. They remain until the host starts over."""
    gap_at_ms: int = 0
    """The time of the latest finding."""
    checksum: ChecksumState | None = None
    changes: dict[str, ChangeState] = field(default_factory=dict)
    """By the prefix of the entries, which identifies the origin and the primary key."""
    restores: dict[str, str] = field(default_factory=dict)
    """For each origin, its last known restore."""
    row_source: str | None = None
    """Identifies the view, connector and primary key for which `RowKeys` has an entry for every row."""
    ambiguous_rows: int = 0
    writers: dict[str, int] = field(default_factory=dict)
    """For each origin, the time at which another one began to replace its rows, or 0."""

    @classmethod
    def parse(cls, document: str) -> TableState:
        stored = json.loads(document)
        state = from_fields(cls, stored)
        state.gaps = {kind: from_fields(Gap, gap) for kind, gap in stored.get("gaps", {}).items()}
        if message := stored.get("gap"):  # a stored state can hold a single finding under this name
            cause = stored.get("gap_cause")
            state.gaps[cause or "table"] = Gap(message, state.gap_at_ms, cause)
        state.changes = {name: from_fields(ChangeState, one) for name, one in stored.get("changes", {}).items()}
        state.checksum = from_fields(ChecksumState, stored["checksum"]) if stored.get("checksum") else None
        return state

    def unique_ids(self, records: Records, origin: str | None) -> list[str]:
        """Makes record IDs unique among servers. A record that may have been stored without its origin keeps its ID."""
        ids = records.ids
        if origin is None:
            self.newest_without_origin_ms = self.newest_ms
            return ids
        suffix = digest(origin)[:12]
        boundary_ms = self.origins.setdefault(suffix, self.newest_without_origin_ms if self.origins else None)
        if boundary_ms is None:
            return ids
        return [f"{record_id}@{suffix}" if int(float(emitted_at)) > boundary_ms else record_id
                for record_id, emitted_at in zip(ids, records.emitted_at)]


class StateTable:
    """A table of names and values, with one row for the state and one tombstone for each deleted key.

    The caller must hold the lock that excludes other connectors from the stream's table.
    """

    def __init__(self, quoted_name: str, query: Query) -> None:
        self.name = quoted_name
        self._query = query
        self._document = self._read()
        self.is_new = self._document is None
        self.state = TableState.parse(self._document or "{}")

    def is_current(self) -> bool:
        """Returns False if another connector has written the table since this object loaded or saved the state."""
        return self._read() == self._document

    def save(self) -> None:
        document = json.dumps(self.state, default=vars)
        if self._document is None:
            self._query(f"INSERT INTO {self.name} VALUES ('state', {literal(document)})")
        elif document != self._document:
            self._query(f"UPDATE {self.name} SET value = {literal(document)} WHERE name = 'state'")
        self._document = document

    def without_deleted(self, changes: Changes) -> Changes:
        """Omits the changes that are older than a delete from another shard. The keys must be distinct."""
        if not self.state.newest_tombstone_ms:
            return changes
        late = {digest(change.key): change for change in changes if change.time_ms < self.state.newest_tombstone_ms}
        deleted = {late[name].key for name, value in self.entries(list(late)).items()
                   if late[name].is_older_than(*json.loads(value))}
        return changes.select([position for position, key in enumerate(changes.keys) if key not in deleted])

    def add_tombstones(self, changes: Changes) -> None:
        if not any(changes.deletes):
            return
        for deletes in chunks([change for change in changes if change.is_delete and shard_of(change.record_id)]):
            rows = {digest(change.key): json.dumps([change.record_id, change.time_ms]) for change in deletes}
            self.set_entries(rows)
            newest_ms = max(change.time_ms for change in deletes)
            self.state.newest_tombstone_ms = max(self.state.newest_tombstone_ms, newest_ms)

    def entries(self, names: list[str]) -> dict[str, str]:
        return {name: value for part in chunks(names)
                for name, value in self._query(f"SELECT name, value FROM {self.name} WHERE name IN {literals(part)}")}

    def set_entries(self, entries: Mapping[str, str | None]) -> None:
        """A value of None deletes its entry."""
        for names in chunks(list(entries)):
            self._query(f"DELETE FROM {self.name} WHERE name IN {literals(names)}")
            rows = [literals((name, value)) for name in names if (value := entries[name]) is not None]
            step = max(1, STATEMENT_BYTES // max(map(len, rows), default=1))
            for start in range(0, len(rows), step):
                self._query(f"INSERT INTO {self.name} VALUES {', '.join(rows[start:start + step])}")

    def forget(self, prefix: str) -> None:
        self._query(f"DELETE FROM {self.name} WHERE substr(name, 1, {len(prefix)}) = {literal(prefix)}")

    def restart(self) -> None:
        """Forgets the row counts, checksum, keys and gaps, before the stream is delivered from its beginning."""
        self._query(f"DELETE FROM {self.name} WHERE name <> 'state'"
                    f" AND substr(name, 1, 1) NOT IN {literals((ROW_PREFIX, CHANGE_PREFIX))}")
        self.state.newest_tombstone_ms = 0
        self.state.gaps.clear()
        self.state.checksum = None
        self.state.rows.clear()
        self.state.key_encodings.clear()

    def _read(self) -> str | None:
        rows = self._query(f"SELECT value FROM {self.name} WHERE name = 'state'")
        return str(rows[0][0]) if rows else None


def from_fields(kind: Callable[..., T], stored: Mapping[str, Any]) -> T:
    """Creates a data class, and ignores the fields of later versions."""
    return kind(**{name: value for name, value in stored.items() if name in kind.__annotations__})


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def literal(text: str) -> str:
    """Returns a standard SQL string. Every destination turns off backslash escapes in its session."""
    return "'" + text.replace("'", "''") + "'"


def literals(texts: Sequence[str]) -> str:
    return f"({', '.join(map(literal, texts))})"


def chunks(items: list[T]) -> Iterator[list[T]]:
    return (items[start:start + LIST_LENGTH_MAX] for start in range(0, len(items), LIST_LENGTH_MAX))
