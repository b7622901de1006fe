"""A buffered producer that batches records and pipelines requests. Each record is stored once and in order."""

from __future__ import annotations

import asyncio
import collections
import concurrent.futures
import gzip
import logging
import os
import threading
import time
from typing import TYPE_CHECKING, Any

from . import errors
from .records import Appended, Dumps, encode, envelope
from .telemetry import Tracing, span

if TYPE_CHECKING:
    from collections.abc import Generator, Mapping
    from types import TracebackType

    from .transport import Transport

logger = logging.getLogger("millrace")

UNDER_WAY_MAX = 5
"""So many of a producer's requests a server remembers."""
RECORD_COST = 64
"""Bytes that a record takes beside its own."""
GZIP_LEVEL = 1
"""Higher ones cost several times the processor's time for a tenth fewer bytes."""


class Delivery:
    """The pending result of an append. `await` it, or call `result()` from outside the event loop's thread.

    All records of a batch share one `Delivery`, so its `Appended` result describes the entire batch. Waiting is
    optional, because `flush` and `close` also raise the error of a failed batch.
    """

    __slots__ = ("_future",)

    def __init__(self) -> None:
        self._future: concurrent.futures.Future[Appended] = concurrent.futures.Future()
        # Nobody who waits for it, and is cancelled, cancels it for the others.
        self._future.set_running_or_notify_cancel()

    def __await__(self) -> Generator[Any, None, Appended]:
        if self._future.done():
            return self._future.result()
        return (yield from asyncio.wrap_future(self._future).__await__())

    def done(self) -> bool:
        return self._future.done()

    def result(self, timeout: float | None = None) -> Appended:
        """Blocks for at most `timeout` seconds. Returns the positions of the records, or raises the batch's error."""
        if not self._future.done() and _is_in_loop():
            raise RuntimeError("result() would block the event loop; use `await delivery` instead")
        return self._future.result(timeout)

    def exception(self) -> BaseException | None:
        """Returns the batch's error, or None if the batch succeeded or is still pending."""
        return self._future.exception() if self._future.done() else None


def _is_in_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


class _Batch:
    __slots__ = ("deadline", "delivery", "due", "records", "size")

    def __init__(self, now: float, linger: float, give_up_after: float) -> None:
        self.records: list[bytes] = []
        self.size = 0
        self.delivery = Delivery()
        self.due = now + linger
        self.deadline = now + give_up_after


class Producer:
    """A buffered producer, created by `AsyncClient.new_producer`.

    The server deduplicates retries, so each record is stored once. Records with the same key stay in order. The
    producer flushes its buffer on `close()` or at the end of an `async with` block.
    """

    def __init__(
        self, transport: Transport, stream: str, path: str, *, producer_id: str, epoch: int, batch_records: int,
        batch_bytes: int, linger: float, buffer_bytes: int, give_up_after: float, compress: bool,
        dumps: Dumps | None, tracing: Tracing | None,
    ) -> None:
        if not 1 <= batch_records <= 10_000:
            raise ValueError("batch_records must be between 1 and 10,000")
        if buffer_bytes < batch_bytes:
            raise ValueError("buffer_bytes must be at least batch_bytes")
        self.stream = stream
        self._transport, self._path, self._id, self._epoch = transport, path, producer_id, epoch
        self._batch_records, self._batch_bytes, self._linger = batch_records, batch_bytes, linger
        self._buffer_bytes, self._give_up_after, self._compress = buffer_bytes, give_up_after, compress
        self._dumps, self._tracing = dumps, tracing
        self._loop = asyncio.get_running_loop()
        self._thread, self._process = threading.get_ident(), os.getpid()
        self._lock = threading.Lock()
        """Over all until `_sequence`: any thread may append."""
        self._open: _Batch | None = None
        self._waiting: collections.deque[_Batch] = collections.deque()
        self._buffered = 0
        self._closing: str | None = None
        self._sequence = 0
        self._under_way: dict[int, asyncio.Task[None]] = {}
        self._is_known = False
        """Whether the server has taken a request: until then it cannot tell which one is the first."""
        self._timer: asyncio.TimerHandle | None = None
        self._changed: set[asyncio.Future[None]] = set()
        self._failure: BaseException | None = None
        self._failed = 0

    async def __aenter__(self) -> Producer:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self.close()
        except errors.MillraceError as failure:
            if error is None:
                raise
            logger.warning("%s", failure)

    async def append(
        self, value: Any, key: str | None = None, *, headers: Mapping[str, str] | None = None,
        content_type: str | None = None,
    ) -> Delivery:
        """Adds a record to the buffer, and waits only if the buffer is full.

        To wait until the record is durable, `await` the returned `Delivery`.
        """
        record = self.encode(value, key, headers, content_type)
        while True:
            delivery = self.offer(record)
            if delivery is not None:
                if len(self._waiting) > 1:
                    # Whoever appends without a pause lets the requests get their turn.
                    await asyncio.sleep(0)
                return delivery
            await self.room(len(record))

    async def room(self, size: int) -> None:
        """Waits until the buffer has space for a record of `size` bytes."""
        while self._buffered and self._buffered + size + RECORD_COST > self._buffer_bytes:
            await self._change()

    def encode(
        self, value: Any, key: str | None, headers: Mapping[str, str] | None, content_type: str | None
    ) -> bytes:
        if self._tracing:
            headers = self._tracing.carry(headers)
        return encode(value, key, headers, content_type, self._dumps)

    def offer(self, record: bytes) -> Delivery | None:
        """Adds an encoded record to the buffer, or returns None if it is full. Can be called from any thread."""
        length = len(record)
        with self._lock:
            batch = self._open
            # Nearly all of them, and so without a word more than it takes.
            if (
                batch is not None and len(batch.records) + 1 < self._batch_records
                and batch.size + length < self._batch_bytes
                and self._buffered + length + RECORD_COST <= self._buffer_bytes
            ):
                batch.records.append(record)
                batch.size += length + 1
                self._buffered += length + RECORD_COST
                return batch.delivery
        return self._offer_at_border(record)

    def _offer_at_border(self, record: bytes) -> Delivery | None:
        """The same for one that begins or fills a batch, or finds no room."""
        size = len(record) + RECORD_COST
        with self._lock:
            if self._closing is not None:
                raise errors.Closed(self._closing)
            if self._buffered + size > self._buffer_bytes and self._buffered:
                return None
            batch = self._open
            if batch is not None and batch.size + len(record) > self._batch_bytes:
                self._waiting.append(batch)
                batch = None
            is_new = batch is None
            if batch is None:
                if self._process != os.getpid():
                    raise errors.Closed("the producer belongs to the parent process; create a new one after a fork")
                batch = self._open = _Batch(time.monotonic(), self._linger, self._give_up_after)
            batch.records.append(record)
            batch.size += len(record) + 1
            self._buffered += size
            is_full = len(batch.records) >= self._batch_records or batch.size >= self._batch_bytes
            if is_full:
                self._waiting.append(batch)
                self._open = None
        if is_new or is_full:
            if threading.get_ident() == self._thread:
                self._pump()
            else:
                self._loop.call_soon_threadsafe(self._pump)
        return batch.delivery

    async def flush(self, timeout: float | None = None) -> None:
        """Waits until all records appended so far are durable. Raises the first error since the last `flush`.

        The wait is bounded even without a `timeout`, because a record fails after `give_up_after` seconds.
        """
        self._seal()
        last = [*self._waiting]
        tasks = [*self._under_way.values()]

        async def wait() -> None:
            for batch in last:
                while not batch.delivery.done():
                    await self._change()
            if tasks:
                await asyncio.wait(tasks)

        try:
            await asyncio.wait_for(wait(), timeout)
        except asyncio.TimeoutError:
            raise errors.Unreachable(
                f"flushing the producer of {self.stream} timed out after {timeout} s; the records are still being sent",
                "maybe") from None
        failure, failed, self._failure, self._failed = self._failure, self._failed, None, 0
        if failure is not None:
            if failed > 1:
                logger.error("%d records for the stream %s failed; first error: %s", failed, self.stream, failure)
            raise failure

    async def close(self, timeout: float | None = None) -> None:
        """Flushes and closes the producer. Records that are not stored within `timeout` seconds fail."""
        with self._lock:
            self._closing = self._closing or f"the producer of {self.stream} is closed"
        try:
            await self.flush(timeout)
        finally:
            if self._timer is not None:
                self._timer.cancel()
            tasks = [*self._under_way.values()]
            for task in tasks:
                task.cancel()
            if tasks:
                await asyncio.wait(tasks)
            self._give_up_waiting(errors.Unreachable("the producer was closed before the record was sent", "no"))

    def _seal(self) -> None:
        with self._lock:
            if self._open is not None:
                self._waiting.append(self._open)
                self._open = None
        self._pump()

    def _pump(self) -> None:
        """Sends what is full or has waited for long enough, as far as requests may be under way."""
        now = time.monotonic()
        while True:
            allowed = UNDER_WAY_MAX if self._is_known else 1
            # The server remembers the last numbers: the oldest one under way says how far the others may go.
            oldest = min(self._under_way, default=self._sequence)
            if len(self._under_way) >= allowed or self._sequence - oldest >= UNDER_WAY_MAX:
                return
            with self._lock:
                if self._waiting:
                    batch = self._waiting.popleft()
                elif self._open is not None and self._open.due <= now:
                    batch, self._open = self._open, None
                else:
                    if self._open is not None and self._timer is None:
                        self._timer = self._loop.call_later(self._open.due - now, self._tick)
                    return
            if batch.deadline <= now:
                # What had no chance to be sent has no number either.
                self._fail(batch, errors.Unreachable(
                    f"the record was not sent within {self._give_up_after} s (give_up_after)"
                    + (f"; earlier error: {self._failure}" if self._failure else ""), "no"))
                self._release(batch)
                continue
            self._under_way[self._sequence] = self._loop.create_task(self._send(batch, self._sequence))
            self._sequence += 1

    def _tick(self) -> None:
        self._timer = None
        self._pump()

    async def _send(self, batch: _Batch, sequence: int) -> None:
        failure: errors.MillraceError | None = None
        try:
            body = envelope(batch.records)
            headers = {
                "Content-Type": "application/vnd.millrace.records+json", "Producer-Id": self._id,
                "Producer-Epoch": str(self._epoch), "Producer-Seq": str(sequence)}
            if self._compress:
                body = gzip.compress(body, GZIP_LEVEL, mtime=0)
                headers["Content-Encoding"] = "gzip"
            with span(self._tracing, "send", self.stream, len(batch.records)):
                answer = await self._transport.call(
                    "POST", self._path, body=body, headers=headers,
                    retry_for=max(0, batch.deadline - time.monotonic()))
            batch.delivery._future.set_result(Appended.read(self._transport.loads(answer.body)))
            self._is_known = True
        except errors.MillraceError as error:
            failure = error
        except asyncio.CancelledError:
            failure = errors.Unreachable("the producer was closed before the server responded to the append", "maybe")
        except Exception as error:  # a fault of ours must not leave anybody waiting
            failure = errors.MillraceError(f"{type(error).__name__}: {error}")
            failure.__cause__, failure.applied = error, "maybe"
        finally:
            del self._under_way[sequence]
            if failure is not None:
                self._fail(batch, failure)
                if isinstance(failure, errors.StaleProducer):
                    with self._lock:
                        self._closing = str(failure)
                    self._give_up_waiting(failure)
                elif not self._is_known:
                    # Whether the server has noted this number is not known either: the next request begins anew.
                    self._epoch, self._sequence = self._epoch + 1, 0
            self._release(batch)
            self._pump()

    def _fail(self, batch: _Batch, failure: BaseException) -> None:
        self._failure = self._failure or failure
        self._failed += len(batch.records)
        batch.delivery._future.set_exception(failure)

    def _give_up_waiting(self, failure: BaseException) -> None:
        with self._lock:
            batches = [*self._waiting, *([self._open] if self._open is not None else [])]
            self._waiting.clear()
            self._open = None
        for batch in batches:
            self._fail(batch, failure)
            self._release(batch)

    def _release(self, batch: _Batch) -> None:
        with self._lock:
            self._buffered -= batch.size + (RECORD_COST - 1) * len(batch.records)
        changed, self._changed = self._changed, set()
        for one in changed:
            if not one.done():
                one.set_result(None)

    async def _change(self) -> None:
        """Waits until a request has ended."""
        change: asyncio.Future[None] = self._loop.create_future()
        self._changed.add(change)
        try:
            await change
        finally:
            self._changed.discard(change)
