"""A reader that fetches a stream page by page and can resume after any record."""

from __future__ import annotations

import logging
import math
import numbers
import urllib.parse
from typing import TYPE_CHECKING, Any, Callable, NamedTuple

from . import errors
from .arguments import check_function, check_integer, check_text
from .decoding import decode_page
from .records import Record

if TYPE_CHECKING:
    from .transport import Transport

logger = logging.getLogger("millrace")

WARNINGS_REMEMBERED = 1000
WAIT = 20
"""The duration of a long poll, in seconds."""


class SkippedRecord(NamedTuple):
    """A record that a reader did not return, because `where` or `select` raised an error for it."""

    shard: int
    offset: int
    message: str


class Reader:
    """An iterator over records, which are ordered within each shard: `async for record in reader`.

    `cursor` is the position after the last record returned. Store it together with your results, and resume with
    `read(stream, cursor=…)` and the same filter, in the same process or another one.
    """

    def __init__(
        self, transport: Transport, stream: str, *, from_: str | int, cursor: str | None, shard: int | None,
        key: str | None, follow: bool, skip_gaps: bool, page: int, where: str | None = None, select: str | None = None,
        on_skipped: Callable[[SkippedRecord], object] | None = None, on_warning: Callable[[str], object] | None = None,
    ) -> None:
        check_text("cursor", cursor)
        filters = {"key": key, "where": where, "select": select}
        for name, text in filters.items():
            check_text(name, text)
        for name, callback in (("on_skipped", on_skipped), ("on_warning", on_warning)):
            if callback is not None:
                check_function(name, callback, 1)
        check_integer("page", page, 1)
        if shard is not None and not (isinstance(shard, str) and shard.isdecimal()):
            check_integer("shard", shard)
        if cursor is None and not isinstance(from_, (str, numbers.Integral)):
            raise TypeError(f"from_ must be a str such as 'earliest' or an int, not {type(from_).__name__}")
        self._transport, self._stream = transport, stream
        self._on_skipped, self._on_warning = on_skipped, on_warning
        self._warned: set[str] = set()
        part = f"/shards/{shard}" if shard is not None else ""
        self._path = f"/v1/streams/{urllib.parse.quote(stream, safe='')}{part}/records"
        self._query: dict[str, Any] = {"limit": page}
        self._query.update((name, text) for name, text in filters.items() if text is not None)
        self._from: str | None = str(from_)
        self._place: str | None = None
        """The cursor at the start of the current page."""
        self._given: dict[int, int] = {}
        """By shard, the offset after the last record of this page that this reader or an earlier one returned."""
        if cursor is not None:
            self._from = None
            self._place, _, given = cursor.partition("+")
            try:
                pairs = (pair.split(".") for pair in given.split("_") if pair)
                self._given = {int(shard): int(offset) for shard, offset in pairs}
            except ValueError:
                raise ValueError("the cursor is malformed; pass the value of `reader.cursor` unchanged") from None
        self._follow, self._skip_gaps = follow, skip_gaps
        self._page: list[dict[str, Any]] = []
        self._index = 0
        self._after: str | None = None
        """The cursor after the current page."""
        self._is_up_to_date = self._is_closed = False
        self.on_gap: Callable[[errors.Trimmed], None] | None = None
        """An optional callback that is called for each gap that `skip_gaps` skips."""

    @property
    def cursor(self) -> str | None:
        """The position from which to resume, or None if nothing has been read yet."""
        is_over = self._after is not None and self._index == len(self._page)
        place = self._after if is_over else self._place
        # Within a page, the cursor combines the start of the page with the offsets already returned.
        given = "_".join(f"{shard}.{offset}" for shard, offset in sorted(self._given.items()))
        return f"{place}+{given}" if place is not None and given else place

    @property
    def is_up_to_date(self) -> bool:
        """Whether the reader has returned every record that existed at the time of the last response."""
        return self._is_up_to_date and self._index == len(self._page)

    @property
    def is_closed(self) -> bool:
        """Whether the stream is closed and the reader has returned its last record."""
        return self._is_closed and self._index == len(self._page)

    def __aiter__(self) -> Reader:
        return self

    async def __anext__(self) -> Record:
        while True:
            record = self.take()
            if record is not None:
                return record
            if self.is_over:
                raise StopAsyncIteration
            await self.turn()

    @property
    def is_over(self) -> bool:
        return self._after is not None and self._is_up_to_date and (self._is_closed or not self._follow)

    def take(self) -> Record | None:
        """Returns the next record of the current page without waiting, or None."""
        while self._index < len(self._page):
            record = Record(self._page[self._index])
            self._index += 1
            is_new = record.offset >= self._given.get(record.shard, 0)
            if is_new:
                self._given[record.shard] = record.offset + 1
            if self._index == len(self._page):
                self._end_page()
            if is_new:
                return record
        return None

    def _end_page(self) -> None:
        """Keeps skipping the records beyond this page that an earlier reader has returned."""
        last = {one["shard"]: int(one["offset"]) for one in self._page}
        self._given = {
            shard: offset for shard, offset in self._given.items()
            if not self._is_up_to_date and offset > last.get(shard, -1) + 1}

    async def turn(self) -> None:
        """Fetches the next page. If the call is cancelled, the reader's position does not change."""
        place = self._after if self._after is not None else self._place
        current_page = self._page
        # The first response has at most one record, so that a cursor exists after every record.
        begin = {"cursor": place} if place is not None else {"from": self._from, "limit": 1}
        query = {**self._query, **begin}
        waits = self._follow and place is not None
        if waits:
            query["wait"] = f"{WAIT}s"
        try:
            response = await self._transport.call(
                "GET", f"{self._path}?{urllib.parse.urlencode(query)}", wait=WAIT if waits else 0,
                # A reader that follows a stream keeps retrying during outages.
                retry_for=math.inf if self._follow else None, is_background=self._follow)
        except errors.Trimmed as gap:
            if not self._skip_gaps or "cursor" not in gap.document:
                raise
            if self.on_gap is not None:
                self.on_gap(gap)
            self._place, self._after = gap.document["cursor"], None
            return
        if self._page is not current_page:
            return  # Another task fetched the same page first.
        page = decode_page(response.body, self._transport.loads, "records")
        self._report(page)
        self._place, self._page, self._index = place, page["records"], 0
        self._after, self._is_up_to_date = page["cursor"], page["up_to_date"]
        self._is_closed = page.get("closed", False)
        if not self._page:
            self._end_page()

    def _report(self, page: dict[str, Any]) -> None:
        """Reports a page's warnings and skipped records before the position moves, so that a crash cannot hide them."""
        for warning in page.get("warnings", ()):
            if warning in self._warned:
                continue
            if self._on_warning is not None:
                self._on_warning(warning)
            else:
                logger.warning("%s: %s", self._stream, warning)
            if len(self._warned) == WARNINGS_REMEMBERED:
                self._warned.clear()
            self._warned.add(warning)
        skipped = [
            SkippedRecord(one["shard"], int(one["offset"]), one["message"]) for one in page.get("skipped", ())
            if int(one["offset"]) >= self._given.get(one["shard"], 0)]
        if self._on_skipped is not None:
            for record in skipped:
                self._on_skipped(record)
        elif skipped:
            logger.warning(
                "%s: skipped %d record(s) because the filter raised an error, first in shard %d at offset %d: %s",
                self._stream, len(skipped), *skipped[0])
