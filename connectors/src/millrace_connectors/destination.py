"""What all destinations share: messages from the host become batches, and a STATE returns once its batch is stored."""
from __future__ import annotations

import collections
import gc
import os
import select
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from .protocol import ConfigError, Connector, ConnectorError, Output
from .values import decode

READ_BYTES = 1 << 16  # the decoded messages of one read fit the CPU's cache
BATCH_BYTES_MAX = 16 << 20
BATCH_RECORDS_MAX = 50_000
BATCH_SECONDS_MAX = 0.5  # how long a record waits for others
QUIET_SECONDS = 0.02  # a STATE followed by so long a silence is stored without waiting for more
COLLECT_SECONDS = 60
IDLE_SECONDS = 1  # how often the store may verify its tables while no message arrives


@dataclass(frozen=True, eq=False)
class Stream:
    """A stream of the configured catalog, as far as a destination cares."""

    name: str
    namespace: str | None
    key: tuple  # names of the members that identify a row; empty unless newer rows replace older ones
    generation: int
    generation_min: int  # unless 0, rows of older generations go as soon as the stream is complete
    sync: int | None
    properties: dict  # the JSON schemas of the data's members
    complete_at_end: bool  # old hosts send no status: for them the end of the input completes the stream
    # The remaining fields come from the optional `millrace` object of the configured stream.
    starts_over: bool = False  # the host delivers the stream from its beginning
    confirmed_ms: int = 0  # the greatest timestamp of a record that an earlier run confirmed, or 0 if unknown
    has_extensions: bool = False  # the host sets `starts_over` after a reset, and accepts GAP traces
    origin: str | None = None  # distinguishes servers whose record IDs may be equal
    is_ordered: bool = False  # the stream has one shard
    has_dead_letters: bool = False  # the host accepts REJECTED traces
    row_source: str | None = None  # set if record keys identify rows, as in a view
    restore: str | None = None  # changes when the host is restored from a backup
    keeps_versions: bool = False  # each version of a change stream's row is meant to have its own primary key
    ends_at_tail: bool = False  # the stream is complete only when all of its shards have been read to their end
    reports_empty: bool = False  # the host wants an EMPTY trace if the run starts with an empty table
    columns: dict | None = None  # the declared JSON schemas; if set, a field that is only null also gets a column

    @classmethod
    def of(cls, configured: dict) -> Stream:
        """- Raises: ConfigError if `append_dedup` comes without a usable primary key."""
        stream = configured["stream"]
        name, mode = stream["name"], configured.get("destination_sync_mode") or "append"
        if mode not in ("append", "append_dedup", "overwrite"):
            raise ConfigError(f"stream '{name}': destination_sync_mode '{mode}' is not supported")
        key = []
        if mode == "append_dedup":
            paths = configured.get("primary_key") or stream.get("source_defined_primary_key") or []
            key = [path if isinstance(path, str) else path[0] for path in paths if path]
            if not key:
                raise ConfigError(f"stream '{name}': append_dedup requires a primary_key")
            if any(not isinstance(path, str) and len(path) > 1 for path in paths):
                raise ConfigError(f"stream '{name}': the primary_key must consist of top-level fields")
        generation, generation_min = configured.get("generation_id"), configured.get("minimum_generation_id") or 0
        unnumbered = generation is None
        if unnumbered:
            generation = time.time_ns() // 1_000_000 if mode == "overwrite" else 0
            generation_min = generation
        schema = stream.get("json_schema") or {}
        host = configured.get("millrace") or {}
        return cls(name, stream.get("namespace"), tuple(key), int(generation), int(generation_min),
                   configured.get("sync_id"), schema.get("properties") or {}, unnumbered,
                   starts_over=host.get("confirmed_at", 0) is None, confirmed_ms=int(host.get("confirmed_at") or 0),
                   has_extensions="millrace" in configured, origin=host.get("origin"),
                   is_ordered=host.get("shards") == 1, has_dead_letters=bool(host.get("rejects")),
                   row_source=repr((host["table"], key)) if key and host.get("table") else None,
                   restore=host.get("restore"), keeps_versions=bool(host.get("keeps_versions")),
                   ends_at_tail=bool(host.get("ends_at_tail")), reports_empty=bool(host.get("reports_empty")),
                   columns=host.get("columns"))


class Streams(dict):
    """Streams by namespace and name."""

    def __missing__(self, names: tuple):
        raise ConfigError(f"the catalog does not contain the stream '{names[1]}'"
                          + (f" in the namespace '{names[0]}'" if names[0] else ""))


class Batch:
    """The messages that are stored together."""

    def __init__(self, collection: type):
        self.records: dict = collections.defaultdict(collection)  # by Stream
        self.states: list = []  # STATE messages as they came, to send back after the records are stored
        self.complete: list = []  # streams that have had their last record
        self.count = 0
        self.bytes = 0
        self.began = 0.0

    def __bool__(self) -> bool:
        return self.count > 0

    def full(self) -> bool:
        return self.bytes >= BATCH_BYTES_MAX or self.count >= BATCH_RECORDS_MAX

    def seconds_left(self) -> float:
        return max(0.0, self.began + BATCH_SECONDS_MAX - time.monotonic())


class Input:
    """The host's messages, sorted into batches."""

    def __init__(self, descriptor: int, streams: list, collection: type = list):
        """`collection` is the type that holds the records of one stream."""
        self.ended = False
        self._collection = collection
        self._descriptor = descriptor
        self._streams = Streams({(stream.namespace, stream.name): stream for stream in streams})
        self._partial = bytearray()
        self._run = uuid.uuid4().hex
        self._unnamed = 0

    def next_batch(self) -> Batch:
        """Waits for messages. The batch ends when it is full, 0.5 s old, or when a STATE is followed by silence."""
        batch = Batch(self._collection)
        while not self.ended and not batch.full():
            patience = IDLE_SECONDS
            if batch:
                patience = min(QUIET_SECONDS, batch.seconds_left()) if batch.states else batch.seconds_left()
            if not select.select([self._descriptor], [], [], patience)[0]:
                break
            self._add(self._lines(), batch)
            if batch and not batch.seconds_left():
                break
        return batch

    def has_more(self) -> bool:
        return bool(select.select([self._descriptor], [], [], 0)[0])

    def _lines(self) -> bytes:
        """The whole lines among what has arrived."""
        chunk = os.read(self._descriptor, READ_BYTES)
        self.ended = not chunk
        end = len(chunk) if self.ended else chunk.rfind(b"\n") + 1
        if not end and not self.ended:
            self._partial += chunk
            return b""
        lines = bytes(self._partial) + chunk[:end]
        self._partial = bytearray(chunk[end:])
        return lines

    def _add(self, text: bytes, batch: Batch) -> None:
        lines = list(filter(bytes.strip, text.split(b"\n")))
        if not lines:
            return
        if not batch:
            batch.began = time.monotonic()
        batch.count += len(lines)
        batch.bytes += len(text)
        try:
            messages = decode("[" + b",".join(lines).decode() + "]")  # one call for all: it is the slowest step
        except ValueError:
            messages = []
        if len(messages) != len(lines):
            raise ConnectorError("an input line is not a valid JSON object in UTF-8")
        records = collections.defaultdict(list)
        for line, message in zip(lines, messages):
            kind = message.get("type")
            if kind == "RECORD":
                record = message["record"]
                if type(record["data"]) is not dict:
                    record["data"] = {"value": record["data"]}
                records[self._streams[record.get("namespace"), record["stream"]]].append(record)
                if record.get("id") is None:
                    # Made once, so that a batch that is stored again after a lost connection is not there twice.
                    self._unnamed += 1
                    record["id"] = f"{self._run}-{self._unnamed:012d}"
            elif kind == "STATE":
                batch.states.append(line)
            elif kind == "TRACE":
                status = message["trace"].get("stream_status") or {}
                if status.get("status") == "COMPLETE":
                    descriptor = status["stream_descriptor"]
                    batch.complete.append(self._streams[descriptor.get("namespace"), descriptor["name"]])
        for stream, added in records.items():
            batch.records[stream].extend(added)


class Store:
    """A database that takes batches."""

    collection: type = list  # the type in which `save` gets the records of each stream

    def save(self, records: dict, complete: list) -> None:
        """Stores records by Stream and completes streams; returns when it is durable."""
        raise NotImplementedError

    def verify(self, is_final: bool) -> None:
        """Reports stored records that were lost. Called after each batch, and regularly while the input is idle."""

    def close(self) -> None:
        raise NotImplementedError


class Destination(Connector):
    """A connector whose `write` stores batches: a subclass says where."""

    def open(self, config: dict, streams: list, output: Output) -> Store:
        raise NotImplementedError

    def write(self, config: dict, catalog: dict, descriptor: int, output: Output) -> None:
        streams = [Stream.of(configured) for configured in catalog["streams"]]
        store = self.open(config, streams, output)
        source = Input(descriptor, streams, store.collection)
        gc.disable()  # batches have no cycles, and looking for some takes a third of the time
        collected = time.monotonic()
        with ThreadPoolExecutor(1) as saver:  # the database stores one batch while the next one is read
            saving = None
            while not source.ended:
                batch = source.next_batch()
                if source.ended:
                    batch.complete += [stream for stream in streams if stream.complete_at_end]
                if saving is not None:
                    saving.result()
                saving = saver.submit(save, batch, store, output, source.ended)
                if source.ended or not source.has_more():
                    saving.result()
                if time.monotonic() - collected > COLLECT_SECONDS:
                    gc.collect()
                    collected = time.monotonic()
        store.close()


def save(batch: Batch, store: Store, output: Output, is_final: bool) -> None:
    if batch.records or batch.complete:
        store.save(batch.records, batch.complete)
    for state in batch.states:
        output.echo(state)
    store.verify(is_final)
