"""The processes under test, with a bucket, TLS, the fast clock, and otherwise the default settings."""

import contextlib
import http.client
import json
import pathlib
import shutil
import signal
import ssl
import sys
from typing import Any

from cluster import Cluster, Daemon, Node, Place, scratch
from composition.client import CONNECTION_ERRORS, WAIT_SECONDS, Client
from support import certificates, scripted_source
from support.buckets import Bucket
from support.connectors import program
from support.polling import until
from support.server import BINARY, Answer

from .clock import DAY, FastClock
from .nats_heap import ProfiledNats

CERTIFICATE_DAYS = 40
"""A server that kept a replaced certificate would soon use an expired one."""


class TLSClient(Client):
    """All clients of a deployment share one connection to each process."""

    def send(self, method: str, path: str, body: Any = None, headers: Any = None, port: int | None = None) -> Answer:
        headers = {"Content-Type": "application/json", **(headers or {})} if body is not None else {}
        if self.secret:
            headers["Authorization"] = f"Bearer {self.secret}"
        connection = self.deployment.connections[port or self.deployment.port]
        try:
            connection.request(method, path, json.dumps(body) if isinstance(body, dict) else body, headers)
            response = connection.getresponse()
            return Answer(response.status, response.getheaders(), response.read())
        except CONNECTION_ERRORS as error:
            connection.close()
            return Answer(0, [], repr(error).encode())

    def read_retained(self, stream_path: str) -> list[Any]:
        """Reads a whole stream. If retention trims it between two pages, the read continues at the error's cursor."""
        page = self.get(f"{stream_path}/records")
        records = page["records"]
        while not page.get("up_to_date"):
            cursor = page["cursor"]
            page = self.call("GET", f"{stream_path}/records?cursor={cursor}", expect=(200, 410)).json
            if "records" in page:
                records += page["records"]
            else:
                assert page["code"] == "trimmed" and page["cursor"] != cursor, page
        return records


class Deployment:
    """`nodes` are the Millrace processes, and `port` belongs to the one that receives the requests."""

    nodes: list[Any]

    def __init__(self, directory: pathlib.Path, bucket: Bucket) -> None:
        self.directory, self.bucket = directory, bucket
        self.folder = pathlib.Path(scratch("millrace-ageing-"))
        self.cleanup = contextlib.ExitStack()
        self.clock = FastClock(directory, bucket)
        self._authority = certificates.authority(directory, "authority", days=1000)
        self._issue_certificate()
        self.tls = ssl.create_default_context(cafile=self._authority[1])
        self.admin = TLSClient(self)
        self.flags = [
            *scripted_source.register(directory / "types"), *bucket.flags, "--webhook-allow", "127.0.0.0/8",
            "--tls-key", str(directory / "server.key"), "--tls-cert", str(directory / "server.pem")]
        command = [sys.executable, "-S", str(pathlib.Path(__file__).with_name("daily_source.py"))]
        (directory / "types/source-daily.json").write_text(json.dumps({"command": command}))
        (directory / "types/destination-odd.json").write_text(json.dumps({"command": program("destination-odd")}))

    def start(self) -> None:
        self.connections = {node.port: self.connection(port=node.port) for node in self.nodes}
        self.port = self.nodes[0].port
        self.start_nodes(self.nodes)
        self.admin.secret = self.admin.call("PUT", "/v1/tokens/owner", {"scopes": ["admin"]}).json["secret"]

    def start_nodes(self, nodes: list[Any]) -> None:
        for node in nodes:
            node.start()
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        for node in self.nodes:
            until(lambda node=node: self.admin.send("GET", "/readyz", port=node.port), f"{node.name} to be ready",
                  accept=lambda response: not self.is_transient(response))

    def close(self) -> None:
        for node in self.nodes:
            node.kill()
        self.cleanup.close()
        shutil.rmtree(self.folder, ignore_errors=True)

    def connection(self, timeout: float = WAIT_SECONDS, port: int | None = None) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection("127.0.0.1", port or self.port, timeout=timeout, context=self.tls)

    def is_transient(self, response: Answer) -> bool:
        for node in self.nodes:
            assert node.running, f"{node.name} exited with {node.process.returncode}"
        return response.status in (0, 503)

    def logs(self) -> str:
        return "\n".join(f"--- {node.name}\n{node.last_words(30)}" for node in self.nodes)

    def wait_until_idle(self, samples: int = 4) -> None:
        self.clock.wait_until_idle([node.pid for node in self.nodes if node.running], samples)

    def pass_time(self, seconds: int) -> None:
        for connection in self.connections.values():
            connection.close()
        self.wait_until_idle(samples=1)
        self.clock.leap(seconds)
        self.wait_until_idle()

    def crash(self, node: Any) -> None:
        node.kill()
        self.start_nodes([node])

    def restart(self, downtime_seconds: int = 0) -> None:
        """Shuts all nodes down, and starts them again."""
        for node in self.nodes:
            node.ask_to_stop()
        assert [node.wait_stopped(WAIT_SECONDS) for node in self.nodes] == [0] * len(self.nodes)
        self.clock.leap(downtime_seconds)
        self.start_nodes(self.nodes)

    def rotate_certificate(self) -> None:
        expected = ssl.PEM_cert_to_DER_cert(self._issue_certificate().read_text())

        def is_served(port: int) -> bool:
            with contextlib.closing(self.connection(port=port)) as connection:
                connection.connect()
                return connection.sock.getpeercert(binary_form=True) == expected

        for node in self.nodes:
            node.signal(signal.SIGHUP)
            until(lambda node=node: is_served(node.port), f"{node.name} to use the new certificate")

    def _issue_certificate(self) -> pathlib.Path:
        """The certificate is valid from the real time, which the clients use, until soon after the server's time."""
        days = self.clock.offset_seconds // DAY + CERTIFICATE_DAYS
        key, certificate = certificates.leaf(self.directory, "next", self._authority, days)
        key.replace(self.directory / "server.key")
        return certificate.replace(self.directory / "server.pem")


class Process(Daemon):
    """A single server."""

    def __init__(self, deployment: Deployment) -> None:
        super().__init__("server", deployment.folder, Place())
        self.deployment, self.port = deployment, self.place.free_port()

    def command(self) -> list[str]:
        return [
            str(BINARY), "serve", "--data", str(self.data), "--listen", f"127.0.0.1:{self.port}",
            *self.deployment.flags]

    def environment(self) -> dict[str, str]:
        return self.deployment.clock.environment


class SingleServer(Deployment):
    def __init__(self, directory: pathlib.Path, bucket: Bucket) -> None:
        super().__init__(directory, bucket)
        self.nodes = [Process(self)]


class FastNode(Node):
    def environment(self) -> dict[str, str]:
        return {**super().environment(), **self.cluster.clock.environment}


class ThreeNodes(Deployment):
    """NATS keeps the real time, because it is linked statically. Millrace sets no age limits in NATS."""

    def __init__(self, directory: pathlib.Path, bucket: Bucket) -> None:
        super().__init__(directory, bucket)
        self.cluster = Cluster(self.folder, BINARY, settings=self.flags)
        self.cluster.clock = self.clock
        self.cluster.servers = [ProfiledNats(server) for server in self.cluster.servers]
        self.nodes = self.cluster.nodes = [
            FastNode(node.name, self.cluster.folder, node.place, self.cluster) for node in self.cluster.nodes]

    def start(self) -> None:
        self.cluster.start_servers()
        self.cluster.generate_key()
        super().start()

    def close(self) -> None:
        self.cluster.kill()
        super().close()
