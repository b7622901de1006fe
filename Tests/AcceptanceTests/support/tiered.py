"""A tiered stream with a model of its records, for tests on one server and on a cluster."""

import json
import random
import urllib.parse
from collections.abc import Callable
from typing import Any

from support.polling import until
from support.server import Server

Send = Callable[..., Any]
"""Takes a method, a path, and optionally a body and headers. Returns the document of a successful response."""
COLD = {"local": "0s"}
"""The tier setting that evicts records as soon as they are uploaded."""
KEYS = ["common", "frequent", "rare", "absent"]


def sender(server: Server) -> Send:
    """Repeats a request while it gets 503, as it does until a restarted server has checked its bucket."""
    def send(*request: Any) -> Any:
        response = until(lambda: (response := server.request(*request)).status != 503 and response)
        assert response.status < 300, (request[:2], response)
        return response.json if response.body else None

    return send


def wait_until_cold(send: Send, stream: str) -> None:
    """Waits until all records of the stream are only in the bucket."""
    until(lambda: all(
        shard["local_from"] == shard["tail"]
        for shard in send("GET", f"/v1/streams/{stream}/tier")["shards"]))


class TieredStream:
    """A stream of one shard. Each value has its own offset in `n` and its key in `k`."""

    def __init__(self, send: Send, name: str, seed: int = 1, **settings: Any) -> None:
        self.send, self.name, self.path = send, name, f"/v1/streams/{name}"
        self.random = random.Random(seed)
        self.prefix = f"/shards/{send('PUT', self.path, {'tier': COLD, **settings})['incarnation']}/"
        """The names of the stream's objects contain this."""
        self.values: list[dict[str, Any]] = []
        self.times: list[str] = []
        self.earliest = 0

    def append(self, count: int, text_bytes: int = 100) -> None:
        start = len(self.values)
        values = [
            {"n": start + index, "k": key, "text": self.random.randbytes(text_bytes // 2).hex()}
            for index, key in enumerate(self.random.choices(KEYS, [80, 19, 1, 0], k=count))]
        lines = "".join(json.dumps(value) + "\n" for value in values).encode()
        headers = {"Content-Type": "application/x-ndjson", "Idempotency-Key": str(start)}
        self.last_append = "POST", f"{self.path}/records?key_pointer=/k", lines, headers
        assert self.send(*self.last_append)["ranges"][0]["start"] == str(start)
        self.values += values
        page = self.send("GET", f"{self.path}/records?from={start}&limit=1")
        self.times += [page["records"][0]["timestamp"]] * count

    def fill(self, objects: int = 4) -> "TieredStream":
        """Appends batches of 100 records, two of which exceed an object, and waits until they are cold."""
        for _ in range(objects):
            self.append(100, 400)
        wait_until_cold(self.send, self.name)
        return self

    def trim(self, before: int) -> None:
        self.send("POST", f"{self.path}/shards/0:trim", {"before": str(before)})
        self.earliest = before

    def shard(self) -> Any:
        return self.send("GET", f"{self.path}/shards")["items"][0]

    def read(self, start: object = "earliest", **parameters: object) -> list[Any]:
        values, position = [], {"from": start}
        while True:
            page = self.send("GET", f"{self.path}/records?{urllib.parse.urlencode(position | parameters)}")
            for record in page["records"]:
                offset, value = int(record["offset"]), record["value"]
                assert (offset, record["key"], record["timestamp"]) == (value["n"], value["k"], self.times[offset])
                values.append(value)
            if page["up_to_date"]:
                return values
            position = {"cursor": page["cursor"]}

    def check(self) -> None:
        assert self.read() == self.values[self.earliest:]

    def step(self) -> None:
        """Performs one random operation, and compares its result with the model."""
        weights = {"append": 8, "offset": 3, "time": 3, "key": 3, "trim": 1, "retry": 1, "cool": 1, "setting": 1}
        [action] = self.random.choices(list(weights), list(weights.values()))
        retained = self.values[self.earliest:]
        offset = self.random.choice(retained)["n"] if retained else 0
        print(self.name, action, offset, "of", self.earliest, len(self.values))
        match action if retained else "append":
            case "append":
                self.append(*self.random.choice([(1, 0), (1, 300_000), (7, 100), (150, 30), (60, 2000)]))
            case "offset":
                assert self.read(offset, limit=self.random.choice([37, 1000])) == self.values[offset:]
            case "time":
                time = self.times[offset]
                assert self.read(f"@{time}") == [value for value in retained if self.times[value["n"]] >= time]
            case "key":
                key = self.random.choice(KEYS)
                assert self.read(key=key) == [value for value in retained if value["k"] == key]
            case "trim":
                self.trim(offset + 1)
            case "retry":
                assert self.send(*self.last_append)["duplicate"]
            case "cool":
                self.cool()
            case "setting":
                self.send("PATCH", self.path, {"tier": self.random.choice([None, {"local": "1h"}, COLD])})

    def cool(self) -> None:
        self.send("PATCH", self.path, {"tier": COLD})
        wait_until_cold(self.send, self.name)
