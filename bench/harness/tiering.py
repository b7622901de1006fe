"""Tiering to MinIO: the size of objects, appends during uploads, cold reads, and memory as the history grows."""
import functools
import json
import os
import pathlib
import random
import time
from collections.abc import Callable
from typing import Any

from harness import compression, loads, settings
from harness.interleave import interleave
from harness.latency_proxy import LatencyProxy
from harness.minio import MinIO
from harness.report import Report, median, number
from harness.servers import Millrace

EVENT_BYTES, LARGE_EVENT_BYTES = 240, 1024
SIZE_EVENTS = int(os.environ.get("TIER_EVENTS", "50000"))
READ_MB = int(os.environ.get("TIER_READ_MB", "600"))
"""The default exceeds the tier's cache even when compressed, so every run downloads every object."""
LATENCY_MS = int(os.environ.get("TIER_LATENCY_MS", "25"))
MEMORY_MB = settings.integers("TIER_MEMORY_MB", "1000,10000")
SAMPLE_BYTES = 4 << 20
"""Events repeat after this many bytes, which is far more than one compressed block."""
BATCH_RECORDS = 500
UPLOAD_TIMEOUT_SECONDS = 600
COLD = {"local": "0s"}
READ_FORMATS = {"JSON pages": "application/json", "NDJSON": "application/x-ndjson",
                "raw": "application/octet-stream;framing=newline"}


def event(rng: random.Random, size: int) -> str:
    """Returns an order of exactly `size` bytes. A large one contains further orders, so it compresses no better."""
    order = compression.order(rng) | {"note": ""}
    if size > 2 * EVENT_BYTES:
        order["related"] = [json.loads(event(rng, EVENT_BYTES)) for _ in range(size // EVENT_BYTES - 1)]
    room = size - len(json.dumps(order, separators=(",", ":")))
    order["note"] = " ".join(rng.choices(compression.WORDS, k=room // 2))[:room]
    return json.dumps(order, separators=(",", ":"))


@functools.cache
def sample(size: int) -> str:
    rng = random.Random(1)
    return "".join(event(rng, size) + "\n" for _ in range(SAMPLE_BYTES // size))


class Stream:
    def __init__(self, server: Any, name: str, event_bytes: int, **fields: object) -> None:
        self.server, self.path, self.event_bytes = server, f"/v1/streams/{name}", event_bytes
        self.file = pathlib.Path(server.directory, f"{name}.ndjson")
        self.file.write_text(sample(event_bytes))
        server.call("PUT", self.path, fields)

    def load(self, program: str, query: str = "", **options: Any) -> dict[str, Any]:
        return loads.load(
            program, port=self.server.port, pids=self.server.pids(), path=f"{self.path}/records{query}", **options)

    def append(self, query: str = "", **options: Any) -> dict[str, Any]:
        return self.load("append-http1", query, records_file=self.file, record_bytes=self.event_bytes, **options)

    def fill(self, megabytes: int, query: str = "") -> None:
        self.append(query, connections=4, batch=BATCH_RECORDS,
                    requests=max(1, megabytes * 10**6 // (BATCH_RECORDS * self.event_bytes)))

    def status(self) -> Any:
        return self.server.call("GET", f"{self.path}/tier")

    def evict(self) -> None:
        """Waits until all records are only in the bucket."""
        self.server.call("PATCH", self.path, {"tier": COLD})
        deadline = time.monotonic() + UPLOAD_TIMEOUT_SECONDS
        while (shard := self.status()["shards"][0])["local_from"] != shard["tail"]:
            if time.monotonic() > deadline:
                raise RuntimeError(f"{self.path} was not uploaded: {self.server.call('GET', '/v1/problems')}")
            time.sleep(0.1)

    def read(self, accept: str, start: int = 0) -> dict[str, Any]:
        records = int(self.status()["shards"][0]["tail"]) - start
        if accept == "application/json":
            return self.load("read-pages", records=records)
        return self.load("catch-up", f"?from={start}&limit=10000&max_bytes=16777216", accept=accept, records=records)


def tiering_server(bucket: MinIO, proxy: LatencyProxy | None = None) -> Millrace:
    """The short interval only keeps the last records of a stream from waiting for a full object."""
    flags = [proxy.endpoint if proxy and flag == bucket.endpoint else flag for flag in bucket.flags]
    return Millrace(options=(*flags, "--tier-upload-interval", "1s"))


def size(report: Report, bucket: MinIO) -> None:
    cases: dict[str, dict[str, Any]] = {
        "in batches of 100": {"connections": 4, "batch": 100, "requests": SIZE_EVENTS // 100},
        "singly, with keys": {"query": "?key_pointer=/customer", "connections": 64, "requests": SIZE_EVENTS}}
    with tiering_server(bucket) as server:
        for index, (label, options) in enumerate(cases.items()):
            stream = Stream(server, f"s{index}", EVENT_BYTES)
            stream.append(**options)
            stream.evict()
            status = stream.status()
            sizes = {key: int(status[key]) / int(status["uploaded_records"]) for key in ("bytes", "stored_bytes")}
            report.keep(label, [sizes])
            report.check(f"bucket size × JSON size, appended {label}", sizes["stored_bytes"] / EVENT_BYTES, most=1 / 3)
    report.table([f"{EVENT_BYTES} B events, appended", "local bytes per event", "bucket bytes per event"], [
        [label, *map(number, report.data[label][0].values())] for label in cases])


def append_run(event_bytes: int, is_tiered: bool, server: Any) -> dict[str, Any]:
    """Both contenders start with a backlog, so that uploads already run when the measurement starts."""
    stream = Stream(server, "s", event_bytes)
    stream.fill(min(64, READ_MB))
    if is_tiered:
        server.call("PATCH", stream.path, {"tier": COLD})
    before = int(stream.status()["shards"][0]["tail"])
    result = stream.append(connections=64, seconds=settings.SECONDS)
    status = stream.status()
    return result | {"uploaded_share": int(status["uploaded_records"]) / (int(status["shards"][0]["tail"]) - before)}


def appends(report: Report, bucket: MinIO) -> None:
    for event_bytes in settings.integers("TIER_APPEND_BYTES", f"{EVENT_BYTES},{LARGE_EVENT_BYTES}"):
        plain, tiered = f"{event_bytes} B, no bucket", f"{event_bytes} B, uploading"
        interleave(report, [
            (plain, Millrace, functools.partial(append_run, event_bytes, False)),
            (tiered, lambda: tiering_server(bucket), functools.partial(append_run, event_bytes, True))])
        report.rates([plain, tiered], plain)
        share = median(report.data[tiered], "uploaded_share")
        report.lines += [
            f"For each appended record, {share:.2f} were uploaded meanwhile. Below 1, the backlog grows.", ""]
        report.check(f"{event_bytes} B appends while uploading × without a bucket",
                     report.ratio(tiered, plain, "answers_per_second"), least=0.9)


def reads(report: Report, bucket: MinIO) -> None:
    with tiering_server(bucket) as server:
        streams = {name: Stream(server, name, EVENT_BYTES) for name in ("local", "cold")}
        for stream in streams.values():
            stream.fill(READ_MB)
        streams["cold"].evict()
        for _ in range(settings.RUNS):
            for form, accept in READ_FORMATS.items():
                for name, stream in streams.items():
                    report.data.setdefault(f"{form}, {name}", []).append(stream.read(accept))
    key = "megabytes_per_second"
    report.table([f"sequential read of {READ_MB} MB", "MB/s from the page cache", "MB/s from the bucket"], [
        [form, *(number(median(report.data[f"{form}, {name}"], key)) for name in streams)] for form in READ_FORMATS])
    for form in READ_FORMATS:
        report.check(f"cold read × local read, {form}", report.ratio(f"{form}, cold", f"{form}, local", key), least=0.5)


def latency(report: Report, bucket: MinIO) -> None:
    """Both contenders read through the proxy, so that only the delay differs."""
    delays_ms = {"no latency": 0, f"{LATENCY_MS} ms of latency": LATENCY_MS}
    with LatencyProxy(bucket.port) as proxy, tiering_server(bucket, proxy) as server:
        stream = Stream(server, "cold", EVENT_BYTES)
        stream.fill(READ_MB)
        stream.evict()
        for _ in range(settings.RUNS):
            for form, accept in READ_FORMATS.items():
                for name, delay_ms in delays_ms.items():
                    proxy.delay_seconds = delay_ms / 1000
                    report.data.setdefault(f"{form}, {name}", []).append(stream.read(accept))
    key, (near, far) = "megabytes_per_second", delays_ms
    report.table([f"cold read of {READ_MB} MB", *(f"MB/s with {name}" for name in delays_ms)], [
        [form, *(number(median(report.data[f"{form}, {name}"], key)) for name in delays_ms)] for form in READ_FORMATS])
    for form in READ_FORMATS:
        report.check(f"cold read with {far} × with {near}, {form}",
                     report.ratio(f"{form}, {far}", f"{form}, {near}", key), least=0.8)


def memory(report: Report, bucket: MinIO) -> None:
    """Each sample follows the same work, which fills the caches: appending, uploading and reading the first size."""
    step_mb, runs = MEMORY_MB[0], []
    with tiering_server(bucket) as server:
        stream = Stream(server, "s", LARGE_EVENT_BYTES, tier=COLD)
        stored_mb = start = 0
        for target_mb in MEMORY_MB:
            while stored_mb < target_mb:
                start = int(stream.status()["shards"][0]["tail"])
                stream.fill(step_mb)
                stream.evict()
                stored_mb += step_mb
            stream.read(READ_FORMATS["raw"], start)
            runs.append({"stored_mb": stored_mb, "resident_mb": server.resident_bytes() / 1e6})
    report.keep("memory", runs)
    report.table(["MB of tiered records", "resident MB"], [list(map(number, run.values())) for run in runs])
    report.check(f"memory with {stored_mb:,} MB × with {step_mb:,} MB",
                 runs[-1]["resident_mb"] / runs[0]["resident_mb"], most=1.2)


PARTS: dict[str, Callable[[Report, MinIO], None]] = {
    "size": size, "appends": appends, "reads": reads, "latency": latency, "memory": memory}


def measure() -> Report:
    names = os.environ.get("TIER_PARTS", ",".join(PARTS)).split(",")
    if unknown := [name for name in names if name not in PARTS]:
        raise SystemExit(f"TIER_PARTS contains {', '.join(unknown)}. Choose from {', '.join(PARTS)}.")
    report = Report("Tiering to MinIO on loopback, which shares the load generator's core")
    with MinIO() as bucket:
        for name in names:
            PARTS[name](report, bucket)
    return report


ALL = {"tiering": measure}
