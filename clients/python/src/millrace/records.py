"""The types for appending and reading records."""

from __future__ import annotations

import base64
import json
from typing import TYPE_CHECKING, Any, Callable, NamedTuple, Union

if TYPE_CHECKING:
    from collections.abc import Mapping

Dumps = Callable[[Any], Union[str, bytes]]
Loads = Callable[[bytes], Any]



def _encoder() -> Callable[[Any], str]:
    """As `json.dumps`, which makes an encoder for each value: that is a third of the time for a small one."""
    plain = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False)
    make: Any = getattr(json.encoder, "c_make_encoder", None)
    text = getattr(json.encoder, "c_encode_basestring", None)
    try:
        encode = make(None, plain.default, text, None, ":", ",", False, False, False)
        if "".join(encode({"a": [1, "é"]}, 0)) == '{"a":[1,"é"]}':
            return lambda value: "".join(encode(value, 0))
    except TypeError:
        pass  # another Python, where it takes something else
    return plain.encode


_dumps = _encoder()


class New(NamedTuple):
    """A record to append, with an optional key, headers and content type.

    `value` is a JSON-serializable object, or `bytes`, which are stored unchanged with the type `content_type`.
    """

    value: Any
    key: str | None = None
    """The partition key. Records with the same key go to the same shard and stay in order."""
    headers: Mapping[str, str] | None = None
    content_type: str | None = None
    """The media type of a `bytes` value. By default it is application/octet-stream."""


def encode(
    value: Any, key: str | None, headers: Mapping[str, str] | None, content_type: str | None,
    dumps: Dumps | None = None,
) -> bytes:
    """Encodes a record for an append request. Raises an exception at once if the value is not JSON-serializable."""
    if key is not None and not isinstance(key, str):
        raise TypeError(f"key must be a str, not {type(key).__name__}")
    document: dict[str, Any] = {} if key is None else {"key": key}
    if headers:
        document["headers"] = dict(headers)
    if isinstance(value, (bytes, bytearray, memoryview)):
        document["value_base64"] = base64.b64encode(value).decode()
        if content_type is not None:
            document["content_type"] = content_type
    elif content_type is not None:
        raise TypeError("content_type can only be set for a bytes value; all other values are stored as JSON")
    elif dumps is None:
        document["value"] = value
    else:
        made = dumps(value)
        start = _dumps(document)[:-1] + "," if document else "{"
        return start.encode() + b'"value":' + (made.encode() if isinstance(made, str) else made) + b"}"
    return _dumps(document).encode()


def envelope(records: list[bytes]) -> bytes:
    return b'{"records":[' + b",".join(records) + b"]}"


class Range(NamedTuple):
    """A range of offsets in one shard, from `start` (inclusive) to `end` (exclusive)."""

    shard: int
    start: int
    end: int


class Appended(NamedTuple):
    """The result of an append request: the positions at which its records are durably stored."""

    appended: int
    """The number of records in the request."""
    ranges: tuple[Range, ...]
    duplicate: bool = False
    """Whether the server deduplicated the request, because an earlier attempt had already appended the records."""

    @classmethod
    def read(cls, document: Mapping[str, Any]) -> Appended:
        return cls(
            document["appended"],
            tuple(Range(one["shard"], int(one["start"]), int(one["end"])) for one in document["ranges"]),
            document["duplicate"])

    @property
    def shard(self) -> int:
        """The shard of the first range. For a single record, this is the record's shard."""
        return self.ranges[0].shard

    @property
    def offset(self) -> int:
        """The first offset appended to `shard`. For a single record, this is the record's offset."""
        return self.ranges[0].start


class Record:
    """A record that was read from a stream."""

    __slots__ = ("_document", "offset", "shard")

    def __init__(self, document: Mapping[str, Any]) -> None:
        self._document = document
        self.shard: int = document["shard"]
        self.offset = int(document["offset"])

    @property
    def value(self) -> Any:
        """The decoded JSON value, or `bytes` for an opaque value."""
        if "value" in self._document:
            return self._document["value"]
        return base64.b64decode(self._document["value_base64"])

    @property
    def key(self) -> str | None:
        return self._document.get("key")

    @property
    def headers(self) -> Mapping[str, str]:
        return self._document.get("headers") or {}

    @property
    def content_type(self) -> str:
        return str(self._document.get("content_type", "application/json"))

    @property
    def timestamp(self) -> str:
        """The time of the append in RFC 3339 format, in UTC with millisecond precision."""
        return str(self._document["timestamp"])

    def __repr__(self) -> str:
        return f"<Record {self.shard}/{self.offset} key={self.key!r} value={repr(self.value)[:80]}>"
