"""The asyncio client."""

from __future__ import annotations

import asyncio
import base64
import collections.abc
import json
import logging
import math
import os
import platform
import ssl
import time
import urllib.parse
import uuid
import weakref
from typing import TYPE_CHECKING, Any, Callable

from . import multistream, shutdown, views
from .arguments import check_function, check_header_value, check_integer, check_text
from .consumer import Consumer
from .decoding import decode_page
from .errors import Closed, MillraceError, NotFound
from .producer import Delivery, Producer
from .reader import Reader
from .records import Appended, Dumps, Loads, New, Record, encode, envelope
from .sql import SQLResult, SQLRows, Statement
from .telemetry import Tracing, span
from .transport import Transport

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
    from types import TracebackType

    from .reader import SkippedRecord
    from .sql import Parameters
    from .transport import Token

logger = logging.getLogger("millrace")

DEFAULT_URL = "http://localhost:8420"
APPENDED_AT_ONCE, BYTES_AT_ONCE = 10_000, 4 << 20
"""The records and bytes that the server accepts in one append request by default."""
KEY_DEDUPLICATED_FOR = 9 * 60
"""The number of seconds for which a retry is safe. The server remembers an idempotency key for at least ten minutes."""


class AsyncClient:
    """An asyncio client for a single server or a cluster.

    The client opens connections on demand. It closes them on `close()` or at the end of an `async with` block.

    Args:
        urls: The URL of a server, or the URLs of several cluster nodes. The client uses one URL until it fails, and
            then fails over to the next.
        token: The bearer token. For a token that changes, pass a function (sync or async) that returns it.
        timeout: The timeout of each attempt of a request, in seconds.
        retry_for: How long a call retries while servers are unreachable or overloaded, in seconds.
        ssl_context: The TLS settings, such as custom CA certificates or a client certificate.
        proxy: The URL of an HTTP proxy. Proxy environment variables are ignored.
        headers: Additional HTTP headers to send with every request.
        connections_max: The maximum number of open connections.
        dumps, loads: Replacements for `json.dumps` and `json.loads`, such as those of orjson.
        tracing: Whether to create OpenTelemetry spans. Requires the `millrace[opentelemetry]` extra.
    """

    def __init__(
        self, urls: str | Sequence[str] = DEFAULT_URL, *, token: Token | None = None, timeout: float = 10,
        retry_for: float = 60, ssl_context: ssl.SSLContext | None = None, proxy: str | None = None,
        headers: Mapping[str, str] | None = None, connections_max: int = 100, dumps: Dumps | None = None,
        loads: Loads = json.loads, tracing: bool = False,
    ) -> None:
        self._transport = Transport(
            urls, token=token, timeout=timeout, retry_for=retry_for, ssl_context=ssl_context, proxy=proxy,
            headers=headers, connections_max=connections_max, loads=loads)
        if dumps is not None:
            check_function("dumps", dumps, 1)
        self._dumps = dumps
        self._tracing = Tracing() if tracing else None
        self._producers: weakref.WeakSet[Producer] = weakref.WeakSet()
        self._stale_views = views.StaleViews()
        self._consumers: weakref.WeakValueDictionary[int, Consumer] = weakref.WeakValueDictionary()
        shutdown.install_hooks()  # Only the main thread can, and producers may be created on other threads.

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._shut_down(shutdown.timeout_after(error) or math.inf)
        failures = shutdown.take_unreported(self._transport)
        for one in failures:
            logger.error("%s", one)
        if failures and failures[0].first is not None and shutdown.is_success(error):
            raise failures[0].first

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._transport})"

    async def close(self) -> None:
        """Flushes and closes the client's producers, and closes its consumers and connections.

        Raises the error of a failed record, unless the application has already received it. If records are buffered,
        it waits for as long as the server is unavailable.
        """
        await self.__aexit__(None, None, None)

    async def _shut_down(self, timeout: float) -> None:
        loop = asyncio.get_running_loop()
        producers = [
            one for one in self._producers
            if one._process == os.getpid() and (one._loop is loop or not one._loop.is_running())]
        consumers = [one for one in self._open_consumers() if one._loop is loop]
        try:
            await asyncio.gather(
                *(one._shut_down(timeout) for one in producers),
                *(one.close(min(timeout, shutdown.EXIT_TIMEOUT)) for one in consumers))
        finally:
            await self._transport.close()

    def _open_consumers(self) -> list[Consumer]:
        """Can be called from any thread."""
        consumers = [reference() for reference in self._consumers.valuerefs()]
        return [one for one in consumers if one is not None and one._process == os.getpid()]

    def _check_open(self) -> None:
        if self._transport.is_closed:
            raise Closed("the client is closed; create a new client")

    # Appending

    async def append(
        self, stream: str, value: Any, key: str | None = None, *, headers: Mapping[str, str] | None = None,
        content_type: str | None = None, idempotency_key: str | None = None, close: bool = False,
        create: bool | Mapping[str, str] = False,
    ) -> Appended:
        """Appends one record and returns when it is durable.

        `value` is a JSON-serializable object or `bytes`. The server deduplicates the client's automatic retries, so the
        record is stored once. Pass an `idempotency_key` to also deduplicate your own repeated calls, for at least
        ten minutes and up to a day. For thousands of records per second, use `new_producer`.

        Args:
            close: Whether to close the stream atomically with this append.
            create: Whether to create the stream if it is missing. To set `idle_ttl`, `expires_at` or `content_type`,
                pass them as a mapping.
        """
        record = encode(value, key, headers, content_type, self._dumps, self._tracing)
        return await self._append(stream, [record], idempotency_key, close, create)

    async def append_many(
        self, stream: str, values: Iterable[Any], *, idempotency_key: str | None = None, close: bool = False,
        create: bool | Mapping[str, str] = False,
    ) -> Appended:
        """Appends several records in one request. Records in the same shard become visible atomically.

        Each element of `values` is a value, or a `New(value, key=…)` to set a key, headers or a content type.
        `close` and `create` work as for `append`.
        """
        if isinstance(values, (str, bytes, bytearray, memoryview, collections.abc.Mapping, New)):
            raise TypeError(f"values must be a list of records, not a single {type(values).__name__}; use append")
        records = [encode(one, None, None, None, self._dumps, self._tracing) for one in values]
        return await self._append(stream, records, idempotency_key, close, create)

    async def _append(
        self, stream: str, records: Sequence[bytes], idempotency_key: str | None, close: bool,
        create: bool | Mapping[str, str],
    ) -> Appended:
        check_header_value("idempotency_key", idempotency_key)
        settings = {} if isinstance(create, bool) else create
        query = "" if create is False else "?" + urllib.parse.urlencode({"create": "true", **settings})
        if not records:
            if create is not False:
                raise ValueError("an append without records cannot create a stream; use create_stream")
            if close:
                await self.close_stream(stream)
            return Appended(0, ())
        with span(self._tracing, "send", stream, len(records)):
            response = await self._transport.call(
                "POST", f"/v1/streams/{name(stream)}/records{query}", body=envelope(records), headers={
                    **({"Stream-Closed": "true"} if close else {}),
                    "Content-Type": "application/vnd.millrace.records+json",
                    "Idempotency-Key": idempotency_key or uuid.uuid4().hex},
                deduplicated_for=KEY_DEDUPLICATED_FOR)
        return Appended.read(json.loads(response.body))

    def new_producer(
        self, stream: str, *, producer_id: str | None = None, epoch: int | None = None,
        batch_records: int = 1000, batch_bytes: int = 1 << 20, linger: float = 0.005, buffer_bytes: int = 32 << 20,
        give_up_after: float = math.inf, compress: bool = False,
        on_delivery: Callable[[Delivery], object] | None = None,
        on_error: Callable[[New, MillraceError], object] | None = None,
    ) -> Producer:
        """Creates a buffered producer for high throughput: `async with client.new_producer("orders") as producer`.

        Args:
            producer_id: The ID by which the server deduplicates requests. By default it is random. If several producers
                use the same ID, the one with the highest epoch fences the others.
            epoch: Must be higher than the epoch of the previous producer with this ID. By default it is the current
                time in milliseconds.
            batch_records, batch_bytes, linger: A batch is sent when it reaches `batch_records` records or `batch_bytes`
                bytes, or when it is `linger` seconds old.
            buffer_bytes: The size of the send buffer. `append` waits while the buffer is full.
            give_up_after: The delivery timeout in seconds. By default the producer retries indefinitely.
            compress: Whether to compress requests with gzip. This helps when the network is the bottleneck.
            on_delivery: Called with the `Delivery` of each stored record.
            on_error: Called with each failed record, as a `New`, and its error. Both callbacks run on the client's
                event loop and must not block. Exceptions that they raise are logged.
        """
        self._check_open()
        producer = Producer(
            self._transport, stream, f"/v1/streams/{name(stream)}/records",
            producer_id=producer_id or f"py-{uuid.uuid4().hex}", epoch=epoch or time.time_ns() // 1_000_000,
            batch_records=batch_records, batch_bytes=batch_bytes, linger=linger, buffer_bytes=buffer_bytes,
            give_up_after=give_up_after, compress=compress, dumps=self._dumps, tracing=self._tracing,
            on_delivery=on_delivery, on_error=on_error)
        self._producers.add(producer)
        return producer

    # Reading

    def read(
        self, stream: str, *, from_: str | int = "earliest", cursor: str | None = None,
        shard: int | None = None, key: str | None = None, skip_gaps: bool = False, page: int = 1000,
        where: str | None = None, select: str | None = None,
        on_skipped: Callable[[SkippedRecord], object] | None = None, on_warning: Callable[[str], object] | None = None,
    ) -> Reader:
        """Reads records up to the current end of the stream: `async for record in client.read("orders")`.

        Args:
            from_: The start position: `earliest`, `tail`, a time such as `@2026-01-01T00:00:00Z`, a negative number
                (-100 for the last 100 records of each shard), or an offset if `shard` is set.
            cursor: The `cursor` of an earlier reader, to resume where that reader stopped. Overrides `from_`.
            shard: Reads only this shard.
            key: Returns only the records with this key.
            skip_gaps: Whether to skip records that were trimmed, instead of raising `Trimmed`.
            page: The maximum number of records per response.
            where: A SQL condition, such as `total > 100`. Returns only the records that match it.
            select: SQL expressions, such as `id, total`, whose results replace each value.
            on_skipped: Called with a `SkippedRecord` for each record for which `where` or `select` raises an error.
            on_warning: Called once with each warning about the filter, such as a field that occurs in no record. Both
                callbacks run on the client's event loop, and the iteration raises their exceptions. Without them, the
                reader logs warnings and skipped records.
        """
        return Reader(
            self._transport, stream, from_=from_, cursor=cursor, shard=shard, key=key, follow=False,
            skip_gaps=skip_gaps, page=page, where=where, select=select, on_skipped=on_skipped, on_warning=on_warning)

    def tail(
        self, stream: str, *, from_: str | int = "tail", cursor: str | None = None,
        shard: int | None = None, key: str | None = None, skip_gaps: bool = False, page: int = 1000,
        where: str | None = None, select: str | None = None,
        on_skipped: Callable[[SkippedRecord], object] | None = None, on_warning: Callable[[str], object] | None = None,
    ) -> Reader:
        """Like `read`, but waits for new records until the stream is closed, and keeps retrying during outages."""
        return Reader(
            self._transport, stream, from_=from_, cursor=cursor, shard=shard, key=key, follow=True,
            skip_gaps=skip_gaps, page=page, where=where, select=select, on_skipped=on_skipped, on_warning=on_warning)

    create_reader = read

    def tail_many(
        self, streams: Sequence[str] | None = None, *, prefix: str | None = None, from_: str | int = "earliest",
        cursor: str | None = None,
    ) -> AsyncIterator[multistream.StreamEvent]:
        """Follows a list of streams or a prefix: `async for event in client.tail_many(prefix="job-")`.

        Streams that are created later are read from their start. For a list, the iteration ends when all of its
        streams are closed. To resume, pass the `cursor` of an event together with the same list or prefix.
        """
        check_text("cursor", cursor)
        return multistream.events(self._transport, multistream.selection(streams, prefix), from_, cursor)

    async def last_record(self, stream: str, key: str, *, shard: int | None = None) -> Record | None:
        """Returns the last record with `key`, or None. Pass `shard` if it was appended to a chosen shard."""
        query = "" if shard is None else f"?shard={shard}"
        try:
            response = await self._transport.call("GET", f"/v1/streams/{name(stream)}/keys/{name(key)}{query}")
        except NotFound as problem:
            if problem.code != "record_not_found":
                raise
            return None
        return Record(decode_page(b'{"records":[%b]}' % response.body, self._transport.loads, "records")["records"][0])

    # SQL

    async def sql(
        self, statement: str, params: Parameters | None = None, *, timeout: float = 60, fresh: bool | None = None
    ) -> SQLResult:
        """Runs a `SELECT` and returns its result. For more than 10,000 rows or 32 MiB, use `stream_sql`.

        Args:
            params: The values of named parameters (`:name`) as a dict, or of positional ones (`?`) as a list.
            timeout: How long each attempt waits for data, in seconds. Replaces the client's `timeout`.
            fresh: Applies to the views and tables in the statement, as in `get_row`.
        """
        return await Statement(self._transport, statement, params, timeout, self._dumps, fresh).result()

    def stream_sql(
        self, statement: str, params: Parameters | None = None, *, timeout: float = 60, fresh: bool | None = None
    ) -> SQLRows:
        """Like `sql`, but streams any number of rows: `async for row in client.stream_sql("SELECT …")`.

        If the statement fails midway, the iteration raises its error. If the connection breaks, the iteration raises
        `IncompleteResult`, because a retry would repeat rows.
        """
        encoded = Statement(self._transport, statement, params, timeout, self._dumps, fresh)
        return SQLRows(encoded, self._transport.loads)

    # Sharing a stream among workers

    def new_consumer(
        self, subscription: str, *, consumer: str | None = None, prefetch: int | None = None,
        ordering: str | None = None, keep_for: float = 3600, where: str | None = None, select: str | None = None,
    ) -> Consumer:
        """Creates a consumer of a subscription (consumer group): `async with client.new_consumer("workers") as c`.

        Args:
            consumer: The name shown in the subscription's list of consumers. By default it is the host name and the
                process ID.
            prefetch: The maximum number of unsettled messages to hold. By default it adapts to the processing rate.
            ordering: Not needed, because the consumer uses the subscription's ordering. A stricter value (`key` or
                `shard`) further limits which messages `run` handles concurrently.
            keep_for: How long the consumer keeps extending the lease of an unsettled message, in seconds.
            where, select: The filter that the subscription must have. All consumers share the filter that was passed to
                `create_subscription`. If its text differs, this consumer raises `FilterMismatch` instead of starting.
        """
        self._check_open()
        name(subscription)
        check_text("consumer", consumer)
        created = Consumer(
            self._transport, subscription, name=consumer or f"{platform.node()}-{os.getpid()}", prefetch=prefetch,
            ordering=ordering, keep_for=keep_for, tracing=self._tracing, where=where, select=select)
        self._consumers[id(created)] = created
        return created

    async def create_subscription(self, subscription: str, stream: str, **settings: Any) -> dict[str, Any]:
        """Creates a subscription. Also succeeds if the subscription already exists with the same settings.

        `settings` are the fields of the HTTP API, such as `start="tail"`, `ack_deadline="1m"`, `where="total > 100"`,
        `select="id, total"` or `dead_letter={"stream": "orders.dead"}`.
        """
        return await self._put("subscriptions", subscription, {"stream": stream, **settings})

    async def get_subscription(self, subscription: str) -> dict[str, Any]:
        return await self.call("GET", f"/v1/subscriptions/{name(subscription)}")

    async def delete_subscription(self, subscription: str) -> None:
        await self._delete(f"/v1/subscriptions/{name(subscription)}")

    def list_subscriptions(self, stream: str | None = None) -> AsyncIterator[dict[str, Any]]:
        return self._list("subscriptions", {"stream": stream} if stream else {})

    async def seek(self, subscription: str, to: str | Mapping[int, int]) -> dict[str, Any]:
        """Moves the subscription's position to `earliest`, `tail`, `@TIME`, or a mapping from shard to offset."""
        place = to if isinstance(to, str) else {str(shard): str(offset) for shard, offset in to.items()}
        return await self.call("POST", f"/v1/subscriptions/{name(subscription)}:seek", {"to": place})

    # Continuous queries

    async def create_query(self, query: str, sql: str, *, into: str, **settings: Any) -> dict[str, Any]:
        """Creates a continuous query that appends to the stream `into`. Also succeeds if the same query exists.

        `settings` are the fields of the HTTP API, such as `window={"size": "1m"}` or `time="ts"`.
        """
        return await self._put("queries", query, {"sql": sql, "into": into, **settings})

    async def update_query(self, query: str, **settings: Any) -> dict[str, Any]:
        """Changes `lateness`, `idle` or `dead_letter`, and keeps the state.

        None restores a default, except that it turns `idle` off.
        """
        return await self.call("PATCH", f"/v1/queries/{name(query)}", settings)

    async def get_query(self, query: str) -> dict[str, Any]:
        """Returns the settings and the status, such as `state`, `lag` and `last_error`."""
        return await self.call("GET", f"/v1/queries/{name(query)}")

    def list_queries(self, prefix: str = "") -> AsyncIterator[dict[str, Any]]:
        return self._list("queries", {"prefix": prefix} if prefix else {})

    async def pause_query(self, query: str) -> dict[str, Any]:
        return await self.call("POST", f"/v1/queries/{name(query)}:pause")

    async def resume_query(self, query: str, *, skip: bool = False) -> dict[str, Any]:
        """Continues a paused or failed query. `skip=True` drops the window, record or gap at which it failed."""
        return await self.call("POST", f"/v1/queries/{name(query)}:resume{'?skip=true' if skip else ''}", once=skip)

    async def reset_query(self, query: str, *, force: bool = False) -> dict[str, Any]:
        """Discards the state and starts again.

        If that would duplicate or lose results, the call fails with the code `force_required` unless `force=True`.
        """
        return await self.call("POST", f"/v1/queries/{name(query)}:reset{'?force=true' if force else ''}", once=True)

    async def delete_query(self, query: str) -> None:
        """Deletes a query and its state, but not its output."""
        await self._delete(f"/v1/queries/{name(query)}")

    # Views

    async def create_view(self, view: str, sql: str, **settings: Any) -> dict[str, Any]:
        """Creates a materialized view. Also succeeds if the same view exists.

        `settings` are the fields of the HTTP API, such as `tables=["orders"]`, `per="country"` or `keep="30d"`.
        A statement that cannot be maintained incrementally needs an interval, such as `refresh="10s"`.
        """
        return await self._put("views", view, {"sql": sql, **settings})

    async def update_view(
        self, view: str, *, rebuild: bool = False, force: bool = False, **settings: Any
    ) -> dict[str, Any]:
        """Changes `keep`, `dead_letter` or the interval of `refresh`, and keeps the rows. None restores a default.

        With `rebuild=True`, it also changes `sql`, `tables`, `join`, `per` or `start`, and adds or removes `refresh`.
        The call returns at once, and `get_view` has `replacement` until readers switch to the new rows. A rebuild
        without settings cancels that. A rebuild that would lose rows, or a column that a reader uses, fails with the
        code `force_required` unless `force=True`.
        """
        query = "&".join(f"{flag}=true" for flag, is_set in [("rebuild", rebuild), ("force", force)] if is_set)
        return await self.call("PATCH", f"/v1/views/{name(view)}{'?' if query else ''}{query}", settings)

    async def get_view(self, view: str) -> dict[str, Any]:
        """Returns the settings and the status, such as `state`, `lag` and `last_error`."""
        return await self.call("GET", f"/v1/views/{name(view)}")

    def list_views(self, prefix: str = "") -> AsyncIterator[dict[str, Any]]:
        return self._list("views", {"prefix": prefix} if prefix else {})

    async def pause_view(self, view: str) -> dict[str, Any]:
        return await self.call("POST", f"/v1/views/{name(view)}:pause")

    async def resume_view(self, view: str, *, skip: bool = False) -> dict[str, Any]:
        """Continues a paused or failed view. `skip=True` drops the record or gap at which it failed."""
        return await self.call("POST", f"/v1/views/{name(view)}:resume{'?skip=true' if skip else ''}", once=skip)

    async def reset_view(self, view: str, *, force: bool = False) -> dict[str, Any]:
        """Discards the rows, and computes them again from the records that the input still has.

        If that would lose rows, the call fails with the code `force_required` unless `force=True`.
        """
        return await self.call("POST", f"/v1/views/{name(view)}:reset{'?force=true' if force else ''}")

    async def delete_view(self, view: str, *, force: bool = False) -> None:
        """Deletes a view with its rows and changes. Pass `force=True` if its stream of changes is still in use."""
        await self._delete(f"/v1/views/{name(view)}{'?force=true' if force else ''}")

    async def get_row(self, view: str, key: Any, *, fresh: bool | None = None) -> dict[str, Any] | None:
        """Returns one row of a view or table, or None if there is no such row.

        Like `rows`, this method logs a warning if it returns rows of a view that is not running, or whose
        input is stale or incomplete.

        Args:
            key: The `key` of a row, its `GROUP BY` value, or a tuple of several. Without `GROUP BY`, pass `()`.
            fresh: By default, the read waits until the view includes all earlier appends, and fails if the view cannot
                catch up. False reads the last stored rows at once.
        """
        if not (isinstance(key, str) and key):
            key = json.dumps(key, ensure_ascii=False, separators=(",", ":"))
        query = "" if fresh is None else f"?fresh={'true' if fresh else 'false'}"
        try:
            response = await self._transport.call("GET", f"/v1/views/{name(view)}/rows/{name(key)}{query}")
        except NotFound as problem:
            if problem.code != "row_not_found":
                raise
            return None
        self._stale_views.report(view, response.headers.get("Millrace-View-State"))
        warnings = json.loads(response.headers.get("Millrace-Warnings") or "[]")
        self._stale_views.report_upstream(view, warnings, fresh=fresh)
        row: dict[str, Any] = self._transport.loads(response.body)
        return row

    async def rows(
        self, view: str, *, fresh: bool | None = None, page: int = 1000, where: str | None = None,
        select: str | None = None, params: Mapping[str, Any] | None = None,
    ) -> AsyncIterator[views.Row]:
        """Lists the rows in the order of their keys: `async for key, value in client.rows("spend")`.

        Without a filter, each `page` of rows shows the view at one moment. For all rows as of one moment, use
        `stream_sql`.

        Args:
            fresh: As in `get_row`.
            where: A SQL condition, such as `total > :limit`.
            select: SQL expressions, whose results replace each row.
            params: The values for `:name` in `where` and `select`.
        """
        check_integer("page", page, 1, 1000)
        row_filter = views.filter_query(where, select, params, self._dumps)
        is_first = True
        async for document in views.pages(
                self._transport, f"/v1/views/{name(view)}", page=page, fresh=fresh, row_filter=row_filter):
            # Each page of a filter can report other rows.
            if is_first or row_filter and "warnings" in document:
                self._stale_views.report_upstream(view, document.get("warnings", []), fresh=fresh)
            is_first = False
            self._stale_views.report(view, document.get("view_state"))
            for item in document["items"]:
                yield views.Row(item["key"], item["value"])

    def follow_view(
        self, view: str, *, cursor: str | None = None, page: int = 1000, where: str | None = None,
        select: str | None = None, params: Mapping[str, Any] | None = None,
    ) -> AsyncIterator[views.ViewEvent]:
        """Yields the current rows and then every change, with no gap. See `ViewEvent`.

        With the `cursor` of an earlier event, it yields only the changes since then, or a new snapshot if they are no
        longer stored. After `ready`, it keeps retrying while servers are unreachable.

        `where`, `select` and `params` are as in `rows`, and a row that stops matching is removed. The `cursor` must
        then be that of the last event that your copy includes, and a new snapshot follows if the rows have changed.
        """
        check_text("cursor", cursor)
        check_integer("page", page, 1, 1000)
        path, row_filter = f"/v1/views/{name(view)}", views.filter_query(where, select, params, self._dumps)
        if row_filter:
            return views.follow_filtered(self._transport, view, path, cursor, row_filter)
        return views.follow(self._transport, view, path, cursor, page)

    # Streams

    async def create_stream(self, stream: str, **settings: Any) -> dict[str, Any]:
        """Creates a stream. Also succeeds if the stream already exists with the same settings.

        `settings` are the fields of the HTTP API, such as `shards=4`, `table=True` or `retention={"age": "90d"}`.
        """
        return await self._put("streams", stream, settings)

    async def get_stream(self, stream: str) -> dict[str, Any]:
        return await self.call("GET", f"/v1/streams/{name(stream)}")

    async def close_stream(self, stream: str) -> dict[str, Any]:
        """Closes a stream permanently. Later appends raise `StreamClosed`, and readers end after the last record."""
        return await self.call("POST", f"/v1/streams/{name(stream)}:close")

    async def delete_stream(self, stream: str, *, force: bool = False) -> None:
        """Deletes a stream and its records. Pass `force=True` if subscriptions or connectors still use it."""
        await self._delete(f"/v1/streams/{name(stream)}{'?force=true' if force else ''}")

    async def get_tier(self, stream: str) -> dict[str, Any]:
        """Shows which records are in object storage. A stream opts in with the setting `tier={"local": "1d"}`."""
        return await self.call("GET", f"/v1/streams/{name(stream)}/tier")

    async def erase_key(
        self, stream: str, key: str | bytes, *, dry_run: bool = False, cascade: bool = True
    ) -> dict[str, Any]:
        """Permanently erases the existing records with this key. A dry run only counts them.

        Unless `cascade` is false, the key is also erased from the resources that it has reached, which `plan` lists.
        `copies` in the result lists the places that may still hold the data. Pass `result["erasure"]["id"]` to
        `get_erasure` to see when the bytes are removed.
        """
        if not isinstance(key, (str, bytes)):
            raise TypeError(f"key must be a str or bytes, not {type(key).__name__}")
        body: dict[str, Any] = {"key": key} if isinstance(key, str) else {"key_base64": base64.b64encode(key).decode()}
        body["cascade"] = cascade
        return await self.call("POST", f"/v1/streams/{name(stream)}:erase{'?dry_run=true' if dry_run else ''}", body)

    async def get_erasure(self, stream: str, erasure: str) -> dict[str, Any]:
        """Returns an erasure. Once the bytes are removed, its `state` is "done", or "incomplete" if `copies` remain."""
        return await self.call("GET", f"/v1/streams/{name(stream)}/erasures/{name(erasure)}")

    def list_streams(self, prefix: str = "") -> AsyncIterator[dict[str, Any]]:
        """Lists the streams whose names start with `prefix`: `async for stream in client.list_streams()`."""
        return self._list("streams", {"prefix": prefix} if prefix else {})

    def list_stream_resources(self, stream: str) -> AsyncIterator[dict[str, Any]]:
        """Lists the queries, views, connectors, inboxes and subscriptions that read or write a stream."""
        return self._list(f"streams/{name(stream)}/resources", {})

    # Access

    async def create_token(self, token: str, scopes: Sequence[str], **settings: Any) -> dict[str, Any]:
        """Creates a token. Store the `secret` field of the result, because the server returns it only once."""
        if isinstance(scopes, str):
            raise TypeError(f"scopes must be a list, such as [{scopes!r}]")
        return await self.call("PUT", f"/v1/tokens/{name(token)}", {"scopes": list(scopes), **settings}, once=True)

    async def delete_token(self, token: str) -> None:
        """Revokes a token."""
        await self._delete(f"/v1/tokens/{name(token)}")

    def list_token_resources(self, token: str) -> AsyncIterator[dict[str, Any]]:
        """Lists the resources that a token created, even after the token has been revoked."""
        return self._list(f"tokens/{name(token)}/resources", {})

    async def create_ticket(
        self, stream: str, *, ttl: str = "60s", where: str | None = None, params: Mapping[str, Any] | None = None
    ) -> str:
        """Returns a single-use URL with which a browser's EventSource can read the stream without a token.

        The EventSource that uses the URL can still reconnect automatically. With `where`, a SQL condition, it can read
        only the records that match. `params` has the values for `:name` in the condition.
        """
        return await self._create_ticket(f"/v1/streams/{name(stream)}/records", ttl, where, params)

    async def create_ticket_for_view(
        self, view: str, *, ttl: str = "60s", where: str | None = None, params: Mapping[str, Any] | None = None
    ) -> str:
        """Like `create_ticket`, for the rows of a view or table. With `where`, the holder sees only matching rows."""
        return await self._create_ticket(f"/v1/views/{name(view)}/rows", ttl, where, params)

    async def _create_ticket(self, path: str, ttl: str, where: str | None, params: Mapping[str, Any] | None) -> str:
        check_text("where", where)
        fields: dict[str, Any] = {"path": path, "ttl": ttl}
        if where is not None:
            fields["where"] = where
        if params is not None:
            fields["params"] = dict(params)
        made = await self.call("POST", "/v1/tickets", fields)
        return self._transport.urls[0] + str(made["url"])

    async def create_ticket_for_many(
        self, streams: Sequence[str] | None = None, *, prefix: str | None = None, ttl: str = "60s"
    ) -> str:
        """Like `create_ticket`, for a list of streams or a prefix."""
        path = "/v1/records?" + urllib.parse.urlencode(multistream.selection(streams, prefix))
        return await self._create_ticket(path, ttl, None, None)

    # Connectors, the cluster and everything else

    async def create_connector(self, connector: str, **settings: Any) -> dict[str, Any]:
        """Creates a connector from `settings` such as `type="source-api"`, `config={…}` and `schedule="every 5m"`."""
        return await self._put("connectors", connector, settings)

    async def get_connector(self, connector: str) -> dict[str, Any]:
        return await self.call("GET", f"/v1/connectors/{name(connector)}")

    async def delete_connector(self, connector: str, *, force: bool = False) -> None:
        """Fails with the code `force_required` if a source cannot drop its replication slot, unless `force=True`."""
        await self._delete(f"/v1/connectors/{name(connector)}{'?force=true' if force else ''}")

    async def get_cluster(self) -> dict[str, Any]:
        """Returns the state of the cluster, as seen by the node that handles the request."""
        return await self.call("GET", "/v1/cluster")

    async def call(
        self, method: str, path: str, document: Mapping[str, Any] | None = None, *, once: bool = False
    ) -> dict[str, Any]:
        """Sends any request from openapi.yaml: `call("POST", "/v1/connectors/x:reset")`.

        Retries and exceptions are the same as for the other methods. Pass `once=True` for a request that is not
        idempotent. The client then does not retry it if the outcome of an attempt is unknown.
        """
        body = json.dumps(document).encode() if document is not None else None
        response = await self._transport.call(
            method, path, body=body, headers={"Content-Type": "application/json"} if body else None,
            is_repeatable=not once)
        found = self._transport.loads(response.body) if response.body else {}
        return found if isinstance(found, dict) else {"items": found}

    async def _put(self, kind: str, one: str, settings: Mapping[str, Any]) -> dict[str, Any]:
        return await self.call("PUT", f"/v1/{kind}/{name(one)}", settings)

    async def _delete(self, path: str) -> None:
        try:
            await self._transport.call("DELETE", path)
        except NotFound as problem:
            # An earlier attempt may have succeeded although its response was lost.
            if problem.applied != "maybe":
                raise

    async def _list(self, kind: str, query: Mapping[str, str]) -> AsyncIterator[dict[str, Any]]:
        page = dict(query)
        while True:
            found = await self.call("GET", f"/v1/{kind}?{urllib.parse.urlencode(page)}")
            for one in found["items"]:
                yield one
            if not found.get("next_page_token"):
                return
            page["page_token"] = found["next_page_token"]


def name(text: str) -> str:
    """Percent-encodes a resource name for use in a URL path."""
    if not isinstance(text, (str, bytes)):
        raise TypeError(f"a resource name must be a str, not {type(text).__name__}")
    if not text:
        raise ValueError("a resource name must not be empty")
    return urllib.parse.quote(text, safe="")
