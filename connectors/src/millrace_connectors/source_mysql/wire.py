"""Reads raw responses from a PyMySQL connection. This is the only module that uses PyMySQL's private members.

PyMySQL has no public call for replication commands, and its cursors are too slow for a snapshot.
"""
from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from pymysql.constants import COMMAND
from pymysql.err import raise_mysql_exception

from .. import mysql
from ..protocol import ConnectorError, TransientError

NULL, END, ERROR = 0xFB, 0xFE, 0xFF
LENGTH_BYTES = {0xFC: 2, 0xFD: 3, 0xFE: 8}
FRAGMENT_BYTES = 0xFFFFFF
BATCH_BYTES = 64 << 10
SILENCE_SECONDS_MAX = 300


def connect(config: mysql.Config) -> mysql.Connection:
    """Opens a connection that tolerates backpressure from the host, and fails if the server stops responding."""
    connection = mysql.connect(config, sql_mode="ALLOW_INVALID_DATES", read_timeout=SILENCE_SECONDS_MAX)
    mysql.query(connection, f"SET net_write_timeout = {mysql.IDLE_SECONDS}, sql_quote_show_create = 1")
    mysql.query(connection, "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")
    return connection


class Buffer:
    """Reads the protocol's little-endian fields in sequence. A buffer is true while it has unread bytes."""

    def __init__(self, data: bytes, offset: int = 0) -> None:
        self.data = data
        self.offset = offset

    def __bool__(self) -> bool:
        return self.offset < len(self.data)

    def read(self, size: int) -> bytes:
        start = self.offset
        self.offset = end = start + size
        if end > len(self.data):
            raise ConnectorError(f"A field ends at byte {end} of a server message that has {len(self.data)} bytes")
        return self.data[start:end]

    def integer(self, size: int) -> int:
        return int.from_bytes(self.read(size), "little")

    def length(self) -> int:
        """Reads a length-encoded integer."""
        first = self.integer(1)
        return first if first < NULL else self.integer(LENGTH_BYTES[first])

    def string(self) -> bytes:
        return self.read(self.length())

    def rest(self) -> bytes:
        return self.read(len(self.data) - self.offset)


def send(connection: Any, command: int, body: bytes) -> None:
    connection._execute_command(command, body)


def packets(connection: Any) -> Iterator[bytes]:
    """Yields packets up to the next end marker. Raises the driver's exception for an error packet."""
    read = connection._rfile.read
    fragments = []
    try:
        connection._sock.settimeout(SILENCE_SECONDS_MAX)
        while len(header := read(4)) == 4:
            size = header[0] | header[1] << 8 | header[2] << 16
            packet = read(size)
            if len(packet) < size:
                break
            if size == FRAGMENT_BYTES:
                fragments.append(packet)
                continue
            if fragments:
                packet, fragments = b"".join([*fragments, packet]), []
            elif packet[0] == END:  # a row starts with this byte only if it has several fragments
                return
            elif packet[0] == ERROR:
                raise_mysql_exception(packet)
            yield packet
    except OSError as error:
        raise TransientError(f"The connection to the database was lost: {error}") from error
    raise TransientError("The database closed the connection; it may be shutting down")


def batches(connection: mysql.Connection, statement: str) -> Iterator[list[bytes | None]]:
    """Streams a query's result. Each batch is a flat list of the values of one or more complete rows."""
    send(connection, COMMAND.COM_QUERY, statement.encode())
    count, *definitions = packets(connection)
    assert Buffer(count).length() == len(definitions)
    values: list[bytes | None] = []
    size = 0
    for packet in packets(connection):
        offset = 0
        for _ in definitions:
            length = packet[offset]
            start = offset + 1
            if length < NULL:
                offset = start + length
                values.append(packet[start:offset])
            elif length == NULL:
                offset = start
                values.append(None)
            else:
                buffer = Buffer(packet, offset)
                values.append(buffer.string())
                offset = buffer.offset
        size += offset
        if size >= BATCH_BYTES:
            yield values
            values, size = [], 0
    if values:
        yield values
