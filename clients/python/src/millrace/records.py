"""The types for appending and reading records."""

from __future__ import annotations

import base64
import json
import re
import warnings
from typing import TYPE_CHECKING, Any, Callable, NamedTuple, Union

from .decoding import Undecodable
from .errors import DecodeError

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from .telemetry import Tracing

Dumps = Callable[[Any], Union[str, bytes]]
Loads = Callable[[bytes], Any]

HEADERS_MAX = 64
DEPTH_MAX = 509
"""The server accepts 512 levels of nesting, and the request's envelope uses three of them."""
_CONVERTED_KEY = re.compile(rb'[{,]"(?:[-0-9][-+.0-9e]*|true|false|null)":')
"""Matches what the JSON encoder writes for a dictionary key that is not a string."""
_SUSPECT = re.compile(rb"NaN|Infinity|\\u[dD][89a-fA-F]")
"""Matches text that common encoders produce and that the server may reject."""


def _encoder() -> Callable[[Any], str]:
    """Like `json.dumps`, but reuses its encoder. Creating one takes a third of the time for a small value."""
    plain = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False)
    make: Any = getattr(json.encoder, "c_make_encoder", None)
    text = getattr(json.encoder, "c_encode_basestring", None)
    try:
        encode = make(None, plain.default, text, None, ":", ",", False, False, False)
        if "".join(encode({"a": [1, "é"]}, 0)) == '{"a":[1,"é"]}':
            return lambda value: "".join(encode(value, 0))
    except TypeError:
        pass  # The signature differs in this version of Python.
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


class Encoded(bytes):
    """A record in the format of an append request."""

    key: str | None
    size: int
    """The number of bytes that count towards the server's record size limit."""


def encode(
    value: Any, key: str | None, headers: Mapping[str, str] | None, content_type: str | None,
    dumps: Dumps | None = None, tracing: Tracing | None = None,
) -> Encoded:
    """Encodes a record. Raises `TypeError` or `ValueError` if the server would reject it or store something else."""
    if isinstance(value, New):
        if key is not None or headers is not None or content_type is not None:
            raise TypeError("set the key, headers and content type either in New(…) or as arguments, not both")
        value, key, headers, content_type = value
    fields, size = "{", 0
    if key is not None:
        if not isinstance(key, str):
            raise TypeError(f"key must be a str, not {type(key).__name__}")
        fields += f'"key":{_dumps(key)},'
        size += len(key.encode())
    if headers or tracing:
        checked = _checked_headers(headers or {}, tracing)
        fields += f'"headers":{_dumps(checked)},'
        size += sum(len(name.encode()) + len(text.encode()) for name, text in checked.items())
    if isinstance(value, (bytes, bytearray, memoryview)):
        if content_type is not None:
            if not isinstance(content_type, str):
                raise TypeError(f"content_type must be a str, not {type(content_type).__name__}")
            if not (content_type and content_type.isascii() and content_type.isprintable()):
                raise ValueError(f"content_type must be a media type such as text/plain, not {content_type!r}")
            fields += f'"content_type":{_dumps(content_type)},'
        content = bytes(value)
        size += len(content) + len(content_type or "application/octet-stream")
        record = Encoded(b'%b"value_base64":"%b"}' % (fields.encode(), base64.b64encode(content)))
    elif content_type is not None:
        raise TypeError("content_type can only be set for a bytes value; all other values are stored as JSON")
    else:
        content = _json(value, dumps)
        size += len(content)
        record = Encoded(b'%b"value":%b}' % (fields.encode(), content))
    record.key, record.size = key, size
    return record


def _checked_headers(headers: Mapping[str, str], tracing: Tracing | None) -> Mapping[str, str]:
    try:
        checked: Mapping[str, str] = dict(headers)
    except (TypeError, ValueError):
        raise TypeError(f"headers must be a mapping from str to str, not {type(headers).__name__}") from None
    if isinstance(headers, (list, tuple)) and len(headers) != len(checked):
        raise ValueError("headers must not contain the same name twice")
    for name, text in checked.items():
        if not isinstance(name, str) or not isinstance(text, str):
            raise TypeError(
                f"the header {name!r} has the types {type(name).__name__} and {type(text).__name__}; "
                "names and values must be str")
    if tracing:
        checked = tracing.carry(checked)
    if len(checked) > HEADERS_MAX:
        raise ValueError(f"the record has {len(checked)} headers; the limit is {HEADERS_MAX}")
    return checked


def _json(value: Any, dumps: Dumps | None) -> bytes:
    try:
        text = _dumps(value) if dumps is None else dumps(value)
        if not isinstance(text, (str, bytes, bytearray)):
            raise TypeError(f"dumps must return str or bytes, not {type(text).__name__}")
        content = text.encode() if isinstance(text, str) else bytes(text)
        may_be_deep = len(content) > 2 * DEPTH_MAX and content.count(b"[") + content.count(b"{") > DEPTH_MAX
        if dumps is None:
            if may_be_deep or _CONVERTED_KEY.search(content):
                _check_structure(value)
        elif may_be_deep or not content or _SUSPECT.search(content):
            _json(json.loads(content), None)
    except RecursionError:
        raise ValueError(f"the value contains itself, or is nested more than {DEPTH_MAX} levels deep") from None
    return content


def _check_structure(value: Any) -> None:
    """Rejects excessive nesting, and checks the keys of every dictionary."""
    level = [value]
    for _ in range(DEPTH_MAX + 1):
        containers = [one for one in level if isinstance(one, (dict, list, tuple))]
        if not containers:
            return
        level = []
        for container in containers:
            if isinstance(container, dict):
                _check_keys(container)
            level.extend(container.values() if isinstance(container, dict) else container)
    raise ValueError(f"the value is nested more than {DEPTH_MAX} levels deep")


def _check_keys(dictionary: dict[Any, Any]) -> None:
    """Warns about keys that JSON turns into strings, and rejects those that would then hide another key."""
    converted = [json.dumps(key) for key in dictionary if not isinstance(key, str)]
    for name in converted:
        if name in dictionary:
            raise ValueError(f"two dictionary keys would both be stored as {name!r}; rename one of them")
    if converted:
        warnings.warn(
            "dictionary keys that are not strings are stored as strings; convert them with str() to silence this",
            RuntimeWarning, stacklevel=1)


def decode_new(record: bytes) -> New:
    """The inverse of `encode`."""
    fields = json.loads(record)
    value = fields["value"] if "value" in fields else base64.b64decode(fields["value_base64"])
    return New(value, fields.get("key"), fields.get("headers"), fields.get("content_type"))


def envelope(records: Sequence[bytes]) -> bytes:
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
        """The decoded JSON value, or `bytes` for an opaque value. Raises `DecodeError` if it cannot be decoded."""
        if "value" not in self._document:
            return base64.b64decode(self._document["value_base64"])
        value = self._document["value"]
        if isinstance(value, Undecodable):
            raise DecodeError(
                f"cannot decode the value at offset {self.offset} of shard {self.shard}: {value.error}. "
                "The attribute `raw` of this exception contains the JSON text.", value.raw) from value.error
        return value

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
        try:
            value = repr(self.value)[:80]
        except Exception:
            value = "(undecodable)"
        return f"<Record {self.shard}/{self.offset} key={self.key!r} value={value}>"
