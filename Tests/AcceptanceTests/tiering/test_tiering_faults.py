"""While the bucket is down, slow or corrupt, appends continue, and cold reads fail visibly instead of skipping."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from support import query_api
from support.buckets import Bucket, Call, Forward, Reply
from support.consumers import pull, subscribe, take
from support.polling import until
from support.server import Server
from support.tiered import TieredStream, sender


@pytest.fixture
def server(fresh: Callable[..., Server], bucket: Bucket) -> Server:
    return fresh(*bucket.serve_flags()).start()


@pytest.fixture
def cold(server: Server) -> TieredStream:
    """Has four objects of 100 records, none of which is cached."""
    stream = TieredStream(sender(server), "s", tier=None)
    for _ in range(4):
        stream.append(100, 400)
    stream.cool()
    return stream


def failures(server: Server) -> list[Any]:
    return [problem for problem in server.get("/v1/problems").json["items"] if problem["kind"] == "tier_failing"]


def test_an_outage_fails_only_cold_reads_and_consumers_skip_nothing(
        server: Server, bucket: Bucket, cold: TieredStream) -> None:
    bucket.proxy.down()
    cold.append(10)
    subscribe(server, "worker", "s", start="earliest", ordering="none")
    query_api.create(server, "views", "total", "SELECT count(*) AS total FROM s")
    requests = [("GET", f"{cold.path}/records?{query}") for query in ("from=0", "key=common")]
    with ThreadPoolExecutor() as pool:
        responses = pool.map(lambda request: server.request(*request), [
            *requests, ("POST", "/v1/sql", {"sql": "SELECT sum(n) FROM s"})])
    assert [(response.status, response.json["code"]) for response in responses] == [(503, "storage_unavailable")] * 3
    assert until(lambda: failures(server))[0]["resource"] == {"type": "stream", "name": "s"}
    assert pull(server, "worker", wait="0s")["messages"] == []

    server.kill()
    server.start()
    cold.append(10)
    assert cold.read(400) == cold.values[400:]
    assert cold.send("GET", f"{cold.path}/tier")["waiting_records"] == "20"

    bucket.proxy.heal()
    cold.cool()
    cold.check()
    assert [message["record"]["value"] for message in take(server, "worker", 420)] == cold.values
    query_api.wait_for(
        server, "/v1/views/total/rows", lambda page: [row["value"] for row in page["items"]] == [{"total": 420}])
    until(lambda: not failures(server))


def test_a_stalled_bucket_delays_neither_appends_nor_trims_nor_a_shutdown(
        server: Server, bucket: Bucket, cold: TieredStream) -> None:
    bucket.proxy.hang()
    stall = bucket.proxy.intercept
    # An upload can wait for a check of the store's claim, so such requests stall only after it has begun.
    bucket.proxy.intercept = lambda call, forward: stall(call, forward) if "shards" in call.name else forward()
    seen = len(bucket.proxy.requests)
    waiting = server.connection()
    waiting.request("GET", f"{cold.path}/records?from=200")
    cold.append(10)
    until(lambda: {"GET", "PUT"} <= {call.method for call in bucket.proxy.requests[seen:] if "shards" in call.name})
    bucket.proxy.intercept = stall
    cold.append(10)
    cold.trim(150)
    assert cold.read(400) == cold.values[400:]
    waiting.close()
    assert server.stop() == 0, server.log_text()
    bucket.proxy.heal()
    server.start()
    cold.cool()
    cold.check()


def test_an_upload_that_was_stored_but_not_acknowledged_is_repeated_and_removed(
        server: Server, bucket: Bucket, cold: TieredStream) -> None:
    def lose_response(call: Call, forward: Forward) -> Reply | None:
        response = forward()
        return None if call.method == "PUT" and cold.prefix in call.name else response

    bucket.proxy.intercept = lose_response
    cold.append(10)
    until(lambda: failures(server))
    assert cold.send("GET", f"{cold.path}/tier")["shards"][0]["local_from"] == "400"
    bucket.proxy.heal()
    cold.cool()
    until(lambda: len(bucket.names(cold.prefix)) == 5)
    cold.check()


def test_a_corrupt_response_is_neither_returned_nor_cached(server: Server, bucket: Bucket, cold: TieredStream) -> None:
    bucket.proxy.corrupt()
    response = server.read("s", from_=0)
    assert (response.status, response.json["retryable"]) == (503, True) and "corrupt" in response.json["detail"]
    bucket.proxy.heal()
    cold.check()
    until(lambda: not failures(server))


@pytest.mark.parametrize("damage", ["flipped", "truncated", "swapped", "missing"])
def test_a_damaged_object_fails_only_its_own_records_until_it_is_repaired(
        server: Server, bucket: Bucket, cold: TieredStream, damage: str) -> None:
    _, (name, intact), (_, other), _ = sorted(bucket.objects(cold.prefix).items())
    if damage == "missing":
        bucket.delete(name)
    else:
        flipped = intact[:999] + bytes([intact[999] ^ 1]) + intact[1000:]
        bucket.put(name, {"flipped": flipped, "truncated": intact[:-9], "swapped": other}[damage])
    for parameters in ({}, {"key": "common"}):
        assert server.read("s", from_=100, **parameters).status == 503
    assert cold.read(200) == cold.values[200:]
    until(lambda: failures(server))
    bucket.put(name, intact)
    cold.check()
    until(lambda: not failures(server))
