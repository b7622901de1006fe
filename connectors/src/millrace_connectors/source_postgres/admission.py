"""Finds the tables that cannot be added to a capture, so that they are left out instead of stopping the others."""
from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any, Optional

from ..protocol import ConfigError
from . import problems, publication
from .catalog import Catalog, Connection, quote
from .problems import Problem
from .tables import Table, load_tables, require

StreamName = tuple[Optional[str], str]
"""The namespace and name of a configured stream."""

OWNERSHIP = """
SELECT pg_has_role(pubowner, 'USAGE'), pg_has_role(relowner, 'USAGE') FROM pg_publication p, pg_class c
WHERE p.oid = %s AND c.oid = %s"""


def obstacles(connection: Connection, config: dict[str, Any], catalog: Catalog, tables: Collection[Table]
              ) -> dict[int, str]:
    """The reason and the remedy for each of `tables` that cannot be captured, by object ID."""
    found = problems.refused_tables(connection, config, tables)
    for table in tables:
        if table.oid in found or table.oid not in catalog.definitions:
            continue
        if reason := problems.describe([*problems.table_problems(connection, catalog, table),
                                        *privilege_problems(connection, catalog, table)]):
            found[table.oid] = reason
    return found


def privilege_problems(connection: Connection, catalog: Catalog, table: Table) -> Iterator[Problem]:
    """Reports nothing without a publication. No table is captured then, and one statement must add them all."""
    statements = publication.statements_to_publish(catalog, [table])
    if not statements:
        return
    is_published = catalog.published_as(catalog.definitions[table.oid])
    for owns_publication, owns_table in connection.execute(OWNERSHIP, [catalog.publication.oid, table.oid]):
        if not owns_publication or not (owns_table or is_published):
            yield Problem(f"The user {quote(connection.info.user)} cannot add {table.title} to the publication"
                          f" {catalog.publication.title}, because that requires the owner of both",
                          "; ".join(statements))


def key_obstacle(catalog: Catalog, table: Table) -> str:
    """Why `table` has no key, and how to give it one. Empty if it has a key."""
    definition = catalog.definitions.get(table.oid)
    if table.key or not definition:
        return ""
    if definition.unique_index and not table.is_partitioned:
        index = quote(definition.unique_index[0])
        return problems.describe([Problem(f"The unique index {index} is not the table's replica identity",
                                          f"ALTER TABLE {table.title} REPLICA IDENTITY USING INDEX {index}")])
    return ("The table has no primary key, or only a deferrable one. Add a primary key, or a unique index on NOT NULL"
            " columns with REPLICA IDENTITY USING INDEX")


def refusals(connection: Connection, config: dict[str, Any], names: Collection[StreamName]) -> dict[StreamName, str]:
    """A message for each of the streams `names` that cannot be captured now."""
    return {name: f"The table {quote(*filter(None, name))} is not captured. {reason}"
            for name, reason in stream_obstacles(connection, config, names).items()}


def stream_obstacles(connection: Connection, config: dict[str, Any], names: Collection[StreamName]
                     ) -> dict[StreamName, str]:
    """The reason and the remedy for each of the streams `names` that cannot be captured now."""
    if not names:
        return {}
    available = load_tables(connection, config)
    tables, reasons = {}, {}
    for name in names:
        try:
            tables[name] = require(available, *name)
        except ConfigError as error:
            reasons[name] = f"{str(error)[0].upper()}{str(error)[1:]}"
    catalog = Catalog(connection, config["replication"]["publication"], [table.oid for table in tables.values()])
    found = obstacles(connection, config, catalog, tables.values())
    reasons.update({name: found[table.oid] for name, table in tables.items() if table.oid in found})
    return reasons
