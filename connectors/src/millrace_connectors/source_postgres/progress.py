"""How far a run of change data capture is, as the GLOBAL state that the host stores and hands back."""
from __future__ import annotations

from ..cdc import Checkpoints
from ..marks import Marks
from ..protocol import Output
from .confirmations import Confirmations
from .fingerprint import Fingerprint
from .replication import format_lsn, parse_lsn
from .tables import Table

UNCONFIRMED_BYTES_MAX = 16 << 20
"""After this much WAL without records, which is one segment by default, a state is sent so that the slot advances."""


class StreamProgress:
    """How far one stream is.

    `lsn`: its snapshot shows all that was committed before; changes from there on follow. `key` is the last row of a
    snapshot that is not complete. A table without a key is copied in one piece: `seen` names the transactions after
    `lsn` that this copy shows already (a pg_snapshot), all committed before `seen_until`. `oid` tells the table from
    others that have had its name; states of older versions do not have it.

    `fingerprint` describes the table as it was at or before the saved WAL position, and is None in the states of older
    versions. `partitions` restricts a running snapshot to partitions that were attached.

    Before the position `ahead_until`, the host may have rows that were read from the table and are newer than the log.
    """

    def __init__(self, lsn: int, oid: int | None = None):
        self.lsn = lsn
        self.oid = oid
        self.is_complete = False
        self.key: list = []
        self.seen = ""
        self.seen_until = 0
        self.fingerprint: Fingerprint | None = None
        self.partitions: list[int] = []
        self.ahead_until = 0

    @classmethod
    def from_state(cls, state: dict) -> StreamProgress:
        progress = cls(parse_lsn(state["lsn"]), state.get("oid"))
        progress.is_complete = state["snapshot"] == "complete"
        progress.key = state.get("key", [])
        progress.seen = state.get("seen", "")
        progress.seen_until = parse_lsn(state.get("seen_until", "0/0"))
        progress.partitions = state.get("partitions", [])
        if "fingerprint" in state:
            progress.fingerprint = Fingerprint._make(state["fingerprint"].get(name, "") for name in Fingerprint._fields)
        return progress

    def state(self) -> dict:
        state = {"lsn": format_lsn(self.lsn), "snapshot": "complete" if self.is_complete else "running"}
        if self.oid:
            state["oid"] = self.oid
        if not self.is_complete:
            state["key"] = self.key
            if self.partitions:
                state["partitions"] = self.partitions
        if self.fingerprint:
            state["fingerprint"] = self.fingerprint._asdict()
        if self.seen:
            state.update(seen=self.seen, seen_until=format_lsn(self.seen_until))
        return state

    def shows(self, commit_lsn: int, transaction: int) -> bool:
        """Whether the snapshot shows this transaction already."""
        if commit_lsn < self.lsn:
            return True
        return commit_lsn < self.seen_until and is_visible(transaction, self.seen)


def is_visible(transaction: int, snapshot: str) -> bool:
    """Whether a committed transaction is visible in `snapshot`, the text form of a pg_snapshot."""
    _, end, running = snapshot.split(":")
    # The WAL has the lower 32 bits of a transaction ID. IDs that far apart are never in use at the same time.
    began_before = (int(end) - transaction) & 0xFFFFFFFF
    is_running = transaction in [int(number) & 0xFFFFFFFF for number in running.split(",") if number]
    return 0 < began_before < 1 << 31 and not is_running


class Progress(Checkpoints):
    """The place in the log that a next run starts from, and each stream's progress.

    `server` and `last_commit` are the evidence for history.py, and are None in the states of older versions.
    Invariant: the publication has no transaction after `last_commit` (a position and a transaction identifier) and
    before `lsn`. The identifier is empty until the first transaction has been read.
    """

    fails_by_default = False

    def __init__(self, states: list, config: dict, output: Output, marks: Marks,
                 confirmations: Confirmations | None = None):
        """`states` are what the host handed back; a state of another kind than GLOBAL counts as none."""
        super().__init__(states, config, output, marks)
        position = self.saved_position
        text, commit = position.get("lsn"), position.get("last_commit")
        self.server = position.get("server")
        self.last_commit = (parse_lsn(commit["lsn"]), commit["transaction"]) if commit else None
        self.lsn = parse_lsn(text) if text else 0
        self._streams = {name: StreamProgress.from_state(state) for name, state in self.saved_streams.items() if text}
        self._confirmations = confirmations
        self._sent_lsn = self.lsn

    def __getitem__(self, table: Table) -> StreamProgress | None:
        return self._streams.get((table.schema, table.name))

    def start(self, table: Table, lsn: int) -> StreamProgress:
        stream = self._streams[table.schema, table.name] = StreamProgress(lsn, table.oid)
        return stream

    def restart(self, table: Table) -> None:
        """Starts a snapshot of all rows of a stream whose changes have been sent up to `lsn`."""
        fingerprint = self[table].fingerprint
        self.start(table, max(self.lsn, self[table].lsn)).fingerprint = fingerprint
        self.start_snapshot(table)

    def is_copying(self, table: Table) -> bool:
        return not self[table].is_complete and not self.is_outdated(table)

    def keep(self, tables: list[Table]) -> None:
        """Forgets all other streams: if one comes back, or another table has its name, it needs a new snapshot."""
        oids = {(table.schema, table.name): table.oid for table in tables}
        self._streams = {name: stream for name, stream in self._streams.items()
                         if name in oids and stream.oid in (None, oids[name])}
        for name, stream in self._streams.items():
            stream.oid = oids[name]

    def is_ahead(self, table: Table) -> bool:
        return self[table].ahead_until > self.lsn

    def resume_ahead(self, lsn: int) -> None:
        """Takes `lsn`, the end of the WAL, as the time of the rows that an earlier run has read ahead of the log."""
        ahead = self.saved_position.get("ahead")  # older versions did not save which tables they had read from
        for stream in self._streams.values():
            if ahead is None or stream.oid in ahead or self.marks.is_host_ahead:
                stream.ahead_until = lsn

    def position_state(self) -> dict:
        return {"lsn": format_lsn(self.lsn), "server": self.server,
                "ahead": [stream.oid for stream in self._streams.values() if stream.ahead_until > self.lsn],
                "last_commit": {"lsn": format_lsn(self.last_commit[0]), "transaction": self.last_commit[1]}}

    def stream_states(self) -> list:
        return [(name, stream.state()) for name, stream in self._streams.items()]

    def forget_stream(self, name: tuple[str, str]) -> None:
        self._streams.pop(name, None)

    @property
    def is_due(self) -> bool:
        return super().is_due or (not self.has_changes and self.lsn - self._sent_lsn >= UNCONFIRMED_BYTES_MAX)

    def send(self) -> None:
        if self._confirmations:
            self._confirmations.expect(self._output.state_count + 1, self.lsn)
        self._sent_lsn = self.lsn
        super().send()
