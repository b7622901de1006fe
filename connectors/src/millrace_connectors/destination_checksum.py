"""Maintains a checksum of the values that a destination wrote, to detect updates by other clients."""
from __future__ import annotations

import time
from typing import TYPE_CHECKING

from .destination_state import ChecksumState

if TYPE_CHECKING:
    from .tables import Table

VERIFY_TIME_SHARE = 0.01
"""The share of time for counting rows, and again for checksums. A larger table is therefore verified less often."""
SMALL_TABLE_ROWS_MAX = 100_000
"""A table of this size is also verified at the start and end of every run."""
CHECKSUM_ROWS_MAX = 20_000_000
"""Writes wait for a scan, so a larger table is only counted."""


class TableChecksum:
    """The sum of one hash per row. Each write subtracts the rows that it replaces and adds those that it stores.

    Hashes are computed from the stored values, so conversions by the database do not count as changes.

    Invariant: appending a column that is null leaves a row's hash unchanged.
    """

    def __init__(self, table: Table) -> None:
        self._table = table
        self._state = table.state
        self._due_ms = self._state.checksum.due_ms if self._state.checksum else 0

    @property
    def columns(self) -> list[str]:
        """The columns to hash, or none if the table has no checksum."""
        return ["_airbyte_raw_id", *self._state.checksum.columns] if self._state.checksum else []

    @property
    def is_table_too_large(self) -> bool:
        return self._rows > CHECKSUM_ROWS_MAX

    def add(self, difference: int) -> None:
        if self._state.checksum:
            self._state.checksum.total += difference

    def add_empty_column(self, name: str) -> None:
        if self._state.checksum:
            self._state.checksum.columns[name] = self._table.columns[name]

    def ensure(self) -> None:
        """Starts from the present rows, unless the checksum already covers the written columns."""
        table, checksum = self._table, self._state.checksum
        columns = {name: table.columns[name] for name in self._state.columns}
        if not table.verifies or self.is_table_too_large:
            self._state.checksum = None
        elif not checksum or checksum.columns != columns or not self._is_usable(checksum):
            self._state.checksum = checksum = ChecksumState(table.current[-1], table.hash_format, columns)
            self._scan(checksum)

    def is_due(self, is_run_boundary: bool) -> bool:
        return is_run_boundary and self._rows <= SMALL_TABLE_ROWS_MAX or time.time() * 1000 >= self._due_ms

    def finds_change(self) -> bool:
        """Scans the table, and accepts its present rows for later comparisons."""
        checksum = self._state.checksum
        if not checksum or not self._is_usable(checksum):
            return False
        expected = checksum.total
        self._scan(checksum)
        return checksum.total != expected

    @property
    def _rows(self) -> int:
        return self._state.rows.get(self._table.current[-1], 0)

    def _is_usable(self, checksum: ChecksumState) -> bool:
        table = self._table
        return ((checksum.table, checksum.format) == (table.current[-1], table.hash_format)
                and checksum.columns.items() <= table.columns.items())

    def _scan(self, checksum: ChecksumState) -> None:
        began = time.monotonic()
        checksum.total = self._table.hash_all_rows()
        self._due_ms = int((time.time() + (time.monotonic() - began) / VERIFY_TIME_SHARE) * 1000)
        if self._rows > SMALL_TABLE_ROWS_MAX:  # an idle connector of a small table would write constantly
            checksum.due_ms = self._due_ms
