"""Reads a publication, and the tables and partitions that it covers, from the system catalogs.

The queries avoid `pg_partition_tree` and `pg_publication_tables`, which lock every partition and could therefore
deadlock with the application's DDL.
"""
from __future__ import annotations

import collections
import re
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import psycopg
from psycopg import sql

Connection = psycopg.Connection[Any]
OPERATIONS = ("insert", "update", "delete", "truncate")

ENTRIES = """
SELECT prrelid, oid,
    (SELECT array_agg(attname::text ORDER BY attnum) FROM pg_attribute
     WHERE attrelid = prrelid AND attnum = ANY(prattrs::int2[])),
    pg_get_expr(prqual, prrelid), prqual::text
FROM pg_publication_rel WHERE prpubid = %s"""
ENTRIES_BEFORE_15 = "SELECT prrelid, oid, NULL, NULL, NULL FROM pg_publication_rel WHERE prpubid = %s"

# ATTACH PARTITION updates every column's catalog row. A column row that was written by the same command as the system
# column `ctid` therefore proves that the table has been a partition since its creation.
RELATIONS = """
WITH RECURSIVE tree (oid) AS (
    SELECT oid FROM pg_class WHERE relkind IN ('r', 'p') AND (oid = ANY(%(tables)s::oid[])
        OR oid >= 16384 AND relpersistence = 'p' AND (%(all)s OR relnamespace = ANY(%(schemas)s::oid[])))
    UNION
    SELECT c.oid FROM tree JOIN pg_inherits ON inhparent = tree.oid
    JOIN pg_class c ON c.oid = inhrelid AND c.relispartition)
SELECT c.oid, n.nspname, c.relname, n.oid, c.relkind, c.relpersistence = 'p', c.relfilenode, c.relreplident,
    ARRAY(SELECT unnest(indkey[0:indnkeyatts - 1]) FROM pg_index
          WHERE indrelid = c.oid AND indimmediate AND indisvalid AND indisprimary),
    ARRAY(SELECT unnest(indkey[0:indnkeyatts - 1]) FROM pg_index
          WHERE indrelid = c.oid AND indimmediate AND indisvalid AND indisreplident),
    i.inhparent, i.xmin::text,
    EXISTS (SELECT FROM pg_attribute a JOIN pg_attribute s ON s.attrelid = c.oid AND s.attnum = -1
            WHERE a.attrelid = c.oid AND a.attinhcount > 0 AND a.xmin = s.xmin AND a.cmin = s.cmin),
    (SELECT min(xmin::text) FROM pg_depend
     WHERE classid = 'pg_class'::regclass AND objid = c.oid AND refclassid = 'pg_namespace'::regclass),
    ARRAY(SELECT inhrelid FROM pg_inherits WHERE inhparent = c.oid AND c.relkind = 'r'),
    (SELECT x.relname::text || ARRAY(SELECT attname::text FROM pg_attribute
                                     WHERE attrelid = c.oid AND attnum = ANY(indkey[0:indnkeyatts - 1]))
     FROM pg_index JOIN pg_class x ON x.oid = indexrelid
     WHERE indrelid = c.oid AND indisunique AND indimmediate AND indisvalid AND indpred IS NULL AND indexprs IS NULL
       AND NOT EXISTS (SELECT FROM pg_attribute
                       WHERE attrelid = c.oid AND attnum = ANY(indkey[0:indnkeyatts - 1]) AND NOT attnotnull)
     ORDER BY indnkeyatts, indexrelid LIMIT 1),
    (SELECT json_agg(json_build_array(attnum, attname, atttypid || ':' || atttypmod, xmin::text, attgenerated,
                                      attisdropped, atthasdef OR atthasmissing OR attidentity <> '') ORDER BY attnum)
     FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0)
FROM tree JOIN pg_class c USING (oid) JOIN pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN pg_inherits i ON i.inhrelid = c.oid AND c.relispartition
ORDER BY c.oid"""

# Follows arrays, domains, composite types and ranges to the enums that they contain.
LABELS = """
WITH RECURSIVE used (root, type) AS (
    SELECT type, type FROM unnest(%s::oid[]) type
    UNION
    SELECT root, part FROM used JOIN pg_type t ON t.oid = type, LATERAL (
        SELECT greatest(typelem, typbasetype)
        UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0
        UNION ALL SELECT rngsubtype FROM pg_range WHERE rngtypid = t.oid) parts (part))
SELECT root, e.oid, e.xmin::text FROM used JOIN pg_enum e ON enumtypid = type"""


def quote(*names: str) -> str:
    return sql.Identifier(*names).as_string(None)


class Entry(NamedTuple):
    """A table that a publication lists by name. `oid` changes whenever the table is removed and added again."""

    oid: int
    columns: list[str] | None
    row_filter: str | None
    filter_column_numbers: set[int]


class Publication:
    """The definition of a publication. If it does not exist, `oid` is 0 and the rest is what this source creates."""

    def __init__(self, connection: Connection, name: str) -> None:
        self.name, self.title = name, quote(name)
        self.server_version = connection.info.server_version
        row = connection.execute(
            "SELECT oid, xmin::text, to_jsonb(p) FROM pg_publication p WHERE pubname = %s", [name]).fetchone()
        options: dict[str, Any] = row[2] if row else {}
        self.oid: int = row[0] if row else 0
        self.version: str = row[1] if row else ""
        """Changes whenever an option is set, even if it is set back later."""
        self.omitted = [operation for operation in OPERATIONS if not options.get(f"pub{operation}", True)]
        self.has_all_tables: bool = options.get("puballtables", False)
        self.via_root: bool = options.get("pubviaroot", True)
        self.has_generated_columns: bool = options.get("pubgencols") == "s" if row else self.server_version >= 180000
        is_15 = self.server_version >= 150000
        self.entries = {
            table: Entry(entry, columns, row_filter, set(map(int, re.findall(r":varattno (\d+)", tree or ""))))
            for table, entry, columns, row_filter, tree in connection.execute(
                ENTRIES if is_15 else ENTRIES_BEFORE_15, [self.oid])}
        self.schemas: dict[int, int] = dict(connection.execute(
            "SELECT pnnspid, oid FROM pg_publication_namespace WHERE pnpubid = %s", [self.oid]) if is_15 else [])

    def publishes_column(self, table: int, name: str, generated: str) -> bool:
        """`generated` is `pg_attribute.attgenerated`: empty, `s` (stored) or `v` (virtual)."""
        entry = self.entries.get(table)
        if entry and entry.columns:
            return name in entry.columns
        return not generated or (generated == "s" and self.has_generated_columns)

    def row_filter(self, table: int, schema: int) -> str | None:
        """PostgreSQL ignores a table's row filter if the publication also includes the table's schema."""
        entry = self.entries.get(table)
        return entry.row_filter if entry and schema not in self.schemas else None


class Attribute(NamedTuple):
    """A column. `version` changes whenever its definition is altered."""

    number: int
    name: str
    type: str
    version: str
    generated: str
    is_dropped: bool
    has_default: bool

    @property
    def type_oid(self) -> int:
        return int(self.type.partition(":")[0])


class Definition(NamedTuple):
    """A table or a partition. Single letters have the same meaning as in `pg_class`."""

    oid: int
    title: str
    schema_oid: int
    kind: str
    is_logged: bool
    file: int
    """Changes when the table is truncated or rewritten."""
    identity: str
    primary_key: list[str]
    identity_index: list[str]
    parent: int | None
    attachment: str | None
    """Changes when a partition is detached and attached again."""
    was_created_as_partition: bool
    schema_version: str | None
    """Changes when the table moves to another schema."""
    inheritors: list[int]
    unique_index: list[str] | None
    """The name of an index that could be the replica identity, followed by its columns."""
    attributes: list[Attribute]

    @property
    def identity_columns(self) -> list[str]:
        """The columns whose old values are in the WAL for an update or delete. Empty without a replica identity."""
        if self.identity == "f":
            return [attribute.name for attribute in self.attributes if not attribute.is_dropped]
        return {"d": self.primary_key, "i": self.identity_index}.get(self.identity, [])

    @property
    def publication_title(self) -> str:
        """The name for `FOR TABLE`, which would otherwise include the tables that inherit from this one."""
        return f"ONLY {self.title}" if self.inheritors else self.title


class Catalog:
    """A publication, with the definitions of `tables`, of all tables in the publication, and of their partitions."""

    def __init__(self, connection: Connection, publication: str, tables: Iterable[int]) -> None:
        self.publication = Publication(connection, publication)
        self.definitions: dict[int, Definition] = {}
        self._children: dict[int | None, list[Definition]] = collections.defaultdict(list)
        for row in connection.execute(RELATIONS, {
                "tables": [*tables, *self.publication.entries], "all": self.publication.has_all_tables,
                "schemas": list(self.publication.schemas)}):
            attributes = [Attribute(*values) for values in row[-1] or []]
            keys = [[one.name for one in attributes if one.number in numbers] for numbers in row[8:10]]
            definition = Definition._make([row[0], quote(*row[1:3]), *row[3:8], *keys, *row[10:-1], attributes])
            self.definitions[definition.oid] = definition
            self._children[definition.parent].append(definition)
        self.labels: dict[int, dict[int, str]] = collections.defaultdict(dict)
        """For each type, the object IDs of its enum values, each with a version that changes when it is renamed."""
        types = {one.type_oid for definition in self.definitions.values() for one in definition.attributes}
        for type_oid, label, version in connection.execute(LABELS, [list(types)]):
            self.labels[type_oid][label] = version

    def tree(self, table: Definition) -> Iterator[Definition]:
        """Yields `table` and then its partitions at every level."""
        yield table
        for child in self._children[table.oid]:
            yield from self.tree(child)

    def published_as(self, table: Definition) -> Definition | None:
        """The table whose column list and row filter apply to `table`, or None if `table` is not published."""
        publication = self.publication
        parent = self.definitions.get(table.parent or 0)
        ancestor = parent and self.published_as(parent)
        if ancestor:
            return ancestor if publication.via_root else table
        is_member = table.oid in publication.entries or table.schema_oid in publication.schemas
        return table if is_member or publication.has_all_tables else None
