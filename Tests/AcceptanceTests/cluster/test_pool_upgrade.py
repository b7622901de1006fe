"""An existing cluster uses pools only after the operator enables them, and its shards stay where they are."""

from typing import Any

from asking import get, is_whole, millrace, until
from pooled import ModelStream, log_bytes, new_cluster, pooled_shards, restart, send
from support.earlier_release import BEFORE, earlier_release_has, needs_earlier_release
from support.monitoring import conforming
from support.server import BINARY, PATIENCE


def check_opt_in(cluster: Any, old: ModelStream) -> ModelStream:
    """Returns the stream that it creates in a pool."""
    node = cluster["n1"]
    upgraded = ModelStream(node, "upgraded")
    upgraded.append(node)
    assert log_bytes(cluster, "pool") == {} and get(node, "/v1/cluster")["features"] == []
    assert "Pools are not enabled" in millrace(node, "status").stdout

    done = millrace(node, "enable-pools")
    assert done.returncode == 0 and "Pools are enabled" in done.stdout, done
    path = "/v1/cluster:enable-pools"
    for each in cluster.nodes:
        status = conforming(send(each, "POST", path), path, "post")
        assert status["pools"]["enabled"] and status["features"] == ["pools"]
    new = ModelStream(node, "new")
    new.append(node)
    restart(cluster, *cluster.nodes)
    for stream in old, upgraded, new:
        stream.append(node)
        stream.check(node)
    assert pooled_shards(cluster).keys() == {new.shard}
    assert log_bytes(cluster, "shard").keys() == {old.dedicated_log, upgraded.dedicated_log}
    return new


def test_a_restart_does_not_enable_pools() -> None:
    with new_cluster() as cluster:
        node = cluster["n1"]
        node.settings = ["--pools", "manual"]
        cluster.start()
        old = ModelStream(node, "old")
        old.append(node)
        node.settings = []
        restart(cluster, node)
        check_opt_in(cluster, old)


@needs_earlier_release
def test_pools_require_every_node_to_be_upgraded_and_end_rollbacks() -> None:
    """A release that has pools can rejoin instead, and must continue the pooled stream that this build created."""
    has_pools = earlier_release_has("pools")
    with new_cluster(nodes=3, is_replicated=True) as cluster:
        for node in cluster.nodes:
            node.binary, node.settings = BEFORE, ["--pools", "manual"] if has_pools else []
        first, _, last = cluster.start().nodes
        old = ModelStream(first, "old")
        for node in cluster.nodes:
            old.append(node)
            if node is last and not has_pools:
                rejected = millrace(first, "enable-pools")
                assert rejected.returncode == 1 and "node n3 runs an earlier version" in rejected.stderr, rejected
            assert node.stop(60) == 0
            node.binary, node.settings = BINARY, []
            restart(cluster, node)
            until(lambda: is_whole(cluster), "all nodes serve")
        pooled = check_opt_in(cluster, old)
        if has_pools:
            for node in cluster.nodes:
                node.binary = BEFORE
            restart(cluster, *cluster.nodes)
            for stream in old, pooled:
                stream.append(last)
                stream.check(last)
        else:
            last.kill()
            last.binary = BEFORE
            assert last.start().process.wait(PATIENCE) == 1 and "pools" in last.last_words()
