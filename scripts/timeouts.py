"""Tells a test that ran out of time from one that found a fault."""

from __future__ import annotations

import dataclasses
import os
import signal
import subprocess
from typing import Any

TIMEOUT_TYPES = {
    ("builtins", "TimeoutError"), ("subprocess", "TimeoutExpired"), ("playwright", "TimeoutError"),
    ("httpx", "TimeoutException"), ("httpcore", "TimeoutException")}
"""The timeout exceptions of libraries, as package and class name, so that this module need not import them."""
CRASH_SIGNALS = {signal.SIGILL, signal.SIGTRAP, signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGSEGV}


class TimedOut(AssertionError):
    """A test helper waited for a condition until its deadline. Not an `OSError`, because polling loops ignore those."""


def is_timeout(error: BaseException) -> bool:
    """Returns whether `error` is a timeout that was not raised while a different failure was being handled."""
    types = {(kind.__module__.partition(".")[0], kind.__name__) for kind in type(error).__mro__}
    if not isinstance(error, TimedOut) and not types & TIMEOUT_TYPES:
        return False
    return all(is_timeout(earlier) for earlier in (error.__cause__, error.__context__) if earlier is not None)


@dataclasses.dataclass
class _Child:
    process: subprocess.Popen[Any]
    command: list[str]
    is_shared: bool
    """Whether a fixture started the process, so that later tests may use it too."""
    was_stopped: bool = False

    @property
    def has_failed(self) -> bool:
        """Whether this is a server that exited with an error although no test stopped it."""
        return "serve" in self.command and self.process.poll() not in (None, 0) and not self.was_stopped


class ProcessWatch:
    """Tracks the Millrace processes that tests start with `subprocess`, to tell a crash from a timeout."""

    def __init__(self) -> None:
        self.is_in_test_body = False
        self._children: dict[subprocess.Popen[Any], _Child] = {}
        self._has_lost_a_shared_server = False

    def install(self) -> None:
        """Wraps `subprocess.Popen` in this process."""
        start, send_signal = subprocess.Popen.__init__, subprocess.Popen.send_signal
        names = {"millrace", os.path.basename(os.environ.get("MILLRACE_BINARY", "millrace"))}

        def watched_start(process: subprocess.Popen[Any], *arguments: Any, **options: Any) -> None:
            start(process, *arguments, **options)
            command = [str(word) for word in process.args] if isinstance(process.args, list | tuple) else []
            if any(os.path.basename(word) in names for word in command):
                self._children[process] = _Child(process, command, is_shared=not self.is_in_test_body)

        def watched_send_signal(process: subprocess.Popen[Any], number: int) -> None:
            child = self._children.get(process)
            if child and number in (signal.SIGKILL, signal.SIGTERM, signal.SIGINT) and process.poll() is None:
                child.was_stopped = True
            send_signal(process, number)

        subprocess.Popen.__init__ = watched_start  # type: ignore[method-assign, assignment]
        subprocess.Popen.send_signal = watched_send_signal  # type: ignore[method-assign, assignment]

    def may_retry(self, error: BaseException) -> bool:
        """Returns whether `error` is a timeout that no failed server explains. Call it before fixtures stop servers."""
        children = list(self._children.values())
        return is_timeout(error) and not self._has_lost_a_shared_server and not any(
            child.has_failed for child in children)

    def check_for_crashes(self) -> None:
        """Forgets the processes that have exited, and raises `AssertionError` if one of them crashed."""
        crashes = []
        for child in list(self._children.values()):
            if (code := child.process.poll()) is not None:
                del self._children[child.process]
                self._has_lost_a_shared_server |= child.is_shared and child.has_failed
                if -code in CRASH_SIGNALS:
                    crashes.append(f"`{' '.join(child.command)}` crashed with {signal.Signals(-code).name}")
        if crashes:
            raise AssertionError("\n".join(crashes))
