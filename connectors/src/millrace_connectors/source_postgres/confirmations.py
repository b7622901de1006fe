"""Learns from the host which states are durable, and therefore how far the replication slot may advance."""
from __future__ import annotations

import collections
import json
import threading
from typing import Any


class Confirmations:
    """Reads the host's CONFIRMED messages in a thread, so that the pipe drains while the source is busy.

    Invariant: `lsn` is 0 or the position of a state that the host has stored, and never decreases.
    """

    def __init__(self, catalog: dict[str, Any], descriptor: int) -> None:
        self.is_enabled = all((stream.get("millrace") or {}).get("confirms") for stream in catalog["streams"])
        self.has_ended = False
        """Whether the host has closed the input, although it had promised confirmations."""
        self.lsn = 0
        self._unconfirmed: collections.deque[tuple[int, int]] = collections.deque()
        self._changed = threading.Condition()
        if self.is_enabled:
            threading.Thread(target=self._read, args=[descriptor], daemon=True).start()

    def expect(self, number: int, lsn: int) -> None:
        """Notes the position of the run's state `number`, counted from 1. Call it before the state is sent."""
        if self.is_enabled:
            with self._changed:
                self._unconfirmed.append((number, lsn))

    def wait(self, lsn: int, seconds: float) -> None:
        """Waits up to `seconds` until the host has confirmed `lsn`."""
        with self._changed:
            self._changed.wait_for(lambda: self.lsn >= lsn or self.has_ended, seconds)

    def _read(self, descriptor: int) -> None:
        try:
            # Not `sys.stdin`, whose lock this thread would hold while the interpreter exits.
            with open(descriptor, "rb", closefd=False) as lines:
                for message in map(json.loads, lines):
                    if message["type"] == "CONFIRMED":
                        self._confirm(message["states"])
        finally:
            with self._changed:
                self.has_ended = True
                self._changed.notify_all()

    def _confirm(self, count: int) -> None:
        with self._changed:
            while self._unconfirmed and self._unconfirmed[0][0] <= count:
                self.lsn = max(self.lsn, self._unconfirmed.popleft()[1])
            self._changed.notify_all()
