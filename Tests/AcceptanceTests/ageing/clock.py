"""The fast clock of the processes under test. See support/fast_clock.c."""

import contextlib
import mmap
import pathlib
import time
from collections.abc import Iterable

from support.buckets import Bucket, Call, Forward, Reply
from support.polling import until
from support.shims import compiled

MINUTE, HOUR, DAY = 60, 3600, 86_400


class FastClock:
    """Runs at the normal speed between leaps. Timers that become due during a leap fire once, at its end."""

    def __init__(self, directory: pathlib.Path, bucket: Bucket | None = None) -> None:
        self.offset_seconds = 0
        self._heap_requests = 0
        self._path = directory / "clock"
        self._path.write_bytes(bytes(16))
        with self._path.open("r+b") as file:
            # A process never sees half of a number that is assigned through this view.
            self._shared = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")
        self.environment = {"LD_PRELOAD": str(compiled("fast_clock", directory)), "FAST_CLOCK_FILE": str(self._path)}
        self._running_calls: list[Call] = []
        if bucket:
            bucket.proxy.intercept = self._track

    @property
    def now(self) -> float:
        return time.time() + self.offset_seconds

    def leap(self, seconds: int) -> None:
        self.offset_seconds += seconds
        self._shared[0] = self.offset_seconds

    def wait_until_idle(self, pids: Iterable[int], samples: int = 4) -> None:
        """Waits until no thread runs and no bucket request is in flight, because a leap would time that work out."""
        idle_samples = 0

        def is_idle() -> bool:
            nonlocal idle_samples
            idle_samples = 0 if self._running_calls or any(map(_is_running, pids)) else idle_samples + 1
            return idle_samples >= samples

        until(is_idle, "the server to become idle", interval=0.004)

    def heap_bytes(self, pid: int) -> int:
        """The bytes that a process has allocated and not freed, which vary far less than its resident memory."""
        report = self._path.with_suffix(f".{pid}")
        report.unlink(missing_ok=True)
        self._heap_requests += 1
        self._shared[1] = self._heap_requests
        return int(until(report.read_text, "the size of the heap", ignoring=(FileNotFoundError,)))

    def _track(self, call: Call, forward: Forward) -> Reply:
        self._running_calls.append(call)
        try:
            return forward()
        finally:
            self._running_calls.pop()


def _is_running(pid: int) -> bool:
    """Includes the child processes, because a SQL worker can be in a step that the last leap has started."""
    for thread in _threads(pid):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            name, _, fields = (thread / "stat").read_text().rpartition(") ")
            if fields[0] in "RD" and not name.endswith("(fast-clock"):
                return True
            if any(_is_running(int(child)) for child in (thread / "children").read_text().split()):
                return True
    return False


def _threads(pid: int) -> list[pathlib.Path]:
    try:
        return list(pathlib.Path(f"/proc/{pid}/task").iterdir())
    except (FileNotFoundError, ProcessLookupError):
        return []
