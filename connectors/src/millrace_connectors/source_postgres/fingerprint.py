"""Detects DDL that changes a table's rows, or interrupts their publication, without leaving changes in the WAL.

Each stream's state holds a fingerprint of the table's catalog rows. It uses object IDs and row versions (`xmin`), so a
change is detected even if it was reverted between two runs. Columns are stored as digests to keep the state small.
"""
from __future__ import annotations

import hashlib
import math
from dataclasses import dataclass, field
from typing import NamedTuple

from .catalog import Attribute, Catalog, quote
from .pgoutput import Relation
from .tables import Table


class Fingerprint(NamedTuple):
    publication: int
    publication_version: str
    membership: str
    """Identifies the catalog rows that put the table in the publication. Empty if it is not published."""
    is_filtered: bool
    file: int
    key: list[str]
    key_numbers: list[int]
    last_column: int
    """The highest column number in use, including dropped columns."""
    column_numbers: str
    column_definitions: str
    column_versions: str
    partitions: dict[str, str]
    """`attachment:file` for the object ID of each partition."""
    labels: str = ""
    """The highest object ID of the columns' enum values and a digest of the values. Empty if there are none."""


@dataclass
class Drift:
    """What to report and what to copy again after a fingerprint has changed."""

    warnings: list[str] = field(default_factory=list)
    key_warning: str = ""
    copies_table: bool = False
    copied_partitions: list[int] = field(default_factory=list)

    @property
    def needs_snapshot(self) -> bool:
        """Whether rows have changed in a way that a new snapshot repairs."""
        return bool(self.warnings or self.copied_partitions) and not self.key_warning


def digest(values: object) -> str:
    return hashlib.sha256(repr(values).encode()).hexdigest()[:12]


def published_columns(catalog: Catalog, table: Table) -> list[Attribute]:
    return [one for one in catalog.definitions[table.oid].attributes
            if not one.is_dropped and catalog.publication.publishes_column(table.oid, one.name, one.generated)]


def labels_of(catalog: Catalog, columns: list[Attribute], last_label: float = math.inf) -> str:
    """With `last_label`, ignores the enum values that were added after that one."""
    labels = sorted({label for column in columns for label in catalog.labels[column.type_oid].items()
                     if label[0] <= last_label})
    return f"{labels[-1][0]}:{digest(labels)}" if labels else ""


def fingerprint(catalog: Catalog, table: Table, last_column: int | None = None) -> Fingerprint:
    """With `last_column`, ignores the columns that were added after that one."""
    publication = catalog.publication
    root, *partitions = catalog.tree(catalog.definitions[table.oid])
    entry = publication.entries.get(root.oid)
    membership = ["all"] if publication.has_all_tables else [str(entry.oid)] if entry else []
    if root.schema_oid in publication.schemas:
        membership.append(f"{publication.schemas[root.schema_oid]}:{root.schema_version}")
    last_column = last_column or len(root.attributes)
    columns = [one for one in published_columns(catalog, table) if one.number <= last_column]
    numbers = {one.name: one.number for one in root.attributes}
    return Fingerprint(
        publication.oid, publication.version, ",".join(membership), bool(entry and (entry.columns or entry.row_filter)),
        root.file, table.key, [numbers.get(name, 0) for name in table.key], last_column,
        digest([one.number for one in columns]), digest([(one.name, one.type) for one in columns]),
        digest([one.version for one in columns]), {str(one.oid): f"{one.attachment}:{one.file}" for one in partitions},
        labels_of(catalog, columns))


def same_publication(saved: Fingerprint, now: Fingerprint) -> bool:
    return (saved.publication, saved.publication_version, saved.membership) == (
        now.publication, now.publication_version, now.membership)


def current_names(saved: Fingerprint | None, catalog: Catalog, table: Table, relation: Relation) -> list[str]:
    """Translates column names from a WAL position after `saved` into the names that the columns have now.

    The WAL has no column numbers. Positions identify columns as long as none was dropped or unpublished. Otherwise only
    the key's columns are translated.
    """
    logged = [column.name for column in relation.columns]
    renamed: dict[str, str] = {}
    if saved:
        now = fingerprint(catalog, table, saved.last_column)
        columns = published_columns(catalog, table)
        added = catalog.definitions[table.oid].attributes[saved.last_column:]
        if (same_publication(saved, now) and saved.column_numbers == now.column_numbers
                and len(logged) <= len(columns) and all(one in columns for one in added)):
            return [one.name for one in columns[:len(logged)]]
        if saved.key_numbers != now.key_numbers:
            return logged
        renamed = {name: now.key[index] for index, name in enumerate(saved.key)}
    flagged = [column.name for column in relation.columns if column.is_key]
    key = [name for name in table.columns if name in table.key]
    if not relation.has_full_identity and len(flagged) == len(key):
        renamed = {name: key[index] for index, name in enumerate(flagged) if saved or name not in table.columns}
    return [name if renamed.get(name, name) in logged else renamed[name] for name in logged]


def compare(saved: Fingerprint, catalog: Catalog, table: Table) -> Drift:
    drift = Drift()
    now = fingerprint(catalog, table, saved.last_column)
    if saved.key_numbers != now.key_numbers or saved.key != now.key:
        old, new = (", ".join(map(quote, key)) for key in (saved.key, now.key))
        drift.key_warning = (f"The key of {table.title} changed from ({old}) to ({new}). Records have the new key from"
                             " now on")
    if not same_publication(saved, now):
        drift.copies_table = True
        drift.warnings.append(
            f"Copying {table.title} again, because the publication {catalog.publication.title} was altered or"
            " temporarily did not include the table, so changes may be missing. No deletes are sent for rows that were"
            " removed in the meantime")
        return drift
    is_rewritten = saved.file != now.file
    for oid, version in now.partitions.items():
        partition = catalog.definitions[int(oid)]
        name = f"The partition {partition.title} of {table.title}"
        before = saved.partitions.get(oid)
        if version == before or (not before and partition.was_created_as_partition):
            continue
        if before and before.startswith(f"{partition.attachment}:"):
            is_rewritten = True
            drift.warnings.append(rewrite_warning(name))
        elif not table.key:
            drift.warnings.append(f"{name} was attached. The rows that it had then are missing, because a table without"
                                  " a key cannot be copied in part")
        else:
            drift.copied_partitions.append(partition.oid)
            if before:
                drift.warnings.append(f"{name} was detached and attached again, so it is copied again. No deletes are"
                                      " sent for rows that were removed in the meantime")
    if removed := saved.partitions.keys() - now.partitions.keys():
        drift.warnings.append(f"Partitions of {table.title} were detached or dropped ({len(removed)} in total). No"
                              " deletes are sent for their rows")
    # PostgreSQL does not allow SET UNLOGGED on a table that is listed by name, and the WAL reports its truncation.
    if saved.file != now.file and (table.oid not in catalog.publication.entries or catalog.publication.omitted):
        drift.warnings.append(rewrite_warning(table.title))
    if ((saved.column_numbers, saved.column_definitions) != (now.column_numbers, now.column_definitions)
            or (is_rewritten and saved.column_versions != now.column_versions)):
        drift.warnings.append(f"A column of {table.title} was renamed, dropped or converted. Rows that have not changed"
                              " since then are not sent again")
    elif saved.labels and saved.labels != labels_of(
            catalog, [one for one in published_columns(catalog, table) if one.number <= saved.last_column],
            int(saved.labels.partition(":")[0])):
        drift.warnings.append(f"A value of an enum that {table.title} uses was renamed. Rows that have not changed"
                              " since then were sent with the old value")
    for column in published_columns(catalog, table):
        if column.number > saved.last_column and (column.has_default or is_rewritten):
            drift.warnings.append(f"The column {quote(column.name)} was added to {table.title}. Its value is missing"
                                  " for rows that have not changed since then")
    return drift


def rewrite_warning(name: str) -> str:
    return (f"{name} was truncated or rewritten. VACUUM FULL and CLUSTER are harmless, but after TRUNCATE or SET"
            " UNLOGGED, changes are missing")
