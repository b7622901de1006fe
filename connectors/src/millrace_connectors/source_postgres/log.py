"""Reads the server's log by its replication protocol, and confirms the positions that the host has stored.

The protocol: https://www.postgresql.org/docs/current/protocol-replication.html. `pg_logical_slot_get_changes` would do
with SQL alone, but each call decodes again from the start of the oldest open transaction.
"""
from __future__ import annotations

import select
import struct
import time
from typing import Iterator

import psycopg
from psycopg import errors, pq, sql

from ..cdc import REFRESH_STEPS
from ..protocol import RefreshRequired, TransientError
from .confirmations import Confirmations
from .connection import connect
from .replication import IN_USE_SECONDS, format_lsn

DATA = ord("w")
KEEPALIVE = ord("k")
DATA_HEADER_BYTES = 25
PLACE = struct.Struct(">Q")
STATUS = struct.Struct(">cQQQqB")
IDLE_SECONDS = 0.1
STATUS_SECONDS = 1.0


def run_command(config: dict, command: str) -> list[str]:
    """Runs a replication command that returns one row."""
    with connect(config, replication="database", cursor_factory=psycopg.ClientCursor) as connection:
        result = connection.pgconn.exec_(command.encode())
        if result.status != pq.ExecStatus.TUPLES_OK:
            raise errors.error_from_result(result)
        return [(result.get_value(0, column) or b"").decode(errors="replace") for column in range(result.nfields)]


class LogReader:
    """The messages of `publication` from the place `start` on; `with` closes the connection.

    `position` is a place such that all transactions committed before it have been read.
    """

    def __init__(self, config: dict, slot: str, publication: str, start: int,
                 confirmations: Confirmations | None = None):
        self.position = start
        self._confirmations = confirmations
        self._confirmed = 0
        self._connection = connect(config, replication="database", cursor_factory=psycopg.ClientCursor)
        self._server = self._connection.pgconn
        command = sql.SQL("START_REPLICATION SLOT {} LOGICAL {} (proto_version '1', publication_names {})").format(
            sql.Identifier(slot), sql.SQL(format_lsn(start)), sql.Literal(sql.Identifier(publication).as_string(None)))
        deadline = time.monotonic() + IN_USE_SECONDS
        while (result := self._server.exec_(command.as_bytes(self._connection))).status != pq.ExecStatus.COPY_BOTH:
            error = errors.error_from_result(result)
            # The server releases the slot shortly after the previous reader has disconnected.
            if not isinstance(error, errors.ObjectInUse) or time.monotonic() > deadline:
                raise error
            time.sleep(0.05)

    def __enter__(self) -> LogReader:
        return self

    def __exit__(self, *_) -> None:
        self.close()

    def close(self) -> None:
        self._connection.close()

    def messages(self) -> Iterator[tuple | None]:
        """Each message with its place in the log, for ever; None whenever there is no more for the moment."""
        told = 0.0
        while True:
            if self._confirmations and self._confirmations.lsn > self._confirmed:
                self._confirm(self._confirmations.lsn)
            size, data = self._server.get_copy_data(1)
            if size > 0 and data[0] == DATA:
                yield PLACE.unpack_from(data, 1)[0], bytes(data[DATA_HEADER_BYTES:])
            elif size > 0 and data[0] == KEEPALIVE:
                self.position = max(self.position, PLACE.unpack_from(data, 1)[0])
                if data[-1]:
                    self._tell()
            elif size < 0:
                self._ended()
            else:
                yield None
                if not select.select([self._server.socket], [], [], IDLE_SECONDS)[0]:
                    if time.monotonic() - told > STATUS_SECONDS:
                        self._tell()
                        told = time.monotonic()
                    continue
                self._server.consume_input()

    def _confirm(self, lsn: int) -> None:
        """Advances the slot. The next status has no flush position, or a shutdown would wait for the host."""
        self._server.put_copy_data(STATUS.pack(b"r", max(self.position, lsn), lsn, lsn, 0, 0))
        self._confirmed = lsn
        self._tell(asks=False)

    def _tell(self, asks: bool = True) -> None:
        """Says what was received, and with `asks` requests the server's position."""
        self._server.put_copy_data(STATUS.pack(b"r", self.position, 0, 0, 0, asks))
        self._server.flush()

    def _ended(self) -> None:
        result = self._server.get_result()
        if result is None or result.status != pq.ExecStatus.FATAL_ERROR:
            raise TransientError("PostgreSQL closed the replication stream; it may be shutting down")
        error = errors.error_from_result(result)
        if isinstance(error, errors.UndefinedObject):
            raise RefreshRequired(
                f"{error.diag.message_primary} at this position in the write-ahead log. The publication was created"
                " after the slot, or was dropped later. Drop the slot, make sure that the publication exists, and"
                f" refresh all streams ({REFRESH_STEPS})")
        raise error
