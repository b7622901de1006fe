"""The benchmarks of views: latency, the cost of many views, recovery and takeover of a large view, and memory."""
import contextlib
import functools
import json
import os
import pathlib
import shutil
import signal
import statistics
import sys
import time
from collections.abc import Iterator
from typing import Any

from harness.nexmark import wait_until_done
from harness.nodes import Nodes
from harness.report import Report, micros
from harness.servers import call
from harness.sql import BATCH_RECORDS, Rows, SQLServer, peak_memory

APPENDS = int(os.environ.get("VIEW_APPENDS", "2000"))
RECOVERY_GROUPS = int(os.environ.get("VIEW_RECOVERY_GROUPS", "1000000"))
MEMORY_GROUPS = int(os.environ.get("VIEW_MEMORY_GROUPS", "10000000"))
RECORDS, VIEW = "/v1/streams/orders/records", "/v1/views/spend"
STATEMENT = "SELECT user, count(*) AS n, sum(total) AS spent FROM orders GROUP BY user"
FANOUT_VIEWS = 100
FANOUT_APPENDS = int(os.environ.get("VIEW_FANOUT_APPENDS", "100"))
FANOUT_PAUSE_SECONDS = 0.25
"""Long enough for every view to process an append before the next one. Unwatched views still combine appends."""
CLUSTER_WAIT_SECONDS = 600


def create_view(server: SQLServer) -> None:
    server.call("PUT", "/v1/streams/orders", {})
    server.call("PUT", VIEW, {"sql": STATEMENT})


def user(number: int) -> str:
    """A different name for each number, in scattered order."""
    return f"u{number * 2_654_435_761 % 2**32:08x}"


def batches(start: int, end: int) -> Iterator[bytes]:
    for first in range(start, end, BATCH_RECORDS):
        numbers = range(first, min(end, first + BATCH_RECORDS))
        yield "".join(f'{{"user":"{user(number)}","total":7}}\n' for number in numbers).encode()


def add_groups(server: SQLServer, start: int, end: int) -> tuple[float, Rows]:
    """Appends a record for each new group, and returns the seconds until the view has them all."""
    started = time.perf_counter()
    for batch in batches(start, end):
        server.fetch(RECORDS, batch, "application/x-ndjson")
    wait_until_done(server, VIEW, end)
    seconds = time.perf_counter() - started
    check_size(server, end)
    return seconds, []


def check_size(server: SQLServer, groups: int) -> None:
    if (rows := int(server.call("GET", VIEW)["state_rows"])) != groups:
        raise RuntimeError(f"the view has {rows:,} rows instead of {groups:,}")


def latency(report: Report) -> None:
    samples = []
    with (SQLServer() as server, contextlib.closing(server.connection()) as writer,
          contextlib.closing(server.connection()) as reader):
        create_view(server)
        reader.timeout = 30
        reader.request("GET", f"{VIEW}/rows?live=ndjson")
        events = (json.loads(line) for line in reader.getresponse() if line.strip())
        next(event for event in events if "ready" in event)
        for number in range(APPENDS):
            started = time.perf_counter()
            call(writer, "POST", RECORDS, {"user": user(number % 100), "total": 7})
            event = next(events)
            samples.append((time.perf_counter() - started) * 1e6)
            if (event["key"], event["value"]["n"]) != (user(number % 100), number // 100 + 1):
                raise RuntimeError(f"append {number} caused the event {event}")
    percentiles = statistics.quantiles(samples, n=100, method="inclusive")
    run = {"p50_us": percentiles[49], "p99_us": percentiles[98], "max_us": max(samples)}
    report.keep("latency", [run])
    report.table(
        [f"{APPENDS:,} appends", "p50", "p99", "max"], [["from append to view event", *map(micros, run.values())]])
    report.check("from append to view event, p99", run["p99_us"] / 1000, most=20, unit=" ms")


def fanout(report: Report) -> None:
    views = [f"{VIEW}{number}" for number in range(FANOUT_VIEWS)]
    with SQLServer() as server:
        server.call("PUT", "/v1/streams/orders", {})
        server.call("POST", RECORDS, {"user": user(0), "total": 7})
        for number, view in enumerate(views):
            server.call("PUT", view, {"sql": STATEMENT.replace("sum(total)", f"sum(total + {number})")})
            wait_until_done(server, view, 1)
        before = server.cpu_seconds()
        for _ in range(FANOUT_APPENDS):
            server.call("POST", RECORDS, {"user": user(0), "total": 7})
            time.sleep(FANOUT_PAUSE_SECONDS)
        for view in views:
            if (row := server.call("GET", f"{view}/rows/{user(0)}?fresh=true"))["n"] != FANOUT_APPENDS + 1:
                raise RuntimeError(f"{view} has the row {row} after {FANOUT_APPENDS + 1} appends")
        cpu_us = (server.cpu_seconds() - before) / FANOUT_APPENDS * 1e6
        changes = statistics.mean(int(server.call("GET", view)["records_out"]) - 1 for view in views)
    report.keep("fanout", [{"cpu_us": cpu_us, "changes_per_view": changes}])
    report.table(
        [f"{FANOUT_APPENDS:,} appends", "CPU time per append", "changes per view"],
        [[f"{FANOUT_VIEWS} views of one stream", micros(cpu_us), f"{changes:.0f}"]])


def recovery(report: Report) -> None:
    table = []
    with SQLServer() as server:
        create_view(server)
        add_groups(server, 0, RECOVERY_GROUPS)
        for count, (label, loses_file) in enumerate([("restart", False), ("rebuild from the journal", True)], start=2):
            server.signal(signal.SIGKILL)
            if loses_file:
                shutil.rmtree(pathlib.Path(server.directory, "data/sql-state"))
            started = time.perf_counter()
            server.start()
            server.call("POST", RECORDS, {"user": user(0), "total": 7})
            wait_until_done(server, VIEW, 0)
            row = server.call("GET", f"{VIEW}/rows/{user(0)}?fresh=true")
            seconds = time.perf_counter() - started
            if row["n"] != count:
                raise RuntimeError(f"after the {label}, the row is {row} instead of having the count {count}")
            check_size(server, RECOVERY_GROUPS)
            report.keep(label, [{"seconds": seconds}])
            table.append([label, f"{seconds:.2f} s"])
            report.check(f"{label}, {RECOVERY_GROUPS:,} groups", seconds, most=10, unit=" s")
    report.table([f"{RECOVERY_GROUPS:,} groups after kill -9", "until a new record is in the view"], table)


def call_until_served(nodes: Nodes, method: str, path: str, body: bytes | None = None, key: str = "") -> Any:
    """Retries a request on a running node during a failover. An append needs the idempotency `key`."""
    node = next(node for node in nodes.nodes if node.running)
    headers = {"Content-Type": "application/x-ndjson", "Idempotency-Key": key} if body else {}
    deadline = time.monotonic() + CLUSTER_WAIT_SECONDS
    while True:
        status, content = node.call(method, path, body, headers, timeout=CLUSTER_WAIT_SECONDS)
        if status == 200:
            return json.loads(content)
        if status not in (503, 504) or time.monotonic() > deadline:
            raise RuntimeError(f"{method} {path}: {status} {content!r}")
        time.sleep(0.05)


def takeover(report: Report) -> None:
    fresh_row = f"{VIEW}/rows/{user(0)}?fresh=true"
    with Nodes() as nodes:
        while len((nodes.ask("GET", "/v1/cluster")["view"] or {}).get("nodes", [])) < len(nodes.nodes):
            time.sleep(0.1)
        nodes.ask("PUT", "/v1/streams/orders", {})
        nodes.ask("PUT", VIEW, {"sql": STATEMENT})
        for number, batch in enumerate(batches(0, RECOVERY_GROUPS)):
            call_until_served(nodes, "POST", RECORDS, batch, key=f"batch-{number}")
        call_until_served(nodes, "GET", fresh_row)
        owner = nodes[nodes.ask("GET", VIEW)["node"]]
        started = time.perf_counter()
        owner.kill()
        call_until_served(nodes, "POST", RECORDS, next(batches(0, 1)), key="after-kill")
        row = call_until_served(nodes, "GET", fresh_row)
        seconds = time.perf_counter() - started
        status = call_until_served(nodes, "GET", VIEW)
        if row["n"] != 2 or int(status["state_rows"]) != RECOVERY_GROUPS:
            raise RuntimeError(f"after the takeover, the row is {row} and the view is {status}")
    report.keep("takeover", [{"seconds": seconds}])
    report.table(
        [f"{RECOVERY_GROUPS:,} groups after kill -9 of their node", "until a new record is in the view"],
        [["takeover by another node", f"{seconds:.2f} s"]])


def memory(report: Report) -> None:
    table, runs = [], []
    tenth = MEMORY_GROUPS // 10
    with SQLServer() as server:
        create_view(server)
        for start, end in ((0, tenth), (tenth, MEMORY_GROUPS)):
            run, _ = peak_memory(server, functools.partial(add_groups, server, start, end))
            runs.append(run | {"groups": end, "state_bytes": int(server.call("GET", VIEW)["state_bytes"])})
            table.append([
                f"{end:,}", f"{run['server']:.0f} MB", f"{run['worker']:.0f} MB",
                f"{runs[-1]['state_bytes'] / 1e6:.0f} MB", f"{run['seconds']:.1f} s"])
    report.keep("memory", runs)
    report.table(["groups", "server, peak", "largest worker, peak", "state on disk", "time"], table)
    for process in ("server", "worker"):
        growth = runs[1][process] - runs[0][process]
        report.check(f"memory growth of the {process}, ten times the groups", growth, most=32, unit=" MB")


def measure() -> Report:
    known = {"latency": latency, "fanout": fanout, "recovery": recovery, "takeover": takeover, "memory": memory}
    parts = os.environ.get("VIEW_PARTS", ",".join(known)).split(",")
    if not set(parts) <= set(known):
        sys.exit(f"VIEW_PARTS is {','.join(parts)!r}, but must list some of {','.join(known)}.")
    report = Report("Views")
    for part in parts:
        known[part](report)
    return report


ALL = {"views": measure}
