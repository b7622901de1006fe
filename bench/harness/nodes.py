"""Three NATS servers and three nodes on this machine, for the benchmarks of a cluster."""
import contextlib
import json
import os
import pathlib
import shutil
import sys
import tempfile

from harness import settings

sys.path.append(str(settings.BENCH.parent / "scripts"))

from cluster import Cluster, Daemon  # noqa: E402


class Nodes(Cluster):
    """A cluster in a folder of its own; `with Nodes() as nodes:` starts and stops it. Streams are s00000, s00001, …"""

    def __init__(self, *flags: str, binary: str = settings.MILLRACE):
        if os.path.exists(settings.NATS):
            os.environ.setdefault("NATS_SERVER", settings.NATS)
        super().__init__(tempfile.mkdtemp(prefix="millrace-bench-", dir=settings.DATA), binary)
        self.settings += flags

    def __enter__(self):
        try:
            return self.start()
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_):
        self.stop()
        shutil.rmtree(self.folder, ignore_errors=True)

    @property
    def all(self) -> list[Daemon]:
        return [*self.nodes, *self.servers]

    @property
    def pids(self) -> str:
        return ",".join(str(one.pid) for one in self.all)

    @property
    def ports(self) -> str:
        return ",".join(str(node.port) for node in self.nodes)

    @property
    def nats(self) -> dict:
        """What a client of the servers has to know, as options of the load programs."""
        return {"port": ",".join(str(server.client_port) for server in self.servers), "password": self.password}

    def ask(self, method: str, path: str, body: dict | None = None, node: Daemon | None = None) -> dict:
        """One request of the API that has to succeed; the answer's JSON."""
        status, content = (node or self.nodes[0]).call(method, path, body, timeout=60)
        if status // 100 != 2:
            raise RuntimeError(f"{method} {path}: {status} {content!r}")
        return json.loads(content) if content else {}

    def beside(self, stream: str, who: str) -> Daemon:
        """The owner of a stream's first shard, or a node that is not."""
        owner = self.owner(stream)
        return owner if who == "the owner" else next(node for node in self.nodes if node is not owner)

    @contextlib.contextmanager
    def streams(self, count: int, shards: int = 1):
        """They are gone afterwards, so that no run finds a disk that others filled."""
        names = [f"/v1/streams/s{stream:05}" for stream in range(count)]
        for name in names:
            self.ask("PUT", name, {"shards": shards})
            # The first record has its log made and taken over.
            for shard in range(shards):
                self.ask("POST", f"{name}/shards/{shard}/records", {"first": True})
        try:
            yield names
        finally:
            for name in names:
                self.ask("DELETE", name)


def cpu_seconds(daemon: Daemon) -> float:
    fields = pathlib.Path(f"/proc/{daemon.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def resident_bytes(daemon: Daemon) -> int:
    return int(pathlib.Path(f"/proc/{daemon.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
