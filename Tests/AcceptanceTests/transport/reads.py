"""Builds reads in every format and checks their responses against the model."""

import struct
from collections.abc import Callable
from dataclasses import dataclass

from support import readings

from .messages import NDJSON, Request, Response
from .model import StreamModel, assert_same_values

Record = tuple[int | None, int | None, bytes]
"""Shard, offset and value. The raw framings carry only the value."""


def _records(seen: list[readings.Seen]) -> list[Record]:
    return [(record.shard, record.offset, record.value) for record in seen]


def _decode_page(body: bytes) -> list[Record]:
    return _records(readings.page(body.decode())["records"])


def _split_lines(body: bytes) -> list[bytes]:
    *lines, remainder = body.split(b"\n")
    assert not remainder, f"the body ends inside a line, after {len(lines)} lines"
    return lines


def _decode_ndjson(body: bytes) -> list[Record]:
    # Empty lines are heartbeats.
    return _records([readings.whole(readings.record, line.decode()) for line in _split_lines(body) if line])


def _decode_events(body: bytes) -> list[Record]:
    events = readings.events_of(body.decode())
    assert events[-1][0] == "end", f"the last event is {events[-1][0]}: {events[-1][1][:300]}"
    return _records([readings.whole(readings.record, data) for name, data, _ in events if name == "record"])


def _decode_newline_framing(body: bytes) -> list[Record]:
    return [(None, None, line) for line in _split_lines(body)]


def _decode_length_framing(body: bytes) -> list[Record]:
    records: list[Record] = []
    position = 0
    while position < len(body):
        end = position + 4 + struct.unpack_from(">I", body, position)[0]
        assert end <= len(body), f"the body ends inside a value, after {len(records)} values"
        records.append((None, None, body[position + 4:end]))
        position = end
    return records


@dataclass(frozen=True)
class Format:
    accept: str
    query: str
    """Bounds the read. A `limit` makes a response that is not live a page; `until` makes it streamed."""
    decode: Callable[[bytes], list[Record]]


_PAGE = "limit={count}&max_bytes=16777216"
_NEWLINE, _LENGTH = (f"application/octet-stream;framing={framing}" for framing in ("newline", "length"))
FORMATS = {
    "page": Format("application/json", _PAGE, _decode_page),
    "ndjson-page": Format(NDJSON, _PAGE, _decode_ndjson),
    "ndjson": Format(NDJSON, "until={end}", _decode_ndjson),
    "newline-page": Format(_NEWLINE, _PAGE, _decode_newline_framing),
    "newline": Format(_NEWLINE, "until={end}", _decode_newline_framing),
    "length-page": Format(_LENGTH, _PAGE, _decode_length_framing),
    "length": Format(_LENGTH, "until={end}", _decode_length_framing),
    "live-ndjson": Format(NDJSON, "live=ndjson&until={end}", _decode_ndjson),
    "live-sse": Format("text/event-stream", "until={end}", _decode_events),
}
LIVE_FORMATS = [name for name in FORMATS if name.startswith("live")]
BOUNDED_FORMATS = [name for name in FORMATS if name not in LIVE_FORMATS]


class Read:
    """A read of the offsets `start` to `end` (exclusive) of one shard. By default it ends at the current tail."""

    def __init__(self, model: StreamModel, shard: int, format_name: str, start: int = 0, end: int | None = None):
        self._model, self._shard, self._format = model, shard, FORMATS[format_name]
        self._start, self._end = start, len(model.shards[shard]) if end is None else end
        query = self._format.query.format(count=self._end - start, end=self._end)
        self.request = Request("GET", f"{model.path(shard)}?from={start}&{query}", {"accept": self._format.accept})

    def check(self, response: Response) -> None:
        assert response.status == 200, (self.request, response)
        records = self._format.decode(bytes(response.body))
        expected = self._model.shards[self._shard][self._start:self._end]
        assert_same_values([value for _, _, value in records], expected, self.request)
        for expected_offset, (shard, offset, _) in enumerate(records, self._start):
            assert (shard, offset) in ((None, None), (self._shard, expected_offset)), self.request


class MergedRead:
    """A streamed read of all shards. No write may run concurrently."""

    def __init__(self, model: StreamModel) -> None:
        self._model = model
        self.request = Request("GET", model.path(), {"accept": NDJSON})

    def check(self, response: Response) -> None:
        check_all_records(self._model, _decode_ndjson(bytes(response.expect(200).body)), self.request)


def check_all_records(model: StreamModel, records: list[Record], context: object) -> None:
    """Checks that `records` holds every shard completely and in order. Shards may be interleaved."""
    for index, expected in enumerate(model.shards):
        own = [(offset, value) for shard, offset, value in records if shard == index]
        assert_same_values([value for _, value in own], expected, f"{context}, shard {index}")
        assert [offset for offset, _ in own] == list(range(len(expected))), context
