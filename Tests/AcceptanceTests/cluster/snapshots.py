"""Backups of JetStream's streams, by the requests that `nats account backup` and `nats account restore` send."""

from __future__ import annotations

import json
import pathlib
import secrets
import socket
import time
from typing import Any, Self

CHUNK = 64 << 10
NOBODY = b"NATS/1.0 503"


class Line:
    """A connection to a server of NATS as Millrace's user, with an inbox."""

    def __init__(self, server: Any) -> None:
        self.peer = socket.create_connection((server.place.host, server.client_port), timeout=60)
        self.received = self.peer.makefile("rb")
        self.received.readline()
        self.inbox = f"_INBOX.{secrets.token_hex(8)}"
        options = {
            "verbose": False, "headers": True, "no_responders": True, "user": "millrace",
            "pass": server.cluster.password}
        self.peer.sendall(f"CONNECT {json.dumps(options)}\r\nSUB {self.inbox} 1\r\nPING\r\n".encode())
        assert self.received.readline() == b"PONG\r\n"

    def next(self) -> tuple[bytes, bytes, bytes]:
        """What came: where an answer goes to, if one is wanted; headers; the body."""
        while True:
            words = self.received.readline().split()
            assert words and words[0] != b"-ERR", words
            if words[0] == b"PING":
                self.peer.sendall(b"PONG\r\n")
            elif words[0] in (b"MSG", b"HMSG"):
                body = self.received.read(int(words[-1]) + 2)[:-2]
                sizes = 2 if words[0] == b"HMSG" else 1
                headers = int(words[-2]) if sizes == 2 else 0
                return b"".join(words[3:-sizes]), body[:headers], body[headers:]

    def ask(self, subject: str, body: bytes = b"") -> bytes:
        """What is answered. That somebody listens is told from server to server, and may come later than his name."""
        deadline = time.monotonic() + 60
        while True:
            self.peer.sendall(f"PUB {subject} {self.inbox} {len(body)}\r\n".encode() + body + b"\r\n")
            _, headers, answer = self.next()
            if not headers.startswith(NOBODY):
                return answer
            assert time.monotonic() < deadline, subject
            time.sleep(0.05)

    def notify(self, subject: str) -> None:
        """Sends an empty request, and waits only until the server has read it."""
        self.peer.sendall(f"PUB {subject} {self.inbox}.ignored 0\r\n\r\nPING\r\n".encode())
        while self.received.readline() not in (b"PONG\r\n", b""):
            pass

    def call(self, request: str, fields: dict[str, Any]) -> dict[str, Any]:
        deadline = time.monotonic() + 60
        while True:
            answer: dict[str, Any] = json.loads(self.ask(f"$JS.API.STREAM.{request}", json.dumps(fields).encode()))
            # Just after the servers start, the leader may still consider a peer offline (error 10005).
            if answer.get("error", {}).get("err_code") != 10005 or time.monotonic() > deadline:
                break
            time.sleep(0.1)
        assert "error" not in answer, answer
        return answer

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.received.close()
        self.peer.close()


def backup(cluster: Any, folder: pathlib.Path, only: list[str] | None = None) -> list[str]:
    """Each stream into a folder of its own, as `nats` lays them; gives their names."""
    with Line(cluster.servers[0]) as line:
        listed = line.call("NAMES", {})
    assert listed["total"] == len(listed["streams"]), "a page of names is all that this reads"
    for name in only or listed["streams"]:
        (folder / name).mkdir()
        # Its leader sends it: that somebody listens there is known at once, and needs not be told to another server.
        leader = cluster.leader(name) if len(cluster.servers) > 1 else cluster.servers[0]
        with Line(leader) as line, Line(leader) as pieces, open(folder / name / "stream.tar.s2", "wb") as file:
            begun = line.call(f"SNAPSHOT.{name}", {"deliver_subject": pieces.inbox, "chunk_size": CHUNK})
            while True:
                reply, headers, piece = pieces.next()
                assert b"NATS/1.0 4" not in headers, headers
                if not piece:
                    break
                file.write(piece)
                if reply:
                    pieces.peer.sendall(b"PUB %s 0\r\n\r\n" % reply)
        (folder / name / "backup.json").write_text(json.dumps({key: begun[key] for key in ("config", "state")}))
    return list(only or listed["streams"])


def restore(server: Any, folder: pathlib.Path) -> None:
    with Line(server) as line:
        for place in sorted(folder.iterdir()):
            about = json.loads((place / "backup.json").read_text())
            target = line.call(f"RESTORE.{place.name}", about)["deliver_subject"]
            with open(place / "stream.tar.s2", "rb") as file:
                while piece := file.read(CHUNK):
                    assert line.ask(target, piece) == b"", "a piece is acknowledged by nothing"
            done = json.loads(line.ask(target))
            assert "error" not in done, done
