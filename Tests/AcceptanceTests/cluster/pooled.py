"""Helpers for the tests of pools: small clusters, the contents of NATS, and streams with a model."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
from collections.abc import Iterator
from typing import Any

from asking import until
from snapshots import Line
from support.every_node import Cluster, scratch
from support.server import BINARY, PATIENCE, Server

SINGLE_SERVER = """
listen: $NATS_LISTEN
http: $NATS_MONITOR
max_payload: 8MB
jetstream { store_dir: $NATS_STORE, sync_interval: always }
accounts {
  M { jetstream: enabled, users: [{user: millrace, password: $NATS_PASSWORD}]
      imports: [{service: {account: SYS, subject: "$SYS.REQ.SERVER.PING.JSZ"}}] }
  SYS { exports: [{service: "$SYS.REQ.SERVER.PING.JSZ", response_type: stream}] }
}
system_account: SYS
"""
SMALL_POOLS = ("--pool-move-bytes", "64KiB", "--pool-idle-timeout", "1s")
PREFIX = "millrace_demo_"


class NodeClient(Server):
    def __init__(self, node: Any) -> None:
        self.port, self.tls = node.port, None


@contextlib.contextmanager
def new_cluster(*flags: str, nodes: int = 1, is_replicated: bool = False) -> Iterator[Any]:
    """Yields a cluster that has not been started."""
    cluster = Cluster(scratch(), BINARY, settings=["--loops", "1", *flags])
    del cluster.nodes[nodes:]
    if not is_replicated:
        del cluster.servers[1:]
        cluster.configuration = cluster.folder / "nats.conf"
        cluster.configuration.write_text(SINGLE_SERVER)
        cluster.settings += ["--store-replicas", "1"]
    try:
        yield cluster
    finally:
        cluster.kill()
        for node in cluster.nodes:
            print(f"--- {node.name}\n{node.last_words()}")
        shutil.rmtree(cluster.folder, ignore_errors=True)


def restart(cluster: Any, *daemons: Any) -> None:
    for daemon in daemons:
        daemon.kill()
    cluster.wait_ready([daemon.start() for daemon in daemons], PATIENCE)


def nats(cluster: Any, request: str, **fields: Any) -> dict[str, Any]:
    with Line(cluster.servers[0]) as line:
        return line.call(request, fields)


def log_bytes(cluster: Any, kind: str) -> dict[str, int]:
    """Returns the size of each NATS stream of the kind `pool` or `shard`."""
    accounts = cluster.servers[0].monitor("/jsz?accounts=true&streams=true")["account_details"]
    return {
        log["name"]: log["state"]["bytes"] for account in accounts for log in account.get("stream_detail", [])
        if log["name"].startswith(PREFIX + kind)}


def pooled_shards(cluster: Any) -> dict[str, str]:
    """Returns the NATS stream of each shard ID that has messages in a pool."""
    return {
        subject.rpartition(".")[2]: pool for pool in log_bytes(cluster, "pool")
        for subject in nats(cluster, f"INFO.{pool}", subjects_filter=">")["state"].get("subjects", {})}


def metric(node: Any, name: str) -> float:
    [value] = re.findall(rf"^millrace_cluster_{name} (\S+)$", node.call("GET", "/metrics")[1].decode(), re.MULTILINE)
    return float(value)


def send(node: Any, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Any:
    """Repeats an idempotent request while the node calls its error retryable, and returns the response."""
    document: Any = None

    def succeeds() -> bool:
        nonlocal document
        status, text = node.call(method, path, body, headers, timeout=PATIENCE)
        document = json.loads(text or "null")
        is_done = status < 300 or (method, status) == ("DELETE", 404)
        assert is_done or document["retryable"] or status in (503, 504), (method, path, document)
        return is_done

    until(succeeds, f"{method} {path}")
    return document


class ModelStream:
    """A single-shard stream, and the records that it must have."""

    def __init__(self, node: Any, name: str, **settings: Any) -> None:
        self.name, self.path = name, f"/v1/streams/{name}"
        self.shard: str = send(node, "PUT", self.path, settings)["incarnation"]
        self.dedicated_log = f"{PREFIX}shard_{self.shard}"
        self.values: list[Any] = []
        self.earliest = 0

    def next_request(self, size: int) -> tuple[str, str, Any, dict[str, str]]:
        """Returns the append of the next record, which stays the same until `append` has succeeded."""
        key = f"{self.shard}-{len(self.values)}"
        return "POST", f"{self.path}/records", {"key": key, "text": "x" * size}, {"Idempotency-Key": key}

    def append(self, node: Any, size: int = 10) -> None:
        request = self.next_request(size)
        assert send(node, *request)["ranges"][0]["start"] == str(len(self.values)), self.name
        self.values.append(request[2])

    def grow_until_moved(self, node: Any) -> None:
        def has_moved() -> bool:
            self.append(node, 20_000)
            return log_bytes(node.cluster, "shard").get(self.dedicated_log, 0) > 0

        until(has_moved, f"{self.name} leaves its pool")

    def trim(self, node: Any, before: int) -> None:
        send(node, "POST", f"{self.path}/shards/0:trim", {"before": str(before)})
        self.earliest = before

    def check(self, node: Any, start: int | None = None) -> None:
        found, query = [], "" if start is None else f"?from={start}"
        while True:
            page = send(node, "GET", f"{self.path}/shards/0/records{query}")
            found += [(int(record["offset"]), record["value"]) for record in page["records"]]
            if page["up_to_date"]:
                break
            query = f"?cursor={page['cursor']}"
        expected = list(enumerate(self.values))[start or self.earliest:]
        assert found == expected, (self.name, [(offset, value["key"]) for offset, value in found], len(self.values))
