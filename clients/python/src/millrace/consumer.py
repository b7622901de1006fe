"""A consumer that pulls messages from a subscription, extends their leases, and settles them."""

from __future__ import annotations

import asyncio
import collections
import concurrent.futures
import contextlib
import datetime
import email.utils
import json
import logging
import math
import os
import threading
import time
import urllib.parse
from typing import TYPE_CHECKING, Any, Callable

from . import errors, shutdown
from .arguments import check_function, check_integer, check_number, check_text, check_timeout
from .decoding import decode_page
from .dispatch import Dispatcher, TaskDispatcher
from .records import Record

if TYPE_CHECKING:
    from collections.abc import Generator, Hashable, Mapping
    from types import TracebackType

    from .telemetry import Tracing
    from .transport import Response, Transport

logger = logging.getLogger("millrace")

WAIT = 20
"""The duration of a long poll, in seconds."""
SETTLED_AT_ONCE = 10_000
TICK = 0.25
"""The interval between checks for leases to extend, in seconds."""
PREFETCH_FIRST, PREFETCH_MAX = 8, 1000
QUICK, SLOW = 0.25, 1.0
"""The prefetch doubles if a batch takes fewer seconds than the lower limit, and halves above the upper limit."""
NAK_DELAY_MAX = 7 * 86_400
REASON_CHARACTERS_MAX = 255
ORDERINGS = ("none", "key", "shard")
"""From the weakest to the strictest."""


class Settling:
    """The pending result of an ack, nak, term or lease extension.

    The request is sent even if you do not wait for it. To get the result, `await` this object or call `result()`.
    """

    __slots__ = ("_future", "_index")

    def __init__(self, future: concurrent.futures.Future[list[bool]], index: int) -> None:
        self._future, self._index = future, index

    def __await__(self) -> Generator[Any, None, bool]:
        if self._future.done():
            return self._future.result()[self._index]
        return (yield from asyncio.wrap_future(self._future).__await__())[self._index]

    def result(self, timeout: float | None = None) -> bool:
        """Blocks until the settlement is durable, for at most `timeout` seconds. In a coroutine, use `await`.

        Returns False if the delivery had already ended, for example because its lease expired. The record may then be
        redelivered, possibly to another consumer.
        """
        return self._future.result(timeout)[self._index]


class _Settlement:
    """A settlement request that is still collecting entries."""

    def __init__(self) -> None:
        self.parts: dict[str, list[Any]] = {"ack": [], "nak": [], "extend": [], "term": []}
        self.order: list[tuple[str, int]] = []
        self.future: concurrent.futures.Future[list[bool]] = concurrent.futures.Future()
        self.future.set_running_or_notify_cancel()

    def add(self, verb: str, one: Any) -> Settling:
        self.order.append((verb, len(self.parts[verb])))
        self.parts[verb].append(one)
        return Settling(self.future, len(self.order) - 1)

    def finish(self, results: list[Mapping[str, str]]) -> None:
        """Maps the results, which the server groups by verb, back to the order of the calls."""
        starts, start = {}, 0
        for verb, several in self.parts.items():
            starts[verb] = start
            start += len(several)
        self.future.set_result([results[starts[verb] + place]["status"] == "ok" for verb, place in self.order])


class Message:
    """A record that is leased to this consumer. The consumer extends the lease until the message is settled."""

    __slots__ = ("_consumer", "_due", "_end", "_is_begun", "_is_over", "_kept_until", "ack_id", "delivery", "record")

    def __init__(self, consumer: Consumer, document: Mapping[str, Any], end: float, kept_until: float) -> None:
        self._consumer = consumer
        self.record = Record(document["record"])
        self.ack_id: str = document["ack_id"]
        self.delivery: int = document["delivery"]
        """The delivery count, which is 1 for the first delivery."""
        self._end, self._kept_until = end, kept_until
        self._due = (time.monotonic() + end) / 2
        self._is_begun = self._is_over = False

    @property
    def value(self) -> Any:
        return self.record.value

    @property
    def key(self) -> str | None:
        return self.record.key

    @property
    def headers(self) -> Mapping[str, str]:
        return self.record.headers

    def ack(self) -> Settling:
        """Acknowledges the message, so that it is not redelivered."""
        return self._consumer._settle(self, "ack", self.ack_id)

    def nak(self, delay: float | None = None, reason: str = "") -> Settling:
        """Requests redelivery after `delay` seconds. By default the subscription's `backoff` sets the delay.

        If this was the last allowed delivery, `reason` is added to the dead letter's, which is cut to 255 characters.
        """
        document = self._entry(reason)
        if delay is not None:
            check_number("delay", delay, -math.inf, NAK_DELAY_MAX)
            document["delay"] = duration(delay)
        return self._consumer._settle(self, "nak", document)

    def term(self, reason: str = "") -> Settling:
        """Rejects the message permanently. The server dead-letters it at once and does not redeliver it."""
        return self._consumer._settle(self, "term", self._entry(reason))

    def _entry(self, reason: str) -> dict[str, str]:
        """Returns an entry of `nak` or `term`. An invalid reason would make the server reject the whole request."""
        document = {"ack_id": self.ack_id}
        check_text("reason", reason)
        if reason:
            document["reason"] = reason[:REASON_CHARACTERS_MAX].encode(errors="replace").decode()
        return document

    @property
    def is_settled(self) -> bool:
        return self._is_over

    def __repr__(self) -> str:
        return f"<Message delivery={self.delivery} {self.record!r}>"


class Consumer:
    """A consumer, created by `AsyncClient.new_consumer`.

    Use either `async for message in consumer` or `await consumer.run(handler)`. The consumer keeps retrying while
    servers are unreachable. On `close()`, or at the end of an `async with` block, it releases its unsettled messages
    for redelivery. It stops by itself when its stream is closed and all records are settled.
    """

    def __init__(
        self, transport: Transport, subscription: str, *, name: str | None, prefetch: int | None,
        ordering: str | None, keep_for: float, tracing: Tracing | None, where: str | None = None,
        select: str | None = None,
    ) -> None:
        check_text("where", where)
        check_text("select", select)
        self._required_filter = {"where": where, "select": select}
        if prefetch is not None:
            check_integer("prefetch", prefetch, 1, 10_000)
        check_number("keep_for", keep_for)
        if ordering is not None and ordering not in ORDERINGS:
            raise ValueError(f"ordering must be 'key', 'shard' or 'none', not {ordering!r}")
        self.subscription = subscription
        self._transport, self._name = transport, name
        self._ordering = self._handler_ordering = ordering or "none"
        """The subscription's ordering, and the stricter of that and the argument. Set before the first pull."""
        self._prefetch, self._adapts = prefetch or PREFETCH_FIRST, prefetch is None
        self._parallel = 1
        self._keep_for, self._tracing = keep_for, tracing
        self._path = f"/v1/subscriptions/{urllib.parse.quote(subscription, safe='')}"
        self._loop = asyncio.get_running_loop()
        self._process = os.getpid()
        self._lock = threading.RLock()
        """Guards the held messages and the pending settlements, because any thread can settle."""
        self._held: dict[str, Message] = {}
        self._unsent: collections.deque[_Settlement] = collections.deque()
        self._ready: collections.deque[Message] = collections.deque()
        self._changed = asyncio.Event()
        self._has_room = asyncio.Event()
        self._span = 30.0
        """The duration of a lease, in seconds. Extensions request the same duration."""
        self._is_stopping = False
        self._failure: BaseException | None = None
        self._pulling: asyncio.Task[None] | None = None
        self._keeping: asyncio.Task[None] | None = None
        self._settling: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Consumer:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close(shutdown.timeout_after(error) or 30)

    # Receiving messages

    def __aiter__(self) -> Consumer:
        return self

    async def __anext__(self) -> Message:
        """Waits for the next message and marks it as in progress. The iteration ends after `stop`."""
        self._start_pulling()
        while not self._is_stopping:
            message = self.take()
            if message is not None:
                return message
            await self._wait_for_change()
        raise StopAsyncIteration

    def _start_pulling(self) -> None:
        """Starts the background tasks on the first call."""
        self._check_process()
        if asyncio.get_running_loop() is not self._loop:
            raise errors.Closed("the consumer belongs to another event loop; create a new consumer")
        if self._pulling is None and not self._is_stopping:
            self._pulling = self._loop.create_task(self._pull())
            self._keeping = self._loop.create_task(self._keep())
            for task in (self._pulling, self._keeping):
                task.add_done_callback(self._background_ended)

    async def _wait_for_change(self) -> None:
        """Waits until messages arrive or the consumer stops. Raises the failure of a background task."""
        if self._failure is not None:
            raise self._failure
        self._changed.clear()
        await self._changed.wait()

    def take(self) -> Message | None:
        """Returns the next prefetched message without waiting, or None. Can be called from any thread."""
        self._check_process()
        while not self._is_stopping:
            try:
                message = self._ready.popleft()
            except IndexError:
                break
            if self._begin(message):
                return message
        return None

    def _check_process(self) -> None:
        if self._process != os.getpid():
            raise errors.Closed("the consumer and its messages belong to the parent process; create a new consumer")

    def _background_ended(self, task: asyncio.Task[None]) -> None:
        """Passes the failure of a background task to the caller, who would otherwise wait forever."""
        failure = errors.Closed("a task of the consumer was cancelled") if task.cancelled() else task.exception()
        if not self._is_stopping:
            self._failure = self._failure or failure
        self._changed.set()

    def _begin(self, message: Message) -> bool:
        """Marks the message as in progress, or returns False if its lease has ended."""
        with self._lock:
            if message._is_over:
                return False
            if message._end <= time.monotonic():
                self._drop_line(message)
                return False
            message._is_begun = True
        return True

    async def run(self, handler: Callable[[Message], object], parallel: int = 1) -> None:
        """Calls `handler` for each message until `stop` is called.

        Up to `parallel` handlers run concurrently, within the subscription's ordering. A message is acknowledged when
        the handler returns, and redelivered if the handler raises an exception or is cancelled. The handler can also
        settle the message itself. If it raises `SystemExit` or `KeyboardInterrupt`, the consumer stops and `run`
        raises that exception. A handler that is not `async def` runs on the event loop and must not block.
        """
        check_function("handler", handler, 1, allow_async=True)
        check_integer("parallel", parallel, 1)
        failure = await self._run(TaskDispatcher(self, handler, parallel), parallel)
        if failure is not None:
            raise failure

    async def _run(self, dispatcher: Dispatcher, parallel: int) -> BaseException | None:
        """Returns the exception that ended the run. Raising `SystemExit` in a task would stop the event loop."""
        self._parallel = parallel
        if self._adapts:
            self._prefetch = max(self._prefetch, 2 * parallel)
        return await dispatcher.run()

    def _line(self, message: Message, ordering: str) -> Hashable:
        """Returns the ordering group of a message. Messages in the same group are handled one at a time."""
        if ordering == "shard":
            return message.record.shard
        if ordering == "none" or message.key is None:
            return message.ack_id
        return message.record.shard, message.key

    async def _pull(self) -> None:
        body: dict[str, Any] = {"wait": f"{WAIT}s"}
        if self._name is not None:
            body["consumer"] = self._name
        response = await self._transport.call("GET", self._path, retry_for=math.inf, is_background=True)
        settings = json.loads(response.body)
        for clause, text in self._required_filter.items():
            if text is not None and settings.get(clause) != text:
                raise errors.FilterMismatch(
                    f"the consumer requires {clause}={text!r}, but the subscription {self.subscription} has "
                    f"{clause}={settings.get(clause)!r}. Create a subscription with this filter.")
        self._ordering = settings["ordering"]
        self._handler_ordering = max(self._ordering, self._handler_ordering, key=ORDERINGS.index)
        taken = time.monotonic()
        while not self._is_stopping:
            while True:
                self._has_room.clear()
                if len(self._held) <= self._prefetch // 2:
                    break
                await self._has_room.wait()
                self._adapt(time.monotonic() - taken)
            body["max_messages"] = self._prefetch - len(self._held)
            asked = time.monotonic()
            response = await self._transport.call(
                "POST", f"{self._path}:pull", body=json.dumps(body).encode(),
                headers={"Content-Type": "application/json"}, wait=WAIT, retry_for=math.inf, is_background=True)
            self._take(response)
            taken = time.monotonic()
            if not self._ready and time.monotonic() - asked < 0.1:
                await asyncio.sleep(0.1)  # The server is shutting down.

    def _adapt(self, seconds: float) -> None:
        """Adapts the prefetch to the processing rate, so that other consumers are not starved."""
        if self._adapts and seconds < QUICK:
            self._prefetch = min(self._prefetch * 2, PREFETCH_MAX)
        elif self._adapts and seconds > SLOW:
            self._prefetch = max(self._prefetch // 2, 2 * self._parallel)

    def _take(self, response: Response) -> None:
        page = decode_page(response.body, self._transport.loads, "messages")
        documents = page["messages"]
        if not documents:
            if page.get("closed"):
                self.stop()
            return
        now = time.monotonic()
        if "deadline" in documents[0] and "Date" in response.headers:
            # Uses only the server's clock. The Date header has a resolution of one second.
            end = datetime.datetime.fromisoformat(documents[0]["deadline"].replace("Z", "+00:00"))
            self._span = max(1.0, (end - email.utils.parsedate_to_datetime(response.headers["Date"])).total_seconds())
        end_here = now + max(self._span - 1, 0.1)
        messages = [Message(self, document, end_here, now + self._keep_for) for document in documents]
        with self._lock:
            self._held.update((message.ack_id, message) for message in messages)
        self._ready.extend(messages)
        self._changed.set()

    # Leases and settlements

    async def _keep(self) -> None:
        """Extends each lease after half of its duration."""
        while True:
            await asyncio.sleep(TICK)
            now = time.monotonic()
            by = min(self._span, 12 * 3600)  # the server's limit
            with self._lock:
                due = [one for one in [*self._held.values()] if one._due <= now]
            for message in due:
                if message._kept_until < now:
                    logger.warning(
                        "%s: %r was not settled within %.0f s (keep_for); it will be redelivered when its lease ends",
                        self.subscription, message, self._keep_for)
                    with self._lock:
                        self._drop(message)
                else:
                    self._extend(message, by)

    def _extend(self, message: Message, by: float) -> None:
        asked = time.monotonic()
        settling = self._add("extend", {"ack_id": message.ack_id, "by": duration(by)})
        message._due = asked + by / 2

        def note(done: concurrent.futures.Future[list[bool]]) -> None:
            if done.exception() is None and done.result()[settling._index]:
                message._end = asked + by
            elif done.exception() is None:
                with self._lock:
                    self._drop(message)

        settling._future.add_done_callback(note)

    def _settle(self, message: Message, verb: str, document: Any) -> Settling:
        self._check_process()
        with self._lock:
            # A message that is already settled is sent again, so that the server can respond with `stale`.
            if verb == "nak" and not message._is_over:
                self._drop_line(message)
            self._drop(message)
        return self._add(verb, document)

    def _drop_line(self, message: Message) -> None:
        """Under the lock: drops a message and those that wait for it, which the server redelivers with it."""
        line = self._line(message, self._ordering)
        for other in [*self._held.values()]:
            if not other._is_begun and self._line(other, self._ordering) == line:
                self._drop(other)
        self._drop(message)

    def _drop(self, message: Message) -> None:
        """Removes a message from the held ones. The caller must hold the lock."""
        message._is_over = True
        self._held.pop(message.ack_id, None)
        if len(self._held) <= self._prefetch // 2 and not self._has_room.is_set():
            self._call(self._has_room.set)

    def _add(self, verb: str, document: Any) -> Settling:
        if self._loop.is_closed():
            raise errors.Closed("the client is closed, so the message will be redelivered; settle it before closing")
        with self._lock:
            is_new = not self._unsent or len(self._unsent[-1].order) >= SETTLED_AT_ONCE
            if is_new:
                self._unsent.append(_Settlement())
            settling = self._unsent[-1].add(verb, document)
        if is_new:
            self._call(self._start_settling)
        return settling

    def _call(self, action: Callable[[], object]) -> None:
        with contextlib.suppress(RuntimeError):  # The event loop is closed.
            self._loop.call_soon_threadsafe(action)

    def _start_settling(self) -> None:
        if self._unsent and (self._settling is None or self._settling.done()):
            self._settling = self._loop.create_task(self._settle_all())

    async def _settle_all(self) -> None:
        """Sends one request at a time, each with all settlements that have accumulated."""
        while self._unsent:
            with self._lock:
                settlement = self._unsent.popleft()
            document = {verb: several for verb, several in settlement.parts.items() if several}
            try:
                response = await self._transport.call(
                    "POST", f"{self._path}:ack", body=json.dumps(document).encode(),
                    headers={"Content-Type": "application/json"}, is_background=True)
                results = json.loads(response.body)["results"]
                if response.maybe_applied:
                    # A retry reports `stale` for messages that an earlier attempt may have settled.
                    logger.debug("%s: a response was lost, so an earlier result is unknown", self.subscription)
                settlement.finish(results)
            except asyncio.CancelledError:
                with self._lock:
                    abandoned = [settlement, *self._unsent]
                    self._unsent.clear()
                for one in abandoned:
                    one.future.set_exception(errors.Closed("the consumer was closed before the server responded"))
                raise
            except Exception as error:
                failure = error if isinstance(error, errors.MillraceError) else errors.unexpected(error)
                logger.warning("%s: cannot settle %d messages: %s", self.subscription, len(settlement.order), failure)
                settlement.future.set_exception(failure)

    # Stopping

    def stop(self) -> None:
        """Stops consuming. Iteration ends, and `run` returns when the running handlers have finished.

        Can be called from a signal handler or from any thread.
        """
        if self._process == os.getpid():
            self._is_stopping = True
            self._call(self._changed.set)

    async def close(self, timeout: float = 30) -> None:
        """Releases unsettled messages, and waits up to `timeout` seconds for pending settlements to complete."""
        check_timeout(timeout)
        if self._process != os.getpid():
            return
        self._is_stopping = True
        self._changed.set()
        if self._pulling is not None and not self._pulling.done():
            # Waits for a response in flight, whose messages would otherwise stay leased until their deadline.
            await asyncio.wait({self._pulling}, timeout=0.2)
            self._pulling.cancel()
            await asyncio.wait({self._pulling})
        if self._keeping is not None:
            self._keeping.cancel()
        for message in [*self._held.values()]:
            if not message._is_over:
                message.nak(None if message._is_begun else 0)
        self._start_settling()
        settling = self._settling
        if settling is not None and not settling.done():
            try:
                await asyncio.wait({settling}, timeout=timeout)
            finally:
                settling.cancel()
            await asyncio.wait({settling})


def duration(seconds: float) -> str:
    return f"{max(0, round(seconds * 1000))}ms" if seconds else "0s"
