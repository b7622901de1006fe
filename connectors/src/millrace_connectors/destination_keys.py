"""Decides which row a record belongs to, whether it deletes that row, and which of two versions is newer."""
from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from .destination_records import Column, Columns, Records
from .destination_records import Record as Record
from .values import Number, decode, quote_in_ascii

DELETED_AT = "_ab_cdc_deleted_at"
SHARD_DIGITS_MAX = 20  # a shard ID has 64 bits
PLAIN_DIGITS_MAX = 40
FIRST_KEYS = 100  # how many record keys usually settle their encoding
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


def canonical_column(column: Column) -> list[str]:
    """Returns `canonical` of each value."""
    are_plain = (column.kinds == {Number} and all(texts := column.texts()) and "".join(texts).isdigit()
                 and max(map(len, texts)) <= PLAIN_DIGITS_MAX)
    return texts if are_plain else list(map(canonical, column))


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

    __slots__ = ("position", "key", "is_delete", "record_id", "_emitted_at")

    def __init__(self, position: int, key: str, is_delete: bool, record_id: str, emitted_at: str) -> None:
        self.position = position
        self.key = key
        self.is_delete = is_delete
        self.record_id = record_id
        self._emitted_at = emitted_at

    @property
    def time_ms(self) -> int:
        return int(float(self._emitted_at))

    def is_older_than(self, record_id: str, time_ms: int) -> bool:
        """Whether a version that arrived earlier takes precedence.

        A shard delivers its records in order even if the clock steps back, so timestamps count only between shards.
        """
        return self.time_ms < time_ms and are_from_different_shards(record_id, self.record_id)


class Changes:
    """The Change of each record, by column. Every record must have all fields of `primary_key`."""

    def __init__(self, records: Records, primary_key: Sequence[str]) -> None:
        self.records = records
        self._primary_key = primary_key
        self.keys = joined_keys(records.data, primary_key)
        self.deletes = [value is not None for value in records.data[DELETED_AT]]

    def __iter__(self) -> Iterator[Change]:
        return map(Change, range(len(self)), self.keys, self.deletes, self.records.ids, self.records.emitted_at)

    def __len__(self) -> int:
        return len(self.keys)

    def select(self, positions: Sequence[int]) -> Changes:
        return self if len(positions) == len(self) else Changes(self.records.select(positions), self._primary_key)

    def latest(self) -> Changes:
        """Returns the newest change of each key, in order of arrival."""
        if len(set(self.keys)) == len(self):
            return self
        found: dict[str, Change] = {}
        for change in self:
            if earlier := found.get(change.key):
                if change.is_older_than(earlier.record_id, earlier.time_ms):
                    continue
                del found[change.key]
            found[change.key] = change
        return self.select([change.position for change in found.values()])

    def written_data(self) -> Columns:
        """The data of the records that are not deletes."""
        data = self.records.data
        if not any(self.deletes):
            return data
        return data.select([position for position, is_delete in enumerate(self.deletes) if not is_delete])

    def fields(self) -> dict[str, Column]:
        """The columns of all records, in which a delete has only its primary key."""
        fields = self.records.data.by_member
        if not any(self.deletes):
            return fields
        return {member: column if member in self._primary_key
                else Column([None if is_delete else value for value, is_delete in zip(column, self.deletes)])
                for member, column in fields.items()}


def joined_keys(data: Columns, members: Sequence[str]) -> list[str]:
    """Returns the canonical values of `members` in each row, separated by commas."""
    columns = [canonical_column(data[member]) for member in members]
    return columns[0] if len(columns) == 1 else list(map(",".join, zip(*columns)))


def newest_time_ms(records: Records) -> int:
    return int(max(map(float, set(records.emitted_at))))


def times_of(records: Iterable[Record]) -> list[int]:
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

    def observe(self, records: Records) -> None:
        """Rules out the encodings that contradict the records that have a record key and all fields."""
        records = records.select(records.envelope.rows_with(["key"]))
        records = records.select(records.data.rows_with(self._fields))
        self._rule_out(records, range(min(len(records), FIRST_KEYS)))
        if self.matches:
            expected, texts = self._agreeing_keys(records.data), records.envelope["key"].values()
            if expected != texts:
                self._rule_out(records, [row for row, text in enumerate(texts) if text != expected[row]])

    def _rule_out(self, records: Records, rows: Sequence[int]) -> None:
        texts = records.envelope["key"].values()
        for field, candidates in self._candidates.items():
            values = records.data[field].values()
            for row in rows:
                if not candidates:
                    break
                candidates[:] = [one for one in candidates if self._agrees(one, texts[row], values[row])]

    def _agreeing_keys(self, data: Columns) -> Sequence[str | None]:
        """Returns for each row a record key that all candidates agree with, or None where that is not obvious."""
        if len(self._fields) > 1:
            order = sorted(self._fields, key=self._candidates.__getitem__)
            if [self._candidates[field] for field in order] == [[index] for index in range(len(order))]:
                return [f"[{text}]" for text in joined_keys(data, order)]
            return [None] * len(data)
        [(field, candidates)] = self._candidates.items()
        if "text" not in candidates and data[field].kinds != {str}:
            return canonical_column(data[field])
        return [value if type(value) is str and not ("json" in candidates and MAY_BE_JSON.fullmatch(value)) else None
                for value in data[field]]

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
