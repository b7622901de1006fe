"""Requests that go on until they are answered: over several addresses, with pauses, and for as long as they may."""

from __future__ import annotations

import asyncio
import inspect
import json
import logging
import os
import random
import ssl
import time
import urllib.parse
from typing import TYPE_CHECKING, Any, Callable, NamedTuple, Union

import aiohttp
import yarl

from . import errors

if TYPE_CHECKING:
    from collections.abc import Awaitable, Mapping, Sequence

    from .records import Loads

    Token = Union[str, Callable[[], Union[str, Awaitable[str]]]]

logger = logging.getLogger("millrace")

PAUSE_FIRST = 0.05
PAUSE_MAX = 2.0
CONNECT_TIMEOUT = 5.0
IDLE_MAX = 30.0
"""Seconds until an idle connection is closed; servers do it after 75."""
LATE = 2.0
"""Seconds that an answer may be later than the server was told: it knows best whether a request took effect."""
ELSEWHERE = {502, 503, 504, 507}
"""Of these answers another node may know better."""

_inherited: list[aiohttp.ClientSession] = []
"""Sessions of the process that this one was forked from. Closing them would speak on that one's connections."""


class Answer(NamedTuple):
    status: int
    headers: Mapping[str, str]
    body: bytes
    had_doubt: bool
    """An earlier try may have taken effect."""


class Transport:
    """The connections of one client, for one event loop at a time."""

    def __init__(
        self, urls: str | Sequence[str], *, token: Token | None, timeout: float, retry_for: float,
        ssl_context: ssl.SSLContext | None, proxy: str | None, headers: Mapping[str, str] | None,
        connections_max: int, loads: Loads,
    ) -> None:
        self.urls = [address(url) for url in ([urls] if isinstance(urls, str) else urls)]
        if not self.urls:
            raise ValueError("urls must contain at least one URL, such as http://localhost:8420")
        if timeout < 1:
            raise ValueError("timeout must be at least 1 second")
        self.timeout, self.retry_for, self.loads = timeout, retry_for, loads
        self._token, self._ssl, self._proxy = token, ssl_context, proxy
        self._headers = {"Accept-Encoding": "identity", "User-Agent": "millrace-python/1.0.0", **(headers or {})}
        self._connections_max = connections_max
        self._session: aiohttp.ClientSession | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._process = 0
        self._current = 0
        self._trouble_since: float | None = None
        self.is_closed = False

    def __repr__(self) -> str:
        return f"<{', '.join(self.urls)}>"

    async def close(self) -> None:
        self.is_closed = True
        await self.disconnect()

    async def disconnect(self) -> None:
        if self._session is not None and self._process == os.getpid():
            await self._session.close()
        self._session = None

    def _open(self) -> aiohttp.ClientSession:
        loop = asyncio.get_running_loop()
        if self._session is not None and self._loop is loop and self._process == os.getpid():
            return self._session
        if self.is_closed:
            raise errors.Closed("the client is closed; create a new client")
        if self._session is not None:
            if self._process != os.getpid():
                _inherited.append(self._session)
            elif self._loop is not None and not self._loop.is_closed():
                raise errors.Closed("the client is in use on another event loop; create one client per event loop")
            else:
                # Its connections ended with their loop.
                self._session._connector = None
        connector = aiohttp.TCPConnector(
            limit=self._connections_max, keepalive_timeout=IDLE_MAX, ssl=self._ssl if self._ssl else True)
        self._session = aiohttp.ClientSession(
            connector=connector, headers=self._headers, cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(total=None))
        self._loop, self._process = loop, os.getpid()
        return self._session

    async def call(
        self, method: str, path: str, *, body: bytes | None = None, headers: Mapping[str, str] | None = None,
        is_repeatable: bool = True, wait: float = 0, timeout: float | None = None,
        retry_for: float | None = None,
    ) -> Answer:
        """An answer below 400. Everything else is raised, after as many tries as make sense within `retry_for`.

        `is_repeatable` says that a request may take effect twice without harm. `wait` is for how long the server may
        hold the answer back.
        """
        began = time.monotonic()
        end = began + (self.retry_for if retry_for is None else retry_for)
        timeout = self.timeout if timeout is None else timeout
        pause, had_doubt = PAUSE_FIRST, False
        while True:
            place = self._current
            url = self.urls[place]
            failure: errors.MillraceError
            after: float | None = None
            try:
                status, found, content = await self._try(method, url + path, body, headers, timeout + wait)
            except aiohttp.ClientConnectorCertificateError as error:
                raise errors.Unreachable(
                    f"the TLS certificate of {url} is not trusted: {error.certificate_error}. "
                    "To trust its CA, pass an ssl_context that contains the CA certificate.", "no") from error
            except (OSError, aiohttp.ClientError, asyncio.TimeoutError) as error:
                is_new = isinstance(error, (aiohttp.ClientConnectorError, _CONNECT_TIMEOUT))
                had_doubt = had_doubt or not is_new
                applied = "maybe" if had_doubt and method != "GET" else "no"
                failure = errors.Unreachable(f"{url}: {reason(error)}; {method} {path.partition('?')[0]}", applied)
                failure.__cause__ = error
                may_repeat, goes_elsewhere = is_repeatable or is_new, True
            else:
                if status < 300:
                    self._note_answer(url)
                    return Answer(status, found, content, had_doubt)
                after = seconds(found.get("Retry-After"))
                refused = errors.problem(document(status, found, content), after)
                had_doubt = had_doubt or refused.applied == "maybe"
                if had_doubt and refused.applied == "no":
                    refused.applied = "maybe"  # an earlier try may have been
                if not (refused.retryable or status == 401 and after is not None):
                    raise refused
                failure = refused
                may_repeat = is_repeatable or refused.applied == "no"
                goes_elsewhere = status in ELSEWHERE
            now = time.monotonic()
            rest = max(pause * random.uniform(0.5, 1), after or 0)
            if not may_repeat or now + rest >= end:
                raise failure
            self._note_trouble(url, failure)
            if goes_elsewhere and len(self.urls) > 1:
                if self._current == place:
                    self._current = (place + 1) % len(self.urls)
                # The others are asked at once, and a pause comes after each round.
                if not after and self._current:
                    rest = 0
            await asyncio.sleep(rest)
            pause = min(pause * 2, PAUSE_MAX)

    async def _try(
        self, method: str, url: str, body: bytes | None, headers: Mapping[str, str] | None, timeout: float
    ) -> tuple[int, Mapping[str, str], bytes]:
        session = self._open()
        sent = dict(headers or {})
        sent["Prefer"] = f"wait={max(1, round(timeout))}"
        if self._token is not None:
            token = self._token if isinstance(self._token, str) else self._token()
            sent["Authorization"] = f"Bearer {await token if inspect.isawaitable(token) else token}"
        limits = aiohttp.ClientTimeout(total=None, sock_connect=min(CONNECT_TIMEOUT, timeout), sock_read=timeout + LATE)
        async with session.request(
            method, yarl.URL(url, encoded=True), data=body, headers=sent, timeout=limits, proxy=self._proxy,
            allow_redirects=False,
        ) as answer:
            return answer.status, answer.headers, await answer.read()

    def _note_trouble(self, url: str, failure: errors.MillraceError) -> None:
        """One warning for each outage, not one for each try."""
        if self._trouble_since is None:
            self._trouble_since = time.monotonic()
            logger.warning("%s; retrying", failure)
        else:
            logger.debug("%s; retrying", failure)

    def _note_answer(self, url: str) -> None:
        if self._trouble_since is not None:
            logger.info("%s is responding again after %.1f s", url, time.monotonic() - self._trouble_since)
            self._trouble_since = None


_CONNECT_TIMEOUT: type[BaseException] = getattr(aiohttp, "ConnectionTimeoutError", aiohttp.ClientConnectorError)


def address(url: str) -> str:
    """The address without a slash at its end."""
    if "://" not in url:
        url = f"http://{url}"
    parts = urllib.parse.urlsplit(url)
    try:
        has_port = parts.port != 0
    except ValueError:
        has_port = False
    if parts.scheme not in ("http", "https") or not (parts.hostname and has_port) or parts.query or parts.fragment:
        raise ValueError(f"{url!r} is not a valid server URL; use a URL such as http://localhost:8420")
    if parts.username is not None:
        raise ValueError("a server URL must not contain credentials; use the token argument instead")
    return url.rstrip("/")


def reason(error: BaseException) -> str:
    """What happened, in words."""
    if isinstance(error, (_CONNECT_TIMEOUT, aiohttp.ClientConnectorError)):
        return "cannot connect" + (f" ({error})" if str(error) else "")
    if isinstance(error, asyncio.TimeoutError):
        return "the request timed out"
    if isinstance(error, (aiohttp.ServerDisconnectedError, aiohttp.ClientPayloadError)):
        return "the connection closed before the response was complete"
    return str(error) or type(error).__name__


def seconds(text: str | None) -> float | None:
    """Of `Retry-After`, where it is a number; a date is for people with good clocks."""
    return float(text) if text is not None and text.isdecimal() else None


def document(status: int, headers: Mapping[str, str], body: bytes) -> dict[str, Any]:
    """The problem, or one made up for an answer that is none: from a proxy between, say."""
    if headers.get("Content-Type", "").startswith("application/problem+json"):
        try:
            found = json.loads(body)
        except ValueError:
            found = None
        if isinstance(found, dict):
            return found
    said = body[:200].decode("utf-8", "replace").strip()
    return {
        "status": status, "code": "not_from_millrace", "title": "Response is not from Millrace",
        "detail": f"A proxy or another server responded with {status}: {said!r}. Check the URL.",
        "retryable": status in (408, 429, 502, 503, 504), "applied": "maybe" if status >= 500 else "no",
        "request_id": headers.get("Request-Id", "")}
