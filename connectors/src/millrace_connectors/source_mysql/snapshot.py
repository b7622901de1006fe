"""Copies tables from a transaction whose view corresponds to an exact position in the binary log."""
from __future__ import annotations

import contextlib
import datetime
import decimal
import math
import time
from collections.abc import Iterator, Sequence

import pymysql
from pymysql.constants import ER

from ..admissions import StreamRefused
from ..cdc import RowSender, change_fields
from ..mysql import Config, Connection, error_code, is_mariadb, query, quote
from ..protocol import ConfigError, TransientError
from . import server, values, wire
from .binlog import Position
from .progress import Progress, StreamProgress
from .tables import Table, require_table

BEGIN = "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY"
LOCK_SECONDS_MAX = 2
VISIBLE_SECONDS_MAX = 60
SLICE_ROWS = 20_000


class TablesInUse(TransientError):
    """A snapshot cannot start, because its tables could not be locked."""


def begin(connection: Connection, config: Config, tables: list[Table], progress: Progress) -> Position:
    """Starts a transaction that sees exactly the changes of `tables` before the returned position."""
    if is_mariadb(connection):
        return begin_on_mariadb(connection, progress.commit_lsn)
    return begin_on_mysql(connection, config, tables)


def begin_on_mariadb(connection: Connection, lsn_min: int) -> Position:
    """Waits for the changes before `lsn_min`, because a commit is in the log before queries can see it."""
    deadline = time.monotonic() + VISIBLE_SECONDS_MAX
    while time.monotonic() < deadline:
        query(connection, BEGIN)
        status = dict(query(connection, "SHOW SESSION STATUS LIKE 'Binlog_snapshot_%'"))
        position = Position(status["Binlog_snapshot_file"], int(status["Binlog_snapshot_position"]))
        if position.lsn >= lsn_min:
            return position
        time.sleep(0.05)
    raise TransientError(f"A logged transaction is still not visible after {VISIBLE_SECONDS_MAX} s. Check the server's"
                         " semi-synchronous replicas")


def begin_on_mysql(connection: Connection, config: Config, tables: list[Table]) -> Position:
    """MySQL does not report a snapshot's position, so a second connection holds off writers while it is read.

    Waiting for a READ lock delays no other client, but overlapping writers can starve it. A WRITE lock has priority.
    """
    with wire.connect(config) as locker:
        query(locker, f"SET lock_wait_timeout = {LOCK_SECONDS_MAX}")
        for mode in ("READ", "WRITE"):
            try:
                query(locker, "LOCK TABLES " + ", ".join(f"{table.title} {mode}" for table in tables))
            except pymysql.Error as error:
                if error_code(error) not in (ER.LOCK_WAIT_TIMEOUT, ER.LOCK_DEADLOCK):
                    raise
            else:
                query(connection, BEGIN)
                position = server.log_end(locker)
                query(locker, "UNLOCK TABLES")
                return position
    titles = ", ".join(table.title for table in tables)
    raise TablesInUse(f"The snapshot of {titles} cannot start, because a transaction has used the table for more than"
                      f" {LOCK_SECONDS_MAX} s. The connector tries again")


def copy_tables(connection: Connection, config: Config, tables: list[Table], progress: Progress) -> None:
    """Starts or resumes the snapshots of `tables`."""
    # Locking several tables could deadlock with a transaction that writes to two of them.
    for group in [tables] if is_mariadb(connection) else [[table] for table in tables]:
        copy_at(begin(connection, config, group, progress), connection, config, group, progress)


def copy_at(position: Position, connection: Connection, config: Config, tables: list[Table], progress: Progress
            ) -> None:
    """Copies `tables` from the open transaction, which sees the changes before `position`, and ends the transaction.

    A resumed snapshot keeps its original position, so the log also corrects the rows that were sent earlier. Replaying
    a change is harmless only with a key, so a table without one starts again at the new position.
    """
    if not progress.streams:
        progress.advance(position, server.file_identity(config, position.file))
    for table in tables:
        name = table.schema, table.name
        stream = progress.streams.setdefault(name, StreamProgress(position.lsn, table.key_signature))
        stream.lsn = max(stream.lsn, progress.lsn)
        if name in progress.marks.requested - progress.marks.open:  # the snapshot began without a mark
            stream.last_key = []
        if not stream.last_key:
            progress.start_snapshot(table)
    progress.send()  # before any record, so that a host that keeps records also gets their deletes
    query(connection, "SAVEPOINT unlocked")
    for table in tables:
        table = reload(connection, table, progress)
        progress.adopt_key(table)
        progress.marks.declare(table)
        if not table.key:
            progress[table].lsn = position.lsn
        copy_table(connection, table, progress)
        query(connection, "ROLLBACK TO unlocked")  # releases the metadata lock, and keeps the snapshot
    query(connection, "COMMIT")


def reload(connection: Connection, table: Table, progress: Progress) -> Table:
    """Returns the current definition of `table`. Raises StreamRefused if the stream is new and its table is gone."""
    try:
        return require_table(connection, table.schema, table.name)
    except ConfigError as error:
        progress.refuse(table, error)
        raise StreamRefused from error


def copy_table(connection: Connection, table: Table, progress: Progress, deadline: float = math.inf) -> None:
    """Sends the rows after the stream's last key. Stops soon after `deadline` if the snapshot can continue later.

    Raises StreamRefused if the stream is new and a row cannot be sent. The connection is then unusable.
    """
    progress.marks.verify_key(table)
    stream = progress[table]
    now = datetime.datetime.now(datetime.timezone.utc)
    emitted_at, ending = int(now.timestamp() * 1000), change_fields(stream.lsn, now.isoformat())
    is_sliced = table.is_resumable and deadline < math.inf
    while stream.snapshot == "running":
        clauses, count = clauses_after(table, stream.last_key), 0
        for records, last_key in read_rows(connection, table, clauses + f" LIMIT {SLICE_ROWS}" * is_sliced, ending):
            try:
                progress.records(table, records, emitted_at)
            except ConfigError as error:
                progress.refuse(table, error, stream.last_key)
                raise StreamRefused from error
            count, stream.last_key = count + len(records), last_key
            if table.key and progress.is_due:
                progress.send()
        if not is_sliced or count < SLICE_ROWS:
            stream.snapshot, stream.last_key = "complete", []
        elif time.monotonic() > deadline:
            break
    progress.send()


def verify_rows(connection: Connection, table: Table, key: Sequence[str], progress: Progress) -> None:
    """Raises ConfigError if the slice after `key` cannot be sent. A table whose snapshot cannot resume is one slice."""
    # The log position is not known yet, so the records have the longest one.
    ending = change_fields(1 << 63, datetime.datetime.now(datetime.timezone.utc).isoformat())
    with contextlib.suppress(ValueError, decimal.InvalidOperation):  # `key` does not fit a key whose type has changed
        clauses = clauses_after(table, key) + f" LIMIT {SLICE_ROWS}" * table.is_resumable
        for records, _ in read_rows(connection, table, clauses, ending):
            progress.verify_sizes(table, records)


def read_all(connection: Connection, table: Table, sender: RowSender) -> None:
    """Sends all rows for a full refresh."""
    query(connection, BEGIN)
    for records, _ in read_rows(connection, require_table(connection, table.schema, table.name), "", "}"):
        for record in records:
            sender.record(table, record)
    query(connection, "COMMIT")


def clauses_after(table: Table, key: Sequence[str]) -> str:
    """The clauses that select the rows after `key` in order, or all rows if the table's snapshot cannot resume."""
    if not table.is_resumable:
        return ""
    return f"FORCE INDEX (PRIMARY) WHERE {after_key(table, key)} ORDER BY {', '.join(map(quote, table.key))}"


def after_key(table: Table, key: Sequence[str]) -> str:
    """The condition for the rows after `key`. A row comparison would be shorter, but would scan the whole index."""
    condition = ""
    for name, digits in reversed(list(zip(table.key, key))):
        value_type, column = table.columns[name].type, quote(name)
        value = bytes.fromhex(digits)
        if value_type is values.INTEGER or value_type is values.DECIMAL:
            literal = format(decimal.Decimal(value.decode()), "f")
        else:
            literal = f"{'_binary' if value_type is values.BINARY else '_utf8mb4'} X'{value.hex()}'"
        condition = f"{column} > {literal}" + (f" OR {column} = {literal} AND ({condition})" if condition else "")
    return condition or "TRUE"


def read_rows(connection: Connection, table: Table, clauses: str, ending: str
              ) -> Iterator[tuple[list[bytes], list[str]]]:
    """Yields batches of JSON objects that end with `ending`, each with the key of its last row."""
    names = list(table.columns)
    template = "{" + ",".join(values.string(name).replace("%", "%%") + ":%s" for name in names) + ending
    selected = ", ".join(column.type.expression.format(quote(name)) for name, column in table.columns.items())
    converters = [column.type.convert for column in table.columns.values()]
    for batch in wire.batches(connection, f"SELECT {selected} FROM {table.title} {clauses}"):
        columns = [["null" if value is None else convert(value) for value in batch[index::len(names)]]
                   for index, convert in enumerate(converters)]
        last_row = dict(zip(names, batch[-len(names):]))
        lines = values.encode("\n".join([template % row for row in zip(*columns)]))
        yield lines.split(b"\n"), [(last_row[name] or b"").hex() for name in table.key]
