"""Helpers for tests that use continuous queries and views over HTTP."""

import json
import time
import urllib.parse
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from support.polling import until
from support.server import PATIENCE, EventReader, Server, TimedOut


def create(server: Server, collection: str, name: str, sql: str, **fields: object) -> Any:
    response = server.request("PUT", f"/v1/{collection}/{name}", {"sql": sql, **fields})
    assert response.status == 201, response
    return response.json


def append(server: Server, stream: str, values: Iterable[object], shard: int | None = None, key: str = "") -> None:
    """Appends one batch. `key` is the field that gives each record's key."""
    lines = "".join(json.dumps(value) + "\n" for value in values)
    query = f"?key_pointer=/{key}" if key else ""
    response = server.append(stream, lines, {"Content-Type": "application/x-ndjson"}, shard, raw=True, query=query)
    assert response.status == 200, response


def change(server: Server, table: str, pairs: Iterable[tuple[object, object]]) -> None:
    """Appends one batch of keys with their values."""
    records = {"records": [{"key": str(key), "value": value} for key, value in pairs]}
    response = server.request("POST", f"/v1/streams/{table}/records", json.dumps(records),
                              {"Content-Type": "application/vnd.millrace.records+json"})
    assert response.status == 200, response


def wait_for(server: Server, path: str, condition: Callable[[Any], object]) -> Any:
    """Returns the document at `path` once it satisfies `condition`."""
    return until(
        lambda: server.get(path), path, accept=lambda response: response.status == 200 and condition(response.json)
    ).json


def wait_for_records(server: Server, stream: str, count: int) -> list[Any]:
    """Returns all records of `stream` once it has at least `count`."""
    deadline = time.monotonic() + PATIENCE
    while len(records := server.read_all(stream)) < count:
        if time.monotonic() > deadline:
            raise TimedOut(f"{stream} has {len(records)} of {count} records")
        time.sleep(0.02)
    return list(records)


def row_path(view: str, key: str) -> str:
    return f"/v1/views/{view}/rows/{urllib.parse.quote(key, safe='')}"


def rows(server: Server, view: str, page_size: int = 1000) -> dict[str, Any]:
    """Returns the rows by key, once the view includes all records."""
    found: dict[str, Any] = {}
    query = "fresh=true"
    while True:
        response = server.get(f"/v1/views/{view}/rows?page_size={page_size}&{query}")
        assert response.status == 200, response
        for item in response.json["items"]:
            assert item["key"] not in found
            found[item["key"]] = item["value"]
        if not response.json["next_page_token"]:
            return found
        query = f"page_token={response.json['next_page_token']}"


class Replica:
    """A copy of a view that is kept from its live events, as a web page would keep it."""

    def __init__(self, server: Server, path: str, headers: Mapping[str, str] | None = None) -> None:
        self.path, self.headers = path, dict(headers or {})
        self.rows: dict[str, Any] = {}
        self.snapshots = 0
        self.is_ready = False
        self.events = EventReader(server, path, self.headers)
        assert self.events.status == 200, self.events.response.read()

    def reconnect(self, server: Server) -> None:
        last_id = self.events.last_id
        self.events.close()
        self.events = EventReader(server, self.path, {**self.headers, "Last-Event-ID": last_id})
        self.events.last_id = last_id
        assert self.events.status == 200, self.events.response.read()

    def step(self) -> tuple[str, Any]:
        event = self.events.next()
        assert event is not None and event[0] != "problem", event
        name, data = event
        if name == "snapshot":
            self.rows, self.is_ready = {}, False
            self.snapshots += 1
        elif name == "ready":
            self.is_ready = True
        elif name == "record" and data["value"] is None:
            self.rows.pop(data["key"], None)
        elif name == "record":
            self.rows[data["key"]] = data["value"]
        return name, data

    def follow_until(self, expected: Mapping[str, Any]) -> None:
        while not (self.is_ready and self.rows == expected):
            self.step()

    def close(self) -> None:
        self.events.close()
