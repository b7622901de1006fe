"""Stores batches in any SQL database: retries transactions, isolates bad records and verifies the tables."""
from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Sequence
from typing import Any

from .destination import Store, Stream
from .destination_checksum import CHECKSUM_ROWS_MAX, VERIFY_TIME_SHARE
from .destination_records import Record, Records
from .protocol import ConnectorError, Output, TransientError
from .tables import Progress, RecordError, Table
from .values import Number, json_text, quoted

WAIT_SECONDS_MAX = 45
"""How long a batch waits for the database or a lock. The run then fails, so that the host reports a problem."""
RETRY_SECONDS_MAX = 5
VERIFY_SECONDS_MIN = 2


class SQLStore(Store):
    """A subclass provides the connection and the tables, and calls `start` when it is ready."""

    collection = Records
    driver_error: type[Exception]

    def __init__(self, config: dict[str, Any], streams: list[Stream], output: Output) -> None:
        self.config = config
        self.streams = streams
        self._output = output
        self._tables: dict[Stream, Table] = {}
        self._progress = {stream: Progress(config["verify_table"], stream.confirmed_ms) for stream in streams}
        self._verify_at = 0.0

    def start(self) -> None:
        """Creates or verifies the tables. A database that is unreachable now is not retried."""
        with self._transaction(self.streams):
            self._verify_rows(is_run_boundary=True)
            is_empty = any(table.stream.reports_empty and not table.has_rows(table.target)
                           for table in self._tables.values())
        if is_empty:
            self._output.empty_table()

    def save(self, records: dict[Stream, Records], complete: list[Stream]) -> None:
        """Stores the batch in one transaction, or in several if the database rejects some of its records."""
        try:
            return self._save_with_retries(records, complete, relaxes_types=False)
        except ConnectorError as error:
            is_from_database = isinstance(error, RecordError) or isinstance(error.__cause__, self.driver_error)
            if isinstance(error, TransientError) or not is_from_database:
                raise
            # A table may have been altered or published since its definition was loaded.
            self._output.log("WARN", f"{error}; reloading the table definitions and retrying")
        for stream, messages in records.items():
            self._save_or_split(stream, messages)
        self._save_with_retries({}, complete, relaxes_types=False)

    def verify(self, is_final: bool) -> None:
        if is_final or time.monotonic() >= self._verify_at:
            try:
                self._verify_if_reachable(is_final)
            except ConnectorError:  # a table may have been dropped between two statements
                self._verify_if_reachable(is_final)

    def _verify_if_reachable(self, is_final: bool) -> None:
        """An unreachable database is not a failure while no record is waiting."""
        with contextlib.suppress(TransientError), self._transaction(self.streams, writes=False):
            self._verify_rows(is_run_boundary=is_final)

    def _verify_rows(self, is_run_boundary: bool) -> None:
        began = time.monotonic()
        for table in self._tables.values():
            table.verify_rows()
        self._verify_at = began + max(VERIFY_SECONDS_MIN, (time.monotonic() - began) / VERIFY_TIME_SHARE)
        for table in self._tables.values():
            if table.checksum.is_table_too_large:
                self._output.warn_once(f"The table {quoted(*table.target)} has more than {CHECKSUM_ROWS_MAX} rows, so"
                                       " updates by other clients are not detected. Its rows are still counted.")
            elif table.checksum.is_due(is_run_boundary):
                table.verify_values()

    def _save_or_split(self, stream: Stream, records: Records) -> None:
        try:
            return self._save_with_retries({stream: records}, [], relaxes_types=not stream.has_dead_letters)
        except RecordError as error:
            reason = str(error)
        if len(records) > 1:
            self._save_or_split(stream, records.select(range(len(records) // 2)))
            self._save_or_split(stream, records.select(range(len(records) // 2, len(records))))
        else:
            with self._transaction([stream]):
                self._tables[stream].skip_or_reject(records, reason)
                self._tables[stream].state_table.save()

    def _save_with_retries(self, records: dict[Stream, Records], complete: list[Stream], relaxes_types: bool) -> None:
        deadline, pause = time.monotonic() + WAIT_SECONDS_MAX, 0.5
        while True:
            try:
                with self._transaction(list(dict.fromkeys([*records, *complete]))):
                    for stream, messages in records.items():
                        self._tables[stream].relaxes_types = relaxes_types
                        self._tables[stream].insert(messages)
                    for stream in complete:
                        self._tables[stream].complete()
                return
            except TransientError as error:
                if time.monotonic() > deadline:
                    raise
                self._output.log("WARN", f"{error}; retrying in {pause:g} s")
                time.sleep(pause)
                pause = min(pause * 2, RETRY_SECONDS_MAX)

    @contextlib.contextmanager
    def _transaction(self, streams: Sequence[Stream], writes: bool = True) -> Iterator[None]:
        """Locks the tables of `streams`, and reloads those that another client has changed."""
        try:
            self.begin(streams, writes)
            for stream in streams:
                if stream not in self._tables or not self._tables[stream].is_current():
                    self._tables[stream] = self.open_table(stream, self._progress[stream])
            yield
            self.commit()
        except Exception as error:
            self._tables.clear()
            failure = self.explain(error) if isinstance(error, self.driver_error) else error
            self._abort(keeps_connection=isinstance(failure, RecordError))
            if failure is error:
                raise
            raise failure from error
        for stream in streams:
            table = self._tables[stream]
            self._progress[stream].has_started = True
            self._progress[stream].confirmed_ms = table.state.newest_ms
            for record, message in table.rejected:
                self._report_rejected(record, message)
            table.rejected.clear()
            self._report_gaps(table)

    def _abort(self, keeps_connection: bool) -> None:
        if keeps_connection:
            with contextlib.suppress(self.driver_error):
                return self.rollback()
        self.close()

    def _report_gaps(self, table: Table) -> None:
        """Reports each committed gap of the table once per run."""
        progress, state = self._progress[table.stream], table.state
        replaced_ms = state.writers.get(table.stream.origin or "")
        if replaced_ms and replaced_ms != progress.reported_replacement_ms and table.next[-1] not in state.rows:
            progress.reported_replacement_ms = replaced_ms
            self._output.gap("Another connector has replaced all rows of the table.", replaced_ms, "displaced")
        for gap in sorted(state.gaps.values(), key=lambda gap: gap.at_ms):
            if gap.at_ms > progress.reported_gap_ms:
                progress.reported_gap_ms = gap.at_ms
                advice = (f" {table.reload_advice()} If such changes are intended, set 'verify_table' to false in the"
                          " configuration.")
                self._output.log("WARN", gap.message + ("" if gap.cause == "lasting" else advice))
                if table.stream.has_extensions:
                    self._output.gap(gap.message, gap.at_ms, gap.cause)

    def _report_rejected(self, record: Record, message: str) -> None:
        details = {"id": record["id"], "message": self._output.redact(message), "data": record["data"]}
        if "key" in record:
            details["key"] = record["key"]
        trace = {"type": "REJECTED", "emitted_at": Number(time.time_ns() // 1_000_000), "rejected": details}
        self._output.echo(json_text({"type": "TRACE", "trace": trace}).encode())  # json_text keeps every digit

    # The dialect

    def begin(self, streams: Sequence[Stream], writes: bool) -> None:
        """Connects if necessary, and starts a transaction that is isolated from other connectors of these tables."""
        raise NotImplementedError

    def commit(self) -> None:
        raise NotImplementedError

    def rollback(self) -> None:
        raise NotImplementedError

    def open_table(self, stream: Stream, progress: Progress) -> Table:
        raise NotImplementedError

    def explain(self, error: Any) -> ConnectorError:
        """Translates a `driver_error`. Returns a RecordError if other records may succeed."""
        raise NotImplementedError
