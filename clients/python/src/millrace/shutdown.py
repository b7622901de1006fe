"""Flushes producers at exit and on SIGTERM, and reports failed records that the application has not seen."""

from __future__ import annotations

import asyncio
import atexit
import concurrent.futures
import contextlib
import os
import signal
import sys
import threading
import time
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .errors import MillraceError
    from .producer import Producer
    from .transport import Transport

EXIT_TIMEOUT = 10
"""Seconds without a stored record after which a process that is exiting stops waiting for the server."""
INTERRUPT_TIMEOUT = 5
"""The same limit after Ctrl-C or a cancellation."""
EXIT_STATUS = 120
"""Python's exit status for buffered data that could not be flushed."""

busy: set[Producer] = set()
"""The producers that have buffered records, even if the application no longer refers to them."""
is_exiting = False
"""Whether the final flush has started. A record that is appended later must be flushed by its caller."""
is_terminating = False
"""Whether SIGTERM has arrived. Appends then block until the process ends."""
_is_flushing = False
_unreported: set[FailureLog] = set()
_hooked_process = 0
_has_wakeup_pipe = False


class FailureLog:
    """The records of one producer that failed since its last flush."""

    def __init__(self, transport: Transport, stream: str) -> None:
        self.transport, self.stream, self.process = transport, stream, os.getpid()
        self.first: MillraceError | None = None
        self.count = self._reported = 0

    def add(self, error: MillraceError, count: int) -> None:
        self.first = self.first or error
        self.count += count
        _unreported.add(self)

    def mark_reported(self, count: int) -> None:
        self._reported += count
        if self._reported >= self.count:
            _unreported.discard(self)
            if self._reported < self.count:  # The event loop added a failure in the meantime.
                _unreported.add(self)

    def __str__(self) -> str:
        return f"{self.count} record(s) for the stream {self.stream} failed; first error: {self.first}"


def take_unreported(transport: Transport | None = None) -> list[FailureLog]:
    """Returns the failures of one client, or of the whole process, that the application has not received."""
    logs = [log for log in _unreported.copy() if log.process == os.getpid() and transport in (None, log.transport)]
    _unreported.difference_update(logs)
    return logs


def timeout_after(error: BaseException | None) -> float | None:
    """Returns how long to wait for an unresponsive server if `error` is a request to stop, and otherwise None."""
    if isinstance(error, (KeyboardInterrupt, asyncio.CancelledError)):
        return INTERRUPT_TIMEOUT
    return EXIT_TIMEOUT if isinstance(error, SystemExit) else None


def is_success(error: BaseException | None) -> bool:
    """Whether a `with` block that ends with `error` would appear to have succeeded."""
    return error is None or isinstance(error, GeneratorExit) or isinstance(error, SystemExit) and not error.code


def install_hooks() -> None:
    """Arranges the final flush where `atexit` functions do not run: on SIGTERM, and in a `multiprocessing` child."""
    global _hooked_process
    util: Any = sys.modules.get("multiprocessing.util")
    is_child = util is not None and util.process.current_process().name != "MainProcess"
    if is_child and _hooked_process != os.getpid():
        _hooked_process = os.getpid()
        util.Finalize(None, _exit_child, exitpriority=-100)
        # A child that imports the main module clears its finalizers afterwards.
        util.register_after_fork(install_hooks, _install_hooks_again)
    if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        if is_child:  # Leaving `with Pool()` terminates the workers.
            _watch_for_termination()
        signal.signal(signal.SIGTERM, _terminate)


def _watch_for_termination() -> None:
    """Repeats SIGTERM until its handler runs.

    Python misses a signal that arrives just before the main thread blocks on a lock. A pool worker would then wait
    forever for its next task, and its parent for the worker.
    """
    global _has_wakeup_pipe
    if sys.platform == "win32":
        return
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    previous = signal.set_wakeup_fd(writing, warn_on_full_buffer=False)
    if previous != -1:  # An event loop already wakes the main thread.
        signal.set_wakeup_fd(previous)
        os.close(reading)
        os.close(writing)
        return
    _has_wakeup_pipe = True
    main_thread = threading.get_ident()

    def watch() -> None:
        while True:
            if signal.SIGTERM in os.read(reading, 256) and signal.getsignal(signal.SIGTERM) is _terminate:
                time.sleep(0.1)
                if not _is_flushing:
                    signal.pthread_kill(main_thread, signal.SIGTERM)

    threading.Thread(target=watch, name="millrace-termination", daemon=True).start()


def _install_hooks_again(_: object) -> None:
    global _hooked_process
    _hooked_process = 0
    install_hooks()


def _own_producers() -> list[Producer]:
    return [producer for producer in busy.copy() if producer._process == os.getpid()]


def _flush() -> None:
    pending = _own_producers()  # `_has_pending` is briefly false while another thread forms a batch.
    waits = [
        asyncio.run_coroutine_threadsafe(producer._drain(EXIT_TIMEOUT), producer._loop) for producer in pending
        if producer._loop.is_running() and producer._thread != threading.get_ident()]
    stranded = [producer for producer in pending if not producer._loop.is_running() and producer._has_pending]
    if stranded:
        asyncio.run(_flush_stranded(stranded))
    progress = -1
    # The timeout applies only if application code blocks an event loop.
    while waits and progress != sum(producer._stored for producer in pending):
        progress = sum(producer._stored for producer in pending)
        waits = list(concurrent.futures.wait(waits, EXIT_TIMEOUT + 5).not_done)


async def _flush_stranded(stranded: list[Producer]) -> None:
    """Flushes producers whose event loop has stopped."""
    for producer in stranded:
        producer._transport = producer._transport.clone()
    await asyncio.gather(*(producer._drain(EXIT_TIMEOUT) for producer in stranded))
    for producer in stranded:
        await producer._transport.disconnect()


def _finish() -> bool:
    """Flushes all producers, and returns whether every record is stored or was reported to the application."""
    global is_exiting, _is_flushing
    is_exiting = _is_flushing = True
    try:
        with contextlib.suppress(KeyboardInterrupt):
            _flush()
    finally:
        _is_flushing = False
    problems = [str(log) for log in take_unreported()]
    problems += [f"records for the stream {one.stream} were not sent" for one in _own_producers() if one._has_pending]
    for problem in problems:
        # Logging may be disabled or shut down by now.
        print(f"millrace: at exit, {problem}", file=sys.stderr)
    return not problems


class _FailingStream:
    """Fails the interpreter's final flush of standard error, which changes the exit status to 120.

    Unlike `os._exit`, this does not skip other exit functions or the flushing of open files.
    """

    def __init__(self, stream: Any) -> None:
        self._stream, self._is_finalizing = stream, sys.is_finalizing

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def flush(self) -> None:
        self._stream.flush()
        if self._is_finalizing():
            raise OSError("millrace could not store all records")


@atexit.register
def _exit() -> None:
    if not _finish() and not hasattr(sys, "last_value"):
        sys.stderr = _FailingStream(sys.stderr)


def _exit_child() -> None:
    if not _finish():
        for stream in (sys.stdout, sys.stderr):
            with contextlib.suppress(Exception):
                stream.flush()
        os._exit(EXIT_STATUS)


def _terminate(number: int, _: object) -> None:
    """Flushes all producers, and then lets the signal end the process as it would without a handler."""
    global is_terminating, _is_flushing
    if _is_flushing:
        # The running flush may hold a lock that a second flush would need. The process exits after it.
        return
    is_first, is_terminating = not is_terminating, True
    interrupted = [one for one in _own_producers() if one._thread == threading.get_ident() and one._loop.is_running()]
    if interrupted and is_first:
        # The event loop of these producers continues only when this handler returns.
        _is_flushing = True
        for producer in interrupted:
            producer._loop.call_soon_threadsafe(producer._send_now)
        threading.Thread(target=_terminate_when_flushed, args=[interrupted], daemon=True).start()
        return
    try:
        _finish()
    finally:
        signal.signal(number, signal.SIG_DFL)
        os.kill(os.getpid(), number)
        os._exit(128 + number)  # The first process of a container ignores the signal.


def _terminate_when_flushed(producers: list[Producer]) -> None:
    """Repeats SIGTERM once the producers have no pending records, or have stored none for `EXIT_TIMEOUT`."""
    global _is_flushing
    stored, deadline = -1, 0.0
    while not busy.isdisjoint(producers):
        progress = sum(one._stored for one in producers)
        if progress != stored:
            stored, deadline = progress, time.monotonic() + EXIT_TIMEOUT
        elif time.monotonic() >= deadline:
            break
        time.sleep(0.02)
    _is_flushing = False
    while True:
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(0.1)


def _reset_after_fork() -> None:
    global is_exiting, is_terminating, _is_flushing, _has_wakeup_pipe
    is_exiting = is_terminating = _is_flushing = False
    if _has_wakeup_pipe:
        # This process's signals must not reach the parent's watcher.
        _has_wakeup_pipe = False
        signal.set_wakeup_fd(-1)
    if signal.getsignal(signal.SIGTERM) is _terminate:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
