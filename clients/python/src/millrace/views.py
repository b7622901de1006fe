"""Follows a view or table: its current rows, and then its changes."""

from __future__ import annotations

import asyncio
import logging
import math
import random
import urllib.parse
from typing import TYPE_CHECKING, Any, NamedTuple

import aiohttp

from .arguments import check_text
from .errors import NotFound, Trimmed, problem
from .reader import Reader
from .records import _json

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping

    from .records import Dumps, Record
    from .transport import Transport

logger = logging.getLogger("millrace")

SILENCE_SECONDS_MAX = 60
"""A live response has a heartbeat every 15 seconds by default."""


class Row(NamedTuple):
    """A row of a view. `value` has one entry for each result column."""

    key: str
    value: dict[str, Any]


class ViewEvent(NamedTuple):
    """One step in keeping a copy of a view.

    `kind` is one of:

    - `snapshot`: all rows follow. Clear the copy.
    - `row`: store `value` under `key`, or remove the key if `value` is None.
    - `ready`: the copy now equals the view, and each further `row` is a new change.

    `cursor` is the position from which to resume after this event. It is None while the copy is incomplete.
    """

    kind: str
    key: str = ""
    value: dict[str, Any] | None = None
    cursor: str | None = None

    def apply(self, rows: dict[str, Any]) -> None:
        """Updates a copy of the view that maps keys to values."""
        if self.kind == "snapshot":
            rows.clear()
        elif self.kind == "row" and self.value is None:
            rows.pop(self.key, None)
        elif self.kind == "row":
            rows[self.key] = self.value


class StaleViews:
    """Logs a warning when a view is found not to be running, once for each change of its state."""

    def __init__(self) -> None:
        self._states: dict[str, str] = {}
        self._upstream_warnings: dict[tuple[str, bool], list[str]] = {}

    def report(self, view: str, state: str | None) -> None:
        """`state` is None if the view is running."""
        if state is None:
            self._states.pop(view, None)
        elif self._states.get(view) != state:
            self._states[view] = state
            logger.warning("the view %s has the state %s, so its rows may be stale", view, state)

    def report_upstream(self, view: str, warnings: list[str], *, fresh: bool | None) -> None:
        """Logs the warnings of a read, unless the previous one had the same. Fresh reads can have additional ones."""
        kind = (view, fresh is not False)
        if self._upstream_warnings.pop(kind, []) != warnings:
            for warning in warnings:
                logger.warning("%s", warning)
        if warnings:
            self._upstream_warnings[kind] = warnings


def filter_query(
    where: str | None, select: str | None, params: Mapping[str, Any] | None, dumps: Dumps | None
) -> dict[str, str]:
    """Returns the query parameters of a filter on rows."""
    check_text("where", where)
    check_text("select", select)
    encoded = None if params is None else _json(dict(params), dumps).decode()
    return {
        name: text for name, text in [("where", where), ("select", select), ("params", encoded)] if text is not None}


async def pages(
    transport: Transport, path: str, *, page: int, fresh: bool | None, row_filter: Mapping[str, str] | None = None
) -> AsyncIterator[dict[str, Any]]:
    common: dict[str, Any] = {"page_size": page, **(row_filter or {})}
    query = common if fresh is None else {**common, "fresh": "true" if fresh else "false"}
    while True:
        response = await transport.call("GET", f"{path}/rows?{urllib.parse.urlencode(query)}")
        document = transport.loads(response.body)
        yield document
        if not document["next_page_token"]:
            return
        query = {**common, "page_token": document["next_page_token"]}


async def is_table(transport: Transport, name: str) -> bool:
    try:
        response = await transport.call("GET", f"/v1/streams/{urllib.parse.quote(name, safe='')}")
    except NotFound:
        return False
    return bool(transport.loads(response.body).get("table"))


def change(record: Record, cursor: str | None, *, in_table: bool) -> ViewEvent | None:
    """A table ignores records that have no key or are not JSON, and a record with a delete marker removes its row."""
    value = record.value
    if in_table and (record.key is None or isinstance(value, bytes)):
        return None
    if in_table and isinstance(value, dict) and value.get("_ab_cdc_deleted_at") is not None:
        value = None
    return ViewEvent("row", str(record.key), value, cursor)


async def follow(transport: Transport, view: str, path: str, cursor: str | None, page: int) -> AsyncIterator[ViewEvent]:
    """Pages are read at different moments. Replaying the changes since the first page makes the copy consistent."""

    def changes(start: str | None, *, is_live: bool) -> Reader:
        return Reader(
            transport, view, from_="tail", cursor=start, shard=None, key=None, follow=is_live, skip_gaps=False,
            page=page)

    in_table = await is_table(transport, view)
    while True:
        if cursor is None:
            async for document in pages(transport, path, page=page, fresh=False):
                if cursor is None:
                    cursor = document["cursor"]
                    StaleViews().report(view, document.get("view_state"))
                    StaleViews().report_upstream(view, document.get("warnings", []), fresh=False)
                    yield ViewEvent("snapshot")
                for item in document["items"]:
                    yield ViewEvent("row", item["key"], item["value"])
        try:
            reader = changes(cursor, is_live=False)
            async for record in reader:
                event = change(record, None, in_table=in_table)
                if event:
                    yield event
            yield ViewEvent("ready", cursor=reader.cursor)
            reader = changes(reader.cursor, is_live=True)
            async for record in reader:
                event = change(record, reader.cursor, in_table=in_table)
                if event:
                    yield event
        except Trimmed:
            cursor = None


async def lines(transport: Transport, path: str, retry_for: float | None) -> AsyncIterator[dict[str, Any]]:
    """Yields the complete lines of a live response, and `{"end": {}}` if it ends without breaking."""
    response = await transport.call("GET", path, timeout=SILENCE_SECONDS_MAX, retry_for=retry_for, is_streamed=True)
    assert response.stream is not None
    rest = bytearray()
    try:
        while True:
            try:
                data = await response.stream.content.readany()
            except (OSError, aiohttp.ClientError, asyncio.TimeoutError):
                return
            if not data:
                yield {"end": {}}
                return
            rest += data
            if b"\n" in data:
                *complete, rest = rest.split(b"\n")
                for line in filter(None, complete):
                    yield transport.loads(bytes(line))
    finally:
        response.stream.close()


async def follow_filtered(
    transport: Transport, view: str, path: str, cursor: str | None, row_filter: Mapping[str, str]
) -> AsyncIterator[ViewEvent]:
    """Only the server knows which changes remove a row from a filtered copy, so this uses its live response."""
    stale, retry_for = StaleViews(), None
    while True:
        query = urllib.parse.urlencode({**row_filter, "live": "ndjson", **({"cursor": cursor} if cursor else {})})
        async for line in lines(transport, f"{path}/rows?{query}", retry_for):
            if "key" in line:
                cursor = line.get("cursor")
                yield ViewEvent("row", line["key"], line["value"], cursor)
            elif "snapshot" in line:
                cursor = None
                yield ViewEvent("snapshot")
            elif "ready" in line:
                cursor, retry_for = line["ready"]["cursor"], math.inf
                yield ViewEvent("ready", cursor=cursor)
            elif "status" in line:
                state = line["status"]["state"]
                stale.report(view, None if state == "running" else state)
                stale.report_upstream(view, line["status"].get("warnings", []), fresh=False)
            elif "warning" in line:
                logger.warning("%s", line["warning"]["message"])
            elif "end" in line:  # The table's stream is closed.
                return
            # After 401, the next request may get a new token.
            elif "problem" in line and not line["problem"]["retryable"] and line["problem"]["status"] != 401:
                raise problem(line["problem"])
        await asyncio.sleep(random.uniform(0.5, 1.5))
