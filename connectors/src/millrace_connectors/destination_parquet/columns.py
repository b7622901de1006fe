"""Turns records into an Arrow table, with one column for each top-level field."""
from __future__ import annotations

import collections
import hashlib
from typing import Any

import pyarrow  # type: ignore[import-untyped]

from ..cdc import CHANGE_PROPERTIES
from ..destination import Stream
from ..destination_keys import Record, times_of
from ..protocol import encode
from ..values import UNSTORABLE, json_text
from .column_types import MISFIT, declared_type, inferred_type, type_named

RAW_ID, EXTRACTED_AT, META = "_airbyte_raw_id", "_airbyte_extracted_at", "_airbyte_meta"
INFERRED_COLUMNS_MAX = 1000  # limits records that use data as field names


class Columns:
    def __init__(self, known: dict[str, list[str]], stream: Stream) -> None:
        """`known` has the column name and type of each field of the earlier files, and is updated in place."""
        self._known = known
        # The host omits the fields of change data capture from the columns of a captured table.
        schemas = {**stream.columns, **CHANGE_PROPERTIES} if stream.columns else {}
        schemas.update(stream.properties)
        self._declared = {field: kind for field, schema in schemas.items() if (kind := declared_type(schema))}
        for field, kind in self._declared.items():
            self._set_type(field, kind)

    def table(self, records: list[Record]) -> tuple[Any, set[str]]:
        """Returns the table, and the fields that had a value which was moved to the column `META`."""
        fields: dict[str, dict[int, Any]] = collections.defaultdict(dict)
        for row, record in enumerate(records):
            for field, value in record["data"].items():
                if value is not None:
                    fields[field][row] = value
        misfits: dict[int, dict[str, Any]] = collections.defaultdict(dict)
        for field, values in fields.items():
            if field not in self._known and len(self._known) >= INFERRED_COLUMNS_MAX:
                for row, value in values.items():
                    misfits[row][field] = value
            elif field not in self._declared:
                earlier = self._known[field][1] if field in self._known else None
                self._set_type(field, inferred_type(list(values.values()), earlier))
        arrays = {}
        for field, (name, kind) in self._known.items():
            arrow, convert = type_named(kind)
            cells = [None] * len(records)
            for row, value in fields.get(field, {}).items():
                try:
                    cells[row] = convert(value)
                except MISFIT:
                    misfits[row][field] = value
            arrays[name] = pyarrow.array(cells, arrow)
        arrays[RAW_ID] = pyarrow.array([record["id"] for record in records], pyarrow.string())
        arrays[EXTRACTED_AT] = pyarrow.array(times_of(records), pyarrow.timestamp("ms", "UTC"))
        arrays[META] = pyarrow.array([meta_of(misfits[row]) if row in misfits else None for row in range(len(records))],
                                     pyarrow.json_())
        return pyarrow.table(arrays), {field for values in misfits.values() for field in values}

    def _set_type(self, field: str, kind: str) -> None:
        if field not in self._known:
            # Many readers ignore the case of names.
            taken = [RAW_ID, EXTRACTED_AT, META, *(name for name, _ in self._known.values())]
            is_usable = field and not UNSTORABLE.search(field) and field.lower() not in map(str.lower, taken)
            suffix = hashlib.sha256(encode(field)).hexdigest()[:8]
            self._known[field] = [field if is_usable else f"{UNSTORABLE.sub('_', field)}_{suffix}", kind]
        self._known[field][1] = kind


def meta_of(misfits: dict[str, Any]) -> str:
    return encode({"changes": [
        {"field": field, "change": "NULLED", "reason": "DESTINATION_TYPECAST_ERROR", "original": json_text(value)}
        for field, value in misfits.items()]}).decode()
