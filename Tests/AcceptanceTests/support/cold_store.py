"""Moves a small stream to the bucket, and inspects the identity of the store that owns it."""

import contextlib
import json
import shutil
import sqlite3
from collections.abc import Callable
from typing import Any

import pytest

from support.bucket_service import KEY_ID, SECRET
from support.buckets import Bucket
from support.polling import until
from support.server import Server

Fresh = Callable[..., Server]
VALUES = [{"n": n} for n in range(40)]


def start_failure(server: Server) -> str:
    with pytest.raises(RuntimeError, match="it ended with (1|78):"):
        server.start()
    text: str = server.log.read_text()
    assert SECRET not in text and KEY_ID not in text
    return text


def problems(server: Server) -> str:
    return str(server.get("/v1/problems").body.decode())


def make_cold(server: Server) -> None:
    """Moves `VALUES` to the bucket, in at least four objects of the stream `events`."""
    server.create("events", {"tier": {"local": "0s"}})

    def is_evicted() -> bool:
        shard = server.get("/v1/streams/events/tier").json["shards"][0]
        return bool(shard["local_from"] == shard["tail"])

    for start in range(0, len(VALUES), 10):
        assert server.append_lines("events", VALUES[start:start + 10]).status == 200
        until(is_evicted, "the records are only in the bucket", interval=0.05)


def values(server: Server) -> list[Any]:
    return [record["value"] for record in server.read_all("events")]


def store_ids(bucket: Bucket) -> set[str]:
    return {name.removesuffix("/marker") for name in bucket.names("/marker")}


def identity(server: Server) -> Any:
    """Stops the server, and returns the identity in its catalog."""
    assert server.stop() == 0
    with contextlib.closing(sqlite3.connect(server.directory / "data/catalog.db")) as catalog:
        [[value]] = catalog.execute("SELECT value FROM entries WHERE bucket = 'tiers' AND key = 'store'")
    return json.loads(value)


def copy_of(source: Server, target: Server) -> Server:
    shutil.copytree(source.directory / "data", target.directory / "data")
    return target
