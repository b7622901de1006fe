"""A seeded model of the batches that log shippers send: formats, encodings, sizes, invalid records and retries."""

import base64
import collections
import gzip
import json
import random
import urllib.parse
from dataclasses import dataclass, field
from typing import Any

import zstandard

from support.responses import problem
from support.server import Answer, Server

RECORD_BYTES_MAX = 1 << 20
FORM = "application/x-www-form-urlencoded"
LABELS = {
    "ndjson": [("application/x-ndjson", {}), (FORM, {"format": "ndjson"}), ("text/plain", {"format": "ndjson"})],
    "array": [("application/json", {"split": "true"}), ("text/plain;charset=UTF-8", {"split": "true"})],
    "concatenated": [("application/json", {"format": "concatenated"})],
    "wrapped": [("text/plain; charset=utf-8", {"split": "/metrics"}), (FORM, {"split": "/metrics"})],
    "nested": [("application/json", {"split": "/groups/*/items"})],
}
"""For each layout, the content types and query parameters with which it is sent."""
ENCODERS = {"identity": bytes, "gzip": lambda body: gzip.compress(body, 1), "zstd": zstandard.compress}


@dataclass
class Item:
    """One record as it is sent. `fault` is the error code that it causes."""

    text: bytes
    fault: str | None = None
    envelope: Any = None


@dataclass
class Model:
    """The expected contents of a stream and of its dead-letter stream."""

    server: Server
    name: str
    records: list[Item] = field(default_factory=list)
    dead_letters: list[Item] = field(default_factory=list)
    serial: int = 0

    def create(self, shards: int) -> "Model":
        self.server.create(self.name, {"shards": shards})
        self.server.create(f"{self.name}-dead", {"shards": 2})
        return self

    def item(self, rng: random.Random, padding: int, fault: str | None = None) -> Item:
        self.serial += 1
        value = {"n": self.serial, "user": f"u{rng.randrange(7)}", "text": 'é"]},' + "x" * padding}
        if fault == "key_not_found":
            del value["user"]
        elif fault == "record_too_large":
            value["text"] = "é" * (RECORD_BYTES_MAX // 2 + rng.randrange(RECORD_BYTES_MAX))
        text = json.dumps(value, ensure_ascii=False).encode()
        if fault == "bad_json":
            text = rng.choice([text.replace("é".encode(), b"\xe9"), text.replace(b":", b"=", 1)])
        return Item(text, fault)

    def send_random(self, rng: random.Random, count: int, padding: int) -> None:
        """Sends one batch, retries it if it is deduplicated, and checks the responses."""
        layout, encoding = rng.choice(list(LABELS)), rng.choice(list(ENCODERS))
        content_type, query = rng.choice(LABELS[layout])
        query, headers = dict(query), {"Content-Type": content_type, "Content-Encoding": encoding}
        faults = ["record_too_large"] if rng.random() < 0.15 else []
        if layout in ("ndjson", "array", "concatenated"):
            faults += ["bad_json"] * rng.choice([0, 1, 3])
        if rng.random() < 0.5:
            query["key_pointer"] = "/user"
            faults += ["key_not_found"] * rng.choice([0, 2])
        if count > 100 or not count or rng.random() < 0.7:
            query["dead_letter"] = f"{self.name}-dead"
        deduplication = rng.choice(["none", "header", "body"])
        if deduplication == "header":
            headers["Idempotency-Key"] = f"batch-{self.serial}"
        elif deduplication == "body":
            query["deduplicate"] = "body"
        kinds: list[str | None] = [*[None] * (count if faults else max(count, 1)), *faults]
        rng.shuffle(kinds)
        items = [self.item(rng, padding, kind) for kind in kinds]
        body = ENCODERS[encoding](encode(layout, items, rng))

        def send() -> Answer:
            # Without a length, http.client sends the body in chunks.
            content = iter([body[:7], body[7:]]) if rng.random() < 0.5 else body
            path = f"/v1/streams/{self.name}/records?{urllib.parse.urlencode(query)}"
            response: Answer = self.server.request("POST", path, content, headers)
            return response

        response, context = send(), (layout, query, headers, faults)
        if faults and "dead_letter" not in query:
            assert response.json["code"] in faults, (response, context)
            problem(response, 413 if response.json["code"] == "record_too_large" else 400, response.json["code"])
            return
        assert response.status == 200, (response, context)
        self.records += [item for item in items if not item.fault]
        self.dead_letters += [item for item in items if item.fault]
        expected = (len(items) - len(faults), len(faults) if "dead_letter" in query else None, False)
        result = response.json
        assert (result["appended"], result.get("dead_lettered"), result["duplicate"]) == expected, (result, context)
        assert sum(int(part["end"]) - int(part["start"]) for part in result["ranges"]) == result["appended"]
        if deduplication != "none":
            assert send().json == {**result, "duplicate": True}, context

    def check(self) -> None:
        """Checks that every record is stored exactly once in one of the two streams, and in order within its key."""
        stored = self.server.read_all(self.name)
        assert sorted(((record["value"], envelope_of(record)) for record in stored), key=lambda pair: pair[0]["n"]) == [
            (json.loads(item.text), item.envelope) for item in self.records]
        by_key = collections.defaultdict(list)
        for record in stored:
            if record.get("key"):
                assert record["key"] == record["value"]["user"]
                by_key[record["key"]].append(record["value"]["n"])
        assert all(numbers == sorted(numbers) for numbers in by_key.values())
        letters, parts = [], collections.defaultdict(list)
        for record in self.server.read_all(f"{self.name}-dead"):
            headers = record["headers"]
            assert headers["millrace-stream"] == self.name and headers["millrace-error"]
            text = (
                base64.b64decode(record["value_base64"]) if "value_base64" in record
                else json.dumps(record["value"], ensure_ascii=False).encode())
            assert len(text) <= RECORD_BYTES_MAX
            parts[record["shard"]].append(text)
            if headers.get("millrace-part") == headers.get("millrace-parts"):
                whole = b"".join(parts.pop(record["shard"])).strip()
                letters.append((whole, headers["millrace-reason"], envelope_of(record)))
        assert sorted(letters) == sorted((item.text, item.fault, item.envelope) for item in self.dead_letters)


def envelope_of(record: dict[str, Any]) -> Any:
    return json.loads(record.get("headers", {}).get("event-envelope", "null"))


def encode(layout: str, items: list[Item], rng: random.Random) -> bytes:
    """Returns the body, and sets the envelope of each item."""

    def array(part: list[Item]) -> bytes:
        return b"[" + rng.choice([b",", b" ,\n"]).join(item.text for item in part) + b"]"

    if layout == "ndjson":
        return rng.choice([b"\n", b"\r\n", b"\n\n"]).join(item.text for item in items) + rng.choice([b"", b"\n"])
    if layout == "concatenated":
        return rng.choice([b"", b"\n", b" "]).join(item.text for item in items)
    if layout == "array":
        return array(items)
    if layout == "wrapped":
        for item in items:
            item.envelope = {"host": "a", "metrics": [], "at": 1}
        return b'{"host":"a",\n"metrics":%s,"at":1}' % array(items)
    cut, groups = rng.randint(0, len(items)), []
    for number, part in enumerate([items[:cut], items[cut:]]):
        for item in part:
            item.envelope = {"groups": [{"id": number, "items": []}], "version": 1}
        groups.append(b'{"id":%d,"items":%s}' % (number, array(part)))
    return b'{"groups":[%s],"version":1}' % b",".join(groups)
