"""Closed and expiring streams in a cluster: through every node, after a failover and after a migration."""

import contextlib
import shutil

from asking import is_served, until
from migration import run
from nodes import Node
from support.data_files import tool
from support.lifecycle import check_close_after, check_leases_and_losses, check_states, close, exists, write_states
from support.server import BINARY, EventReader, Server


def test_a_reader_on_any_node_keeps_an_idle_stream_and_sees_the_close(cluster):
    nodes = [Node(node) for node in cluster.nodes]
    with contextlib.ExitStack() as stack:
        readers = []
        for index, node in enumerate(nodes):
            # A shard's owner depends on its ID, so some of these streams are owned by another node.
            for name in (f"held{index}a", f"held{index}b"):
                node.create(name)
                reader = stack.enter_context(contextlib.closing(EventReader(node, f"/v1/streams/{name}/records")))
                assert node.request("PATCH", f"/v1/streams/{name}", {"idle_ttl": "500ms"}).status == 200
                readers.append((name, reader))
        nodes[0].create("timer", {"idle_ttl": "2s"})
        until(lambda: not exists(nodes[1], "timer"), "the stream without a reader expires")
        for name, reader in readers:
            close(nodes[0], name)
            assert reader.take(1, "end") == [{"reason": "closed"}]
    until(lambda: not any(exists(nodes[2], name) for name, _ in readers), "the streams expire")


def test_expiry_asks_the_subscriptions_on_every_node(cluster):
    check_leases_and_losses(Node(cluster["n1"]), ["job1", "job2", "job3"])


def test_an_append_on_any_node_postpones_close_after(cluster):
    check_close_after(Node(cluster["n1"]), "silent")


def test_closes_survive_a_failover(cluster):
    write_states(Node(cluster["n1"]))
    for node in cluster.nodes:
        check_states(Node(node))
    victim = cluster.owner("bare")
    survivor = next(node for node in cluster.nodes if node is not victim)
    victim.kill()
    try:
        until(lambda: is_served(survivor) and Node(survivor).read("bare").status == 200, "the shards have moved")
        check_states(Node(survivor))
    finally:
        victim.start()


def test_closes_survive_a_migration():
    from cluster import Cluster, scratch

    folder = scratch()
    target = Cluster(folder, BINARY)
    try:
        with Server() as source:
            write_states(source)
            assert source.stop() == 0
            target.start_servers()
            migrated = run(source, target)
            assert migrated.returncode == 0, migrated
        assert tool("member", "keys", "generate", "--key-file", target.key).returncode == 0
        for node in target.nodes:
            node.start()
        target.wait_ready(target.nodes, 120)
        check_states(Node(target["n1"]))
    finally:
        target.kill()
        shutil.rmtree(folder, ignore_errors=True)
