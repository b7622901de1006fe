"""Converts text in the binary log to UTF-8 exactly as the server does for a query.

Python's codecs for legacy character sets differ from MySQL's, even for latin1, so the server supplies the mapping.
"""
from __future__ import annotations

from collections.abc import Callable

from ..mysql import Connection, is_mariadb, query, version

BINARY_COLLATION = 63
UNICODE_CODECS = {"ucs2": "utf-16-be", "utf16": "utf-16-be", "utf16le": "utf-16-le", "utf32": "utf-32-be"}
Transcoder = Callable[[bytes], bytes]


class Charsets:
    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._transcoders: dict[int, Transcoder] = {BINARY_COLLATION: bytes}

    def transcoder(self, collation: int) -> Transcoder:
        if collation not in self._transcoders:
            self._transcoders[collation] = self._load(collation)
        return self._transcoders[collation]

    def evaluate(self, expression: str) -> bytes:
        """The UTF-8 text of an SQL expression."""
        return bytes(query(self._connection, f"SELECT CAST(CONVERT({expression} USING utf8mb4) AS BINARY)")[0][0])

    def _load(self, collation: int) -> Transcoder:
        has_shared_collations = is_mariadb(self._connection) and version(self._connection) >= (10, 10)
        view = "collation_character_set_applicability" if has_shared_collations else "collations"
        [(name, width)] = query(self._connection, f"SELECT character_set_name, maxlen FROM information_schema.{view}"
                                                  " JOIN information_schema.character_sets USING (character_set_name)"
                                                  " WHERE id = %s", [collation])
        if name.startswith("utf8"):
            return bytes
        if name in UNICODE_CODECS:
            return lambda value: value.decode(UNICODE_CODECS[name], "surrogatepass").encode("utf-8", "surrogatepass")

        def on_server(value: bytes) -> bytes:
            return self.evaluate(f"_{name} X'{value.hex()}'")

        count = 256 if width == 1 and name != "ascii" else 128
        characters = on_server(bytes(range(count))).decode().ljust(256, "?")
        return lambda value: (value.decode("latin-1").translate(characters).encode()
                              if width == 1 or value.isascii() else on_server(value))
