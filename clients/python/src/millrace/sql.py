"""Runs SQL statements and decodes their results."""

from __future__ import annotations

import asyncio
import collections
import collections.abc
import contextlib
import decimal
import json
import logging
import math
import os
import weakref
from typing import TYPE_CHECKING, Any, NamedTuple

import aiohttp

from . import errors
from .arguments import check_number
from .records import _json
from .transport import reason

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from types import TracebackType
    from typing import Union

    from .records import Dumps, Loads
    from .transport import Response, Transport

    Parameters = Union[Mapping[str, Any], Sequence[Any]]

logger = logging.getLogger("millrace")

EVENT_BYTES_MAX = 256 << 20


class SQLResult(NamedTuple):
    """The complete result of a statement."""

    columns: list[str]
    rows: list[list[Any]]
    """Each row has one value for each column. A number that is too large for a float is a `Decimal`."""
    warnings: list[str]
    """Likely mistakes, such as a field that occurs in no record."""
    scanned_records: int
    scanned_bytes: int

    def dicts(self) -> list[dict[str, Any]]:
        """Returns the rows as dictionaries, keyed by column name."""
        return [dict(zip(self.columns, row)) for row in self.rows]


class Statement:
    """A statement and its parameters, checked and encoded."""

    def __init__(
        self, transport: Transport, text: str, params: Parameters | None, timeout: float, dumps: Dumps | None,
        fresh: bool | None,
    ) -> None:
        if not isinstance(text, str):
            raise TypeError(f"statement must be a str, not {type(text).__name__}")
        check_number("timeout", timeout, 1, 86_400)
        document: dict[str, Any] = {"sql": text}
        if isinstance(params, collections.abc.Mapping):
            document["params"] = dict(params)
        elif isinstance(params, collections.abc.Sequence) and not isinstance(params, (str, bytes, bytearray)):
            document["params"] = list(params)
        elif params is not None:
            raise TypeError(f"params must be a dict (for :name) or a list (for ?), not {type(params).__name__}")
        self._transport, self._body, self._timeout = transport, _json(document, dumps), timeout
        self._options = "" if fresh is None else f"&fresh={'true' if fresh else 'false'}"

    async def send(self, *, is_streamed: bool) -> Response:
        return await self._transport.call(
            "POST", f"/v1/sql?format={'events' if is_streamed else 'json'}{self._options}", body=self._body,
            headers={"Content-Type": "application/json"}, timeout=self._timeout, is_streamed=is_streamed)

    async def result(self) -> SQLResult:
        document = _decode((await self.send(is_streamed=False)).body, self._transport.loads)
        scanned = document["scanned"]
        return SQLResult(
            document["columns"], document["rows"], document["warnings"], int(scanned["records"]), int(scanned["bytes"]))


class SQLRows:
    """An iterator over the rows of a statement, created by `AsyncClient.stream_sql`.

    The iteration ends normally only after the last row of a complete result. The statement starts with the `async with`
    block or the iteration, and is cancelled when the block ends or the iterator is closed or garbage-collected.
    """

    def __init__(self, statement: Statement, loads: Loads) -> None:
        self.columns: list[str] | None = None
        """The column names, which are set inside the `with` block and before the first row."""
        self.warnings: list[str] = []
        """Likely mistakes, which are set and logged after the last row."""
        self._statement, self._loads = statement, loads
        self._response: aiohttp.ClientResponse | None = None
        self._input = bytearray()
        self._searched = 0
        """The length of the prefix of `_input` that contains no end of an event."""
        self._rows: collections.deque[list[Any]] = collections.deque()
        self._received = 0
        self._is_complete = False
        self._failure: errors.MillraceError | None = None
        self._is_receiving = False

    async def __aenter__(self) -> SQLRows:
        try:
            while self.columns is None and not self._is_complete:
                await self._receive()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def __aiter__(self) -> SQLRows:
        return self

    async def __anext__(self) -> list[Any]:
        if not await self._fill():
            raise StopAsyncIteration
        return self._rows.popleft()

    async def close(self) -> None:
        """Cancels the statement if it is still running."""
        if not self._is_complete:
            self._fail(errors.Closed("the result was closed before its last row"))

    async def _fill(self) -> bool:
        """Waits until a row is buffered. Returns False at the end of the result."""
        while not self._rows and not self._is_complete:
            await self._receive()
        return bool(self._rows)

    async def _receive(self) -> None:
        """Handles the next event. If the call is cancelled, no row is lost."""
        if self._failure is not None:
            raise self._failure
        if self._is_receiving:
            raise RuntimeError("another task is already waiting for the rows of this statement")
        self._is_receiving = True
        try:
            self._handle(await self._next_event())
        except errors.MillraceError as error:
            self._fail(error)
            raise
        finally:
            self._is_receiving = False

    async def _next_event(self) -> bytes:
        if self._response is None:
            self._response = (await self._statement.send(is_streamed=True)).stream
            assert self._response is not None
            weakref.finalize(self, _abandon, self._response, asyncio.get_running_loop(), os.getpid()).atexit = False
        while True:
            end = self._input.find(b"\n\n", self._searched)
            if end >= 0:
                event, self._searched = bytes(self._input[:end]), 0
                del self._input[:end + 2]
                return event
            self._searched = max(0, len(self._input) - 1)
            if len(self._input) > EVENT_BYTES_MAX:
                raise self._incomplete(f"a row is larger than {EVENT_BYTES_MAX >> 20} MiB")
            try:
                data = await self._response.content.readany()
            except (OSError, aiohttp.ClientError, asyncio.TimeoutError) as error:
                raise self._incomplete(reason(error)) from error
            if not data:
                raise self._incomplete("the response ended early")
            self._input += data

    def _handle(self, event: bytes) -> None:
        name, _, data = event.partition(b"\ndata: ")
        if name == b"event: columns":
            self.columns = _decode(data, json.loads)
        elif name == b"event: rows":
            rows = _decode(data, self._loads)
            self._rows.extend(rows)
            self._received += len(rows)
        elif name == b"event: problem":
            raise errors.problem(_decode(data, json.loads))
        elif name == b"event: end":
            summary = _decode(data, json.loads)
            if summary["row_count"] != self._received:
                raise self._incomplete(f"the server sent {summary['row_count']:,} rows")
            self.warnings, self._is_complete = summary["warnings"], True
            for warning in self.warnings:
                logger.warning("SQL: %s", warning)
            assert self._response is not None
            self._response.release()

    def _incomplete(self, cause: str) -> errors.IncompleteResult:
        return errors.IncompleteResult(
            f"the result is incomplete after {self._received:,} rows: {cause}. Run the statement again.")

    def _fail(self, error: errors.MillraceError) -> None:
        self._failure = self._failure or error
        if self._response is not None:
            self._response.close()


def _abandon(response: aiohttp.ClientResponse, loop: asyncio.AbstractEventLoop, process: int) -> None:
    """Closes the connection, which cancels the statement. The garbage collector can call this on any thread."""
    if process == os.getpid():
        with contextlib.suppress(RuntimeError):  # The event loop is closed.
            loop.call_soon_threadsafe(response.close)


def _decode(text: bytes, loads: Loads) -> Any:
    try:
        return json.loads(text, parse_float=_number) if loads is json.loads else loads(text)
    except Exception as error:
        raise errors.DecodeError(
            f"cannot decode the result: {error}. The attribute `raw` of this exception contains the JSON text.",
            text) from error


def _number(text: str) -> float | decimal.Decimal:
    number = float(text)
    return decimal.Decimal(text) if math.isinf(number) else number
