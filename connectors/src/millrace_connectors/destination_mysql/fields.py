"""Chooses the MySQL column type that holds JSON values exactly, and encodes a column of values as SQL literals.

A type is the text of a column definition. Its comment distinguishes the connector's types from the user's.
"""
from __future__ import annotations

import datetime
import re
from collections.abc import Sequence
from decimal import Decimal
from typing import Any

from ..destination_keys import NUMBER, canonical_number
from ..destination_records import Column
from ..destination_types import CLOCK, MINUTES_AND_SECONDS, MONTH_AND_DAY, all_match
from ..values import HALF_PAIR, Number, readable_json, without_half_pairs

NULL = "NULL"
SCALE_MAX = 30
WHOLE_DIGITS_MAX = 35  # DECIMAL has 65 digits, so the scale can always grow to its maximum
TEXT = "longtext COMMENT 'millrace:string'"
JSON = "longtext COMMENT 'millrace:json'"  # MySQL's JSON type would round numbers to doubles
BOOLEAN = "tinyint COMMENT 'millrace:boolean'"
INTEGER = "bigint COMMENT 'millrace:number'"
DECIMALS = [f"decimal({WHOLE_DIGITS_MAX + scale},{scale}) COMMENT 'millrace:number'" for scale in range(SCALE_MAX + 1)]
NUMBERS = [INTEGER, *DECIMALS]
"""Each of these types holds all values of the types before it."""
DATE = "date COMMENT 'millrace:date'"
TIME = "time(6) COMMENT 'millrace:time'"
TIMESTAMP = "datetime(6) COMMENT 'millrace:timestamp'"
TIMESTAMP_UTC = "datetime(6) COMMENT 'millrace:timestamptz'"  # MySQL's TIMESTAMP type ends in 2038
DECLARED_TYPES = {"date": DATE, "time": TIME, "timestamp": TIMESTAMP, "timestamptz": TIMESTAMP_UTC}
EXACT_TEXTS = {
    DATE: re.compile(rf"[0-9]{{4}}{MONTH_AND_DAY}"),
    TIME: re.compile(rf"-?(?!838:59:59\.)([0-7]?[0-9][0-9]|8[0-2][0-9]|83[0-8]){MINUTES_AND_SECONDS}"),
    TIMESTAMP: re.compile(rf"[0-9]{{4}}{MONTH_AND_DAY}[T ]{CLOCK}"),
    TIMESTAMP_UTC: re.compile(rf"[0-9]{{4}}{MONTH_AND_DAY}[T ]{CLOCK}(Z|\+00:00)"),
}
"""The strings that each temporal type stores exactly, if their day exists."""
OWN_TYPES = {TEXT, JSON, BOOLEAN, *NUMBERS, *EXACT_TEXTS}
SCHEMA_TYPES = {"string": TEXT, "integer": INTEGER, "number": INTEGER, "boolean": BOOLEAN, "object": JSON,
                "array": JSON}
SHORT_NUMBER_LENGTH_MAX = 18  # every integer of this length fits a BIGINT
FRACTION = re.compile(r"\.(\d+)")
NEGATIVE_ZERO = re.compile(r"-0(\.0+)?([eE].*)?")


def type_of(values: Sequence[Any], kinds: set[type]) -> str:
    """Returns the narrowest type for the values. `kinds` are their Python types, without None."""
    if kinds != {Number}:
        return TEXT if kinds == {str} else BOOLEAN if kinds == {bool} else JSON
    numbers = list(filter(None, values))
    joined = ",".join(numbers)
    if "e" not in joined and "E" not in joined and max(map(len, numbers)) <= SHORT_NUMBER_LENGTH_MAX:
        return DECIMALS[max(map(len, FRACTION.findall(joined)))] if "." in joined else INTEGER
    return widest(*set(map(type_of_number, numbers)))


def type_of_number(number: str) -> str:
    match = NUMBER.fullmatch(number)
    if match is None:
        return JSON
    _, whole, fraction, power = match.groups("")
    scale = max(0, len(fraction) - int(power or 0))
    if scale > SCALE_MAX or len(whole) + int(power or 0) > WHOLE_DIGITS_MAX:
        return JSON
    return INTEGER if scale == 0 and -(1 << 63) <= Decimal(number) < 1 << 63 else DECIMALS[scale]


def fit_temporal(values: Column, column_type: str) -> bool:
    """Whether `column_type` is a temporal type that holds all values exactly."""
    if column_type not in EXACT_TEXTS or not all_match(EXACT_TEXTS[column_type], values):
        return False
    if column_type != TIME:
        try:
            for day in {text[:len("YYYY-MM-DD")] for text in values.texts() if text}:
                datetime.date.fromisoformat(day)
        except ValueError:
            return False
    return True


def text_expression(column: str, column_type: str) -> str:
    """Returns the SQL for the string in a text or temporal column, in the format of the included sources."""
    if column_type not in EXACT_TEXTS:
        return column
    text = f"REPLACE(CAST({column} AS CHAR), ' ', 'T')"
    if column_type != DATE:
        text = f"TRIM(TRAILING '.' FROM TRIM(TRAILING '0' FROM {text}))"
    return f"CONCAT({text}, '+00:00')" if column_type == TIMESTAMP_UTC else text


def widest(*types: str) -> str:
    """Returns the narrowest type that holds the values of all `types`."""
    if all(name in NUMBERS for name in types):
        return max(types, key=NUMBERS.index)
    if len(set(types)) == 1:
        return types[0]
    return TEXT if all(name == TEXT or name in EXACT_TEXTS for name in types) else JSON


def encode(values: Sequence[Any], column_type: str, kinds: set[type]) -> tuple[Sequence[str], list[int]]:
    """Returns the literals, and the rows whose value the column cannot hold exactly."""
    if column_type in NUMBERS:
        return encode_numbers(values)
    if column_type in (JSON, "json"):
        return strings([None if value is None else readable_json(value) for value in values]), []
    if kinds != {str}:
        values = [text_of(value, column_type) for value in values]
    if column_type == TIMESTAMP_UTC:  # MariaDB rejects an offset, and MySQL converts it to the session's time zone
        values = [value and value.removesuffix("+00:00").removesuffix("Z") for value in values]
    joined = "".join(filter(None, values))
    if joined.isascii() or not HALF_PAIR.search(joined):
        return strings(values), []
    held = list(map(without_half_pairs, values))
    return strings(held), [row for row, value in enumerate(values) if held[row] != value]


def text_of(value: Any, column_type: str) -> str | None:
    if value is None or isinstance(value, str):
        return value
    return str(int(value)) if isinstance(value, bool) and is_integer_type(column_type) else readable_json(value)


def is_integer_type(column_type: str) -> bool:
    return column_type.startswith(("tinyint", "smallint", "mediumint", "int", "bigint"))


def encode_numbers(values: Sequence[str | None]) -> tuple[Sequence[str], list[int]]:
    texts = [value or NULL for value in values]
    joined = ",".join(texts)
    changed = [row for row, text in enumerate(texts) if NEGATIVE_ZERO.fullmatch(text)] if "-0" in joined else []
    if "e" in joined or "E" in joined:  # MySQL would read a literal with an exponent as a double
        texts = [format(Decimal(canonical_number(value)), "f") if value else NULL for value in values]
    return texts, changed


def strings(texts: Sequence[str | None]) -> list[str]:
    return [NULL if text is None else "'" + text.replace("'", "''") + "'" for text in texts]
