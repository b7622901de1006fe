"""The result of a record that was appended to a producer."""

from __future__ import annotations

import asyncio
import concurrent.futures
import inspect
import logging
import os
from typing import TYPE_CHECKING, Any, Callable

from . import errors
from .arguments import check_function
from .positions import positions

if TYPE_CHECKING:
    from collections.abc import Generator

    from .records import Appended
    from .shutdown import FailureLog

logger = logging.getLogger("millrace")


class Stored:
    """The outcome that all records of a successful request share."""

    def __init__(self, appended: Appended, keys: list[str | None], producer_id: str, sequence: int) -> None:
        self.appended = appended
        self._keys, self._producer_id, self._sequence = keys, producer_id, sequence
        self._positions: list[tuple[int, int]] | None = None

    def position(self, index: int) -> tuple[int, int]:
        if self._positions is None:
            self._positions = positions(self._keys, self.appended.ranges, self._producer_id, self._sequence)
        return self._positions[index]


class Failed:
    """The outcome that all records of a failed request share."""

    def __init__(self, error: errors.MillraceError, count: int, log: FailureLog) -> None:
        self._error, self._unreported, self._log = error, count, log

    def report(self) -> errors.MillraceError:
        """Returns the error, and records that the application has received it."""
        count, self._unreported = self._unreported, 0
        self._log.mark_reported(count)
        return self._error


class Delivery:
    """The pending result of one record. `await` it, or call `result()` from outside the event loop's thread.

    Waiting is optional, because the next `append`, `flush` or `close` also reports a failed record.
    """

    __slots__ = ("_accepted_at", "_callbacks", "_future", "_index", "_key", "_outcome", "_process", "_record", "_size")

    def __init__(
        self, record: bytes = b"", key: str | None = None, size: int = 0, accepted_at: float = 0, process: int = 0
    ) -> None:
        self._record, self._key, self._size = record, key, size
        self._accepted_at, self._process = accepted_at, process
        self._index = 0
        self._outcome: Stored | Failed | None = None
        self._callbacks: list[Callable[[Delivery], object]] = []
        self._future: concurrent.futures.Future[None] | None = None

    def __await__(self) -> Generator[Any, None, Appended]:
        if self._outcome is None:
            yield from asyncio.wrap_future(self._completion()).__await__()
        return self.result()

    def done(self) -> bool:
        return self._outcome is not None

    def result(self, timeout: float | None = None) -> Appended:
        """Blocks for at most `timeout` seconds, and raises the record's error if it failed.

        The result describes the entire request that contained the record. For its own position, see `offset`.
        """
        return self._wait(timeout).appended

    @property
    def shard(self) -> int:
        """The shard of this record. Blocks and raises like `result()`."""
        return self._wait(None).position(self._index)[0]

    @property
    def offset(self) -> int:
        """The offset of this record in its shard. Blocks and raises like `result()`."""
        return self._wait(None).position(self._index)[1]

    @property
    def key(self) -> str | None:
        return self._key

    def exception(self) -> BaseException | None:
        """Returns the record's error, or None if the record is stored or still pending."""
        return self._outcome.report() if isinstance(self._outcome, Failed) else None

    def add_done_callback(self, callback: Callable[[Delivery], object]) -> None:
        """Calls `callback(delivery)` when the record is stored or has failed, or at once if that has happened.

        The callback runs on the client's event loop and must not block. Exceptions that it raises are logged.
        """
        check_function("callback", callback, 1)
        self._add_callback(callback)

    def _wait(self, timeout: float | None) -> Stored:
        if self._outcome is None:
            if running_loop() is not None:
                raise RuntimeError("waiting for the result would block the event loop; use `await delivery` first")
            self._completion().result(timeout)
        if isinstance(self._outcome, Failed):
            raise self._outcome.report()
        assert self._outcome is not None
        return self._outcome

    def _completion(self) -> concurrent.futures.Future[None]:
        if self._process != os.getpid():
            raise errors.Closed("the record was appended before a fork, so only the parent process gets its result")
        if self._future is None:
            future: concurrent.futures.Future[None] = concurrent.futures.Future()
            # A running future cannot be cancelled, so a cancelled waiter does not affect the others.
            future.set_running_or_notify_cancel()
            self._add_callback(lambda _: future.set_result(None))
            self._future = future
        return self._future

    def _add_callback(self, callback: Callable[[Delivery], object]) -> None:
        self._callbacks.append(callback)
        if self._outcome is not None:
            self._run_callbacks()

    def _run_callbacks(self) -> None:
        """Runs each callback once, even if two threads call this method concurrently."""
        while True:
            try:
                callback = self._callbacks.pop(0)
            except IndexError:
                return
            run_callback(callback, self)


def run_callback(callback: Callable[..., object], *arguments: object) -> bool:
    """Returns whether the callback succeeded. A failure is logged, because no caller can receive it."""
    try:
        result = callback(*arguments)
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError("a producer callback must be a plain function, but it returned a coroutine")
    except BaseException as error:
        if isinstance(error, KeyboardInterrupt):
            # Raising here would leave the other records of the request without a result.
            loop = running_loop()
            if loop is None:
                raise
            loop.call_soon(_interrupt)
        else:
            logger.exception("the producer callback %r failed", callback)
        return False
    return True


def _interrupt() -> None:
    raise KeyboardInterrupt


def running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None
