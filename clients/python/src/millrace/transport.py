"""Sends requests, and retries them with backoff and failover until their deadline."""

from __future__ import annotations

import asyncio
import copy
import inspect
import json
import logging
import math
import os
import random
import socket
import ssl
import time
import urllib.parse
from typing import TYPE_CHECKING, Any, Callable, NamedTuple, Union

import aiohttp
import yarl

from . import errors
from .arguments import check_function, check_integer, check_number

if TYPE_CHECKING:
    from collections.abc import Awaitable, Mapping, Sequence

    from .records import Loads

    Token = Union[str, Callable[[], Union[str, Awaitable[str]]]]

logger = logging.getLogger("millrace")

PAUSE_FIRST = 0.05
PAUSE_MAX = 2.0
CONNECT_TIMEOUT = 5.0
IDLE_MAX = 30.0
"""Seconds until an idle connection is closed. The server's limit is 75."""
LATE = 2.0
"""Extra seconds to wait after the server's timeout, because its response says whether the request took effect."""
ELSEWHERE = {502, 503, 504, 507}
"""Statuses for which another node may succeed."""

_inherited: list[aiohttp.ClientSession] = []
"""Sessions inherited through a fork. Closing them would write to the parent's connections."""


class Response(NamedTuple):
    status: int
    headers: Mapping[str, str]
    body: bytes
    maybe_applied: bool
    """Whether an earlier attempt may have taken effect."""
    stream: aiohttp.ClientResponse | None = None
    """The open response of a streamed request, whose body the caller must read or close."""


class _Resolver(aiohttp.ThreadedResolver):
    """Also resolves host names after the main thread has ended, when Python's thread pools reject new work."""

    async def resolve(self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET) -> list[Any]:
        try:
            return await super().resolve(host, port, family)
        except RuntimeError:
            return [
                {"hostname": host, "host": location[0], "port": location[1], "family": kind, "proto": protocol,
                 "flags": socket.AI_NUMERICHOST}
                for kind, _, protocol, _, location in socket.getaddrinfo(host, port, family, socket.SOCK_STREAM)]


class _TokenFunctionFailed(Exception):
    def __init__(self, error: BaseException) -> None:
        super().__init__()
        self.error = error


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
        check_number("timeout", timeout, 1, 365 * 86_400)
        check_number("retry_for", retry_for)
        check_integer("connections_max", connections_max)
        check_function("loads", loads, 1)
        if callable(token):
            check_function("token", token, 0, allow_async=True)
        else:
            token = checked_token(token)
        if ssl_context and not isinstance(ssl_context, (ssl.SSLContext, bool, aiohttp.Fingerprint)):
            raise TypeError(f"ssl_context must be an ssl.SSLContext, not {type(ssl_context).__name__}")
        for name, text in (headers or {}).items():
            if not isinstance(name, str) or not isinstance(text, str):
                raise TypeError(f"the name and the value of the header {name!r} must be str")
            if "\n" in name + text or "\r" in name + text:
                raise ValueError(f"the header {name!r} must not contain a line break")
        self.timeout, self.retry_for, self.loads = timeout, retry_for, loads
        self._token, self._ssl, self._proxy = token, ssl_context, proxy
        self._headers = {"Accept-Encoding": "gzip", "User-Agent": "millrace-python/2.0.0", **(headers or {})}
        self._connections_max = connections_max
        self._session: aiohttp.ClientSession | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._process = 0
        self._current = 0
        self._trouble_since: float | None = None
        self.is_closed = False
        self.stop_retrying_at = math.inf
        """Set after Ctrl-C, so that the calls of running handlers do not retry for all of `retry_for`."""

    def __repr__(self) -> str:
        return f"<{', '.join(self.urls)}>"

    def clone(self) -> Transport:
        """Returns an open transport with the same settings and no connections."""
        clone = copy.copy(self)
        clone._session, clone.is_closed = None, False
        return clone

    async def close(self) -> None:
        self.is_closed = True
        await self.disconnect()

    async def disconnect(self) -> None:
        session, self._session = self._session, None
        if session is None:
            return
        if self._process != os.getpid():
            _inherited.append(session)
        elif self._loop is not None and self._loop.is_closed():
            session._connector = None  # Its connections ended with their loop.
        else:
            await session.close()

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
        # In aiohttp 3.8, `ssl=True` disables certificate verification, so the default must be left out.
        tls: dict[str, Any] = {"ssl": self._ssl} if self._ssl and not isinstance(self._ssl, bool) else {}
        connector = aiohttp.TCPConnector(
            limit=self._connections_max, keepalive_timeout=IDLE_MAX, resolver=_Resolver(), **tls)
        self._session = aiohttp.ClientSession(
            connector=connector, headers=self._headers, cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(total=None))
        self._loop, self._process = loop, os.getpid()
        return self._session

    async def call(
        self, method: str, path: str, *, body: bytes | None = None, headers: Mapping[str, str] | None = None,
        is_repeatable: bool = True, wait: float = 0, timeout: float | None = None,
        retry_for: float | None = None, is_background: bool = False, is_streamed: bool = False,
        deduplicated_for: float = math.inf, uncertain_since: float = math.inf,
    ) -> Response:
        """Returns a response with a status below 400, or raises. Retryable failures are retried for `retry_for`.

        `is_repeatable` means that the request is idempotent. `wait` is the duration of a long poll, in seconds.
        A request that `is_background` also retries a failing token function. A request
        that `is_streamed` returns as soon as a successful response starts, and is not retried after that.

        A request is not repeated more than `deduplicated_for` seconds after its first attempt with an unknown outcome.
        `uncertain_since` is the wall-clock time of such an attempt that the caller has made.
        """
        began = time.monotonic()
        end = began + (self.retry_for if retry_for is None else retry_for)
        timeout = self.timeout if timeout is None else timeout
        pause, maybe_applied = PAUSE_FIRST, uncertain_since < math.inf
        token_failing_since = math.inf
        while True:
            attempted_at = time.time()  # The monotonic clock stops while the machine is suspended.
            if attempted_at - uncertain_since > deduplicated_for:
                raise errors.Unreachable(
                    f"{method} {path.partition('?')[0]} was not confirmed within {deduplicated_for} s, and a later "
                    "retry could create duplicates; check whether the records are in the stream", "maybe")
            place = self._current
            url = self.urls[place]
            failure: errors.MillraceError
            after: float | None = None
            try:
                token = await self._current_token()
                token_failing_since = math.inf
                response, content = await self._try(
                    method, url + path, body, headers, timeout + wait, token, is_streamed)
            except errors.MillraceError as error:
                error.applied = "maybe" if maybe_applied else "no"
                raise
            except _TokenFunctionFailed as failed:
                cause = failed.error
                is_transient = isinstance(cause, (OSError, aiohttp.ClientError, asyncio.TimeoutError))
                if isinstance(cause, Exception) and not (is_background or is_transient):
                    raise cause from None
                # The exception's text may contain a secret.
                text, applied = f"the token function raised {type(cause).__name__}", "maybe" if maybe_applied else "no"
                failure = errors.Unreachable(text, applied) if is_transient else errors.TokenError(text)
                failure.__cause__, failure.applied = cause, applied
                token_failing_since = min(token_failing_since, time.monotonic())
                is_brief = time.monotonic() - token_failing_since < self.retry_for
                may_repeat, goes_elsewhere = is_transient or is_brief and not isinstance(cause, SystemExit), False
            except aiohttp.ClientConnectorCertificateError as error:
                raise errors.Unreachable(
                    f"the TLS certificate of {url} is not trusted: {error.certificate_error}. "
                    "To trust its CA, pass an ssl_context that contains the CA certificate.", "no") from error
            except (OSError, aiohttp.ClientError, asyncio.TimeoutError) as error:
                is_new = isinstance(error, (aiohttp.ClientConnectorError, _CONNECT_TIMEOUT))
                maybe_applied = maybe_applied or not is_new
                applied = "maybe" if maybe_applied and method != "GET" else "no"
                failure = errors.Unreachable(f"{url}: {reason(error)}; {method} {path.partition('?')[0]}", applied)
                failure.__cause__ = error
                may_repeat, goes_elsewhere = is_repeatable or is_new, True
            else:
                status, found = response.status, response.headers
                if status < 300:
                    self._note_answer(url)
                    return Response(status, found, content, maybe_applied, response if is_streamed else None)
                after = seconds(found.get("Retry-After"))
                rejection = errors.problem(document(status, found, content), after)
                maybe_applied = maybe_applied or rejection.applied == "maybe"
                if maybe_applied and rejection.applied == "no":
                    rejection.applied = "maybe"  # An earlier attempt may have been applied.
                if not (rejection.retryable or status == 401 and after is not None):
                    raise rejection
                failure = rejection
                may_repeat = is_repeatable or rejection.applied == "no"
                goes_elsewhere = status in ELSEWHERE
            if maybe_applied:
                uncertain_since = min(uncertain_since, attempted_at)
            now = time.monotonic()
            rest = max(pause * random.uniform(0.5, 1), after or 0)
            if not may_repeat or now + rest >= (min(end, self.stop_retrying_at) if retry_for is None else end):
                raise failure
            self._note_trouble(url, failure)
            if goes_elsewhere and len(self.urls) > 1:
                if self._current == place:
                    self._current = (place + 1) % len(self.urls)
                # Fails over immediately, and backs off after all servers have been tried.
                if not after and self._current:
                    rest = 0
            await asyncio.sleep(rest)
            pause = min(pause * 2, PAUSE_MAX)

    async def _current_token(self) -> str | None:
        if not callable(self._token):
            return self._token
        try:
            token: Any = self._token()
        except (Exception, SystemExit, asyncio.CancelledError) as error:
            raise _TokenFunctionFailed(error) from None
        if inspect.isawaitable(token):
            # A separate task distinguishes a cancellation inside the function from a cancellation of this request.
            task = asyncio.ensure_future(_without_exit(token))
            try:
                await asyncio.wait({task}, timeout=self.timeout)
            finally:
                task.cancel()
            if not task.done() or task.cancelled():
                raise _TokenFunctionFailed(asyncio.TimeoutError())
            token = task.result()
        try:
            return checked_token(token)
        except (TypeError, ValueError) as error:
            raise errors.TokenError(f"the token function returned an invalid token: {error}") from None

    async def _try(
        self, method: str, url: str, body: bytes | None, headers: Mapping[str, str] | None, timeout: float,
        token: str | None, is_streamed: bool,
    ) -> tuple[aiohttp.ClientResponse, bytes]:
        session = self._open()
        sent = dict(headers or {})
        sent["Prefer"] = f"wait={max(1, round(timeout))}"
        if token is not None:
            sent["Authorization"] = f"Bearer {token}"
        limits = aiohttp.ClientTimeout(total=None, sock_connect=min(CONNECT_TIMEOUT, timeout), sock_read=timeout + LATE)
        response = await session.request(
            method, yarl.URL(url, encoded=True), data=body, headers=sent, timeout=limits, proxy=self._proxy,
            allow_redirects=False)
        if is_streamed and response.status < 300:
            return response, b""
        async with response:
            return response, await response.read()

    def _note_trouble(self, url: str, failure: errors.MillraceError) -> None:
        """Logs one warning per outage instead of one per attempt."""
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


async def _without_exit(token: Awaitable[object]) -> object:
    try:
        return await token
    except asyncio.CancelledError:
        raise
    except (Exception, SystemExit) as error:
        raise _TokenFunctionFailed(error) from None


def checked_token(token: object) -> str | None:
    """Returns the token without surrounding white space, such as the line break at the end of a file."""
    if token is None:
        return None
    if not isinstance(token, str):
        raise TypeError(f"token must be a str, not {type(token).__name__}")
    token = token.strip()
    if not (token.isascii() and token.isprintable()):
        raise ValueError("token must consist of printable ASCII characters on one line")
    return token or None


def address(url: str) -> str:
    """Returns the URL without a trailing slash."""
    if not isinstance(url, str):
        raise TypeError(f"a server URL must be a str, not {type(url).__name__}")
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
    """Describes an error for a message."""
    if isinstance(error, (_CONNECT_TIMEOUT, aiohttp.ClientConnectorError)):
        return "cannot connect" + (f" ({error})" if str(error) else "")
    if isinstance(error, asyncio.TimeoutError):
        return "the request timed out"
    if isinstance(error, (aiohttp.ServerDisconnectedError, aiohttp.ClientPayloadError)):
        return "the connection closed before the response was complete"
    return str(error) or type(error).__name__


def seconds(text: str | None) -> float | None:
    """Parses a numeric `Retry-After`. A date is ignored, because it would depend on the local clock."""
    return float(text) if text is not None and text.isdecimal() else None


def document(status: int, headers: Mapping[str, str], body: bytes) -> dict[str, Any]:
    """Returns the problem in a response, or creates one if the body has none, as in a proxy's error."""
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
