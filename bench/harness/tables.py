"""The benchmarks of declared tables: the rate of a snapshot, memory as a table grows, and the cost of idle tables."""
import concurrent.futures
import contextlib
import functools
import json
import os
import pathlib
import re
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

from harness import databases, settings
from harness.connectors import moment
from harness.interleave import interleave
from harness.report import Report, median, number
from harness.sql import SQLServer

SNAPSHOT_ROWS = int(os.environ.get("TABLE_SNAPSHOT_ROWS", "500000"))
MEMORY_ROWS = settings.integers("TABLE_MEMORY_ROWS", "1000000,5000000")
IDLE_COUNT = int(os.environ.get("TABLE_IDLE_COUNT", "500"))
IDLE_SECONDS = float(os.environ.get("TABLE_IDLE_SECONDS", "15"))
IDLE_ROWS = 5
REMOVE_EVERY = 100
LOAD_TIMEOUT_SECONDS = 900
KINDS = {"plain stream": False, "table": True}
NAME = "s00000"
"""The stream that `moment` reads."""
SOURCE = "/v1/connectors/source"


class TableServer(SQLServer):
    """Shares both cores with its sources, and keeps the default timeout of idle workers."""

    def __init__(self) -> None:
        super().__init__()
        self.cores = settings.BOTH_CORES
        types = pathlib.Path(self.directory) / "types"
        types.mkdir()
        commands = {
            "source-postgres": [str(databases.ROOT / ".venv/bin/source-postgres")],
            "source-generated": [sys.executable, "-S", str(pathlib.Path(__file__).with_name("snapshot_source.py"))]}
        for name, command in commands.items():
            (types / f"{name}.json").write_text(json.dumps({"command": command}))
        self.options = ("--connectors", str(types))

    def processes(self) -> Iterator[pathlib.Path]:
        """Yields the /proc directories of the server and its workers, without the connectors."""
        for pid in self.pids().split(","):
            with contextlib.suppress(OSError):  # The process has exited.
                if os.path.samefile(f"/proc/{pid}/exe", self.binary):
                    yield pathlib.Path(f"/proc/{pid}")

    def anonymous_megabytes(self) -> float:
        kibibytes = 0
        for process in self.processes():
            with contextlib.suppress(OSError):
                kibibytes += sum(map(int, re.findall(r"RssAnon:\s*(\d+)", (process / "status").read_text())))
        return kibibytes * 1024 / 1e6

    def cpu_seconds(self) -> float:
        """Includes the workers that have exited."""
        stats = [(process / "stat").read_text().rpartition(")")[2].split() for process in self.processes()]
        return sum(int(ticks) for fields in stats for ticks in fields[11:15]) / os.sysconf("SC_CLK_TCK")

    def disk_megabytes(self) -> float:
        blocks = 0
        for path in pathlib.Path(self.directory, "data").rglob("*"):
            with contextlib.suppress(FileNotFoundError):
                blocks += path.stat().st_blocks
        return blocks * 512 / 1e6

    def start_source(self, kind: str, config: dict[str, Any], is_table: bool) -> None:
        self.call("PUT", f"/v1/streams/{NAME}", {"table": is_table})
        self.call("PUT", SOURCE, {
            "type": kind, "config": config, "schedule": "once",
            "streams": [{"name": "item", "stream": NAME, "sync_mode": "incremental"}]})

    def wait_for_source(self, is_done: Callable[[dict[str, Any]], bool]) -> None:
        deadline = time.monotonic() + LOAD_TIMEOUT_SECONDS
        while not is_done(source := self.call("GET", SOURCE)):
            if source["last_error"] or time.monotonic() > deadline:
                raise RuntimeError(f"the source has failed or is too slow: {source}")
            time.sleep(0.05)

    def wait_for_rows(self, records: int, rows: int) -> None:
        """Returns when the source has written `records`, its snapshot has ended, and a fresh read has succeeded."""
        def status() -> Any:
            return self.call("GET", f"/v1/streams/{NAME}/table")

        def is_loaded(source: dict[str, Any]) -> bool:
            return int(source["records"]) >= records and not (table := status())["loading"] and table["lag"] == "0"

        self.wait_for_source(is_loaded)
        self.call("GET", f"/v1/views/{NAME}/rows/1?fresh=true")
        if int(status()["rows"]) != rows:
            raise RuntimeError(f"the table should have {rows:,} rows, but its status is {status()}")


def load_snapshot(
    config: dict[str, Any], slots: Iterator[int], is_table: bool, server: Any
) -> dict[str, float]:
    """Measures from the first stored record, because the start of the source would bring the rates closer together."""
    replication = {"method": "cdc", "slot": f"bench{next(slots)}"}
    server.start_source("source-postgres", config | {"replication": replication}, is_table)
    if is_table:
        server.wait_for_rows(SNAPSHOT_ROWS, SNAPSHOT_ROWS)
    else:
        server.wait_for_source(lambda source: int(source["records"]) >= SNAPSHOT_ROWS)
    seconds = time.time() - moment(server, "earliest")
    return {"rows_per_second": SNAPSHOT_ROWS / seconds, "disk_mb": server.disk_megabytes()}


def snapshot(report: Report) -> None:
    databases.find_test_packages()
    slots = iter(range(settings.RUNS * len(KINDS)))
    with databases.filled_database("postgres", SNAPSHOT_ROWS) as (config, cursor):
        # The first run would otherwise pay for setting the hint bits of the new rows.
        cursor.execute("VACUUM ANALYZE item")
        interleave(report, [
            (f"snapshot into a {kind}", TableServer, functools.partial(load_snapshot, config, slots, is_table))
            for kind, is_table in KINDS.items()])
    table = []
    for kind in KINDS:
        runs = report.data[f"snapshot into a {kind}"]
        rates = [run["rows_per_second"] for run in runs]
        table.append([kind, number(median(runs, "rows_per_second")), f"{number(min(rates))}–{number(max(rates))}",
                      number(median(runs, "disk_mb"))])
    report.table([f"snapshot of {SNAPSHOT_ROWS:,} rows from PostgreSQL", "rows/s", "min–max", "disk, MB"], table)
    ratio = report.ratio("snapshot into a table", "snapshot into a plain stream", "rows_per_second")
    report.check("snapshot into a table, × a plain stream", ratio, least=0.5)


def peak_while_loading(server: TableServer, records: int, rows: int) -> dict[str, float]:
    """Samples the anonymous memory every 20 ms until the table has its rows."""
    started, peak, is_done = time.monotonic(), 0.0, False
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        loading = pool.submit(server.wait_for_rows, records, rows)
        while not is_done:
            is_done = bool(concurrent.futures.wait([loading], 0.02).done)
            peak = max(peak, server.anonymous_megabytes())
        loading.result()
    return {"rows": rows, "peak_mb": peak, "seconds": time.monotonic() - started, "disk_mb": server.disk_megabytes()}


def memory(report: Report) -> None:
    first: list[dict[str, float]] = []
    second: list[dict[str, float]] = []
    for rows in MEMORY_ROWS:
        print(f"memory: {rows:,} rows", file=sys.stderr, flush=True)
        with TableServer() as server:
            gate, kept = pathlib.Path(server.directory, "gate"), rows - rows // REMOVE_EVERY
            config = {"rows": rows, "gate": str(gate), "remove_every": REMOVE_EVERY}
            server.start_source("source-generated", config, is_table=True)
            first.append(peak_while_loading(server, rows, rows))
            gate.touch()
            second.append(peak_while_loading(server, rows + kept, kept))
    table = []
    for label, runs in (("first snapshot", first), ("second snapshot", second)):
        report.keep(label, runs)
        table += [[label, *map(number, run.values())] for run in runs]
        report.check(f"memory during the {label}, {MEMORY_ROWS[-1]:,} rows × {MEMORY_ROWS[0]:,} rows",
                     runs[-1]["peak_mb"] / runs[0]["peak_mb"], most=1.25)
    report.table(["", "rows", "peak anonymous memory, MB", "seconds", "disk, MB"], table)


def idle_cost(is_table: bool) -> dict[str, float]:
    names = [f"s{index:05}" for index in range(IDLE_COUNT)]
    lines = "".join(f'{{"id":{key},"total":7}}\n' for key in range(IDLE_ROWS)).encode()
    with TableServer() as server:
        for name in names:
            server.call("PUT", f"/v1/streams/{name}", {"table": is_table})
            server.fetch(f"/v1/streams/{name}/records?key_pointer=/id", lines, "application/x-ndjson")
        for name in names if is_table else []:
            if len(rows := server.call("GET", f"/v1/views/{name}/rows?fresh=true")["items"]) != IDLE_ROWS:
                raise RuntimeError(f"the table {name} has the rows {rows}")
        time.sleep(IDLE_SECONDS / 2)  # Checkpoints follow the appends.
        before = server.cpu_seconds()
        time.sleep(IDLE_SECONDS)
        cpu_percent = 100 * (server.cpu_seconds() - before) / IDLE_SECONDS
        processes = list(server.processes())
        return {
            "anonymous_mb": server.anonymous_megabytes(), "workers": len(processes) - 1,
            "descriptors": sum(len(os.listdir(process / "fd")) for process in processes),
            "disk_mb": server.disk_megabytes(), "cpu_percent": cpu_percent}


def idle(report: Report) -> None:
    table = []
    for kind, is_table in KINDS.items():
        print(f"idle: {kind}s", file=sys.stderr, flush=True)
        run = idle_cost(is_table)
        report.keep(f"idle {kind}s", [run])
        table.append([f"{IDLE_COUNT:,} {kind}s", *map(number, run.values())])
    report.table([f"idle, with {IDLE_ROWS} rows each", "anonymous memory, MB", "workers", "descriptors", "disk, MB",
                  "CPU, % of a core"], table)


PARTS = {"snapshot": snapshot, "memory": memory, "idle": idle}


def measure() -> Report:
    names = os.environ.get("TABLE_PARTS", ",".join(PARTS)).split(",")
    if unknown := [name for name in names if name not in PARTS]:
        raise SystemExit(f"TABLE_PARTS contains {', '.join(unknown)}. Choose from {', '.join(PARTS)}.")
    report = Report("Tables, with the server, its workers and the source on both cores")
    for name in names:
        PARTS[name](report)
    return report


ALL = {"tables": measure}
