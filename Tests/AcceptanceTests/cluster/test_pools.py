"""Pools on one node: placement, idle closing, returned space, the limit, lost NATS streams and migration."""

import pathlib
import subprocess

from asking import get, millrace, until
from migration import run
from nodes import Node
from pooled import PREFIX, SMALL_POOLS, ModelStream, log_bytes, metric, nats, new_cluster, pooled_shards, restart, send
from snapshots import backup, restore
from support.consumers import ack, subscribe, take
from support.monitoring import conforming, problems, wait_for_kinds
from support.server import BINARY, Server


def test_small_shards_share_pools_and_are_closed_while_idle() -> None:
    with new_cluster(*SMALL_POOLS, "--short-stream-shards-max", "1") as cluster:
        node = cluster.start()["n1"]
        streams = [ModelStream(node, f"s{number}", idle_ttl="1h") for number in range(20)]
        for stream in streams:
            stream.append(node)
        request = streams[0].next_request(10)
        streams[0].append(node)
        until(lambda: metric(node, "log_open_shards") == 0, "all shards are closed")
        assert metric(node, "pool_idle_closes_total") >= 20
        assert send(node, *request)["duplicate"]
        for stream in streams:
            stream.append(node)
            stream.check(node)

        journal = subscribe(Node(node), "reader", "s1")["incarnation"]
        ack(Node(node), "reader", take(Node(node), "reader", 2))
        assert pooled_shards(cluster).keys() == {journal, *(stream.shard for stream in streams)}
        assert log_bytes(cluster, "shard") == {}
        until(lambda: "with 21 of at most 204800 shards" in millrace(node, "status").stdout, "the status counts them")
        assert conforming(get(node, "/v1/cluster"), "/v1/cluster")["pools"]["enabled"]


def test_trims_retention_expiry_and_deletion_return_the_space() -> None:
    with new_cluster(*SMALL_POOLS) as cluster:
        node = cluster.start()["n1"]
        kept, trimmed, aged, expired, deleted, large = streams = [ModelStream(node, f"s{n}") for n in range(6)]
        kept.append(node)
        for stream in streams[1:]:
            stream.append(node, 40_000)
        large.grow_until_moved(node)
        assert sum(log_bytes(cluster, "pool").values()) > 200_000
        until(lambda: metric(node, "log_open_shards") <= 1, "the pooled shards are closed")
        trimmed.trim(node, 1)
        send(node, "PATCH", aged.path, {"retention": {"age": "1s"}})
        send(node, "PATCH", expired.path, {"idle_ttl": "1s"})
        for stream in deleted, large:
            send(node, "DELETE", stream.path)
        until(lambda: sum(log_bytes(cluster, "pool").values()) < 20_000, "the pools shrink")
        assert pooled_shards(cluster).keys() == {kept.shard, trimmed.shard, aged.shard}
        assert log_bytes(cluster, "shard") == {}
        restart(cluster, node)
        for stream in kept, trimmed:
            stream.append(node)
            stream.check(node)


def test_the_limit_is_listed_as_a_problem_and_names_its_setting() -> None:
    with new_cluster(*SMALL_POOLS, "--pools-max", "2", "--pool-shards", "2") as cluster:
        node = cluster.start()["n1"]
        server, streams = Node(node), [ModelStream(node, f"s{number}") for number in range(4)]
        for path, body in ("/v1/streams/more", {}), ("/v1/subscriptions/more", {"stream": "s0"}):
            error = server.request("PUT", path, body).json
            assert error["code"] == "catalog_full" and "--pools-max" in error["detail"]
            assert server.get(path).status == 404
        problem = wait_for_kinds(lambda: problems(server), {("pools_full", "n1")})["pools_full"]
        assert problem["severity"] == "critical" and "4 of at most 4" in problem["message"]
        for stream in streams:
            stream.append(node)
        send(node, "DELETE", streams[0].path)
        wait_for_kinds(lambda: problems(server), set())
        ModelStream(node, "more").append(node)
        assert len(log_bytes(cluster, "pool")) <= 2


def test_a_lost_pool_is_reported_until_it_is_restored(tmp_path: pathlib.Path) -> None:
    with new_cluster(*SMALL_POOLS) as cluster:
        node = cluster.start()["n1"]
        stream = ModelStream(node, "orders")
        stream.grow_until_moved(node)
        pool = pooled_shards(cluster)[stream.shard]
        backup(cluster, tmp_path, [pool])
        nats(cluster, f"DELETE.{pool}")
        restart(cluster, node)
        problem = wait_for_kinds(lambda: problems(Node(node)), {("pool_missing", "n1")})["pool_missing"]
        status = millrace(node, "status")
        assert pool in problem["message"] and pool in status.stdout and status.returncode == 1
        assert metric(node, "pools_missing") == 1
        response = Node(node).read("orders")
        assert response.status in (500, 503) and f"{pool.removeprefix(PREFIX)} is missing" in response.json["detail"]
        later = ModelStream(node, "later")
        later.append(node)

        node.kill()
        restore(cluster["s1"], tmp_path)
        restart(cluster, node)
        for one in stream, later:
            one.append(node)
            one.check(node)
        wait_for_kinds(lambda: problems(Node(node)), set())


def test_deleting_the_registry_gives_up_a_lost_pool_and_keeps_other_shards() -> None:
    with new_cluster(*SMALL_POOLS) as cluster:
        node = cluster.start()["n1"]
        until(lambda: metric(node, "pools") >= 2, "there are two pools")
        streams = [ModelStream(node, f"s{number}") for number in range(6)]
        for stream in streams:
            stream.append(node)
        streams[0].grow_until_moved(node)
        node.kill()
        pools = pooled_shards(cluster)
        lost = next(pool for pool in pools.values() if pool != pools[streams[0].shard])
        for name in lost, f"{PREFIX}made":
            nats(cluster, f"DELETE.{name}")
        restart(cluster, node)
        for stream in streams:
            if pools[stream.shard] == lost:
                stream.values = []
            stream.append(node)
            stream.check(node)
        wait_for_kinds(lambda: problems(Node(node)), set())


def test_migrate_copies_small_streams_into_pools() -> None:
    with new_cluster() as cluster, Server() as source:
        values = {f"s{number}": number for number in range(60)} | {"large": "x" * 100_000}
        for name, value in values.items():
            assert source.append(name, value, query="?create=true").status == 200
        assert source.stop() == 0
        cluster.start_servers()
        done = run(source, cluster, "--store-replicas", "1", "--pool-move-bytes", "64KiB")
        assert done.returncode == 0, done
        assert len(pooled_shards(cluster)) >= 60 and len(log_bytes(cluster, "shard")) == 1
        subprocess.run([BINARY, "member", "keys", "generate", "--key-file", cluster.key], check=True)
        restart(cluster, cluster["n1"])
        for name, value in values.items():
            assert [record["value"] for record in Node(cluster["n1"]).read_all(name)] == [value]
