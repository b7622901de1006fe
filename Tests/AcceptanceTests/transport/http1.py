"""A strict HTTP/1.0 and HTTP/1.1 client with pipelining and half-close."""

import random
import re
from dataclasses import dataclass

from .channel import FAST, Channel, Endpoint, Pace
from .messages import IncompleteResponseError, Request, Response
from .sizes import fragments


@dataclass(frozen=True)
class Http1Options:
    version: str = "1.1"
    connection_close: bool = False
    pipelining: bool = False
    half_close: bool = False

    def client(self, endpoint: Endpoint, rng: random.Random, pace: Pace = FAST) -> "Http1Client":
        return Http1Client(self, endpoint, rng, pace)


class Http1Connection:
    """One connection. Callers can act between sending a request, reading the headers and reading the body."""

    def __init__(self, options: Http1Options, endpoint: Endpoint, rng: random.Random, pace: Pace = FAST) -> None:
        self.channel = Channel(endpoint, "http/1.1", pace)
        self._options, self._endpoint, self._rng = options, endpoint, rng
        self._buffer = bytearray()

    def send(self, requests: list[Request]) -> None:
        """Queues the requests in writes that ignore message boundaries."""
        for fragment in fragments(b"".join(map(self._encode, requests)), self._rng):
            self.channel.send(fragment)
        if self._options.half_close:
            self.channel.half_close()

    def read_headers(self) -> Response:
        status_line = self._read_line()
        match = re.match(rb"HTTP/1\.[01] (\d{3}) ", status_line)
        assert match, f"invalid status line: {status_line[:100]!r}"
        response = Response(int(match[1]))
        while line := self._read_line():
            name, _, value = line.decode().partition(":")
            response.headers[name.lower()] = value.strip()
        return response

    def read_body(self, response: Response) -> Response:
        if response.headers.get("transfer-encoding") == "chunked":
            assert self._options.version == "1.1", "chunked response to an HTTP/1.0 request"
            while size := int(self._read_line(), 16):
                response.body += self._read(size)
                assert self._read(2) == b"\r\n"
            assert self._read_line() == b""
        elif "content-length" in response.headers:
            response.body += self._read(int(response.headers["content-length"]))
        elif response.status not in (204, 304):
            response.body += self.read_until_closed()
        response.is_complete = True
        return response

    def read_until_closed(self) -> bytes:
        while data := self.channel.receive():
            self._buffer += data
        return self._read(len(self._buffer))

    def close(self) -> None:
        self.channel.close()

    def _encode(self, request: Request) -> bytes:
        headers, body = {"host": self._endpoint.host_header, **request.headers}, request.body
        if self._options.connection_close:
            headers["connection"] = "close"
        if not request.declares_length and self._options.version == "1.1":
            headers["transfer-encoding"] = "chunked"
            body = b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in [*fragments(body, self._rng), b""])
        elif request.method != "GET":
            headers["content-length"] = str(len(body))
        lines = [f"{request.method} {request.path} HTTP/{self._options.version}"]
        lines += [f"{name}: {value}" for name, value in headers.items()]
        return "\r\n".join([*lines, "", ""]).encode() + body

    def _read_line(self) -> bytes:
        while (end := self._buffer.find(b"\r\n")) < 0:
            self._fill("a line")
        return self._read(end + 2)[:-2]

    def _read(self, count: int) -> bytes:
        while len(self._buffer) < count:
            self._fill(f"{count} bytes")
        data = bytes(self._buffer[:count])
        del self._buffer[:count]
        return data

    def _fill(self, expected: str) -> None:
        data = self.channel.receive()
        if not data:
            raise IncompleteResponseError(f"expected {expected}, but the connection closed after {len(self._buffer)}")
        self._buffer += data


class Http1Client:
    """Reuses its connection for as long as the options and the server allow."""

    is_ordered = True

    def __init__(self, options: Http1Options, endpoint: Endpoint, rng: random.Random, pace: Pace) -> None:
        self._options, self._endpoint, self._rng, self._pace = options, endpoint, rng, pace
        self._connection: Http1Connection | None = None

    def exchange(self, requests: list[Request]) -> list[Response]:
        if self._options.pipelining:
            return self._round_trip(requests)
        return [self._round_trip([request])[0] for request in requests]

    def close(self) -> None:
        if self._connection:
            self._connection.close()
            self._connection = None

    def _round_trip(self, requests: list[Request]) -> list[Response]:
        options = self._options
        connection = self._connection or Http1Connection(options, self._endpoint, self._rng, self._pace)
        self._connection = connection
        connection.channel.begin_exchange()
        connection.send(requests)
        responses = []
        for number, request in enumerate(requests, 1):
            try:
                response = connection.read_headers()
                responses.append(response if request.method == "HEAD" else connection.read_body(response))
            except Exception as error:
                error.add_note(f"in response {number} of {len(requests)}, to {request}")
                raise
        is_last = options.version == "1.0" or options.connection_close or options.half_close
        if is_last or responses[-1].headers.get("connection", "").lower() == "close":
            assert connection.read_until_closed() == b"", "bytes after the last response"
            self.close()
        return responses
