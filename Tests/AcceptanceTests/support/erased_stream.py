"""A stream whose keys are erased, with a model of the records that it must and must not have."""

from __future__ import annotations

import contextlib
import pathlib
import re
from collections.abc import Iterable, Iterator
from typing import Any

from support.consumers import settle, subscribe, take
from support.polling import until
from support.query_api import wait_for, wait_for_records
from support.server import Server, files_under

ENVELOPE = {"Content-Type": "application/vnd.millrace.records+json"}
AT_ONCE = ("--erase-interval", "0s")


def file_contents(directory: pathlib.Path) -> Iterator[tuple[str, bytes]]:
    for path in files_under(directory):
        with contextlib.suppress(FileNotFoundError, IsADirectoryError):
            yield str(path.relative_to(directory)), path.read_bytes()


class ErasedStream:
    """Each record has a unique tag in its value and in a header, by which it is found in files."""

    def __init__(self, server: Server, name: str = "people", shards: int = 1, **settings: Any) -> None:
        self.server, self.name, self.path = server, name, f"/v1/streams/{name}"
        self.call("PUT", "", {"shards": shards, **settings})
        self.records: list[list[dict[str, Any]]] = [[] for _ in range(shards)]
        self.earliest = [0] * shards
        self.erased: set[str] = set()

    def call(self, method: str, suffix: str, body: Any = None, headers: dict[str, str] | None = None) -> Any:
        """Repeats the request while the server is unavailable."""

        def attempt() -> Any:
            response = self.server.request(method, self.path + suffix, body, headers)
            return response.status not in (503, 504) and response

        response = until(attempt)
        assert response.status < 300, response
        return response.json

    def append(self, *keys: str, shard: int = 0, size: int = 10) -> None:
        start = len(self.records[shard])
        tags = [f"tag-{self.name}-{shard}-{start + index}." for index in range(len(keys))]
        records = [
            {"key": key, "headers": {"tag": tag}, "value": tag + "x" * size}
            for key, tag in zip(keys, tags, strict=True)]
        headers = {**ENVELOPE, "Idempotency-Key": f"{shard}-{start}"}
        self.call("POST", f"/shards/{shard}/records", {"records": records}, headers)
        self.records[shard] += records

    def trim(self, shard: int, before: int) -> None:
        self.call("POST", f"/shards/{shard}:trim", {"before": str(before)})
        self.earliest[shard] = max(before, self.earliest[shard])

    def erase(self, *keys: str, **options: Any) -> str:
        """Returns the ID of the erasure, which cascades only on request."""
        self.erased |= {record["headers"]["tag"] for shard in self.records for record in shard if record["key"] in keys}
        return self.call("POST", ":erase", {"keys": keys, "cascade": False, **options})["erasure"]["id"]

    def status(self, erasure: str) -> dict[str, Any]:
        return self.call("GET", f"/erasures/{erasure}")

    def wait_done(self, erasure: str) -> None:
        """Accepts the copies that the erasure has left in other resources."""
        try:
            until(lambda: self.status(erasure)["state"] != "removing")
            if "copies" in self.status(erasure):
                self.server.request("POST", f"{self.path}/erasures:dismiss?erasure={erasure}")
            until(lambda: self.status(erasure)["state"] == "done")
        finally:
            print(self.status(erasure))

    def wait_blocked(self, erasure: str, reason: str) -> None:
        try:
            until(lambda: reason in " ".join(self.status(erasure)["waiting_for"]))
        finally:
            print(self.status(erasure))

    def visible(self, shard: int, *keys: str) -> list[tuple[int, dict[str, Any]]]:
        return [
            (offset, record) for offset, record in enumerate(self.records[shard])
            if offset >= self.earliest[shard] and record["headers"]["tag"] not in self.erased
            and (not keys or record["key"] in keys)]

    def check(self, key: str | None = None) -> None:
        """Compares a read of every shard, or a read by key, with the model."""
        for shard in range(len(self.records)):
            found, cursor = [], ""
            while True:
                page = self.call("GET", f"/shards/{shard}/records?limit=1000{f'&key={key}' if key else ''}{cursor}")
                found += [
                    (int(record["offset"]), {name: record[name] for name in ("key", "headers", "value")})
                    for record in page["records"]]
                if page["up_to_date"]:
                    break
                cursor = f"&cursor={page['cursor']}"
            assert found == self.visible(shard, *filter(None, [key])), (self.name, shard)

    def check_count(self, *keys: str) -> None:
        result = self.call("POST", ":erase?dry_run=true", {"keys": keys})
        expected = sum(len(self.visible(shard, *keys)) for shard in range(len(self.records)))
        assert (result["records"], result["records_complete"]) == (str(expected), True)

    def traces(self, contents: Iterable[tuple[str, bytes]] | None = None) -> list[str]:
        """Returns the names of the files or objects that contain an erased record."""
        return [
            name for name, data in (file_contents(self.server.directory) if contents is None else contents)
            if b"tag-" in data and self.erased & {tag.decode() for tag in re.findall(rb"tag-[\w-]+\.", data)}]


def leave_copies_in_deleted_resources(stream: ErasedStream, key: str) -> None:
    """Appends a record that a subscription's journal and a dead-letter stream then quote, and deletes those two."""
    server = stream.server
    server.create("dead")
    subscribe(server, "worker", stream.name, start="tail", dead_letter={"stream": "dead"})
    stream.append(key, "bob")
    settle(server, "worker", term=[
        {"ack_id": one["ack_id"], "reason": one["record"]["value"]} for one in take(server, "worker", 2)])
    wait_for_records(server, "dead", 2)
    for path in ("subscriptions/worker", "streams/dead"):
        assert server.request("DELETE", f"/v1/{path}").status == 204


def wait_done(server: Server, erasure: str) -> None:
    """Waits for the erasure with this path, and accepts the copies that it has left in other resources."""
    if "copies" in wait_for(server, erasure, lambda status: status["state"] != "removing"):
        _, _, _, name, _, identifier = erasure.split("/")
        server.request("POST", f"/v1/streams/{name}/erasures:dismiss?erasure={identifier}")
    wait_for(server, erasure, lambda status: status["state"] == "done")


def wait_blocked(server: Server, erasure: str, reason: str) -> None:
    wait_for(server, erasure, lambda status: reason in str(status["waiting_for"]))
