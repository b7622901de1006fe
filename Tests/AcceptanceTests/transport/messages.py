"""Requests and responses, independent of the HTTP version that carries them."""

import json
from dataclasses import dataclass, field
from typing import Any, Protocol

NDJSON = "application/x-ndjson"


@dataclass
class Request:
    method: str
    path: str
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = field(default=b"", repr=False)
    declares_length: bool = True
    """If false, the body is sent without Content-Length where the HTTP version allows that."""

    @classmethod
    def with_json(cls, method: str, path: str, document: Any) -> "Request":
        return cls(method, path, {"content-type": "application/json"}, json.dumps(document).encode())


@dataclass
class Response:
    status: int = 0
    headers: dict[str, str] = field(default_factory=dict)
    body: bytearray = field(default_factory=bytearray)
    is_complete: bool = False

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    def expect(self, status: int) -> "Response":
        """Returns the response after checking its status."""
        assert self.status == status, self
        return self

    def __repr__(self) -> str:
        return f"<{self.status}, {len(self.body)} bytes: {bytes(self.body[:400])!r}>"


class Client(Protocol):
    is_ordered: bool
    """Whether the server must apply the requests of one exchange in the order given."""

    def exchange(self, requests: list[Request]) -> list[Response]:
        """Sends the requests as concurrently as the transport allows and returns their complete responses."""

    def close(self) -> None:
        """Closes the connection, if one is open."""


class IncompleteResponseError(Exception):
    """A response ended early in a way that the client can detect."""


class HangError(Exception):
    """An exchange did not finish within the hang limit."""
