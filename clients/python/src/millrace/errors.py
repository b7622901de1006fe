"""The exceptions that the client raises."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Mapping


class MillraceError(Exception):
    """The base class of this package's exceptions. Invalid arguments raise `ValueError` or `TypeError` instead.

    `applied` reports whether the request took effect: `"no"`, `"yes"`, or `"maybe"` if the outcome is unknown.
    """

    applied: str = "no"
    code: str = ""
    """The machine-readable error code. openapi.yaml lists the codes that the server returns."""


class Unreachable(MillraceError):
    """No server responded in time. `applied` is `"no"` if no server received the request."""

    code = "unreachable"

    def __init__(self, text: str, applied: str) -> None:
        super().__init__(text)
        self.applied = applied

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (str(self), self.applied)


class Closed(MillraceError):
    """The client, producer or consumer is closed, or belongs to another process."""

    code = "closed"


class RecordsLost(MillraceError):
    """A producer rejected this append, to report that earlier records have failed. `__cause__` is their first error."""

    code = "records_lost"


class TokenError(MillraceError):
    """The token function failed or returned an invalid token. `__cause__` is the exception that it raised, if any."""

    code = "token_unavailable"


class DecodeError(MillraceError, ValueError):
    """The value of a record, or a SQL result, cannot be decoded. `raw` contains its JSON text."""

    code = "undecodable"

    def __init__(self, text: str, raw: bytes = b"") -> None:
        super().__init__(text)
        self.raw = raw


class IncompleteResult(MillraceError):
    """A streamed SQL result ended early, for example because the connection broke. Run the statement again."""

    code = "incomplete_result"


class FilterMismatch(MillraceError):
    """The subscription does not have the `where` or `select` that the consumer requires."""

    code = "filter_mismatch"


class Problem(MillraceError):
    """An error response from the server (an RFC 9457 problem).

    `document` contains the complete response body. Common fields, such as `status`, are also attributes.
    """

    def __init__(self, document: Mapping[str, Any], retry_after: float | None = None) -> None:
        self.document = dict(document)
        self.status = int(document.get("status", 0))
        self.code = str(document.get("code", ""))
        self.title = str(document.get("title", ""))
        self.detail = str(document.get("detail", ""))
        self.retryable = bool(document.get("retryable"))
        """Whether the same request may succeed later. The client has already made all the retries that it could."""
        self.applied = str(document.get("applied", "maybe"))
        self.request_id = str(document.get("request_id", ""))
        """The ID that identifies the request in the server's log."""
        position = str(document.get("position"))
        self.position = int(position) if position.isdecimal() else None
        """For an error in SQL, its index in the text that `clause` names."""
        self.clause: str | None = document.get("clause")
        """For an error in SQL, `sql`, `where`, `select` or `ticket`."""
        self.retry_after = retry_after
        """The delay in seconds from the `Retry-After` header, or None if the response had no such delay."""
        super().__init__(
            f"{self.detail or self.title} ({self.status} {self.code}, applied: {self.applied}, "
            f"request {self.request_id})")

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.document, self.retry_after)


class BadRequest(Problem):
    """The request is invalid (such as 400, 406, 413, 415 or 422). `document` names the field, header or record."""


class Unauthenticated(Problem):
    """The token is missing, invalid, revoked or expired (401)."""


class Forbidden(Problem):
    """The token does not permit this request (403). The request requires one of `document["scopes"]`."""


class NotFound(Problem):
    """The stream, subscription or other resource does not exist (404)."""


class Conflict(Problem):
    """The request conflicts with the current state of the resource (409), or a precondition failed (412)."""


class StreamClosed(Conflict):
    """The stream is closed and accepts no more records. The client does not retry the append."""


class StreamReplaced(Problem):
    """The cursor or subscription belongs to a stream that was deleted, and possibly recreated with the same name."""


class Trimmed(Problem):
    """The requested records were deleted by retention or a trim.

    Pass `from_="earliest"` to start at the oldest record that still exists.
    """


class StaleProducer(Problem):
    """This producer is fenced and must stop, because a producer with the same ID has a higher epoch."""


class RateLimited(Problem):
    """A rate limit or quota was exceeded (429), and retries did not succeed within the retry time."""


class ServerError(Problem):
    """The server failed or was unavailable (5xx). If the error was retryable, the client has already retried."""


_BY_CODE: dict[str, type[Problem]] = {
    "stream_replaced": StreamReplaced, "trimmed": Trimmed, "stale_producer": StaleProducer,
    "stream_closed": StreamClosed,
}
_BY_STATUS: dict[int, type[Problem]] = {
    401: Unauthenticated, 403: Forbidden, 404: NotFound, 409: Conflict, 412: Conflict, 429: RateLimited,
}


def problem(document: Mapping[str, Any], retry_after: float | None = None) -> Problem:
    """Returns the exception that corresponds to an error response."""
    status = int(document.get("status", 0))
    kind = _BY_CODE.get(str(document.get("code"))) or _BY_STATUS.get(status)
    return (kind or (ServerError if status >= 500 else BadRequest))(document, retry_after)


def unexpected(error: BaseException) -> MillraceError:
    """Wraps an exception from a background request, whose outcome is then unknown."""
    failure = MillraceError(f"{type(error).__name__}: {error}")
    failure.__cause__, failure.applied = error, "maybe"
    return failure
