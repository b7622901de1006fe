"""Remembers the primary key of each row of a view, whose changes identify rows only by their record key."""
from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from .destination_keys import DELETED_AT, Record, canonical, is_null_record
from .destination_state import ROW_PREFIX, StateTable, digest
from .values import decode


def entry_name(kind: str, text: str) -> str:
    return ROW_PREFIX + digest(kind + text)[len(ROW_PREFIX):]


class RowKeys:
    """Translates one batch. Its entries in the companion table change only in `save`.

    Each record key has an entry with its primary key. Each primary key has one with the number of record keys that
    have it, and the one among them whose values the table shows, if any.

    Invariant: `TableState.ambiguous_rows` counts the primary keys that do not show their only record key.
    """

    def __init__(self, fields: Sequence[str], table: StateTable) -> None:
        self._fields = fields
        self._table = table
        self._stored: dict[str, str] = {}
        self._entries: dict[str, str] = {}

    def translate(self, records: list[Record]) -> list[Record]:
        """Replaces null records by deletes, and adds a delete wherever a row's primary key changes."""
        names = [entry_name("record", record.get("key", "")) for record in records]
        keys = [self._primary_key(record) for record in records]
        self._stored = self._table.entries(names)
        self._stored |= self._table.entries([entry_name("row", key) for key in {*keys, *self._stored.values()} if key])
        self._entries = dict(self._stored)
        translated = []
        for record, name, key in zip(records, names, keys):
            if "key" not in record:
                translated.append(record)
                continue
            earlier = self._entries.pop(name, None)
            if earlier and not self._count(earlier, name, -1) and earlier != key:
                translated.append({**record, "data": {**decode(earlier), DELETED_AT: True}})
            if key:
                self._entries[name] = key
                self._count(key, name, 1)
            if not is_null_record(record):
                translated.append(record)
        return translated

    def save(self) -> None:
        self._table.set_entries({name: self._entries.get(name) for name in {*self._stored, *self._entries}
                                 if self._entries.get(name) != self._stored.get(name)})

    def _primary_key(self, record: Record) -> str | None:
        data: dict[str, Any] = record["data"]
        if is_null_record(record) or data.get(DELETED_AT) is not None or not data.keys() >= set(self._fields):
            return None
        return canonical({field: data[field] for field in self._fields})

    def _count(self, key: str, record_name: str, change: int) -> int:
        """Adds or removes a record key, and returns how many then have the primary key."""
        name = entry_name("row", key)
        count, shown = json.loads(self._entries.pop(name, "[0, null]"))
        self._table.state.ambiguous_rows -= count > bool(shown)
        count += change
        shown = record_name if change > 0 else None if shown == record_name else shown
        self._table.state.ambiguous_rows += count > bool(shown)
        if count:
            self._entries[name] = json.dumps([count, shown])
        return int(count)
