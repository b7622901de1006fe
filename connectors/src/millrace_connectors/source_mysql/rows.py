"""Decodes row images with the column descriptions of a table map event.

The event describes the table as it was at that point in the log, so decoding does not depend on a history of DDL.
"""
from __future__ import annotations

import re
import struct
import uuid
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from pymysql.constants import FIELD_TYPE as T

from . import packed, values
from .charsets import BINARY_COLLATION, Charsets
from .tables import Column
from .wire import Buffer

TIMESTAMP2, DATETIME2, TIME2, VECTOR = 17, 18, 19, 242
INTEGER_BYTES = {T.TINY: 1, T.SHORT: 2, T.INT24: 3, T.LONG: 4, T.LONGLONG: 8}
NUMERIC_TYPES = {*INTEGER_BYTES, T.FLOAT, T.DOUBLE, T.NEWDECIMAL, T.YEAR}
PARAMETER_BYTES = {
    **dict.fromkeys([*INTEGER_BYTES, T.YEAR, T.DATE], 0),
    **dict.fromkeys([T.FLOAT, T.DOUBLE, T.BLOB, T.GEOMETRY, T.JSON, VECTOR, TIMESTAMP2, DATETIME2, TIME2], 1),
    **dict.fromkeys([T.VARCHAR, T.STRING, T.BIT, T.NEWDECIMAL], 2),
}
TEMPORAL_TYPES = {TIME2: (3, packed.time_text, values.TIME), DATETIME2: (5, packed.datetime_text, values.DATETIME),
                  TIMESTAMP2: (4, packed.timestamp_text, values.TIMESTAMP)}
# The sections of a table map's optional metadata.
SIGNEDNESS, DEFAULT_COLLATION, COLLATIONS, NAMES, SET_LABELS, ENUM_LABELS = range(1, 7)
KEY, PREFIXED_KEY, DEFAULT_LABEL_COLLATION, LABEL_COLLATIONS = range(8, 12)
INTERNAL_COLUMN = re.compile(r"DB_ROW_HASH_\d+$|!hidden!")
Reader = Callable[[Buffer], str]


class UndecodableRows(Exception):
    """The log lacks information that is needed to send the rows. The message completes "Changes were logged"."""


@dataclass
class LoggedColumn:
    name: str
    kind: int
    parameter: int
    """A size or a precision, depending on `kind`."""
    is_unsigned: bool = False
    collation: int = BINARY_COLLATION
    labels: list[bytes] = field(default_factory=list)


class RowFormat:
    """Reads the rows of one table map. `description` is the part of the event after the table's name.

    `current` identifies MariaDB's JSON, UUID and INET columns, which the log describes as strings.
    """

    def __init__(self, description: bytes, current: Mapping[str, Column], charsets: Charsets, is_mariadb: bool) -> None:
        columns, self.key = parse_columns(Buffer(description), is_mariadb)
        self._null_bytes = (len(columns) + 7) // 8
        self._readers = [(one.name, reader(one, current[one.name].type_name if one.name in current else "", charsets))
                         for one in columns]
        self._internal = [one.name for one in columns if one.name not in current and INTERNAL_COLUMN.match(one.name)]

    def read(self, buffer: Buffer) -> dict[str, str]:
        """Reads one full row image, and returns the JSON text of each column."""
        nulls = buffer.integer(self._null_bytes)
        row = {name: "null" if nulls >> index & 1 else read(buffer) for index, (name, read) in enumerate(self._readers)}
        for name in self._internal:
            del row[name]
        return row


def parse_columns(buffer: Buffer, is_mariadb: bool) -> tuple[list[LoggedColumn], list[str]]:
    """Returns the columns, and the names of those in the primary key."""
    kinds, parameters = buffer.string(), Buffer(buffer.string())
    buffer.read((len(kinds) + 7) // 8)  # which columns are nullable
    sections = {}
    while buffer:
        section = buffer.integer(1)
        sections[section] = Buffer(buffer.string())
    if NAMES not in sections:
        raise UndecodableRows("while binlog_row_metadata was not FULL")
    columns = []
    for kind in kinds:
        name = sections[NAMES].string().decode()
        if kind not in PARAMETER_BYTES:
            raise UndecodableRows(f"with the unsupported type {kind} for the column {name}")
        parameter = parameters.integer(PARAMETER_BYTES[kind])
        if kind == T.STRING:  # the first byte has the real type, and the two high bits of the size inverted
            kind, parameter = parameter & 0xFF | 0x30, parameter >> 8 | (~parameter & 0x30) << 4
        columns.append(LoggedColumn(name, kind, parameter))
        if kind in (T.ENUM, T.SET):
            labels = sections[ENUM_LABELS if kind == T.ENUM else SET_LABELS]
            columns[-1].labels = [labels.string() for _ in range(labels.length())]

    def numbers(section: int) -> list[int]:
        found = []
        while sections.get(section):
            found.append(sections[section].length())
        return found

    for index, column in enumerate(one for one in columns if one.kind in NUMERIC_TYPES):
        column.is_unsigned = bool(sections[SIGNEDNESS].data[index // 8] & 0x80 >> index % 8)
    strings = (T.STRING, T.VARCHAR, T.BLOB, T.GEOMETRY if is_mariadb else VECTOR)
    for group, default, listed in ((strings, numbers(DEFAULT_COLLATION), numbers(COLLATIONS)),
                                   ((T.ENUM, T.SET), numbers(DEFAULT_LABEL_COLLATION), numbers(LABEL_COLLATIONS))):
        exceptions = dict(zip(default[1::2], default[2::2]))
        for index, column in enumerate(one for one in columns if one.kind in group):
            column.collation = listed[index] if listed else exceptions.get(index, default[0])
    return columns, [columns[index].name for index in numbers(KEY) or numbers(PREFIXED_KEY)[::2]]


def reader(column: LoggedColumn, type_name: str, charsets: Charsets) -> Reader:
    kind, parameter = column.kind, column.parameter
    if kind in INTEGER_BYTES:
        size, is_signed = INTEGER_BYTES[kind], not column.is_unsigned
        return lambda buffer: str(int.from_bytes(buffer.read(size), "little", signed=is_signed))
    if kind in TEMPORAL_TYPES:
        size, to_text, value_type = TEMPORAL_TYPES[kind]
        return lambda buffer: value_type.convert(
            to_text(packed.read_fixed_point(buffer, size, parameter, kind != TIMESTAMP2)).encode())
    readers: dict[int, Reader] = {
        T.FLOAT: lambda buffer: values.single(*struct.unpack("<f", buffer.read(4))),
        T.DOUBLE: lambda buffer: values.double(*struct.unpack("<d", buffer.read(8))),
        T.NEWDECIMAL: lambda buffer: packed.read_decimal(buffer, parameter & 0xFF, parameter >> 8),
        T.BIT: lambda buffer: values.bits(buffer.read((parameter >> 8) + bool(parameter & 0xFF))),
        T.YEAR: lambda buffer: str(1900 + year if (year := buffer.integer(1)) else 0),
        T.DATE: lambda buffer: values.string(packed.date_text(buffer.integer(3))),
        T.JSON: lambda buffer: packed.json_text(buffer.read(buffer.integer(parameter))),
    }
    return readers.get(kind) or string_reader(column, type_name, charsets)


def string_reader(column: LoggedColumn, type_name: str, charsets: Charsets) -> Reader:
    kind, size = column.kind, column.parameter
    transcode = charsets.transcoder(column.collation)
    is_binary = column.collation == BINARY_COLLATION
    convert = values.binary if is_binary else values.document if type_name == "json" else values.text
    labels = [transcode(label) for label in column.labels]
    length_bytes = size if kind not in (T.STRING, T.VARCHAR) else 1 if size < 256 else 2

    def read_set(buffer: Buffer) -> str:
        members = buffer.integer(size)
        return convert(b",".join(label for index, label in enumerate(labels) if members >> index & 1).lstrip(b","))

    def read_padded(buffer: Buffer) -> str:
        value = buffer.read(buffer.integer(length_bytes)).ljust(size, b"\0")  # the log omits trailing zero bytes
        if (type_name, size) == ("uuid", 16):
            return f'"{uuid.UUID(bytes=value)}"'
        if (type_name, size) in (("inet4", 4), ("inet6", 16)):
            return values.text(charsets.evaluate(f"CAST(X'{value.hex()}' AS {type_name})"))
        return convert(value)

    if kind == T.ENUM:
        choices = [convert(label) for label in [b"", *labels]]
        return lambda buffer: choices[buffer.integer(size)]
    if kind == T.SET:
        return read_set
    if kind == T.STRING and is_binary:
        return read_padded
    return lambda buffer: convert(transcode(buffer.read(buffer.integer(length_bytes))))
