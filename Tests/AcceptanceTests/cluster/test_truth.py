"""What a cluster says of itself when a server of NATS is away, or a node has another key."""

import json
import pathlib
import shutil
import subprocess
from typing import Any

import pytest

from asking import get, millrace, until
from support.server import BINARY


def test_a_node_with_another_key_founds_no_second_cluster(cluster, tmp_path: pathlib.Path) -> None:
    from cluster import Node, Place

    key = tmp_path / "other.key"
    subprocess.run([BINARY, "member", "keys", "generate", "--key-file", key], check=True, capture_output=True)
    stranger = Node("stranger", tmp_path, Place(), cluster)
    command = stranger.command()
    command[command.index("--cluster-key") + 1] = str(key)
    stranger.command = lambda: command
    try:
        stranger.start()

        def says_why() -> bool:
            try:
                status, body = stranger.call("GET", "/readyz", timeout=5)
            except OSError:
                return False
            assert status == 503, "it must not serve"
            return "already serve this cluster and have a different --cluster-key" in json.loads(body)["detail"]

        until(says_why, "it says why it does not serve")
        assert stranger.call("POST", "/v1/streams/s0/records", {"n": 1}, {"Prefer": "wait=2"})[0] in (503, 504)
        assert "a different --cluster-key" in stranger.log.read_text()
    finally:
        stranger.kill()
    assert get(cluster["n1"], "/readyz") == {"status": "ok"}


def warnings(node: Any) -> list[str] | None:
    """What a node warns of; None while it is not ready, such as between two leaders of a log."""
    status, body = node.call("GET", "/readyz")
    return json.loads(body).get("warnings", []) if status == 200 else None


def test_a_server_of_nats_that_is_away_is_named(cluster) -> None:
    server = cluster["s3"]
    server.kill()
    try:
        until(lambda: all("s3 is unreachable" in str(warnings(node)) for node in cluster.nodes), "every node names it")
        status = millrace(cluster["n1"], "status")
        assert status.returncode == 1 and "s3 is unreachable" in status.stdout, status
        assert "Appends will stop if one more NATS server fails." in status.stdout
        assert "servers=s3" in cluster["n1"].log.read_text() or '"servers":"s3"' in cluster["n1"].log.read_text()
        assert b"millrace_cluster_log_absent_servers 1" in cluster["n1"].call("GET", "/metrics")[1]
    finally:
        server.start()
    until(lambda: all(warnings(node) == [] for node in cluster.nodes), "it is there again")


@pytest.mark.parametrize("copies", [2, 3])
def test_nodes_start_beside_a_server_of_nats_whose_jetstream_is_off(copies: int, tmp_path: pathlib.Path) -> None:
    """With two copies it was never on; with three it goes off later, as with a full disk."""
    from cluster import CONFIGURATION, Cluster, scratch

    before, _, rest = CONFIGURATION.read_text().partition("\njetstream {\n")
    configuration = tmp_path / "off.conf"
    configuration.write_text(before + rest.partition("\n}\n")[2])
    folder = scratch()
    cluster = Cluster(folder, BINARY, settings=["--store-replicas", str(copies)])
    server = cluster["s3"]

    def turn_off() -> None:
        server.command = lambda: [cluster.nats_binary, "--config", str(configuration)]

    try:
        if copies == 2:
            turn_off()
        cluster.start()
        assert cluster["n1"].call("PUT", "/v1/streams/orders", timeout=60)[0] == 201
        # The first record waits for a pool, which NATS creates only while a server is available for each replica.
        assert cluster["n1"].call("POST", "/v1/streams/orders/records", {"n": 0}, timeout=60)[0] == 200
        if copies == 3:
            assert [node.stop() for node in cluster.nodes] == [0] * 3
            server.stop()
            turn_off()
            cluster.wait_ready([server.start()], 60)
            cluster.wait_ready([node.start() for node in cluster.nodes], 60)
        for node in cluster.nodes:
            until(lambda node=node: node.call("POST", "/v1/streams/orders/records", {"n": 1})[0] == 200, "it serves")
        # Whoever asks waits for such a server for a moment only, since none of the others counts it.
        # Nobody counts one that never had JetStream.
        loss = f"Appends will stop if {'any' if copies == 2 else 'one more'} NATS server fails."
        until(lambda: loss in millrace(cluster["n1"], "status").stdout, "it says what comes next")
        assert any("JetStream is disabled on s3" in node.log.read_text() for node in cluster.nodes)
    finally:
        cluster.kill()
        shutil.rmtree(folder, ignore_errors=True)
