"""The saved state: a position in the binary log, and the progress of each stream's snapshot."""
from __future__ import annotations

from dataclasses import asdict, dataclass, field, fields
from typing import Any, Literal

from ..cdc import KEY_CHANGED, Checkpoints
from .binlog import Position
from .tables import Table


@dataclass
class StreamProgress:
    lsn: int
    """The snapshot includes every change before this position. All later changes are sent from the log."""
    key_signature: str
    snapshot: Literal["running", "complete", "outdated"] = "running"
    """A snapshot is outdated after the rows have changed without records. See `Checkpoints.outdated`."""
    last_key: list[str] = field(default_factory=list)
    """The key of the last row that a running snapshot has sent, as the hexadecimal text of each column."""


class Progress(Checkpoints):
    """Invariant: `position` is between transactions, and is meaningful only if there are `streams`.

    `commit_lsn` is the end of the last commit that a new snapshot must include. `prepared` maps each undecided XA
    transaction to its LSN and the titles of the tables that it changed.
    """

    fails_by_default = True

    def open_streams(self, tables: list[Table]) -> None:
        """Resumes or starts the streams of `tables`, and forgets all others. Sets the position."""
        self.streams = {
            (table.schema, table.name): StreamProgress(*(state[one.name] for one in fields(StreamProgress)))
            for table in tables if (state := self.saved_streams.get((table.schema, table.name)))}
        saved = self.saved_position if self.streams else {}
        self.advance(Position(saved.get("file", ".0"), saved.get("offset", 0)), saved.get("file_identity", ""))
        self.commit_lsn = int(saved.get("commit_lsn", 0))
        self.prepared: dict[str, tuple[int, list[str]]] = saved.get("prepared", {})
        for table in tables:
            if (table.schema, table.name) in self.streams:
                self.resume(table)
            else:
                self.start_snapshot(table)

    def __getitem__(self, table: Table) -> StreamProgress:
        return self.streams[table.schema, table.name]

    def advance(self, position: Position, file_identity: str) -> None:
        self.position, self.lsn, self.file_identity = position, position.lsn, file_identity

    def needs_snapshot(self, table: Table) -> bool:
        """Whether the stream is new, or has a snapshot that can continue."""
        return (table.schema, table.name) not in self.streams or (
            self[table].snapshot == "running" and not self.is_outdated(table))

    def copied_streams(self) -> list[tuple[str, str]]:
        return [name for name, stream in self.streams.items() if stream.snapshot == "complete"]

    def adopt_key(self, table: Table) -> None:
        """Reports a gap if the key of `table` is not the one that earlier records had."""
        stream = self[table]
        if stream.key_signature != table.key_signature:
            self.gap(table, KEY_CHANGED, f"The key of {table.title} changed from ({stream.key_signature}) to"
                                         f" ({table.key_signature})")
            stream.key_signature, stream.last_key = table.key_signature, []

    def forget_stream(self, name: tuple[str, str]) -> None:
        self.streams.pop(name, None)

    def position_state(self) -> dict[str, Any]:
        return {**self.position._asdict(), "file_identity": self.file_identity, "commit_lsn": self.commit_lsn,
                "prepared": self.prepared}

    def stream_states(self) -> list[tuple[tuple[str, str], dict[str, Any]]]:
        return [(name, asdict(stream)) for name, stream in self.streams.items()]
