"""The processes under test: one server on a disk that can be filled, or a cluster of three nodes."""

import json
import os
import pathlib
import shutil
import subprocess
import sys

from cluster import Cluster, scratch
from support import scripted_source
from support.connectors import program
from support.server import BINARY, PATIENCE, Server

from .client import Client, wait_until

DISK_BYTES = 2 << 30


def common_flags(directory, bucket):
    flags = scripted_source.register(directory / "types")
    commands = {
        "source-numbered": [sys.executable, "-S", str(pathlib.Path(__file__).with_name("numbered_source.py"))],
        "destination-odd": program("destination-odd"), "destination-sqlite": program("destination-sqlite")}
    for name, command in commands.items():
        (directory / "types" / f"{name}.json").write_text(json.dumps({"command": command}))
    # A restored backup needs the objects that it refers to.
    tier = bucket.serve_flags(tier_delete_after="1h", tier_upload_interval="1s", tier_snapshot_interval="5s")
    return [*flags, *tier, "--loops", "1", "--webhook-allow", "127.0.0.0/8"]


class Deployment:
    """`port` receives the test's control requests, and `ports` lists every process that is meant to be running."""

    binary = BINARY
    features: set[str]
    """What events can require: `server`, `disk` or `cluster`."""
    measuring_seconds: int
    """The documented interval at which the size of a token's data is measured."""

    def __init__(self, bucket):
        self.admin, self.bucket = Client(self), bucket

    @property
    def is_upgraded(self):
        """Whether every process runs the current release."""
        return self.binary == BINARY

    @property
    def is_node_upgraded(self):
        """Whether the process at `port` runs the current release."""
        return self.is_upgraded

    def enable_authentication(self):
        self.admin.secret = self.admin.call("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"]
        self.wait_for_token(self.admin, "root")

    def wait_for_token(self, client, name):
        def is_known(port):
            response = client.send("GET", "/v1/whoami", port=port)
            return response.status == 200 and response.json["name"] == name

        wait_until(lambda: all(map(is_known, self.ports)), f"every node to know the token {name}")

    def cli(self, *arguments):
        environment = {
            **os.environ, "MILLRACE_URL": f"http://127.0.0.1:{self.port}", "MILLRACE_TOKEN": self.admin.secret or ""}
        result = subprocess.run(
            [BINARY, *arguments], env=environment, capture_output=True, text=True, timeout=PATIENCE)
        assert result.returncode == 0, f"millrace {arguments} exited with {result.returncode}: {result.stderr}"


class SingleServer(Deployment):
    measuring_seconds = 1

    def __init__(self, directory, bucket):
        super().__init__(bucket)
        self.directory, self.disk = directory, directory / "disk"
        self.disk.mkdir()
        self.server = Server(self.disk, common_flags(directory, bucket))
        self.port, self.ports = self.server.port, [self.server.port]
        self.features = {"server"}

    def start(self):
        command = ["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", self.disk]
        if subprocess.run(command, capture_output=True).returncode == 0:
            self.features.add("disk")
        else:
            print("The disk is never filled in this run, because mounting a tmpfs is not permitted.")
        self.server.start()

    def close(self):
        self.server.close()
        if "disk" in self.features:
            # Worker processes can outlive the killed server by a moment.
            subprocess.run(["umount", "--lazy", self.disk], check=True)

    @property
    def data_directories(self):
        return [self.disk / "data"]

    def is_transient(self, response):
        assert self.server.alive, f"The server exited with {self.server.process.returncode}"
        # Cold reads fail until a restarted server has checked its bucket.
        codes = ("not_ready", "storage_unavailable")
        return response.status == 0 or response.status == 503 and response.json.get("code") in codes

    def logs(self):
        return self.server.log_text()

    def choose_node(self, rng):
        pass

    def fill_disk(self, free_bytes):
        """Shrinks the file system, which has the same effect as another program's file and needs no memory."""
        wait_until(lambda: self._resize(shutil.disk_usage(self.disk).used + free_bytes), "the disk to shrink")

    def free_disk(self):
        assert self._resize(DISK_BYTES)
        wait_until(lambda: self.admin.send("GET", "/readyz").status == 200, "the server to find the free space")

    def _resize(self, size_bytes):
        command = ["mount", "-o", f"remount,size={size_bytes}", self.disk]
        return subprocess.run(command, capture_output=True).returncode == 0

    def crash(self):
        self.server.kill()
        self.server.start_unready()

    def back_up(self):
        self.cli("backup", self.directory / "backup.tar")

    def stop_and_restore(self):
        self.server.kill()
        self.server.directory.joinpath("data").rename(old := self.disk / "old")
        shutil.rmtree(old, ignore_errors=True)
        self.cli("restore", self.directory / "backup.tar", "--data", self.disk / "data", *self.bucket.flags)


class ThreeNodes(Deployment):
    features = {"cluster"}
    measuring_seconds = 10

    def __init__(self, directory, bucket):
        super().__init__(bucket)
        # Shards and journals leave their pools, and are closed and reopened, during a run.
        pools = ["--pool-move-bytes", "32KiB", "--pool-idle-timeout", "2s"]
        self.cluster = Cluster(scratch(), BINARY, settings=[*common_flags(directory, bucket), *pools])
        self.nodes = list(self.cluster.nodes)
        """The nodes that the test has not killed."""
        self.port = self.nodes[0].port

    @property
    def ports(self):
        return [node.port for node in self.nodes]

    @property
    def data_directories(self):
        return [process.data for process in (*self.cluster.nodes, *self.cluster.servers)]

    def start(self):
        self.cluster.start()
        self.wait_until_stable()

    def close(self):
        self.cluster.kill()
        shutil.rmtree(self.cluster.folder, ignore_errors=True)

    def is_transient(self, response):
        for node in self.nodes:
            assert node.running, f"Node {node.name} exited with {node.process.returncode}"
        return response.status in (0, 503)

    def logs(self):
        return "\n".join(f"--- {node.name}\n{node.last_words(30)}" for node in self.cluster.nodes)

    def choose_node(self, rng):
        self.port = rng.choice(self.ports)

    def wait_until_stable(self):
        def is_stable(port):
            response = self.admin.send("GET", "/v1/cluster", port=port)
            if response.status != 200 or not response.json["view"]:
                return False
            return len(response.json["view"]["nodes"]) == 3 and not any(response.json["without_owner"].values())

        wait_until(lambda: all(map(is_stable, self.ports)), "three nodes that serve everything")

    def exclude(self, node):
        self.nodes = [other for other in self.nodes if other is not node]
        if self.port == node.port:
            self.port = self.ports[0]

    def kill(self, node):
        self.exclude(node)
        node.kill()

    def restart(self, node):
        self.cluster.wait_ready([node.start()], PATIENCE)
        self.nodes = list(self.cluster.nodes)
        self.wait_until_stable()

    def drain(self, node):
        self.cli("cluster", "drain", node.name, "--wait")

    def resume(self, node):
        self.cli("cluster", "resume", node.name)
        self.wait_until_stable()
