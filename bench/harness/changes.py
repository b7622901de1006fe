"""What a change costs: this build and another one (BEFORE) with the same load, at the same time on the same core.

A shared machine's speed changes by a fifth from one second to the next. So both meet the same, and what counts is the
CPU time that each takes for an answer: that tells 3 % apart, where runs in turns hardly tell 15.
"""
import os
import statistics
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from harness import loads, settings
from harness.report import Report
from harness.servers import Millrace, Server
from harness.workloads import sample_record

STREAMS = 2000


def over_http2(server: Server) -> dict:
    with tempfile.NamedTemporaryFile(suffix=".json") as body:
        body.write(sample_record(1024))
        body.flush()
        return loads.http2(server, server.port, False, 8, body.name)


LOADS: dict[str, Callable[[Server], dict]] = {
    "a record of 1 KiB, 64 connections": lambda server: loads.append(server, connections=64),
    "a record of 1 KiB, 256 connections": lambda server: loads.append(server, connections=256),
    # More heads than a loop remembers.
    "a record of 1 KiB, 2,000 streams": lambda server: loads.append(server, streams=STREAMS, connections=256),
    "a record of 1 KiB, HTTP/2, 8 × 32": over_http2,
    "100 lines of 256 B": lambda server: loads.append(server, connections=16, batch=100, record_bytes=256),
}


def measure() -> Report:
    before = os.environ.get("BEFORE", "")
    if not os.access(before, os.X_OK):
        raise SystemExit("Set BEFORE to the binary to compare with: BEFORE=/old/millrace bench/run.sh change")
    report = Report("Appends before and after a change")
    rows = []
    for load, send in LOADS.items():
        ratios = [gain(before, send) for _ in range(settings.RUNS)]
        rows.append([load, f"{statistics.median(ratios):.3f}", f"{min(ratios):.3f}–{max(ratios):.3f}"])
    report.table(["", "responses/CPU-second, after / before", "min–max"], rows)
    return report


def gain(before: str, send: Callable[[Server], dict]) -> float:
    old = Millrace()
    old.binary, old.port = before, settings.PORT + 8
    with old, Millrace() as new, ThreadPoolExecutor() as pool:
        for server in (old, new):
            server.make_streams(STREAMS)
        earlier, later = (run["answers_per_server_second"] for run in pool.map(send, (old, new)))
    return later / earlier
