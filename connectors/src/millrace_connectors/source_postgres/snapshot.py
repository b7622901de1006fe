"""Copies the rows of tables; the server makes the JSON, so that they pass through here at its speed."""
from __future__ import annotations

import contextlib
import csv
import datetime
import math
import time
from typing import Iterator, Sequence

from psycopg import errors, sql

from ..admissions import StreamRefused
from ..cdc import change_fields
from ..protocol import ConfigError
from .catalog import Connection
from .connection import reading
from .problems import reject, row_security_problems
from .progress import Progress, StreamProgress
from .replication import next_lsn, parse_lsn, value
from .tables import Table
from .values import Type

BLOCK_BYTES = 32 << 10
CHUNK_BYTES = 8 << 20
CHUNK_ROWS_FIRST = 5_000
CHUNK_ROWS_MAX = 200_000
# JSON holds neither of these bytes, so that a row is cut in two without a look at all of it.
QUOTE, DELIMITER = b"\x01", b"\x02"


def expressions(columns: dict[str, Type]) -> sql.Composed:
    """The columns, those cast to text whose JSON the server would write otherwise than values.py."""
    return sql.SQL(", ").join(
        sql.SQL("t.{0}::text AS {0}" if type.as_text else "t.{0}").format(sql.Identifier(name))
        for name, type in columns.items())


def rows(connection, table: Table, columns: list, where: sql.Composable = sql.SQL("true")) -> Iterator[tuple]:
    """Each row as a JSON object on one line, with the values of `columns` for `fields`; ordered by these."""
    for block in blocks(connection, table, columns, where, None):
        yield from map(split_row, block)


def blocks(connection, table: Table, columns: list, where: sql.Composable, limit: int | None
           ) -> Iterator[list[memoryview]]:
    """The lines of the COPY for `rows`, in lists of about BLOCK_BYTES."""
    names = sql.SQL(", ").join(sql.Identifier("t", name) for name in columns)
    query = sql.SQL(
        "COPY (SELECT row_to_json(r.*){extra}"
        " FROM (SELECT {expressions} FROM {only} {table} t WHERE ({row_filter}) AND {where}{order}{limit}) r)"
        " TO STDOUT (FORMAT csv, QUOTE E'\\x01', DELIMITER E'\\x02')").format(
        extra=sql.SQL("").join(sql.SQL(", r.{}").format(sql.Identifier(name)) for name in columns),
        expressions=expressions(table.columns), table=table.identifier, where=where,
        row_filter=sql.SQL(table.row_filter or "true"), only=sql.SQL("" if table.is_partitioned else "ONLY"),
        order=sql.SQL(" ORDER BY {}").format(names) if columns else sql.SQL(""),
        limit=sql.SQL(" LIMIT {}").format(limit) if limit else sql.SQL(""))
    with reading(table.title), connection.cursor().copy(query) as copy:
        block, size = [], 0
        while line := copy.read():
            block.append(line)
            size += len(line)
            if size >= BLOCK_BYTES:
                yield block
                block, size = [], 0
        if block:
            yield block


def split_row(line: memoryview) -> tuple[bytes, bytes]:
    """The JSON object of a line, and the columns that follow it."""
    row = bytes(line)
    if row.startswith(QUOTE):  # a value of type json has line breaks
        end = row.index(QUOTE, 1)
        return row[1:end].replace(b"\n", b" ").replace(b"\r", b" "), row[end + 2:-1]
    data, _, rest = row[:-1].partition(DELIMITER)
    return data, rest


def objects_in(block: list[memoryview], column_count: int) -> list[bytes]:
    """The JSON object of each line."""
    text = b"".join(block)
    if QUOTE in text:
        return [split_row(line)[0] for line in block]
    return text.replace(b"\n", DELIMITER).split(DELIMITER)[:-1:column_count + 1]


def fields(rest: bytes) -> list:
    """The text of the columns that follow a row; an empty one for null."""
    return next(csv.reader([rest.decode()], delimiter=DELIMITER.decode(), quotechar=QUOTE.decode()), [""])


def copy_table(connection, table: Table, progress: Progress, deadline: float = math.inf) -> None:
    """Copies a stream's table from where its progress stands, with a state after each chunk, until `deadline`.

    The chunks are snapshots of their own. So a row may be newer than the changes that follow; whoever keeps the last
    record of each key, by order or by `_ab_cdc_lsn`, has the right rows in the end.
    """
    stream = progress[table]
    if not table.key and not stream.is_complete:
        copy_whole(connection, table, stream, progress)
    limit = CHUNK_ROWS_FIRST
    while not stream.is_complete:
        with connection.transaction():
            connection.execute("SET LOCAL enable_sort = off")  # the key's index has the order
            count, size, last = copy_rows(connection, table, stream, progress, limit)
        stream.is_complete = count < limit
        if stream.is_complete:
            stream.ahead_until = next_lsn(connection)
        if last:
            stream.key = fields(last)
        progress.send()
        if time.monotonic() > deadline:
            return
        if size:
            limit = max(1, min(CHUNK_BYTES * count // size, CHUNK_ROWS_MAX, limit * 20))


def copy_whole(connection, table: Table, stream: StreamProgress, progress: Progress) -> None:
    """Copies a table without a key in one snapshot, and remembers which transactions it shows.

    No key would make a change harmless that comes a second time.
    """
    with connection.transaction():
        connection.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        stream.seen = value(connection, "SELECT txid_current_snapshot()::text")
        stream.seen_until = parse_lsn(value(connection, "SELECT pg_current_wal_insert_lsn()::text"))
        copy_rows(connection, table, stream, progress, None)
    stream.is_complete = True
    progress.send()


def copy_rows(connection, table: Table, stream: StreamProgress, progress: Progress, limit: int | None) -> tuple:
    """Sends up to `limit` rows after the stream's key. Returns their count, their bytes and the last one's key.

    Raises StreamRefused if the stream is new and a row cannot be sent.
    """
    where = after_key(table, stream.key)
    if stream.partitions:
        bounds = value(connection, "SELECT string_agg(coalesce(pg_get_partition_constraintdef(oid), 'true'), ' OR ')"
                                   " FROM pg_class WHERE oid = ANY(%s::oid[])", [stream.partitions])
        where = sql.SQL("{} AND ({})").format(where, sql.SQL(bounds or "false"))
    now = datetime.datetime.now(datetime.timezone.utc)
    ending = change_fields(stream.lsn, now.isoformat()).encode()
    emitted_at = int(now.timestamp() * 1000)
    count = size = 0
    last = None
    try:
        with contextlib.closing(blocks(connection, table, table.key, where, limit)) as chunk:
            for block in chunk:
                objects = objects_in(block, len(table.key))
                progress.records(table, [data[:-1] + ending for data in objects], emitted_at)
                count += len(objects)
                size += sum(map(len, objects))
                last = block[-1]
        # The transaction still locks the table, so these are the policies that applied to the rows above.
        reject(row_security_problems(connection, table))
    except ConfigError as error:
        progress.refuse(table, error, fields(split_row(last)[1]) if last and table.key else stream.key)
        raise StreamRefused from error
    return count, size, split_row(last)[1] if last else b""


def after_key(table: Table, key: Sequence[str]) -> sql.Composable:
    """The condition for the rows after `key`, or for all rows if `key` is empty."""
    if not key:
        return sql.SQL("true")
    return sql.SQL("({}) > ({})").format(sql.SQL(", ").join(sql.Identifier("t", name) for name in table.key),
                                         sql.SQL(", ").join(sql.Literal(text) for text in key))


def verify_rows(connection: Connection, table: Table, key: Sequence[str], progress: Progress) -> None:
    """Raises ConfigError if the chunk after `key` cannot be sent. A table without a key is one chunk."""
    ending = change_fields(next_lsn(connection), datetime.datetime.now(datetime.timezone.utc).isoformat()).encode()
    chunk = blocks(connection, table, table.key, after_key(table, key), CHUNK_ROWS_FIRST if table.key else None)
    # The type of the key may have changed, so that `key` no longer fits it.
    with contextlib.suppress(errors.DataError), connection.transaction(), contextlib.closing(chunk):
        connection.execute("SET LOCAL enable_sort = off")
        for block in chunk:
            progress.verify_sizes(table, [data[:-1] + ending for data in objects_in(block, len(table.key))])
