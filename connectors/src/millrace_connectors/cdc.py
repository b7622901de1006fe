"""The parts of change data capture that all database sources share: record format, row limit, gaps and checkpoints."""
from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict
from typing import Any, Protocol, TypeVar

from .admissions import REFUSED, Admissions, Probe, StreamRefused
from .marks import Marks, Name
from .protocol import ConfigError, Output, RefreshRequired, gap_time_ms
from .values import decode, json_text

RECORDS_MAX = 5_000
BYTES_MAX = 8 << 20
STATE_SECONDS = 1.0
STATE_SECONDS_WHEN_IDLE = 0.1
HEARTBEAT_SECONDS = 10.0
ROW_LIMIT_BYTES_MIN = 1024
KEY_BYTES_MAX = 16 << 10  # more than the JSON of a key that a database can index
ENVELOPE_BYTES = 256  # allowance for what a host adds to a record besides its key
REREAD_PAUSE_SECONDS_MIN = 1.0
ROW_SKIPPED, KEY_CHANGED, COPIED_AGAIN = "row_skipped", "key_changed", "copied_again"
UNREPAIRABLE_GAPS = {ROW_SKIPPED, KEY_CHANGED}
TOLERATED_GAPS = {ROW_SKIPPED, COPIED_AGAIN}
"""The kinds of gaps that never fail a run."""
REFRESH_STEPS = "call :reset, after setting 'mirror' on streams that are not tables"


def plain(kind: str, **more: str) -> dict[str, Any]:
    """The JSON schema of a nullable value."""
    return {"type": ["null", kind], **more}


CHANGE_PROPERTIES = {
    "_ab_cdc_lsn": plain("integer"),
    "_ab_cdc_updated_at": plain("string", format="date-time", airbyte_type="timestamp_with_timezone"),
    "_ab_cdc_deleted_at": plain("string", format="date-time", airbyte_type="timestamp_with_timezone"),
}


def change_fields(lsn: int, updated_at: str, is_deleted: bool = False) -> str:
    """The fields that follow a row's columns. The result replaces the closing brace of the row's JSON object."""
    deleted_at = f'"{updated_at}"' if is_deleted else "null"
    return f',"_ab_cdc_lsn":{lsn},"_ab_cdc_updated_at":"{updated_at}","_ab_cdc_deleted_at":{deleted_at}}}'


def config_for_run(config: Mapping[str, Any], catalog: Mapping[str, Any]) -> dict[str, Any]:
    """Adds the host's limit on the size of a record, if it has one, and turns off `follow` during a refresh.

    The host deletes the keys that a refresh lacks only when the run has ended.
    """
    extensions = [stream.get("millrace") or {} for stream in catalog["streams"]]
    limits = [one["record_bytes_max"] for one in extensions if "record_bytes_max" in one]
    return {**config, "follow": config["follow"] and not any(one.get("refresh") for one in extensions),
            "host_record_bytes_max": min(limits, default=None)}


def global_state(states: list[dict[str, Any]]) -> dict[str, Any]:
    """The body of the GLOBAL state among `states`. Empty if there is none."""
    return next((state["global"] for state in states if state.get("type") == "GLOBAL"), {})


def saved_stream_states(states: list[dict[str, Any]]) -> dict[Name, dict[str, Any]]:
    """The state of each stream that has one, by namespace and name."""
    saved = global_state(states)
    return {(one["stream_descriptor"].get("namespace"), one["stream_descriptor"]["name"]): one["stream_state"]
            for one in saved.get("stream_states", []) if one.get("stream_state") and saved.get("shared_state")}


class SourceTable(Protocol):
    @property
    def schema(self) -> str: ...
    @property
    def name(self) -> str: ...
    @property
    def title(self) -> str: ...
    @property
    def key(self) -> Sequence[str]: ...


Table = TypeVar("Table", bound=SourceTable)


class RowSender:
    """Sends rows as records, and applies the settings `row_bytes_max` and `on_oversized_row`."""

    def __init__(self, config: Mapping[str, Any], output: Output) -> None:
        self._output = output
        self._skips_oversized = config["on_oversized_row"] == "skip"
        self._row_bytes_max: int = config["row_bytes_max"]
        if self._row_bytes_max < ROW_LIMIT_BYTES_MIN:
            raise ConfigError(f"'row_bytes_max' is {self._row_bytes_max}, but must be at least {ROW_LIMIT_BYTES_MIN}")
        self._limit_title, self._remedy = "the 'row_bytes_max'", "raise the limit if the host allows more"
        if (host_bytes_max := config.get("host_record_bytes_max")) and host_bytes_max < self._row_bytes_max:
            self._row_bytes_max, self._limit_title = host_bytes_max, "the host's limit"
            self._remedy = "raise that limit. In a Millrace cluster, increase max_payload on every NATS server"
        self._unchecked_bytes_max = self._row_bytes_max - KEY_BYTES_MAX
        self._sent_streams: set[Name] = set()
        self._records = self._bytes = 0
        self._has_sent_gap = False

    def record(self, table: SourceTable, data: bytes, emitted_at: int | None = None) -> None:
        """Sends the JSON object `data`. Raises ConfigError if it is oversized and may not be skipped."""
        if self.admits(table, data):
            self._output.record(table.name, data, table.schema, emitted_at)
            self._sent_streams.add((table.schema, table.name))
            self._records += 1
            self._bytes += len(data)

    def records(self, table: SourceTable, objects: list[bytes], emitted_at: int) -> None:
        """Like `record` for each object, but with one write."""
        if max(map(len, objects), default=0) > self._unchecked_bytes_max:
            objects = [data for data in objects if self.admits(table, data)]
        if objects:
            self._output.records(table.name, objects, table.schema, emitted_at)
            self._sent_streams.add((table.schema, table.name))
            self._records += len(objects)
            self._bytes += sum(map(len, objects))

    def gap(self, table: SourceTable, kind: str, message: str) -> None:
        """Reports that the records of `table` no longer add up to its rows. Only the first gap is sent as a TRACE."""
        self._output.warn_once(message)
        if not self._has_sent_gap:
            self._has_sent_gap = True
            self._output.gap(f"{message}.", gap_time_ms())

    def verify_sizes(self, table: SourceTable, objects: list[bytes]) -> None:
        """Raises ConfigError if `records` would, but sends and reports nothing."""
        for data in [] if self._skips_oversized else objects:
            self.admits(table, data)

    def admits(self, table: SourceTable, data: bytes) -> bool:
        """Whether `record` would send `data`. Reports an oversized row in the same way."""
        if len(data) <= self._unchecked_bytes_max:
            return True
        row = decode(data.decode())
        key = json_text({name: row.get(name) for name in table.key})
        size = len(data) + len(key) + ENVELOPE_BYTES
        if size <= self._row_bytes_max:
            return True
        subject = f"The row {key[:500]} of {table.title}" if table.key else f"A row of {table.title}, which has no key,"
        text = f"{subject} needs {size} bytes, which exceeds {self._limit_title} of {self._row_bytes_max}"
        if not self._skips_oversized:
            raise ConfigError(f"{text}. Set 'on_oversized_row' to 'skip', or {self._remedy}")
        self.gap(table, ROW_SKIPPED, f"{text}, so the row was skipped")
        return False


class Checkpoints(RowSender):
    """The GLOBAL state of a source. Subclasses define the log position and the state of each stream.

    Invariant: a gap is saved no later than the position after its cause, and remains until its stream's state is
    cleared. A stream keeps one message of each kind, from the latest checkpoint with such a gap, so the state stays
    small. `gap_times` has the time of each message, and `gap_at` the latest of them.

    A gap that a snapshot can repair makes its stream `outdated` instead, with the same invariant.
    """

    lsn: int
    fails_by_default: bool
    """Whether a gap that `on_gap: reread` cannot repair fails the run."""

    def __init__(self, states: list[dict[str, Any]], config: Mapping[str, Any], output: Output, marks: Marks) -> None:
        super().__init__(config, output)
        self.saved_position: dict[str, Any] = global_state(states).get("shared_state") or {}
        saved = saved_stream_states(states)
        self.saved_streams = {name: state for name, state in saved.items() if state.get("snapshot") != REFUSED}
        self.admissions = Admissions(saved, [self._row_bytes_max, self._skips_oversized], output)
        self._admitted: set[Name] = set()
        self.has_new_refusal = False
        """Whether a stream was refused and `drop_refused` has yet to be called."""
        self._gaps: dict[tuple[str, str], dict[str, str]] = {
            name: dict(state.get("gaps", {})) for name, state in self.saved_streams.items()}
        self._gap_times_ms: dict[tuple[str, str], dict[str, int]] = {
            name: {**dict.fromkeys(self._gaps[name], int(state.get("gap_at", 0))), **state.get("gap_times", {})}
            for name, state in self.saved_streams.items()}
        self._unsaved_gaps: set[tuple[tuple[str, str], str]] = set()
        self._rereads = config["on_gap"] == "reread"
        self._fails_on_gap = self.fails_by_default if self._rereads else config["on_gap"] == "fail"
        self._has_new_gap_kind = False
        self._next_reread_at = 0.0
        self._repairing: dict[Name, set[str]] = {}
        """The streams with an unfinished repair, and the causes that were logged for it."""
        self.marks = marks
        self.outdated: set[Name] = set()
        """The streams that wait for a new snapshot. Their changes are still sent."""

    def admit(self, tables: Sequence[Table], probe: Callable[[Table], Probe]) -> list[Table]:
        """Returns the tables to read in this run, which are all of them if each one would be left out."""
        for table in tables:
            self.admissions.enter((table.schema, table.name))
        admitted = [table for table in tables if (table.schema, table.name) in self.marks.refreshed
                    or self.admissions.may_start((table.schema, table.name), table.title, probe(table))] or list(tables)
        for table in admitted:
            name = table.schema, table.name
            self._admitted.add(name)
            self.admissions.admit(name)
            admission = self.admissions.get(name)
            if admission and admission.has_records and name not in self.saved_streams.keys() | self.marks.requested:
                self.gap(table, COPIED_AGAIN, f"{table.title} is copied again after an incomplete snapshot. Its earlier"
                                              " records remain, and no deletes are sent for rows that were removed in"
                                              " the meantime")
        return admitted

    def is_new(self, table: SourceTable) -> bool:
        """Whether the stream has yet to complete its first snapshot."""
        return self.admissions.get((table.schema, table.name)) is not None

    def is_refused(self, table: SourceTable) -> bool:
        return self.admissions.is_refused((table.schema, table.name))

    def refuse(self, table: SourceTable, error: ConfigError, key: Sequence[str] = ()) -> None:
        """Leaves out a new stream whose rows after `key` cannot be sent. The caller sends no more of its records, and
        raises StreamRefused at the end of the current transaction.

        Raises `error` instead if the stream is not new or is the only one, or if the host would delete its other rows.
        """
        name = table.schema, table.name
        if not self.is_new(table) or self._admitted == {name} or name in self.marks.refreshed:
            raise error
        self.admissions.fail(name, table.title, error, table.key, key)
        self._admitted.discard(name)
        self.has_new_refusal = True

    def drop_refused(self) -> None:
        """Sends a state without the progress of the refused streams. Their snapshots stay incomplete in the host."""
        for name in self.admissions.refused:
            self.forget_stream(name)
            self.outdated.discard(name)
            self.marks.open.discard(name)
        self.has_new_refusal = False
        self.send()

    def forget_stream(self, name: Name) -> None:
        raise NotImplementedError

    def resume(self, table: SourceTable) -> None:
        """Takes over the unfinished snapshot and the gaps in a stream's saved state."""
        name = table.schema, table.name
        state = self.saved_streams[name]
        if state.get("mark") and name in self.marks.requested:
            self.marks.open.add(name)
        if state["snapshot"] == "outdated":
            self.outdate(table)
        if state.get("mark") == "repair":
            self._repairing.setdefault(name, set())
            if name not in self.marks.open:
                self.gap(table, "changes_missing", f"Deletes of {table.title} may be missing, because the host stopped"
                                                   " accepting snapshots of its stream during a repair")
        if self.repairs(table):
            for kind in self._gaps[name].keys() - UNREPAIRABLE_GAPS:
                del self._gap_times_ms[name][kind]
                self.gap(table, kind, self._gaps[name].pop(kind))

    def repairs(self, table: SourceTable) -> bool:
        """Whether a gap in `table` is repaired with a new snapshot. After a change of the key, an operator decides."""
        name = table.schema, table.name
        return self._rereads and name in self.marks.requested and KEY_CHANGED not in self._gaps.get(name, {})

    def is_outdated(self, table: SourceTable) -> bool:
        return (table.schema, table.name) in self.outdated

    def has_gap(self, table: SourceTable) -> bool:
        """Whether the stream has a gap, with or without a pending repair."""
        return self.is_outdated(table) or bool(self._gaps.get((table.schema, table.name)))

    def outdate(self, table: SourceTable) -> None:
        """Schedules a new snapshot. Views hold back the stream's changes from the next state on."""
        if not self.is_outdated(table):
            self.outdated.add((table.schema, table.name))
            self.marks.start((table.schema, table.name))

    def start_snapshot(self, table: SourceTable) -> None:
        """Notes that all rows will be sent after the next state, so that earlier records no longer prove a row."""
        self.outdated.discard((table.schema, table.name))
        self.marks.start((table.schema, table.name))

    def complete_snapshots(self, names: Iterable[Name]) -> None:
        """Sends a state that ends the snapshots of these streams, which must equal their tables at `lsn`."""
        for name in sorted(set(names) - self.outdated):
            self.marks.complete(name)
            self._repairing.pop(name, None)
        if self.marks.has_unsent:
            self.send()

    @property
    def is_reread_due(self) -> bool:
        return bool(self.outdated) and time.monotonic() >= self._next_reread_at

    def postpone_rereads(self, seconds: float = 0.0) -> None:
        """Lets gaps accumulate, so that one snapshot repairs many."""
        self._next_reread_at = time.monotonic() + max(seconds, REREAD_PAUSE_SECONDS_MIN)

    def position_state(self) -> dict[str, Any]:
        raise NotImplementedError

    def stream_states(self) -> Iterable[tuple[tuple[str, str], dict[str, Any]]]:
        """The namespace, name and state of each stream."""
        raise NotImplementedError

    def gap(self, table: SourceTable, kind: str, message: str) -> None:
        """The first sentence of `message` is the cause, and the others describe the effect without a repair."""
        name = table.schema, table.name
        if kind not in UNREPAIRABLE_GAPS and self.repairs(table):
            cause, logged = message.partition(". ")[0], self._repairing.setdefault(name, set())
            if cause not in logged:
                logged.add(cause)
                self._output.log("WARN", f"{cause}. A new snapshot repairs the stream")
            return self.outdate(table)
        self._output.warn_once(message)
        gaps = self._gaps.setdefault(name, {})
        self._has_new_gap_kind |= kind not in gaps
        if (name, kind) not in self._unsaved_gaps:
            self._unsaved_gaps.add((name, kind))
            gaps[kind] = message
            latest_ms = max((at_ms for times in self._gap_times_ms.values() for at_ms in times.values()), default=0)
            self._gap_times_ms.setdefault(name, {})[kind] = gap_time_ms(latest_ms)

    @property
    def has_changes(self) -> bool:
        """Whether there are records or gaps that no state covers yet."""
        return self._records > 0 or bool(self._unsaved_gaps)

    @property
    def is_due(self) -> bool:
        """Whether a state should be sent at the next opportunity."""
        is_full = self._records >= RECORDS_MAX or self._bytes >= BYTES_MAX
        return is_full or self._has_new_gap_kind or self.marks.has_unsent

    def send(self) -> None:
        """Sends a state that covers all earlier records. Then raises ConfigError if `on_gap` forbids continuing."""
        for sent in self._sent_streams:
            if admission := self.admissions.get(sent):
                admission.has_records = True
        self._sent_streams.clear()
        states, failures = {}, []
        for (schema, name), state in self.stream_states():
            if gaps := self._gaps.get((schema, name)):
                times = self._gap_times_ms[schema, name]
                state.update(gaps=gaps, gap_times=times, gap_at=max(times.values()))
                failures += [message for kind, message in gaps.items() if kind not in TOLERATED_GAPS]
            if (schema, name) in self.outdated:
                state["snapshot"] = "outdated"
            if (schema, name) in self.marks.open:
                state["mark"] = "repair" if (schema, name) in self._repairing else "snapshot"
            if admission := self.admissions.get((schema, name)):
                if state["snapshot"] == "complete" and "mark" not in state:
                    self.admissions.complete((schema, name))
                else:
                    state["admission"] = asdict(admission)
            states[schema, name] = state
        streams = [{"stream_descriptor": {"name": name, "namespace": schema}, "stream_state": state}
                   for (schema, name), state in [*states.items(), *self.admissions.refused_states(states)]]
        self.marks.flush()
        self._output.state({"type": "GLOBAL", "sourceStats": {"recordCount": float(self._records)},
                            "global": {"shared_state": self.position_state(), "stream_states": streams}})
        self._records = self._bytes = 0
        self._has_new_gap_kind = False
        self._unsaved_gaps.clear()
        if failures and self._fails_on_gap:
            raise RefreshRequired(f"{'. '.join(failures[:3])}. To repair the copy, {REFRESH_STEPS}."
                                  " To accept the difference, set 'on_gap' to 'continue'")


class Log(Protocol):
    position: int
    """All transactions that were committed before this position have been read."""

    def messages(self) -> Iterator[tuple[int, Any] | None]:
        """Yields each message with its position, and None whenever the log is idle."""


class Decoder(Protocol):
    is_in_transaction: bool

    def take(self, lsn: int, message: Any, /) -> None:
        """Sends the records of one message, and advances the checkpoint's position at the end of a transaction."""


def send_changes(reader: Log, changes: Decoder, progress: Checkpoints, end: float,
                 should_stop: Callable[[], bool]) -> None:
    """Sends changes, with states between transactions, until the log position `end` or until `should_stop`."""
    sent = time.monotonic()
    for message in reader.messages():
        if message is not None:
            changes.take(*message)
        if changes.is_in_transaction:
            continue
        if progress.has_new_refusal:
            raise StreamRefused
        if message is None:
            progress.lsn = max(progress.lsn, reader.position)
        now = time.monotonic()
        is_over = progress.lsn >= end or should_stop()
        pause = STATE_SECONDS_WHEN_IDLE if message is None else STATE_SECONDS
        if is_over or progress.is_due or now - sent > (pause if progress.has_changes else HEARTBEAT_SECONDS):
            progress.send()
            sent = now
        if is_over:
            return
