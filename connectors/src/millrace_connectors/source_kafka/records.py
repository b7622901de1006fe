"""Writes a Kafka message as a JSON object with its key, value, headers and position."""
from __future__ import annotations

import json
import re
from typing import Any

from ..cdc import plain
from ..kafka import text_of
from ..protocol import encode

SCHEMA = {"type": "object", "properties": {
    "key": plain("string"), "key_encoding": plain("string"),
    "value": {"type": ["null", "object", "array", "string", "number", "boolean"]}, "value_encoding": plain("string"),
    "headers": {**plain("array"), "items": {"type": "object"}}, "topic": plain("string"),
    "partition": plain("integer"), "offset": plain("integer"), "timestamp": plain("integer")}}
DEPTH_MAX = 100  # Millrace accepts 512 levels, including those of the enclosing message
ESCAPED_SURROGATE = re.compile(r"\\u[dD][89a-fA-F]")
# `int` raises ValueError for NaN and Infinity, which are not JSON.
parse = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=int, object_pairs_hook=lambda pairs: [
    part for pair in pairs for part in pair]).decode


def is_embeddable(text: str) -> bool:
    """Whether the text is JSON that every host accepts as a part of one line."""
    try:
        level = [parse(text)]
        if ESCAPED_SURROGATE.search(text):
            json.dumps(level, ensure_ascii=False).encode()  # raises for an unpaired surrogate
    except (ValueError, RecursionError):
        return False
    if text.count("[") + text.count("{") > DEPTH_MAX:
        for _ in range(DEPTH_MAX):
            level = [child for value in level if type(value) is list for child in value]
        return not level
    return True


def record_of(message: Any, parses_json: bool) -> bytes:
    key, key_encoding = text_of(message.key())
    text, value_encoding = text_of(message.value())
    if parses_json and text and value_encoding == "text" and is_embeddable(text):
        # In valid JSON, a line break is only ever white space.
        value, value_encoding = text.replace("\n", " ").replace("\r", " ").encode(), "json"
    else:
        value = encode(text)
    headers = [dict(zip(("name", "value", "encoding"), (name, *text_of(content))))
               for name, content in message.headers() or ()]
    time_ms = message.timestamp()[1]
    rest = encode({"key": key, "key_encoding": key_encoding, "value_encoding": value_encoding, "headers": headers,
                   "topic": message.topic(), "partition": message.partition(), "offset": message.offset(),
                   "timestamp": time_ms if time_ms >= 0 else None})
    return b'{"value":%b,%b' % (value, rest[1:])
