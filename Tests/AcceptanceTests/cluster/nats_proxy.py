"""A proxy between the nodes and a NATS server that delays chosen messages, as a slow network could."""

from __future__ import annotations

import contextlib
import dataclasses
import socket
import threading


@dataclasses.dataclass
class Delay:
    """Stalls the first connection that sends `text`. Its data arrives after `released`, even if the sender has died."""

    text: bytes
    reached: threading.Event = dataclasses.field(default_factory=threading.Event)
    released: threading.Event = dataclasses.field(default_factory=threading.Event)
    delivered: threading.Event = dataclasses.field(default_factory=threading.Event)


class NatsProxy:
    def __init__(self, server_port: int) -> None:
        self.server_port = server_port
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self.listener.getsockname()[1]
        self.delay: Delay | None = None
        self.catalog_gate = threading.Lock()
        """While a test holds this lock, the nodes receive no catalog changes."""
        threading.Thread(target=self.accept, daemon=True).start()

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.forward_requests, args=[self.listener.accept()[0]], daemon=True).start()

    def forward_requests(self, node: socket.socket) -> None:
        with contextlib.suppress(OSError), node, socket.create_connection(("127.0.0.1", self.server_port)) as server:
            for peer in node, server:
                peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=self.forward_responses, args=[server, node], daemon=True).start()
            previous = b""
            while data := node.recv(1 << 20):
                delay = self.delay
                if delay and delay.text in previous[1 - len(delay.text):] + data:
                    self.delay = None
                    delay.reached.set()
                    delay.released.wait()
                    server.sendall(data)
                    delay.delivered.set()
                else:
                    server.sendall(data)
                previous = data

    def forward_responses(self, server: socket.socket, node: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := server.recv(1 << 20):
                with self.catalog_gate if b"millrace.demo.meta." in data else contextlib.nullcontext():
                    node.sendall(data)
            node.shutdown(socket.SHUT_WR)
