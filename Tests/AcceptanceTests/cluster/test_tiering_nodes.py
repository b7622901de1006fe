"""Tiered streams in a cluster: failover, a former owner's late upload, and pooled shards that are closed while idle."""

import functools
import pathlib
import random
import threading

from asking import is_whole, until
from pooled import SMALL_POOLS, log_bytes, metric, new_cluster, restart, send
from restoring import command, start_nodes
from support.buckets import Bucket, Call, Forward, Reply
from support.server import LONG, PATIENCE, drawn_seed
from support.tiered import TieredStream


def test_tiered_streams_agree_with_the_model_when_owners_pause_and_die(bucket: Bucket) -> None:
    rng = random.Random(drawn_seed())
    is_uploading, may_upload = threading.Event(), threading.Event()

    def hold_first_upload(call: Call, forward: Forward) -> Reply | None:
        if call.method == "PUT" and "/shards/" in call.name and not is_uploading.is_set():
            is_uploading.set()
            may_upload.wait(PATIENCE)
        return forward()

    with new_cluster(*SMALL_POOLS, *bucket.serve_flags(), nodes=3) as cluster:
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        nodes = list(cluster.nodes)
        stream = TieredStream(lambda *request: send(rng.choice(nodes), *request), "s", rng.getrandbits(32)).fill(2)

        bucket.proxy.intercept = hold_first_upload
        stream.append(100, 400)
        until(is_uploading.is_set, "an upload starts")
        former = cluster.owner("s")
        nodes.remove(former)
        former.pause()
        stream.fill(2)
        may_upload.set()
        former.wake()
        nodes.append(former)
        stream.check()

        for _ in range(6 if LONG else 1):
            until(lambda: is_whole(cluster), "all nodes serve")
            owner = cluster.owner("s") or nodes[0]
            for step in range(40):
                if step == 20:
                    nodes.remove(owner)
                    owner.kill()
                stream.step()
            restart(cluster, owner)
            nodes.append(owner)
        stream.cool()
        stream.check()
        stream.send("DELETE", stream.path)
        until(lambda: not bucket.names(stream.prefix), "the objects are deleted")


def test_a_restore_to_a_cluster_requires_the_records_in_the_bucket(bucket: Bucket, tmp_path: pathlib.Path) -> None:
    archive = tmp_path / "backup.tar"
    with new_cluster(*bucket.serve_flags()) as cluster:
        [node] = cluster.start().nodes
        stream = TieredStream(functools.partial(send, node), "s").fill(2)
        assert command("backup", archive, "--url", node.url).returncode == 0
    with new_cluster(*bucket.serve_flags(), "--rehearse") as cluster:
        cluster.start_servers()
        restore = "restore", archive, "--to", cluster.store, "--store-replicas", 1, "--scratch", tmp_path
        name = bucket.names(stream.prefix)[0]
        content = bucket.get(name)
        bucket.delete(name)
        for flags, cause in ([], "--tier-"), (bucket.flags, "lacks"):
            refused = command(*restore, *flags)
            assert refused.returncode == 1 and cause in refused.stderr and "--force" in refused.stderr, refused
            assert not list(tmp_path.glob("millrace-restore-*"))
        bucket.put(name, content)
        done = command(*restore, *bucket.flags)
        assert done.returncode == 0, done
        start_nodes(cluster)
        stream.send = functools.partial(send, cluster["n1"])
        stream.check()


def test_idle_pooled_shards_are_uploaded_and_leave_nats(bucket: Bucket) -> None:
    with new_cluster(*SMALL_POOLS, *bucket.serve_flags()) as cluster:
        cluster.start()
        [node] = cluster.nodes
        streams = [TieredStream(functools.partial(send, node), f"s{number}", number, tier=None) for number in range(4)]
        for stream in streams:
            stream.append(100, 400)
        until(lambda: metric(node, "log_open_shards") == 0, "the shards are closed")
        assert sum(log_bytes(cluster, "pool").values()) > 160_000
        for stream in streams:
            send(node, "PATCH", stream.path, {"tier": {"local": "0s"}})
        until(lambda: sum(log_bytes(cluster, "pool").values()) < 40_000, "the records leave NATS")
        until(lambda: metric(node, "log_open_shards") == 0, "the shards are closed again")
        streams[0].check()
        restart(cluster, node)
        for stream in streams:
            stream.check()
