"""Follows a view: its current rows, and then its changes."""

from __future__ import annotations

import logging
import urllib.parse
from typing import TYPE_CHECKING, Any, NamedTuple

from .errors import Trimmed
from .reader import Reader

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from .transport import Transport

logger = logging.getLogger("millrace")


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
        self._upstream_warnings: dict[str, list[str]] = {}

    def report(self, view: str, state: str | None) -> None:
        """`state` is None if the view is running."""
        if state is None:
            self._states.pop(view, None)
        elif self._states.get(view) != state:
            self._states[view] = state
            logger.warning("the view %s has the state %s, so its rows may be stale", view, state)

    def report_upstream(self, view: str, warnings: list[str]) -> None:
        """Logs the warnings of a fresh read, unless the previous fresh read had the same ones."""
        if self._upstream_warnings.pop(view, []) != warnings:
            for warning in warnings:
                logger.warning("%s", warning)
        if warnings:
            self._upstream_warnings[view] = warnings


async def pages(transport: Transport, path: str, *, page: int, fresh: bool) -> AsyncIterator[dict[str, Any]]:
    query: dict[str, Any] = {"page_size": page, **({"fresh": "true"} if fresh else {})}
    while True:
        response = await transport.call("GET", f"{path}/rows?{urllib.parse.urlencode(query)}")
        document = transport.loads(response.body)
        yield document
        if not document["next_page_token"]:
            return
        query = {"page_size": page, "page_token": document["next_page_token"]}


async def follow(transport: Transport, view: str, path: str, cursor: str | None, page: int) -> AsyncIterator[ViewEvent]:
    """Pages are read at different moments. Replaying the changes since the first page makes the copy consistent."""

    def changes(start: str | None, *, is_live: bool) -> Reader:
        return Reader(
            transport, view, from_="tail", cursor=start, shard=None, key=None, follow=is_live, skip_gaps=False,
            page=page)

    while True:
        if cursor is None:
            async for document in pages(transport, path, page=page, fresh=False):
                if cursor is None:
                    cursor = document["cursor"]
                    StaleViews().report(view, document.get("view_state"))
                    yield ViewEvent("snapshot")
                for item in document["items"]:
                    yield ViewEvent("row", item["key"], item["value"])
        try:
            reader = changes(cursor, is_live=False)
            async for record in reader:
                yield ViewEvent("row", str(record.key), record.value)
            yield ViewEvent("ready", cursor=reader.cursor)
            reader = changes(reader.cursor, is_live=True)
            async for record in reader:
                yield ViewEvent("row", str(record.key), record.value, reader.cursor)
        except Trimmed:
            cursor = None
