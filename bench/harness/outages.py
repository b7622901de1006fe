"""How long a cluster's shards take no writes when a process goes, and what a thousand shards cost."""
import base64
import concurrent.futures
import contextlib
import http.client
import itertools
import json
import socket
import statistics
import sys
import threading
import time
from collections.abc import Callable

from harness import settings
from harness.nodes import Nodes, cpu_seconds, resident_bytes
from harness.report import Report, number

SHARDS = 12
MANY = 1000
SETTLING = 3
"""Seconds of writes before a fault, and after the last shard took one again."""


class Writer:
    """Appends to one place, one record after the other, and notes when each was confirmed."""

    def __init__(self):
        self.times: list[float] = []
        self.is_over = False
        self.thread = threading.Thread(target=self.run, daemon=True)

    def run(self):
        while not self.is_over:
            with contextlib.suppress(OSError, http.client.HTTPException):
                if self.write():
                    self.times.append(time.monotonic())
            time.sleep(0.005)

    def write(self) -> bool:
        raise NotImplementedError

    def gap(self, since: float) -> float:
        """The longest time without a confirmation that ended after `since`, in seconds."""
        return max((after - before for before, after in itertools.pairwise(self.times) if after >= since), default=0)


class NodeWriter(Writer):
    """By the nodes in turn, another one after each failure."""

    def __init__(self, path: str, nodes: list):
        self.path, self.nodes, self.connection = path, itertools.cycle(nodes), None
        super().__init__()

    def write(self) -> bool:
        if self.connection is None:
            self.connection = http.client.HTTPConnection("127.0.0.1", next(self.nodes).port, timeout=20)
        status = None
        try:
            self.connection.request("POST", self.path, b'{"n":1}', {"Content-Type": "application/json"})
            answer = self.connection.getresponse()
            answer.read()
            status = answer.status
        finally:
            if status != 200:
                self.connection.close()
                self.connection = None
        return status == 200


class NatsWriter(Writer):
    """Straight to a JetStream stream, by the servers in turn; what is not confirmed in time is sent again."""

    def __init__(self, subject: str, nodes: Nodes, servers: list, patience: float = 0.5):
        self.subject, self.password, self.patience, self.socket = subject, nodes.password, patience, None
        self.servers = itertools.cycle(servers)
        super().__init__()

    def connect(self):
        self.socket = socket.create_connection(("127.0.0.1", next(self.servers).client_port), self.patience)
        user = json.dumps({"verbose": False, "user": "millrace", "pass": self.password})
        self.socket.sendall(f"CONNECT {user}\r\nSUB _W.{self.subject} 1\r\n".encode())
        self.lines = self.socket.makefile("rb")

    def ask(self, subject: str, body: bytes) -> dict:
        try:
            if self.socket is None:
                self.connect()
            self.socket.sendall(f"PUB {subject} _W.{self.subject} {len(body)}\r\n".encode() + body + b"\r\n")
            while not (line := self.lines.readline()).startswith(b"MSG"):
                if not line:
                    raise OSError("closed")
                if line.startswith(b"PING"):
                    self.socket.sendall(b"PONG\r\n")
            return json.loads(self.lines.read(int(line.split()[-1]) + 2))
        except OSError:
            if self.socket:
                self.socket.close()
            self.socket = None
            raise

    def write(self) -> bool:
        return "seq" in self.ask(self.subject, b'{"n":1}')

    def make(self, stream: str) -> None:
        made = self.ask(f"$JS.API.STREAM.CREATE.{stream}", json.dumps({
            "name": stream, "subjects": [stream], "storage": "file", "num_replicas": 3, "retention": "limits",
            "discard": "old"}).encode())
        if not made.get("did_create"):
            raise RuntimeError(f"stream {stream}: {made}")


@contextlib.contextmanager
def writing(writers: list[Writer]):
    for writer in writers:
        writer.thread.start()
    time.sleep(SETTLING)
    try:
        yield
        time.sleep(SETTLING)
        # A shard that takes nothing is waited for.
        now, give_up = time.monotonic(), time.monotonic() + 60
        while any(writer.times[-1] < now for writer in writers) and time.monotonic() < give_up:
            time.sleep(0.05)
    finally:
        for writer in writers:
            writer.is_over = True
        for writer in writers:
            writer.thread.join()


def outage(writers: list[Writer], fault: Callable[[], None]) -> list[float]:
    """Each writer's longest time without a confirmation once `fault` has begun."""
    with writing(writers):
        began = time.monotonic()
        fault()
    return [writer.gap(began) for writer in writers]


def make_places(nodes: Nodes) -> tuple[dict[str, str], list[str]]:
    """Streams of one shard as {path: name of its log}, and as many of JetStream's own."""
    logs = {}
    maker = NatsWriter("make", nodes, nodes.servers, patience=30)
    for stream in range(SHARDS):
        path = f"/v1/streams/s{stream:05}"
        shard = nodes.ask("PUT", path, {"shards": 1})["incarnation"]
        nodes.ask("POST", f"{path}/records", {"first": True})
        query = json.dumps({"last_by_subj": f"millrace.demo.made.{shard}"}).encode()
        pool = maker.ask("$JS.API.STREAM.MSG.GET.millrace_demo_made", query)["message"].get("data")
        logs[path] = f"millrace_demo_pool_{int(base64.b64decode(pool))}" if pool else f"millrace_demo_shard_{shard}"
    subjects = [f"w{number}" for number in range(SHARDS)]
    for subject in subjects:
        maker.make(subject)
    return logs, subjects


NODE_FAULTS = {
    "the owner is killed": (lambda nodes, node: node.kill(), lambda nodes, node: node.start()),
    "the owner drains": (
        lambda nodes, node: nodes.ask("POST", f"/v1/cluster/nodes/{node.name}:drain"),
        lambda nodes, node: nodes.ask("POST", f"/v1/cluster/nodes/{node.name}:resume")),
    "the owner is stopped by SIGTERM": (lambda nodes, node: node.stop(), lambda nodes, node: node.start()),
}


def node_fault(nodes: Nodes, paths: list[str], name: str) -> list[float]:
    """What the shards of the node with the most of them hear of it."""
    owners = [nodes.owner(path.rpartition("/")[2]) for path in paths]
    victim = max(nodes.nodes, key=owners.count)
    rest = [node for node in nodes.nodes if node is not victim]
    go, back = NODE_FAULTS[name]
    gaps = outage([NodeWriter(f"{path}/records", rest) for path in paths], lambda: go(nodes, victim))
    back(nodes, victim)
    nodes.wait_ready([victim], 60)
    time.sleep(SETTLING)
    return [gap for gap, owner in zip(gaps, owners) if owner is victim]


def server_fault(nodes: Nodes, logs: dict[str, str], subjects: list[str]) -> dict[str, list[float]]:
    """A server of NATS is killed: what shards and streams hear of it that it led, and the others."""
    seen = nodes.logs()
    leaders = [seen[log]["leader"] for log in [*logs.values(), *subjects]]
    victim = max(nodes.servers, key=lambda server: leaders.count(server.name))
    rest = [server for server in nodes.servers if server is not victim]
    writers: list[Writer] = [NodeWriter(f"{path}/records", nodes.nodes) for path in logs]
    writers += [NatsWriter(subject, nodes, rest) for subject in subjects]
    gaps = outage(writers, victim.kill)
    victim.start()
    nodes.wait_ready([victim], 60)
    time.sleep(SETTLING)
    found: dict[str, list[float]] = {}
    for gap, leader, writer in zip(gaps, leaders, writers):
        role = "leader" if leader == victim.name else "follower"
        who = "millrace" if isinstance(writer, NodeWriter) else "JetStream"
        found.setdefault(f"the NATS {role} is killed, {who}", []).append(gap)
    return found


def faults() -> Report:
    report = Report("Write downtime during failover")
    gaps: dict[str, list[float]] = {}
    # Small pools spread the shards over all NATS leaders, and no shard leaves its pool during the run.
    with Nodes("--pool-shards", "1", "--pool-move-bytes", "1GiB") as nodes:
        logs, subjects = make_places(nodes)
        for run in range(settings.RUNS):
            for name in NODE_FAULTS:
                print(f"run {run + 1}/{settings.RUNS}: {name}", file=sys.stderr, flush=True)
                gaps.setdefault(name, []).extend(node_fault(nodes, list(logs), name))
            print(f"run {run + 1}/{settings.RUNS}: a NATS server is killed", file=sys.stderr, flush=True)
            for name, found in server_fault(nodes, logs, subjects).items():
                gaps.setdefault(name, []).extend(found)
    for name, found in gaps.items():
        report.keep(name, [{"seconds": gap} for gap in found])
    report.table(
        ["", "shards", "median", "longest"],
        [[name, str(len(found)), f"{statistics.median(found):.3f} s", f"{max(found):.3f} s"]
         for name, found in gaps.items()])
    report.check("a planned move, median", statistics.median(gaps["the owner drains"]) * 1000, most=200, unit=" ms")
    return report


def make_straight(nodes: Nodes) -> float:
    """Seconds until JetStream has made as many streams for 16 clients; they are gone afterwards."""
    def make(first: int) -> None:
        maker = NatsWriter(f"make{first}", nodes, nodes.servers, patience=60)
        for stream in range(first, MANY, 16):
            maker.make(f"t{stream}")

    def remove(first: int) -> None:
        maker = NatsWriter(f"make{first}", nodes, nodes.servers, patience=60)
        for stream in range(first, MANY, 16):
            maker.ask(f"$JS.API.STREAM.DELETE.t{stream}", b"")

    began = time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(16) as clients:
        list(clients.map(make, range(16)))
        spent = time.monotonic() - began
        list(clients.map(remove, range(16)))
    return spent


def sweep(nodes: list) -> float:
    """Seconds until each of the many shards has confirmed a record, by 16 clients."""
    def write(first: int) -> None:
        writers = (NodeWriter(f"/v1/streams/many/shards/{shard}/records", nodes) for shard in range(first, MANY, 16))
        for writer in writers:
            while not attempt(writer):
                time.sleep(0.01)

    began = time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(16) as clients:
        list(clients.map(write, range(16)))
    return time.monotonic() - began


def attempt(writer: NodeWriter) -> bool:
    with contextlib.suppress(OSError, http.client.HTTPException):
        return writer.write()
    return False


def shards() -> Report:
    report = Report(f"{MANY:,} shards on three nodes")
    rows: list[list[str]] = []

    def tell(what: str, value: float, unit: str) -> None:
        report.keep(what, [{"value": value}])
        rows.append([what, f"{number(value)} {unit}"])

    with Nodes() as nodes:
        tell("JetStream alone: create the same number of streams", make_straight(nodes), "s")
        began = time.monotonic()
        nodes.ask("PUT", "/v1/streams/many", {"shards": MANY})
        tell("create the stream", time.monotonic() - began, "s")
        tell("append the first record to every shard", sweep(nodes.nodes), "s")
        tell("append a second record to every shard", sweep(nodes.nodes), "s")
        time.sleep(10)
        before = {one.name: cpu_seconds(one) for one in nodes.all}
        time.sleep(20)
        for kind, group in (("node", nodes.nodes), ("NATS server", nodes.servers)):
            spent = statistics.mean(cpu_seconds(one) - before[one.name] for one in group) / 20 * 100
            tell(f"idle, CPU of a {kind}", spent, "%")
            tell(f"idle, memory of a {kind}", statistics.mean(map(resident_bytes, group)) / 1e6, "MB")
        victim = nodes.nodes[-1]
        victim.kill()
        tell("after a node is killed: append to every shard", sweep(nodes.nodes[:-1]), "s")
        victim.start()
        nodes.wait_ready([victim], 120)
        for node in nodes.nodes:
            node.stop(120)
        began = time.monotonic()
        for node in nodes.nodes:
            node.start()
        nodes.wait_ready(nodes.nodes, 120)
        tell("start all nodes and wait until they are ready", time.monotonic() - began, "s")
        tell("after that start: append to every shard", sweep(nodes.nodes), "s")
    report.table(["", ""], rows)
    return report


ALL = {"cluster-faults": faults, "cluster-shards": shards}
