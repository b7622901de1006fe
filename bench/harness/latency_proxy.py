"""A TCP proxy on loopback that delays each HTTP request, so that a local service responds like a remote one."""
import contextlib
import os
import socket
import socketserver
import threading
import time

from harness import settings

BUFFER_BYTES = 1 << 20


class LatencyProxy(socketserver.ThreadingTCPServer):
    """Runs on the load generator's core. Clients must wait for a response before their next request."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, target_port: int) -> None:
        super().__init__(("127.0.0.1", 0), _Connection)
        self.target_port = target_port
        self.endpoint = f"http://127.0.0.1:{self.server_address[1]}"
        self.delay_seconds = 0.0
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()


class _Connection(socketserver.BaseRequestHandler):
    server: LatencyProxy

    def handle(self) -> None:
        os.sched_setaffinity(0, {int(settings.LOAD_CORE)})
        self.is_between_requests = True
        with socket.create_connection(("127.0.0.1", self.server.target_port)) as target:
            responses = threading.Thread(target=self.forward, args=(target, self.request), daemon=True)
            responses.start()
            self.forward(self.request, target)
            responses.join()

    def forward(self, source: socket.socket, destination: socket.socket) -> None:
        buffer = memoryview(bytearray(BUFFER_BYTES))
        with contextlib.suppress(OSError):
            destination.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while count := source.recv_into(buffer):
                is_request = source is self.request
                if is_request and self.is_between_requests:
                    time.sleep(self.server.delay_seconds)
                self.is_between_requests = not is_request
                destination.sendall(buffer[:count])
        with contextlib.suppress(OSError):
            destination.shutdown(socket.SHUT_RDWR)
