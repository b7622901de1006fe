"""Decodes the messages of `pgoutput`, version 1: transactions, relations, rows.

The format: https://www.postgresql.org/docs/current/protocol-logicalrep-message-formats.html
"""
from __future__ import annotations

import datetime
import struct
from typing import NamedTuple, Optional, Union

BEGIN = struct.Struct(">QqI")
COMMIT = struct.Struct(">BQQq")
INT32 = struct.Struct(">I")
INT16 = struct.Struct(">H")
EPOCH = datetime.datetime(2000, 1, 1, tzinfo=datetime.timezone.utc)

UNCHANGED = object()
"""Stands for a value that the log does not hold, because it is stored out of line (TOAST) and did not change."""


class Begin(NamedTuple):
    """`committed_at` is in the form of RFC 3339."""

    commit_lsn: int
    committed_at: str
    transaction: int

    @property
    def identifier(self) -> str:
        """Distinguishes this transaction from one that has the same ID on a restored server."""
        return f"{self.transaction}@{self.committed_at}"


class Commit(NamedTuple):
    """`end_lsn` is where reading goes on after this transaction."""

    end_lsn: int


class Column(NamedTuple):
    name: str
    type: int
    is_key: bool
    """Whether the column is part of the replica identity."""


class Relation(NamedTuple):
    """Describes the rows that follow; comes again when the table has changed."""

    oid: int
    schema: str
    name: str
    columns: list
    has_full_identity: bool


class Change(NamedTuple):
    """`old` is there for a delete, and for an update if the key changed or the identity is full.

    `old_is_key` says that `old` holds the key's columns alone, the others as None. `new` is None for a delete.
    Values are PostgreSQL's text, None or `UNCHANGED`.
    """

    relation: int
    old: Optional[list]
    old_is_key: bool
    new: Optional[list]
    is_insert: bool


class Truncate(NamedTuple):
    relations: list


Message = Union[Begin, Commit, Relation, Change, Truncate]


def decode(data: bytes) -> Message | None:
    """One message; None for those that say nothing about rows."""
    decoder = DECODERS.get(data[0])
    return decoder(data) if decoder else None


def decode_begin(data: bytes) -> Begin:
    lsn, microseconds, transaction = BEGIN.unpack_from(data, 1)
    committed_at = EPOCH + datetime.timedelta(microseconds=microseconds)
    return Begin(lsn, committed_at.isoformat(), transaction)


def decode_commit(data: bytes) -> Commit:
    return Commit(COMMIT.unpack_from(data, 1)[2])


def decode_relation(data: bytes) -> Relation:
    schema, at = decode_name(data, 5)
    name, at = decode_name(data, at)
    has_full_identity = data[at] == ord("f")
    (count,) = INT16.unpack_from(data, at + 1)
    at += 3
    columns = []
    for _ in range(count):
        is_key = bool(data[at] & 1)
        column, at = decode_name(data, at + 1)
        columns.append(Column(column, INT32.unpack_from(data, at)[0], is_key))
        at += 8  # the type and its modifier
    return Relation(INT32.unpack_from(data, 1)[0], schema, name, columns, has_full_identity)


def decode_name(data: bytes, at: int) -> tuple:
    end = data.index(0, at)
    return data[at:end].decode(), end + 1


def decode_change(data: bytes) -> Change:
    (relation,) = INT32.unpack_from(data, 1)
    at, old, old_is_key, new = 5, None, False, None
    if data[at] in b"KO":
        old_is_key = data[at] == ord("K")
        old, at = decode_row(data, at + 1)
    if at < len(data):
        new, at = decode_row(data, at + 1)
    return Change(relation, old, old_is_key, new, data[0] == ord("I"))


def decode_row(data: bytes, at: int) -> tuple:
    (count,) = INT16.unpack_from(data, at)
    at += 2
    values: list = []
    for _ in range(count):
        kind = data[at]
        at += 1
        if kind == 0x74:  # t: text
            start = at + 4
            at = start + INT32.unpack_from(data, at)[0]
            values.append(data[start:at].decode())
        else:
            values.append(None if kind == 0x6E else UNCHANGED)  # n: null
    return values, at


def decode_truncate(data: bytes) -> Truncate:
    (count,) = INT32.unpack_from(data, 1)
    return Truncate(list(struct.unpack_from(f">{count}I", data, 6)))


DECODERS = {
    ord("B"): decode_begin, ord("C"): decode_commit, ord("R"): decode_relation, ord("T"): decode_truncate,
    ord("I"): decode_change, ord("U"): decode_change, ord("D"): decode_change,
}
