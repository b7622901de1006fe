"""Compares appends, raw reads and short streams with the binary in BEFORE, by elapsed time."""
import functools
import sys
from collections.abc import Callable
from typing import Any

from harness import changes, cluster, inboxes, loads, realistic, settings
from harness.interleave import interleave
from harness.nodes import Nodes
from harness.report import Report, median, number
from harness.servers import Millrace

Measure = Callable[[Any], dict[str, Any]]
RATE = "answers_per_second"
RAW = "application/octet-stream;framing=newline"


def compare(report: Report, name: str, old: Measure, new: Measure, make: Any = Millrace) -> None:
    """Measures `old` on BEFORE and `new` on this build."""
    before = f"BEFORE, {name}"
    interleave(report, [(before, functools.partial(make, binary=settings.BEFORE), old), (name, make, new)])
    report.rates([before, name], before)


def appends(report: Report) -> None:
    def append(headers: realistic.Headers, connections: int) -> Measure:
        return functools.partial(realistic.append, headers=headers, connections=connections)

    plain = realistic.Headers()
    compare(report, "token and both keys", append(plain, 256), append(realistic.ALL_HEADERS, 256))
    compare(report, "inbox", functools.partial(inboxes.measure, path=realistic.RECORDS_PATH), inboxes.verified)
    compare(report, "one client", append(plain, 1), append(plain, 1))


def cluster_appends(report: Report) -> None:
    post = functools.partial(cluster.post, shards=8, connections=256, records=1)
    compare(report, "cluster", post, post, Nodes)


def reads(report: Report) -> None:
    rows = []
    for name, path in {"raw pages": changes.LARGE_PAGES, "raw response": changes.LARGE_PAGES.partition("&")[0]}.items():
        workload = changes.Workload(name, changes.history(RAW, path), key="megabytes_per_second")
        runs = [{"old": old, "new": new, "ratio": new / old} for old, new in changes.run_alternately(workload)]
        report.keep(name, runs)
        rows.append([name, number(median(runs, "old")), number(median(runs, "new")), f"{median(runs, 'ratio'):.2f}"])
    report.table(["MB/s", "BEFORE", "this build", "× BEFORE"], rows)


def short_streams(report: Report) -> None:
    def run(server: Any) -> dict[str, Any]:
        result: dict[str, Any] = loads.load(
            "short-streams", cores=settings.BOTH_CORES, port=server.port, pids=server.pids(), streams=4000, warmup=0)
        return result | {RATE: result["streams_per_second"]}

    compare(report, "short streams", run, run, functools.partial(Millrace, cores=settings.BOTH_CORES, loops=2))


def measure() -> Report:
    if not settings.BEFORE:
        sys.exit("Set BEFORE to another binary: BEFORE=$(scripts/releases.py 0.3.0) bench/run.sh baseline")
    report = Report("Appends and raw reads compared with BEFORE", uses_before=True)
    report.lines += ["In the first two tables, BEFORE receives plain appends.", ""]
    for part in (appends, cluster_appends, reads, short_streams):
        part(report)
    return report


ALL = {"baseline": measure}
