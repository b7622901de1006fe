"""Every form that a read gives, taken apart so that values stay the bytes that came."""

import base64
import http.client
import json
import random
import re
import struct
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

from support.server import Answer

Ask = Callable[..., Answer]
NAME = re.compile(r'[{,]"([a-z_0-9]+)":')
HEAD = re.compile(r'{"shard":(?P<shard>\d+),"offset":"(?P<offset>\d+)","timestamp":"(?P<timestamp>[^"]+)"')
"""How records begin today; any other order of members is read as well, three times as slowly."""
# Numbers may be longer than Python likes them.
decode = json.JSONDecoder(parse_int=str, parse_float=str).raw_decode


class Seen(NamedTuple):
    """A record as somebody read it; `timestamp` is None where the form gives values alone."""

    shard: int
    offset: int
    value: bytes
    timestamp: str | None = None
    key: str | None = None
    headers: dict[str, str] | None = None
    content_type: str | None = None


# JSON, with the text of each value left as it is. Each of these reads what begins at `at`, and says where it ends.


def members(text: str, at: int, inner: dict[str, Callable]) -> tuple[dict[str, Any], int]:
    """An object with at least one member; `inner` reads those that it names."""
    found = {}
    while text[at] != "}":
        name = NAME.match(text, at)
        if name is None:
            raise json.JSONDecodeError("no member begins here", text, at)
        found[name[1]], at = inner.get(name[1], decode)(text, name.end())
    return found, at + 1


def items(one: Callable) -> Callable:
    """An array of what `one` reads."""
    def read(text: str, at: int) -> tuple[list, int]:
        if text.startswith("[]", at):
            return [], at + 2
        found = []
        while text[at] in "[,":
            item, at = one(text, at + 1)
            found.append(item)
        if text[at] != "]":
            raise json.JSONDecodeError("neither , nor ]", text, at)
        return found, at + 1
    return read


def as_written(text: str, at: int) -> tuple[str, int]:
    end = decode(text, at)[1]
    return text[at:end], end


def record(text: str, at: int) -> tuple[Seen, int]:
    head = HEAD.match(text, at)
    found, end = members(text, head.end() if head else at, {"value": as_written})
    if head:
        found |= head.groupdict()
    value = found["value"].encode() if "value" in found else base64.b64decode(found["value_base64"], validate=True)
    return Seen(
        int(found["shard"]), int(found["offset"]), value, found["timestamp"], found.get("key"),
        found.get("headers", {}), found.get("content_type")), end


def message(text: str, at: int) -> tuple[dict, int]:
    return members(text, at, {"record": record})


def whole(one: Callable, text: str) -> Any:
    """What `one` reads of all the text."""
    try:
        found, end = one(text, 0)
    except IndexError:
        raise json.JSONDecodeError("it ends too early", text, len(text)) from None
    # A JSON answer ends its line.
    if text[end:] not in ("", "\n"):
        raise json.JSONDecodeError("more than one value", text, end)
    return found


def page(text: str) -> dict:
    return whole(lambda text, at: members(text, at, {"records": items(record)}), text)


@dataclass
class Stretch:
    """`count` records of a shard from offset `start` on, or of all shards from their beginning to their tails."""

    stream: str
    shard: int | None
    start: int
    count: int
    cursor: str | None = None
    """Where it begins, as somebody was told earlier."""

    def __str__(self) -> str:
        return f"{self.count} records of {self.path}?{self.place}"

    @property
    def path(self) -> str:
        return f"/v1/streams/{self.stream}{'' if self.shard is None else f'/shards/{self.shard}'}/records"

    @property
    def place(self) -> str:
        if self.cursor:
            return f"cursor={self.cursor}"
        return "from=earliest" if self.shard is None else f"from={self.start}"

    @property
    def bounds(self) -> str:
        """For forms that go on to the tail."""
        return self.place if self.shard is None else f"{self.place}&until={self.start + self.count}"


def portion(left: int, chance: random.Random) -> int:
    """How many to ask for: one, a few, or all that are left."""
    return min(10_000, left, chance.choice([1, 2, left // 3 + 1, left // 3 + 1, left, left]))


def in_portions(where: Stretch, chance: random.Random, ask: Callable[[str], tuple[list[Seen], str]]) -> list[Seen]:
    """Goes from answer to answer by their cursors."""
    seen: list[Seen] = []
    place = where.place
    while len(seen) < where.count:
        bytes_max = chance.choice(["", "", "&max_bytes=1", "&max_bytes=3000"]) if where.count < 50 else ""
        left = where.count - len(seen)
        limit = portion(left, chance)
        found, cursor = ask(f"{where.path}?{place}&limit={limit}{bytes_max}")
        assert 0 < len(found) <= limit, f"{len(found)} records of {limit} at {place}, and {left} left"
        seen += found
        # An offset does as well, of one shard.
        by_offset = where.shard is not None and chance.random() < 0.3
        place = f"from={where.start + len(seen)}" if by_offset else f"cursor={cursor}"
    return seen


def pages(ask: Ask, where: Stretch, chance: random.Random) -> list[Seen]:
    def one(path: str) -> tuple[list[Seen], str]:
        found = page(ask("GET", path).body.decode())
        return found["records"], found["cursor"]
    return in_portions(where, chance, one)


def lines_of(answer: Answer) -> list[Seen]:
    *lines, rest = answer.body.decode().split("\n")
    assert rest == "", f"the last line has no end: {rest[-100:]!r}"
    return [whole(record, line) for line in lines]


def ndjson_pages(ask: Ask, where: Stretch, chance: random.Random) -> list[Seen]:
    def one(path: str) -> tuple[list[Seen], str]:
        answer = ask("GET", path, headers={"Accept": "application/x-ndjson"})
        return lines_of(answer), answer.headers["millrace-cursor"]
    return in_portions(where, chance, one)


def ndjson(ask: Ask, where: Stretch, chance: random.Random) -> list[Seen]:
    return lines_of(ask("GET", f"{where.path}?{where.bounds}", headers={"Accept": "application/x-ndjson"}))


def live_ndjson(ask: Ask, where: Stretch, chance: random.Random) -> list[Seen]:
    if where.count > 10_000:
        return ndjson(ask, where, chance)
    answer = ask("GET", f"{where.path}?{where.place}&live=ndjson&limit={where.count}")
    return [whole(record, line) for line in answer.body.decode().split("\n") if line]


def raw_newline(ask: Ask, where: Stretch, chance: random.Random) -> list[Seen]:
    """Of a shard that holds no opaque bytes."""
    return raw(ask, where, chance, "newline", lambda body: body.removesuffix(b"\n").split(b"\n"))


def raw_length(ask: Ask, where: Stretch, chance: random.Random) -> list[Seen]:
    def values(body: bytes) -> list[bytes]:
        found, at = [], 0
        while at < len(body):
            end = at + 4 + struct.unpack_from(">I", body, at)[0]
            assert end <= len(body), f"a value of {end - at - 4} bytes, of which {len(body) - at - 4} are there"
            found.append(body[at + 4:end])
            at = end
        return found
    return raw(ask, where, chance, "length", values)


def raw(
    ask: Ask, where: Stretch, chance: random.Random, framing: str, values: Callable[[bytes], list[bytes]]
) -> list[Seen]:
    accept = {"Accept": f"application/octet-stream;framing={framing}"}

    def one(path: str) -> tuple[list[Seen], str]:
        answer = ask("GET", path, headers=accept)
        first = where.start + one.count
        found = [Seen(where.shard, first + index, value) for index, value in enumerate(values(answer.body))]
        one.count += len(found)
        return found, answer.headers["millrace-cursor"]

    one.count = 0
    if chance.random() < 0.5:
        return one(f"{where.path}?{where.bounds}")[0]
    return in_portions(where, chance, one)


def events_of(text: str) -> list[tuple[str, str, str]]:
    """Name, data and id of each event."""
    found = []
    for block in text.split("\n\n"):
        fields = dict(line.split(": ", 1) for line in block.split("\n") if line and not line.startswith(":"))
        if "data" in fields:
            found.append((fields.get("event", "message"), fields["data"], fields.get("id", "")))
    return found


def events(ask: Ask, where: Stretch, chance: random.Random) -> list[Seen]:
    """Server-sent events, broken off and taken up again by the last one's id."""
    seen: list[Seen] = []
    headers = {"Accept": "text/event-stream"}
    deadline = time.monotonic() + 60
    while len(seen) < where.count:
        name, one = chance.choice([("record", record), ("message", record), ("batch", items(record))])
        form = {"record": "", "message": "&event=message", "batch": "&batch=true"}[name]
        limit = portion(where.count - len(seen), chance)
        answer = ask("GET", f"{where.path}?{where.place}&limit={limit}{form}", headers=headers)
        came = events_of(answer.body.decode())
        last, data, _ = came.pop()
        # What passes by itself is an event too; whoever hears of it comes back.
        passes = last == "problem" and json.loads(data)["retryable"] and time.monotonic() < deadline
        assert last == "end" or passes, (last, data[:500])
        for kind, data, cursor in came:
            if kind == "open":
                continue
            assert kind == name, (kind, data[:500])
            found = whole(one, data)
            seen += found if name == "batch" else [found]
            headers["Last-Event-ID"] = cursor
    return seen


OF_STREAMS = [pages, ndjson_pages, ndjson, live_ndjson, events]
OF_SHARDS = [*OF_STREAMS, raw_length]
OF_JSON_SHARDS = [*OF_SHARDS, raw_newline, raw_newline]


class Follower:
    """Reads a stream live while others append to it."""

    def __init__(self, server: Any, stream: str, form: str):
        self.seen: list[Seen] = []
        self.fault: Exception | None = None
        self.changed = threading.Condition()
        self.what = f"live {form} of {stream}"
        self.connection = server.connection(timeout=60)
        self.connection.request("GET", f"/v1/streams/{stream}/records?live={form}&from=earliest")
        self.socket = self.connection.sock
        self.response = self.connection.getresponse()
        assert self.response.status == 200, self.response.read()
        self.thread = threading.Thread(target=self.follow, args=(b"data: " if form == "sse" else b"",), daemon=True)
        self.thread.start()

    def follow(self, prefix: bytes) -> None:
        try:
            while line := self.response.readline():
                # Everything else that is told lives in other lines, and has no offset.
                if line.startswith(prefix + b'{"shard":'):
                    self.seen.append(whole(record, line[len(prefix):-1].decode()))
                    with self.changed:
                        self.changed.notify_all()
        except (OSError, http.client.HTTPException):
            pass
        except ValueError as fault:
            self.fault = fault
        with self.changed:
            self.changed.notify_all()

    def finish(self, count: int) -> list[Seen]:
        """Everything that came, once there are so many, or none come any more."""
        deadline = time.monotonic() + 60
        with self.changed:
            while len(self.seen) < count and self.thread.is_alive() and time.monotonic() < deadline:
                self.changed.wait(1)
        self.socket.shutdown(2)
        self.thread.join()
        self.response.close()
        self.connection.close()
        if self.fault:
            raise self.fault
        return self.seen
