"""Many small streams in a cluster: creation, idle cost, failover, returned space, and the effect on busy streams."""
import concurrent.futures
import contextlib
import http.client
import itertools
import json
import os
import statistics
import sys
import time
from collections.abc import Callable
from typing import Any
from unittest import mock

from harness import loads, outages, settings
from harness.nodes import Nodes, cpu_seconds, resident_bytes
from harness.report import Report, number
from harness.short_streams import MB, disk_bytes

STREAMS = int(os.environ.get("POOL_STREAMS", "100000"))
CHURN_SECONDS = float(os.environ.get("POOL_CHURN_SECONDS", "1800"))
# The space in use is proportional to the rate, so it can level off only at a constant one.
CHURN_RATE = float(os.environ.get("POOL_CHURN_RATE", "10"))
CLIENTS = 48
RECORD = {"text": "x" * 100}
NATS_MEMORY_LIMIT = "600MiB"
IDLE_WAIT_SECONDS = 180

Requests = list[tuple[str, str, dict[str, Any]]]


def new_stream(name: str) -> Requests:
    return [("PUT", f"/v1/streams/{name}", {}), ("POST", f"/v1/streams/{name}/records", RECORD)]


def new_subscription(name: str) -> Requests:
    """The pull opens the journal."""
    path = f"/v1/subscriptions/{name}"
    return [("PUT", path, {"stream": name, "start": "earliest"}), ("POST", f"{path}:pull", {"wait": "10s"})]


def short_stream(name: str) -> Requests:
    path = f"/v1/streams/{name}"
    appends = [("POST", f"{path}/records", RECORD)] * 3
    return [("PUT", path, {"idle_ttl": "30s"}), *appends, ("POST", f"{path}:close", {})]


def run_clients(
        nodes: Nodes, requests: Callable[[str], Requests], prefix: str, clients: int = CLIENTS,
        count: int = sys.maxsize, seconds: float = float("inf"), rate: float = float("inf")) -> dict[str, float]:
    """Sends the requests for `count` names, or for `seconds`. Retries after status 503 are counted and take time."""
    numbers, retries, start = itertools.count(), itertools.count(), time.monotonic()
    latencies: list[float] = []

    def send(connection: http.client.HTTPConnection, method: str, path: str, body: dict[str, Any]) -> None:
        for _ in range(30):
            connection.request(method, path, json.dumps(body).encode(), {"Content-Type": "application/json"})
            response = connection.getresponse()
            text = response.read()
            if response.status != 503:
                break
            next(retries)
            time.sleep(1)
        if response.status >= 300:
            raise RuntimeError(f"{method} {path}: {text!r}")

    def client(port: int) -> None:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            while (index := next(numbers)) < count and (began := time.monotonic()) - start < seconds:
                for request in requests(f"{prefix}{index}"):
                    send(connection, *request)
                latencies.append(time.monotonic() - began)
                time.sleep(max(0, start + index / rate - time.monotonic()))
                if index % 5000 == 4999:
                    print(f"{index + 1:,} after {began - start:.0f} s", file=sys.stderr, flush=True)

    with concurrent.futures.ThreadPoolExecutor(clients) as threads:
        list(threads.map(client, [nodes.nodes[index % 3].port for index in range(clients)]))
    return {
        "count": len(latencies), "per_second": len(latencies) / (time.monotonic() - start),
        "p50_ms": 1000 * statistics.median(latencies), "max_ms": 1000 * max(latencies), "retries": next(retries)}


def add_table(report: Report, title: str, results: dict[str, dict[str, float]]) -> None:
    for label, result in results.items():
        report.keep(label, [result])
    report.table(
        [title, "count", "per second", "p50 (ms)", "max (ms)", "retries"],
        [[label, *map(number, result.values())] for label, result in results.items()])


def without_pools() -> Nodes:
    return Nodes("--pools", "manual")


def creation(report: Report) -> None:
    results: dict[str, dict[str, float]] = {}

    def measure(label: str, nodes: Nodes) -> None:
        run_clients(nodes, new_stream, f"warm{len(results)}-", clients=3, count=6)
        for clients in 1, CLIENTS:
            results[f"{label}, {clients}"] = run_clients(
                nodes, new_stream, f"run{len(results)}-", clients, seconds=2 * settings.SECONDS)

    with without_pools() as nodes:
        measure("without pools", nodes)
    with Nodes() as nodes:
        measure("pools", nodes)
        nodes.servers[0].kill()
        # Elections take up to nine seconds, and may be repeated once.
        time.sleep(20)
        measure("a NATS server is down", nodes)
    add_table(report, "new stream and first record, clients", results)
    ratio = report.ratio(f"pools, {CLIENTS}", f"without pools, {CLIENTS}", "per_second")
    report.check("creation rate, × without pools", ratio, least=20)
    report.check("creation p50, one client", results["pools, 1"]["p50_ms"], most=25, unit=" ms")
    report.check(
        "creation p50 with a NATS server down, × before",
        report.ratio("a NATS server is down, 1", "pools, 1", "p50_ms"), most=1.1)


def open_shards(nodes: Nodes) -> float:
    lines = [line for node in nodes.nodes for line in node.call("GET", "/metrics", timeout=60)[1].splitlines()]
    return sum(float(line.split()[1]) for line in lines if line.startswith(b"millrace_cluster_log_open_shards "))


def capacity(report: Report) -> None:
    # The idle cost of NATS depends on the number of pools, so a smaller run has smaller pools.
    pool_shards = min(400, max(1, STREAMS // 250))
    with Nodes("--streams-max", str(max(STREAMS, 100_000)), "--pool-shards", str(pool_shards)) as nodes:
        add_table(report, "created", {
            "streams": run_clients(nodes, new_stream, "s", count=STREAMS),
            "subscriptions": run_clients(nodes, new_subscription, "s", count=STREAMS // 10)})
        # The leases of the pulls expire first, which writes to the journals.
        deadline = time.monotonic() + IDLE_WAIT_SECONDS
        while open_shards(nodes) > STREAMS // 100 and time.monotonic() < deadline:
            time.sleep(5)
        before = {daemon: cpu_seconds(daemon) for daemon in nodes.all}
        time.sleep(seconds := 6 * settings.SECONDS)
        idle = {
            label: {
                "cpu_percent": max(100 * (cpu_seconds(daemon) - before[daemon]) / seconds for daemon in group),
                "memory_mb": max(map(resident_bytes, group)) / MB}
            for label, group in (("NATS server", nodes.servers), ("node", nodes.nodes))}
        pools = nodes.ask("GET", "/v1/cluster")["pools"]["count"]
        report.table(
            [f"idle, with {pools} pools and {open_shards(nodes):,.0f} open shards", "CPU (% of a core)", "memory (MB)"],
            [[label, *map(number, usage.values())] for label, usage in idle.items()])
        active = [f"/v1/streams/s{index * STREAMS // 24}" for index in range(24)]
        gaps = outages.node_fault(nodes, active, "the owner is killed")
    for label, usage in idle.items():
        report.keep(f"idle {label}", [usage])
    report.check("streams with records", STREAMS, least=100_000)
    report.check("idle NATS server, CPU", idle["NATS server"]["cpu_percent"], most=10, unit=" %")
    report.check("idle NATS server, memory", idle["NATS server"]["memory_mb"], most=700, unit=" MB")
    report.check("longest pause of an active stream after a node is killed", max(gaps), most=3, unit=" s")


def churn(report: Report) -> None:
    steps = []
    with Nodes() as nodes:
        for step in range(1, 13):
            result = run_clients(
                nodes, short_stream, f"step{step}-", clients=12, seconds=CHURN_SECONDS / 12, rate=CHURN_RATE)
            steps.append({
                "seconds": step * CHURN_SECONDS / 12, "per_second": result["per_second"],
                "memory": max(map(resident_bytes, nodes.servers)) / MB,
                "disk": max(disk_bytes(server.data) for server in nodes.servers) / MB})
            print(steps[-1], file=sys.stderr, flush=True)
    report.keep("churn", steps)
    report.table(
        ["seconds of create, append, close and expire", "streams/s", "NATS memory (MB)", "NATS disk (MB)"],
        [list(map(number, step.values())) for step in steps])
    for resource in "memory", "disk":
        growth = max(step[resource] for step in steps[8:]) / max(step[resource] for step in steps[4:8])
        report.check(f"peak NATS {resource} in the last third ÷ in the second third", growth, most=1.2)


def busy(report: Report) -> None:
    labels = ["8 shards, without pools", "8 shards, with pools"]
    for _, label in itertools.product(range(settings.RUNS), labels):
        with without_pools() if label == labels[0] else Nodes() as nodes, nodes.streams(1, shards=8):
            report.data.setdefault(label, []).append(loads.load(
                "append-http1", cores=settings.BOTH_CORES, port=nodes.ports, pids=nodes.pids, path=loads.APPEND,
                streams=1, connections=256, seconds=settings.SECONDS))
    report.rates(labels, labels[0])
    report.check("busy stream, × without pools", report.ratio(labels[1], labels[0], "answers_per_second"), least=0.97)


PARTS = {"creation": creation, "capacity": capacity, "churn": churn, "busy": busy}


def measure_pools() -> Report:
    report = Report("Small streams in a three-node cluster with pools")
    report.lines += [f"NATS runs with `GOMEMLIMIT={NATS_MEMORY_LIMIT}`.", ""]
    parts = [PARTS[name] for name in os.environ.get("POOL_PARTS", ",".join(PARTS)).split(",")]
    with mock.patch.dict(os.environ, GOMEMLIMIT=NATS_MEMORY_LIMIT):
        for part in parts:
            print(part.__name__, file=sys.stderr, flush=True)
            part(report)
    return report


ALL = {"cluster-pools": measure_pools}
