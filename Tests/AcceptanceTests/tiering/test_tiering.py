"""Readers, limits and deletion treat the records in the bucket like local ones."""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing

import pytest

from support import query_api
from support.buckets import Bucket
from support.consumers import ack, pull, subscribe
from support.durable import JSON, Durable
from support.polling import until
from support.server import LONG, EventReader, Server, drawn_seed
from support.tiered import TieredStream, sender

Fresh = Callable[..., Server]


@pytest.fixture(scope="module")
def shared_bucket() -> Iterator[Bucket]:
    with Bucket() as bucket:
        yield bucket


@pytest.fixture(scope="module")
def server(shared_bucket: Bucket) -> Iterator[Server]:
    with Server(arguments=shared_bucket.serve_flags()) as server:
        yield server


@pytest.fixture(scope="module")
def history(server: Server) -> TieredStream:
    """Has 400 records that are only in the bucket, followed by 10 local ones."""
    stream = TieredStream(sender(server), "history").fill()
    stream.send("PATCH", stream.path, {"tier": {"local": "1h"}})
    stream.append(10)
    return stream


def test_a_tiered_stream_agrees_with_the_model_across_kills(fresh: Fresh, bucket: Bucket) -> None:
    seed = drawn_seed()
    server = fresh(*bucket.serve_flags(tier_object_size=["64KiB", "1MiB"][seed % 2])).start()
    stream = TieredStream(sender(server), "s", seed).fill()
    for _ in range(20 if LONG else 3):
        for _ in range(20):
            stream.step()
        server.kill()
        server.start()
        stream.check()
    stream.cool()
    stream.check()


def test_a_subscription_delivers_both_tiers_in_order(server: Server, history: TieredStream) -> None:
    subscribe(server, "worker", history.name, start="earliest", ordering="shard")
    values = []
    while len(values) < len(history.values):
        messages = until(lambda: pull(server, "worker", max_messages=70, wait="1s")["messages"])
        values += [message["record"]["value"] for message in messages]
        ack(server, "worker", messages)
    assert values == history.values


def test_a_live_read_continues_from_the_bucket_to_new_records(server: Server, name: str) -> None:
    stream = TieredStream(sender(server), name).fill(2)
    with closing(EventReader(server, f"{stream.path}/records?from=earliest&live=sse")) as events:
        records = events.take(200)
        stream.fill(1)
        assert [record["value"] for record in records + events.take(100)] == stream.values


def test_sql_filters_and_views_read_both_tiers(server: Server, history: TieredStream) -> None:
    counts = Counter(value["k"] for value in history.values)
    sql = "SELECT k, count(*) AS total FROM history GROUP BY k"
    assert dict(history.send("POST", "/v1/sql", {"sql": sql})["rows"]) == counts
    assert history.read(where="n % 50 = 0") == history.values[::50]
    query_api.create(server, "views", "totals", sql)
    assert {row["k"]: row["total"] for row in query_api.rows(server, "totals").values()} == counts


def test_a_fork_inherits_both_tiers(server: Server, history: TieredStream) -> None:
    fork = Durable(server, "fork", JSON)
    fork.create(["own"], {"Stream-Forked-From": "/v1/stream/history"})
    assert fork.read()[0] == [*history.values, "own"]


def test_trimming_and_deleting_remove_only_their_own_objects(
        server: Server, shared_bucket: Bucket, history: TieredStream, name: str) -> None:
    trimmed, deleted = (TieredStream(sender(server), f"{name}-{number}").fill() for number in range(2))
    objects, others = shared_bucket.names(trimmed.prefix), shared_bucket.names(history.prefix)
    assert len(objects) == len(shared_bucket.names(deleted.prefix)) == 4
    trimmed.trim(250)
    deleted.send("DELETE", deleted.path)
    assert server.read(trimmed.name, from_=249).status == 410
    successor = TieredStream(sender(server), deleted.name, seed=2).fill(1)
    until(lambda: shared_bucket.names(trimmed.prefix) == objects[2:] and not shared_bucket.names(deleted.prefix))
    assert set(others) <= set(shared_bucket.names(history.prefix))
    trimmed.check()
    successor.check()


def test_retention_by_age_and_size_removes_objects(server: Server, shared_bucket: Bucket, name: str) -> None:
    aged, sized = (TieredStream(sender(server), f"{name}-{number}").fill() for number in range(2))
    objects = shared_bucket.names(sized.prefix)
    aged.send("PATCH", aged.path, {"retention": {"age": "1s"}})
    sized.send("PATCH", sized.path, {"retention": {"bytes": "80000"}})
    until(lambda: not shared_bucket.names(aged.prefix) and shared_bucket.names(sized.prefix) == objects[2:])
    assert (aged.read(), aged.shard()["bytes"]) == ([], "0")
    assert sized.read() == sized.values[200:]


def test_sizes_and_quotas_count_each_record_once(fresh: Fresh, bucket: Bucket) -> None:
    server = fresh(*bucket.serve_flags()).start()
    stream = TieredStream(sender(server), "s", tier=None, limits={"stored_bytes": "200000"})
    for _ in range(4):
        stream.append(100, 400)
    size = stream.shard()["bytes"]
    assert not bucket.names(stream.prefix)
    stream.send("PATCH", stream.path, {"tier": {"local": "1h"}})
    status = query_api.wait_for(server, f"{stream.path}/tier", lambda status: status["uploaded_records"] == "400")
    assert (status["shards"][0]["local_from"], status["bytes"], stream.shard()["bytes"]) == ("0", size, size)
    assert int(status["stored_bytes"]) == sum(bucket.sizes(stream.prefix).values()) < 0.6 * int(size)
    stream.cool()
    server.kill()
    server.start()
    assert stream.shard()["bytes"] == size
    assert server.append("s", "x" * 50_000).json["code"] == "quota_full"
    stream.trim(200)
    until(lambda: server.append("s", "x" * 50_000).status == 200)
