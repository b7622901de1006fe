"""Recognizes the declared columns whose JSON strings are times, intervals or UUIDs, for the SQL destinations."""
from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from .destination_records import Column

# Parts of patterns. They exclude what a database would silently round: leap seconds and fractions of a microsecond.
MONTH_AND_DAY = r"-(0[1-9]|1[0-2])-(0[1-9]|[12][0-9]|3[01])"
FRACTION = r"(\.[0-9]{1,6}0{0,3})?"
MINUTES_AND_SECONDS = rf":[0-5][0-9]:[0-5][0-9]{FRACTION}"
CLOCK = rf"([01][0-9]|2[0-3]){MINUTES_AND_SECONDS}"

TYPES_BY_FORMAT = {
    ("date", None): "date",
    ("time", "time_without_timezone"): "time",
    ("date-time", "timestamp_without_timezone"): "timestamp",
    ("date-time", "timestamp_with_timezone"): "timestamptz",
}
TYPE_NAME = re.compile(r"(timestamptz|timestamp|date|time|uuid|interval)(\(\d\))?|(interval) [a-z ]+(\(\d\))?")


def declared_type(schema: Mapping[str, Any]) -> str | None:
    """Returns "timestamptz", "timestamp", "date", "time", "interval" or "uuid", or None for any other column.

    The format takes precedence over the type's name, which may be a domain, or MySQL's `timestamp` with a time zone.
    """
    details = schema.get("millrace")
    if not details:
        return None
    if found := TYPES_BY_FORMAT.get((schema.get("format", ""), schema.get("airbyte_type"))):
        return found
    match = TYPE_NAME.fullmatch(details.get("type", ""))
    return match[1] or match[3] if match else None


def all_match(pattern: re.Pattern[str], values: Column) -> bool:
    """Whether every value is None or a string that matches `pattern`."""
    return values.kinds <= {str} and all(map(pattern.fullmatch, set(values.texts()) - {None}))
