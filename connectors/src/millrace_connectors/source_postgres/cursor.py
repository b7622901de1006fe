"""Reads without the log: whole tables, or the rows whose cursor column is not below where the last run ended."""
from __future__ import annotations

from psycopg import sql

from ..cdc import RowSender
from ..protocol import ConfigError, Output
from .snapshot import fields, rows
from .tables import Table

RECORDS_A_STATE = 10_000
BYTES_A_STATE = 8 << 20


def read_all(connection, table: Table, sender: RowSender) -> None:
    for data, _ in rows(connection, table, []):
        sender.record(table, data)


def read_since(connection, table: Table, configured: dict, states: list, sender: RowSender, output: Output) -> None:
    """Sends the rows from the state's cursor on, in its order, and states on the way.

    Rows with just that cursor come again: others with the same value may have been committed since.
    """
    path = configured.get("cursor_field") or []
    if len(path) != 1 or path[0] not in table.columns:
        raise ConfigError(f"the cursor field must be a column of {table.title}. Choose a column, or use full refresh")
    column = sql.Identifier("t", path[0])
    start = last = cursor_of(states, table, path[0])
    with connection.transaction():
        connection.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        if start is None:
            output.warn_once(f"The cursor method does not detect deletes in {table.title}, or rows that are committed"
                             f" with a value of {path[0]} below the last one read. Use the method 'cdc' to get them")
            for data, _ in rows(connection, table, [], sql.SQL("{} IS NULL").format(column)):
                sender.record(table, data)
            where = sql.SQL("{} IS NOT NULL").format(column)
        else:
            where = sql.SQL("{} >= {}").format(column, sql.Literal(start))
        count = size = 0
        for data, last_field in rows(connection, table, path, where):
            sender.record(table, data)
            count += 1
            size += len(data)
            if count >= RECORDS_A_STATE or size >= BYTES_A_STATE:
                send_state(table, path[0], fields(last_field)[0], count, output)
                count = size = 0
            last = last_field
    if last is not None:
        send_state(table, path[0], fields(last)[0] if isinstance(last, bytes) else last, count, output)


def cursor_of(states: list, table: Table, column: str) -> str | None:
    """The cursor that the host handed back; None at the first run or if another column was the cursor."""
    for state in states:
        stream = state.get("stream") or {}
        descriptor = stream.get("stream_descriptor") or {}
        value = stream.get("stream_state") or {}
        if (descriptor.get("namespace"), descriptor.get("name")) == (table.schema, table.name):
            return value.get("cursor") if value.get("cursor_field") == column else None
    return None


def send_state(table: Table, column: str, cursor: str, count: int, output: Output) -> None:
    output.state({"type": "STREAM", "sourceStats": {"recordCount": float(count)}, "stream": {
        "stream_descriptor": {"name": table.name, "namespace": table.schema},
        "stream_state": {"cursor_field": column, "cursor": cursor}}})
