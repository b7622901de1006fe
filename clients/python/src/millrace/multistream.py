"""Reads a list of streams, or all streams with a prefix, through one series of requests."""

from __future__ import annotations

import math
import urllib.parse
from typing import TYPE_CHECKING, Any, NamedTuple

from .arguments import check_text
from .decoding import decode_page
from .reader import WAIT
from .records import Record

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping, Sequence

    from .transport import Transport


class StreamEvent(NamedTuple):
    """An event of `tail_many`."""

    kind: str
    """`record`, `stream` (a stream was found), `closed`, `removed`, `gap` or `restored`."""
    stream: str | None
    """None only for a stream under a prefix that was removed. `document["incarnation"]` then identifies it."""
    record: Record | None
    cursor: str
    """Resuming from this cursor misses no later event. It can repeat the events of one response."""
    document: Mapping[str, Any]


def selection(streams: Sequence[str] | None, prefix: str | None) -> dict[str, str]:
    """Returns the query parameter that selects the streams."""
    check_text("prefix", prefix)
    if streams is None and prefix is not None:
        return {"prefix": prefix}
    if streams is None or prefix is not None:
        raise TypeError("pass either a list of streams or a prefix")
    if isinstance(streams, (str, bytes)):
        raise TypeError(f"streams must be a list, such as [{streams!r}]")
    return {"streams": ",".join(streams)}


async def events(
    transport: Transport, selected: Mapping[str, str], from_: str | int, cursor: str | None
) -> AsyncIterator[StreamEvent]:
    while True:
        # The first response has at most one event, so that every event has a cursor to resume from.
        start = {"from": from_, "max_bytes": 1} if cursor is None else {"cursor": cursor, "wait": f"{WAIT}s"}
        response = await transport.call(
            "GET", f"/v1/records?{urllib.parse.urlencode({**selected, **start})}", wait=WAIT, retry_for=math.inf,
            is_background=True)
        page = decode_page(response.body, transport.loads, "events")
        for number, event in enumerate(page["events"], 1):
            resume = page["cursor"] if cursor is None or number == len(page["events"]) else cursor
            record = Record(event) if event["event"] == "record" else None
            yield StreamEvent(event["event"], event["stream"], record, resume, event)
        if page.get("closed"):
            return
        cursor = page["cursor"]
