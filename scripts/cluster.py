#!/usr/bin/env python3
"""Runs a local cluster of three NATS servers and three Millrace nodes. This script implements `make cluster`.

The servers of NATS have the configuration that ships with Millrace, the nodes find each other by gossip. Each of the
six processes is killed, paused and started again by its name, here and in tests; nothing but Python's standard library.
"""
import argparse
import contextlib
import http.client
import json
import os
import pathlib
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time

from ports import held_port
from timeouts import TimedOut

ROOT = pathlib.Path(__file__).resolve().parent.parent
CONFIGURATION = ROOT / "deploy/nats/nats-server.conf"
NAME = "demo"
PORT = 8420
"""Of the first node, when people use them; those after it have the next ones."""
ROUTES_PER_PEER = 4
"""NATS opens three connections to each other server, and one more for the system account."""


class Fault(Exception):
    """What went wrong, and what to do."""


class NotReady(Fault, TimedOut):
    """A process is still running, but did not become ready in time."""


def nats_server():
    """The program: what NATS_SERVER names, or what scripts/deps.sh has fetched, or the one on the PATH."""
    fetched = [ROOT / folder / "bin/nats-server" for folder in (".venv", ".nats")]
    places = [os.environ.get("NATS_SERVER"), *fetched, shutil.which("nats-server")]
    for place in filter(None, places):
        if os.access(place, os.X_OK):
            return str(place)
    raise Fault("nats-server is not installed. Run `scripts/deps.sh cluster`, or set NATS_SERVER to its path.")


def scratch(prefix="millrace-cluster-"):
    """A new folder for what will be thrown away: in memory where that has room, for every append to a cluster is synced
    by three servers, and their hundreds of files are removed at the end. Kills lose nothing there either."""
    memory = pathlib.Path("/dev/shm")
    has_room = os.access(memory, os.W_OK) and shutil.disk_usage(memory).free > 8 << 30
    return tempfile.mkdtemp(prefix=prefix, dir=memory if has_room else None)


class Place:
    """Where a process is reached. In a network of its own `entered` goes there; on plain loopback it does nothing."""

    def __init__(self, host="127.0.0.1", entered=contextlib.nullcontext):
        self.host, self.entered = host, entered
        self.held = []

    def new_socket(self):
        with self.entered():
            return socket.socket()

    def free_port(self):
        """A port that nobody listens on; it is held as long as this place is in use."""
        port, holder = held_port(self.host, self.new_socket)
        self.held.append(holder)
        return port


class Daemon:
    """A process that is killed, paused, woken and started again under one name; all that it says is in one file."""

    def __init__(self, name, folder, place):
        self.name, self.place = name, place
        self.data, self.log = folder / name, folder / f"{name}.log"
        self.process = None

    def command(self):
        raise NotImplementedError

    def environment(self):
        return {}

    def start(self, wrap=()):
        assert not self.running, f"{self.name} is already running"
        self.data.mkdir(parents=True, exist_ok=True)
        with open(self.log, "ab") as log, self.place.entered():
            # A session of its own: Ctrl-C reaches whoever started it, who then ends all of them in their order.
            self.process = subprocess.Popen(
                [*wrap, *self.command()], stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
                env={**os.environ, **self.environment()})
        return self

    @property
    def running(self):
        return self.process is not None and self.process.poll() is None

    @property
    def pid(self):
        return self.process.pid

    def signal(self, number):
        self.process.send_signal(number)

    def pause(self):
        """Returns once every thread has stopped. On a busy machine, they can run for a while after the signal."""
        self.signal(signal.SIGSTOP)
        if self.running:
            os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def wake(self):
        self.signal(signal.SIGCONT)

    def kill(self):
        """kill -9, and waits until it is gone."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def stop(self, wait=30):
        """Asks it to end, and gives its exit code; one that does not is killed, which gives -9."""
        self.ask_to_stop()
        return self.wait_stopped(wait)

    def ask_to_stop(self):
        """Once: a second signal would tell it not to finish anything."""
        if self.running:
            self.process.terminate()
            self.wake()

    def wait_stopped(self, wait=30):
        if self.process is None:
            return 0
        try:
            return self.process.wait(wait)
        except subprocess.TimeoutExpired:
            self.kill()
            return self.process.returncode

    def call(self, method, path, body=None, headers=None, port=None, timeout=10):
        """An answer's status and body."""
        if isinstance(body, (dict, list)):
            body, headers = json.dumps(body), {"Content-Type": "application/json", **(headers or {})}
        connection = http.client.HTTPConnection(self.place.host, port or self.port, timeout=timeout)
        try:
            connection.request(method, path, body, headers or {})
            answer = connection.getresponse()
            return answer.status, answer.read()
        finally:
            connection.close()

    @property
    def is_ready(self):
        with contextlib.suppress(OSError, http.client.HTTPException):
            return self.call("GET", self.READY, timeout=2)[0] == 200
        return False

    def last_words(self, lines=12):
        text = self.log.read_text(errors="replace") if self.log.exists() else ""
        return "\n".join(text.splitlines()[-lines:])


class NatsServer(Daemon):
    """One of the cluster's NATS servers."""

    READY = "/healthz"

    def __init__(self, name, folder, place, cluster):
        super().__init__(name, folder, place)
        self.cluster = cluster
        self.client_port, self.route_port, self.port = (place.free_port() for _ in range(3))

    def command(self):
        return [self.cluster.nats_binary, "--config", str(self.cluster.configuration)]

    def environment(self):
        servers, password = self.cluster.servers, self.cluster.password
        host = self.place.host
        routes = [f"nats://route:{password}@{one.place.host}:{one.route_port}" for one in servers]
        values = {
            "NATS_NAME": self.name, "NATS_LISTEN": f"{host}:{self.client_port}",
            "NATS_CLUSTER_LISTEN": f"{host}:{self.route_port}", "NATS_ROUTES": routes,
            "NATS_MONITOR": f"{host}:{self.port}", "NATS_STORE": str(self.data), "NATS_STORE_BYTES": "20GB",
            "NATS_PASSWORD": password, "NATS_CLUSTER_PASSWORD": password, "NATS_SYSTEM_PASSWORD": password,
        }
        return {name: json.dumps(value) if name != "NATS_STORE_BYTES" else value for name, value in values.items()}

    def monitor(self, path):
        """What its monitoring port says."""
        status, body = self.call("GET", path, timeout=5)
        if status != 200:
            raise Fault(f"{self.name} responded to {path} with status {status}")
        return json.loads(body)


class Node(Daemon):
    """One of the cluster's nodes: `millrace serve`."""

    READY = "/readyz"

    def __init__(self, name, folder, place, cluster, port=None):
        super().__init__(name, folder, place)
        self.cluster, self.binary = cluster, cluster.binary
        self.settings = []
        """Flags of this node only."""
        self.port, self.gossip_port = port or place.free_port(), place.free_port()

    @property
    def url(self):
        return f"http://{self.place.host}:{self.port}"

    @property
    def gossip(self):
        return f"{self.place.host}:{self.gossip_port}"

    def command(self):
        joins = [word for one in self.cluster.nodes for word in ("--join", one.gossip)]
        return [
            str(self.binary), "serve", "--data", str(self.data), "--listen", f"{self.place.host}:{self.port}",
            "--node", self.name, "--gossip", self.gossip, *joins, "--cluster-key", str(self.cluster.key),
            *self.cluster.settings, *self.settings]

    def environment(self):
        # Not among the arguments, which everybody on this machine can read.
        return {"MILLRACE_STORE": self.cluster.store}


class Cluster:
    """Three NATS servers s1, s2, s3 and three nodes n1, n2, n3, all data and logs in `folder`.

    `places` has where each of the six is, by name; `settings` are more of the nodes' flags.
    """

    def __init__(self, folder, binary=None, ports=(None,) * 3, places=None, settings=(), configuration=CONFIGURATION):
        self.folder = pathlib.Path(folder).resolve()
        self.folder.mkdir(parents=True, exist_ok=True)
        self.binary = str(binary or os.environ.get("MILLRACE_BINARY", ROOT / ".build/release/millrace"))
        self.nats_binary, self.configuration = nats_server(), configuration
        self.settings, self.password = list(settings), secrets.token_hex(16)
        self.key = self.folder / "cluster.key"
        places = places or {}
        self.servers = [
            NatsServer(name, self.folder, places.get(name, Place()), self) for name in ("s1", "s2", "s3")]
        self.nodes = [
            Node(name, self.folder, places.get(name, Place()), self, port)
            for name, port in zip(("n1", "n2", "n3"), ports)]

    def __getitem__(self, name):
        return next(one for one in [*self.servers, *self.nodes] if one.name == name)

    @property
    def store(self):
        """The nodes' setting of that name."""
        servers = ",".join(f"{one.place.host}:{one.client_port}" for one in self.servers)
        return f"nats://millrace:{self.password}@{servers}/{NAME}"

    def start(self, told=lambda text: None):
        """Starts all, and tells of each that is ready."""
        self.start_servers(told)
        self.generate_key()
        for node in self.nodes:
            node.start()
        self.wait_ready(self.nodes, 60, told)
        return self

    def generate_key(self) -> None:
        """Creates the cluster key, unless the folder has one."""
        if not self.key.exists():
            made = subprocess.run(
                [self.binary, "member", "keys", "generate", "--key-file", self.key], capture_output=True, text=True)
            if made.returncode != 0:
                raise Fault(f"cannot generate the cluster key: {made.stderr.strip()}")

    def start_servers(self, told=lambda text: None):
        for server in self.servers:
            server.start()
        self.wait_ready(self.servers, 60, told)
        self.wait_for_routes()

    def wait_for_routes(self) -> None:
        """Waits until each NATS server has all of its connections to each other server.

        A server is healthy once it reaches the metadata leader. NATS does not relay messages, so a response from the
        third server is silently dropped until the two followers have connected.
        """
        deadline = time.monotonic() + 60
        for server in self.servers:
            while server.monitor("/routez")["num_routes"] < ROUTES_PER_PEER * (len(self.servers) - 1):
                if time.monotonic() > deadline:
                    raise NotReady(f"{server.name} did not connect to all other servers:\n{server.last_words()}")
                time.sleep(0.05)

    def wait_ready(self, daemons, seconds, told=lambda text: None):
        """Until each of them says that it is ready."""
        waiting, deadline = list(daemons), time.monotonic() + seconds
        while waiting:
            for one in list(waiting):
                if one.is_ready:
                    waiting.remove(one)
                    told(one)
                elif not one.running:
                    raise Fault(f"{one.name} exited with code {one.process.returncode}:\n{one.last_words()}")
            if waiting and time.monotonic() > deadline:
                one = waiting[0]
                raise NotReady(f"{one.name} was not ready within {seconds} seconds:\n{one.last_words()}")
            time.sleep(0.1)

    def stop(self):
        """Ends all, the nodes first, for they say goodbye; gives the exit codes by name."""
        codes = {}
        for group in (self.nodes, self.servers):
            for one in group:
                one.ask_to_stop()
            codes |= {one.name: one.wait_stopped() for one in group}
        return codes

    def kill(self):
        for one in [*self.nodes, *self.servers]:
            one.kill()

    # Who has what

    def logs(self, servers=None):
        """JetStream's logs as {name: {"leader", "replicas", "messages", "bytes"}}, by the first of the servers that
        answers; `leader` is None while there is none. One that does not lead a new log may hear of it late."""
        for server in servers or self.servers:
            with contextlib.suppress(OSError, http.client.HTTPException, Fault):
                seen = server.monitor("/jsz?accounts=true&streams=true")
                return {
                    stream["name"]: {
                        "leader": stream["cluster"].get("leader") or None,
                        "replicas": [one["name"] for one in stream["cluster"].get("replicas") or []],
                        "messages": stream["state"]["messages"], "bytes": stream["state"]["bytes"]}
                    for account in seen.get("account_details") or [] for stream in account.get("stream_detail") or []}
        raise Fault("no NATS server responded")

    def leader(self, log):
        """The NATS server that leads a log; None if nobody does."""
        name = self.logs().get(log, {}).get("leader")
        return self[name] if name else None

    def shards(self, stream):
        """What any node says of a stream's shards."""
        for node in self.nodes:
            with contextlib.suppress(OSError, http.client.HTTPException):
                status, body = node.call("GET", f"/v1/streams/{stream}/shards")
                if status == 200:
                    return json.loads(body)["items"]
        raise Fault(f"no node returned the shards of the stream {stream}")

    def owner(self, stream, shard=0):
        """The node that owns a shard; None if nobody does at the moment."""
        name = self.shards(stream)[shard].get("owner")
        return self[name] if name else None


TO_TRY = """
Try these commands in another terminal:

  # Create a stream on the first node.
  curl -X PUT {one}/v1/streams/orders -H 'Content-Type: application/json' -d '{{"shards":4}}'
  # Append a record through the second node.
  curl {two}/v1/streams/orders/records -H 'Content-Type: application/json' -d '{{"id":1}}'
  # Follow the stream through the third node. Press Ctrl-C to stop.
  curl -N '{three}/v1/streams/orders/records?live=sse'
  # Show the owner of each shard and the health of the cluster.
  curl {one}/v1/streams/orders/shards
  {binary} cluster status --url {one}

To test failover, kill a process. The cluster continues to serve requests:

  kill -9 {node}   # node n2 (or pause it with `kill -STOP` and resume it with `kill -CONT`)
  kill -9 {server}   # NATS server s2
"""


def say(text=""):
    print(text, flush=True)


def run(arguments, folder):
    for number in range(3):
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", arguments.port + number))
            except OSError:
                raise Fault(
                    f"port {arguments.port + number} is in use; choose the first of three consecutive free ports: "
                    "python3 scripts/cluster.py --port 8430")
    cluster = Cluster(folder, arguments.binary, range(arguments.port, arguments.port + 3))
    say(f"Starting three NATS servers and three nodes; data and logs are in {cluster.folder}")
    try:
        cluster.start(lambda one: say(
            f"  {one.name}  {'NATS' if one in cluster.servers else 'node'}  pid {one.pid:<8}"
            f"{one.url if one in cluster.nodes else f'{one.place.host}:{one.client_port}'}"))
        one, two, three = (node.url for node in cluster.nodes)
        say(TO_TRY.format(
            one=one, two=two, three=three, binary=os.path.relpath(cluster.binary), node=cluster["n2"].pid,
            server=cluster["s2"].pid))
        kept = "" if arguments.data else " Its data is then deleted. To keep it, use `make cluster DATA=DIR`."
        say("Press Ctrl-C to stop the cluster." + kept)
        watch(cluster)
    finally:
        say("\nStopping the nodes, then the NATS servers")
        cluster.stop()


def watch(cluster):
    """Tells of each process that ends, and starts it again after ten seconds; until Ctrl-C."""
    running = {one.name for one in [*cluster.servers, *cluster.nodes]}
    while True:
        for one in [*cluster.servers, *cluster.nodes]:
            if one.name in running and not one.running:
                running.remove(one.name)
                say(f"{one.name} exited with code {one.process.returncode}; restarting it in 10 seconds")
                one.returns = time.monotonic() + 10
            elif one.name not in running and time.monotonic() > one.returns:
                running.add(one.name)
                say(f"{one.name} restarted with pid {one.start().pid}")
        time.sleep(0.2)


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--binary", help="path to the server binary (default: .build/release/millrace)")
    parser.add_argument("--port", type=int, default=PORT, help="port of the first node; the others use the next two")
    parser.add_argument("--data", help="directory in which to keep the data between runs (default: temporary)")
    arguments = parser.parse_args()

    def end(*_):
        raise KeyboardInterrupt

    signal.signal(signal.SIGTERM, end)
    signal.signal(signal.SIGHUP, end)
    folder = arguments.data or tempfile.mkdtemp(prefix="millrace-cluster-")
    try:
        run(arguments, folder)
    except KeyboardInterrupt:
        pass
    except Fault as fault:
        sys.exit(f"cluster: {fault}")
    finally:
        if not arguments.data:
            shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main()
