"""Remembers the primary key of each row of an input whose changes identify rows by their record key."""
from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from .destination_keys import DELETED_AT, Record, canonical, is_delete, is_null_record, times_of
from .destination_state import StateTable, digest
from .values import decode, json_text

HOLDERS_MAX = 16
SAVED_RECORD_BYTES_MAX = 256 << 10


@dataclass
class Row:
    """The record keys that have one primary key, each by the name of its entry."""

    count: int
    shown: str | None
    """The record key whose values the table shows, or None if it no longer has this primary key."""
    holders: list[list[Any]]
    """The name and timestamp of the latest record keys, oldest first."""

    @classmethod
    def parse(cls, entry: str | None) -> Row:
        count, shown, *holders = json.loads(entry) if entry else (0, None)
        return cls(count, shown, holders)

    @property
    def entry(self) -> str | None:
        return json.dumps([self.count, self.shown, *self.holders]) if self.count else None

    @property
    def is_ambiguous(self) -> bool:
        return self.count > bool(self.shown)

    @property
    def newest(self) -> str | None:
        return self.holders[-1][0] if self.holders else self.shown

    def add(self, name: str, time_ms: int) -> None:
        self.count += 1
        self.holders = sorted([*self.holders, [name, time_ms]], key=lambda holder: holder[1])[-HOLDERS_MAX:]

    def remove(self, name: str) -> None:
        self.count -= 1
        self.holders = [holder for holder in self.holders if holder[0] != name]
        if self.shown == name:
            self.shown = None


class RowKeys:
    """Translates one batch. Its entries in the companion table change only in `save`.

    Each record key has an entry with its primary key, and each primary key has one with its `Row`.

    Shards are read in any order, so a row can take a primary key before another row has released it. With
    `saves_records`, an entry also holds the record, so that the row that remains can be written again.
    """

    def __init__(self, fields: Sequence[str], table: StateTable, prefix: str, *, is_ordered: bool,
                 saves_records: bool = False, keeps_versions: bool = False) -> None:
        self._fields = set(fields)
        self._table = table
        self._prefix = prefix
        self._is_ordered = is_ordered
        self._saves_records = saves_records
        self._keeps_versions = keeps_versions
        self._stored: dict[str, str] = {}
        self._entries: dict[str, str | None] = {}
        self.added_ambiguous_rows = 0
        """The change in the number of primary keys that do not show their only record key."""
        self.has_kept_version = False
        """Whether `keeps_versions` has left a row under an earlier primary key."""

    def translate(self, records: list[Record]) -> list[Record]:
        """Returns the final write or delete of each primary key, and the records that identify no row."""
        names = [self._name("record", record.get("key", "")) for record in records]
        keys = list(map(self._primary_key, records))
        self._stored = self._table.entries(names)
        held = {name: entry.partition("\n")[0] for name, entry in self._stored.items()}
        row_names = {key: self._name("row", key) for key in {*keys, *held.values()} if key}
        self._stored |= self._table.entries(list(row_names.values()))
        rows = {key: Row.parse(self._stored.get(name)) for key, name in row_names.items()}
        self.added_ambiguous_rows = -sum(row.is_ambiguous for row in rows.values())
        changed: dict[str, int] = {}  # the index of the last record that changed each primary key
        output: list[tuple[int, Record]] = []
        for index, (record, name, key, time_ms) in enumerate(zip(records, names, keys, times_of(records))):
            deletes = is_delete(record)
            if "key" not in record or not (key or deletes):
                output.append((index, record))
                continue
            if earlier := held.pop(name, None):
                rows[earlier].remove(name)
                if earlier != key and self._is_version(record):
                    self.has_kept_version = True
                    if earlier in changed:
                        position = changed.pop(earlier)
                        output.append((position, records[position]))
                else:
                    changed[earlier] = index
            if key:
                changed[key] = index
                if not deletes:
                    held[name] = key
                    rows[key].add(name, 0 if self._is_ordered else time_ms)
        latest = {name: record for name, record in zip(names, records) if name in held and self._has_key(record)}
        output += self._resolve(changed, rows, records, latest)
        self.added_ambiguous_rows += sum(row.is_ambiguous for row in rows.values())
        self._entries = {name: None for name in names if name not in held}
        self._entries |= {name: held[name] + self._saved_text(record) for name, record in latest.items()}
        self._entries |= {row_names[key]: row.entry for key, row in rows.items()}
        return [record for _, record in sorted(output, key=lambda item: (item[0], not is_delete(item[1])))]

    def save(self) -> None:
        changed = {name: entry for name, entry in self._entries.items() if entry != self._stored.get(name)}
        self._table.set_entries(changed)

    def _resolve(self, changed: dict[str, int], rows: dict[str, Row], records: list[Record],
                 latest: dict[str, Record]) -> list[tuple[int, Record]]:
        """Makes each changed primary key show its newest record key, or deletes it if it has none."""
        wanted = {key: name for key in changed if (name := rows[key].newest) and name != rows[key].shown}
        entries = self._table.entries([name for name in wanted.values() if name not in latest])
        saved = {name: decode(text) for name, entry in entries.items() if (text := entry.partition("\n")[2])}
        output = []
        for key, index in changed.items():
            if not rows[key].count:
                output.append((index, {**records[index], "data": {**decode(key), DELETED_AT: True}}))
            elif key in wanted and (record := latest.get(wanted[key]) or saved.get(wanted[key])):
                rows[key].shown = wanted[key]
                output.append((index, record))
        return output

    def _is_version(self, record: Record) -> bool:
        """A delete that omits a part of the primary key refers to the latest row instead."""
        return self._keeps_versions and self._has_key(record) and not (
            is_delete(record) and any(record["data"][field] is None for field in self._fields))

    def _saved_text(self, record: Record) -> str:
        if not self._saves_records:
            return ""
        text = json_text({name: record[name] for name in ("id", "emitted_at", "data", "meta") if name in record})
        return f"\n{text}" if len(text) <= SAVED_RECORD_BYTES_MAX else ""

    def _name(self, kind: str, text: str) -> str:
        return self._prefix + digest(kind + text)[len(self._prefix):]

    def _has_key(self, record: Record) -> bool:
        return "key" in record and record["data"].keys() >= self._fields and not is_null_record(record)

    def _primary_key(self, record: Record) -> str | None:
        return canonical({field: record["data"][field] for field in self._fields}) if self._has_key(record) else None
