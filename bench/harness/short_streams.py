"""Short-lived streams: their whole life on one server, Durable Streams appends, and the capacity of a cluster."""
import contextlib
import os
import pathlib
import sys
import time
from typing import Any

from harness import loads, settings
from harness.interleave import interleave
from harness.nodes import Nodes, cpu_seconds, resident_bytes
from harness.report import Report, median, number
from harness.servers import Millrace, Server

STREAMS = int(os.environ.get("SHORT_STREAMS", "1000000"))
CLUSTER_STREAMS = int(os.environ.get("CLUSTER_STREAMS", "4000"))
# Below the default of --streams-max, because the server may create all of them before the first one expires.
CREATED_STREAMS = 50_000
STEPS = 20
MB = 1e6


def disk_bytes(directory: str) -> int:
    """Ignores files and directories that the server deletes during the walk."""
    total = 0
    for folder, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += pathlib.Path(folder, name).stat().st_blocks * 512
    return total


def live_streams(server: Millrace) -> int:
    with contextlib.closing(server.connection()) as connection:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    return next(int(float(line.split()[1])) for line in lines if line.startswith("millrace_streams "))


def cost_row(label: str, results: list[dict[str, Any]]) -> list[str]:
    streams, seconds, server, load = (
        sum(result[key] for result in results)
        for key in ("streams", "seconds", "server_cpu_seconds", "load_cpu_seconds"))
    return [label, number(streams / seconds), number(1e6 * server / streams), number(1e6 * load / streams)]


def lifecycle() -> Report:
    report = Report(f"{STREAMS:,} short streams on one server: create, follow, 20 appends, close, expire")
    per_step = max(1, STREAMS // STEPS)
    steps = []
    with Millrace(cores=settings.BOTH_CORES, loops=2) as server:
        for first in range(0, STREAMS, per_step):
            count = min(per_step, STREAMS - first)
            result = loads.load(
                "short-streams", cores=settings.BOTH_CORES, port=server.port, pids=server.pids(), first=first,
                streams=count, warmup=0)
            steps.append(result | {
                "total": first + count, "memory": server.resident_bytes(), "live": live_streams(server),
                "disk": disk_bytes(server.directory + "/data")})
            print(f"{first + count:,} streams: {result['streams_per_second']:,.0f}/s", file=sys.stderr, flush=True)
        deadline = time.monotonic() + 120
        while live_streams(server) and time.monotonic() < deadline:
            time.sleep(0.5)
        remaining = live_streams(server)
        creation = loads.load(
            "short-streams", cores=settings.BOTH_CORES, port=server.port, pids=server.pids(), first=STREAMS,
            streams=min(STREAMS, CREATED_STREAMS), appends=0, warmup=0)
    report.keep("creation", [creation])
    report.keep("steps", steps)
    report.table(["streams so far", "streams/s", "not yet expired", "memory (MB)", "disk (MB)", "load generator CPU"], [
        [number(step["total"]), number(step["streams_per_second"]), number(step["live"]), number(step["memory"] / MB),
         number(step["disk"] / MB), f"{100 * step['load_cpu_seconds'] / step['seconds']:.0f} %"] for step in steps])
    report.table(["workload", "streams/s", "server CPU per stream (µs)", "load generator CPU per stream (µs)"], [
        cost_row("create, follow, 20 appends, close, expire", steps), cost_row("create only", [creation])])
    half = (len(steps) + 1) // 2
    for resource in ("memory", "disk"):
        growth = max(step[resource] for step in steps[-half:]) / max(step[resource] for step in steps[:half])
        report.check(f"peak {resource} in the second half ÷ in the first half", growth, most=1.2)
    report.check("streams that have not expired at the end", remaining, most=0)
    return report


def protocol_appends() -> Report:
    report = Report("Appends through the Durable Streams protocol, compared with native appends")

    def append(server: Server, path: str) -> dict[str, Any]:
        assert isinstance(server, Millrace)
        for stream in range(10):
            server.call("PUT", f"/v1/streams/s{stream:05}", {"content_type": "application/json"})
        return loads.load(
            "append-http1", port=server.port, pids=server.pids(), path=path, streams=10, connections=64,
            seconds=settings.SECONDS)

    interleave(report, [
        ("native", Millrace, lambda server: append(server, loads.APPEND)),
        ("Durable Streams", Millrace, lambda server: append(server, "/v1/stream/s{stream}"))])
    report.rates(["native", "Durable Streams"], "native")
    protocol, native = (median(report.data[label], "answers_per_second") for label in ("Durable Streams", "native"))
    report.check("protocol ÷ native", protocol / native, least=0.9)
    return report


def cluster_capacity() -> Report:
    """Adds streams that do not expire during the run, until there are `CLUSTER_STREAMS` or a request fails."""
    report = Report("Short streams in a three-node cluster: creation rate and capacity")
    per_step = max(1, CLUSTER_STREAMS // 8)
    steps, failure = [], None
    with Nodes() as nodes:
        for first in range(0, CLUSTER_STREAMS, per_step):
            try:
                result = loads.load(
                    "short-streams", cores=settings.BOTH_CORES, port=nodes.ports, pids=nodes.pids, first=first,
                    streams=per_step, sessions=16, idle_ttl="1d", warmup=0)
            except RuntimeError as error:
                # The command line is omitted, because it names local paths.
                failure = f"A request failed after {first:,} streams: `{str(error).partition(': load: ')[2]}`"
                break
            before = sum(cpu_seconds(daemon) for daemon in nodes.all)
            time.sleep(settings.SECONDS)
            steps.append(result | {
                "total": first + per_step, "nats_memory": max(map(resident_bytes, nodes.servers)),
                "node_memory": max(map(resident_bytes, nodes.nodes)),
                "idle_cpu": (sum(cpu_seconds(daemon) for daemon in nodes.all) - before) / settings.SECONDS})
    report.keep("steps", steps)
    report.table(["streams", "streams/s", "memory per NATS server (MB)", "memory per node (MB)", "idle CPU"], [
        [number(step["total"]), number(step["streams_per_second"]), number(step["nats_memory"] / MB),
         number(step["node_memory"] / MB), f"{100 * step['idle_cpu']:.0f} %"] for step in steps])
    if failure:
        report.lines += [failure, ""]
    return report


ALL = {"short-streams": lifecycle, "protocol-append": protocol_appends, "cluster-short-streams": cluster_capacity}
