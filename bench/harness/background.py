"""Append latency at half of the maximum rate beside each kind of background work, compared with none."""
import concurrent.futures
import contextlib
import functools
import itertools
import os
import threading
import time
from collections.abc import Iterator

from harness import loads, settings, tiering
from harness.background_work import NONE, PARTS, Progress, Work
from harness.minio import MinIO
from harness.report import Report, median, micros, number
from harness.sql import Run, SQLServer, alternate

STREAMS = 10
Steps = list[tuple[float, float]]
"""The monotonic time and the amount of each step of background work."""


class IdleMinIO(MinIO):
    """Simulates a remote bucket: it stores objects in memory, and runs only while the load generator sleeps."""

    parent_directory = "/dev/shm"

    def command(self) -> list[str]:
        return ["chrt", "--idle", "0", *super().command()]


@contextlib.contextmanager
def running(progress: Progress) -> Iterator[Steps]:
    """Drives the work from a thread that stays off the server's core, and that the load generator always preempts."""
    steps: Steps = []
    finished = threading.Event()

    def drive() -> None:
        os.sched_setaffinity(0, {int(settings.LOAD_CORE)})
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
        with contextlib.closing(progress):
            while not finished.is_set():
                if amount := next(progress):
                    steps.append((time.monotonic(), amount))

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        driver = pool.submit(drive)
        try:
            yield steps
        finally:
            finished.set()
            driver.result()


def summarise(steps: Steps, start: float, seconds: float) -> Run:
    """Returns the work's rate and its longest time without progress, within the measured period."""
    measured = [(at, amount) for at, amount in steps if start <= at <= start + seconds]
    times = [start, *(at for at, _ in measured), start + seconds]
    return {"progress_per_second": sum(amount for _, amount in measured) / seconds,
            "progress_gap_seconds": max(later - earlier for earlier, later in itertools.pairwise(times))}


def append_beside(work: Work, rate: int) -> Run:
    with contextlib.ExitStack() as stack:
        flags = (*stack.enter_context(IdleMinIO()).flags, "--tier-upload-interval", "1s") if work.needs_bucket else ()
        server = stack.enter_context(SQLServer("--erase-interval", "0s", *flags))
        server.make_streams(STREAMS)
        history = tiering.Stream(server, "history", tiering.EVENT_BYTES)
        work.store_history(history)
        with running(work.run(history)) as steps:
            # Only the server's own CPU time is sampled, because SQL workers can exit during the run.
            result = loads.load(
                "append-http1", port=server.port, pids=server.process.pid, path=loads.APPEND, streams=STREAMS,
                connections=256, rate=rate, seconds=settings.SECONDS)
    return result | summarise(steps, result["started_at_seconds"], result["seconds"])


def maximum_rate() -> int:
    with SQLServer() as server:
        server.make_streams(STREAMS)
        return int(loads.append(server, STREAMS, connections=64)["answers_per_second"])


def measure() -> Report:
    parts = {name: PARTS[name] for name in settings.parts("BACKGROUND_PARTS", PARTS)}
    chosen_rate = int(os.environ.get("BACKGROUND_RATE", "0"))
    rate = chosen_rate or maximum_rate() // 2
    report = Report("Durable appends of 1 KiB at a fixed rate beside background work")
    rows = {"none": NONE} | parts
    alternate(report, {name: functools.partial(append_beside, work, rate) for name, work in rows.items()})
    report.lines += [
        f"The rate is {rate:,} appends/s" + ("." if chosen_rate else ", half of the maximum with 64 connections.")
        + (" The upload goes to MinIO." if "upload" in parts else ""), ""]
    ratios = {name: report.ratio(name, "none", "latency_p99_us") for name in rows}
    report.table(["background work", "appends/s", "p50", "p99", "p99.9", "p99 × none", "progress"], [
        [name, number(median(runs, "answers_per_second")),
         *(micros(median(runs, f"latency_{quantile}_us")) for quantile in ("p50", "p99", "p999")),
         f"{ratios[name]:.2f}",
         f"{number(median(runs, 'progress_per_second'))} {parts[name].unit}/s" if name in parts else ""]
        for name, runs in report.data.items()])
    for name in parts:
        report.check(f"{name}, append p99 × none", ratios[name], most=1.5)
        gap = max(run["progress_gap_seconds"] for run in report.data[name])
        report.check(f"{name}, longest time without progress", gap, most=settings.SECONDS / 3, unit=" s")
    return report


ALL = {"background": measure}
