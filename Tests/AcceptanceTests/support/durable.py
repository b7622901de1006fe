"""Helpers for tests of the Durable Streams protocol: a client for one stream, and a model of the protocol."""

import base64
import contextlib
import itertools
import json
from dataclasses import dataclass, field

JSON, TEXT, BINARY = "application/json", "text/plain", "application/octet-stream"
CLOSE = {"Stream-Closed": "true"}
NEXT = "stream-next-offset"


def producer(epoch, sequence, name="writer"):
    return {"Producer-Id": name, "Producer-Epoch": str(epoch), "Producer-Seq": str(sequence)}


def parse_events(lines):
    """Yields (name, data, ID) for the lines of an event stream."""
    fields = {}
    for line in lines:
        name, _, value = line.decode().removesuffix("\n").partition(":")
        if name:
            fields.setdefault(name, []).append(value.removeprefix(" "))
        elif not value and fields:
            yield fields["event"][0], "\n".join(fields["data"]), fields.get("id", [None])[0]
            fields = {}


def decode_events(events, content_type):
    """Returns the messages or bytes in the `data` events."""
    data = [text for name, text, _ in events if name == "data"]
    if content_type == JSON:
        return [message for text in data for message in json.loads(text)]
    return b"".join(text.encode() if content_type == TEXT else base64.b64decode(text) for text in data)


class Durable:
    """One stream on a server."""

    def __init__(self, server, path, content_type=TEXT, headers=None):
        self.server, self.path, self.content_type = server, f"/v1/stream/{path}", content_type
        self.headers = headers or {}

    def request(self, method, body=None, headers=None, query=""):
        typed = {"Content-Type": self.content_type} if method in ("PUT", "POST") else {}
        return self.server.request(method, self.path + query, body, {**typed, **self.headers, **(headers or {})})

    def create(self, body=None, headers=None):
        response = self.request("PUT", body, headers)
        assert response.status == 201, response
        return response.headers[NEXT]

    def append(self, body, headers=None):
        response = self.request("POST", body, headers)
        assert response.status in (200, 204), response
        return response.headers[NEXT]

    def get(self, offset="-1", query="", headers=None):
        return self.request("GET", None, headers, f"?offset={offset}{query}")

    def read(self, offset="-1"):
        """Returns all messages or bytes from `offset`, and the last response."""
        content = [] if self.content_type == JSON else b""
        while True:
            response = self.get(offset)
            assert response.status == 200, response
            content += response.json if self.content_type == JSON else response.body
            offset = response.headers[NEXT]
            if "stream-up-to-date" in response.headers:
                return content, response

    @contextlib.contextmanager
    def events(self, offset="-1", query="", headers=None):
        with contextlib.closing(self.server.connection()) as connection:
            connection.request(
                "GET", f"{self.path}?offset={offset}&live=sse{query}", headers={**self.headers, **(headers or {})})
            response = connection.getresponse()
            assert response.status == 200, response.read()
            yield parse_events(response)


@dataclass
class Expected:
    """The state that a stream should have. `marks` maps each offset that the server returned to a number of appends."""

    stream: Durable
    appends: list
    marks: dict
    ancestors: tuple = ()
    is_closed: bool = False
    sequence: str = ""
    producers: dict = field(default_factory=dict)

    def content(self, start=0):
        parts = self.appends[start:]
        return list(itertools.chain(*parts)) if self.stream.content_type == JSON else b"".join(parts)

    def status_of_append(self, stamp, sequence):
        if stamp:
            name, epoch, number = stamp
            last_epoch, last = self.producers.get(name, (epoch, -1))
            if epoch == last_epoch and number <= last:
                return "duplicate"
        if self.is_closed:
            return 409
        if stamp and epoch != last_epoch and (epoch < last_epoch or number > 0):
            return 403 if epoch < last_epoch else 400
        if sequence and sequence <= self.sequence:
            return 409
        return 200 if stamp else 204


class Model:
    """Sends random requests to a few paths, and compares each response with the expected state."""

    def __init__(self, server, prefix, rng):
        self.server, self.rng = server, rng
        self.paths = [f"{prefix}/{number}" for number in range(5)]
        self.streams = {}
        self.offsets = set()

    def step(self):
        self.offsets.update(*(state.marks for state in self.streams.values()))
        path = self.rng.choice(self.paths)
        if path not in self.streams:
            return self.create(path)
        action, = self.rng.choices([self.append, self.check, self.delete], [12, 6, 1])
        return action(path)

    def data(self, content_type):
        count = self.rng.randint(1, 4)
        if content_type == JSON:
            return self.rng.choices([1, "a\nb", None, [2, [3]], [], {"k": "é"}], k=count)
        if content_type == TEXT:
            return "".join(self.rng.choices([" ", "a", "\n", "data:", "\n\n"], k=count)).encode()
        return self.rng.randbytes(count)

    def create(self, path):
        is_reserved = any(path in other.ancestors for other in self.streams.values())
        assert Durable(self.server, path).request("HEAD").status == (410 if is_reserved else 404)
        if is_reserved:
            assert Durable(self.server, path).request("PUT").status == 409
        elif self.streams and self.rng.random() < 0.5:
            self.fork(path, self.rng.choice(sorted(self.streams)))
        else:
            stream = Durable(self.server, path, self.rng.choice([JSON, TEXT, BINARY]))
            appends = [self.data(stream.content_type) for _ in range(self.rng.randrange(2))]
            self.streams[path] = Expected(stream, appends, {stream.create(*appends): len(appends)})

    def fork(self, path, source_path):
        source = self.streams[source_path]
        offset, count = self.rng.choice(sorted(source.marks.items()))
        following = source.appends[count] if count < len(source.appends) else []
        part = self.rng.randint(0, len(following) + 1)
        stream = Durable(self.server, path, source.stream.content_type)
        headers = {
            "Stream-Forked-From": source.stream.path, "Stream-Fork-Offset": offset, "Stream-Fork-Sub-Offset": str(part)}
        if part > len(following):
            assert stream.request("PUT", None, headers).status == 400
            return
        appends = source.appends[:count] + ([following[:part]] if part else [])
        marks = {mark: index for mark, index in source.marks.items() if index <= count}
        marks[stream.create(None, headers)] = len(appends)
        assert stream.request("PUT", None, headers).status == 200
        self.streams[path] = Expected(stream, appends, marks, (source_path, *source.ancestors))

    def append(self, path):
        state, rng = self.streams[path], self.rng
        data, closes = self.data(state.stream.content_type), rng.random() < 0.05
        sequence = rng.choice(["", "", f"{len(state.appends) + rng.randint(-2, 2):04}"])
        headers = {**(CLOSE if closes else {}), **({"Stream-Seq": sequence} if sequence else {})}
        stamp = None
        if rng.random() < 0.5:
            name = rng.choice("ab")
            epoch, last = state.producers.get(name, (1, -1))
            # Gaps are left out, because the server waits before it rejects one.
            others = [(epoch, 0), (epoch - 1, 0), (epoch + 1, 0), (epoch + 1, 1)] if last >= 0 else []
            stamp = (name, *rng.choice([(epoch, last + 1)] * 3 + others))
            headers |= producer(*stamp[1:], name)
        expected = state.status_of_append(stamp, sequence)
        response = state.stream.request("POST", data, headers)
        assert response.status == (204 if expected == "duplicate" else expected), (headers, response)
        if expected == "duplicate":
            assert response.headers["producer-seq"] == str(state.producers[stamp[0]][1])
        elif expected < 300:
            assert response.headers[NEXT] > max(state.marks)
            state.appends.append(data)
            state.marks[response.headers[NEXT]] = len(state.appends)
            state.is_closed, state.sequence = closes, sequence or state.sequence
            if stamp:
                state.producers[stamp[0]] = stamp[1:]
        assert ("stream-closed" in response.headers) == state.is_closed

    def check(self, path):
        state = self.streams[path]
        offset, start = self.rng.choice([("-1", 0), *sorted(state.marks.items())])
        content, last = state.stream.read(offset)
        assert content == state.content(start)
        assert (last.headers[NEXT], "stream-closed" in last.headers) == (max(state.marks), state.is_closed)
        with state.stream.events(offset) as events:
            received = list(itertools.takewhile(lambda event: event[0] == "data" or "upToDate" not in event[1], events))
        assert decode_events(received, state.stream.content_type) == content
        foreign = sorted(self.offsets - state.marks.keys())
        related = [other for other in foreign if other[:16] == max(state.marks)[:16]]
        if foreign:
            assert state.stream.get(self.rng.choice(related or foreign)).status == 410

    def delete(self, path):
        assert self.streams.pop(path).stream.request("DELETE").status == 204
