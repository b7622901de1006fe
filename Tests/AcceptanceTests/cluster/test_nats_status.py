"""NATS servers that are catching up, and NATS versions on which pools are unsafe."""

import pathlib
import subprocess

import pytest

from asking import get, millrace, until
from migration import run
from nodes import Node
from pooled import SINGLE_SERVER, ModelStream, log_bytes, metric, nats, new_cluster, restart
from support.monitoring import conforming, problems, wait_for_kinds
from support.server import Server


def relabeled(cluster, version, folder):
    """Returns a copy of nats-server that reports `version`. The real release could hang the test."""
    current = subprocess.check_output([cluster.nats_binary, "--version"]).split(b" v")[1].strip()
    assert len(current) == len(version)
    copy = folder / f"nats-{version}"
    copy.write_bytes(pathlib.Path(cluster.nats_binary).read_bytes().replace(current, version.encode()))
    copy.chmod(0o755)
    return str(copy)


def test_pools_wait_for_a_safe_version_and_a_downgrade_is_critical(tmp_path):
    with new_cluster() as cluster:
        unsafe, safe = (relabeled(cluster, version, tmp_path) for version in ("2.12.1", "2.12.2"))
        cluster.nats_binary = unsafe
        node = cluster.start()["n1"]
        stream = ModelStream(node, "orders")
        stream.append(node)
        assert not log_bytes(cluster, "pool") and "can deadlock" in node.log.read_text()
        status, rejected = millrace(node, "status"), millrace(node, "enable-pools")
        assert status.returncode == 0 and "2.12.1" in status.stdout, status
        assert rejected.returncode == 1 and "2.12.1" in rejected.stderr and "deadlock" in rejected.stderr

        cluster.nats_binary = safe
        restart(cluster, cluster["s1"])
        until(lambda: not get(node, "/v1/cluster")["remarks"])
        until(lambda: millrace(node, "enable-pools").returncode == 0)

        cluster.nats_binary = unsafe
        restart(cluster, cluster["s1"])
        [problem] = wait_for_kinds(lambda: problems(Node(node)), {("nats_version_unsafe", "n1")}).values()
        assert problem["severity"] == "critical" and "2.12.2" in problem["next_step"]
        assert millrace(node, "status").returncode == 1 and metric(node, "pools_unsafe") == 1
        stream.check(node)


@pytest.mark.parametrize("may_ask_servers", [True, False])
def test_migrate_refuses_to_create_pools_on_an_unsafe_version(may_ask_servers, tmp_path):
    with new_cluster() as cluster, Server() as source:
        assert source.append("orders", 1, query="?create=true").status == 200 and source.stop() == 0
        flags = ["--store-replicas", "1"]
        if not may_ask_servers:
            cluster.configuration.write_text(SINGLE_SERVER.replace("PING.JSZ", "PING.VARZ"))
            flags.append("--allow-unsynced")
        cluster.nats_binary = relabeled(cluster, "2.12.0", tmp_path)
        cluster.start_servers()
        refused = run(source, cluster, *flags)
        assert refused.returncode != 0 and "2.12.0" in refused.stderr and "--pools manual" in refused.stderr, refused
        assert run(source, cluster, *flags, "--pools", "manual").returncode == 0
        assert log_bytes(cluster, "shard") and not log_bytes(cluster, "pool")


def test_a_server_is_shown_as_catching_up_until_its_replicas_are_current():
    with new_cluster("--pools", "manual", is_replicated=True) as cluster:
        node, server = cluster.start()["n1"], cluster["s3"]
        stream = ModelStream(node, "orders")
        stream.append(node)
        until(lambda: stream.dedicated_log in cluster.logs([server]))
        group = nats(cluster, f"INFO.{stream.dedicated_log}")["cluster"]["raft_group"]
        server.stop()
        # The server drops the Raft messages of one log, so that replica stays behind for as long as the test needs.
        deny = f'{{ deny: ["$NRG.*.{group}"] }}'
        usual, cluster.configuration = cluster.configuration, cluster.folder / "behind.conf"
        cluster.configuration.write_text(
            usual.read_text().replace("\ncluster {", f"\ncluster {{ permissions {{ import: {deny}, export: {deny} }}"))
        stream.append(node)
        server.start()
        wait_for_kinds(lambda: problems(Node(node)), {("nats_server_catching_up", "s3")})
        assert conforming(get(node, "/v1/cluster"), "/v1/cluster")["log_servers"]["catching_up"] == ["s3"]
        status = millrace(node, "status")
        assert status.returncode == 1 and "s3 is catching up" in status.stdout, status
        assert "before all replicas have caught up" in status.stdout and metric(node, "log_catching_up_servers") == 1

        cluster.configuration = usual
        restart(cluster, server)
        wait_for_kinds(lambda: problems(Node(node)), set())
