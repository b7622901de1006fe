"""The servers and clusters that an operator sets up during one run. All of them use the same bucket."""

import contextlib
import shutil
import subprocess

from support.bucket_proxy import FaultProxy
from support.bucket_service import service
from support.server import BINARY, PATIENCE

from .deployment import SingleServer, ThreeNodes


class Store:
    """Extends a deployment. Each store has its own proxy, which attributes the changes in the bucket to it."""

    def __init__(self, directory, bucket, binary=BINARY):
        directory.mkdir()
        super().__init__(directory, bucket)
        self.directory, self.binary = directory, binary
        self.proxy = FaultProxy(service(), bucket.prefix)
        self.set_flag("--tier-endpoint", f"http://127.0.0.1:{self.proxy.server_port}")

    def __str__(self):
        return self.directory.name

    def set_flag(self, name, value):
        self.flags[self.flags.index(name) + 1] = value

    @property
    def bucket_flags(self):
        """Lets a command reach the bucket through this store's proxy."""
        flags = list(self.bucket.access_flags)
        flags[flags.index("--tier-endpoint") + 1] = self.flags[self.flags.index("--tier-endpoint") + 1]
        return flags

    def bucket_changes(self):
        return [(call.method, call.name) for call in self.proxy.requests if call.method != "GET"]

    def isolate(self):
        """After its next start, the store reaches the bucket, but not the systems that its successor delivers to."""
        if "--webhook-allow" in self.flags:
            index = self.flags.index("--webhook-allow")
            del self.flags[index:index + 2]
        for connector_type in self.directory.glob("types/*.json"):
            connector_type.unlink()

    @contextlib.contextmanager
    def running(self, *flags, is_fenced=False):
        self.start(*flags, is_fenced=is_fenced)
        yield
        self.power_off()

    def close(self):
        super().close()
        self.proxy.close()


class ServerStore(Store, SingleServer):
    kind = "server"

    @property
    def flags(self):
        return self.server.arguments

    @property
    def data(self):
        return self.disk / "data"

    def command(self, *flags):
        return [self.binary, "serve", "--data", self.data, "--listen", f"127.0.0.1:{self.port}", *self.flags, *flags]

    def start(self, *flags, is_fenced=False):
        """The flags apply to this start only. A fenced store never becomes ready."""
        self.server.command = lambda: self.command(*flags)
        (self.server.start_unready if is_fenced else self.server.start)()

    def start_rejected(self, *flags):
        """Returns the error message of a start that must fail."""
        result = subprocess.run(self.command(*flags), capture_output=True, text=True, timeout=PATIENCE)
        assert result.returncode > 0, result
        return result.stderr

    def stop(self):
        assert self.server.stop() == 0

    def power_off(self):
        self.server.kill()

    def restore(self, archive):
        self.cli("restore", archive, "--data", self.data, "--tier-url", self.bucket.url, *self.bucket_flags)

    def restore_uploads(self, store_id):
        self.cli("restore", "--from", self.bucket.url, "--snapshot", store_id, "--data", self.data, *self.bucket_flags)

    def copy_from(self, source):
        shutil.copytree(source.data, self.data)

    def upgrade(self, while_mixed):
        """A single server has no time of mixed releases."""
        self.stop()
        self.binary = BINARY
        self.start()


class ClusterStore(Store, ThreeNodes):
    kind = "cluster"

    @property
    def flags(self):
        return self.cluster.settings

    def start(self, *flags, is_fenced=False):
        """The flags apply to this start only. A fenced store never becomes ready."""
        self._start_nats()
        if not self.cluster.key.exists():
            self.cli("member", "keys", "generate", "--key-file", self.cluster.key)
        for node in self.nodes:
            node.binary, node.settings = self.binary, flags
            node.start().settings = ()
        if not is_fenced:
            self.cluster.wait_ready(self.nodes, PATIENCE)
        self.wait_until_stable()

    def _start_nats(self):
        if not self.cluster.servers[0].running:
            self.cluster.start_servers()

    def stop(self):
        for node in self.nodes:
            node.ask_to_stop()
        assert {node.wait_stopped(PATIENCE) for node in self.nodes} == {0}

    def power_off(self):
        self.cluster.kill()

    def restore(self, archive):
        self._fill("restore", archive, "--scratch", self.directory, "--tier-url", self.bucket.url, *self.bucket_flags)

    def copy_from(self, source):
        self._fill("migrate", "--from", f"file:{source.data}")

    def _fill(self, *command):
        self._start_nats()
        self.cli(*command, "--to", self.cluster.store, "--pool-move-bytes", "32KiB")

    @contextlib.contextmanager
    def stopped(self, node):
        self.exclude(node)
        assert node.stop(PATIENCE) == 0
        yield
        self.restart(node)

    @property
    def is_node_upgraded(self):
        return any(node.port == self.port and node.binary == BINARY for node in self.nodes)

    def upgrade(self, while_mixed):
        """Calls `while_mixed` after each node but the last."""
        for node in self.cluster.nodes:
            with self.stopped(node):
                node.binary = BINARY
            if node is not self.cluster.nodes[-1]:
                while_mixed()
        self.binary = BINARY
