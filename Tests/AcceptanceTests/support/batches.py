"""Random batches in every form that an append takes, each with the records that are to come of it."""

import base64
import gzip
import json
import random
import re
import urllib.parse
from collections.abc import Callable
from dataclasses import dataclass, field

NUMBERS = ["0", "-0", "7", "1.0e5", "1E+2", "0.10", "-1.5e-300", "1e999", "123456789012345678901234567890"]
PIECES = [
    "a", "tea", " ", "é", "ß", "漢字", "😀", "\u2028", "\x7f", r"\u00e9", r"\ud83d\ude00", r"\u0000", r"\"", r"\\",
    r"\/", r"\n", r"\r\n", r"\t", r",\"value\":", "]}", "{", "//", "data: "]
"""Of strings, as they are written in JSON."""
NAMES = ["a", "b", "value", "shard", "", "é", r"\u0061", "a longer name", "0"]
LENGTHS = [1, 2, 3, 126, 127, 128, 129, 4095, 4096, 16_382, 16_383, 16_384, 16_385]
"""About where a length takes a byte more, or a value a page."""
KEYS = ["", "é", "😀 漢字", 'q"uo\\te', "a/b~c", "two\nlines", "k" * 130, "true", "1.0", *(f"u{n}" for n in range(16))]
POINTERS = {"/k": '{{"k":{}}}', "/u/id": '{{"n":{1},"u":{{"id":{0}}}}}', "/1": "[{1},{0}]", "": "{}",
            "/a~1b/c~0d": '{{"a/b":{{"x":{1},"c~d" :\t{0} }} }}'}
"""JSON pointers, and values with a key there."""
BLOB_TYPES = [
    "application/octet-stream", "image/png", "text/plain; charset=utf-8", "application/x-protobuf", "text/csv", None]
LINE_BREAK = re.compile(rb"[\r\n]")


@dataclass(slots=True, eq=False)
class Record:
    """One as it is to come back. A value without a content type is JSON."""

    value: bytes
    key: str | None = None
    headers: dict[str, str] = field(default_factory=dict)
    content_type: str | None = None
    batch: "Batch | None" = None
    timestamp: str | None = None
    """As it was first read."""


@dataclass(slots=True, eq=False)
class Batch:
    """One request's worth."""

    form: str
    body: bytes
    headers: dict[str, str]
    records: list[Record]
    query: str = ""
    path: str = ""

    def __str__(self) -> str:
        headers = "".join(f"\n    {name}: {short(str(value))}" for name, value in self.headers.items())
        return (f"{self.form}, {len(self.records)} records in {len(self.body)} bytes:\n"
                f"    POST {self.path}{self.query}{headers}\n    {short(self.body)}")


def short(text: bytes | str, most: int = 400) -> str:
    """What it begins and ends with."""
    if len(text) <= most:
        return repr(text)
    return f"{text[:most // 2]!r} … {len(text) - most} more … {text[-(most // 2):]!r}"


def in_one_line(value: str) -> bytes:
    """As a value is kept: line breaks between its tokens are spaces."""
    return LINE_BREAK.sub(b" ", value.encode())


class Batches:
    """Makes them, one after another, from a source of chance."""

    def __init__(self, chance: random.Random, name: str):
        self.chance = chance
        self.name = name
        self.count = 0
        self.noise = "".join(chance.choices("abcdefghijklmnopqrstuvwxyz0123456789", k=1 << 16))
        self.spaces = [""]
        self.stock: dict[str, list[str]] = {}

    def next(self, only_json: bool) -> Batch:
        """Any form; of those that keep JSON values if it is to be so."""
        forms: list[Callable[[], Batch]] = [self.lines] * 5 + [self.json] * 4 + [self.envelope, self.event, self.events]
        if not only_json:
            forms += [self.envelope, self.blob, self.blob, self.binary_event]
        self.only_json = only_json
        # Line breaks within values are seldom, so that the ways of those without are taken too.
        self.spaces = self.chance.choice([[""], ["", "", " ", "\t"], ["", " ", "\n", "\r\n  "]])
        batch = self.chance.choice(forms)()
        for record in batch.records:
            record.batch = batch
        if self.chance.random() < 0.15:
            # One member or two, which count as one text.
            cut = self.chance.choice([0, self.chance.randrange(len(batch.body) + 1)])
            parts = [batch.body[:cut], batch.body[cut:]] if cut else [batch.body]
            batch.body = b"".join(gzip.compress(part, self.chance.choice([0, 1, 6])) for part in parts)
            batch.headers["Content-Encoding"] = "gzip"
        return batch

    # Values

    def space(self) -> str:
        return self.chance.choice(self.spaces)

    def string(self) -> str:
        return f'"{"".join(self.chance.choices(PIECES, k=self.chance.choice([0, 1, 2, 5])))}"'

    def sized(self, length: int) -> str:
        """A value of so many bytes."""
        if length == 1:
            return self.chance.choice("0123456789")
        start = self.chance.randrange(len(self.noise) - length)
        return f'"{self.noise[start:start + length - 2]}"'

    def value(self, depth: int = 0) -> str:
        """JSON as somebody may have written it."""
        kind = self.chance.random()
        if depth == 0 and kind < 0.5:
            # Most can be told from all others.
            self.count += 1
            return f'{{"id":"{self.name}.{self.count}",{self.space()}"v":{self.stocked()}}}'
        if depth == 0 and kind < 0.8:
            small = self.chance.random() < 0.95
            return self.sized(self.chance.choice(LENGTHS[:7]) if small else self.chance.choice(LENGTHS))
        if depth == 0 and kind < 0.804:
            return self.sized(self.chance.randrange(1, 50_000))
        if kind < 0.3 or depth > 3:
            return self.chance.choice(NUMBERS)
        if kind < 0.6:
            return self.string()
        if kind < 0.7:
            return self.chance.choice(["true", "false", "null", "[]", "{}", "[ ]"])
        inner = [self.value(depth + 1) for _ in range(self.chance.choice([1, 1, 2, 3]))]
        if kind < 0.85:
            return f"[{self.space()}{f'{self.space()},{self.space()}'.join(inner)}{self.space()}]"
        members = [f'"{self.chance.choice(NAMES)}"{self.space()}:{self.space()}{one}' for one in inner]
        return f"{{{self.space()}{f',{self.space()}'.join(members)}{self.space()}}}"

    def stocked(self) -> str:
        """A value that may have been used before: making them takes longest."""
        stock = self.stock.setdefault("".join(self.spaces), [])
        if len(stock) < 200:
            stock.append(self.value(1))
            return stock[-1]
        return self.chance.choice(stock)

    def written(self, text: str) -> str:
        """A string of JSON, its characters as they are or escaped."""
        return json.dumps(text, ensure_ascii=self.chance.random() < 0.5)

    def keyed(self, pointer: str) -> tuple[str, str]:
        """A value with a key at the pointer, and the key."""
        key = self.chance.choice(KEYS)
        bare = key in ("true", "1.0") and self.chance.random() < 0.5
        return POINTERS[pointer].format(key if bare else self.written(key), self.chance.choice(NUMBERS)), key

    # Bodies

    def json(self) -> Batch:
        headers = {"Content-Type": self.chance.choice(["application/json"] * 3 + ["Application/JSON; charset=utf-8"])}
        record, query, value = Record(b""), "", self.value()
        if self.chance.random() < 0.2:
            pointer = self.chance.choice(list(POINTERS))
            value, record.key = self.keyed(pointer)
            query = pointed(pointer)
        self.beside(record, headers)
        record.value = in_one_line(value)
        return Batch("JSON", f"{self.space()}{value}{self.space()}".encode(), headers, [record], query)

    def beside(self, record: Record, headers: dict[str, str]) -> None:
        """A key and headers for a single record, now and then."""
        if record.key is None and self.chance.random() < 0.3:
            record.key = headers["Record-Key"] = self.chance.choice([key for key in KEYS if key.isascii() and key
                                                                     and key.isprintable()])
        for name in self.chance.choice([[], [], [], ["Trace"], ["Value", "x_y"]]):
            record.headers[name.lower()] = headers[f"Record-Header-{name}"] = self.chance.choice(["", "a", 'b, "c": d'])

    def lines(self) -> Batch:
        """NDJSON. Half of all are as tidy as most clients send them."""
        few = self.chance.choice([1, 2, 2, 2, 3, 4])
        count = few if self.chance.random() < 0.8 else self.chance.randrange(self.chance.choice([10, 50, 200])) + 1
        pointer = self.chance.choice(list(POINTERS)) if self.chance.random() < 0.25 else None
        tidy = self.chance.random() < 0.5
        around = [""] if tidy else ["", "", " ", "\t", " \t "]
        ends = ["\n"] if tidy else self.chance.choice([["\n"], ["\r\n"], ["\n", "\r\n"], ["\n", "\n\n", "\r\n \t\n"]])
        # Within a line a CR may stand between tokens, an LF may not.
        self.spaces = [""] if tidy else self.chance.choice([[""], ["", " ", "\t"], ["", "\r", " "]])
        parts, records = [] if tidy else [self.chance.choice(["", "", "\n", " \r\n"])], []
        for _ in range(count):
            value, key = (self.value(), None) if pointer is None else self.keyed(pointer)
            records.append(Record(in_one_line(value), key))
            parts += [self.chance.choice(around), value, self.chance.choice(around), self.chance.choice(ends)]
        if self.chance.random() < 0.5:
            parts.pop()
        query = "" if pointer is None else pointed(pointer)
        return Batch("NDJSON", "".join(parts).encode(), {"Content-Type": "application/x-ndjson"}, records, query)

    def envelope(self) -> Batch:
        texts, records = [], []
        for _ in range(self.chance.choice([1, 2, 3, self.chance.randrange(1, 40)])):
            text, record = self.enveloped()
            texts.append(text)
            records.append(record)
        inner = f"{self.space()},{self.space()}".join(texts)
        body = f'{self.space()}{{"records":{self.space()}[{inner}]}}{self.space()}'
        return Batch("envelope", body.encode(), {"Content-Type": "application/vnd.millrace.records+json"}, records)

    def enveloped(self) -> tuple[str, Record]:
        """A record as it stands in an envelope."""
        record, members = Record(b""), []
        if self.chance.random() < 0.4:
            record.key = self.chance.choice([None, *KEYS])
            members.append(f'"key":{"null" if record.key is None else self.written(record.key)}')
        if self.chance.random() < 0.2:
            names = self.chance.sample(["trace", "value", "ünicode", "X-Y", "offset"], k=self.chance.randrange(4))
            record.headers = {name: self.chance.choice(KEYS) for name in names}
            inner = ",".join(f"{self.written(name)}:{self.written(text)}" for name, text in record.headers.items())
            members.append(f'"headers":{self.space()}{{{inner}}}')
        if self.only_json or self.chance.random() < 0.6:
            value = self.value()
            record.value = in_one_line(value)
            members.append(f'"value":{self.space()}{value}')
        else:
            record.value, record.content_type = self.bytes(), self.chance.choice(BLOB_TYPES)
            members.append(f'"value_base64":"{base64.b64encode(record.value).decode()}"')
            if record.content_type:
                members.append(f'"content_type":"{record.content_type}"')
            record.content_type = record.content_type or BLOB_TYPES[0]
        self.chance.shuffle(members)
        return f"{{{f',{self.space()}'.join(members)}}}", record

    def bytes(self) -> bytes:
        """None, or of any value; now and then such as could be taken for something else."""
        if self.chance.random() < 0.3:
            return self.chance.choice([b"", b"\n", b"\r\n", b"\0", b'{"n":1}', b'{"n":1}\n{"n":2}', b"\n\n\0\n"])
        return self.chance.randbytes(self.chance.choice([1, 5, 127, 128, 200, 16_384]))

    def blob(self) -> Batch:
        value, kind = self.bytes() or b"\0", self.chance.choice(BLOB_TYPES)
        if kind is None and value.startswith(b'{"'):
            # Without a content type, the server stores JSON objects as JSON.
            kind = BLOB_TYPES[0]
        headers = {} if kind is None else {"Content-Type": kind}
        record = Record(value, content_type=kind or BLOB_TYPES[0])
        self.beside(record, headers)
        return Batch("opaque bytes", value, headers, [record])

    def structured(self) -> tuple[str, str | None]:
        """A CloudEvent in the JSON format, and its key."""
        self.count += 1
        key = self.chance.choice([None, None, *KEYS[1:]])
        members = ['"specversion":"1.0"', f'"id":"{self.name}.{self.count}"', '"source":"/till"', '"type":"paid"',
                   f'"data":{self.space()}{self.value()}']
        if key is not None or self.chance.random() < 0.2:
            members.append(f'"partitionkey":{"null" if key is None else self.written(key)}')
        self.chance.shuffle(members)
        return f"{{{self.space()}{f',{self.space()}'.join(members)}}}", key

    def event(self) -> Batch:
        value, key = self.structured()
        record = Record(in_one_line(value), key)
        headers = {"Content-Type": "application/cloudevents+json; charset=utf-8"}
        self.beside(record, headers)
        return Batch("CloudEvent", f"{self.space()}{value}{self.space()}".encode(), headers, [record])

    def events(self) -> Batch:
        made = [self.structured() for _ in range(self.chance.choice([1, 2, 5, 20]))]
        body = f"[{self.space()}{f'{self.space()},{self.space()}'.join(value for value, _ in made)}{self.space()}]"
        return Batch("CloudEvents", body.encode(), {"Content-Type": "application/cloudevents-batch+json"},
                     [Record(in_one_line(value), key) for value, key in made])

    def binary_event(self) -> Batch:
        self.count += 1
        attributes = {
            "specversion": "1.0", "id": f"{self.name}.{self.count}", "source": "/till", "type": "bezahlt für €"}
        record = Record(b"")
        if self.chance.random() < 0.5:
            attributes["partitionkey"] = record.key = self.chance.choice(KEYS[1:])
        headers = {f"ce-{name}": urllib.parse.quote(text, safe="/ ") for name, text in attributes.items()}
        record.headers = {f"ce-{name}": text for name, text in attributes.items()}
        if self.chance.random() < 0.5:
            value = self.value()
            record.value, body, headers["Content-Type"] = in_one_line(value), value.encode(), "application/json"
        else:
            record.value = body = self.bytes()
            record.content_type = headers["Content-Type"] = self.chance.choice(BLOB_TYPES[:-1])
        self.beside(record, headers)
        return Batch("CloudEvent in binary mode", body, headers, [record])


def pointed(pointer: str) -> str:
    return "?key_pointer=" + urllib.parse.quote(pointer, safe="/~")
