"""Chooses Parquet types, and converts JSON values to them without rounding.

Each type has a name that is stored in the files, such as "int64", "decimal:10:2" or "list:date".
"""
from __future__ import annotations

import datetime
import decimal
import functools
import re
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import pyarrow  # type: ignore[import-untyped]

from ..values import HALF_PAIR, Number, readable_json

MISFIT = (ValueError, ArithmeticError)
"""What a conversion raises for a value that its type cannot hold exactly."""
DIGITS_MAX = 38  # many readers have no wider decimals
DEFAULT_SCALE = 18
DOUBLE_DIGITS = 15  # a double keeps every decimal number of this length
FRACTION = re.compile(r"\.(\d{1,6})0*(?!\d)")
CLOCK = r"\d\d:\d\d:\d\d(\.\d{1,6}0*)?"
DATE = r"\d{4}-\d\d-\d\d"


class Type(NamedTuple):
    arrow: Any
    convert: Callable[[Any], Any]
    """Takes a value from `values.decode` that is not None."""


def require(value: Any, kind: type) -> Any:
    if type(value) is not kind:
        raise ValueError(value)
    return value


def string(value: Any) -> Any:
    if not require(value, str).isascii() and HALF_PAIR.search(value):
        raise ValueError(value)
    return value


def integer(low: int, high: int, value: Any) -> int:
    number = int(value) if require(value, Number).isdigit() else decimal.Decimal(value)
    if not low <= number < high or number != int(number):
        raise ValueError(value)
    return int(number)


def double(value: Any) -> float:
    """Accepts a number if the nearest double has the same digits."""
    if value in ("NaN", "Infinity", "-Infinity"):
        return float(value)
    number = float(require(value, Number))
    if len(value) > DOUBLE_DIGITS or "e" in value or "E" in value:
        exact = decimal.Decimal(value)
        digits = len(bytes(exact.as_tuple().digits).rstrip(b"\0")) or 1
        if exact not in (decimal.Decimal(repr(number)), decimal.Decimal(f"{number:.{digits - 1}e}")):
            raise ValueError(value)
    return number


def fixed_point(precision: int, scale: int) -> Type:
    context = decimal.Context(prec=precision, traps=[decimal.Inexact, decimal.InvalidOperation])
    unit = decimal.Decimal(1).scaleb(-scale)
    return Type(pyarrow.decimal128(precision, scale),
                lambda value: context.quantize(decimal.Decimal(require(value, Number)), unit))


def temporal(arrow: Any, pattern: str, parse: Callable[[str], Any]) -> Type:
    matches = re.compile(pattern).fullmatch

    def convert(value: Any) -> Any:
        if not matches(require(value, str)):
            raise ValueError(value)
        # Before Python 3.11, `fromisoformat` accepts neither "Z" nor fractions of any length.
        return parse(FRACTION.sub(lambda match: f".{match[1]:0<6}", value).replace("Z", "+00:00"))

    return Type(arrow, convert)


def binary(value: Any) -> bytes:
    """Reads the hexadecimal form that the included sources send."""
    if not require(value, str).startswith("\\x"):
        raise ValueError(value)
    return bytes.fromhex(value[2:])


TYPES = {
    "boolean": Type(pyarrow.bool_(), lambda value: require(value, bool)),
    "int64": Type(pyarrow.int64(), functools.partial(integer, -1 << 63, 1 << 63)),
    "uint64": Type(pyarrow.uint64(), functools.partial(integer, 0, 1 << 64)),
    "double": Type(pyarrow.float64(), double),
    "string": Type(pyarrow.string(), string),
    "binary": Type(pyarrow.binary(), binary),
    "json": Type(pyarrow.json_(), readable_json),
    "date": temporal(pyarrow.date32(), DATE, datetime.date.fromisoformat),
    "time": temporal(pyarrow.time64("us"), CLOCK, datetime.time.fromisoformat),
    "timestamp": temporal(pyarrow.timestamp("us"), f"{DATE}[T ]{CLOCK}", datetime.datetime.fromisoformat),
    "timestamptz": temporal(pyarrow.timestamp("us", "UTC"), rf"{DATE}[T ]{CLOCK}(Z|[+-]\d\d:\d\d)",
                            datetime.datetime.fromisoformat),
}


@functools.cache
def type_named(name: str) -> Type:
    kind, _, rest = name.partition(":")
    if kind == "decimal":
        return fixed_point(*map(int, rest.split(":")))
    if kind == "list":
        item = type_named(rest)
        return Type(pyarrow.list_(item.arrow),
                    lambda value: [None if one is None else item.convert(one) for one in require(value, list)])
    return TYPES[name]


def declared_type(schema: Any, details: Mapping[str, Any] | None = None) -> str | None:
    """Returns None if the JSON Schema names no type. The items of an array have the `details` of the array."""
    if not isinstance(schema, dict) or not schema.get("type"):
        return None
    details = schema.get("millrace") or details or {}
    kinds = set([schema["type"]] if isinstance(schema["type"], str) else schema["type"]) - {"null"}
    database_type, form = details.get("type", ""), (schema.get("format"), schema.get("airbyte_type"))
    if kinds == {"boolean"}:
        return "boolean"
    if kinds == {"integer"} or kinds == {"number"} and form[1] == "integer":
        return "uint64" if re.match(r"bigint.* unsigned|bit\(64", database_type) else "int64"
    if kinds in ({"number"}, {"number", "integer"}):
        if "scale" not in details and not details.get("any_scale"):
            return "double"
        scale = min(max(details.get("scale", DEFAULT_SCALE), 0), DIGITS_MAX)
        match = re.search(r"\((\d+)(, ?\d+)?\)", database_type)
        return f"decimal:{min(max(int(match[1]), scale), DIGITS_MAX) if match else DIGITS_MAX}:{scale}"
    if kinds == {"string"}:
        if form[0] == "date-time":
            return "timestamp" if form[1] == "timestamp_without_timezone" else "timestamptz"
        if form[0] == "date" or form == ("time", "time_without_timezone"):
            return str(form[0])
        is_binary = re.fullmatch(r"bytea(\[\])?|(tiny|medium|long)?blob|(var)?binary\(\d+\)", database_type)
        return "binary" if is_binary else "string"
    item = declared_type(schema.get("items"), details) if kinds == {"array"} else None
    return f"list:{item}" if item and item != "json" else "json"


def fits(name: str, values: list[Any]) -> bool:
    convert = type_named(name).convert
    try:
        for value in values:
            convert(value)
    except MISFIT:
        return False
    return True


def inferred_type(values: list[Any], earlier: str | None) -> str:
    """A column keeps its type, except that integers become doubles, which readers can combine with them."""
    numbers = [value for value in values if type(value) is Number]
    if earlier:
        return "double" if earlier == "int64" and not fits(earlier, numbers) and fits("double", numbers) else earlier
    is_whole = all(number.lstrip("-").isdigit() for number in numbers)
    candidates = ("boolean", "string", *(["int64"] if is_whole else []), "double", "json")
    return next(name for name in candidates if fits(name, values))
