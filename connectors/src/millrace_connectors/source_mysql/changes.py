"""Turns binary log events into records, and reports every event that changes rows without listing them."""
from __future__ import annotations

import time
from collections.abc import Iterator
from typing import NamedTuple

from ..cdc import change_fields
from ..mysql import Connection, is_mariadb, query, quote
from ..protocol import ConfigError, Output
from . import binlog, cascades, values
from .binlog import Event
from .charsets import Charsets
from .progress import Progress
from .rows import RowFormat, UndecodableRows
from .statements import Effect, Statement
from .tables import Table, load_table
from .wire import Buffer

STANDALONE_FLAG = 1  # of a MariaDB GTID event: one statement follows, without a commit event
NO_FOREIGN_KEY_CHECKS_FLAG = 2  # of a rows event
Name = tuple[str, str]
Row = dict[str, str]


class TableMap(NamedTuple):
    name: Name
    description: bytes


class Changes:
    """Invariant: `progress` advances only at the end of a transaction, after all its records and gaps."""

    def __init__(self, connection: Connection, tables: list[Table], progress: Progress, output: Output) -> None:
        self._connection, self._progress, self._output = connection, progress, output
        self._charsets = Charsets(connection)
        self._ignores_case = bool(query(connection, "SELECT @@lower_case_table_names")[0][0])
        self._tables = {self._name(table.schema, table.name): table for table in tables}
        self._formats: dict[Name, tuple[bytes, RowFormat]] = {}
        self._cascades: dict[Name, set[tuple[Name, str | None]]] = {}
        self._maps: dict[int, TableMap] = {}
        self._changed_titles: set[str] = set()
        self._awaits_commit = False
        self._committed_at = self._xa_id = ""
        self._lsn = 0
        self.is_in_transaction = False
        for name in self._tables:
            self._reload(name)

    def take(self, lsn: int, event: Event) -> None:
        self._lsn, kind = lsn, event.kind
        if kind in binlog.ROWS:
            self._rows(event)
        elif kind == binlog.TABLE_MAP:
            buffer = Buffer(event.body, 8)
            schema, name = (buffer.read(buffer.length() + 1)[:-1].decode() for _ in range(2))
            self._maps[Buffer(event.body).integer(6)] = TableMap(self._name(schema, name), buffer.rest())
        elif kind in binlog.GTIDS:
            self.is_in_transaction = True
            self._awaits_commit = kind == binlog.MARIADB_GTID and not event.body[12] & STANDALONE_FLAG
            self._committed_at = time.strftime("%Y-%m-%dT%H:%M:%S+00:00", time.gmtime(event.seconds))
        elif kind in (binlog.QUERY, binlog.COMPRESSED_QUERY, binlog.LOAD_QUERY):
            self._statement(Statement.from_event(event, self._charsets))
            if not self._awaits_commit:
                self._finish(event)
        elif kind in (binlog.XID, binlog.XA_PREPARE):
            if kind == binlog.XA_PREPARE and not event.body[0]:  # otherwise the event is a one-phase commit
                self._progress.prepared[self._xa_id] = lsn, sorted(self._changed_titles)
            self._finish(event)
        elif kind == binlog.FORMAT_DESCRIPTION:  # a crash can leave a partial transaction at the end of a file
            self._rolled_back(self._changed_titles)
            self._finish(event)
        elif kind not in binlog.WITHOUT_CHANGES:
            cause = ("a transaction used binlog_transaction_compression" if kind == binlog.COMPRESSED_TRANSACTION
                     else f"the binary log has an incident or an unsupported event (type {kind})")
            for table in self._tables.values():
                self._missing(table, cause)
            if not self._awaits_commit:
                self._finish(event)
        elif not self.is_in_transaction:
            self._finish(event)

    def _finish(self, event: Event) -> None:
        if self._changed_titles or event.kind == binlog.XID:
            self._progress.commit_lsn = event.end.lsn
        self._maps.clear()
        self._changed_titles.clear()
        self._awaits_commit = False
        # A replica cannot start beyond 4 GiB, so the next checkpoint is then at the start of the next file.
        self.is_in_transaction = event.end.offset > binlog.PROTOCOL_OFFSET_MAX
        if not self.is_in_transaction:
            self._progress.advance(event.end, event.file_identity)

    def _name(self, schema: str, name: str) -> Name:
        return (schema.lower(), name.lower()) if self._ignores_case else (schema, name)

    def _is_after_snapshot(self, table: Table) -> bool:
        return self._lsn >= self._progress[table].lsn

    def _missing(self, table: Table, cause: str) -> None:
        if self._is_after_snapshot(table):
            self._gap(table, "changes_missing", f"Changes of {table.title} may be missing, because {cause}")

    def _gap(self, table: Table, kind: str, message: str) -> None:
        self._changed_titles.add(table.title)  # a snapshot that repairs the gap must include this transaction
        self._progress.gap(table, kind, message)

    def _reload(self, name: Name) -> Table:
        """Loads the current definition. A dropped table keeps its last one, because its DROP is still to be read."""
        table = self._tables[name]
        table = self._tables[name] = load_table(self._connection, table.schema, table.name) or table
        if table.problems and not self._progress.is_refused(table):
            self._progress.refuse(table, ConfigError(" ".join(table.problems)))
        self._formats.pop(name, None)
        self._progress.marks.declare(table)
        causes = cascades.causes(self._connection, table)
        for warning in cascades.unreadable_parent_warnings(self._connection, table, causes):
            self._output.warn_once(warning)
        for cause in causes:
            self._cascades.setdefault(self._name(cause.schema, cause.name), set()).add((name, cause.column))
        return table

    def _rows(self, event: Event) -> None:
        header = Buffer(event.body)
        table_map, flags = self._maps.get(header.integer(6)), header.integer(2)
        if table_map is None:  # an event without rows can mark the end of a statement
            return
        can_cascade = event.kind not in binlog.INSERTS and not flags & NO_FOREIGN_KEY_CHECKS_FLAG
        if can_cascade and table_map.name in self._cascades:
            self._check_cascades(event, table_map)
        table = self._tables.get(table_map.name)
        if table and self._is_after_snapshot(table):
            self._changed_titles.add(table.title)
            try:
                self._send_rows(event, table_map, table)
            except UndecodableRows as error:
                self._missing(table, f"they were logged {error}")

    def _send_rows(self, event: Event, table_map: TableMap, table: Table) -> None:
        key = self._format(table_map).key if table.key else []
        if set(key) != set(table.key):
            self._missing(table, "its primary key changed")
        # Each record gets its own LSN inside the event. Only a compressed event can have more records than bytes.
        lsn, lsn_max = self._lsn, event.end.lsn - 1
        for old, new in self._images(event, table_map):
            if old and (not new or not key or any(old[name] != new[name] for name in key)):
                lsn = min(lsn + 1, lsn_max)
                self._record(table, {name: old[name] for name in key} or old, lsn, is_deleted=True)
            if new:
                lsn = min(lsn + 1, lsn_max)
                self._record(table, new, lsn, is_deleted=False)

    def _record(self, table: Table, row: Row, lsn: int, is_deleted: bool) -> None:
        members = ",".join([f"{values.string(name)}:{value}" for name, value in row.items()])
        data = values.encode("{" + members + change_fields(lsn, self._committed_at, is_deleted))
        try:
            if not self._progress.is_refused(table):
                self._progress.record(table, data)
        except ConfigError as error:
            self._progress.refuse(table, error)

    def _format(self, table_map: TableMap) -> RowFormat:
        name, description = table_map
        if name not in self._formats or self._formats[name][0] != description:
            columns = self._tables[name].columns if name in self._tables else {}
            row_format = RowFormat(description, columns, self._charsets, is_mariadb(self._connection))
            self._formats[name] = description, row_format
        return self._formats[name][1]

    def _images(self, event: Event, table_map: TableMap) -> Iterator[tuple[Row, Row]]:
        """Yields each row before and after its change. The image of a row that does not exist is empty."""
        if event.kind == binlog.PARTIAL_UPDATE:
            raise UndecodableRows("while binlog_row_value_options was PARTIAL_JSON")
        buffer, row_format = Buffer(event.body, 8), self._format(table_map)
        if event.kind in binlog.ROWS_WITH_EXTRA_DATA:
            buffer.read(buffer.integer(2) - 2)
        has_old, has_new = event.kind not in binlog.INSERTS, event.kind not in binlog.DELETES
        count = buffer.length()
        for _ in range(has_old + has_new):
            if ~buffer.integer((count + 7) // 8) & (1 << count) - 1:
                raise UndecodableRows("while binlog_row_image was not FULL")
        if event.kind in binlog.COMPRESSED_ROWS:
            buffer = Buffer(binlog.decompress(buffer.rest()))
        while buffer:
            yield row_format.read(buffer) if has_old else {}, row_format.read(buffer) if has_new else {}

    def _check_cascades(self, event: Event, table_map: TableMap) -> None:
        dependents = self._cascades[table_map.name]
        changed: set[str | None] = {None}
        if event.kind in binlog.UPDATES:
            try:
                changed = {name.lower() for old, new in self._images(event, table_map)
                           for name in old if old[name] != new[name]}
            except UndecodableRows:
                changed = {column for _, column in dependents if column}
        for name, column in dependents:
            if column in changed:
                self._missing(self._tables[name], f"a change of {quote(*table_map.name)} can cascade to it through a"
                                                  " foreign key, and the server does not log cascades")

    def _statement(self, statement: Statement) -> None:
        words = statement.words
        if words == ["BEGIN"] or words[:2] == ["XA", "START"]:
            self._awaits_commit = True
        elif words == ["COMMIT"]:
            self._awaits_commit = False
        elif words[:1] == ["ROLLBACK"]:  # logged only if the transaction also did something irreversible
            self._rolled_back(self._changed_titles)
            self._awaits_commit = "TO" in words
        elif words[:1] == ["XA"]:
            self._xa_id = "".join(statement.tokens[2:])
            if words[1] != "END":
                self._decide_prepared(is_committed=words[1] == "COMMIT")
        else:
            for effect, schema, name in statement.targets():
                target = self._name(schema, name or "")
                for dependent in {dependent for dependent, _ in self._cascades.get(target, ())}:
                    if effect is Effect.UNLOGGED_DML:
                        self._apply(effect, self._tables[dependent])
                    else:
                        self._reload(dependent)
                for candidate, table in self._tables.items():
                    if target in (candidate, (candidate[0], "")) and self._is_after_snapshot(table):
                        self._apply(effect, table if effect is Effect.UNLOGGED_DML else self._reload(candidate))

    def _rolled_back(self, titles: set[str]) -> None:
        for table in self._tables.values():
            if table.title in titles:
                self._missing(table, "a transaction was rolled back after its rows were logged")

    def _decide_prepared(self, is_committed: bool) -> None:
        """The rows of an XA transaction are logged, and sent, when it is prepared."""
        prepared_lsn, titles = self._progress.prepared.pop(self._xa_id, (0, []))
        if not is_committed:
            return self._rolled_back(set(titles))
        for table in self._tables.values():
            if prepared_lsn < self._progress[table].lsn:
                self._missing(table, "an XA transaction was prepared before the snapshot and committed after it")

    def _apply(self, effect: Effect, table: Table) -> None:
        if effect is Effect.UNLOGGED_DML:
            self._missing(table, "a client wrote to the database while its binlog_format was not ROW")
        elif effect is Effect.TRUNCATES:
            self._gap(table, "truncated", f"{table.title} was truncated. No deletes are sent, because the binary log"
                                          " does not list the removed rows")
        elif effect is not Effect.KEEPS_ROWS:
            self._progress.adopt_key(table)
            if effect is Effect.REPLACES_ROWS:
                self._gap(table, "table_changed", f"{table.title} was dropped, renamed or replaced, or DDL removed rows"
                                                  " from it. No deletes are sent")
            if table.key:
                self._output.log("INFO", f"Copying {table.title} again, because DDL may have changed its rows")
                self._progress.outdate(table)
                self._changed_titles.add(table.title)
            else:
                self._gap(table, "table_changed", f"DDL changed the rows of {table.title}, which cannot be sent again"
                                                  " because the table has no key")
