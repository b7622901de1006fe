"""The SQL benchmarks: scans beside DuckDB, filtered fan-out, append latency during a statement, and memory."""
import concurrent.futures
import contextlib
import functools
import json
import os
import pathlib
import random
import shutil
import signal
import subprocess
import sys
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterator
from typing import Any

from harness import loads, settings
from harness.interleave import Contender, interleave
from harness.report import Report, median, micros, number
from harness.servers import Millrace, Server

Run = dict[str, Any]
Rows = list[list[Any]]

RECORDS = int(os.environ.get("SQL_RECORDS", "2000000"))
READERS = int(os.environ.get("SQL_READERS", "2000"))
KEYS = 100_000
BATCH_RECORDS = 10_000
COLUMNS = "{id: 'BIGINT', customer: 'BIGINT', country: 'VARCHAR', total: 'BIGINT'}"
CONDITION = "total > 9900 AND country = 'DE'"
FILTER = f"SELECT id, total FROM orders WHERE {CONDITION}"
GROUP_BY = "SELECT customer, count(*), sum(total) FROM orders GROUP BY customer"
EVERY_EVENT = "mark LIKE 'T%' AND length(text) > 100"
"""Matches every event of the load generator, so that filtered and unfiltered readers receive the same bytes."""


class SQLServer(Millrace):
    """A server whose workers count towards its CPU time. They inherit its core."""

    def __init__(self, *options: str) -> None:
        super().__init__(options=("--sql-timeout", "1h", "--sql-idle-timeout", "1h", *options))

    def pids(self) -> str:
        """Returns the server and then its workers, which any of its threads may have started."""
        assert self.process is not None
        workers = []
        for task in pathlib.Path(f"/proc/{self.process.pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # The thread has ended.
                workers += (task / "children").read_text().split()
        return ",".join([str(self.process.pid), *sorted(workers)])

    def fetch(self, path: str, body: bytes | None = None, content_type: str = "text/plain") -> bytes:
        headers = {"Content-Type": content_type} if body else {"Accept": "application/x-ndjson"}
        with contextlib.closing(self.connection()) as connection:
            connection.request("POST" if body else "GET", path, body, headers)
            response = connection.getresponse()
            content = response.read()
        if response.status != 200:
            raise RuntimeError(f"{path}: {response.status} {content!r}")
        return content

    def statement(self, text: str) -> tuple[float, Rows]:
        """Returns the seconds until the last byte of the result, and its rows."""
        started = time.perf_counter()
        content = self.fetch("/v1/sql?format=ndjson", text.encode())
        return time.perf_counter() - started, [list(json.loads(line).values()) for line in content.splitlines()]

    def read(self, stream: str, start: str, where: str, select: str) -> tuple[float, Rows]:
        """Like `statement`, for a filtered read."""
        query = urllib.parse.urlencode({"from": start, "where": where, "select": select})
        started = time.perf_counter()
        content = self.fetch(f"/v1/streams/{stream}/records?{query}")
        seconds = time.perf_counter() - started
        return seconds, [list(json.loads(line)["value"].values()) for line in content.splitlines() if line]


@contextlib.contextmanager
def server_with_orders() -> Iterator[SQLServer]:
    """Yields a server with the stream `orders`, and the same records in `orders.ndjson` in its directory."""
    draw = random.Random(1).randrange
    countries = ["DE", "FR", "US", "GB", "JP", "BR", "IN", "CA", "ES", "IT"]
    with SQLServer() as server:
        server.call("PUT", "/v1/streams/orders", {})
        with open(f"{server.directory}/orders.ndjson", "wb") as file:
            for first in range(0, RECORDS, BATCH_RECORDS):
                lines = "".join(
                    f'{{"id":{order},"type":"order.created","customer":{draw(KEYS)},"country":"{countries[draw(10)]}",'
                    '"note":"the parcel left the warehouse at dawn","card":{"brand":"visa"},'
                    f'"total":{draw(10_000)}}}\n'
                    for order in range(first, min(RECORDS, first + BATCH_RECORDS))).encode()
                file.write(lines)
                server.fetch("/v1/streams/orders/records", lines, "application/x-ndjson")
        os.sync()
        yield server


def alternate(report: Report, measures: dict[str, Callable[[], Run]]) -> None:
    """Like `interleave`, for measurements that share a server."""
    for run in range(settings.RUNS):
        for label, measure in measures.items():
            print(f"run {run + 1}/{settings.RUNS}: {label}", file=sys.stderr, flush=True)
            report.data.setdefault(label, []).append(measure())


def duckdb(directory: str, statement: str) -> tuple[float, Rows]:
    table = f"read_ndjson('orders.ndjson', columns = {COLUMNS})"
    output = subprocess.run(
        ["taskset", "-c", settings.SERVER_CORE, settings.BENCH / ".venv/bin/python",
         settings.BENCH / "peers/run_duckdb.py", statement.replace("FROM orders", f"FROM {table}")],
        cwd=directory, check=True, stdout=subprocess.PIPE).stdout
    result = json.loads(output)
    return result["seconds"], result["rows"]


def scan(report: Report, server: SQLServer) -> None:
    # By label: the label of DuckDB's equivalent, the target, and the query.
    queries: dict[str, tuple[str, float, Callable[[], tuple[float, Rows]]]] = {
        "DuckDB, filter": ("DuckDB, filter", 0, lambda: duckdb(server.directory, FILTER)),
        "statement, filter": ("DuckDB, filter", 1, lambda: server.statement(FILTER)),
        "read, filter": ("DuckDB, filter", 1, lambda: server.read("orders", "earliest", CONDITION, "id, total")),
        "DuckDB, GROUP BY": ("DuckDB, GROUP BY", 0, lambda: duckdb(server.directory, GROUP_BY)),
        "statement, GROUP BY": ("DuckDB, GROUP BY", 0.8, lambda: server.statement(GROUP_BY))}
    expected: dict[str, Rows] = {}

    def measure(label: str) -> Run:
        base, _, query = queries[label]
        seconds, rows = query()
        rows.sort()
        if not rows or rows != expected.setdefault(base, rows):
            raise RuntimeError(f"{label}: the {len(rows)} rows are none, or differ from the first result of {base}")
        return {"seconds": seconds, "records_per_second": RECORDS / seconds, "rows": len(rows)}

    alternate(report, {label: functools.partial(measure, label) for label in queries})
    table = []
    for label, (base, least, _) in queries.items():
        runs = report.data[label]
        rates = [run["records_per_second"] for run in runs]
        ratio = median(runs, "records_per_second") / median(report.data[base], "records_per_second")
        table.append([
            label, number(median(runs, "records_per_second")), f"{number(min(rates))}–{number(max(rates))}",
            f"{runs[0]['rows']:,}", f"{ratio:.2f}"])
        if least:
            report.check(f"{label}, × DuckDB", ratio, least=least)
    report.table([f"{RECORDS:,} records", "records/s", "min–max", "rows", "× DuckDB"], table)


def latency(report: Report, server: SQLServer) -> None:
    def append() -> Run:
        return loads.append(server, streams=1, connections=1, warmup=0.5)

    def append_during_statements() -> Run:
        finished = threading.Event()

        def repeat() -> None:
            while not finished.is_set():
                server.statement(f"SELECT count(*) FROM orders WHERE {CONDITION}")

        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            statements = pool.submit(repeat)
            try:
                return append()
            finally:
                finished.set()
                statements.result()

    server.make_streams(1)
    alone, during = "appends alone", "appends during a statement"
    alternate(report, {alone: append, during: append_during_statements})
    report.rates([alone, during], alone)
    for quantile in ("p50", "p99"):
        key = f"latency_{quantile}_us"
        ratio = median(report.data[during], key) / median(report.data[alone], key)
        report.check(f"append {quantile} during a statement, × alone", ratio, most=1.5 if quantile == "p99" else 1.1)


def deliver(server: Server, burst: int, is_filtered: bool) -> Run:
    assert isinstance(server, SQLServer)
    server.make_streams(1)
    path = "/v1/streams/s00000/records"
    query = {"from": "tail", "live": "sse"}
    if is_filtered:
        query["where"] = EVERY_EVENT
        # Starts the first worker before the measurement.
        server.fetch(f"{path}?{urllib.parse.urlencode({'where': EVERY_EVENT})}")
    pids = set(server.pids().split(","))
    result = loads.fanout(
        server, READERS, burst=burst, warmup=0.5, **{"read-path": f"{path}?{urllib.parse.urlencode(query)}"})
    # The load generator counts only the processes that existed when it started.
    for pid in set(server.pids().split(",")) - pids:
        fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        result["server_cpu_seconds"] += (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
    return result | {"deliveries_per_server_second": result["deliveries"] / result["server_cpu_seconds"]}


def fanout(report: Report) -> None:
    bursts = {"single events": 1, "bursts of 16": 16}
    contenders: list[Contender] = [
        (f"{kind}, {name}", SQLServer, functools.partial(deliver, burst=burst, is_filtered=kind == "filtered"))
        for name, burst in bursts.items() for kind in ("unfiltered", "filtered")]
    interleave(report, contenders)
    key = "deliveries_per_server_second"
    report.table(
        [f"{READERS:,} SSE readers", "deliveries/s", "deliveries/CPU-second", "p99"],
        [[label, number(median(report.data[label], "deliveries_per_second")), number(median(report.data[label], key)),
          micros(median(report.data[label], "latency_p99_us"))] for label, _, _ in contenders])
    for name in bursts:
        cost = median(report.data[f"unfiltered, {name}"], key) / median(report.data[f"filtered, {name}"], key)
        report.check(f"CPU per filtered delivery, {name}, × unfiltered", cost, most=1.3)


def resident_megabytes(pid: str) -> float:
    try:
        pages = int(pathlib.Path(f"/proc/{pid}/statm").read_text().split()[1])
    except (FileNotFoundError, ProcessLookupError):
        return 0
    return pages * os.sysconf("SC_PAGE_SIZE") / 1e6


def peak_memory(server: SQLServer, query: Callable[[], tuple[float, Rows]]) -> tuple[Run, Rows]:
    """Samples the resident memory of the server and of its largest worker every 10 ms while `query` runs."""
    peak = {"server": 0.0, "worker": 0.0}
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        running = pool.submit(query)
        is_done = False
        while not is_done:
            is_done = bool(concurrent.futures.wait([running], 0.01).done)
            own, *workers = map(resident_megabytes, server.pids().split(","))
            peak = {"server": max(peak["server"], own), "worker": max([peak["worker"], *workers])}
        seconds, rows = running.result()
    return peak | {"seconds": seconds}, rows


def memory(report: Report) -> None:
    free = shutil.disk_usage(settings.DATA).free / 1e9
    # During the fill, records are in both the write-ahead log and the segments.
    gigabytes = min(settings.FILL_GB, max(0.5, (free - 5) / 1.5))
    if gigabytes < settings.FILL_GB:
        report.lines += [f"Stored only {gigabytes:.3g} GB because the disk has {free:.0f} GB free.", ""]
    records = max(1, int(gigabytes * 1e6 / 1024)) * 1000
    condition = "id = 'ord-00000007'"
    table = []
    with SQLServer() as server:
        server.make_streams(1)
        loads.fill(server, records, record_bytes=1023, keys=1000)
        # Memory that is left from the fill would hide growth.
        server.signal(signal.SIGTERM)
        server.start()
        for share, count in (("a tenth", records // 10), ("all", records)):
            first = records - count
            text = f"SELECT count(*), sum({condition}) FROM s00000 WHERE _shard = 0 AND _offset >= {first}"
            statement, totals = peak_memory(server, functools.partial(server.statement, text))
            read, matches = peak_memory(server, functools.partial(server.read, "s00000", str(first), condition, "id"))
            if totals != [[count, len(matches)]]:
                raise RuntimeError(f"the statement counted {totals}, but the read found {len(matches)} in {count}")
            for label, run in ((f"statement, {share}", statement), (f"read, {share}", read)):
                report.keep(label, [run])
                table.append([label, f"{run['server']:.0f} MB", f"{run['worker']:.0f} MB", f"{run['seconds']:.1f} s"])
    report.table([f"{gigabytes:.3g} GB stored", "server, peak", "largest worker, peak", "time"], table)
    for process in ("server", "worker"):
        tenth, whole = (
            max(report.data[f"{kind}, {share}"][0][process] for kind in ("statement", "read"))
            for share in ("a tenth", "all"))
        report.check(f"memory growth of the {process}, ten times the records", whole - tenth, most=16, unit=" MB")


def measure() -> Report:
    known = ["scan", "latency", "fanout", "memory"]
    parts = os.environ.get("SQL_PARTS", ",".join(known)).split(",")
    if not set(parts) <= set(known):
        sys.exit(f"SQL_PARTS is {','.join(parts)!r}, but must list some of {','.join(known)}.")
    report = Report("SQL filters and statements")
    if "scan" in parts or "latency" in parts:
        with server_with_orders() as server:
            if "scan" in parts:
                scan(report, server)
            if "latency" in parts:
                latency(report, server)
    if "fanout" in parts:
        fanout(report)
    if "memory" in parts:
        memory(report)
    return report


ALL = {"sql": measure}
