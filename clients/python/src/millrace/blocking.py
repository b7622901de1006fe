"""The synchronous client. It runs the asyncio client on a background thread and blocks until each call completes."""

from __future__ import annotations

import asyncio
import atexit
import concurrent.futures
import contextlib
import functools
import inspect
import math
import os
import sys
import threading
import time
import weakref
from typing import TYPE_CHECKING, Any, Callable, TypeVar

from . import consumer as consuming
from . import errors, shutdown, sql
from . import producer as producing
from . import reader as reading
from .arguments import check_function, check_integer
from .client import AsyncClient
from .dispatch import InvalidHandler, ThreadDispatcher
from .shutdown import EXIT_TIMEOUT

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Coroutine, Iterator, Mapping
    from types import TracebackType

    from typing_extensions import Concatenate, ParamSpec

    from .consumer import Message
    from .producer import Delivery
    from .records import Record

    P = ParamSpec("P")

T = TypeVar("T")

_threads: weakref.WeakSet[_Thread] = weakref.WeakSet()


class _Thread:
    """The event loop of one client in one process, and the thread that runs it."""

    def __init__(self, client: AsyncClient) -> None:
        self.client = client
        self.loop = asyncio.new_event_loop()
        self.process = os.getpid()
        self.is_stopping = self._is_finished = False
        self.thread = threading.Thread(target=self._go, name="millrace", daemon=True)
        self.thread.start()
        _threads.add(self)

    @property
    def is_usable(self) -> bool:
        """Daemon threads no longer run once the interpreter is finalizing."""
        return self.process == os.getpid() and not self.is_stopping and not sys.is_finalizing()

    @property
    def can_wait(self) -> bool:
        """False on the event loop's thread, and in a signal handler whose interrupted code blocks the event loop."""
        return threading.current_thread() is not self.thread and not any(
            consumer._lock._is_owned() for consumer in self.client._open_consumers())  # type: ignore[attr-defined]

    def _go(self) -> None:
        asyncio.set_event_loop(self.loop)
        while not self._is_finished:
            # The task that raised the exception passes it to its caller.
            with contextlib.suppress(SystemExit, KeyboardInterrupt):
                self.loop.run_forever()
        self.loop.close()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine and waits for its result. Ctrl-C cancels the coroutine."""
        future = self.submit(work)
        try:
            return self.wait(future)
        except BaseException:
            future.cancel()
            raise

    def submit(self, work: Coroutine[Any, Any, T]) -> concurrent.futures.Future[T]:
        if threading.current_thread() is self.thread:
            work.close()
            raise RuntimeError("a callback or token function cannot wait for the Client that is running it")
        if self.is_usable:
            with contextlib.suppress(RuntimeError):  # The event loop is closed.
                return asyncio.run_coroutine_threadsafe(work, self.loop)
        work.close()
        raise errors.Closed("the client is closed; create a new client")

    def wait(self, future: concurrent.futures.Future[T]) -> T:
        while not future.done() and not self.loop.is_closed():
            with contextlib.suppress(concurrent.futures.TimeoutError, concurrent.futures.CancelledError):
                future.exception(1)
        if not future.done() or future.cancelled():
            error = errors.Closed("the client was closed during this call")
            error.applied = "maybe"
            raise error
        return future.result()

    def stop(self) -> None:
        """Closes the client and ends the thread. The garbage collector can call this method on any thread."""
        if not self.is_usable:
            return
        self.is_stopping = True
        self._finishing = asyncio.run_coroutine_threadsafe(self._finish(), self.loop)
        if self.can_wait:
            self.thread.join(EXIT_TIMEOUT + 5)

    async def _finish(self) -> None:
        try:
            await self.client._shut_down(EXIT_TIMEOUT)
        finally:
            # Other threads may still be waiting for calls.
            tasks = {task for task in asyncio.all_tasks() if task is not asyncio.current_task()}
            for task in tasks:
                task.cancel()
            if tasks:
                await asyncio.wait(tasks, timeout=1)
            self._is_finished = True
            self.loop.call_later(0, self.loop.stop)


@atexit.register
def _close_consumers() -> None:
    """Sends pending acknowledgements at exit. The clients stay open for exit functions that run later."""
    closing = [
        asyncio.run_coroutine_threadsafe(consumer.close(shutdown.INTERRUPT_TIMEOUT), thread.loop)
        for thread in list(_threads) if thread.is_usable
        for consumer in thread.client._open_consumers() if consumer._loop is thread.loop]
    concurrent.futures.wait(closing, EXIT_TIMEOUT)


def _call_handler(handler: Callable[[Message], object], message: Message) -> None:
    """Raises `InvalidHandler` if the handler returns work that it has not done, such as a coroutine."""
    result = handler(message)
    if result is None or isinstance(result, (consuming.Settling, producing.Delivery)):
        return
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result):
        raise InvalidHandler("the handler returned an awaitable, which Client cannot run; use AsyncClient")
    InvalidHandler.check_result(result)


def _waiting(
    method: Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]]
) -> Callable[Concatenate[Client, P], T]:
    """Returns a blocking version of a method of `AsyncClient`."""

    @functools.wraps(method)
    def wait(__self: Client, *arguments: P.args, **named: P.kwargs) -> T:
        return __self._thread.run(method(__self._client, *arguments, **named))

    return wait


def _listing(
    method: Callable[Concatenate[AsyncClient, P], AsyncIterator[T]]
) -> Callable[Concatenate[Client, P], Iterator[T]]:
    @functools.wraps(method)
    def each(__self: Client, *arguments: P.args, **named: P.kwargs) -> Iterator[T]:
        found = method(__self._client, *arguments, **named)

        async def step() -> tuple[bool, T | None]:
            async for one in found:
                return True, one
            return False, None

        while True:
            is_there, one = __self._thread.run(step())
            if not is_there:
                return
            yield one  # type: ignore[misc]

    return each


def _making(
    make: Callable[[Client, Any], T]
) -> Callable[[Callable[Concatenate[AsyncClient, P], Any]], Callable[Concatenate[Client, P], T]]:
    """Returns a method that wraps the result of an `AsyncClient` method with `make`."""

    def wrap(method: Callable[Concatenate[AsyncClient, P], Any]) -> Callable[Concatenate[Client, P], T]:
        @functools.wraps(method)
        def made(__self: Client, *arguments: P.args, **named: P.kwargs) -> T:
            async def call() -> Any:
                return method(__self._client, *arguments, **named)

            return make(__self, __self._thread.run(call()))

        return made

    return wrap


def _arguments_of(
    method: Callable[Concatenate[AsyncClient, P], None]
) -> Callable[[Callable[..., None]], Callable[Concatenate[Client, P], None]]:
    return lambda own: functools.wraps(method)(own)


class Producer:
    """A thread-safe buffered producer, created by `Client.new_producer`.

    The producer flushes its buffer on `close()` or at the end of a `with` block.
    """

    def __init__(self, client: Client, core: producing.Producer) -> None:
        self._client, self._core = client, core
        self._thread = client._thread
        shutdown.install_hooks()

    def __enter__(self) -> Producer:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._thread.is_usable:
            self._thread.run(self._core.__aexit__(kind, error, trace))

    def append(
        self, value: Any, key: str | None = None, *, headers: Mapping[str, str] | None = None,
        content_type: str | None = None,
    ) -> Delivery:
        """Adds a record to the buffer, and blocks only if the buffer is full.

        To wait until the record is durable, call `result()` on the returned `Delivery`. Raises `RecordsLost` instead of
        adding the record if earlier records have failed and the application has not received their error.
        """
        record = self._core.encode(value, key, headers, content_type)
        while True:
            delivery = self._core.offer(record)
            if delivery is not None:
                break
            self._thread.run(self._core.room(len(record)))
        if shutdown.is_exiting and threading.current_thread() is not self._thread.thread:
            self.flush(EXIT_TIMEOUT)
        return delivery

    def flush(self, timeout: float | None = None) -> None:
        """Blocks until all records appended so far are durable. Raises the first error since the last `flush`."""
        self._core._check_process()
        self._thread.run(self._core.flush(timeout))

    def close(self, timeout: float | None = None) -> None:
        """Flushes and closes the producer. Records that are not stored within `timeout` seconds fail."""
        if self._thread.is_usable:
            self._thread.run(self._core.close(timeout))


class Reader:
    """An iterator over records, ordered within each shard. `cursor` is the position after the last record returned."""

    def __init__(self, client: Client, core: reading.Reader) -> None:
        self._client, self._core = client, core
        self._lock = threading.Lock()

    def __iter__(self) -> Reader:
        return self

    def __next__(self) -> Record:
        with self._lock:
            while True:
                record = self._core.take()
                if record is not None:
                    return record
                if self._core.is_over:
                    raise StopIteration
                self._client._thread.run(self._core.turn())

    @property
    def on_gap(self) -> Callable[[errors.Trimmed], None] | None:
        """An optional callback that is called for each gap that `skip_gaps` skips."""
        return self._core.on_gap

    @on_gap.setter
    def on_gap(self, callback: Callable[[errors.Trimmed], None] | None) -> None:
        self._core.on_gap = callback

    @property
    def cursor(self) -> str | None:
        return self._core.cursor

    @property
    def is_up_to_date(self) -> bool:
        return self._core.is_up_to_date

    @property
    def is_closed(self) -> bool:
        return self._core.is_closed


class SQLRows:
    """An iterator over the rows of a statement, created by `Client.stream_sql`. See `millrace.SQLRows`."""

    def __init__(self, client: Client, core: sql.SQLRows) -> None:
        self._client, self._core = client, core
        self._thread = client._thread
        self._lock = threading.Lock()

    def __enter__(self) -> SQLRows:
        self._thread.run(self._core.__aenter__())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __iter__(self) -> SQLRows:
        return self

    def __next__(self) -> list[Any]:
        core = self._core
        with self._lock:
            if not core._rows and (core._is_complete or not self._thread.run(core._fill())):
                raise StopIteration
            return core._rows.popleft()

    @property
    def columns(self) -> list[str] | None:
        return self._core.columns

    @property
    def warnings(self) -> list[str]:
        return self._core.warnings

    def close(self) -> None:
        """Cancels the statement if it is still running."""
        if self._thread.is_usable:
            self._thread.run(self._core.close())


class Consumer:
    """A consumer, created by `Client.new_consumer`. Use `for message in consumer` or `consumer.run(handler)`."""

    def __init__(self, client: Client, core: consuming.Consumer) -> None:
        self._client, self._core = client, core
        self._thread = client._thread

    def __enter__(self) -> Consumer:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._thread.is_usable:
            self._thread.run(self._core.__aexit__(kind, error, trace))

    def __iter__(self) -> Consumer:
        return self

    def __next__(self) -> Message:
        message = self._core.take()
        if message is not None:
            return message
        try:
            return self._thread.run(self._next())
        except _End:
            raise StopIteration from None

    async def _next(self) -> Message:
        async for message in self._core:
            return message
        raise _End

    def run(self, handler: Callable[[Message], object], parallel: int = 1) -> None:
        """Calls `handler` for each message, on `parallel` threads, until `stop` is called or Ctrl-C is pressed.

        Handlers run within the subscription's ordering. A message is acknowledged when the handler returns, and
        redelivered if the handler raises an exception. After Ctrl-C, or if a handler calls `sys.exit`, running handlers
        finish before `run` raises the exception. An `async def` handler requires `AsyncClient`.
        """
        if inspect.iscoroutinefunction(handler):
            raise TypeError("Client cannot run an `async def` handler; use a plain function, or use AsyncClient")
        check_function("handler", handler, 1)
        check_integer("parallel", parallel, 1)
        self._core._check_process()
        dispatcher = ThreadDispatcher(self._core, functools.partial(_call_handler, handler), parallel)
        with contextlib.closing(dispatcher):
            work = self._thread.submit(self._core._run(dispatcher, parallel))
            try:
                failure = self._thread.wait(work)
            except BaseException:
                self._wait_for_handlers(work)
                raise
        if failure is not None:
            raise failure

    def _wait_for_handlers(self, work: concurrent.futures.Future[BaseException | None]) -> None:
        """Lets running handlers finish after a signal. A second Ctrl-C ends the wait."""
        self.stop()
        transport = self._core._transport
        transport.stop_retrying_at = time.monotonic() + shutdown.INTERRUPT_TIMEOUT
        try:
            with contextlib.suppress(errors.Closed):
                self._thread.wait(work)
        finally:
            transport.stop_retrying_at = math.inf
            work.cancel()

    def stop(self) -> None:
        """Stops consuming. Iteration ends, and `run` returns when the running handlers have finished.

        Can be called from a signal handler or from any thread.
        """
        self._core.stop()

    def close(self, timeout: float = 30) -> None:
        """Releases unsettled messages, and waits up to `timeout` seconds for pending settlements to complete."""
        if self._thread.is_usable and self._thread.can_wait:
            self._thread.run(self._core.close(timeout))
        elif self._thread.is_usable:
            self.stop()
            asyncio.run_coroutine_threadsafe(self._core.close(timeout), self._thread.loop)


class _End(Exception):
    """StopIteration cannot pass through a coroutine."""


class Client:
    """A synchronous, thread-safe client with the same arguments and methods as `AsyncClient`.

    After a fork, the child process opens its own connections. Producers and consumers that were created before the fork
    can only be used in the parent.
    """

    @_arguments_of(AsyncClient.__init__)
    def __init__(self, *arguments: Any, **named: Any) -> None:
        self._client = AsyncClient(*arguments, **named)
        self._own: _Thread | None = None
        self._lock = threading.Lock()

    @property
    def _thread(self) -> _Thread:
        if self._client._transport.is_closed:
            raise errors.Closed("the client is closed; create a new client")
        own = self._own
        if own is not None and own.process == os.getpid():
            return own
        if own is not None:
            self._lock = threading.Lock()  # The thread that held it does not exist after a fork.
        with self._lock:
            if self._own is None or self._own.process != os.getpid():
                self._own = _Thread(self._client)
                weakref.finalize(self, self._own.stop).atexit = False
            return self._own

    def __enter__(self) -> Client:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        own = self._own
        try:
            if own is not None and own.is_usable and own.can_wait:
                own.run(self._client.__aexit__(kind, error, trace))
        finally:
            if own is not None and own.is_usable:
                own.stop()
            else:
                self._client._transport.is_closed = True

    def __repr__(self) -> str:
        return f"Client({self._client._transport})"

    def close(self) -> None:
        """Flushes and closes the client's producers, and closes its consumers and connections.

        Raises the error of a failed record, unless the application has already received it. If records are buffered,
        it waits for as long as the server is unavailable.
        """
        self.__exit__(None, None, None)

    append = _waiting(AsyncClient.append)
    append_many = _waiting(AsyncClient.append_many)
    new_producer = _making(Producer)(AsyncClient.new_producer)
    read = _making(Reader)(AsyncClient.read)
    tail = _making(Reader)(AsyncClient.tail)
    create_reader = read
    tail_many = _listing(AsyncClient.tail_many)
    last_record = _waiting(AsyncClient.last_record)
    sql = _waiting(AsyncClient.sql)
    stream_sql = _making(SQLRows)(AsyncClient.stream_sql)
    new_consumer = _making(Consumer)(AsyncClient.new_consumer)
    create_subscription = _waiting(AsyncClient.create_subscription)  # type: ignore[arg-type]
    get_subscription = _waiting(AsyncClient.get_subscription)
    delete_subscription = _waiting(AsyncClient.delete_subscription)
    list_subscriptions = _listing(AsyncClient.list_subscriptions)
    seek = _waiting(AsyncClient.seek)
    create_query = _waiting(AsyncClient.create_query)  # type: ignore[arg-type]
    list_queries = _listing(AsyncClient.list_queries)
    update_query = _waiting(AsyncClient.update_query)  # type: ignore[arg-type]
    get_query = _waiting(AsyncClient.get_query)
    pause_query = _waiting(AsyncClient.pause_query)
    resume_query = _waiting(AsyncClient.resume_query)
    reset_query = _waiting(AsyncClient.reset_query)
    delete_query = _waiting(AsyncClient.delete_query)
    create_view = _waiting(AsyncClient.create_view)  # type: ignore[arg-type]
    list_views = _listing(AsyncClient.list_views)
    update_view = _waiting(AsyncClient.update_view)  # type: ignore[arg-type]
    get_view = _waiting(AsyncClient.get_view)
    pause_view = _waiting(AsyncClient.pause_view)
    resume_view = _waiting(AsyncClient.resume_view)
    reset_view = _waiting(AsyncClient.reset_view)
    delete_view = _waiting(AsyncClient.delete_view)
    get_row = _waiting(AsyncClient.get_row)
    rows = _listing(AsyncClient.rows)
    follow_view = _listing(AsyncClient.follow_view)
    create_stream = _waiting(AsyncClient.create_stream)  # type: ignore[arg-type]
    get_stream = _waiting(AsyncClient.get_stream)
    close_stream = _waiting(AsyncClient.close_stream)
    delete_stream = _waiting(AsyncClient.delete_stream)
    get_tier = _waiting(AsyncClient.get_tier)
    erase_key = _waiting(AsyncClient.erase_key)
    get_erasure = _waiting(AsyncClient.get_erasure)
    list_streams = _listing(AsyncClient.list_streams)
    list_stream_resources = _listing(AsyncClient.list_stream_resources)
    create_token = _waiting(AsyncClient.create_token)  # type: ignore[arg-type]
    delete_token = _waiting(AsyncClient.delete_token)
    list_token_resources = _listing(AsyncClient.list_token_resources)
    create_ticket = _waiting(AsyncClient.create_ticket)
    create_ticket_for_view = _waiting(AsyncClient.create_ticket_for_view)
    create_ticket_for_many = _waiting(AsyncClient.create_ticket_for_many)
    create_connector = _waiting(AsyncClient.create_connector)  # type: ignore[arg-type]
    get_connector = _waiting(AsyncClient.get_connector)
    delete_connector = _waiting(AsyncClient.delete_connector)
    get_cluster = _waiting(AsyncClient.get_cluster)
    call = _waiting(AsyncClient.call)
