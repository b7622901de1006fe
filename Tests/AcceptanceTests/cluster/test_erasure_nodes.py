"""An erasure holds on every node when it returns, and is done once NATS and the bucket have lost the records."""

from __future__ import annotations

import concurrent.futures
import contextlib
import itertools
import random
import time
from typing import Any

import pytest

from asking import is_whole, until
from nats_proxy import NatsProxy
from pooled import ModelStream, NodeClient, log_bytes, metric, nats, new_cluster, pooled_shards, restart, send
from support.buckets import Bucket
from support.erased_stream import AT_ONCE, ErasedStream, file_contents
from support.server import drawn_seed


def check_on(stream: ErasedStream, nodes: list[Any], key: str | None = None) -> None:
    for node in nodes:
        stream.server = NodeClient(node)
        stream.check(key)


def test_erasures_finish_without_a_trim_in_pooled_moved_and_dedicated_logs() -> None:
    with new_cluster(*AT_ONCE, "--pool-move-bytes", "1MiB", "--pool-idle-timeout", "1s", nodes=3) as cluster:
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        for name, shards in (("pooled", 1), ("moved", 1), ("dedicated", 3)):
            stream = ErasedStream(NodeClient(cluster["n1"]), name, shards)
            while name == "moved" and not any(log_bytes(cluster, "shard").values()):
                stream.append("ada", size=200_000)
            for shard in range(shards):
                stream.append("ada", "cleo", shard=shard, size=140_000)
            check_on(stream, cluster.nodes)
            stream.check_count("ada")
            first = stream.erase("ada")
            stream.append("ada", "bob")
            second = stream.erase("bob")
            check_on(stream, cluster.nodes)
            stream.wait_done(second)
            assert stream.status(first)["state"] == "done" and "warning" not in stream.status(first)
            assert stream.traces(file_contents(cluster["s1"].data)) == []
            check_on(stream, cluster.nodes)


@pytest.mark.long
def test_a_tiered_stream_is_erased_across_a_bucket_outage_and_a_failover(bucket: Bucket) -> None:
    with new_cluster(*bucket.serve_flags(), nodes=3) as cluster:
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        stream = ErasedStream(NodeClient(cluster["n1"]), shards=3, tier={"local": "0s"})
        for shard in [0, 1, 2] * 4:
            stream.append("ada", "bob", shard=shard, size=20_000)
        until(lambda: all(shard["local_from"] == "8" for shard in stream.call("GET", "/tier")["shards"]), "eviction")
        bucket.proxy.down()
        for node in cluster.nodes:
            response = NodeClient(node).read("people", 0)
            assert response.status == 503 and "bucket" in response.json["detail"], response
        stream.append("ada", "bob")
        erasure = stream.erase("ada")
        assert stream.traces(bucket.decompressed().items())
        restart(cluster, cluster.owner("people"))
        assert stream.status(erasure)["state"] == "removing"
        bucket.proxy.heal()
        check_on(stream, cluster.nodes)
        stream.wait_done(erasure)
        assert stream.traces(itertools.chain(file_contents(cluster["s1"].data), bucket.decompressed().items())) == []
        for key in (None, "ada", "bob"):
            check_on(stream, cluster.nodes, key)


@pytest.mark.long
def test_a_node_that_misses_an_erasure_fails_the_call_or_yields_nothing() -> None:
    with new_cluster(nodes=3) as cluster, contextlib.closing(NatsProxy(cluster["s1"].client_port)) as proxy:
        current, stale = NodeClient(cluster["n1"]), cluster["n3"]
        stale.settings = ["--store", f"nats://millrace:{cluster.password}@127.0.0.1:{proxy.port}/demo"]
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        streams = (ErasedStream(current, f"s{number}") for number in itertools.count())
        stream = next(stream for stream in streams if cluster.owner(stream.name) is not stale)
        stream.append("ada", "bob", "cleo")
        with proxy.catalog_gate:
            response = current.request("POST", f"{stream.path}:erase", {"key": "ada"})
            assert (response.status, response.json["retryable"]) == (503, True), response
            assert "n3" in response.json["detail"]
        stream.erase("ada")
        check_on(stream, cluster.nodes[::-1])
        with proxy.catalog_gate:
            stale.pause()
            stream.erase("bob")
            stale.wake()
            assert NodeClient(stale).read(stream.name).status in (503, 504)
        check_on(stream, cluster.nodes)


def test_the_erasure_of_a_stream_that_another_node_deleted_reaches_the_bucket(bucket: Bucket) -> None:
    with new_cluster(*bucket.serve_flags(erase_interval="1h", tier_delete_after="1h"), nodes=3) as cluster:
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        stream = ErasedStream(NodeClient(cluster["n3"]), shards=2, tier={"local": "0s"})
        for shard in range(2):
            stream.append("ada", "bob", shard=shard)
        until(lambda: all(shard["local_from"] == "2" for shard in stream.call("GET", "/tier")["shards"]), "eviction")
        restart(cluster, cluster["n1"])
        erasure = stream.erase("ada")
        until(lambda: stream.server.request("DELETE", stream.path).status in (204, 404), "the stream is deleted")
        for node in cluster.nodes[::-1]:
            stream.server = NodeClient(node)
            until(lambda: stream.status(erasure)["state"] != "removing", "the records are removed")
            assert not stream.traces(bucket.decompressed("/shards/").items())
        assert len(bucket.names("/shards/")) == 2 and len(bucket.names("/claim")) == 1


def test_every_node_reports_the_parts_that_another_node_has_deleted() -> None:
    with new_cluster(nodes=3) as cluster:
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        first, *others = map(NodeClient, cluster.nodes)
        stream = ErasedStream(first)
        stream.append("ada")
        assert first.request("PUT", "/v1/subscriptions/worker", {"stream": stream.name}).status == 201
        erasure = stream.call("POST", ":erase", {"key": "ada", "cascade": True})["erasure"]["id"]
        path = f"{stream.path}/erasures/{erasure}"
        # Only this node loads the history before the deletions.
        assert "warning" not in others[0].get(path).json
        for deleted in ("/v1/subscriptions/worker", stream.path):
            assert first.request("DELETE", deleted).status == 204
            for node in (*others, first):
                status = node.get(path).json
                assert status["state"] == "removing" and "subscription was deleted" in status["warning"]
                assert status.get("stream_deleted", False) == (deleted == stream.path)
        [reason] = status["waiting_for"]
        assert "deleted resources" in reason
        # A deletion that is interrupted on all nodes leaves its shard in the pool for an hour.
        until(lambda: all(metric(node, "pool_pending_purges") == 0 for node in cluster.nodes), "the shards are purged")
        cluster.settings += AT_ONCE
        restart(cluster, *cluster.nodes)
        until(lambda: all(node.get(path).json.get("state") == "incomplete" for node in (*others, first)), "it ends")


def test_writes_that_follow_a_deletion_do_not_delay_an_erasure() -> None:
    rng = random.Random(drawn_seed())
    with new_cluster(*AT_ONCE, nodes=3) as cluster, concurrent.futures.ThreadPoolExecutor(1) as executor:
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        first = cluster["n1"]
        stream = ErasedStream(NodeClient(first))
        stream.append("ada", "bob")
        dedicated = ModelStream(first, "dedicated", shards=2)
        send(first, "POST", f"{dedicated.path}/shards/0/records", {})
        settings = nats(cluster, f"INFO.{dedicated.dedicated_log}")["config"]
        send(first, "DELETE", dedicated.path)
        # About one in ten of these appends stores the shard's first message after the purge.
        for number in range(100):
            doomed = ModelStream(first, f"doomed{number}")
            append = executor.submit(first.call, "POST", f"{doomed.path}/records?create=false", {})
            time.sleep(rng.uniform(0, 0.004))
            send(rng.choice(cluster.nodes), "DELETE", doomed.path)
            append.result()
        until(lambda: all(metric(node, "pool_pending_purges") == 0 for node in cluster.nodes), "the shards are purged")
        # The late creation of a dedicated log is too rare to wait for.
        assert nats(cluster, f"CREATE.{dedicated.dedicated_log}", **settings)["did_create"]
        stream.wait_done(stream.erase("ada", cascade=True))
        assert len(pooled_shards(cluster)) == 1 and not log_bytes(cluster, "shard")
        stream.check()
