"""Measures what a deployment holds and does, and compares two months."""

import contextlib
import pathlib
import re
import shutil
import sqlite3
import tempfile
from collections.abc import Iterator
from typing import NamedTuple

from cluster import NAME
from support.server import files_under

from .deployment import Deployment, SingleServer, ThreeNodes

KIB, MIB = 1 << 10, 1 << 20
GROWTH_MAX = 1.1
"""The random workload, and the timing of background work, change most measures a little."""
JOURNALS = {
    "subscriptions/packing": 256 * KIB, "subscriptions/large-orders": 256 * KIB, "views/revenue": 4 * MIB,
    "connectors/import": 4 * KIB, "streams/prices": 4 * MIB, "views/visitors": 4 * MIB,
    "views/load-times": 4 * MIB}
"""How much each journal may grow before the server compacts it."""
UNPURGED_BYTES = 4 * MIB
"""A dedicated log keeps this many bytes of trimmed records before it purges them."""
LOG_FILE_BYTES = 32 * MIB
TIER_CACHE_BYTES = MIB
"""The tier's cache keeps about 2 KB for each object that was read. It stays far below its limit throughout the year."""
FILLING_BYTES = 256 * KIB
"""Other bounded structures of a node are not full in month 2 either. The largest are the list of 1,000 cluster events,
the cache of frames, the HPACK tables of connections between nodes, and libcurl's pools of handles and connections."""
UNMERGED_OBJECTS = 32
"""A shard merges its small objects only when that saves 24, and keeps those of its local period apart."""


class Measure(NamedTuple):
    name: str
    value: int
    slack: int
    """How much the value may exceed `GROWTH_MAX` times its earlier one."""


def compare(early: list[Measure], late: list[Measure], late_month: int) -> tuple[str, list[str]]:
    """Returns the table of both months, and the names of the measures that have grown."""
    lines, grown = [f"{'Measure':<44}{'Month 2':>14}{f'Month {late_month}':>14}{'Limit':>14}"], []
    for before, after in zip(early, late, strict=True):
        limit = int(before.value * GROWTH_MAX) + after.slack
        verdict = "  has grown" if after.value > limit else ""
        lines.append(f"{after.name:<44}{before.value:>14,}{after.value:>14,}{limit:>14,}{verdict}")
        grown += [after.name] if verdict else []
    return "\n".join(lines), grown


def processes(deployment: Deployment) -> Iterator[Measure]:
    """The sums over all nodes."""
    nodes = deployment.nodes
    heap_bytes = sum(deployment.clock.heap_bytes(node.pid) for node in nodes)
    yield Measure("heap bytes", heap_bytes, TIER_CACHE_BYTES + FILLING_BYTES * len(nodes))
    resident_bytes = sum(_field(node.pid, "status", "RssAnon") * KIB for node in nodes)
    yield Measure("resident bytes", resident_bytes, 8 * MIB * len(nodes))
    for name, folder in ("descriptors", "fd"), ("threads", "task"):
        yield Measure(name, sum(len(list(pathlib.Path(f"/proc/{node.pid}/{folder}").iterdir())) for node in nodes), 4)
    metrics = [deployment.admin.send("GET", "/metrics", port=node.port).body for node in nodes]
    yield Measure("metric series", sum(len(re.findall(rb"^\w", text, re.MULTILINE)) for text in metrics), 0)


def storage(deployment: Deployment) -> Iterator[Measure]:
    files = [file for node in deployment.nodes for file in files_under(node.data)]
    yield Measure("files", len(files), 4)
    if isinstance(deployment, SingleServer):
        yield from _local_store(deployment)
    if isinstance(deployment, ThreeNodes):
        yield from _nats(deployment)


def _local_store(server: SingleServer) -> Iterator[Measure]:
    data = server.nodes[0].data
    entries, catalog_bytes = _query(
        data / "catalog.db", "SELECT count(*), sum(length(key) + length(value)) FROM entries")
    yield Measure("catalog entries", entries, 0)
    yield Measure("catalog bytes", catalog_bytes, 0)
    stream_bytes = _bytes_under(data / "shards")
    for path, slack in JOURNALS.items():
        # A table's journal gets the ID that follows that of its shard.
        shard = int(server.admin.get(f"/v1/{path}")["incarnation"]) + path.startswith("streams/")
        journal_bytes = _bytes_under(data / f"shards/{shard // 1000}/{shard}")
        stream_bytes -= journal_bytes
        yield Measure(f"journal bytes of {path}", journal_bytes, slack)
    yield Measure("segment bytes of streams", stream_bytes, 16 * KIB)
    # Write-ahead logs are left out, because they are reused and have fixed limits.
    databases = [file for file in files_under(data) if file.suffix == ".db"]
    size = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
    yield Measure("database bytes", sum(_query(file, size)[0] for file in databases), 16 * KIB)


def _nats(nodes: ThreeNodes) -> Iterator[Measure]:
    logs = {name.removeprefix(f"millrace_{NAME}_"): log for name, log in nodes.cluster.logs().items()}
    pools, dedicated = ([log for name, log in logs.items() if name.startswith(kind)] for kind in ("pool", "shard"))
    yield Measure("catalog entries", logs["meta"]["messages"], 8)
    yield Measure("catalog bytes", logs["meta"]["bytes"], 2 * KIB)
    yield Measure("registered logs", logs["made"]["messages"], 2)
    yield Measure("NATS streams", len(logs), 1)
    yield Measure("bytes in pools, with journals", sum(log["bytes"] for log in pools), sum(JOURNALS.values()))
    yield Measure("bytes in dedicated logs", sum(log["bytes"] for log in dedicated), len(dedicated) * UNPURGED_BYTES)
    servers = nodes.cluster.servers
    # A stream's other files are fixed in number, but NATS creates some of them on timers that follow the real time.
    blocks = [file for server in servers for file in files_under(server.data) if file.suffix == ".blk"]
    yield Measure("NATS message blocks", len(blocks), 2 * len(servers))
    yield Measure("NATS heap bytes", sum(server.heap_bytes() for server in servers), 2 * MIB * len(servers))


def objects(deployment: Deployment, incarnations: dict[str, str]) -> Iterator[Measure]:
    names = deployment.bucket.names()
    for stream, incarnation in incarnations.items():
        count = sum(f"/shards/{incarnation}/" in name for name in names)
        assert count, f"No record of {stream} has reached the bucket."
        yield Measure(f"objects of {stream}", count, UNMERGED_OBJECTS)
    yield Measure("other objects", sum("/shards/" not in name for name in names), 2)


@contextlib.contextmanager
def bucket_requests(deployment: Deployment, name: str, part: str, results: list[Measure]) -> Iterator[None]:
    """Counts the block's requests for names that contain `part`, and adds the count to `results`."""
    deployment.bucket.proxy.requests.clear()
    yield
    calls = deployment.bucket.proxy.requests
    count = sum(part in call.name + call.query.get("prefix", "") for call in calls)
    results.append(Measure(name, count, 2 * UNMERGED_OBJECTS))


def reads_since_start(deployment: Deployment) -> Iterator[Measure]:
    """A single server reads whole files of each write-ahead log, and how many does not depend on its age."""
    log_files, other_bytes = divmod(sum(_field(node.pid, "io", "rchar") for node in deployment.nodes), LOG_FILE_BYTES)
    lanes = len(list(deployment.nodes[0].data.glob("lanes/*")))
    yield Measure("restart: log files read", log_files, 3 * lanes)
    yield Measure("restart: other bytes read", other_bytes, MIB)


def _field(pid: int, file: str, name: str) -> int:
    return int(re.search(rf"^{name}:\s*(\d+)", pathlib.Path(f"/proc/{pid}/{file}").read_text(), re.MULTILINE)[1])


def _query(database: pathlib.Path, sql: str) -> tuple[int, ...]:
    """Returns the first row. Reads a copy, because the server locks the file."""
    with tempfile.TemporaryDirectory() as folder:
        for file in database.parent.glob(f"{database.name}*"):
            shutil.copy(file, folder)
        with contextlib.closing(sqlite3.connect(pathlib.Path(folder, database.name))) as connection:
            return connection.execute(sql).fetchone()


def _bytes_under(folder: pathlib.Path) -> int:
    return sum(file.stat().st_size for file in files_under(folder))
