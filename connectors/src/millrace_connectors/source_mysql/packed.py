"""Decodes MySQL's storage formats for decimals, times and JSON into the text that a query returns."""
from __future__ import annotations

import base64
import decimal
import struct
import time

from pymysql.constants import FIELD_TYPE

from .values import string, text
from .wire import Buffer

DIGIT_BYTES = (0, 1, 1, 2, 2, 3, 3, 4, 4, 4)
"""The size of a group of 0 to 9 decimal digits."""
JSON_OBJECTS, JSON_ARRAYS = (0, 1), (2, 3)  # with offsets of two and four bytes
JSON_LITERAL, JSON_DOUBLE, JSON_STRING, JSON_OPAQUE = 4, 11, 12, 15
JSON_SCALAR_BYTES = {JSON_LITERAL: 1, 5: 2, 6: 2, 7: 4, 8: 4, 9: 8, 10: 8}  # odd integer types are signed


def read_decimal(buffer: Buffer, precision: int, scale: int) -> str:
    """Digits are stored in groups of nine from the decimal point outwards. A negative number has all bits inverted."""
    whole = precision - scale
    groups = [count for count in (whole % 9, *[9] * (whole // 9 + scale // 9), scale % 9) if count]
    bits = 8 * sum(DIGIT_BYTES[count] for count in groups)
    number = int.from_bytes(buffer.read(bits // 8), "big") ^ 1 << bits - 1
    is_negative = number >> bits - 1
    if is_negative:
        number ^= (1 << bits) - 1
    digits = ""
    for count in reversed(groups):
        number, group = divmod(number, 1 << 8 * DIGIT_BYTES[count])
        digits = str(group).zfill(count) + digits
    return "-" * is_negative + (digits[:whole].lstrip("0") or "0") + ("." + digits[whole:] if scale else "")


def read_fixed_point(buffer: Buffer, whole_bytes: int, precision: int, is_signed: bool = True) -> int:
    """Reads a temporal value, and returns it with the microseconds in the lowest 24 bits of its magnitude."""
    fraction_bytes = (precision + 1) // 2
    size = whole_bytes + fraction_bytes
    number = int.from_bytes(buffer.read(size), "big") - (is_signed << 8 * size - 1)
    whole, fraction = divmod(abs(number), 1 << 8 * fraction_bytes)
    magnitude = whole << 24 | fraction * (0, 10_000, 100, 1)[fraction_bytes]
    return -magnitude if number < 0 else magnitude


def time_text(number: int) -> str:
    sign, number = "-" if number < 0 else "", abs(number)
    return f"{sign}{number >> 36:02}:{number >> 30 & 63:02}:{number >> 24 & 63:02}.{number & 0xFFFFFF:06}"


def date_text(number: int) -> str:
    return f"{number >> 9:04}-{number >> 5 & 15:02}-{number & 31:02}"


def datetime_text(number: int) -> str:
    year, month = divmod(number >> 46, 13)
    return f"{year:04}-{month:02}-{number >> 41 & 31:02} {time_text(number & (1 << 41) - 1)}"


def timestamp_text(number: int) -> str:
    if not number:
        return datetime_text(0)
    return time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(number >> 24)) + f".{number & 0xFFFFFF:06}"


def json_text(data: bytes) -> str:
    """MySQL reads an empty value, which a NOT NULL column can get by default, as the JSON null."""
    return json_value(data[0], Buffer(data, 1)) if data else "null"


def json_value(kind: int, buffer: Buffer) -> str:
    if kind in JSON_OBJECTS or kind in JSON_ARRAYS:
        return json_container(kind, buffer)
    if kind == JSON_LITERAL:
        return ("null", "true", "false")[buffer.integer(1)]
    if kind == JSON_DOUBLE:
        return json_double(struct.unpack("<d", buffer.read(8))[0])
    if kind == JSON_STRING:
        return text(json_bytes(buffer))
    if kind == JSON_OPAQUE:
        return json_opaque(buffer.integer(1), json_bytes(buffer))
    return str(int.from_bytes(buffer.read(JSON_SCALAR_BYTES[kind]), "little", signed=kind % 2 == 1))


def json_container(kind: int, buffer: Buffer) -> str:
    """A container has a count, a size, and entries for its keys and values. A small value replaces its offset."""
    start, width = buffer.offset, 4 if kind % 2 else 2
    count, _ = buffer.integer(width), buffer.integer(width)

    def follow_offset() -> Buffer:
        return Buffer(buffer.data, start + buffer.integer(width))

    members = [text(follow_offset().read(buffer.integer(2))) + ": " if kind in JSON_OBJECTS else ""
               for _ in range(count)]
    for index in range(count):
        member_kind = buffer.integer(1)
        is_inline = JSON_SCALAR_BYTES.get(member_kind, 8) <= width
        members[index] += json_value(member_kind, Buffer(buffer.read(width)) if is_inline else follow_offset())
    return ("{%s}" if kind in JSON_OBJECTS else "[%s]") % ", ".join(members)


def json_bytes(buffer: Buffer) -> bytes:
    size = shift = 0
    while (byte := buffer.integer(1)) & 0x80:
        size, shift = size | (byte & 0x7F) << shift, shift + 7
    return buffer.read(size | byte << shift)


def json_double(value: float) -> str:
    """MySQL prints the same digits as Python, but switches to an exponent at other magnitudes."""
    number = decimal.Decimal(repr(value)).normalize()
    fixed = format(number, "f")
    if number.adjusted() < -15 or (number.adjusted() >= 15 and "." not in fixed):
        return format(number, "e").replace("+", "")
    return fixed if "." in fixed else fixed + ".0"


def json_opaque(field_type: int, data: bytes) -> str:
    """Formats an SQL value that JSON has no type for."""
    if field_type == FIELD_TYPE.NEWDECIMAL:
        return read_decimal(Buffer(data, 2), data[0], data[1])
    if field_type == FIELD_TYPE.VAR_STRING:
        return text(data)
    if field_type == FIELD_TYPE.TIME:
        return string(time_text(int.from_bytes(data, "little", signed=True)))
    if field_type in (FIELD_TYPE.DATE, FIELD_TYPE.DATETIME, FIELD_TYPE.TIMESTAMP):
        formatted = datetime_text(int.from_bytes(data, "little"))
        return string(formatted[:10] if field_type == FIELD_TYPE.DATE else formatted)
    return string(f"base64:type{field_type}:{base64.encodebytes(data).decode().rstrip()}")
