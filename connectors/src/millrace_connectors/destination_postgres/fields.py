"""JSON values as fields of a COPY in text format, and what becomes of the few that PostgreSQL cannot hold.

Everything here works on a whole column of a batch: a loop over single values would take most of the time.
"""
from __future__ import annotations

import re
from collections.abc import Iterable

from ..destination_records import Column
from ..destination_types import CLOCK, FRACTION, MONTH_AND_DAY
from ..values import UNSTORABLE, Number, json_text

NULL = "\\N"
NOT_FINITE = ("NaN", "Infinity", "-Infinity")

# numeric has at most 131072 digits before the point and 16383 after it, and no negative zero.
DIGITS_BEFORE_MAX, DIGITS_AFTER_MAX = 131072, 16383
NUMBER = re.compile(r"(-?)(\d+)(?:\.(\d*))?(?:[eE]([+-]?\d{1,9}))?")
# Text that is free of these is held exactly. A few harmless texts match too.
NEGATIVE_ZERO = re.compile(r"-0(?![.\d])|-0\.0")
LONG_EXPONENT = re.compile(r"[eE][+-]?\d{3}")
LONG_NUMBER = re.compile(r"\d{9999}")
SUSPECT_ESCAPE = re.compile(r"\\u0000|\\ud[89a-f]")

DATE = rf"(?!0000)[0-9]{{4,7}}{MONTH_AND_DAY}"
OFFSET = r"(Z|[+-](0[0-9]|1[0-5])(:[0-5][0-9])?)"
COUNT = r"-?[0-9]{1,10}"
DECLARED_TYPES = {"timestamptz": "timestamp with time zone", "timestamp": "timestamp without time zone",
                  "date": "date", "time": "time without time zone", "interval": "interval", "uuid": "uuid"}
"""The catalog's name for each result of `declared_type`."""
EXACT_TEXTS = {DECLARED_TYPES[name]: re.compile(pattern) for name, pattern in {
    "timestamptz": rf"{DATE}[T ]{CLOCK}{OFFSET}( BC)?|-?infinity",
    "timestamp": rf"{DATE}[T ]{CLOCK}( BC)?|-?infinity",
    "date": rf"{DATE}( BC)?|-?infinity",
    "time": rf"{CLOCK}|24:00:00",
    "interval": rf"P(?=.*[0-9])({COUNT}Y)?({COUNT}M)?({COUNT}D)?(T({COUNT}H)?({COUNT}M)?({COUNT}{FRACTION}S)?)?"
                "|-?infinity",
    "uuid": r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}",
}.items()}
"""The strings that each type stores exactly or rejects. PostgreSQL also accepts others, but changes them: it evaluates
`now`, drops the time of a `date` and the offset of a `timestamp`, and assumes a zone for a `timestamptz`."""


def type_of(kinds: set) -> str:
    """The column type that holds values of these Python types; jsonb holds all of them."""
    if kinds == {str}:
        return "text"
    if kinds == {Number}:
        return "numeric"
    return "boolean" if kinds == {bool} else "jsonb"


def fit_numeric(values: Iterable) -> bool:
    """Whether all are numbers, or the strings that stand for what JSON has no number for."""
    return all(value is None or type(value) is Number or value in NOT_FINITE for value in values)


def encode(values: Column, type: str, kinds: set) -> tuple:
    """The fields for a column of `type`, and the rows whose value it cannot hold exactly.

    `kinds` are the Python types among the values, without None.
    """
    texts = texts_of(values, type, kinds)
    joined, has_nulls = join(texts)
    if is_suspect(texts, joined, type):
        held = [nearest(value) for value in values]
        changed = [row for row, value in enumerate(values) if held[row] != value]
        return escape(texts_of(Column(held), type, kinds)), changed
    return escape_joined(texts, joined, has_nulls), []


def join(texts: list) -> tuple:
    """The texts with commas between them, and whether any is None."""
    try:
        return ",".join(texts), False
    except TypeError:
        return ",".join(filter(None, texts)), True


def texts_of(values: Column, type: str, kinds: set) -> list:
    if type != "jsonb" and kinds <= {str, Number}:
        return values.texts()
    as_they_are = (str, Number) if type != "jsonb" else ()
    return [value if value is None or isinstance(value, as_they_are) else json_text(value) for value in values]


def is_suspect(texts: list, joined: str, type: str) -> bool:
    """Whether some value may have to be changed by `nearest`."""
    if type == "boolean":
        return False
    if type in ("numeric", "jsonb"):
        # One pattern for all cases would be tried at every character.
        return bool("-" in joined and NEGATIVE_ZERO.search(joined) or "\\" in joined and SUSPECT_ESCAPE.search(joined)
                    or ("e" in joined or "E" in joined) and LONG_EXPONENT.search(joined)
                    or max(map(len, filter(None, texts)), default=0) >= 9999 and LONG_NUMBER.search(joined))
    return "\0" in joined if joined.isascii() else UNSTORABLE.search(joined) is not None


def escape(texts: list) -> list:
    """COPY's escapes, and its mark for None."""
    return escape_joined(texts, *join(texts))


def escape_joined(texts: list, joined: str, has_nulls: bool) -> list:
    if "\\" in joined or "\n" in joined or "\t" in joined or "\r" in joined:
        texts = [text and text.replace("\\", "\\\\").replace("\n", "\\n").replace("\t", "\\t").replace("\r", "\\r")
                 for text in texts]
    return [NULL if text is None else text for text in texts] if has_nulls else texts


def nearest(value):
    """The nearest value that PostgreSQL can hold: equal to `value` if it can hold that.

    NUL and half surrogate pairs become U+FFFD, -0 becomes 0, and a number beyond numeric's range becomes null.
    """
    if type(value) is str:
        return UNSTORABLE.sub("\ufffd", value)
    if type(value) is Number:
        return nearest_number(value)
    if type(value) is dict:
        return {nearest(name): nearest(member) for name, member in value.items()}
    if type(value) is list:
        return [nearest(element) for element in value]
    return value


def nearest_number(number: Number):
    match = NUMBER.fullmatch(number)
    if match is None:  # an exponent of more than nine digits
        return None
    sign, whole, fraction, exponent = match.groups()
    fraction, exponent = fraction or "", int(exponent or 0)
    if not (whole + fraction).strip("0"):
        return Number("0") if sign or exponent else number
    is_held = len(whole) + exponent <= DIGITS_BEFORE_MAX and len(fraction) - exponent <= DIGITS_AFTER_MAX
    return number if is_held else None
