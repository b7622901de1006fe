"""MySQL's types in JSON. Each converter receives a value as a query returns it, and returns JSON text.

Values from the binary log pass through the same converters, so the snapshot and the log agree byte for byte.
"""
from __future__ import annotations

import contextlib
import json.encoder
import struct
from collections.abc import Callable
from typing import Any, NamedTuple

from ..cdc import plain

FLOAT32 = struct.Struct("<f")
string: Callable[[str], str] = json.encoder.encode_basestring
# `int` raises ValueError for NaN and Infinity, which are not JSON.
validate_json = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=int).decode


def encode(record: str) -> bytes:
    """Encodes JSON text. Unpaired surrogates, which MySQL can store, become JSON escapes."""
    return record.encode("utf-8", "backslashreplace")


def text(value: bytes) -> str:
    return string(value.decode("utf-8", "surrogatepass"))


def binary(value: bytes) -> str:
    return f'"\\\\x{value.hex()}"'


def bits(value: bytes) -> str:
    return str(int.from_bytes(value, "big"))


def double(value: bytes | float) -> str:
    return repr(float(value) + 0.0)  # MariaDB's queries do not show the sign of zero


def single(value: bytes | float) -> str:
    """The fewest digits that identify a 32-bit float."""
    exact = float(value)
    for digits in (6, 7, 8):
        rounded = float(f"{exact:.{digits}g}")
        with contextlib.suppress(OverflowError):
            if FLOAT32.pack(rounded) == FLOAT32.pack(exact):
                return double(rounded)
    return double(float(f"{exact:.9g}"))


def document(value: bytes) -> str:
    """JSON on one line. MariaDB can store invalid JSON in a JSON column; such a value becomes a string."""
    source = value.decode("utf-8", "surrogatepass")
    try:
        validate_json(source)
    except (ValueError, RecursionError):
        return string(source)
    return source.replace("\n", " ").replace("\r", " ")


def temporal(zone: str) -> Callable[[bytes], str]:
    """Returns a converter to RFC 3339. A date with a zero month or day keeps MySQL's format."""
    def convert(value: bytes) -> str:
        source = value.decode()
        if source[-1] == "0" and "." in source:
            source = source.rstrip("0").rstrip(".")
        return f'"{source}"' if "-00" in source else f'"{source.replace(" ", "T")}{zone}"'

    return convert


class Type(NamedTuple):
    schema: dict[str, Any]
    convert: Callable[[bytes], str]
    expression: str = "{}"
    """The SQL that selects a column without loss. Arithmetic removes ZEROFILL and the rounding of floats."""


TEXT = Type(plain("string"), text)
BINARY = Type(plain("string"), binary)
INTEGER = Type(plain("integer"), bytes.decode, "{} + 0")
DECIMAL = Type(plain("number"), bytes.decode, "{} + 0")
DOCUMENT = Type({"type": ["null", "object", "array", "string", "number", "boolean"]}, document)
DATE = Type(plain("string", format="date"), text)
TIME = Type(plain("string"), temporal(""))  # a duration of up to 838 hours, so not the format "time"
DATETIME = Type(plain("string", format="date-time", airbyte_type="timestamp_without_timezone"), temporal(""))
TIMESTAMP = Type(plain("string", format="date-time", airbyte_type="timestamp_with_timezone"), temporal("+00:00"))
TYPES = {
    **dict.fromkeys(["tinyint", "smallint", "mediumint", "int", "bigint", "year"], INTEGER),
    **dict.fromkeys(["char", "varchar", "tinytext", "text", "mediumtext", "longtext", "enum", "set", "uuid", "inet4",
                     "inet6"], TEXT),
    "decimal": DECIMAL, "bit": Type(plain("integer"), bits), "json": DOCUMENT,
    "float": Type(plain("number"), single, "{} * 1e0"), "double": Type(plain("number"), double, "{} * 1e0"),
    "date": DATE, "time": TIME, "datetime": DATETIME, "timestamp": TIMESTAMP,
}
"""The types by their name in information_schema. All others, such as BLOB and GEOMETRY, are `BINARY`."""
