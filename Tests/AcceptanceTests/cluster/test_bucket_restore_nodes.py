"""A server is restored from its bucket and migrated, and the cluster is then lost and restored in turn."""

import contextlib
import shutil

from asking import view
from migration import run
from nodes import Node
from support.bucket_restore import (
    TIERED,
    Fresh,
    erase,
    lose,
    restore,
    run_restore,
    shards,
    span,
    values,
    wait_until_cold,
)
from support.buckets import Bucket
from support.consumers import ack, subscribe, take
from support.data_files import tool
from support.lifecycle import close
from support.polling import until
from support.query_api import append, wait_for
from support.server import BINARY


def test_a_cluster_is_rebuilt_from_the_bucket_and_writes_snapshots(fresh: Fresh, bucket: Bucket) -> None:
    from cluster import Cluster, scratch

    flags = [*bucket.serve_flags(tier_delete_after="1h"), "--tier-take-over"]
    server = fresh(*flags).start()
    server.create("s", TIERED)
    append(server, "s", [{"k": "a"}, {"k": "b"}], key="k")
    wait_until_cold(server, "s")
    lose(server, bucket)
    server = fresh(*flags)
    restore(bucket, server)
    names = [f"n{number}" for number in range(6)]
    with contextlib.ExitStack() as cleanup:
        cluster = Cluster(scratch(), BINARY, settings=flags)
        cleanup.callback(shutil.rmtree, cluster.folder, ignore_errors=True)
        cleanup.callback(cluster.kill)
        cluster.start_servers()
        assert run(server, cluster, "--dry-run").returncode == 0
        server.start().create("local")
        append(server, "local", [{"k": "a"}, {"k": "b"}], key="k")
        wait_for(server, erase(server, "local", "a"), lambda erasure: erasure["state"] == "done")
        server.stop()
        server.arguments = bucket.serve_flags(erase_interval="1h")
        pending = erase(server.start(), "s", "a")
        server.stop()
        done = run(server, cluster)
        assert done.returncode == 0 and "--tier-take-over" in done.stdout, done
        assert tool("member", "keys", "generate", "--key-file", cluster.key).returncode == 0
        cluster.wait_ready([node.start() for node in cluster.nodes], 60)
        until(lambda: all(len(view(node)) == 3 for node in cluster.nodes))
        node = Node(cluster["n2"])
        assert values(node, "s") == values(node, "local") == [{"k": "b"}]
        wait_for(node, pending, lambda erasure: erasure["state"] == "done")
        append(node, "s", ["clustered"])
        wait_until_cold(node, "s")
        for name in names:
            subscribe(node, name, "s", ordering="none")
            ack(node, name, take(node, name, 2)[:1])
        # The first node has written the snapshots so far.
        cluster["n1"].stop()
        for name in names:
            node.create(name)
            append(node, name, [1])
            close(node, name)

        def is_in_snapshot() -> bool:
            text = run_restore(bucket, "--dry-run").stdout
            return text.count("; closed") == text.count("Its offsets are 2.") == len(names)

        until(is_in_snapshot)
    server = fresh(*flags)
    report = restore(bucket, server)
    assert values(server.start(), "s") == [{"k": "b"}, "clustered"]
    for name in names:
        assert shards(report, name)[0]["lost"] == span(0, 1)
        assert take(server, name, 1)[0]["record"]["value"] == "clustered"
