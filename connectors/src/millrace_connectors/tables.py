"""A stream's table in any SQL database: its columns follow the data, and a new generation replaces the old at once."""
from __future__ import annotations

import hashlib
import itertools
import json

from .destination import Stream
from .protocol import ConfigError
from .values import identifier, json_text, moments, quoted

COLUMNS_MAX = 1500  # PostgreSQL ends at 1600, SQLite at 2000
BOOKKEEPING = ("_airbyte_raw_id", "_airbyte_extracted_at", "_airbyte_meta", "_airbyte_generation_id")
KEY_INDEX = "_airbyte_key_"
# A record in the place of another, which its stream has lost: when it came tells it from one that is sent again.
IS_ANOTHER = "old._airbyte_extracted_at <> excluded._airbyte_extracted_at"
DELETED_AT = "_ab_cdc_deleted_at"  # Airbyte's member that says when a row was deleted at its source


class Table:
    """The table of one stream within a transaction of the caller's.

    Rows go to the stream's table, or, while that still shows another generation, to a second one with the same
    columns, whose rows take the place of the old ones in `complete`. Both are found again by the next run.
    A subclass knows one database's dialect.
    """

    bookkeeping_types: tuple
    nearest = staticmethod(lambda value: value)  # what the database holds in place of a value
    fold = staticmethod(str)  # names that are equal after it are the same for the database

    def __init__(self, stream: Stream, schema: tuple, name: str):
        self.stream = stream
        self.target = (*schema, name)
        self.next = (*schema, "_airbyte_next_" + hashlib.sha256(name.encode()).hexdigest()[:16])
        self.create(self.target)
        self.columns = self.columns_of(self.target)  # types by name, without the bookkeeping
        self.members: dict = {}  # column names by the data's member names
        # Usually older ones; newer ones after a host has begun to count afresh.
        self.others = f"WHERE _airbyte_generation_id NOT BETWEEN {stream.generation_min} AND {stream.generation}"
        self.replaces = (stream.generation_min > 0
                         and self.any(f"SELECT 1 FROM {quoted(*self.target)} {self.others} LIMIT 1"))
        if self.replaces:
            self.create(self.next)
            self.execute(f"DELETE FROM {quoted(*self.next)} {self.others}")
            present = self.columns_of(self.next)
            for column, type in self.columns.items():
                if column not in present:
                    self.execute(f"ALTER TABLE {quoted(*self.next)} ADD COLUMN {quoted(column)} {type}")
        else:
            self.execute(f"DROP TABLE IF EXISTS {quoted(*self.next)}")
        for member, member_schema in stream.properties.items():
            type = self.type_of_schema(member_schema if isinstance(member_schema, dict) else {})
            if type is not None or member in stream.key:
                self.column(member, type or self.type_of_schema({"type": "string"}))
        self.ensure_key(self.current)

    @property
    def current(self) -> tuple:
        """The table that takes the rows."""
        return self.next if self.replaces else self.target

    def column(self, member: str, type: str) -> str | None:
        """The name of the column for a member of the data, made if it is new; None if the table is full."""
        name = self.members.get(member)
        if name is None:
            name = identifier(member, self.columns, self.fold)
            if name not in self.columns:
                if len(self.columns) >= COLUMNS_MAX:
                    return None
                self.alter(f"ADD COLUMN {quoted(name)} {type}")
                self.columns[name] = type
            self.members[member] = name
        return name

    @property
    def tables(self) -> tuple:
        """All tables that must have the same columns."""
        return (self.target, self.next) if self.replaces else (self.target,)

    def alter(self, change: str) -> None:
        for table in self.tables:
            self.execute(f"ALTER TABLE {quoted(*table)} {change}")

    def insert(self, records: list) -> None:
        """Stores RECORD messages; one that is there already, by the stream's key or by its `id`, is not added again."""
        data = [record["data"] for record in records]
        columns = dict.fromkeys(BOOKKEEPING)
        changes: list = []  # (row, member, value) for each value that its column does not hold exactly
        for member, values in columns_in(data):
            kinds = set(map(type, values)) - {type(None)}
            if not kinds:
                continue
            name = self.column_for(member, values, kinds)
            if name is None:
                changes += [(row, member, value) for row, value in enumerate(values) if value is not None]
            else:
                columns[name], changed = self.encode(values, self.columns[name], kinds)
                changes += [(row, member, values[row]) for row in changed]
        bookkeeping = ([record["id"] for record in records], moments([record["emitted_at"] for record in records]),
                       self.metadata(records, changes), [str(self.stream.generation)] * len(records))
        columns.update(zip(BOOKKEEPING, bookkeeping))
        self.store(columns, len(records))

    def metadata(self, records: list, changes: list) -> list:
        """`_airbyte_meta` of each row: null unless the source or this destination has changed something in it."""
        found: dict = {}
        for row, record in enumerate(records):
            if "meta" in record and (record["meta"] or {}).get("changes"):
                found[row] = [json_text(self.nearest(change)) for change in record["meta"]["changes"]]
        for row, member, value in changes:
            change = {"field": self.nearest(member), "change": "TRUNCATED",
                      "reason": "DESTINATION_FIELD_SIZE_LIMITATION", "original": json_text(value)}
            found.setdefault(row, []).append(json.dumps(change))
        sync = json.dumps(self.stream.sync)
        metadata = [None] * len(records)
        for row, texts in found.items():
            metadata[row] = f'{{"sync_id":{sync},"changes":[{",".join(texts)}]}}'
        return metadata

    def complete(self) -> None:
        """The stream has had its last record: its rows are the table's from now on.

        Rows are copied and the table stays, and with it its views, its grants and its readers.
        """
        if not self.replaces:
            return
        old, new = quoted(*self.target), quoted(*self.next)
        names = ", ".join(map(quoted, (*BOOKKEEPING, *self.columns)))
        self.execute(f"DELETE FROM {old} {self.others}")
        self.ensure_key(self.target)
        self.execute(f"INSERT INTO {old} ({names}) SELECT {names} FROM {new}")
        self.execute(f"DROP TABLE {new}")
        self.replaces = False

    def key_columns(self) -> list:
        """The columns that no two rows share: the stream's key, or the record's identifier."""
        return [self.members[member] for member in self.stream.key] or ["_airbyte_raw_id"]

    def ensure_key(self, table: tuple) -> None:
        """Makes the unique index on the key, and drops one that an earlier configuration left."""
        for member in self.stream.key:
            self.column(member, self.type_of_schema({"type": "string"}))
        key = ", ".join(map(quoted, self.key_columns()))
        wanted = KEY_INDEX + hashlib.sha256(f"{table} {key}".encode()).hexdigest()[:16]
        present = [name for name in self.indexes_of(table) if name.startswith(KEY_INDEX)]
        for name in present:
            if name != wanted:
                self.execute(f"DROP INDEX {quoted(*table[:-1], name)}")
        if wanted not in present:
            self.create_key(wanted, table, key)

    def create(self, table: tuple) -> None:
        columns = ", ".join(f"{name} {type}" for name, type in zip(BOOKKEEPING, self.bookkeeping_types))
        self.execute(f"CREATE TABLE IF NOT EXISTS {quoted(*table)} ({columns})")

    def refuse_foreign(self, table: tuple, names) -> None:
        """- Raises: ConfigError if a table of that name exists that no destination made."""
        missing = set(BOOKKEEPING) - set(names)
        if missing:
            raise ConfigError(f"the table {quoted(*table)} already exists but has no column {min(missing)}; "
                              "rename the table or the stream")

    # The dialect

    def execute(self, statement: str) -> None:
        raise NotImplementedError

    def any(self, query: str) -> bool:
        """Whether a query has rows."""
        raise NotImplementedError

    def columns_of(self, table: tuple) -> dict:
        raise NotImplementedError

    def indexes_of(self, table: tuple) -> list:
        raise NotImplementedError

    def create_key(self, name: str, table: tuple, key: str) -> None:
        raise NotImplementedError

    def type_of_schema(self, schema: dict) -> str | None:
        """The type for a member by its JSON schema; None to wait for the first value."""
        raise NotImplementedError

    def column_for(self, member: str, values: list, kinds: set) -> str | None:
        """As `column`, for these values; `kinds` are the Python types among them, without None."""
        raise NotImplementedError

    def encode(self, values: list, type: str, kinds: set) -> tuple:
        """The values as a column of `type` takes them, and the rows whose value it does not hold exactly."""
        raise NotImplementedError

    def store(self, columns: dict, count: int) -> None:
        """Adds `count` rows: `columns` has a list of encoded values for each name; other columns are null."""
        raise NotImplementedError


def columns_in(rows: list):
    """Each member of some dicts with its values, None where it is missing."""
    shapes = dict.fromkeys(map(tuple, rows))
    if len(shapes) == 1:
        return zip(*shapes, zip(*map(dict.values, rows)))  # five times as fast
    return ((member, [row.get(member) for row in rows])
            for member in dict.fromkeys(itertools.chain.from_iterable(shapes)))


def refuse_shared(places: dict) -> None:
    """
    - Parameter places: the names of each Stream's table.
    - Raises: ConfigError if two streams would have the same table.
    """
    owners: dict = {}
    for stream, place in places.items():
        other = owners.setdefault(place, stream)
        if other is not stream:
            raise ConfigError(f"the streams '{other.name}' and '{stream.name}' both map to the table {quoted(*place)}; "
                              "rename one of the streams")
