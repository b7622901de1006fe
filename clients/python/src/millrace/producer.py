"""A buffered producer that batches records and pipelines requests. Each record is stored once and in order."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import functools
import json
import logging
import math
import os
import threading
import time
import zlib
from typing import TYPE_CHECKING, Any, Callable

from . import errors, shutdown
from .arguments import check_function, check_header_value, check_integer, check_number, check_timeout
from .delivery import Delivery, Failed, Stored, run_callback, running_loop
from .records import Appended, Dumps, Encoded, New, decode_new, encode, envelope
from .telemetry import Tracing, span

if TYPE_CHECKING:
    from collections.abc import Mapping
    from types import TracebackType

    from .transport import Transport

__all__ = ["Delivery", "Producer"]

logger = logging.getLogger("millrace")

UNDER_WAY_MAX = 5
"""The maximum number of requests in flight. The server remembers this many sequence numbers."""
DEDUPLICATED_FOR = 23 * 3600
"""The number of seconds for which a retry is safe. The server remembers an idle producer for a day."""
RECORD_COST = 192
"""The approximate memory overhead of a buffered record, in bytes."""
GZIP_LEVEL = 1
"""Higher levels take several times as long and save a tenth of the bytes."""
LOG_INTERVAL = 10
"""The minimum number of seconds between log messages about failed records."""
REQUEST_TOO_LARGE = {"body_too_large", "batch_too_large"}
BAD_CONTENT = {
    "record_too_large", "bad_json", "bad_value", "wrong_type", "missing_field", "unknown_field", "column_mismatch",
    *REQUEST_TOO_LARGE}
"""Error codes for which a part of the request can still succeed."""


class _Batch:
    """The records of one request. `first` is the number of records that the producer accepted before them."""

    def __init__(self, deliveries: list[Delivery], first: int, is_exclusive: bool = False) -> None:
        self.deliveries, self.first = deliveries, first
        self.size = sum(len(one._record) + 1 for one in deliveries)
        self.extent = (len(deliveries), self.size, max(one._size for one in deliveries))
        """The quantities that the server limits: record count, body size, and the size of the largest record."""
        self.sequence = 0
        self.is_exclusive = is_exclusive
        self.sent_at = math.inf
        """The wall-clock time at which the first request started."""
        self.doubt: errors.MillraceError | None = None
        """For a part of a rejected batch that may be stored under `sequence`, the error of that batch."""


class Producer:
    """A buffered producer, created by `AsyncClient.new_producer`.

    The server deduplicates retries, so each record is stored once. Records with the same key stay in order. The
    producer flushes its buffer on `close()`, at the end of an `async with` block, and when its client is closed.
    """

    # Records move from `_queue` through `_formed` to `_in_flight`, in order. Invariants:
    # - Any thread appends to `_queue`. The event loop does everything else and never takes `_lock`, so a signal handler
    #   that interrupts an append can wait for the event loop.
    # - A batch that exceeds what the server has accepted so far is the only one in flight. If the server rejects it,
    #   its valid records can be sent again before any later record.
    # - Unless the stream is known to have no columns, every batch is the only one in flight, because the server can
    #   reject any of them for a record that does not fit.
    # - Batches with a `doubt` are parts of one batch, and precede all other unsent batches. They are sent only with its
    #   sequence number, which the server accepts only if that batch is not stored.

    def __init__(
        self, transport: Transport, stream: str, path: str, *, producer_id: str, epoch: int, batch_records: int,
        batch_bytes: int, linger: float, buffer_bytes: int, give_up_after: float, compress: bool,
        dumps: Dumps | None, tracing: Tracing | None, on_delivery: Callable[[Delivery], object] | None = None,
        on_error: Callable[[New, errors.MillraceError], object] | None = None,
    ) -> None:
        check_header_value("producer_id", producer_id)
        check_integer("epoch", epoch, 0, 2**63)
        check_integer("batch_records", batch_records, 1, 10_000)
        for name, number in (("batch_bytes", batch_bytes), ("buffer_bytes", buffer_bytes), ("linger", linger),
                             ("give_up_after", give_up_after)):
            check_number(name, number)
        if buffer_bytes < batch_bytes:
            raise ValueError("buffer_bytes must be at least batch_bytes")
        if on_delivery is not None:
            check_function("on_delivery", on_delivery, 1)
        if on_error is not None:
            check_function("on_error", on_error, 2)
        self.stream = stream
        self._transport, self._path, self._id, self._epoch = transport, path, producer_id.strip(), epoch
        self._batch_records, self._batch_bytes, self._linger = batch_records, batch_bytes, linger
        self._buffer_bytes, self._give_up_after, self._compress = buffer_bytes, give_up_after, compress
        self._dumps, self._tracing, self._on_delivery, self._on_error = dumps, tracing, on_delivery, on_error
        self._loop = asyncio.get_running_loop()
        self._thread, self._process = threading.get_ident(), os.getpid()
        self._queue: collections.deque[Delivery] = collections.deque()
        self._formed: collections.deque[_Batch] = collections.deque()
        self._in_flight: dict[_Batch, asyncio.Task[Appended | errors.MillraceError]] = {}
        self._lock = threading.RLock()
        """Guards the two `_accepted` counters. All counters only increase."""
        self._accepted_records = self._accepted_bytes = 0
        self._batched_records = self._batched_bytes = 0
        self._released_bytes = self._stored = 0
        self._wake_records: float = 1
        self._wake_bytes: float = math.inf
        """An append wakes the event loop when the queue's length or `_accepted_bytes` reaches these thresholds."""
        self._flush_until = 0
        """Records before this position are sent without waiting for `linger`."""
        self._closing: str | None = None
        self._sequence = 0
        self._is_known = False
        """Whether the server has accepted a request of this epoch. Until then it cannot detect reordering."""
        self._proven: tuple[int, ...] = (0, 0, 0)
        """The largest extent that the server has accepted. Reset whenever the next request must be sent alone."""
        self._may_pipeline: bool | None = None
        """True if the stream has no columns, False if it has or may have some, and None until it is looked up."""
        self._lookup: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._guard: asyncio.Task[None] | None = None
        self._changed: set[asyncio.Future[None]] = set()
        self._failures = shutdown.FailureLog(transport, stream)
        self._unwatched: collections.deque[Failed] = collections.deque()
        """The failures for which no callback or waiter was registered. The next append reports them."""
        self._logged_at = -math.inf
        shutdown.install_hooks()

    async def __aenter__(self) -> Producer:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._process != os.getpid():
            return
        timeout = shutdown.timeout_after(error)
        try:
            if timeout is not None:
                await self._shut_down(timeout)
            await self.close()
        except errors.MillraceError as failure:
            if shutdown.is_success(error):
                raise
            logger.warning("%s", failure)

    # Appending

    async def append(
        self, value: Any, key: str | None = None, *, headers: Mapping[str, str] | None = None,
        content_type: str | None = None,
    ) -> Delivery:
        """Adds a record to the buffer, and waits only if the buffer is full.

        To wait until the record is durable, `await` the returned `Delivery`. Raises `RecordsLost` instead of adding the
        record if earlier records have failed and the application has not received their error.
        """
        record = self.encode(value, key, headers, content_type)
        if not self._loop.is_running():
            self._use_current_loop()
        if len(self._queue) >= self._batch_records or self._accepted_bytes - self._batched_bytes >= self._batch_bytes:
            await asyncio.sleep(0)  # Lets requests proceed while the caller appends in a tight loop.
        while True:
            delivery = self.offer(record)
            if delivery is not None:
                return delivery
            await self.room(len(record))

    async def room(self, size: int) -> None:
        """Waits until the buffer has space for a record of `size` bytes."""
        self._use_current_loop()
        if shutdown.is_terminating:
            await self._loop.create_future()  # The process ends when the buffered records are stored.
        while self._closing is None and self._is_full(size):
            self._send_now()
            await self._change()

    def encode(
        self, value: Any, key: str | None, headers: Mapping[str, str] | None, content_type: str | None
    ) -> Encoded:
        return encode(value, key, headers, content_type, self._dumps, self._tracing)

    def offer(self, record: Encoded) -> Delivery | None:
        """Adds an encoded record to the buffer, or returns None if it is full. Can be called from any thread."""
        self._check_process()
        if shutdown.is_terminating:
            return None
        if self._closing is not None:
            raise errors.Closed(self._closing)
        if self._unwatched:
            self._raise_if_lost()
        length = len(record)
        delivery = Delivery(bytes(record), record.key, record.size, time.monotonic(), self._process)
        with self._lock:
            if self._is_full(length):
                return None
            self._queue.append(delivery)
            self._accepted_records += 1
            self._accepted_bytes += length + 1
        if self._closing is not None:
            # `close` started during this call. If the record has left the queue, `close` covers it.
            with contextlib.suppress(ValueError):
                self._queue.remove(delivery)
                raise errors.Closed(self._closing)
        elif len(self._queue) >= self._wake_records or self._accepted_bytes >= self._wake_bytes:
            self._wake()
        return delivery

    def _raise_if_lost(self) -> None:
        count, causes = 0, []
        with contextlib.suppress(IndexError):
            while True:
                outcome = self._unwatched.popleft()
                if outcome._unreported:
                    count += outcome._unreported
                    causes.append(outcome.report())
        if causes:
            raise errors.RecordsLost(
                f"this record was not appended, because {count} earlier record(s) for the stream {self.stream} failed; "
                f"first error: {causes[0]}") from causes[0]

    def _is_full(self, size: int) -> bool:
        used = self._accepted_bytes + RECORD_COST * self._accepted_records - self._released_bytes
        return used + size + RECORD_COST > self._buffer_bytes and self._has_pending

    @property
    def _has_pending(self) -> bool:
        return bool(self._queue or self._formed or self._in_flight)

    def _check_process(self) -> None:
        if self._process != os.getpid():
            raise errors.Closed("the producer belongs to the parent process; create a new one after a fork")

    def _wake(self) -> None:
        shutdown.busy.add(self)
        try:
            self._wake_records = self._wake_bytes = math.inf
            self._loop.call_soon_threadsafe(self._pump)
        except BaseException:
            self._wake_records = 1
            if not self._loop.is_closed():
                raise
        if running_loop() is self._loop:
            self._start_guard()

    # Flushing and closing

    async def flush(self, timeout: float | None = None) -> None:
        """Waits until all records appended so far are durable. Raises the first error since the last `flush`.

        Without a `timeout`, it waits for as long as the server is unavailable.
        """
        check_timeout(timeout)
        self._use_current_loop()
        target = self._send_now()
        deadline = time.monotonic() + (math.inf if timeout is None else timeout)
        while self._has_pending and self._oldest_pending() < target:
            if time.monotonic() >= deadline:
                raise errors.Unreachable(
                    f"flushing the producer of {self.stream} timed out after {timeout} s; "
                    "the records are still being sent", "maybe")
            await self._change(deadline)
        failures = self._take_failures()
        if failures.first is not None:
            if failures.count > 1:
                logger.error("%s", failures)
            raise failures.first

    async def close(self, timeout: float | None = None) -> None:
        """Flushes and closes the producer. Records that are not stored within `timeout` seconds fail."""
        check_timeout(timeout)
        if self._process != os.getpid():
            return
        self._use_current_loop()
        self._closing = self._closing or f"the producer of {self.stream} is closed"
        try:
            await self.flush(timeout)
        except errors.MillraceError:
            self._abort()
            self._take_failures()
            raise
        finally:
            self._abort()
            await self._wait_for_tasks()

    async def _shut_down(self, timeout: float) -> None:
        """Closes the producer without raising for failed records. See `_drain` for the timeout."""
        self._use_current_loop()
        self._closing = self._closing or f"the producer of {self.stream} is closed"
        try:
            await self._drain(timeout)
        finally:
            self._abort()
            await self._wait_for_tasks()

    async def _drain(self, timeout: float) -> None:
        """Sends all records, and fails the remaining ones when none has been stored for `timeout` seconds."""
        self._use_current_loop()
        stored, deadline = self._stored, time.monotonic() + timeout
        while True:
            self._send_now()
            if self._stored != stored:
                stored, deadline = self._stored, time.monotonic() + timeout
            if not self._has_pending or time.monotonic() >= deadline:
                break
            await self._change(deadline)
        self._abort()

    def _start_guard(self) -> None:
        if self._has_pending and (self._guard is None or self._guard.done()):
            self._guard = self._loop.create_task(self._flush_if_cancelled())

    async def _flush_if_cancelled(self) -> None:
        """Runs while records are pending. `asyncio.run` cancels this task, and waits for it, before it returns."""
        try:
            while self._has_pending:
                await self._change()
        except asyncio.CancelledError:
            await self._drain(shutdown.EXIT_TIMEOUT)
            raise

    async def _wait_for_tasks(self) -> None:
        for task in (self._guard, self._lookup):
            if task is not None and not task.done():
                await asyncio.wait({task})

    def _use_current_loop(self) -> None:
        """Moves the producer to the running event loop if its previous loop has stopped."""
        self._check_process()
        loop = asyncio.get_running_loop()
        if loop is self._loop:
            return
        if self._loop.is_running():
            raise errors.Closed("the producer is in use on another event loop; create one client per event loop")
        self._loop, self._thread = loop, threading.get_ident()
        self._timer, self._guard, self._lookup, self._changed = None, None, None, set()
        for batch in list(self._in_flight):
            self._start_request(batch)
        self._pump()

    def _send_now(self) -> int:
        """Sends the buffered records without waiting for `linger`, and returns the position after the last one."""
        target = self._flush_until = self._batched_records + len(self._queue)
        self._pump()
        return target

    def _oldest_pending(self) -> int:
        return min((batch.first for batch in (*self._in_flight, *self._formed)), default=self._batched_records)

    def _take_failures(self) -> shutdown.FailureLog:
        failures, self._failures = self._failures, shutdown.FailureLog(self._failures.transport, self.stream)
        failures.mark_reported(failures.count)
        self._unwatched.clear()
        return failures

    async def _change(self, deadline: float = math.inf) -> None:
        """Waits until a request has ended, or until the deadline."""
        if not self._has_pending:
            return
        change: asyncio.Future[None] = self._loop.create_future()
        self._changed.add(change)
        try:
            await asyncio.wait({change}, timeout=None if deadline == math.inf else deadline - time.monotonic())
        finally:
            self._changed.discard(change)

    # Sending

    def _pump(self) -> None:
        """Sends the batches that are full or due, as far as the limit of requests in flight allows."""
        while True:
            self._wake_records = self._wake_bytes = math.inf
            if any(one.is_exclusive or self._sequence - one.sequence >= UNDER_WAY_MAX for one in self._in_flight):
                break
            if not self._formed and not (self._is_batch_due() and self._form_batch()):
                break
            batch = self._formed[0]
            if self._deadline(batch) <= time.monotonic():
                earlier = f"; earlier error: {self._failures.first}" if self._failures.first else ""
                self._fail(self._formed.popleft(), errors.Unreachable(
                    f"the record was not sent within {self._give_up_after} s (give_up_after){earlier}", "no"))
                continue
            batch.is_exclusive = batch.is_exclusive or not self._may_pipeline or any(
                wanted > proven for wanted, proven in zip(batch.extent, self._proven))
            if batch.is_exclusive and self._in_flight:
                break
            if batch.doubt is None:
                batch.sequence = self._sequence
                self._sequence += 1
            self._start_request(batch)
            self._formed.popleft()
        if not self._has_pending:
            shutdown.busy.discard(self)
            if self._lookup is not None:
                self._lookup.cancel()
        if self._has_pending:  # Checked again, because another thread may have appended.
            shutdown.busy.add(self)
            self._start_guard()

    def _start_lookup(self) -> None:
        """Looks up the stream's columns in the background, if records are waiting and could be pipelined."""
        if self._may_pipeline is None and self._has_pending and (self._lookup is None or self._lookup.done()):
            self._lookup = self._loop.create_task(self._look_up_columns())

    async def _look_up_columns(self) -> None:
        try:
            response = await self._transport.call(
                "GET", self._path.rpartition("/")[0], is_background=True, retry_for=math.inf)
            may_pipeline = not json.loads(response.body).get("columns")
        except asyncio.CancelledError:
            raise
        except Exception as error:
            logger.warning("cannot get the columns of %s; sending one batch at a time: %s", self.stream, error)
            may_pipeline = False
        if self._may_pipeline is None:  # A mismatch in the meantime takes precedence.
            self._may_pipeline = may_pipeline

    def _is_batch_due(self) -> bool:
        """Sets each wake-up threshold before checking it, so that a concurrent append is never missed."""
        self._wake_records = 1
        try:
            due = self._queue[0]._accepted_at + min(self._linger, self._give_up_after / 2)
        except IndexError:
            return False
        self._wake_records, self._wake_bytes = self._batch_records, self._batched_bytes + self._batch_bytes
        delay = due - time.monotonic()
        if (
            delay <= 0 or self._batched_records < self._flush_until or len(self._queue) >= self._wake_records
            or self._accepted_bytes >= self._wake_bytes
        ):
            return True
        if self._timer is None:
            self._timer = self._loop.call_later(min(delay, 3600), self._tick)
        return False

    def _tick(self) -> None:
        self._timer = None
        self._pump()

    def _form_batch(self) -> bool:
        """Moves the next batch from the queue to `_formed`. Returns False if the queue is empty."""
        deliveries: list[Delivery] = []
        size = 0
        with contextlib.suppress(IndexError):
            while len(deliveries) < self._batch_records:
                size += len(self._queue[0]._record) + 1
                if deliveries and size > self._batch_bytes:
                    break
                deliveries.append(self._queue.popleft())
        if deliveries:
            self._formed.append(_Batch(deliveries, self._batched_records))
            self._batched_records += len(deliveries)
            self._batched_bytes += self._formed[-1].size
        return bool(deliveries)

    def _deadline(self, batch: _Batch) -> float:
        return batch.deliveries[0]._accepted_at + self._give_up_after

    def _start_request(self, batch: _Batch) -> None:
        """Starts the batch's request, or restarts one that was cancelled and whose outcome is therefore unknown."""
        task = self._in_flight[batch] = self._loop.create_task(self._send(batch, uncertain_since=batch.sent_at))
        batch.sent_at = min(batch.sent_at, time.time())
        task.add_done_callback(functools.partial(self._request_ended, batch))

    async def _send(self, batch: _Batch, uncertain_since: float) -> Appended | errors.MillraceError:
        try:
            body = envelope([one._record for one in batch.deliveries])
            headers = {
                "Content-Type": "application/vnd.millrace.records+json", "Producer-Id": self._id,
                "Producer-Epoch": str(self._epoch), "Producer-Seq": str(batch.sequence)}
            if self._compress:
                compressor = zlib.compressobj(GZIP_LEVEL, wbits=31)
                body = compressor.compress(body) + compressor.flush()
                headers["Content-Encoding"] = "gzip"
            with span(self._tracing, "send", self.stream, len(batch.deliveries)):
                response = await self._transport.call(
                    "POST", self._path, body=body, headers=headers, is_background=True,
                    retry_for=max(0, self._deadline(batch) - time.monotonic()),
                    deduplicated_for=DEDUPLICATED_FOR, uncertain_since=uncertain_since)
            return Appended.read(json.loads(response.body))
        except errors.MillraceError as error:
            return error
        except asyncio.CancelledError:
            raise
        except Exception as error:
            return errors.unexpected(error)

    def _request_ended(self, batch: _Batch, task: asyncio.Task[Appended | errors.MillraceError]) -> None:
        if self._in_flight.get(batch) is not task:
            return
        if task.cancelled() or task.exception() is not None:
            if self._deadline(batch) > time.monotonic():
                # The application cancelled all tasks, or Ctrl-C interrupted this one.
                self._start_request(batch)
                return
            result: Appended | errors.MillraceError = errors.Unreachable("the append was cancelled", "maybe")
        else:
            result = task.result()
        if not isinstance(result, Appended) and result.code == "column_mismatch":
            self._may_pipeline = False
        if isinstance(result, Appended):
            self._is_known = True
            if batch.doubt is not None:
                for part in self._formed:
                    part.doubt = None
            self._proven = tuple(map(max, self._proven, batch.extent))
            self._stored += len(batch.deliveries)
            self._finish(batch, Stored(result, [one._key for one in batch.deliveries], self._id, batch.sequence))
            self._start_lookup()
        elif result.code in BAD_CONTENT and batch.sequence == self._sequence - 1:
            self._isolate(batch, result)
        else:
            self._request_failed(batch, result)
        self._pump()

    def _isolate(self, batch: _Batch, error: errors.MillraceError) -> None:
        """Retries each half of a rejected batch, until only the invalid records have failed."""
        self._proven = (0, 0, 0)
        doubt = batch.doubt or (None if error.applied == "no" else error)
        if doubt is None:
            self._sequence = batch.sequence
        half = len(batch.deliveries) // 2
        if not half:
            if doubt is not None:
                error.applied = "maybe"
                if not self._has_doubt:
                    # The number may be used or unused. The server does not wait for a gap of this size.
                    self._sequence += UNDER_WAY_MAX
            self._fail(batch, error)
            return
        if error.code == "batch_too_large":
            self._batch_records = min(self._batch_records, half)
        elif error.code == "body_too_large":
            self._batch_bytes = min(self._batch_bytes, batch.size // 2)
        for deliveries, first in (batch.deliveries[half:], batch.first + half), (batch.deliveries[:half], batch.first):
            part = _Batch(deliveries, first, is_exclusive=True)
            part.sequence, part.doubt = batch.sequence, doubt
            self._formed.appendleft(part)
        del self._in_flight[batch]

    @property
    def _has_doubt(self) -> bool:
        return bool(self._formed) and self._formed[0].doubt is not None

    def _request_failed(self, batch: _Batch, error: errors.MillraceError) -> None:
        if error.code in BAD_CONTENT:
            # The server's limits were lowered, or columns were declared after the lookup. A later batch is already in
            # flight, so a retry would reorder records.
            self._proven = (0, 0, 0)
        if isinstance(error, errors.StaleProducer):
            self._closing = str(error)
        elif not self._is_known:
            # The server may or may not have recorded this sequence number, so the next request starts a new epoch.
            self._epoch, self._sequence = self._epoch + 1, 0
        self._fail(batch, error)
        while batch.doubt is not None and self._has_doubt:
            self._fail(self._formed.popleft(), batch.doubt)
        if isinstance(error, errors.StaleProducer):
            self._fail_unsent(error)

    # Reporting results

    def _abort(self) -> None:
        """Fails all pending records."""
        for batch, task in list(self._in_flight.items()):
            task.cancel()
            self._request_failed(batch, errors.Unreachable(
                "the producer was closed before the server responded to the append", "maybe"))
        self._fail_unsent(errors.Unreachable("the producer was closed before the record was sent", "no"))
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._pump()
        self._notify()

    def _fail_unsent(self, error: errors.MillraceError) -> None:
        while self._form_batch():
            pass
        while self._formed:
            self._fail(self._formed.popleft(), error)

    def _fail(self, batch: _Batch, error: errors.MillraceError) -> None:
        if batch.doubt is not None and error.applied == "no":
            error = batch.doubt
        count = len(batch.deliveries)
        self._failures.add(error, count)
        if self._on_error is None and self._closing is None and time.monotonic() - self._logged_at > LOG_INTERVAL:
            self._logged_at = time.monotonic()
            logger.error("%s", self._failures)
        outcome = Failed(error, count, self._failures)
        on_error = self._on_error
        if on_error is not None:
            results = [run_callback(lambda record: on_error(decode_new(record), error), one._record)
                       for one in batch.deliveries]
            if all(results):
                outcome.report()
        if outcome._unreported and not all(one._callbacks for one in batch.deliveries):
            self._unwatched.append(outcome)
        self._finish(batch, outcome)

    def _finish(self, batch: _Batch, outcome: Stored | Failed) -> None:
        self._released_bytes += batch.size + RECORD_COST * len(batch.deliveries)
        for index, delivery in enumerate(batch.deliveries):
            delivery._record, delivery._index = b"", index
            delivery._outcome = outcome
        on_delivery = self._on_delivery if isinstance(outcome, Stored) else None
        for delivery in batch.deliveries:
            if on_delivery is not None:
                run_callback(on_delivery, delivery)
            if delivery._callbacks:
                delivery._run_callbacks()
        self._in_flight.pop(batch, None)
        self._notify()

    def _notify(self) -> None:
        for change in self._changed:
            if not change.done():
                change.set_result(None)
