"""Runs a consumer's handler concurrently, within the ordering of the subscription."""

from __future__ import annotations

import asyncio
import collections
import functools
import inspect
import logging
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


class Dispatcher:
    """One call of `Consumer.run`. Each ordering group that has waiting messages has exactly one task."""

    def __init__(self, consumer: Consumer, handler: Callable[[Message], object], parallel: int) -> None:
        self._consumer, self._handler = consumer, handler
        self._slots = asyncio.Semaphore(parallel)
        self._lines: dict[Hashable, collections.deque[Message]] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_ending = False
        self._failure: BaseException | None = None

    async def run(self) -> BaseException | None:
        """Returns when the running handlers have finished, with the exception that ended the run, if any."""
        consumer = self._consumer
        try:
            try:
                async for message in consumer:
                    message._is_begun = False
                    line = consumer._line(message, consumer._handler_ordering)
                    if line not in self._lines:
                        self._lines[line] = collections.deque()
                        self._start(line)
                    self._lines[line].append(message)
            except asyncio.CancelledError:
                raise
            except Exception as error:
                self._failure = self._failure or error
            self._is_ending = True
            if self._tasks:
                await asyncio.wait(self._tasks)
            return self._failure
        finally:
            self._is_ending = True
            tasks = list(self._tasks)
            for task in tasks:
                task.cancel()
            if tasks:
                await asyncio.wait(tasks)
            # A later run, or `close`, takes over the messages that were not started.
            for waiting in self._lines.values():
                consumer._ready.extendleft(reversed(waiting))

    def _start(self, line: Hashable) -> None:
        task = self._consumer._loop.create_task(self._work(self._lines[line]))
        self._tasks.add(task)
        task.add_done_callback(functools.partial(self._ended, line))

    def _ended(self, line: Hashable, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self._stop(error)
        if not self._lines[line]:
            del self._lines[line]
        elif self._is_active:
            self._start(line)

    @property
    def _is_active(self) -> bool:
        return not self._is_ending and not self._consumer._is_stopping

    def _stop(self, error: BaseException) -> None:
        self._failure = self._failure or error
        self._consumer.stop()

    async def _work(self, waiting: collections.deque[Message]) -> None:
        while waiting:
            async with self._slots:
                if not self._is_active:
                    return
                message = waiting.popleft()
                if self._consumer._begin(message):
                    await self._handle(message)

    async def _handle(self, message: Message) -> None:
        name = self._consumer.subscription
        try:
            with span(self._consumer._tracing, "process", name, headers=message.headers):
                result = self._handler(message)
                while inspect.isawaitable(result):
                    result = await result
                InvalidHandler.check_result(result)
        except GeneratorExit:
            raise
        except BaseException as error:
            is_cancelled = isinstance(error, asyncio.CancelledError)
            if not is_cancelled and (isinstance(error, InvalidHandler) or not isinstance(error, Exception)):
                self._stop(error)
            elif not self._is_ending or not is_cancelled:
                logger.exception("%s: the handler failed for %r, which will be redelivered", name, message)
            if not message.is_settled:
                message.nak()
            if is_cancelled:
                raise
        else:
            if not message.is_settled:
                message.ack()
