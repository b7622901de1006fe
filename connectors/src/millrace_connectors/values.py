"""JSON values whose numbers stay text, moments, and the names that a database can hold."""
from __future__ import annotations

import datetime
import hashlib
import json
import re
import time

NAME_BYTES_MAX = 63  # PostgreSQL's NAMEDATALEN - 1
UNSTORABLE = re.compile("[\0\ud800-\udfff]")
HALF_PAIR = re.compile("[\ud800-\udfff]")
# Bookkeeping, PostgreSQL's system columns and SQLite's row number.
RESERVED = {"_airbyte_raw_id", "_airbyte_extracted_at", "_airbyte_meta", "_airbyte_generation_id",
            "tableoid", "xmin", "cmin", "xmax", "cmax", "ctid", "rowid"}


class Number(str):
    """A JSON number as the text it came in: no digit is lost to a float."""

    __slots__ = ()


# NaN and the infinities are no JSON, but some sources send them: they become strings.
decode = json.JSONDecoder(parse_int=Number, parse_float=Number, parse_constant=str).decode
quote_in_ascii = json.encoder.encode_basestring_ascii


def json_text(value, quote=quote_in_ascii) -> str:
    """JSON of a value from `decode`, its numbers as they were."""
    kind = type(value)
    if kind is str:
        return quote(value)
    if kind is Number:
        return value
    if kind is dict:
        return "{" + ",".join([f"{quote(name)}:{json_text(member, quote)}" for name, member in value.items()]) + "}"
    if kind is list:
        return "[" + ",".join([json_text(element, quote) for element in value]) + "]"
    return "null" if value is None else "true" if value else "false"


def readable_json(value) -> str:
    """Like `json_text`, but escapes non-ASCII characters only if UTF-8 cannot encode them all."""
    text = json_text(value, json.encoder.encode_basestring)
    return json_text(value) if HALF_PAIR.search(text) else text


def without_half_pairs(value):
    """Replaces the unpaired surrogates of a string with U+FFFD, because UTF-8 cannot encode them."""
    return HALF_PAIR.sub("\ufffd", value) if type(value) is str else value


def moments(emitted: list) -> list:
    """ISO 8601 from milliseconds since 1970: `moments(["1500"])` is `["1970-01-01 00:00:01.500+00:00"]`."""
    distinct = list(set(emitted))  # the records of one append share their time
    digits = distinct
    if not "".join(digits).isdigit() or min(map(len, digits)) < 4:
        digits = [str(max(0, int(float(milliseconds)))).zfill(4) for milliseconds in digits]
    seconds = {second: time.strftime("%Y-%m-%d %H:%M:%S.", time.gmtime(int(second)))
               for second in {milliseconds[:-3] for milliseconds in digits}}
    texts = [seconds[milliseconds[:-3]] + milliseconds[-3:] + "+00:00" for milliseconds in digits]
    return list(map(dict(zip(distinct, texts)).__getitem__, emitted))


def milliseconds_of(moment: datetime.datetime | str) -> int:
    """The inverse of `moments`, for a value that a database returns. The default time zone is UTC."""
    if isinstance(moment, str):
        moment = datetime.datetime.fromisoformat(moment)
    return round(moment.replace(tzinfo=moment.tzinfo or datetime.timezone.utc).timestamp() * 1000)


def identifier(name: str, taken=(), fold=str, invalid=UNSTORABLE) -> str:
    """`name` itself if it can name a table or a column, else its beginning and a hash of the whole.

    It cannot if it is empty, reserved, longer than 63 bytes, matches `invalid`, or if `fold` makes it equal to another
    name of `taken`. The same name always has the same hash.
    """
    clean = invalid.sub("_", name)
    encoded = clean.encode()
    usable = 0 < len(encoded) <= NAME_BYTES_MAX and clean == name and fold(name) not in RESERVED
    if usable and (name in taken or fold(name) not in {fold(other) for other in taken}):
        return name
    digest = hashlib.sha256(name.encode("utf-8", "surrogatepass")).hexdigest()[:8]
    return encoded[:NAME_BYTES_MAX - 9].decode("utf-8", "ignore") + "_" + digest


def quoted(*names: str) -> str:
    """An SQL identifier: `quoted("public", "user")` is `"public"."user"`."""
    return ".".join('"' + name.replace('"', '""') + '"' for name in names)
