"""A cluster's appends beside publishing straight to its NATS servers, and reads from a node that is not the owner."""
import itertools
import sys
from collections.abc import Callable

from harness import loads, settings
from harness.nodes import Nodes
from harness.report import Report, median, micros, number
from harness.settings import BOTH_CORES

SHARDS = settings.integers("CLUSTER_SHARDS", "1,8,64")
BATCHES = settings.integers("CLUSTER_BATCHES", "64,1024")
"""KiB, and records of 1 KiB."""
WHO = ("the owner", "another node")


def take_turns(report: Report, nodes: Nodes, contenders: dict[str, Callable[[], dict]]) -> None:
    """Each run measures every contender once, all on the same servers."""
    runs: dict[str, list[dict]] = {label: [] for label in contenders}
    for run in range(settings.RUNS):
        for label, measure in contenders.items():
            print(f"run {run + 1}/{settings.RUNS}: {label}", file=sys.stderr, flush=True)
            runs[label].append(measure())
    for label, results in runs.items():
        report.keep(label, results)


def post(nodes: Nodes, shards: int, connections: int, records: int) -> dict:
    """Over all three nodes, whoever the owners are."""
    with nodes.streams(shards):
        return loads.load(
            "append-http1", cores=BOTH_CORES, port=nodes.ports, pids=nodes.pids, path=loads.APPEND, streams=shards,
            connections=connections, batch=records, record_bytes=1023 if records > 1 else 1024,
            seconds=settings.SECONDS)


def publish(nodes: Nodes, shards: int, connections: int, window: int, kib: int) -> dict:
    """Straight to streams with three replicas; a message of so many KiB counts as so many records."""
    result = loads.load(
        "jetstream-append", cores=BOTH_CORES, pids=nodes.pids, replicas=3, streams=shards, connections=connections,
        window=window, record_bytes=kib * 1024, seconds=settings.SECONDS, **nodes.nats)
    return result | {"records_per_second": result["records_per_second"] * kib}


def appends() -> Report:
    report = Report("Durable appends to a three-node cluster, compared with publishing directly to NATS")
    contenders: dict[str, Callable[[], dict]] = {}
    for shards in SHARDS:
        name = f"{shards} shard{'s' if shards > 1 else ''}"
        for kib in BATCHES:
            contenders |= {
                f"JetStream R3 always, {name}, messages of {kib} KiB, 1 in flight per shard":
                    lambda s=shards, k=kib: publish(nodes, s, connections=s, window=s, kib=k),
                f"millrace, {name}, batches of {kib} KiB, 1 in flight per shard":
                    lambda s=shards, k=kib: post(nodes, s, connections=s, records=k),
                f"millrace, {name}, batches of {kib} KiB, 4 in flight per shard":
                    lambda s=shards, k=kib: post(nodes, s, connections=4 * s, records=k)}
        contenders |= {
            f"JetStream R3 always, {name}, messages of 1 KiB, {window} in flight":
                lambda s=shards, w=window: publish(nodes, s, connections=min(s, 3), window=w, kib=1)
            for window in (256, 1024)
        } | {
            f"millrace, {name}, requests of 1 KiB, {window} in flight":
                lambda s=shards, w=window: post(nodes, s, connections=w, records=1)
            for window in (256, 1024)}
    with Nodes() as nodes:
        take_turns(report, nodes, contenders)
    tell_appends(report)
    return report


def tell_appends(report: Report) -> None:
    def rate(label: str) -> float:
        return median(report.data[label], "records_per_second")

    for shards in SHARDS:
        name = f"{shards} shard{'s' if shards > 1 else ''}"
        labels = [label for label in report.data if f", {name}, " in label]
        singles = {label: rate(label) for label in labels if "1 KiB" in label and "JetStream" in label}
        best = max(singles, key=singles.get)
        rows = []
        for label in labels:
            runs = report.data[label]
            size = label.split(", ")[2]
            same = best if " 1 KiB" in size else (
                f"JetStream R3 always, {name}, {size.replace('batches', 'messages')}, 1 in flight per shard")
            cpu = median([{"cpu": run["server_cpu_seconds"] / run["seconds"]} for run in runs], "cpu")
            rows.append([
                label, number(rate(label)), number(rate(label) * 1024 / 1e6),
                f"{number(min(r['records_per_second'] for r in runs))}–"
                f"{number(max(r['records_per_second'] for r in runs))}",
                micros(median(runs, "latency_p50_us")), micros(median(runs, "latency_p99_us")),
                f"{cpu * 100:.0f} %", f"{rate(label) / rate(same):.2f}"])
        report.table(
            ["", "records/s", "MB/s", "min–max", "p50", "p99", "total CPU", "× JetStream, same size"], rows)
        for kib in BATCHES:
            ours = rate(f"millrace, {name}, batches of {kib} KiB, 1 in flight per shard")
            peer = rate(f"JetStream R3 always, {name}, messages of {kib} KiB, 1 in flight per shard")
            report.check(f"{name}, {kib} KiB, 1 in flight per shard, × JetStream's bytes/s", ours / peer, least=0.8)
        ours = max(rate(label) for label in labels if "millrace" in label and "batches" in label)
        report.check(f"{name}, 1 KiB records in batches, × those published individually", ours / singles[best], least=3)


def reads() -> Report:
    report = Report("Reads through another node, compared with reads from the shard's owner")
    forms = {
        "history as NDJSON": ("application/x-ndjson", 0),
        "history as raw values": ("application/octet-stream;framing=length", 1023 + 4)}
    bursts = {"events to 200 readers, single events": 1, "events to 200 readers, in bursts of 16": 16}
    records, numbers = 100_000, itertools.count()
    contenders: dict[str, Callable[[], dict]] = {}

    def page(node, accept: str, value_bytes: int) -> dict:
        return loads.load(
            "catch-up", cores=BOTH_CORES, port=node.port, pids=nodes.pids, accept=accept, records=records,
            value_bytes=value_bytes,
            path="/v1/streams/s00000/shards/0/records?from=1&limit=10000&max_bytes=16777216")

    def follow(who: str, burst: int) -> dict:
        # A stream of its own, for a reader counts every event.
        name = f"f{next(numbers)}"
        nodes.ask("PUT", f"/v1/streams/{name}", {"shards": 1})
        result = loads.load(
            "sse-fanout", cores=BOTH_CORES, port=nodes.beside(name, who).port, pids=nodes.pids, readers=200,
            burst=burst,
            seconds=settings.SECONDS, **{
                "read-path": f"/v1/streams/{name}/records?from=tail&live=sse",
                "publish-path": f"/v1/streams/{name}/records", "greeting": "event: open"})
        nodes.ask("DELETE", f"/v1/streams/{name}")
        return result

    with Nodes() as nodes:
        nodes.ask("PUT", "/v1/streams/s00000", {"shards": 1})
        loads.load(
            "append-http1", cores=BOTH_CORES, port=nodes.ports, pids=nodes.pids, path=loads.APPEND, streams=1,
            connections=4, batch=1000, record_bytes=1023, requests=records // 1000 + 1)
        for form, (accept, value_bytes) in forms.items():
            for who in WHO:
                contenders[f"{form}, {who}"] = (
                    lambda n=nodes.beside("s00000", who), a=accept, v=value_bytes: page(n, a, v))
        for name, burst in bursts.items():
            for who in WHO:
                contenders[f"{name}, {who}"] = lambda w=who, b=burst: follow(w, b)
        take_turns(report, nodes, contenders)
    rows = []
    for form in [*forms, *bursts]:
        key, unit = ("megabytes_per_second", "MB/s") if form in forms else ("deliveries_per_second", "deliveries/s")
        mine, theirs = (median(report.data[f"{form}, {who}"], key) for who in WHO)
        rows.append([f"{form}, {unit}", number(mine), number(theirs), f"{theirs / mine:.2f}"])
        report.check(f"{form}, × the owner", theirs / mine, least=0.7)
    report.table(["", "the owner", "another node", "ratio"], rows)
    return report


ALL = {"cluster": appends, "cluster-reads": reads}
