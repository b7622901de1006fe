"""Writes each record of one stream once, to a numbered sequence of Parquet files.

The footer of each file holds the progress up to that file. Creating the file therefore commits its rows together with
the means to recognize them when the host delivers them again.
"""
from __future__ import annotations

import json
import re
import secrets
from dataclasses import dataclass, field

import pyarrow  # type: ignore[import-untyped]
import pyarrow.parquet  # type: ignore[import-untyped]

from ..destination import Stream
from ..destination_keys import Record, times_of
from ..destination_state import from_fields
from ..protocol import ConfigError, Output, encode, gap_time_ms
from .columns import EXTRACTED_AT, META, RAW_ID, Columns
from .folders import Folder

FILE_NAME = re.compile(r"part-(\d{12})-[0-9a-f]{8}\.parquet")
"""The random part keeps a second writer from overwriting a file in a bucket."""
RECORD_ID = re.compile(r"(\d{1,20})-(r?)(\d+)")
"""A shard and an offset, or the hash of a key if the record is one of a view's initial rows."""
PROGRESS_KEY = b"millrace"
REPORTED_FIELDS_MAX = 8  # in one run


@dataclass
class Progress:
    """The field names are stored in the files, and must not change."""

    generation: int = 0
    first_file: int = 0
    """The number of the first file of the latest replacement."""
    positions: dict[str, list[int]] = field(default_factory=dict)
    """By origin and shard: the offset of the last record, and the greatest timestamp."""
    columns: dict[str, list[str]] = field(default_factory=dict)
    """By field: the name and the type of its column."""


class Dataset:
    """Invariant: `_progress` covers the files and `_pending`, and is stored only together with `_pending`."""

    def __init__(self, folder: Folder, stream: Stream, output: Output) -> None:
        self._folder, self._stream, self._output = folder, stream, output
        self._pending: list[Record] = []
        self._initial_rows: set[tuple[str, int]] | None = None
        folder.lock()
        files = self._files()
        self._next_file = files[-1][0] + 1 if files else 0
        self._progress = self._read_progress(files[-1][1]) if files else Progress()
        if stream.generation_min and (stream.starts_over or self._progress.generation != stream.generation):
            self._progress = Progress(stream.generation, self._next_file)
        self._columns = Columns(self._progress.columns, stream)
        self._reported_fields: set[str] = set()
        numbers = [number for number, _ in files if number >= self._progress.first_file]
        if len(set(numbers)) < len(numbers):
            self._report(f"Two connectors have written to {folder.path} at the same time, so records can be missing "
                         "or duplicated. Give each connector its own 'path' or 'name'.", "surplus")
        elif not files and stream.reports_empty:
            output.empty_table()

    def add(self, records: list[Record]) -> None:
        new = [record for record, time_ms in zip(records, times_of(records)) if self._admit(record["id"], time_ms)]
        if len(new) < len(records):
            self._output.warn_once(f"Skipping records that were already written to {self._folder.path}. "
                                   "To write all records again, reset the connector with --replace.")
        self._pending += new

    def flush(self) -> None:
        if not self._pending:
            return
        table, misfits = self._columns.table(self._pending)
        for name in sorted(misfits - self._reported_fields)[:REPORTED_FIELDS_MAX - len(self._reported_fields)]:
            self._reported_fields.add(name)
            self._report(f"Values of the field {name!a} do not fit a column in {self._folder.path}. They are null "
                         f"there, and kept in the column {META}. Set the field's type in 'schema'.", "lasting")
        content = pyarrow.BufferOutputStream()
        with pyarrow.parquet.ParquetWriter(content, table.schema, compression="zstd") as writer:
            writer.write_table(table)
            writer.add_key_value_metadata({PROGRESS_KEY: encode(vars(self._progress))})
        self._folder.write(f"part-{self._next_file:012d}-{secrets.token_hex(4)}.parquet", content.getvalue())
        self._next_file += 1
        self._pending = []

    def complete(self) -> None:
        """Deletes the files that this run replaces, if any."""
        if self._stream.generation_min:
            for number, name in self._files():
                if number < self._progress.first_file:
                    self._folder.delete(name)

    def _admit(self, record_id: str, time_ms: int) -> bool:
        """Returns False for a record that was written before, and otherwise advances the progress."""
        match = RECORD_ID.fullmatch(record_id)
        if not match:
            return True
        if match[2]:
            if self._initial_rows is None:
                self._initial_rows = self._read_initial_rows()
            return (record_id, time_ms) not in self._initial_rows
        shard, offset = f"{self._stream.origin}/{match[1]}", int(match[3])
        last_offset, newest_ms = self._progress.positions.get(shard, (-1, 0))
        # A restored server uses offsets again, but with later timestamps.
        if offset <= last_offset and time_ms <= newest_ms:
            return False
        self._progress.positions[shard] = [offset, max(time_ms, newest_ms)]
        return True

    def _files(self) -> list[tuple[int, str]]:
        return sorted((int(match[1]), name) for name in self._folder.names() if (match := FILE_NAME.fullmatch(name)))

    def _read_progress(self, name: str) -> Progress:
        try:
            with self._folder.open(name) as file:
                return from_fields(Progress, json.loads(pyarrow.parquet.read_metadata(file).metadata[PROGRESS_KEY]))
        except (KeyError, TypeError, ValueError):
            raise ConfigError(f"{self._folder.path}/{name} is corrupt, or another program has rewritten it. "
                              "Restore or rename the file.") from None

    def _read_initial_rows(self) -> set[tuple[str, int]]:
        """A view's initial rows have no offsets, so they are recognized by their IDs and timestamps."""
        rows: set[tuple[str, int]] = set()
        for number, name in self._files():
            if number >= self._progress.first_file:
                with self._folder.open(name) as file:
                    table = pyarrow.parquet.ParquetFile(file).read([RAW_ID, EXTRACTED_AT])
                pairs = zip(table[RAW_ID].to_pylist(), table[EXTRACTED_AT].cast("int64").to_pylist())
                rows.update(pair for pair in pairs if "-r" in pair[0])
        return rows

    def _report(self, message: str, cause: str) -> None:
        self._output.log("WARN", message)
        if self._stream.has_extensions:
            self._output.gap(message, gap_time_ms(), cause)
