"""A cluster recovers from a wrong clock and from a backup whose subscription is newer than its stream."""

import shutil

from nodes import Node, stop
from snapshots import backup, restore
from support.clock_steps import YEAR, append_after_correction, check_time_reads, values, wait_until_empty, warnings
from support.consumers import ack, pull, subscribe
from support.producers import check_shared_counter
from support.shims import compiled


def start_nodes(cluster):
    for node in cluster.nodes:
        node.start()
    cluster.wait_ready(cluster.nodes, 60)


def test_one_counter_serves_several_streams(cluster):
    for shards in 1, 3:
        # On a busy machine, searching the other nodes can outlast a request's wait. The retry uses the result.
        check_shared_counter(Node(cluster[f"n{shards}"]), f"shared-{shards}", shards, attempts=3)


def test_nodes_that_ran_with_a_wrong_clock(make, monkeypatch, tmp_path):
    cluster = make().start()
    server = Node(cluster["n1"])
    server.create("kept", {"retention": {"age": "1h"}})
    server.create("short", {"retention": {"age": "1s"}})
    server.append("kept", "before")
    stop(cluster.nodes)
    with monkeypatch.context() as patch:
        patch.setenv("LD_PRELOAD", str(compiled("slow_clock", tmp_path)))
        patch.setenv("SLOW_CLOCK_SECONDS", str(-YEAR))
        start_nodes(cluster)
    assert all(warnings(Node(node)) for node in cluster.nodes)
    assert values(server, "kept") == ["before"]
    server.append("short", "expires")
    wait_until_empty(server, "short")
    for stream in "kept", "short":
        assert server.append(stream, "during").status == 200
    stop(cluster.nodes)
    start_nodes(cluster)
    for stream in "kept", "short":
        append_after_correction(server, stream)
    check_time_reads(server, "kept")
    wait_until_empty(server, "short")


def test_a_subscription_that_is_newer_than_its_stream_skips_nothing(make, tmp_path):
    cluster = make()
    # The stream and the journal must be in different NATS streams.
    cluster.settings += ["--pools", "manual"]
    server = Node(cluster.start()["n1"])
    server.create("s")
    subscribe(server, "w", "s", ordering="none")
    older, newer = tmp_path / "older", tmp_path / "newer"
    for folder, value in (older, "kept"), (newer, "lost"):
        server.append("s", value)
        messages = pull(server, "w", wait="20s")["messages"]
        ack(server, "w", messages)
        folder.mkdir()
        names = backup(cluster, folder)
    [log] = [name for name in names if name.endswith("_" + server.get("/v1/streams/s").json["incarnation"])]
    shutil.copytree(older / log, newer / log, dirs_exist_ok=True)
    cluster.kill()

    restored = make()
    restored.start_servers()
    restore(restored["s1"], newer)
    shutil.copy(cluster.key, restored.key)
    start_nodes(restored)
    server = Node(restored["n2"])
    assert server.append_lines("s", ["new 1", "new 2"]).status == 200
    messages = pull(server, "w", max_messages=10, wait="20s")["messages"]
    assert [message["record"]["value"] for message in messages] == ["new 1", "new 2"]
