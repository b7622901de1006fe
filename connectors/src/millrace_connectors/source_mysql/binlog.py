"""Reads the events of the binary log through the replication protocol, and tracks their positions."""
from __future__ import annotations

import secrets
import struct
import zlib
from collections.abc import Iterator
from typing import NamedTuple

import pymysql
from pymysql.constants import COMMAND

from ..cdc import REFRESH_STEPS
from ..mysql import Connection, error_code, query
from ..protocol import RefreshRequired, TransientError
from . import wire

QUERY, ROTATE, FORMAT_DESCRIPTION, XID, LOAD_QUERY, TABLE_MAP, XA_PREPARE = 2, 4, 15, 16, 18, 19, 38
PARTIAL_UPDATE, COMPRESSED_TRANSACTION, MARIADB_GTID, START_ENCRYPTION, COMPRESSED_QUERY = 39, 40, 162, 164, 165
HEARTBEATS = {27, 41}
GTIDS = {33, 34, 42, MARIADB_GTID}
INSERTS, UPDATES, DELETES = {23, 30, 166}, {24, 31, 167, PARTIAL_UPDATE}, {25, 32, 168}
ROWS = INSERTS | UPDATES | DELETES
ROWS_WITH_EXTRA_DATA = {30, 31, 32, PARTIAL_UPDATE}
COMPRESSED_ROWS = {166, 167, 168}
WITHOUT_CHANGES = {3, 5, 9, 11, 13, 14, 17, 28, 29, 35, 36, 37, 160, 161, 163}
"""Shutdown markers, the context and text of statements, GTID lists, group membership and recovery checkpoints."""

HEADER = struct.Struct("<xIBIIIH")
ARTIFICIAL_FLAG = 0x20
FIRST_OFFSET = 4
OFFSET_BITS = 36  # a file exceeds the 1 GiB of max_binlog_size only by its last transactions
PROTOCOL_OFFSET_MAX = 0xFFFFFFFF
HEARTBEAT_NANOSECONDS = 100_000_000
CANNOT_READ_LOG = 1236
REFRESH_ALL = f"Changes may be missing. Refresh all streams ({REFRESH_STEPS})"


class Position(NamedTuple):
    file: str
    offset: int

    @property
    def file_number(self) -> int:
        return int(self.file.rpartition(".")[2])

    @property
    def lsn(self) -> int:
        """The position as one increasing number."""
        return (self.file_number << OFFSET_BITS) + self.offset


class Event(NamedTuple):
    kind: int
    seconds: int
    body: bytes
    end: Position
    file_identity: str


class LogReader:
    """Reads from `start` on, and occupies `connection` until it is closed.

    `file_identity` is the server ID and creation time of the current file. It distinguishes files of the same name
    after a reset, a restore or a failover.
    """

    position = 0  # the server sends every event, so an idle log reveals no further progress

    def __init__(self, connection: Connection, start: Position) -> None:
        query(connection, "SET @master_binlog_checksum = 'NONE', @source_binlog_checksum = 'NONE',"
                          " @master_heartbeat_period = %s, @source_heartbeat_period = %s,"
                          " @mariadb_slave_capability = 4", [HEARTBEAT_NANOSECONDS] * 2)
        replica_id = 1 << 31 | secrets.randbits(31)  # the server disconnects any other replica with the same ID
        wire.send(connection, COMMAND.COM_BINLOG_DUMP,
                  struct.pack("<IHI", start.offset, 0, replica_id) + start.file.encode())
        self._start = start
        self._packets = self._receive(connection)
        self._open_file(next(one for one in self._packets if HEADER.unpack_from(one)[1] == FORMAT_DESCRIPTION))

    def messages(self) -> Iterator[tuple[int, Event] | None]:
        """Yields each event with the LSN of its start, and None whenever the log is idle."""
        position = self._start
        for packet in self._packets:
            seconds, kind, _, size, end, flags = HEADER.unpack_from(packet)
            if kind in HEARTBEATS:
                yield None
            elif kind == ROTATE:
                name = packet[HEADER.size + 8:-4 if has_valid_checksum(packet) else None].decode()
                previous, position = position, Position(name, FIRST_OFFSET)
                if position.file_number - previous.file_number not in (0, 1):
                    raise RefreshRequired(f"The binary log continues with {name} after {previous.file}. {REFRESH_ALL}")
            elif kind != START_ENCRYPTION and not flags & ARTIFICIAL_FLAG:
                if kind == FORMAT_DESCRIPTION:
                    self._open_file(packet)
                elif self._has_checksums and not has_valid_checksum(packet):
                    raise TransientError(f"The event at {position.file}:{position.offset} has a wrong checksum. If"
                                         " this error persists, the binary log is corrupt; refresh all streams")
                # `end` wraps at 4 GiB, and MariaDB 11.4 omits it inside transactions.
                distance = (end - position.offset) & PROTOCOL_OFFSET_MAX if end else size
                position = Position(position.file, position.offset + distance)
                body = packet[HEADER.size:-4 if self._has_checksums else None]
                yield position.lsn - size, Event(kind, seconds, body, position, self.file_identity)

    def _open_file(self, description: bytes) -> None:
        seconds, _, server_id, *_ = HEADER.unpack_from(description)
        self.file_identity = f"{server_id}:{seconds}"
        self._has_checksums = description[-5] == 1

    @staticmethod
    def _receive(connection: Connection) -> Iterator[bytes]:
        try:
            yield from wire.packets(connection)
        except pymysql.Error as error:
            if error_code(error) != CANNOT_READ_LOG:
                raise
            # The next run finds out whether the log was purged.
            raise TransientError(f"The server cannot read its binary log: {error.args[-1]}. If this error persists,"
                                 " refresh all streams") from error
        raise TransientError("The database ended the replication stream; it may be shutting down")


def has_valid_checksum(packet: bytes) -> bool:
    return zlib.crc32(memoryview(packet)[1:-4]) == int.from_bytes(packet[-4:], "little")


def decompress(data: bytes) -> bytes:
    """Expands the compressed part of a MariaDB event, whose first byte gives the size of a length field."""
    return zlib.decompress(data[1 + (data[0] & 7):])
