"""Reads a Kafka message from a record in the form that the Kafka source writes."""
from __future__ import annotations

import base64
from typing import Any

from ..destination_keys import Record, shard_of
from ..protocol import ConfigError
from ..values import readable_json

REQUIRED_FIELDS = {"value", "headers"}
FIELDS = REQUIRED_FIELDS | {"key", "key_encoding", "value_encoding", "timestamp", "topic", "partition", "offset"}
SELECT = "_key AS key, _headers AS headers, _value AS value"


def message_of(record: Record, partitions: list[int]) -> dict[str, Any]:
    """Returns the arguments of `Producer.produce`.

    Other records are rejected instead of being sent as values, because the host has omitted their keys and headers.
    """
    data = record["data"]
    if not REQUIRED_FIELDS <= data.keys() <= FIELDS:
        raise ConfigError(f"record {record['id']} does not consist of the fields key, headers and value. "
                          f'Add "select": "{SELECT}" to the connector.')
    try:
        message: dict[str, Any] = {
            "key": bytes_of(data.get("key"), data.get("key_encoding")), "headers": headers_of(data["headers"]),
            "value": bytes_of(data["value"], data.get("value_encoding")),
            "timestamp": int(data.get("timestamp") or float(record["emitted_at"]))}
        if not 0 <= message["timestamp"] < 1 << 63:
            raise ValueError(f"the timestamp {message['timestamp']} is out of range")
        if message["key"] is None:
            # Messages without a key keep the order of the partition or shard that they came from.
            origin = data.get("partition") or shard_of(record["id"]) or 0
            message["partition"] = partitions[int(origin) % len(partitions)]
    except (ValueError, TypeError, KeyError) as error:
        raise ConfigError(f"record {record['id']} is not a valid Kafka message: {type(error).__name__}: {error}. "
                          "Correct it with 'select', or skip it with 'where'.") from error
    return message


def bytes_of(value: Any, encoding: str | None) -> bytes | None:
    if encoding not in (None, "json", "text", "base64"):
        raise ValueError("an encoding must be json, text or base64")
    if value is None and encoding != "json":
        return None
    if encoding == "base64":
        return base64.b64decode(value, validate=True)
    return (value if type(value) is str and encoding != "json" else readable_json(value)).encode()


def headers_of(headers: Any) -> list[tuple[str, bytes | None]]:
    """Accepts the source's list, in which names can repeat, or an object."""
    if type(headers) is dict:
        return [(name, bytes_of(value, None)) for name, value in headers.items()]
    return [(header["name"], bytes_of(header["value"], header.get("encoding"))) for header in headers or ()]
