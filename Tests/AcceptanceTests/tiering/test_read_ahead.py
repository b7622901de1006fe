"""Cold reads fetch ahead in parallel, and download little more than they read."""

import base64
import random
import threading

import pytest

from support.bucket_restore import TIERED, Fresh, values, wait_until_cold
from support.buckets import Bucket, Call, Forward, Reply
from support.query_api import append
from support.server import PATIENCE, Server

BLOCK_RECORDS = 20
"""This many records of `block` nearly fill a block of an object."""


def block(rng: random.Random) -> list[str]:
    return [base64.b64encode(rng.randbytes(9000)).decode() for _ in range(BLOCK_RECORDS)]


def downloaded_bytes(server: Server) -> float:
    lines = server.get("/metrics").body.decode().splitlines()
    return float(next(line for line in lines if line.startswith("millrace_tier_downloaded_bytes_total")).split()[-1])


@pytest.mark.parametrize("object_size", ["64KiB", "32MiB"], ids=["objects", "blocks"])
def test_a_sequential_reader_has_several_requests_in_flight(fresh: Fresh, bucket: Bucket, object_size: str) -> None:
    server = fresh(*bucket.serve_flags(tier_object_size=object_size)).start()
    server.create("s")
    rng = random.Random(1)
    blocks = [block(rng) for _ in range(12)]
    for records in blocks:
        append(server, "s", records)
    server.request("PATCH", "/v1/streams/s", TIERED)
    wait_until_cold(server, "s")

    def read_block(number: int) -> None:
        page = server.read("s", from_=number * BLOCK_RECORDS, limit=BLOCK_RECORDS, max_bytes=250_000).json
        assert [record["value"] for record in page["records"]] == blocks[number]

    # After the first block, the downloads of later ones are held until three of them have arrived.
    held, released = [], threading.Event()

    def hold(call: Call, forward: Forward) -> Reply:
        if "/shards/" in call.name:
            base = int(call.name.rsplit("/", 1)[1].split("-")[0])
            start = int(call.headers.get("range", "bytes=0-").removeprefix("bytes=").split("-")[0])
            if base > 4 * BLOCK_RECORDS or start > 4.5 * 9000 * BLOCK_RECORDS:
                held.append(call)
                if len(held) >= 3:
                    released.set()
                released.wait(PATIENCE)
        return forward()

    read_block(0)
    bucket.proxy.intercept = hold
    for number in range(1, 5):
        read_block(number)
    assert released.wait(PATIENCE), held
    assert values(server, "s") == [value for records in blocks for value in records]


def test_readers_of_many_shards_share_the_cache_without_downloading_twice(fresh: Fresh, bucket: Bucket) -> None:
    """Four shards have as much of this cache each as 32 have of the default one."""
    server = fresh(*bucket.serve_flags(tier_object_size="32MiB", tier_cache_size="8MiB")).start()
    server.create("s", {"shards": 4})
    rng = random.Random(2)
    for shard in list(range(4)) * 14:
        append(server, "s", block(rng), shard)
    server.request("PATCH", "/v1/streams/s", TIERED)
    wait_until_cold(server, "s")
    for offset in range(0, 14 * BLOCK_RECORDS, 10):
        for shard in range(4):
            assert len(server.get(f"/v1/streams/s/shards/{shard}/records?from={offset}&limit=10").json["records"]) == 10
    assert downloaded_bytes(server) <= 1.5 * int(server.get("/v1/streams/s/tier").json["stored_bytes"])
