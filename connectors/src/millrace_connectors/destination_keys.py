"""Decides which row a record belongs to, whether it deletes that row, and which of two versions is newer."""
from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from .values import Number, decode, quote_in_ascii

Record = dict[str, Any]
"""The body of a RECORD message."""

DELETED_AT = "_ab_cdc_deleted_at"
SHARD_DIGITS_MAX = 20  # a shard ID has 64 bits
PLAIN_DIGITS_MAX = 40
NUMBER = re.compile(r"(-?)(\d+)(?:\.(\d+))?(?:[eE]([+-]?\d{1,100}))?")
MAY_BE_JSON = re.compile(rf'{NUMBER.pattern}|true|false|null|".*"|\[.*\]|\{{.*\}}')


def canonical(value: Any) -> str:
    """Returns ASCII JSON that is the same for equal values, such as 1 and 1.0. The text is stored in databases."""
    kind = type(value)
    if kind is Number:
        number: str = value
        return number if number.isdigit() and len(number) <= PLAIN_DIGITS_MAX else canonical_number(number)
    if kind is str:
        return quote_in_ascii(value)
    if kind is dict:
        return "{" + ",".join(f"{quote_in_ascii(name)}:{canonical(value[name])}" for name in sorted(value)) + "}"
    if kind is list:
        return "[" + ",".join(map(canonical, value)) + "]"
    return "null" if value is None else "true" if value else "false"


def canonical_number(text: str) -> str:
    match = NUMBER.fullmatch(text)
    if match is None:
        return text
    sign, whole, fraction, power = match.groups("")
    digits = (whole + fraction).lstrip("0")
    significant = digits.rstrip("0")
    if not significant:
        return "0"
    exponent = int(power or 0) - len(fraction) + len(digits) - len(significant)
    if 0 <= exponent <= PLAIN_DIGITS_MAX - len(significant):
        return sign + significant + "0" * exponent
    return f"{sign}{significant}e{exponent}"


def are_from_different_shards(first_id: str, second_id: str) -> bool:
    """Whether both record IDs have Millrace's form, SHARD-OFFSET, and name different shards."""
    first, second = shard_of(first_id), shard_of(second_id)
    return bool(first and second) and first != second


def shard_of(record_id: str) -> str:
    """Returns the shard in a record ID, or an empty string if the ID has another form."""
    end = record_id.find("-")
    return record_id[:end] if 0 < end <= SHARD_DIGITS_MAX else ""


class Change:
    """The effect of one record on one row. `key` is the canonical text of the row's primary key."""

    __slots__ = ("key", "is_delete", "record")

    def __init__(self, key: str, record: Record) -> None:
        self.key = key
        self.is_delete = record["data"].get(DELETED_AT) is not None
        self.record = record

    @property
    def time_ms(self) -> int:
        return int(float(self.record["emitted_at"]))

    def is_older_than(self, record_id: str, time_ms: int) -> bool:
        """Whether a version that arrived earlier takes precedence.

        A shard delivers its records in order even if the clock steps back, so timestamps count only between shards.
        """
        return self.time_ms < time_ms and are_from_different_shards(record_id, self.record["id"])


def changes_of(records: Sequence[Record], key: Sequence[str]) -> list[Change]:
    """Every record must have all fields of `key`."""
    columns = [[canonical(record["data"][field]) for record in records] for field in key]
    return list(map(Change, columns[0] if len(key) == 1 else map(",".join, zip(*columns)), records))


def latest(changes: Sequence[Change]) -> list[Change]:
    """Returns the newest change of each key, in order of arrival."""
    found: dict[str, Change] = {}
    for change in changes:
        if earlier := found.get(change.key):
            if change.is_older_than(earlier.record["id"], earlier.time_ms):
                continue
            del found[change.key]
        found[change.key] = change
    return list(found.values())


def newest_time_ms(records: Sequence[Record]) -> int:
    return int(max(map(float, {record["emitted_at"] for record in records})))


def times_of(records: Sequence[Record]) -> list[int]:
    return [int(float(record["emitted_at"])) for record in records]


def is_null_record(record: Record) -> bool:
    """Whether the record is Millrace's wrapper for a key with the value null, which deletes that key."""
    data = record["data"]
    return bool(type(data.get("key")) is str and data.keys() - {DELETED_AT} == {"key", "value"}
                and data["value"] is None)


def is_delete(record: Record) -> bool:
    return record["data"].get(DELETED_AT) is not None or is_null_record(record)


class KeyEncoding:
    """Learns how record keys encode the primary key, because a null record has only its record key.

    `candidates` lists for each field the encodings that all records so far agree with. It is updated in place.

    - "text": the record key is the field's string.
    - "json": the record key is the field's JSON, or its string if that is not valid JSON. Views use this encoding.
    - "either": each record uses one of these two.
    - An integer: the record key is a JSON array, with the field at this index.
    """

    def __init__(self, fields: Sequence[str], candidates: dict[str, list[Any]]) -> None:
        self._fields = fields
        self._candidates = candidates
        if candidates.keys() != set(fields):
            candidates.clear()
            for field in fields:
                candidates[field] = ["text", "json", "either"] if len(fields) == 1 else list(range(len(fields)))

    @property
    def matches(self) -> bool:
        """Whether the record keys so far encode the primary key."""
        return all(self._candidates.values())

    @property
    def has_mixed_types(self) -> bool:
        return list(self._candidates.values()) == [["either"]]

    def observe(self, records: Sequence[Record]) -> None:
        """Rules out the encodings that contradict the records, which must have a record key and all fields."""
        texts = [record["key"] for record in records]
        for field, candidates in self._candidates.items():
            values = [record["data"][field] for record in records]
            if values == texts and set(map(type, values)) == {Number}:
                values = values[:1]  # the other records would give the same result
            for text, value in zip(texts, values):
                if not candidates:
                    break
                candidates[:] = [candidate for candidate in candidates if self._agrees(candidate, text, value)]

    def _agrees(self, candidate: str | int, text: str, value: Any) -> bool:
        if isinstance(candidate, int):
            parts = self._parts(text)
            return bool(parts) and canonical(parts[candidate]) == canonical(value)
        return (candidate != "json" and type(value) is str and value == text
                or candidate != "text" and canonical(json_or_text(text)) == canonical(value))

    def decode(self, text: str) -> list[dict[str, Any]]:
        """Returns the primary keys that the record key stands for, or none if record keys encode something else."""
        if not self.matches:
            return []
        if len(self._fields) == 1:
            [(field, candidates)] = self._candidates.items()
            values = {"text": text, "json": json_or_text(text)}
            return [{field: values[name]} for name in [name for name in values if name in candidates] or values]
        parts, key = dict(enumerate(self._parts(text))), {}
        for field in self._fields:
            indexes = [index for index in self._candidates[field] if index in parts]
            if not indexes:
                return []
            key[field] = parts.pop(indexes[0])
        return [key]

    def _parts(self, text: str) -> list[Any]:
        parts = json_or_text(text)
        return parts if type(parts) is list and len(parts) == len(self._fields) else []


def json_or_text(text: str) -> Any:
    try:
        return decode(text) if MAY_BE_JSON.fullmatch(text) else text
    except (ValueError, RecursionError):
        return text
