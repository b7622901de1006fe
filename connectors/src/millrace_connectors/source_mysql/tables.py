"""Loads table definitions, and describes tables as Airbyte streams."""
from __future__ import annotations

import re
from typing import Any, NamedTuple

import pymysql
from pymysql.constants import ER

from ..cdc import CHANGE_PROPERTIES
from ..marks import column_schema
from ..mysql import Connection, error_code, query, quote
from ..protocol import ConfigError
from . import values

UNREADABLE_CODES = {ER.NO_SUCH_TABLE, ER.BAD_DB_ERROR, ER.TABLEACCESS_DENIED_ERROR, ER.COLUMNACCESS_DENIED_ERROR}
UNSUPPORTED_COLUMN = re.compile(r"(COMPRESSED|mariadb-5\.3|5\.5 binary format) ?\*/$|^year\(2\)")
ORDERED_TYPES = {"tinyint", "smallint", "mediumint", "int", "bigint", "decimal", "char", "varchar", "binary",
                 "varbinary", "date", "datetime", "timestamp", "uuid"}
"""The types that compare with a literal in the order of their index. ENUM, for example, does not."""


class Column(NamedTuple):
    type_name: str
    declaration: str
    type: values.Type
    scale: int | None
    ignores_case: bool


class Table(NamedTuple):
    schema: str
    name: str
    columns: dict[str, Column]
    key: list[str]
    is_resumable: bool
    """Whether a snapshot can continue after a given key."""
    problems: list[str]
    """The reasons why the table's changes cannot be captured, each with its fix."""

    @property
    def title(self) -> str:
        return quote(self.schema, self.name)

    @property
    def key_signature(self) -> str:
        """Describes the key. The description changes if DDL may have changed the key of existing records."""
        def kind(column: Column) -> str:
            if column.type is values.INTEGER:
                return "integer"
            return column.type_name if column.type_name in ("char", "varchar", "varbinary") else column.declaration

        return ", ".join(f"{quote(name)} {kind(self.columns[name])}" for name in self.key)

    @property
    def properties(self) -> dict[str, Any]:
        return {name: column_schema(column.type.schema, column.declaration, column.scale, column.ignores_case)
                for name, column in self.columns.items()}

    def stream(self) -> dict[str, Any]:
        return {"name": self.name, "namespace": self.schema, "supported_sync_modes": ["full_refresh", "incremental"],
                "source_defined_primary_key": [[name] for name in self.key], "source_defined_cursor": True,
                "default_cursor_field": ["_ab_cdc_lsn"],
                "json_schema": {"type": "object", "properties": {**self.properties, **CHANGE_PROPERTIES}}}


def create_statement(connection: Connection, schema: str, name: str) -> str:
    """The table's definition. MariaDB's information_schema hides constraints from users who only have SELECT."""
    connection.use_unicode = False  # the default of a binary column need not be valid UTF-8
    try:
        return bytes(query(connection, f"SHOW CREATE TABLE {quote(schema, name)}")[0][1]).decode(errors="replace")
    finally:
        connection.use_unicode = True


def load_table(connection: Connection, schema: str, name: str) -> Table | None:
    """Returns None if the table is missing or unreadable. In a transaction, DDL on the table waits from now on."""
    title = quote(schema, name)
    try:
        query(connection, f"SELECT * FROM {title} LIMIT 0")
        definition = create_statement(connection, schema, name)
    except pymysql.Error as error:
        if error_code(error) in UNREADABLE_CODES:
            return None
        raise

    def describe(view: str, fields: str, more: str = "") -> list[tuple[Any, ...]]:
        return query(connection, f"SELECT {fields} FROM information_schema.{view}"
                                 f" WHERE table_schema = %s AND table_name = %s {more}", [schema, name])

    columns, problems = {}, []
    for column, type_name, declaration, charset, collation, scale in describe(
            "columns", "column_name, data_type, column_type, character_set_name, collation_name, numeric_scale",
            "ORDER BY ordinal_position"):
        if type_name == "longtext" and f"CHECK (json_valid({quote(column)}))" in definition:
            type_name = "json"
        is_binary = type_name in ("enum", "set") and charset in (None, "binary")
        value_type = values.BINARY if is_binary else values.TYPES.get(type_name, values.BINARY)
        columns[column] = Column(type_name, declaration, value_type, int(scale) if type_name == "decimal" else None,
                                 value_type is values.TEXT and "_ci" in (collation or ""))
        if UNSUPPORTED_COLUMN.search(declaration):
            problems.append(f"The column {quote(column)} of {title} has the unsupported storage format {declaration}."
                            " Convert it with ALTER TABLE, or use full refresh.")
        if column in CHANGE_PROPERTIES:
            problems.append(f"The column {quote(column)} of {title} has a reserved name. Rename it, or use full"
                            " refresh.")
    for engine, kind in describe("tables", "engine, table_type"):
        if kind != "BASE TABLE":
            problems.append(f"{title} is of type {kind}, whose changes cannot be captured. Use full refresh.")
        elif engine != "InnoDB":
            problems.append(f"{title} uses the engine {engine}, which has no consistent snapshots. Run ALTER TABLE"
                            f" {title} ENGINE = InnoDB, or use full refresh.")
    key = describe("statistics", "column_name, sub_part, collation", "AND index_name = 'PRIMARY' ORDER BY seq_in_index")
    key = [part for part in key if part[0] in columns]
    is_resumable = bool(key) and all(columns[column].type_name in ORDERED_TYPES and not prefix and order == "A"
                                     for column, prefix, order in key)
    return Table(schema, name, columns, [part[0] for part in key], is_resumable, problems) if columns else None


def require_table(connection: Connection, schema: str, name: str) -> Table:
    if table := load_table(connection, schema, name):
        return table
    title = quote(schema, name)
    raise ConfigError(f"The table {title} does not exist or is not readable. Run GRANT SELECT ON {title} for the user,"
                      " or remove the stream")


def require_capturable(connection: Connection, schema: str, name: str) -> Table:
    """Like `require_table`, but also raises ConfigError if the table's changes cannot be captured."""
    table = require_table(connection, schema, name)
    if table.problems:
        raise ConfigError(" ".join(table.problems))
    return table


def readable_tables(connection: Connection) -> tuple[list[Table], list[str]]:
    """The readable tables of the connection's database, and a warning for each other table."""
    tables, warnings = [], []
    for schema, name in query(connection, "SELECT table_schema, table_name FROM information_schema.tables"
                                          " WHERE table_schema = DATABASE()"
                                          " AND table_type IN ('BASE TABLE', 'SYSTEM VERSIONED') ORDER BY table_name"):
        if table := load_table(connection, schema, name):
            tables.append(table)
        else:
            title = quote(schema, name)
            warnings.append(f"{title} is not readable. Run GRANT SELECT ON {title} for the user.")
    return tables, warnings
