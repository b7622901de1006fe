"""An existing cluster uses pools only after the operator enables them, and its shards stay where they are."""

from asking import get, millrace
from pooled import ModelStream, log_bytes, new_cluster, pooled_shards, restart, send
from support.monitoring import conforming


def test_a_restart_does_not_enable_pools() -> None:
    with new_cluster() as cluster:
        node = cluster["n1"]
        node.settings = ["--pools", "manual"]
        cluster.start()
        old = ModelStream(node, "old")
        old.append(node)
        node.settings = []
        restart(cluster, node)
        restarted = ModelStream(node, "restarted")
        restarted.append(node)
        assert log_bytes(cluster, "pool") == {} and not get(node, "/v1/cluster")["pools"]["enabled"]
        assert "Pools are not enabled" in millrace(node, "status").stdout

        done = millrace(node, "enable-pools")
        assert done.returncode == 0 and "Pools are enabled" in done.stdout, done
        path = "/v1/cluster:enable-pools"
        assert conforming(send(node, "POST", path), path, "post")["pools"]["enabled"]
        new = ModelStream(node, "new")
        new.append(node)
        restart(cluster, node)
        assert get(node, "/v1/cluster")["pools"]["enabled"]
        for stream in old, restarted, new:
            stream.append(node)
            stream.check(node)
        assert pooled_shards(cluster).keys() == {new.shard}
        assert log_bytes(cluster, "shard").keys() == {old.dedicated_log, restarted.dedicated_log}
