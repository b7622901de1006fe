"""Decodes responses that contain records, so that a value that cannot be decoded affects only its own record."""

from __future__ import annotations

import json
import math
import re
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from .records import Loads

_TOKEN = re.compile(rb'"[^"\\]*(?:\\.[^"\\]*)*"\s*:?|[\[\]{},]')


class Undecodable(NamedTuple):
    """Takes the place of a value that `loads` rejected."""

    raw: bytes
    error: Exception


def decode_page(body: bytes, loads: Loads, field: str) -> dict[str, Any]:
    """Decodes a read response (`field` is `records` or `events`) or a pull response (`field` is `messages`)."""
    loads = _strict_loads if loads is json.loads else loads
    try:
        page = loads(body)
        if isinstance(page, dict) and field in page:
            return page
    except Exception:
        pass  # The values are decoded individually below.
    skeleton, values = _extract_values(body, 4 if field == "messages" else 3)
    document: dict[str, Any] = json.loads(skeleton)
    for item in document[field]:
        record = item.get("record", item)
        if "value" in record:
            raw = values[record["value"]]
            try:
                record["value"] = loads(raw)
            except Exception as error:
                record["value"] = Undecodable(raw, error)
    return document


def _strict_loads(text: bytes) -> Any:
    return json.loads(text, parse_float=_finite_float)


def _finite_float(text: str) -> float:
    number = float(text)
    if math.isinf(number):
        raise ValueError(f"{text[:40]} is too large for a float")
    return number


def _extract_values(body: bytes, record_depth: int) -> tuple[bytes, list[bytes]]:
    """Replaces the value of each record with its index in the returned list."""
    parts: list[bytes] = []
    values: list[bytes] = []
    depth = copied = start = 0
    for match in _TOKEN.finditer(body):
        token = match.group()
        if depth == record_depth:
            if start and token in (b",", b"}"):
                parts += [body[copied:start], b"%d" % len(values)]
                values.append(body[start:match.start()].strip())
                copied, start = match.start(), 0
            elif token == b'"value":':
                start = match.end()
        depth += (token in (b"[", b"{")) - (token in (b"]", b"}"))
    return b"".join([*parts, body[copied:]]), values
