"""Checks the selected tables and adds them to the publication."""
from __future__ import annotations

from typing import Any

from psycopg import errors

from ..protocol import ConfigError, TransientError
from .catalog import Catalog, Connection
from .problems import publication_problems, reject, table_problems
from .tables import Table, load_tables, require


def load(connection: Connection, config: dict[str, Any], tables: list[Table]) -> tuple[list[Table], Catalog]:
    """Returns the current definitions of `tables` and of the publication, from one snapshot of the catalogs.

    Raises ConfigError if a table no longer exists, and TransientError if another table has taken its name.
    """
    with connection.transaction():
        connection.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        found = load_tables(connection, config)
        catalog = Catalog(connection, config["replication"]["publication"], [table.oid for table in tables])
    current = []
    for table in tables:
        current.append(require(found, table.schema, table.name))
        if current[-1].oid != table.oid:
            raise TransientError(f"{table.title} was replaced; the next run will copy the new table")
    return current, catalog


def verify(connection: Connection, catalog: Catalog, tables: list[Table]) -> None:
    """Raises ConfigError if capturing `tables` would lose changes or make the application's writes fail."""
    reject([*(problem for table in tables for problem in table_problems(connection, catalog, table)),
            *publication_problems(catalog)])


def statements_to_publish(catalog: Catalog, tables: list[Table]) -> list[str]:
    publication = catalog.publication
    definitions = [catalog.definitions[table.oid] for table in tables]
    missing = ", ".join(one.publication_title for one in definitions if not catalog.published_as(one))
    statements = []
    if not publication.via_root and any(table.is_partitioned for table in tables):
        statements.append(f"ALTER PUBLICATION {publication.title} SET (publish_via_partition_root = true)")
    if not publication.oid:
        generated = ", publish_generated_columns = stored" if publication.has_generated_columns else ""
        statements.append(f"CREATE PUBLICATION {publication.title} FOR TABLE {missing}"
                          f" WITH (publish_via_partition_root = true{generated})")
    elif missing:
        statements.append(f"ALTER PUBLICATION {publication.title} ADD TABLE {missing}")
    return statements


def publish(connection: Connection, catalog: Catalog, tables: list[Table]) -> bool:
    """Adds `tables`, which must have passed `verify`, to the publication. Returns whether the publication changed.

    Raises ConfigError with the SQL to run if the user lacks the privileges.
    """
    publication, statements = catalog.publication, statements_to_publish(catalog, tables)
    if not statements:
        return False
    script = "; ".join(statements)
    try:
        with connection.transaction():
            connection.execute(script)
            # The statements may have waited for a lock while the application added a partition or a child table.
            after = Catalog(connection, publication.name, [table.oid for table in tables])
            verify(connection, after, tables)
            if after.publication.entries.keys() - publication.entries.keys() - {table.oid for table in tables}:
                raise TransientError(f"The tables for the publication {publication.title} changed while they were"
                                     " being added; the next run will try again")
    except errors.InsufficientPrivilege as error:
        raise ConfigError(f"{error.diag.message_primary}. Ask the table owner to run: {script}") from None
    return True
