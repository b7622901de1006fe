"""Nexmark on Millrace and on Apache Flink, with the results of both checked against DuckDB."""
import collections
import itertools
import json
import os
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from typing import Any

from harness import machine, nexmark_events, settings
from harness.flink import Flink
from harness.nexmark_queries import OMITTED, QUERIES, Query
from harness.report import Report, number
from harness.sql import BATCH_RECORDS, SQLServer

Rows = collections.Counter[str]
"""The number of times that each row occurs, with its values joined by commas."""

EVENTS = int(os.environ.get("NEXMARK_EVENTS", "1000000"))
FLINK, DURABLE_FLINK = "Flink", "durable Flink"
"""The first discards its results and has no checkpoints. The second has checkpoints and a file sink."""
STALL_SECONDS = 60
TICK_SECONDS = 1 / os.sysconf("SC_CLK_TCK")
MEASURABLE_SECONDS = 20 * TICK_SECONDS
FLINK_SECONDS_MIN, FLINK_JOBS_MAX = 5, 5
"""A short Flink job is repeated until it has used this much CPU time, because the cost of its startup varies."""


def expected_rows(queries: dict[str, Query], data: pathlib.Path) -> dict[str, Rows]:
    request = {"tables": nexmark_events.COLUMNS, "statements": [one.duckdb or one.sql for one in queries.values()]}
    output = subprocess.run(
        [settings.BENCH / ".venv/bin/python", settings.BENCH / "peers/nexmark_duckdb.py"],
        input=json.dumps(request).encode(), cwd=data, check=True, stdout=subprocess.PIPE).stdout
    return {name: Rows(json.loads(line)) for name, line in zip(queries, output.splitlines(), strict=True)}


def check(label: str, rows: Rows, expected: Rows) -> None:
    if not expected:
        raise RuntimeError(f"{label}: the expected result is empty. Raise NEXMARK_EVENTS.")
    if rows != expected:
        missing, extra = expected - rows, rows - expected
        raise RuntimeError(
            f"{label} differs from DuckDB: {missing.total()} rows are missing, such as {list(missing)[:3]}, "
            f"and {extra.total()} are extra, such as {list(extra)[:3]}")


def load(server: SQLServer, data: pathlib.Path) -> None:
    for table in nexmark_events.COLUMNS:
        server.call("PUT", f"/v1/streams/{table}", {})
        path = f"/v1/streams/{table}/records" + ("" if table == "bid" else "?key_pointer=/id")
        with (data / f"{table}.ndjson").open("rb") as file:
            while batch := b"".join(itertools.islice(file, BATCH_RECORDS // 2)):
                server.fetch(path, batch, "application/x-ndjson")
    os.sync()


def close_windows(server: SQLServer) -> None:
    """Appends a much later event to each stream. It closes all earlier windows, and its own stay open."""
    event = json.dumps({"ts": nexmark_events.START_MS + EVENTS + 3_600_000}).encode()
    for table in ("person", "auction", "bid"):
        server.fetch(f"/v1/streams/{table}/records", event, "application/json")


def wait_until_done(server: SQLServer, path: str, records_out: int) -> None:
    """Waits until the query or view has processed its input and written at least that many records."""
    progress, deadline = None, 0.0
    while True:
        status = server.call("GET", path)
        if status["state"] == "running" and status["lag"] == "0" and int(status["records_out"]) >= records_out:
            return
        if progress != (current := (status.get("records_in"), status.get("records_out"))):
            progress, deadline = current, time.monotonic() + STALL_SECONDS
        if status["state"] == "failed" or time.monotonic() > deadline:
            raise RuntimeError(f"{path} stopped before it had written {records_out:,} records: {status}")
        time.sleep(0.05)


def results(server: SQLServer, name: str, is_view: bool) -> Iterator[dict[str, Any]]:
    position = ""
    while is_view:
        page = server.call("GET", f"/v1/views/{name}/rows?page_size=1000{position}")
        yield from page["items"]
        if not page["next_page_token"]:
            return
        position = f"&page_token={page['next_page_token']}"
    while True:
        page = server.call("GET", f"/v1/streams/{name}/records?limit=10000{position}")
        yield from page["records"]
        if page["up_to_date"]:
            return
        position = f"&cursor={page['cursor']}"


def run_millrace(server: SQLServer, name: str, query: Query, expected: Rows) -> dict[str, float]:
    path = f"/v1/{'views' if query.is_view else 'queries'}/{name}"
    started, before = time.perf_counter(), server.cpu_seconds()
    layers = {f"/v1/views/{layer}": body for layer, body in query.layers.items()}
    for layer, body in layers.items():
        server.call("PUT", layer, body)
    server.call("PUT", path, {"sql": query.sql, **query.settings, **({} if query.is_view else {"into": name})})
    for layer in layers:
        wait_until_done(server, layer, 1)
    wait_until_done(server, path, expected.total())
    if layers:
        server.call("GET", f"{path}/rows?fresh=true&page_size=1")
    run = {"seconds": time.perf_counter() - started, "cpu_seconds": max(TICK_SECONDS, server.cpu_seconds() - before)}
    rows = Rows(", ".join(map(str, row["value"].values())) for row in results(server, name, query.is_view))
    check(f"{name} on Millrace", rows, expected)
    for created in [path, *reversed(layers)]:
        server.call("DELETE", created)
    return run | {"rows": rows.total(), "events": EVENTS}


def measure_millrace(report: Report, queries: dict[str, Query], data: pathlib.Path) -> None:
    with SQLServer() as server:
        load(server, data)
        for uses_event_time in (False, True):
            if uses_event_time:
                close_windows(server)
            for name, query in queries.items():
                if query.uses_event_time == uses_event_time:
                    print(f"{name}: Millrace", file=sys.stderr, flush=True)
                    expected = expected_rows({name: query}, data)[name]  # All results together take gigabytes.
                    report.keep(f"{name}, Millrace", [run_millrace(server, name, query, expected)])


def run_flink(flink: Flink, sql: str, data: pathlib.Path, empty: pathlib.Path, is_durable: bool) -> dict[str, float]:
    """Returns the mean cost of the job without its startup."""
    costs: list[float] = []
    startups = []
    while sum(costs) < FLINK_SECONDS_MIN and len(costs) < FLINK_JOBS_MAX:
        total = flink.cost(sql, data, is_durable)
        startups.append(flink.cost(sql, empty, is_durable))
        costs.append(total - startups[-1])
    return {"cpu_seconds": max(TICK_SECONDS, statistics.mean(costs)), "startup_seconds": statistics.mean(startups),
            "jobs": len(costs)}


def measure_flink(report: Report, queries: dict[str, Query], data: pathlib.Path) -> None:
    sample = nexmark_events.write(data.with_name("sample"), min(EVENTS, max(5000, EVENTS // 10)))
    empty = nexmark_events.write(data.with_name("empty"), 0)
    expected = expected_rows(queries, sample)
    with Flink(data.parent) as flink:
        for name, query in queries.items():
            if query.flink is None:
                continue
            print(f"{name}: Flink", file=sys.stderr, flush=True)
            sql = query.flink or query.sql
            check(f"{name} on Flink", flink.rows(sql, sample), expected[name])
            flink.cost(sql, data, is_durable=False)  # Warms up the JVM.
            report.keep(f"{name}, {FLINK}", [run_flink(flink, sql, data, empty, is_durable=False)])
            # This also warms up the sink.
            check(f"{name} on {DURABLE_FLINK}", flink.written_rows(sql, sample), expected[name])
            report.keep(f"{name}, {DURABLE_FLINK}", [run_flink(flink, sql, data, empty, is_durable=True)])


def comparable(runs: dict[str, list[dict[str, Any]]]) -> list[str]:
    """Returns the queries that took a measurable time on every system. A time near zero would dominate the mean."""
    short = {label.partition(",")[0] for label, [run, *_] in runs.items() if run["cpu_seconds"] < MEASURABLE_SECONDS}
    return [name for name in QUERIES if {f"{name}, Millrace", f"{name}, {FLINK}"} <= runs.keys() and name not in short]


def summarize(report: Report, queries: dict[str, Query]) -> None:
    def cells(ours: float, *others: float) -> list[str]:
        return [number(ours), *(cell for theirs in others for cell in (number(theirs), f"{ours / theirs:.2f}"))]

    table, rates = [], {}
    for name, query in queries.items():
        run = report.data[f"{name}, Millrace"][0]
        if name in comparable(report.data):
            rates[name] = [
                EVENTS / report.data[f"{name}, {system}"][0]["cpu_seconds"]
                for system in ("Millrace", FLINK, DURABLE_FLINK)]
            figures = cells(*rates[name])
        else:
            reason = "" if query.flink is None else "too short to compare"
            figures = [number(EVENTS / run["cpu_seconds"]), "", reason, "", ""]
        table.append([f"{name} {query.title}", f"{run['rows']:,}", *figures])
    if rates:
        means = [statistics.geometric_mean(column) for column in zip(*rates.values(), strict=True)]
        table.append([f"geometric mean of {len(rates)}", "", *cells(*means)])
        report.check("geometric mean, × Flink", means[0] / means[1], least=1.2)
        ratio, slowest = min((ours / theirs, name) for name, (ours, theirs, _) in rates.items())
        report.check(f"the query that is furthest behind ({slowest}), × Flink", ratio, least=0.6)
    seconds, label = min((runs[0]["cpu_seconds"], label) for label, runs in report.data.items())
    report.check(f"CPU time of the shortest measurement ({label})", seconds, least=MEASURABLE_SECONDS, unit=" s")
    report.table(
        [f"{EVENTS:,} events, one run", "rows", "Millrace, events/CPU-second", "Flink, events/CPU-second", "× Flink",
         "Flink with checkpoints and a file sink, events/CPU-second", "× that"],
        table)
    report.table(["omitted", "reason"], [list(entry) for entry in OMITTED.items()])


def measure() -> Report:
    names = os.environ.get("NEXMARK_QUERIES", ",".join(QUERIES)).split(",")
    if not set(names) <= set(QUERIES):
        sys.exit(f"NEXMARK_QUERIES is {','.join(names)!r}, but must list some of {','.join(QUERIES)}.")
    queries = {name: QUERIES[name] for name in names}
    report = Report("Nexmark", machine.hardware())
    with tempfile.TemporaryDirectory(prefix="millrace-bench-", dir=settings.DATA) as directory:
        data = nexmark_events.write(pathlib.Path(directory).resolve() / "events", EVENTS)
        measure_millrace(report, queries, data)
        measure_flink(report, queries, data)
    summarize(report, queries)
    return report


ALL = {"nexmark": measure}
