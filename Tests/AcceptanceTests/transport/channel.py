"""A full-duplex TCP or TLS connection to loopback, with control over write sizes and reading speed."""

import collections
import contextlib
import functools
import os
import select
import socket
import ssl
import time
from dataclasses import dataclass

from support.server import PATIENCE

from .messages import HangError, IncompleteResponseError

HANG_SECONDS = float(os.environ.get("MILLRACE_HANG_SECONDS", PATIENCE))
"""The time limit of one exchange. A deadline, not an idle timeout, because heartbeats could hide a hang."""


@dataclass(frozen=True)
class Endpoint:
    port: int
    ca_file: str | None = None
    """The certificate to trust. None means cleartext."""
    host_header: str = "127.0.0.1"


@dataclass(frozen=True)
class Pace:
    """How a client reads from its socket."""

    read_bytes: int = 256 << 10
    small_buffers: bool = False
    """Uses a small receive buffer and Ethernet-sized segments. Loopback would otherwise absorb megabytes before the
    server saw any backpressure."""
    bytes_per_second: int | None = None
    slow_seconds: float = 0
    """How long `bytes_per_second` applies after the start of an exchange. The remainder is read at full speed."""


FAST = Pace()
CONGESTED = Pace(small_buffers=True)


@functools.cache
def _tls_context(ca_file: str, protocol: str) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=ca_file)
    context.set_alpn_protocols([protocol])
    return context


class Channel:
    """Sends queued bytes while it waits for input, so that neither direction can block the other."""

    def __init__(self, endpoint: Endpoint, protocol: str, pace: Pace = FAST) -> None:
        self._pace = pace
        self._unsent: collections.deque[memoryview] = collections.deque()
        self._is_shutdown_pending = False
        self._tls: ssl.SSLObject | None = None
        self._has_close_notify = False
        self._socket = socket.socket()
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if pace.small_buffers:
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10)
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
        self._socket.settimeout(HANG_SECONDS)
        self._socket.connect(("127.0.0.1", endpoint.port))
        self._socket.setblocking(False)
        self.begin_exchange()
        if endpoint.ca_file:
            self._handshake(endpoint.ca_file, protocol)

    def begin_exchange(self) -> None:
        """Restarts the hang limit and the period of slow reading."""
        self._slow_until = time.monotonic() + self._pace.slow_seconds
        self._deadline = self._slow_until + HANG_SECONDS

    def send(self, data: bytes) -> None:
        """Queues `data` as one write, which over TLS also ends a record."""
        if self._tls and data:
            self._tls.write(data)
            data = self._encrypted_out.read()
        self._queue(data)

    def half_close(self) -> None:
        """Closes the sending side after the queued bytes."""
        if self._tls:
            with contextlib.suppress(ssl.SSLWantReadError):
                self._tls.unwrap()
            self._queue(self._encrypted_out.read())
        self._is_shutdown_pending = True

    def flush(self) -> None:
        """Sends the queued bytes without reading."""
        self._write()
        while self._unsent:
            self._wait(select.POLLOUT)
            self._write()

    def receive(self) -> bytes:
        """Returns the next bytes, or no bytes after an orderly close.

        Raises IncompleteResponseError after a reset, or if TLS ends without close_notify.
        """
        while not self._has_close_notify:
            data = self._read()
            if not self._tls:
                return data
            if not data:
                raise IncompleteResponseError("TLS ended without close_notify")
            self._encrypted_in.write(data)
            if plaintext := self._decrypt(self._tls):
                return plaintext
        return b""

    def close(self) -> None:
        self._socket.close()

    def _queue(self, data: bytes) -> None:
        if data:
            self._unsent.append(memoryview(data))

    def _handshake(self, ca_file: str, protocol: str) -> None:
        context = _tls_context(ca_file, protocol)
        self._encrypted_in, self._encrypted_out = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._encrypted_in, self._encrypted_out, server_hostname="127.0.0.1")
        while True:
            try:
                self._tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                self._queue(self._encrypted_out.read())
            data = self._read()
            assert data, "the server closed the connection during the TLS handshake"
            self._encrypted_in.write(data)
        self._queue(self._encrypted_out.read())
        assert self._tls.selected_alpn_protocol() == protocol

    def _decrypt(self, tls: ssl.SSLObject) -> bytes:
        records = []
        try:
            while record := tls.read(16 << 10):
                records.append(record)
            self._has_close_notify = True
        except ssl.SSLZeroReturnError:
            self._has_close_notify = True
        except ssl.SSLWantReadError:
            pass
        return b"".join(records)

    def _read(self) -> bytes:
        try:
            self._write()
            while not self._wait(select.POLLIN | (select.POLLOUT if self._unsent else 0)) & ~select.POLLOUT:
                self._write()
            data = self._socket.recv(self._pace.read_bytes)
        except ConnectionError as error:
            raise IncompleteResponseError(f"the connection was reset: {error}") from error
        if self._pace.bytes_per_second and time.monotonic() < self._slow_until:
            time.sleep(len(data) / self._pace.bytes_per_second)
        return data

    def _write(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while self._unsent:
                self._unsent[0] = self._unsent[0][self._socket.send(self._unsent[0]):]
                if not self._unsent[0]:
                    self._unsent.popleft()
            if self._is_shutdown_pending:
                self._is_shutdown_pending = False
                # If the server has already reset the connection, the next read reports that.
                with contextlib.suppress(OSError):
                    self._socket.shutdown(socket.SHUT_WR)

    def _wait(self, events: int) -> int:
        poller = select.poll()
        poller.register(self._socket, events)
        seconds_left = self._deadline - time.monotonic()
        if seconds_left <= 0 or not (ready := poller.poll(seconds_left * 1000)):
            raise HangError(f"not finished after {HANG_SECONDS:g} s; {sum(map(len, self._unsent))} bytes are unsent")
        return ready[0][1]
