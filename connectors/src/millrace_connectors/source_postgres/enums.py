"""Detects ALTER TYPE … RENAME VALUE, which changes the values of rows without leaving changes in the WAL."""
from __future__ import annotations

from psycopg import Connection

from .catalog import Catalog
from .fingerprint import published_columns
from .tables import Table

# Follows arrays and domains to their element and base types.
LABELS = """
WITH RECURSIVE used (root, type) AS (
    SELECT type, type FROM unnest(%s::oid[]) type
    UNION
    SELECT root, greatest(typelem, typbasetype) FROM used JOIN pg_type ON oid = type)
SELECT root, oid, enumlabel FROM used JOIN pg_enum ON enumtypid = type"""


class EnumWatcher:
    """The labels are not part of the saved state, so a rename is detected only during a run."""

    def __init__(self) -> None:
        self._labels: dict[int, str] = {}

    def poll(self, connection: Connection, catalog: Catalog, tables: list[Table]) -> set[int]:
        """Returns the object IDs of the tables that use an enum whose value was renamed since the last call."""
        types = {table.oid: {int(column.type.partition(":")[0]) for column in published_columns(catalog, table)}
                 for table in tables}
        rows = connection.execute(LABELS, [list({oid for used in types.values() for oid in used})]).fetchall()
        renamed = {root for root, oid, label in rows if self._labels.get(oid, label) != label}
        self._labels = {oid: label for _, oid, label in rows}
        return {table for table, used in types.items() if used & renamed}
