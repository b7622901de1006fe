"""Renders bench/figures.md: every table of a run, with the command that repeats it."""
import textwrap

from harness.report import verdict_table

from publish.results import Benchmark, Run

INTRODUCTION = """\
# Benchmark results

`bench/run.sh publish` generates this page. The [benchmark README](README.md) describes the method, the targets and the
bottlenecks, and [Performance](../docs/performance.md) has a summary.
"""
LEGEND = """\
| Label | Meaning |
| --- | --- |
| min–max | The lowest and highest throughput across runs. The other columns are medians. |
| /CPU-second | Throughput divided by the server's CPU usage. |
| × *name* | The ratio to the row with that name. |
| A number, as in `millrace, 64` | The number of concurrent requests. The rows for both cores use 256. |
| 2 × 32, clear | 2 connections with 32 HTTP/2 streams each, without TLS. |
| nginx return | nginx responds with `return 200` and stores nothing. |
| R1, R3 | JetStream with one or three replicas. |
| always, default | The server syncs every write, or uses its default sync interval (two minutes for JetStream). |
| millrace key, shard, none | The subscription's ordering mode. |
| total CPU | The CPU usage of all three nodes and all three NATS servers. |
| SSE | Server-sent events. |
"""


def section(benchmark: Benchmark) -> str:
    setup = benchmark.setup
    command = " ".join(
        [*(f"{name}={value}" for name, value in setup["environment"].items()), "bench/run.sh", benchmark.name])
    lines = [f"## {benchmark.title}", "", f"`{command}`", "", *benchmark.tables, *verdict_table(benchmark.verdicts)]
    return "\n".join(lines).rstrip() + "\n"


def page(run: Run, previous: str) -> str:
    """Keeps the last section of the `previous` page, which has the figures of benchmarks that run rarely."""
    _, heading, kept = previous.partition("\n## Separate runs\n")
    setup = textwrap.fill(run.describe(), 120, break_on_hyphens=False) + "\n"
    return "\n".join([INTRODUCTION, setup, LEGEND, *map(section, run.benchmarks.values())]) + heading + kept
