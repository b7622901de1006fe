"""Runs a consumer's handler concurrently, within the ordering of the subscription."""

from __future__ import annotations

import abc
import asyncio
import collections
import contextvars
import inspect
import logging
import queue
import threading
from typing import TYPE_CHECKING, Callable

from .telemetry import span

if TYPE_CHECKING:
    from collections.abc import Hashable

    from .consumer import Consumer, Message

logger = logging.getLogger("millrace")


class InvalidHandler(TypeError):
    """The handler returned without running its body, and would do so for every message."""

    @classmethod
    def check_result(cls, result: object) -> None:
        if inspect.isgenerator(result) or inspect.isasyncgen(result):
            raise cls("the handler returned a generator, whose body has not run; remove `yield` from the handler")


def failure_reason(error: BaseException) -> str:
    """Returns the exception's type and message on one line, or only its type if it cannot be converted to text."""
    try:
        text = " ".join(str(error).split())
    except Exception:
        text = ""
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


class Dispatcher(abc.ABC):
    """One call of `Consumer.run`. Sorts messages into ordering groups (lines), whose handlers a subclass runs.

    Invariants: `_start` is called when a line is added to `_lines`, and the line stays there until none of its messages
    is waiting or running. A waiting message is not marked as begun, so a nak of an earlier message drops it.
    """

    def __init__(self, consumer: Consumer, handler: Callable[[Message], object]) -> None:
        self._consumer, self._handler = consumer, handler
        self._lines: dict[Hashable, collections.deque[Message]] = {}
        """The waiting messages of each line. Worker threads access them under the consumer's lock."""
        self._is_ending = False
        self._failure: BaseException | None = None

    @abc.abstractmethod
    def _start(self, line: Hashable) -> None:
        """Schedules the messages of a line, to be handled one at a time."""

    @abc.abstractmethod
    async def _wait_for_handlers(self) -> None:
        """Returns when no handler is running."""

    @abc.abstractmethod
    async def _cancel_handlers(self) -> None:
        """Ends the running handlers early, if that is possible."""

    async def run(self) -> BaseException | None:
        """Returns when the running handlers have finished, with the exception that ended the run, if any."""
        consumer = self._consumer
        try:
            try:
                consumer._start_pulling()
                while not consumer._is_stopping:
                    self._dispatch_ready()
                    await consumer._wait_for_change()
            except asyncio.CancelledError:
                raise
            except Exception as error:
                self._failure = self._failure or error
            self._is_ending = True
            await self._wait_for_handlers()
            return self._failure
        finally:
            self._is_ending = True
            await self._cancel_handlers()
            # A later run, or `close`, takes over the messages that were not started.
            with consumer._lock:
                for waiting in self._lines.values():
                    consumer._ready.extendleft(reversed(waiting))

    def _dispatch_ready(self) -> None:
        consumer = self._consumer
        with consumer._lock:
            while consumer._ready:
                message = consumer._ready.popleft()
                line = consumer._line(message, consumer._handler_ordering)
                if line not in self._lines:
                    self._lines[line] = collections.deque()
                    self._start(line)
                self._lines[line].append(message)

    @property
    def _is_active(self) -> bool:
        return not self._is_ending and not self._consumer._is_stopping

    def _stop(self, error: BaseException) -> None:
        self._failure = self._failure or error
        self._consumer.stop()

    def _handler_failed(self, message: Message, error: BaseException) -> None:
        """Requests redelivery of the message, and either logs the error or ends the run with it."""
        is_cancelled = isinstance(error, asyncio.CancelledError)
        if not is_cancelled and (isinstance(error, InvalidHandler) or not isinstance(error, Exception)):
            self._stop(error)
        elif not self._is_ending or not is_cancelled:
            logger.error(
                "%s: the handler failed for %r, which will be redelivered", self._consumer.subscription, message,
                exc_info=error)
        if not message.is_settled:
            message.nak(reason=failure_reason(error))


class TaskDispatcher(Dispatcher):
    """Runs handlers on the event loop. Each line has exactly one task."""

    def __init__(self, consumer: Consumer, handler: Callable[[Message], object], parallel: int) -> None:
        super().__init__(consumer, handler)
        self._slots = asyncio.Semaphore(parallel)
        self._tasks: dict[Hashable, asyncio.Task[None]] = {}

    async def _wait_for_handlers(self) -> None:
        if self._tasks:
            await asyncio.wait(list(self._tasks.values()))

    async def _cancel_handlers(self) -> None:
        for task in self._tasks.values():
            task.cancel()
        await self._wait_for_handlers()

    def _start(self, line: Hashable) -> None:
        self._tasks[line] = self._consumer._loop.create_task(self._work(line))

    async def _work(self, line: Hashable) -> None:
        waiting = self._lines[line]
        try:
            while waiting:
                async with self._slots:
                    if not self._is_active:
                        break
                    message = waiting.popleft()
                    if self._consumer._begin(message):
                        await self._handle(message)
        except asyncio.CancelledError:
            pass  # A new task continues the line, unless the run is ending.
        except BaseException as error:
            self._stop(error)
        del self._tasks[line]
        if not waiting:
            del self._lines[line]
        elif self._is_active:
            self._start(line)

    async def _handle(self, message: Message) -> None:
        try:
            with span(self._consumer._tracing, "process", self._consumer.subscription, headers=message.headers):
                result = self._handler(message)
                while result is not None and inspect.isawaitable(result):
                    result = await result
                if result is not None:
                    InvalidHandler.check_result(result)
        except GeneratorExit:
            raise
        except BaseException as error:
            self._handler_failed(message, error)
            if isinstance(error, asyncio.CancelledError):
                raise
        else:
            if not message.is_settled:
                message.ack()


class ThreadDispatcher(Dispatcher):
    """Runs handlers on threads, which, unlike those of a `ThreadPoolExecutor`, outlive the main thread.

    A thread settles its message and takes the next one without involving the event loop. Switching to the loop after
    each message would cost several times as much CPU time as the rest of the consumer.
    """

    def __init__(self, consumer: Consumer, handler: Callable[[Message], object], parallel: int) -> None:
        super().__init__(consumer, handler)
        self._context = contextvars.copy_context()
        self._runnable: queue.SimpleQueue[Hashable] = queue.SimpleQueue()
        """The lines that have waiting messages and no running handler. None ends a thread."""
        self._running = 0
        """The number of running handlers. Guarded by the consumer's lock."""
        self._parallel = parallel
        for number in range(parallel):
            threading.Thread(target=self._work, name=f"millrace-worker_{number}", daemon=True).start()

    def close(self) -> None:
        """Ends each thread after its current handler."""
        self._is_ending = True
        for _ in range(self._parallel):
            self._runnable.put(None)

    async def _wait_for_handlers(self) -> None:
        while True:
            with self._consumer._lock:
                if not self._running:
                    return
            self._consumer._changed.clear()
            await self._consumer._changed.wait()

    async def _cancel_handlers(self) -> None:
        """Does nothing, because a thread cannot be cancelled. Its handler still settles the message."""

    def _start(self, line: Hashable) -> None:
        self._runnable.put(line)

    def _work(self) -> None:
        consumer = self._consumer
        for line in iter(self._runnable.get, None):
            with consumer._lock:
                if not self._is_active:
                    return
                message = self._lines[line].popleft()
                is_begun = consumer._begin(message)
                self._running += 1
            try:
                if is_begun:
                    self._context.copy().run(self._handle, message)
            except BaseException as error:
                self._stop(error)
            with consumer._lock:
                self._running -= 1
                if self._lines[line]:
                    self._runnable.put(line)
                else:
                    del self._lines[line]
                if self._is_ending:
                    consumer._call(consumer._changed.set)

    def _handle(self, message: Message) -> None:
        try:
            with span(self._consumer._tracing, "process", self._consumer.subscription, headers=message.headers):
                self._handler(message)
        except BaseException as error:
            self._handler_failed(message, error)
        else:
            if not message.is_settled:
                message.ack()
