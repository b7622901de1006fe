"""The synchronous client. It runs the asyncio client on a background thread and blocks until each call completes."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextvars
import functools
import os
import threading
import weakref
from typing import TYPE_CHECKING, Any, Callable, TypeVar

from . import consumer as consuming
from . import errors
from . import producer as producing
from . import reader as reading
from .client import AsyncClient

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Coroutine, Iterator, Mapping
    from types import TracebackType

    from typing_extensions import Concatenate, ParamSpec

    from .consumer import Message
    from .producer import Delivery
    from .records import Record

    P = ParamSpec("P")

T = TypeVar("T")

EXIT_TIMEOUT = 10
"""Seconds that the end of the program waits for what was appended and not flushed."""


class _Thread:
    """An event loop on a thread."""

    def __init__(self, client: AsyncClient) -> None:
        self.client = client
        self.loop = asyncio.new_event_loop()
        self.process = os.getpid()
        self.producers: weakref.WeakSet[producing.Producer] = weakref.WeakSet()
        self.thread = threading.Thread(target=self._go, name="millrace", daemon=True)
        self.thread.start()

    def _go(self) -> None:
        asyncio.set_event_loop(self.loop)
        self.loop.run_forever()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Waits for the work; Ctrl-C breaks both off."""
        if threading.current_thread() is self.thread:
            work.close()
            raise RuntimeError("Client cannot be called from its own background thread; use AsyncClient in coroutines")
        future = asyncio.run_coroutine_threadsafe(work, self.loop)
        try:
            return future.result()
        except BaseException:
            future.cancel()
            raise

    def stop(self) -> None:
        """Also for the garbage collector, which comes on any thread, and for the end of the program."""
        if self.process != os.getpid() or not self.loop.is_running():
            return
        if threading.current_thread() is self.thread:
            self._finishing = self.loop.create_task(self._finish())
            return
        self.run(self._finish())
        self.thread.join(EXIT_TIMEOUT)
        if not self.thread.is_alive():
            self.loop.close()

    async def _finish(self) -> None:
        for one in list(self.producers):
            try:
                await one.close(EXIT_TIMEOUT)
            except errors.MillraceError as failure:
                producing.logger.error("%s", failure)
        await self.client._transport.disconnect()
        self.loop.call_later(0, self.loop.stop)


def _waiting(
    method: Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]]
) -> Callable[Concatenate[Client, P], T]:
    """The method of AsyncClient, waited for."""

    @functools.wraps(method)
    def wait(self: Client, /, *arguments: P.args, **named: P.kwargs) -> T:
        return self._thread.run(method(self._client, *arguments, **named))

    return wait


def _listing(
    method: Callable[Concatenate[AsyncClient, P], AsyncIterator[T]]
) -> Callable[Concatenate[Client, P], Iterator[T]]:
    @functools.wraps(method)
    def each(self: Client, /, *arguments: P.args, **named: P.kwargs) -> Iterator[T]:
        found = method(self._client, *arguments, **named)

        async def step() -> tuple[bool, T | None]:
            async for one in found:
                return True, one
            return False, None

        while True:
            is_there, one = self._thread.run(step())
            if not is_there:
                return
            yield one  # type: ignore[misc]

    return each


def _making(
    make: Callable[[Client, Any], T]
) -> Callable[[Callable[Concatenate[AsyncClient, P], Any]], Callable[Concatenate[Client, P], T]]:
    """A method that makes what `make` does around what AsyncClient's method gives."""

    def wrap(method: Callable[Concatenate[AsyncClient, P], Any]) -> Callable[Concatenate[Client, P], T]:
        @functools.wraps(method)
        def made(self: Client, /, *arguments: P.args, **named: P.kwargs) -> T:
            async def call() -> Any:
                return method(self._client, *arguments, **named)

            return make(self, self._thread.run(call()))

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
        client._thread.producers.add(core)

    def __enter__(self) -> Producer:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._client._thread.run(self._core.__aexit__(kind, error, trace))

    def append(
        self, value: Any, key: str | None = None, *, headers: Mapping[str, str] | None = None,
        content_type: str | None = None,
    ) -> Delivery:
        """Adds a record to the buffer, and blocks only if the buffer is full.

        To wait until the record is durable, call `result()` on the returned `Delivery`.
        """
        record = self._core.encode(value, key, headers, content_type)
        while (delivery := self._core.offer(record)) is None:
            self._client._thread.run(self._core.room(len(record)))
        return delivery

    def flush(self, timeout: float | None = None) -> None:
        """Blocks until all records appended so far are durable. Raises the first error since the last `flush`."""
        self._client._thread.run(self._core.flush(timeout))

    def close(self, timeout: float | None = None) -> None:
        """Flushes and closes the producer. Records that are not stored within `timeout` seconds fail."""
        self._client._thread.run(self._core.close(timeout))


class Reader:
    """An iterator over records, ordered within each shard. `cursor` is the position after the last record returned."""

    def __init__(self, client: Client, core: reading.Reader) -> None:
        self._client, self._core = client, core

    def __iter__(self) -> Reader:
        return self

    def __next__(self) -> Record:
        while (record := self._core.take()) is None:
            if self._core.is_over:
                raise StopIteration
            self._client._thread.run(self._core.turn())
        return record

    @property
    def cursor(self) -> str | None:
        return self._core.cursor

    @property
    def is_up_to_date(self) -> bool:
        return self._core.is_up_to_date


class Consumer:
    """A consumer, created by `Client.new_consumer`. Use `for message in consumer` or `consumer.run(handler)`."""

    def __init__(self, client: Client, core: consuming.Consumer) -> None:
        self._client, self._core = client, core

    def __enter__(self) -> Consumer:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __iter__(self) -> Consumer:
        return self

    def __next__(self) -> Message:
        message = self._core.take()
        if message is not None:
            return message
        try:
            return self._client._thread.run(self._next())
        except _End:
            raise StopIteration from None

    async def _next(self) -> Message:
        async for message in self._core:
            return message
        raise _End

    def run(self, handler: Callable[[Message], object], parallel: int = 1) -> None:
        """Calls `handler` for each message, on `parallel` threads, until `stop` is called or Ctrl-C is pressed.

        Messages with the same key are handled one at a time, in order. A message is acknowledged when the handler
        returns, and redelivered if the handler raises an exception. After Ctrl-C, running handlers finish first.
        """
        thread = self._client._thread
        with concurrent.futures.ThreadPoolExecutor(parallel, "millrace-worker") as pool:
            async def handle(message: Message) -> None:
                context = contextvars.copy_context()
                await thread.loop.run_in_executor(pool, context.run, handler, message)

            work = asyncio.run_coroutine_threadsafe(self._core.run(handle, parallel), thread.loop)
            try:
                work.result()
            except KeyboardInterrupt:
                self.stop()
                try:
                    work.result()
                finally:
                    work.cancel()
                raise
            except BaseException:
                work.cancel()
                raise

    def stop(self) -> None:
        """Stops consuming. Iteration ends, and `run` returns when the running handlers have finished.

        Can be called from a signal handler or from any thread.
        """
        self._core.stop()

    def close(self, timeout: float = 30) -> None:
        """Releases unsettled messages, and waits up to `timeout` seconds for pending settlements to complete."""
        self._client._thread.run(self._core.close(timeout))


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
            self._lock = threading.Lock()  # whoever held it is not in this process
        with self._lock:
            if self._own is None or self._own.process != os.getpid():
                self._own = _Thread(self._client)
                weakref.finalize(self, self._own.stop)
            return self._own

    def __enter__(self) -> Client:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"Client({self._client._transport})"

    def close(self) -> None:
        """Closes the client's connections. Close its producers and consumers first."""
        if self._own is not None:
            self._own.stop()
        self._client._transport.is_closed = True

    append = _waiting(AsyncClient.append)
    append_many = _waiting(AsyncClient.append_many)
    new_producer = _making(Producer)(AsyncClient.new_producer)
    read = _making(Reader)(AsyncClient.read)
    tail = _making(Reader)(AsyncClient.tail)
    create_reader = read
    new_consumer = _making(Consumer)(AsyncClient.new_consumer)
    create_subscription = _waiting(AsyncClient.create_subscription)
    get_subscription = _waiting(AsyncClient.get_subscription)
    delete_subscription = _waiting(AsyncClient.delete_subscription)
    list_subscriptions = _listing(AsyncClient.list_subscriptions)
    seek = _waiting(AsyncClient.seek)
    create_stream = _waiting(AsyncClient.create_stream)
    get_stream = _waiting(AsyncClient.get_stream)
    delete_stream = _waiting(AsyncClient.delete_stream)
    list_streams = _listing(AsyncClient.list_streams)
    create_token = _waiting(AsyncClient.create_token)
    delete_token = _waiting(AsyncClient.delete_token)
    create_ticket = _waiting(AsyncClient.create_ticket)
    create_connector = _waiting(AsyncClient.create_connector)
    get_connector = _waiting(AsyncClient.get_connector)
    delete_connector = _waiting(AsyncClient.delete_connector)
    get_cluster = _waiting(AsyncClient.get_cluster)
    call = _waiting(AsyncClient.call)
