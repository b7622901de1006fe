"""Runs the offline commands on a server's data directory, and finds or corrupts bytes in its files."""

import pathlib
import subprocess

from support.server import BINARY


def tool(*arguments):
    return subprocess.run(
        [str(BINARY), *map(str, arguments)], capture_output=True, text=True, timeout=120)


def data(server):
    return server.directory / "data"


def flip(path, place):
    with open(path, "r+b") as file:
        file.seek(place)
        byte = file.read(1)
        file.seek(place)
        file.write(bytes([byte[0] ^ 0x10]))


def find(data: pathlib.Path, text: bytes) -> tuple[pathlib.Path, int]:
    """Returns the write-ahead log file that contains `text`, and its position in the file."""
    for path in data.glob("lanes/*/wal-*.log"):
        if (place := path.read_bytes().find(text)) >= 0:
            return path, place
    raise AssertionError(f"{text!r} is in no log")


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF
