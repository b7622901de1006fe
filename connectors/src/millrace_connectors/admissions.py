"""Tracks the streams whose first snapshot is not complete, so that a database source can refuse one and continue.

See "Refused tables" in connectors/README.md.
"""
from __future__ import annotations

import time
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from .marks import Name
from .protocol import ConfigError, Output, gap_time_ms

REFUSED = "refused"
"""The `snapshot` in the state of a stream that could not be added."""
NOT_CAPTURED = "not_captured"
RETRY_SECONDS_MIN = 5.0
RETRY_SECONDS_MAX = 300.0
PROBE_TIME_SHARE = 0.05
"""The largest share of its time that a source spends on checking one refused table."""

Probe = Callable[[Sequence[str], Sequence[str]], None]
"""Takes the columns and the values of a key, and reads the rows after it without sending them. Raises ConfigError if
they cannot be sent."""


class StreamRefused(Exception):
    """Interrupts a run between two transactions, so that it continues without the streams that were just refused."""


def is_new(state: Mapping[str, Any]) -> bool:
    """Whether the stream with this saved state has yet to complete its first snapshot."""
    return state.get("snapshot") == REFUSED or "admission" in state


@dataclass
class Admission:
    """The member `admission` of a new stream's state."""

    has_records: bool = False
    """Whether any attempt has sent records."""
    failures: int = 0
    retry_at_ms: int = 0
    """The time of the next probe, or 0 if the stream can start without one."""
    limits: list[Any] = field(default_factory=list)
    """The limits on rows at the last failure. After a change, the probe is due at once."""
    key_columns: list[str] = field(default_factory=list)
    key: list[str] = field(default_factory=list)
    """The key of the last row that the failed snapshot has sent."""


class Admissions:
    """The new streams of one run, and the reasons why some of them are refused.

    Every attempt appends a table's rows again from the first one. A stream that was refused while it was being read
    therefore starts again only after a probe has read past the place of the failure.

    Invariant: every refused stream is new.
    """

    def __init__(self, saved: Mapping[Name, Mapping[str, Any]], limits: list[Any], output: Output) -> None:
        self._saved, self._limits, self._output = saved, limits, output
        self._new: dict[Name, Admission] = {}
        self._refusals: dict[Name, tuple[str, int]] = {}
        """The message of each refused stream, and the time at which it first had that message."""

    def get(self, name: Name) -> Admission | None:
        """Returns None unless the stream is new."""
        return self._new.get(name)

    @property
    def refused(self) -> list[Name]:
        return list(self._refusals)

    def is_refused(self, name: Name) -> bool:
        return name in self._refusals

    def enter(self, name: Name) -> None:
        """Notes that the catalog has this stream. Streams that a run does not enter are forgotten."""
        if name not in self._new and (name not in self._saved or is_new(self._saved[name])):
            self._new[name] = Admission(**self._saved.get(name, {}).get("admission", {}))

    def admit(self, name: Name) -> None:
        """Lets a stream start its first snapshot."""
        self._refusals.pop(name, None)
        if admission := self.get(name):
            self._new[name] = Admission(admission.has_records, admission.failures)

    def complete(self, name: Name) -> None:
        del self._new[name]

    def refuse(self, name: Name, message: str) -> None:
        """Reports a new stream as left out, with a gap that keeps its time while its message does."""
        self.enter(name)
        self._output.warn_once(message)
        earlier = self._refusal(name)
        self._refusals[name] = earlier if earlier and earlier[0] == message else (message, gap_time_ms())

    def fail(self, name: Name, title: str, error: ConfigError, key_columns: Sequence[str], key: Sequence[str],
             seconds_min: float = 0.0) -> None:
        """Refuses a new stream because reading the rows after `key` has failed, and schedules a probe."""
        reason, admission = str(error), self._new[name]
        self.refuse(name, f"The table {title} is not captured. {reason[:1].upper()}{reason[1:]}")
        seconds = max(seconds_min, min(RETRY_SECONDS_MIN * 2 ** min(admission.failures, 16), RETRY_SECONDS_MAX))
        self._new[name] = Admission(admission.has_records, admission.failures + 1, int((time.time() + seconds) * 1000),
                                    self._limits, list(key_columns), list(key))

    def may_start(self, name: Name, title: str, probe: Probe) -> bool:
        """Whether a stream has no earlier failure that persists. Calls `probe` only if that is due."""
        admission, earlier = self.get(name), self._refusal(name)
        if not admission or not admission.retry_at_ms or not earlier:
            return True
        if admission.limits == self._limits and time.time() * 1000 < admission.retry_at_ms:
            self.refuse(name, earlier[0])
            return False
        began = time.monotonic()
        try:
            probe(admission.key_columns, admission.key)
        except ConfigError as error:
            self.fail(name, title, error, admission.key_columns, admission.key,
                      (time.monotonic() - began) / PROBE_TIME_SHARE)
            return False
        return True

    def refused_states(self, started: Container[Name]) -> Iterator[tuple[Name, dict[str, Any]]]:
        """The states of the refused streams. An admitted stream keeps its saved refusal until it is in `started`."""
        for name, admission in self._new.items():
            if name not in started and (refusal := self._refusal(name)):
                yield name, {"snapshot": REFUSED, "gaps": {NOT_CAPTURED: refusal[0]}, "gap_at": refusal[1],
                             "admission": asdict(admission)}

    def _refusal(self, name: Name) -> tuple[str, int] | None:
        """The stream's latest refusal, from this run or from the saved state."""
        state = self._saved.get(name, {})
        saved = (state["gaps"][NOT_CAPTURED], state["gap_at"]) if state.get("snapshot") == REFUSED else None
        return self._refusals.get(name, saved)
