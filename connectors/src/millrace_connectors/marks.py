"""Tells the host where snapshots begin and end, which columns the tables have, and which values a record omits.

See "Snapshots and columns" in connectors/README.md.
"""
from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Protocol

from .protocol import Output, TransientError, encode

Name = tuple[str, str]
PUBLISH_SECONDS_MIN = 0.25
PUBLISH_SECONDS_MAX = 10.0


class DeclaredTable(Protocol):
    @property
    def schema(self) -> str: ...
    @property
    def name(self) -> str: ...
    @property
    def key(self) -> Sequence[str]: ...
    @property
    def properties(self) -> dict[str, Any]:
        """The JSON Schema of each column, in the table's order."""


def column_schema(schema: Mapping[str, Any], type_name: str, scale: int | None, ignores_case: bool,
                  has_any_scale: bool = False) -> dict[str, Any]:
    """Adds what the database declares about a column to the JSON Schema of its values."""
    details = {"type": type_name, **({} if scale is None else {"scale": scale}),
               **({"any_scale": True} if has_any_scale else {}), **({"ignores_case": True} if ignores_case else {})}
    return {**schema, "millrace": details}


class Marks:
    """The marks of one run. Nothing is sent to a host that has not asked for marks.

    Invariant: a mark is sent directly before a state, and `open` is saved in that state.
    """

    def __init__(self, streams: Iterable[tuple[Mapping[str, Any], DeclaredTable]], output: Output) -> None:
        """`streams` are the configured streams with their tables."""
        streams = list(streams)
        self._keys = {(table.schema, table.name): configured["stream"].get("source_defined_primary_key")
                      for configured, table in streams if (configured.get("millrace") or {}).get("snapshots")}
        self.requested = set(self._keys)
        self._filled = {(table.schema, table.name) for configured, table in streams
                        if (configured.get("millrace") or {}).get("fills_unchanged")}
        self.refreshed = {(table.schema, table.name) for configured, table in streams
                          if (configured.get("millrace") or {}).get("refresh")}
        """The streams from which the host deletes every row that a successful run has not sent."""
        self.is_host_ahead = any((configured.get("millrace") or {}).get("ahead") for configured, _ in streams)
        """Whether the host has records from after the saved state."""
        self.open: set[Name] = set()
        """The streams whose snapshot has started and is not complete."""
        self._output = output
        self._unsent: list[tuple[Name, str]] = []
        self._declared: dict[Name, list[tuple[str, Any]]] = {}
        self._started_at = time.monotonic()
        self._published_at = 0.0
        self._holds_views = False

    @property
    def has_unsent(self) -> bool:
        return bool(self._unsent)

    def start(self, name: Name) -> None:
        """Starts the stream's snapshot, or starts it over, with the next state."""
        if name in self.requested and (name, "STARTED") not in self._unsent:
            self._holds_views |= name not in self.open
            self._started_at = time.monotonic()
            self._unsent.append((name, "STARTED"))
            self.open.add(name)

    def verify_key(self, table: DeclaredTable) -> None:
        """Ends the run if the host has discovered another key for `table`, because it could then delete every row."""
        if (key := self._keys.get((table.schema, table.name))) and key != [[column] for column in table.key]:
            raise TransientError(f"The key of {table.name} changed, so the next run reads the table again")

    def complete(self, name: Name) -> None:
        """Ends the stream's snapshot with the next state, at whose position its records must equal its table."""
        if name in self.open:
            self._unsent.append((name, "COMPLETE"))
            self.open.remove(name)

    def flush(self) -> None:
        """Sends the marks. A state must follow.

        Views publish only between snapshots. A snapshot that follows another one at once therefore waits until the
        host has had time to delete the vanished rows, which takes about as long as reading them.
        """
        if self._holds_views:
            time.sleep(max(0.0, self._published_at - time.monotonic()))
        for (schema, name), status in self._unsent:
            self._output.table_trace("SNAPSHOT", name, schema, {"status": status})
            if status == "COMPLETE":
                now = time.monotonic()
                self._published_at = now + min(PUBLISH_SECONDS_MIN + now - self._started_at, PUBLISH_SECONDS_MAX)
        self._unsent.clear()
        self._holds_views = False

    def fills(self, table: DeclaredTable) -> bool:
        """Whether the host accepts `request_fill` for the stream."""
        return (table.schema, table.name) in self._filled

    def request_fill(self, table: DeclaredTable, key: str, columns: list[str]) -> None:
        """Asks the host to copy `columns` from the row with `key` into the stream's next record that is not a delete.

        `key` is a JSON object, and is sent as it is because the host compares its values byte for byte.
        """
        self._output.echo(
            b'{"type":"TRACE","trace":{"type":"UNCHANGED","emitted_at":%d,"unchanged":{"stream_descriptor":%b,"key":%b,'
            b'"columns":%b}}}' % (time.time_ns() // 1_000_000, encode({"name": table.name, "namespace": table.schema}),
                                  key.encode(), encode(columns)))

    def declare(self, table: DeclaredTable) -> None:
        """Sends the columns of `table` unless the host already has them."""
        name = table.schema, table.name
        if self.requested and self._declared.get(name) != (columns := list(table.properties.items())):
            self._declared[name] = columns
            schema = {"properties": dict(columns)}
            self._output.table_trace("COLUMNS", table.name, table.schema, {"json_schema": schema})
