"""PostgreSQL's types in JSON: their schemas, and values from their text, written just as PostgreSQL's to_json does.

A snapshot's rows are made into JSON by the server and a change's by this module: the two must agree to the byte.
"""
from __future__ import annotations

import json.encoder
import re
from typing import Callable, NamedTuple

from ..cdc import plain

FIRST_USER_OID = 16384  # FirstNormalObjectId in PostgreSQL's access/transam.h
ARRAY_TOKEN = re.compile(r'[{}]|"((?:[^"\\]|\\.)*)"|[^{},"]+', re.DOTALL)
ESCAPE = re.compile(r"\\(.)", re.DOTALL)

string = json.encoder.encode_basestring


def number(text: str) -> str:
    """The digits as they are; NaN and the infinities, which JSON does not have, as strings."""
    return f'"{text}"' if text[-1] in "Ny" else text


def boolean(text: str) -> str:
    return "true" if text == "t" else "false"


def document(text: str) -> str:
    """JSON as it is, on one line: a line break in JSON is only ever space between tokens."""
    return text.replace("\n", " ").replace("\r", " ") if "\n" in text or "\r" in text else text


def timestamp(text: str) -> str:
    return f'"{text.replace(" ", "T", 1)}"'


def timestamp_utc(text: str) -> str:
    """RFC 3339; the session's time zone is UTC. `infinity` and years before Christ stay PostgreSQL's."""
    return f'"{text.replace(" ", "T", 1).replace("+00", "+00:00", 1)}"'


def array(element: Callable[[str], str]) -> Callable[[str], str]:
    """Converts PostgreSQL's `{1,NULL,"a b"}` to nested JSON arrays."""
    def token(match: re.Match) -> str:
        found = match.group(0)
        if found in "{}":
            return "[" if found == "{" else "]"
        if found[0] == '"':
            return element(ESCAPE.sub(r"\1", match.group(1)))
        return "null" if found == "NULL" else element(found)

    def convert(text: str) -> str:
        return ARRAY_TOKEN.sub(token, text[text.index("{"):])  # an array that does not start at 1 begins `[0:1]=`

    return convert


class Type(NamedTuple):
    """What a column holds. `as_text` says that to_json would not write it as this module does: cast it to text."""

    schema: dict
    convert: Callable[[str], str] = string
    as_text: bool = False


TEXT = Type(plain("string"))
INTEGER = Type(plain("integer"), number)
NUMBER = Type(plain("number"), number)
DOCUMENT = Type({"type": ["null", "object", "array", "string", "number", "boolean"]}, document)
BUILT_IN = {
    "bool": Type(plain("boolean"), boolean),
    "int2": INTEGER, "int4": INTEGER, "int8": INTEGER,
    "numeric": NUMBER, "float4": NUMBER, "float8": NUMBER,
    "json": DOCUMENT, "jsonb": DOCUMENT,
    "date": Type(plain("string", format="date")),
    "time": Type(plain("string", format="time", airbyte_type="time_without_timezone")),
    "timetz": Type(plain("string", format="time", airbyte_type="time_with_timezone")),
    "timestamp": Type(plain("string", format="date-time", airbyte_type="timestamp_without_timezone"), timestamp),
    "timestamptz": Type(plain("string", format="date-time", airbyte_type="timestamp_with_timezone"), timestamp_utc),
}


class Types:
    """The types of one database by their oid, domains as what they are made of."""

    def __init__(self, connection):
        self._connection = connection
        self._rows: dict = {}
        self._types: dict = {}

    def __getitem__(self, oid: int) -> Type:
        if oid not in self._types:
            if oid not in self._rows:
                self._load()
            self._types[oid] = self._make(oid)
        return self._types[oid]

    def _load(self) -> None:
        self._rows = {row[0]: row[1:] for row in self._connection.execute(
            "SELECT oid, typname, typtype, typbasetype, typoutput = 'array_out'::regproc, typelem, typdelim"
            " FROM pg_type")}

    def _make(self, oid: int) -> Type:
        if oid not in self._rows:
            return TEXT  # dropped since the change was written
        name, kind, base, is_array, element_oid, delimiter = self._rows[oid]
        if kind == "d":
            return self[base]
        if is_array:
            element = self[element_oid]
            if element.as_text or delimiter != ",":
                return TEXT._replace(as_text=True)
            return Type({"type": ["null", "array"], "items": element.schema}, array(element.convert))
        if kind == "c" or (kind == "b" and oid >= FIRST_USER_OID):
            return TEXT._replace(as_text=True)  # composite types and extensions' have forms of their own in to_json
        return BUILT_IN.get(name, TEXT)
