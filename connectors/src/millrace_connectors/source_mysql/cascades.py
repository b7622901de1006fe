"""Finds the changes of other tables that can change a table through foreign keys.

InnoDB applies CASCADE and SET NULL without logging the affected rows. MySQL 9.6 and later log them by default.
"""
from __future__ import annotations

import re
from typing import NamedTuple

from ..mysql import Connection, query, quote
from .tables import Table, create_statement, load_table

NAME = r"`(?:[^`]|``)+`"
NAMES = rf"{NAME}(?:(?:, ?|\.){NAME})*"
FOREIGN_KEY = re.compile(rf"^ *CONSTRAINT {NAME} FOREIGN KEY \(({NAMES})\) REFERENCES ({NAMES}) \(({NAMES})\)(.*)",
                         re.MULTILINE)


class Cause(NamedTuple):
    """An update of one column of a parent table, or a delete if `column` is None. Columns are in lower case."""

    schema: str
    name: str
    column: str | None


def names(text: str) -> list[str]:
    return [name[1:-1].replace("``", "`") for name in re.findall(NAME, text)]


def causes(connection: Connection, table: Table) -> set[Cause]:
    """The changes that can cascade to `table`, directly or through other readable tables."""
    if any(value == "OFF" for _, value in query(connection, "SHOW VARIABLES LIKE 'innodb_native_foreign_keys'")):
        return set()
    found: set[Cause] = set()
    pending = [(table.schema, table.name, {None, *(name.lower() for name in table.columns)})]
    while pending:
        schema, name, effects = pending.pop()
        if not load_table(connection, schema, name):
            continue
        for own, parent, referenced, actions in FOREIGN_KEY.findall(create_statement(connection, schema, name)):
            parent_schema, parent_name = [schema, *names(parent)][-2:]
            affects_columns = not effects.isdisjoint(names(own.lower()))
            columns: list[str | None] = []
            if ("DELETE CASCADE" in actions and None in effects) or ("DELETE SET" in actions and affects_columns):
                columns.append(None)
            if affects_columns and re.search("UPDATE (CASCADE|SET)", actions):
                columns += names(referenced.lower())
            if new := {Cause(parent_schema, parent_name, column) for column in columns} - found:
                found |= new
                pending.append((parent_schema, parent_name, {cause.column for cause in new}))
    return found


def unreadable_parent_warnings(connection: Connection, table: Table, found: set[Cause]) -> list[str]:
    """Names the tables in `found` whose own foreign keys are unknown."""
    return [f"{quote(*parent)} is not readable, so changes that cascade through it to {table.title} are not detected."
            f" Run GRANT SELECT ON {quote(*parent)} for the user."
            for parent in sorted({(cause.schema, cause.name) for cause in found})
            if not load_table(connection, *parent)]


def warnings(connection: Connection, table: Table) -> list[str]:
    found = causes(connection, table)
    parents = sorted({quote(cause.schema, cause.name) for cause in found})
    gaps = [f"Changes of {parent} can cascade to {table.title}. The server does not log cascades, so each such change"
            " causes a gap, after which the whole table must be read again." for parent in parents]
    return gaps + unreadable_parent_warnings(connection, table, found)
