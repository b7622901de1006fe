"""Renders the summary table of docs/performance.md."""
import functools
import math
import statistics
import textwrap
from collections.abc import Callable
from typing import NamedTuple

from harness.application import RECEIPTS
from harness.nexmark import DURABLE_FLINK, FLINK, comparable

from publish.results import Benchmark, NotMeasured, Run

RESPONSES = "answers_per_second"
RECORDS = "records_per_second"
DELIVERIES = "deliveries_per_second"


class Row(NamedTuple):
    workload: str
    millrace: str
    others: list[str]
    benchmark: str


def rounded(value: float) -> str:
    """Keeps two significant digits, or three from 100,000, because runs differ by more than that."""
    if value == 0:
        return "0"
    short = float(f"{value:.3g}" if value >= 100_000 else f"{value:.2g}")
    return f"{short:,.{max(0, 1 - math.floor(math.log10(abs(short))))}f}"


def rate(benchmark: Benchmark, label: str, key: str = RESPONSES) -> str:
    return rounded(benchmark.median(label, key))


def best_rate(benchmark: Benchmark, prefix: str, key: str = RESPONSES) -> str:
    return rounded(benchmark.best_median(prefix, key))


def latencies(benchmark: Benchmark, label: str, *quantiles: str, prefix: str = "latency") -> str:
    return ", ".join(
        f"{name} {rounded(benchmark.median(label, f'{prefix}_{name}_us') / 1000)} ms" for name in quantiles)


def rate_and_latency(benchmark: Benchmark, label: str, *quantiles: str) -> str:
    return f"{rate(benchmark, label)}/s; {latencies(benchmark, label, *quantiles)}"


def one_client(run: Run) -> Row:
    show = functools.partial(rate_and_latency, run["latency"])
    others = {"Redis, synced": "Redis XADD always", "JetStream, synced": "JetStream R1 always",
              "`write` and `fdatasync` alone": "write + fdatasync"}
    return Row(
        "Appends of 1 KiB, 1 client", show("millrace", "p50", "p99"),
        [f"{name}: {show(label, 'p50', 'p99')}" for name, label in others.items()], "latency")


def many_clients(run: Run, clients: int) -> Row:
    results = run["append"]
    return Row(f"Appends of 1 KiB, {clients} clients", rate_and_latency(results, f"millrace, {clients}", "p99"), [
        f"Redis, synced: {rate_and_latency(results, f'Redis XADD always, {clients}', 'p99')}",
        f"JetStream, synced: {best_rate(results, f'JetStream R1 always, {clients}')}/s; "
        f"default: {rate(results, f'JetStream R1 default, {clients}')}/s",
        f"nginx, storing nothing: {rate(results, f'nginx return, {clients}')}/s"], "append")


def realistic_appends(run: Run) -> Row:
    results = run["realistic-append"]
    return Row(
        "Appends of 1 KiB with a token, a record key and an idempotency key, 64 clients, 8 shards",
        f"{rate_and_latency(results, 'all three, 64', 'p99')}<br>Without them: {rate(results, 'plain, 64')}/s", [],
        results.name)


def background(run: Run) -> Row:
    results = run["background"]
    names = {"none": "Alone", "backup": "Backup", "upload": "Upload to a bucket", "erasure": "Erasure",
             "sql": "SQL scan", "view": "A view that catches up"}
    return Row(
        f"{rate(results, 'none')} appends/s of 1 KiB beside background work",
        "<br>".join(f"{names[label]}: {latencies(results, label, 'p50', 'p99')}" for label in results.runs), [],
        results.name)


def application(run: Run) -> Row:
    results = run["application"]
    receipts = (f"{label.capitalize()}: {latencies(results, 'millrace', 'p50', 'p99', prefix=prefix)}"
                for label, prefix in RECEIPTS.items())
    return Row(f"{results.title}: time from append to receipt", "<br>".join(receipts), [], results.name)


def http2(run: Run) -> Row:
    results = run["http2"]
    return Row(
        "Appends of 1 KiB, 256 concurrent HTTP/2 requests", f"{rate(results, 'millrace, clear, 8 × 32')}/s",
        [f"nginx, storing nothing: {rate(results, 'nginx return, clear, 8 × 32')}/s"], results.name)


def batches(run: Run) -> Row:
    best = functools.partial(best_rate, run["batch"], key=RECORDS)
    return Row("Batches of 100 records of 256 B, both cores", f"{best('millrace')} records/s", [
        f"JetStream, synced: {best('JetStream R1 always')} records/s; default: {best('JetStream R1 default')} records/s"
    ], "batch")


def keyed_batches(run: Run) -> Row:
    results = run["keyed-batch"]
    return Row(
        "Batches of 100 records of 256 B with keys, 8 shards",
        f"{rate(results, 'key_pointer', RECORDS)} records/s<br>Without keys: {rate(results, 'without keys', RECORDS)}",
        [], results.name)


def history(run: Run) -> Row:
    show = functools.partial(rate, run["catchup"], key="megabytes_per_second")
    return Row(
        "Historical read of 1 KiB records in large pages from the page cache, 1 reader",
        f"{show('NDJSON pages')} MB/s as NDJSON; {show('raw, newline')} MB/s raw", [], "catchup")


def pages(run: Run) -> Row:
    return Row(
        "Historical read of 240 B records in default JSON pages, 8 shards, 1 reader",
        f"{rate(run['pages'], 'millrace', RECORDS)} records/s", [], "pages")


def fanout(run: Run) -> Row:
    def show(system: str) -> str:
        single, bursts = (
            rate(run["fanout"], f"{system}, 2,000 readers, {kind}", DELIVERIES)
            for kind in ("single events", "bursts of 16"))
        return f"{single} deliveries/s individually; {bursts} in bursts of 16"

    return Row("Live events of 300 B to 2,000 readers", show("millrace"), [f"nchan: {show('nchan')}"], "fanout")


def pulls(run: Run) -> Row:
    results = run["pull"]
    theirs = max(results.median(label, RECORDS) for label in results.runs if "JetStream" in label and "1 KiB" in label)
    return Row(
        "Pulls of 100 records of 1 KiB, ordered by key, with synced acknowledgements",
        f"{rate(results, 'millrace key, 1 KiB, 16 consumers', RECORDS)} records/s",
        [f"JetStream, without key ordering or synced acknowledgements: {rounded(theirs)} records/s"], results.name)


def webhooks(run: Run) -> Row:
    results = run["webhooks"]
    return Row(
        "Webhooks of 1 KiB, 64 concurrent, ordered by key", f"{rate(results, 'millrace key')}/s",
        [f"The receiving nginx handles {best_rate(results, 'nginx')}/s from a plain load generator"], results.name)


def sql(run: Run) -> Row:
    show = functools.partial(rate, run["sql"], key=RECORDS)
    return Row(
        "SQL over 150 B records, one core",
        f"Selective filter: {show('statement, filter')} records/s; "
        f"`GROUP BY` with 100,000 keys: {show('statement, GROUP BY')}",
        [f"DuckDB, one thread: {show('DuckDB, filter')} and {show('DuckDB, GROUP BY')}"], "sql")


def nexmark(run: Run) -> Row:
    results = run["nexmark"]
    queries = comparable(results.runs)
    if not queries:
        raise NotMeasured("nexmark has no query that was measured on both systems")

    def mean(system: str) -> str:
        return rounded(statistics.geometric_mean(
            results.median(f"{query}, Millrace", "events") / results.median(f"{query}, {system}", "cpu_seconds")
            for query in queries))

    peers = [f"Flink, without checkpoints or output: {mean(FLINK)}"]
    if f"{queries[0]}, {DURABLE_FLINK}" in results.runs:
        peers.append(f"Flink, with checkpoints and a file sink: {mean(DURABLE_FLINK)}")
    return Row(
        f"Nexmark, geometric mean of {len(queries)} continuous queries, one run",
        f"{mean('Millrace')} events per CPU-second, with durable state and output", peers, results.name)


def short_streams(run: Run) -> Row:
    results = run["short-streams"]
    streams = max(results.values("steps", "total"))
    return Row(
        f"{streams:,} short streams on both cores: create, follow, 20 appends, close, expire",
        f"{rounded(streams / sum(results.values('steps', 'seconds')))} streams/s", [], results.name)


def cluster(run: Run, shards: str) -> Row:
    best = functools.partial(best_rate, run["cluster"], key=RECORDS)
    ours, theirs = f"millrace, {shards}", f"JetStream R3 always, {shards}"
    return Row(
        f"Three-node cluster, {shards}",
        f"{best(f'{ours}, batches of 64 KiB, 1 in flight')} records/s in 64 KiB batches; "
        f"{best(f'{ours}, requests of 1 KiB')} with one record per request",
        [f"JetStream directly: {best(f'{theirs}, messages of 64 KiB')} records/s in 64 KiB messages; "
         f"{best(f'{theirs}, messages of 1 KiB')} with one record per message"], "cluster")


def memory(run: Run) -> Row:
    def show(label: str) -> str:
        base, each = (run["idle"].median(label, f"resident_bytes_{key}") for key in ("before", "per_reader"))
        return f"{rounded(base / 1e6)} MB, plus {rounded(each / 1024)} KiB per idle live reader"

    return Row("Memory, one run" if run["idle"].setup["runs"] == 1 else "Memory", show("millrace"),
               [f"nchan: {show('nchan')}"], "idle")


def restart(run: Run) -> Row:
    results = run["restart"]
    seconds = results.values("restart", "seconds")
    return Row(
        results.title.replace("kill -9", "`kill -9`"),
        f"Median {rounded(statistics.median(seconds))} s; slowest of {len(seconds)}: {rounded(max(seconds))} s", [],
        results.name)


ROWS: list[Callable[[Run], Row]] = [
    one_client, functools.partial(many_clients, clients=64), functools.partial(many_clients, clients=256),
    realistic_appends, background, application, http2, batches, keyed_batches, history, pages, fanout, pulls, webhooks,
    sql, nexmark, short_streams, functools.partial(cluster, shards="8 shards"),
    functools.partial(cluster, shards="1 shard"), memory, restart]


def section(run: Run) -> str:
    rows = list(run.available("table row", ROWS))
    lines = ["| Workload | Millrace | Other systems | `bench/run.sh` |", "| --- | --- | --- | --- |"]
    lines += [f"| {row.workload} | {row.millrace} | {'<br>'.join(row.others)} | `{row.benchmark}` |" for row in rows]
    runs, seconds = statistics.mode((one.setup["runs"], one.setup["seconds"]) for one in run.benchmarks.values())
    setup = textwrap.fill(
        f"**Test setup.** {run.describe()} Most results are the median of {runs} runs of {seconds:g} seconds.", 120,
        break_on_hyphens=False)
    return "\n".join([*lines, "", setup, "The [full results](../bench/figures.md) give each command and range.", ""])
