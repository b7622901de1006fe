"""Classifies the SQL statements in the binary log by their effect on the rows of tables.

The parser recognizes the ALTER TABLE clauses that leave rows unchanged, and assumes that all others rewrite them.
"""
from __future__ import annotations

import enum
import re
from collections.abc import Iterator
from typing import NamedTuple

from . import binlog
from .charsets import BINARY_COLLATION, Charsets
from .wire import Buffer

SQL_MODE, CLIENT_CHARSET, CATALOG = 1, 4, 6
STATUS_BYTES = {0: 4, SQL_MODE: 8, 3: 4, CLIENT_CHARSET: 6}
"""The sizes of the status variables that the server writes up to the client's character set."""
ANSI_QUOTES, NO_BACKSLASH_ESCAPES = 1 << 2, 1 << 20
COMMENT = r"/\*M?!\d*|\*/|/\*.*?\*/|(?:--(?=\s)|\#)[^\n]*"  # the server executes the content of /*! … */
KEEPS_ROWS = re.compile(
    r"(ADD|DROP|RENAME) (INDEX|KEY|UNIQUE|FULLTEXT|SPATIAL|FOREIGN|CHECK|CONSTRAINT)\b(?!.*\b(PRIMARY|JSON_VALID)\b)"
    r"|(ALTER|ALGORITHM|LOCK|COMMENT|AUTO_INCREMENT|FORCE|ROW_FORMAT|STATS_\w+|DEFAULT|ENABLE|DISABLE)\b"
    r"|ENGINE (= )?INNODB\b|(ADD|ANALYZE|OPTIMIZE|REBUILD|COALESCE) PARTITION\b|REMOVE PARTITIONING\b"
    r"|ADD (?!.*\b(NOT NULL|DEFAULT(?! NULL\b)|AS|KEY|AUTO_INCREMENT|SERIAL|TIMESTAMP(?! NULL)|VERSIONING)\b)")
REPLACES_ROWS = re.compile(r"(DROP|TRUNCATE|EXCHANGE|CONVERT) (PARTITION|TABLE)\b|(DISCARD|IMPORT)\b"
                           r"|ENGINE (= )?BLACKHOLE\b")
DML = {"INSERT", "UPDATE", "DELETE", "REPLACE", "LOAD", "SELECT", "WITH", "DO", "CALL"}
CHECKSUM = re.compile(
    r"(REPLACE INTO|UPDATE|DELETE FROM) \S+ (\. \S+ )?("
    r"\( DB , TBL , CHUNK , CHUNK_INDEX , LOWER_BOUNDARY , UPPER_BOUNDARY , THIS_CNT , THIS_CRC \) SELECT "
    r"|SET CHUNK_TIME = [^,]+ , (MASTER|SOURCE)_CRC = |WHERE DB = \? AND TBL = \?$)")
"""The statements with which pt-table-checksum writes its results. They change only the table that they name first."""


class Effect(enum.Enum):
    KEEPS_ROWS = enum.auto()
    REWRITES_ROWS = enum.auto()
    REPLACES_ROWS = enum.auto()
    TRUNCATES = enum.auto()
    UNLOGGED_DML = enum.auto()


class Target(NamedTuple):
    effect: Effect
    schema: str
    name: str | None
    """None stands for all tables of the schema."""


class Statement:
    """The tokens of a statement. `words` has the same tokens in upper case, with `?` for those in quotes."""

    def __init__(self, text: str, schema: str, sql_mode: int = 0) -> None:
        def quoted(mark: str, has_escapes: bool) -> str:
            content = rf"[^{mark}\\]|\\." if has_escapes else f"[^{mark}]"
            return f"{mark}(?:{content}|{mark}{mark})*{mark}"

        escapes = not sql_mode & NO_BACKSLASH_ESCAPES
        token = "|".join([quoted("`", False), quoted("'", escapes), quoted('"', escapes and not sql_mode & ANSI_QUOTES),
                          r"[\w$\x80-\uffff]+", r"\S"])
        self.tokens: list[str] = [one for one in re.findall(f"{COMMENT}|({token})", text, re.DOTALL) if one]
        self.words = ["?" if one[0] in "`'\"" else one.upper() for one in self.tokens]
        self._schema = schema
        self._index = 0

    @classmethod
    def from_event(cls, event: binlog.Event, charsets: Charsets) -> Statement:
        buffer = Buffer(event.body, 8)  # after the thread ID and the duration
        schema_bytes, _, status_bytes = buffer.integer(1), buffer.integer(2), buffer.integer(2)
        buffer.read(13 if event.kind == binlog.LOAD_QUERY else 0)
        status, variables = Buffer(buffer.read(status_bytes)), {}
        while status and ((code := status.integer(1)) in STATUS_BYTES or code == CATALOG):
            variables[code] = status.integer(STATUS_BYTES.get(code) or status.integer(1))
        schema = buffer.read(schema_bytes + 1)[:-1].decode()
        text = binlog.decompress(buffer.rest()) if event.kind == binlog.COMPRESSED_QUERY else buffer.rest()
        if not text.isascii():
            text = charsets.transcoder(variables.get(CLIENT_CHARSET, BINARY_COLLATION) & 0xFFFF)(text)
        return cls(text.decode(errors="replace"), schema, variables.get(SQL_MODE, 0))

    def targets(self) -> Iterator[Target]:
        """Yields the tables that the statement affects. The statement must be valid SQL."""
        self._index = 0
        while self._accept("SET", "STATEMENT"):
            self._index = self.words.index("FOR", self._index) + 1
        if self._accept("TRUNCATE"):
            self._accept("TABLE")
            yield Target(Effect.TRUNCATES, *self._table())
        elif self._accept("ALTER"):
            modifiers = self._skip("ONLINE", "IGNORE")
            if self._accept("TABLE"):
                yield from self._alter("IGNORE" in modifiers)
        elif verbs := self._skip("DROP", "RENAME") or self._accept("CREATE", "OR", "REPLACE"):
            if self._accept("DATABASE") or self._accept("SCHEMA"):
                yield Target(Effect.REPLACES_ROWS, self._table()[1], None)
            elif self._accept("TABLE") or self._accept("TABLES"):
                yield Target(Effect.REPLACES_ROWS, *self._table())
                while self._accept(",") or self._accept("TO"):
                    yield Target(Effect.REPLACES_ROWS, *self._table())
            elif verbs == ["DROP"] and self._accept("INDEX") and self._table()[1].upper() == "PRIMARY":
                self._accept("ON")
                yield Target(Effect.REWRITES_ROWS, *self._table())
        elif CHECKSUM.match(" ".join(self.words)):
            self._skip("REPLACE", "INTO", "UPDATE", "DELETE", "FROM")
            yield Target(Effect.UNLOGGED_DML, *self._table())
        elif self._skip(*DML):
            # Triggers, views and functions can change tables that the statement does not name.
            qualifiers = {unquote(self.tokens[index - 1]) for index, word in enumerate(self.words) if word == "."}
            yield from (Target(Effect.UNLOGGED_DML, schema, None) for schema in qualifiers | {self._schema})

    def _alter(self, drops_duplicates: bool) -> Iterator[Target]:
        table = self._table()
        effect = Effect.REPLACES_ROWS if drops_duplicates else Effect.KEEPS_ROWS
        for start, end in list(self._clauses()):
            words, self._index = self.words[start:end], start
            if self._accept("RENAME") and words[1] not in ("COLUMN", "INDEX", "KEY"):
                self._skip("TO", "AS", "=")
                effect = Effect.REPLACES_ROWS
                yield Target(effect, *self._table())
            elif "TABLE" in words:  # the other table of EXCHANGE PARTITION or CONVERT
                self._index = start + words.index("TABLE") + 1
                effect = Effect.REPLACES_ROWS
                yield Target(effect, *self._table())
            elif REPLACES_ROWS.match(" ".join(words)) or (words[:1] == ["REORGANIZE"] and "IN" in words):
                effect = Effect.REPLACES_ROWS  # reorganizing LIST partitions drops the rows of omitted values
            elif effect is Effect.KEEPS_ROWS and not self._keeps_rows(start, end):
                effect = Effect.REWRITES_ROWS
        yield Target(effect, *table)

    def _keeps_rows(self, start: int, end: int) -> bool:
        names_primary_key = any(unquote(token).upper() == "PRIMARY" for token in self.tokens[start:end])
        return bool(KEEPS_ROWS.match(" ".join(self.words[start:end]))) and not names_primary_key

    def _clauses(self) -> Iterator[tuple[int, int]]:
        """Splits the remaining tokens at the commas outside parentheses."""
        start, depth = self._index, 0
        for index, word in enumerate([*self.words[start:], ","], start):
            depth += (word == "(") - (word == ")")
            if word == "," and not depth:
                yield start, index
                start = index + 1

    def _table(self) -> tuple[str, str]:
        self._skip("IF", "EXISTS", ".")
        schema, name = self._schema, self._next()
        if self._accept("."):
            schema, name = name, self._next()
        if self._skip("WAIT", "NOWAIT") == ["WAIT"]:
            self._next()
        return schema, name

    def _next(self) -> str:
        self._index += 1
        return unquote(self.tokens[self._index - 1])

    def _accept(self, *sequence: str) -> bool:
        matches = tuple(self.words[self._index:self._index + len(sequence)]) == sequence
        self._index += len(sequence) if matches else 0
        return matches

    def _skip(self, *choices: str) -> list[str]:
        start = self._index
        while self._index < len(self.words) and self.words[self._index] in choices:
            self._index += 1
        return self.words[start:self._index]


def unquote(token: str) -> str:
    return token[1:-1].replace(token[0] * 2, token[0]) if token[0] in '`"' else token
