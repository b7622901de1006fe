"""A proxy between a client and a server of Millrace that does what bad networks and busy servers do.

It knows as much of HTTP/1.1 as it takes to tell where a request ends and where its answer begins. It runs on a thread
of its own; `trouble` may be changed at any time, and holds for the requests that begin from then on.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
import re
import threading
from dataclasses import dataclass

HEAD_MAX = 1 << 20
PIECE = 1 << 16


@dataclass
class Trouble:
    """What happens to requests. Shares are between 0 and 1, and drawn for each request."""

    delay: float = 0
    """Seconds that each answer comes later, at most."""
    lose: float = 0
    """The server gets this share of the requests, and the connection ends before a byte of the answer."""
    lose_containing: str | None = None
    """Like `lose`, for every request whose body contains this text."""
    lose_once: bool = False
    """Like `lose`, for the first request with each body."""
    cut: float = 0
    """The connection ends in the middle of the answer."""
    drop: float = 0
    """The connection ends in the middle of the request."""
    refuse: float = 0
    """The answer is `status`, and the server hears nothing of the request."""
    status: int = 503
    retry_after: int | None = None
    """Seconds, in the header `Retry-After` of what is refused."""
    silent: bool = False
    """Connections are taken and stay open, but nothing goes through: a link that broke without a word."""
    closed: bool = False
    """Each connection ends at once."""


class Proxy:
    """Listens on `port` of loopback, for the server at `upstream`."""

    def __init__(self, upstream: int, seed: int) -> None:
        self.upstream = upstream
        self.trouble = Trouble()
        self.requests = 0
        self.unconfirmed_acks = 0
        """The acknowledgements that were sent to the server, and whose successful response was not passed on."""
        self.port = 0
        self._random = random.Random(seed)
        self._lost_bodies: set[bytes] = set()
        self._loop = asyncio.new_event_loop()
        self._connections: set[asyncio.Task[None]] = set()
        ready = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(ready,), daemon=True)
        self._thread.start()
        if not ready.wait(60):
            raise RuntimeError("the proxy did not start within 60 s")

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def change(self, trouble: Trouble) -> None:
        """From now on. What is silent stays so for the connections that were: nobody tells them that it is over."""
        self.trouble = trouble

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(60)

    def _run(self, ready: threading.Event) -> None:
        asyncio.set_event_loop(self._loop)
        server = self._loop.run_until_complete(asyncio.start_server(self._accept, "127.0.0.1", 0, limit=HEAD_MAX))
        self.port = server.sockets[0].getsockname()[1]
        ready.set()
        self._loop.run_forever()
        server.close()
        for one in self._connections:
            one.cancel()
        self._loop.run_until_complete(asyncio.gather(*self._connections, return_exceptions=True))
        self._loop.close()

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._connections.add(task)
        above: list[asyncio.StreamWriter] = []
        try:
            await self._serve(reader, writer, above)
        except (OSError, EOFError, asyncio.LimitOverrunError, asyncio.CancelledError):
            pass  # one of the two has gone
        finally:
            self._connections.discard(task)
            for one in (writer, *above):
                with contextlib.suppress(Exception):
                    one.transport.abort()

    async def _serve(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, above: list[asyncio.StreamWriter]
    ) -> None:
        server: asyncio.StreamReader | None = None
        while True:
            head = await reader.readuntil(b"\r\n\r\n")
            trouble, chance = self.trouble, self._random
            self.requests += 1
            if trouble.closed:
                return
            if trouble.silent:
                await asyncio.sleep(3600)
            body = await self._body(reader, head)
            if chance.random() < trouble.refuse:
                writer.write(refusal(trouble))
                await writer.drain()
                continue
            if server is None:
                server, upward = await asyncio.open_connection("127.0.0.1", self.upstream, limit=HEAD_MAX)
                above.append(upward)
            request = head + body
            if chance.random() < trouble.drop:
                above[0].write(request[:chance.randrange(len(request))])
                await above[0].drain()
                return
            above[0].write(request)
            acks = sum(ids.count(b'"') // 2 for ids in re.findall(rb'"ack"\s*:\s*\[([^]]*)]', body))
            self.unconfirmed_acks += acks
            # A client cancels a pull by closing its side, but still needs a response that was already sent.
            gone = asyncio.ensure_future(reader.read(1))
            answered = asyncio.ensure_future(server.readuntil(b"\r\n\r\n"))
            try:
                await asyncio.wait({gone, answered}, return_when=asyncio.FIRST_COMPLETED)
                if not answered.done():
                    above[0].write_eof()
                start = await answered
            finally:
                answered.cancel()
                gone.cancel()
                with contextlib.suppress(asyncio.CancelledError, OSError):
                    await gone
            if trouble.delay:
                await asyncio.sleep(chance.random() * trouble.delay)
            if self.trouble.silent:
                await asyncio.sleep(3600)
            if chance.random() < trouble.lose:
                return
            if trouble.lose_containing is not None and trouble.lose_containing.encode() in body:
                return
            if trouble.lose_once and body not in self._lost_bodies:
                self._lost_bodies.add(body)
                return
            cuts = chance.random() < trouble.cut
            await self._answer(server, writer, start, cuts)
            if cuts:
                return
            if start.startswith(b"HTTP/1.1 2"):
                self.unconfirmed_acks -= acks

    async def _answer(
        self, server: asyncio.StreamReader, writer: asyncio.StreamWriter, head: bytes, cuts: bool
    ) -> None:
        length = field(head, b"content-length")
        if cuts:
            body = await server.readexactly(int(length)) if length else b""
            whole = head + body
            writer.write(whole[:self._random.randrange(1, len(whole))])
            await writer.drain()
            writer.close()
            return
        writer.write(head)
        if length is not None:
            left = int(length)
            while left:
                piece = await server.readexactly(min(left, PIECE))
                left -= len(piece)
                writer.write(piece)
                await writer.drain()
        elif field(head, b"transfer-encoding"):
            writer.write(await chunks(server))
        await writer.drain()

    async def _body(self, reader: asyncio.StreamReader, head: bytes) -> bytes:
        if field(head, b"transfer-encoding"):
            return await chunks(reader)
        return await reader.readexactly(int(field(head, b"content-length") or 0))


def field(head: bytes, name: bytes) -> bytes | None:
    for line in head.split(b"\r\n")[1:]:
        known, _, value = line.partition(b":")
        if known.lower() == name:
            return value.strip()
    return None


async def chunks(reader: asyncio.StreamReader) -> bytes:
    """A chunked body, as it stands. Live answers have no end, and are no use to the scenarios."""
    whole = b""
    while True:
        line = await reader.readuntil(b"\r\n")
        whole += line + await reader.readexactly(int(line.partition(b";")[0], 16) + 2)
        if int(line.partition(b";")[0], 16) == 0:
            return whole


def refusal(trouble: Trouble) -> bytes:
    code = "overloaded" if trouble.status == 429 else "not_ready"
    body = json.dumps({
        "type": f"urn:millrace:problem:{code}", "title": "Rejected by proxy", "status": trouble.status, "code": code,
        "detail": "Injected by a scenario.", "retryable": True, "applied": "no", "request_id": "proxy"}).encode()
    after = f"Retry-After: {trouble.retry_after}\r\n" if trouble.retry_after is not None else ""
    return (f"HTTP/1.1 {trouble.status} Refused\r\nContent-Type: application/problem+json\r\n{after}"
            f"Content-Length: {len(body)}\r\n\r\n").encode() + body
