"""Finds out whether a primary key differs from the record keys of a change stream, and so needs `RowKeys`."""
from __future__ import annotations

from collections.abc import Sequence

from .destination import Stream
from .destination_keys import Record, canonical, is_delete, is_null_record, json_or_text
from .destination_records import Records
from .destination_rows import RowKeys
from .destination_state import CHANGE_PREFIX, ChangeState, StateTable, digest

PROBED_RECORDS_MAX = 5000
"""After this many records whose two keys are equal, the connector stops paying for `RowKeys`."""


class ChangeKeys:
    """Maintains the `ChangeState` of one stream and primary key."""

    def __init__(self, stream: Stream, table: StateTable) -> None:
        self._stream = stream
        self._table = table
        self._prefix = CHANGE_PREFIX + digest(repr((stream.origin, stream.key)))[:7]
        self.state = table.state.changes.setdefault(self._prefix, ChangeState())

    def start_over(self, replaces: bool) -> None:
        """Keeps `differs`, so that loading the stream again does not repeat a wrong guess."""
        if replaces:
            self._table.forget(CHANGE_PREFIX)
            for state in self._table.state.changes.values():
                state.ambiguous_rows = state.probed_records = 0
        self.state.has_entries = True

    def observe(self, records: Records, keys_agree: bool) -> None:
        """`keys_agree` says whether the record keys so far encode the primary key, where a record has both."""
        state, fields = self.state, self._stream.key
        if not state.differs:
            has_changes = records.envelope.any_has("change")
            state.differs = has_changes and not (keys_agree and self._deletes_have_key(records))
        if state.differs:
            state.extends_key = state.extends_key and len(fields) > 1 and all(
                extends_record_key(record, fields) for record in records if "key" in record and not is_delete(record))
        elif state.has_entries:
            state.probed_records += len(records)
            if not has_changes or state.probed_records > PROBED_RECORDS_MAX:
                self._table.forget(self._prefix)
                state.has_entries, state.probed_records, state.ambiguous_rows = False, 0, 0
                self._table.save()  # later DDL commits in MySQL

    def row_keys(self) -> RowKeys:
        state = self.state
        return RowKeys(self._stream.key, self._table, self._prefix, is_ordered=self._stream.is_ordered,
                       saves_records=state.differs and not state.extends_key,
                       keeps_versions=state.differs and state.extends_key)

    def _deletes_have_key(self, records: Records) -> bool:
        fields = set(self._stream.key)
        return records.data.all_have(fields) or not any(
            "key" in record and is_delete(record) and not is_null_record(record)
            for record in records if not record["data"].keys() >= fields)


def extends_record_key(record: Record, fields: Sequence[str]) -> bool:
    """Whether the primary key consists of all values of the record key and at least one more."""
    values = {canonical(record["data"].get(field)) for field in fields}
    parsed = json_or_text(record["key"])
    parts = parsed if type(parsed) is list else [parsed]
    return canonical(record["key"]) in values or len(parts) < len(fields) and values >= set(map(canonical, parts))
