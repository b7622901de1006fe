"""One NATS server that holds a cluster's store, as when the archives were written, and access to its catalog."""

import base64
import contextlib
import json
import pathlib
import secrets
import shutil
import socket
from collections.abc import Iterator
from typing import Any
from urllib.parse import unquote

from cluster import Cluster
from support.server import BINARY, PATIENCE, free_port
from support.stored_catalog import Entries

CONFIGURATION = """
server_name: s1
listen: $NATS_LISTEN
http: $NATS_MONITOR
max_payload: 8MB
jetstream { store_dir: $NATS_STORE, sync_interval: always }
"""
ACCESS_FLAGS = ["--store-replicas", "1", "--allow-unsynced"]


class NatsStore:
    """A store on the NATS server at this loopback port."""

    def __init__(self, port: int, name: str = "check") -> None:
        self.port = port
        self.url = f"nats://127.0.0.1:{port}/{name}"
        self.catalog_prefix = f"millrace.{name}.meta."
        self._catalog_log, self._health_log = f"millrace_{name}_meta", f"millrace_{name}_health"

    def node_flags(self) -> list[str]:
        return ["--store", self.url, *ACCESS_FLAGS, "--node", "n1", "--gossip", f"127.0.0.1:{free_port()}"]

    def entries(self, bucket: str = "*") -> Entries:
        """Returns the catalog or one of its buckets, which is empty if the catalog's log does not exist."""
        entries = {}
        with contextlib.closing(_Connection(self.port)) as connection:
            if self._catalog_log not in (connection.call("STREAM.NAMES", {})["streams"] or []):
                return {}
            subjects = f"{self.catalog_prefix}{bucket}.*"
            listed = connection.call(f"STREAM.INFO.{self._catalog_log}", {"subjects_filter": subjects})
            for subject in listed["state"].get("subjects", {}):
                message = connection.call(f"STREAM.MSG.GET.{self._catalog_log}", {"last_by_subj": subject})["message"]
                if b"KV-Operation: DEL" not in base64.b64decode(message.get("hdrs", "")):
                    bucket, key = map(unquote, subject.removeprefix(self.catalog_prefix).split("."))
                    entries[bucket, key] = base64.b64decode(message.get("data", ""))
        return entries

    def put(self, entries: Entries) -> None:
        """Writes to the catalog. Keys must have only letters, digits, `_` and `-`."""
        with contextlib.closing(_Connection(self.port)) as connection:
            for (bucket, key), value in entries.items():
                connection.request(f"{self.catalog_prefix}{bucket}.{key}", value)

    def contents(self) -> tuple[Entries, dict[str, int]]:
        """Returns the catalog, and the last message number of each log that has data.

        Connecting appends to the health log, and reading the catalog appends a marker to the catalog's log.
        """
        with contextlib.closing(_Connection(self.port)) as connection:
            streams = connection.call("STREAM.LIST", {})["streams"] or []
        ends = {stream["config"]["name"]: stream["state"]["last_seq"] for stream in streams}
        ignored = (self._catalog_log, self._health_log)
        return self.entries(), {name: end for name, end in ends.items() if name not in ignored}


@contextlib.contextmanager
def nats_store(directory: pathlib.Path, stored: pathlib.Path | None = None) -> Iterator[NatsStore]:
    """Runs a NATS server in the new `directory`, on a copy of the `store_dir` `stored` or on an empty one."""
    directory.mkdir()
    configuration = directory / "nats.conf"
    configuration.write_text(CONFIGURATION)
    cluster = Cluster(directory, BINARY, configuration=configuration)
    server = cluster["s1"]
    if stored:
        shutil.copytree(stored, server.data)
    try:
        cluster.wait_ready([server.start()], PATIENCE)
        yield NatsStore(server.client_port)
    finally:
        cluster.kill()


class _Connection:
    """A NATS client that sends one JetStream request at a time."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=PATIENCE)
        self.received = self.socket.makefile("rb")
        self.socket.sendall(b'CONNECT {"verbose":false,"headers":true}\r\nSUB reply 1\r\n')

    def close(self) -> None:
        self.received.close()
        self.socket.close()

    def call(self, operation: str, fields: dict[str, str]) -> Any:
        return self.request(f"$JS.API.{operation}", json.dumps(fields).encode())

    def request(self, subject: str, body: bytes) -> Any:
        # Nodes skip messages whose ID has another prefix.
        headers = f"NATS/1.0\r\nNats-Msg-Id: mr1.{secrets.token_hex(8)}\r\n\r\n".encode()
        command = f"HPUB {subject} reply {len(headers)} {len(headers) + len(body)}\r\n"
        self.socket.sendall(command.encode() + headers + body + b"\r\n")
        while not (line := self.received.readline()).startswith(b"MSG "):
            assert line.startswith((b"INFO ", b"PING")), line
            if line.startswith(b"PING"):
                self.socket.sendall(b"PONG\r\n")
        response = json.loads(self.received.read(int(line.split()[-1]) + 2))
        assert "error" not in response, (subject, response)
        return response
