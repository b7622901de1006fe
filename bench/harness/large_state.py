"""The cost of a view whose state is much larger than memory: CPU time, bytes written and memory per new group."""
import pathlib
import random
from collections.abc import Iterator

from harness import settings
from harness.nexmark import wait_until_done
from harness.report import Report, number
from harness.sql import BATCH_RECORDS, SQLServer

GROUPS = settings.integers("LARGE_STATE_GROUPS", "100000,1000000,10000000")
VIEW = "/v1/views/totals"
STATEMENT = "SELECT u, count(*) AS n, sum(x) AS total FROM events GROUP BY u"
WORKER_MEMORY_MB = (256 << 20) / 1e6
"""The default of --query-memory-bytes-max."""


def batches(count: int) -> Iterator[bytes]:
    """Yields records of 47 bytes, each with a new random key of 32 characters."""
    draw = random.Random(1).getrandbits
    for first in range(0, count, BATCH_RECORDS):
        numbers = range(first, min(count, first + BATCH_RECORDS))
        yield "".join(f'{{"u":"{draw(128):032x}","x":{10 + index % 90}}}\n' for index in numbers).encode()


def counters(server: SQLServer, file: str, name: str) -> list[int]:
    """Returns a line of /proc/PID/FILE for the server, and then for each worker."""
    files = (pathlib.Path(f"/proc/{pid}/{file}").read_text() for pid in server.pids().split(","))
    return [int(text.partition(f"\n{name}:")[2].split()[0]) for text in files]


def build_view(groups: int) -> dict[str, float]:
    with SQLServer() as server:
        server.call("PUT", "/v1/streams/events", {})
        for batch in batches(groups):
            server.fetch("/v1/streams/events/records", batch, "application/x-ndjson")
        cpu_before, (written_before, *_) = server.cpu_seconds(), counters(server, "io", "write_bytes")
        server.call("PUT", VIEW, {"sql": STATEMENT})
        wait_until_done(server, VIEW, groups)
        # This read follows the last commit of the state file.
        server.call("GET", f"{VIEW}/rows?page_size=1&fresh=true")
        cpu_seconds = server.cpu_seconds() - cpu_before
        status = server.call("GET", VIEW)
        if int(status["state_rows"]) != groups:
            raise RuntimeError(f"the view has {status['state_rows']} rows instead of {groups}")
        by_server, *by_workers = counters(server, "io", "write_bytes")
        return {
            "cpu_us": cpu_seconds / groups * 1e6,
            "server_bytes": (by_server - written_before) / groups, "worker_bytes": sum(by_workers) / groups,
            "worker_mb": max(counters(server, "status", "VmHWM")[1:]) * 1024 / 1e6,
            "state_bytes": int(status["state_bytes"]) / groups}


def measure() -> Report:
    report = Report("Large state")
    runs = [build_view(groups) | {"groups": groups} for groups in GROUPS]
    report.keep("groups", runs)
    report.table(
        ["groups", "CPU time per record", "bytes written per record, server", "bytes written per record, worker",
         "state bytes per group", "worker, peak"],
        [[number(run["groups"]), f"{run['cpu_us']:.1f} µs", number(run["server_bytes"]), number(run["worker_bytes"]),
          number(run["state_bytes"]), f"{run['worker_mb']:.0f} MB"] for run in runs])
    first, last = runs[0], runs[-1]
    label = f"{last['groups']:,} groups"
    report.check(f"{label}, bytes written per record", last["server_bytes"] + last["worker_bytes"], most=1500)
    report.check(f"{label}, CPU time per record, × {first['groups']:,}", last["cpu_us"] / first["cpu_us"], most=1.5)
    report.check(f"{label}, memory of the worker", last["worker_mb"], most=WORKER_MEMORY_MB, unit=" MB")
    return report


ALL = {"large-state": measure}
