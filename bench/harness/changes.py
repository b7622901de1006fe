"""Compares this build with another one (BEFORE), and names the workloads that have become slower.

The speed of a shared machine changes by a fifth from one second to the next. Both builds therefore run simultaneously
on the same core, and the result is their work per CPU-second. That detects a difference of 3 %, where consecutive runs
hardly detect 15 %. Historical reads alternate in short passes and are compared by elapsed time instead, because a
single reader also loses throughput when the server waits without using the CPU.
"""
import contextlib
import functools
import os
import pathlib
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from harness import loads, realistic, settings, subscriptions, workloads
from harness.report import Report, number
from harness.servers import Millrace, NotFound

Run = dict[str, Any]
Load = Callable[[], Run]
Prepare = Callable[[Any], Load]
"""Creates what a workload needs on a fresh server, and returns the function that measures it."""

RATIO_MIN = 0.9
WARMUP_SECONDS = 0.5
HISTORY_GB = 0.5
PAGE_RECORDS = 200_000
LARGE_PAGES = "/v1/streams/s00000/shards/0/records?from=earliest&limit=10000&max_bytes=16777216"


class Unsupported(Exception):
    """The build in BEFORE lacks a route that the workload needs."""


@dataclass(frozen=True)
class Workload:
    description: str
    prepare: Prepare
    unit: str = "responses/CPU-second"
    key: str = "answers_per_server_second"
    alternates: bool = False
    needs_endpoint: bool = False


def appends(streams: int = 10, warmup: float = WARMUP_SECONDS, **options: Any) -> Prepare:
    def prepare(server: Any) -> Load:
        server.make_streams(streams)
        return functools.partial(loads.append, server, streams=streams, warmup=warmup, **options)
    return prepare


def http2_appends(server: Any) -> Load:
    server.make_streams(10)
    body = pathlib.Path(server.directory, "body.json")
    body.write_bytes(workloads.sample_record(1024))
    return functools.partial(loads.http2, server, server.port, False, 8, str(body))


def appends_with(headers: realistic.Headers) -> Prepare:
    def prepare(server: Any) -> Load:
        return functools.partial(
            loads.append, server, streams=1, connections=64, keys=realistic.KEYS, warmup=WARMUP_SECONDS,
            headers=realistic.prepare_appends(server, headers))
    return prepare


def keyed_batches(server: Any) -> Load:
    server.make_streams(1, realistic.SHARDS)
    return functools.partial(realistic.send_batches, server, keyed=True, warmup=WARMUP_SECONDS)


def history(accept: str, path: str = LARGE_PAGES) -> Prepare:
    def prepare(server: Any) -> Load:
        server.make_streams(1)
        records = workloads.fill(server, HISTORY_GB)
        return functools.partial(
            loads.load, "catch-up", port=server.port, pids=server.pids(), path=path, accept=accept,
            records=records)
    return prepare


def json_pages(server: Any) -> Load:
    realistic.fill_for_pages(server, PAGE_RECORDS)
    return functools.partial(realistic.read_pages, server, PAGE_RECORDS)


def pulls(server: Any) -> Load:
    records = subscriptions.RECORDS // 2  # Each build has half of the core.
    subscriptions.prepare(server, records, 256, 4, subscriptions.KEYS, ordering="key", max_in_flight=20_000)
    return functools.partial(
        loads.load, "pull-http1", port=server.port, pids=server.pids(), subscription="bench", records=records,
        record_bytes=256, keys=subscriptions.KEYS, batch=subscriptions.BATCH, ordering="key", consumers=16,
        seconds=settings.SECONDS, warmup=WARMUP_SECONDS)


def fanout(burst: int) -> Prepare:
    def prepare(server: Any) -> Load:
        server.make_streams(1)
        return functools.partial(loads.fanout, server, 200, burst=burst, warmup=WARMUP_SECONDS)
    return prepare


def webhooks(server: Any) -> Load:
    records = subscriptions.WEBHOOK_RECORDS // 2  # Each build has half of the core.
    server.make_streams(1, 4)
    loads.fill(server, records, 1024, subscriptions.KEYS)
    return functools.partial(subscriptions.deliver_backlog, server, "key", records)


WORKLOADS = {
    "append-64": Workload("1 KiB, 64 connections", appends(connections=64)),
    "append-256": Workload("1 KiB, 256 connections", appends(connections=256)),
    # An event loop caches the parsed headers of fewer requests than this.
    "append-streams": Workload("1 KiB, 2,000 streams", appends(streams=2000, warmup=1, connections=256)),
    "append-http2": Workload("1 KiB, HTTP/2, 8 × 32", http2_appends),
    "append-keys": Workload(
        "1 KiB, 8 shards, record and idempotency keys",
        appends_with(realistic.Headers(record_key=True, idempotency_key=True))),
    "append-token": Workload("the same with a token", appends_with(realistic.ALL_HEADERS)),
    "batch-plain": Workload("100 records of 256 B", appends(connections=16, batch=100, record_bytes=256)),
    "batch-keyed": Workload("the same with `key_pointer`, 8 shards", keyed_batches),
    "read-ndjson": Workload(
        "1 KiB, large NDJSON pages", history("application/x-ndjson"), "MB/s", "megabytes_per_second", alternates=True),
    "read-raw": Workload(
        "1 KiB, large pages of raw values", history("application/octet-stream;framing=newline"), "MB/s",
        "megabytes_per_second", alternates=True),
    "read-json": Workload(
        "240 B, default JSON pages, 8 shards", json_pages, "records/s", "records_per_second", alternates=True),
    "pull": Workload("256 B, key ordering, 16 consumers", pulls, "messages/CPU-second"),
    "fanout-single": Workload(
        "200 SSE readers, single events", fanout(1), "deliveries/CPU-second", "deliveries_per_server_second"),
    "fanout-bursts": Workload(
        "200 SSE readers, bursts of 16", fanout(16), "deliveries/CPU-second", "deliveries_per_server_second"),
    "webhooks": Workload("1 KiB, key ordering", webhooks, "deliveries/CPU-second", needs_endpoint=True),
}


@contextlib.contextmanager
def prepared(workload: Workload) -> Iterator[tuple[Load, Load]]:
    """Starts both builds, and yields the loads for BEFORE and for this build."""
    def server(endpoint_port: int, **arguments: Any) -> Any:
        return subscriptions.Webhooks(endpoint_port, **arguments) if workload.needs_endpoint else Millrace(**arguments)

    with (server(settings.PORT + 8, binary=settings.BEFORE, port=settings.BEFORE_PORT) as old,
          server(settings.PORT + 7) as new,
          ThreadPoolExecutor() as pool):
        # If one server were filled later than the other, more of its checkpoints would fall into the measurement.
        before, after = pool.submit(workload.prepare, old), pool.submit(workload.prepare, new)
        if isinstance(error := before.exception(), NotFound):
            raise Unsupported(error.request)
        yield before.result(), after.result()


def run_simultaneously(workload: Workload) -> list[tuple[float, float]]:
    pairs = []
    for _ in range(settings.RUNS):
        with prepared(workload) as both, ThreadPoolExecutor() as pool:
            before, after = pool.map(lambda load: load()[workload.key], both)
        pairs.append((before, after))
    return pairs


def run_alternately(workload: Workload) -> list[tuple[float, float]]:
    pairs = []
    with prepared(workload) as both:
        for load in both:
            load()  # The first pass overlaps with the checkpoints of the fill.
        for _ in range(settings.RUNS):
            passes: list[list[float]] = []
            deadline = time.monotonic() + settings.SECONDS
            while not passes or time.monotonic() < deadline:
                passes.append([load()[workload.key] for load in both])
            before, after = map(statistics.median, zip(*passes, strict=True))
            pairs.append((before, after))
    return pairs


def select(prefixes: list[str]) -> dict[str, Workload]:
    for prefix in prefixes:
        if not any(name.startswith(prefix) for name in WORKLOADS):
            sys.exit(f"No row starts with {prefix!r}. The rows are {', '.join(WORKLOADS)}.")
    return {name: one for name, one in WORKLOADS.items() if not prefixes or name.startswith(tuple(prefixes))}


def compare(prefixes: list[str]) -> int:
    """Measures the rows that start with one of `prefixes`, or all rows. Returns 1 if one is over 10 % behind."""
    selected = select(prefixes)
    if not (os.path.isfile(settings.BEFORE) and os.access(settings.BEFORE, os.X_OK)):
        sys.exit("Set BEFORE to the binary to compare with: BEFORE=/old/millrace bench/run.sh change")
    rows, behind, skipped = [], [], []
    for name, workload in selected.items():
        try:
            pairs = run_alternately(workload) if workload.alternates else run_simultaneously(workload)
        except Unsupported as error:
            skipped.append(f"Skipped {name}, because BEFORE responded to `{error}` with 404.")
            continue
        ratios = [after / before for before, after in pairs]
        ratio = statistics.median(ratios)
        print(f"{name}: {ratio:.3f}", file=sys.stderr, flush=True)
        if ratio < RATIO_MIN:
            behind.append(f"{name} ({ratio:.3f})")
        rows.append([
            name, workload.description, workload.unit,
            *(number(statistics.median(rates)) for rates in zip(*pairs, strict=True)),
            f"{ratio:.3f}", f"{min(ratios):.3f}–{max(ratios):.3f}"])
    report = Report("This build compared with BEFORE")
    report.table(["row", "workload", "unit", "before", "after", "after ÷ before", "min–max"], rows)
    print(report.machine, report.markdown(" ".join(["change", *prefixes])), *skipped, sep="\n")
    limit = f"{100 * (1 - RATIO_MIN):.0f} %"
    if behind:
        print(f"More than {limit} behind BEFORE: {', '.join(behind)}.")
    else:
        print(f"None of the {len(rows)} measured rows is more than {limit} behind BEFORE.")
    return 1 if behind or not rows else 0
