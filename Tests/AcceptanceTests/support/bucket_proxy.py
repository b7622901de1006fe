"""An HTTP proxy in front of the test bucket that records requests and injects faults."""

import contextlib
import http.server
import itertools
import ssl
import threading
import urllib.parse
from collections.abc import Callable
from dataclasses import dataclass

from support.bucket_service import BUCKET, VERSIONED_BUCKET, Reply, Service
from support.polling import until


@dataclass
class Call:
    """A request. Changes to `target`, `headers` and `body` are forwarded."""

    method: str
    target: str
    name: str
    """The object's name relative to the prefix. Empty for a listing."""
    query: dict[str, str]
    headers: dict[str, str]
    body: bytes
    client_port: int


Forward = Callable[[], Reply]
Intercept = Callable[[Call, Forward], Reply | None]


def s3_error(status: int, code: str, details: str = "") -> Reply:
    body = f'<?xml version="1.0" encoding="UTF-8"?>\n<Error><Code>{code}</Code>{details}</Error>'
    return Reply(status, body.encode(), {"content-type": "application/xml"})


class FaultProxy(http.server.ThreadingHTTPServer):
    """Each fault replaces the previous one. `intercept` returns the response, or None to close the connection."""

    request_queue_size = 128

    def __init__(self, service: Service, prefix: str, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.service, self.prefix = service, prefix
        self.requests: list[Call] = []
        self.forwarding: set[int] = set()
        """The `id` of each call that the service is handling."""
        self.intercept: Intercept = lambda call, forward: forward()
        self._healed = threading.Event()
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def wait_for_forwarded(self) -> None:
        """Waits until the service has answered the requests that it is handling now."""
        calls = self.forwarding.copy()
        until(lambda: calls.isdisjoint(self.forwarding.copy()), "the bucket to answer the forwarded requests")

    def heal(self) -> None:
        """Ends the fault, and forwards the requests that it has delayed."""
        self.intercept = lambda call, forward: forward()
        self._healed.set()
        self._healed = threading.Event()

    def down(self) -> None:
        self.intercept = lambda call, forward: None

    def hang(self) -> None:
        self.slow(None)

    def slow(self, seconds: float | None) -> None:
        healed = self._healed

        def delay(call: Call, forward: Forward) -> Reply:
            healed.wait(seconds)
            return forward()

        self.intercept = delay

    def corrupt(self) -> None:
        """Inverts the middle byte of each response that contains an object or a part of one."""

        def invert(call: Call, forward: Forward) -> Reply:
            reply = forward()
            if call.method == "GET" and call.name and reply.status < 300 and reply.body:
                body = bytearray(reply.body)
                body[len(body) // 2] ^= 0xFF
                reply.body = bytes(body)
            return reply

        self.intercept = invert

    def throttle(self, count: int) -> None:
        numbers = itertools.count()
        self.intercept = lambda call, forward: s3_error(503, "SlowDown") if next(numbers) < count else forward()

    def close(self) -> None:
        self.down()
        self._healed.set()
        self.shutdown()
        self.server_close()


class _Handler(http.server.BaseHTTPRequestHandler):
    server: FaultProxy
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with contextlib.suppress(OSError):
            super().handle()

    def respond(self) -> None:
        proxy, url = self.server, urllib.parse.urlsplit(self.path)
        headers = {name.lower(): value for name, value in self.headers.items()}
        length = int(headers.get("content-length", 0))
        path = urllib.parse.unquote(url.path).removeprefix(f"/{BUCKET}").removeprefix(f"/{VERSIONED_BUCKET}")
        name = path.removeprefix("/").removeprefix(proxy.prefix)
        call = Call(
            self.command, self.path, name, dict(urllib.parse.parse_qsl(url.query)), headers, self.rfile.read(length),
            self.client_address[1])
        self.close_connection = True
        if len(call.body) < length:
            return
        proxy.requests.append(call)
        reply = proxy.intercept(call, lambda: self.forward(call))
        call.body = b""
        if reply is None:
            return
        self.send_response_only(reply.status)
        for header, value in {"content-length": str(len(reply.body)), **reply.headers}.items():
            self.send_header(header, value)
        self.end_headers()
        self.wfile.write(reply.body)
        self.close_connection = reply.headers.get("connection") == "close"

    def forward(self, call: Call) -> Reply:
        self.server.forwarding.add(id(call))
        try:
            reply = self.server.service.send(call.method, call.target, call.headers, call.body)
        finally:
            self.server.forwarding.discard(id(call))
        for header in ("connection", "content-length", "transfer-encoding"):
            reply.headers.pop(header, None)
        return reply

    do_GET = do_POST = do_PUT = do_DELETE = respond
