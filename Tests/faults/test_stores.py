"""NATS servers in trouble: a disk that is full or slow or lost, what others write, settings that keep no promise."""

import contextlib
import os
import subprocess
import time

import pytest

from cluster import CONFIGURATION, Cluster, Fault
from load import SEED, Load
from support.server import BINARY, Server
from speaker import Speaker

SMALL_DISK_BYTES = 256 << 20


@contextlib.contextmanager
def slow_syncs(server, seconds_each):
    """Each sync of its disk takes so much longer."""
    delay = f"inject=fsync,fdatasync:delay_enter={int(seconds_each * 1e6)}"
    tracer = subprocess.Popen(
        ["strace", "-f", "-qq", "-p", str(server.pid), "-e", "trace=fsync,fdatasync", "-e", delay, "-o", "/dev/null"],
        stdin=subprocess.DEVNULL, stderr=subprocess.PIPE)
    time.sleep(0.5)
    if tracer.poll() is not None:
        pytest.skip(f"strace cannot attach to the process: {tracer.stderr.read().decode().strip()}")
    try:
        yield
    finally:
        tracer.terminate()
        tracer.wait(10)


def on_small_disk(server):
    """Starts it on an empty disk of its own, which is gone when its process is."""
    mounting = f'mount -t tmpfs -o size={SMALL_DISK_BYTES} tmpfs "$0" && exec "$@"'
    server.start(wrap=["unshare", "--mount", "sh", "-c", mounting, str(server.data)])
    time.sleep(0.5)
    if not server.running:
        server.start()
        pytest.skip(f"mounting is not permitted here: {server.last_words(1)}")


def ballast(server):
    """Another program takes all the space that is left on its disk."""
    path = f"/proc/{server.pid}/root{server.data}/ballast"
    with open(path, "wb", buffering=0) as file:
        for piece in (1 << 20, 4096):
            with contextlib.suppress(OSError):
                while True:
                    file.write(b"\1" * piece)
    return path


@pytest.mark.long
@pytest.mark.tools("strace")
def test_a_slow_disk(cluster):
    with Load(cluster, "slow-disk", SEED) as load:
        leader = load.leader()
        with load.trouble("a server of NATS whose syncs take 100 ms more"), slow_syncs(leader, 0.1):
            time.sleep(10)


@pytest.mark.long
def test_a_lost_disk_then_a_full_one(cluster):
    with Load(cluster, "disk", SEED) as load:
        server = load.leader()
        with load.trouble("a server of NATS that comes back with an empty disk"):
            server.kill()
            on_small_disk(server)
            cluster.wait_ready([server], 60)
        with load.trouble("a server of NATS whose disk is full", back_within=30):
            path = ballast(server)
            time.sleep(10)
            with contextlib.suppress(OSError):
                os.unlink(path)
            # JetStream gives up a disk without space until it is started again.
            server.stop()
            load.restart(server)


@pytest.mark.long
def test_what_others_write_into_a_shard(cluster):
    """Only somebody with Millrace's own password can; it is no record, and harms nothing for long."""
    with Load(cluster, "foreign", SEED) as load:
        subject = load.log.replace("_", ".") + ".log"
        with load.trouble("a foreign message in a shard's log"), Speaker(cluster.servers[0]) as speaker:
            for payload in (b"hello", b"", bytes(range(256)) * 16):
                answer = speaker.request(subject, payload)
                assert "error" not in answer and answer["stream"] == load.log, answer
                time.sleep(0.5)


def test_a_lost_catalog_is_not_taken_for_a_new_cluster(folder):
    """A new stream would get the number of an old one's shard, and show its records."""
    made = Cluster(folder / "cluster")
    try:
        made.start()
        node = made["n1"]
        assert node.call("PUT", "/v1/streams/orders", {})[0] == 201
        assert node.call("POST", "/v1/streams/orders/records", {"id": 1})[0] == 200
        for one in made.nodes:
            assert one.stop() == 0
        with Speaker(made.servers[0]) as speaker:
            answer = speaker.request("$JS.API.STREAM.DELETE.millrace_demo_meta")
            assert answer.get("success"), answer
        # The second time there is a catalog again, an empty one.
        for _ in range(2):
            assert node.start().process.wait(60) == 1
            assert "is missing or outdated" in node.last_words(), node.last_words()
    finally:
        made.kill()


def test_a_lost_log_is_not_taken_for_a_new_one(folder):
    """Made anew by a node that never knew it, it would be served as an empty stream."""
    made = Cluster(folder / "cluster", settings=["--pools", "manual"])
    try:
        made.start()
        assert made["n1"].call("PUT", "/v1/streams/orders", {})[0] == 201
        assert made["n1"].call("POST", "/v1/streams/orders/records", {"id": 1})[0] == 200
        for one in made.nodes:
            assert one.stop() == 0
        with Speaker(made.servers[0]) as speaker:
            answer = speaker.request("$JS.API.STREAM.DELETE.millrace_demo_shard_1")
            assert answer.get("success"), answer
        for one in made.nodes:
            one.start()
        made.wait_ready(made.nodes, 60)
        for node, (method, path, body) in zip(made.nodes, [
                ("GET", "/v1/streams/orders/records", None), ("POST", "/v1/streams/orders/records", {"id": 2}),
                ("GET", "/v1/streams/orders/shards", None)]):
            status, answer = node.call(method, path, body, timeout=40)
            assert status in (500, 503) and b"shard_1 is missing" in answer, (method, path, status, answer)
        # Its name is free once it is deleted, and nothing of the old log's fate stays with it.
        assert made["n2"].call("DELETE", "/v1/streams/orders")[0] == 204
        assert made["n3"].call("PUT", "/v1/streams/orders", {})[0] == 201
        assert made["n1"].call("POST", "/v1/streams/orders/records", {"id": 3})[0] == 200
    finally:
        made.kill()


def test_a_rehearsed_migration_that_gets_no_answer_does_not_call_the_target_empty(folder):
    configuration = folder / "nats-server.conf"
    text, user = CONFIGURATION.read_text(), "{ user: millrace, password: $NATS_PASSWORD }"
    assert text.count(user) == 1
    mute = user.replace(" }", ', permissions: { publish: { deny: "$JS.API.STREAM.NAMES" } } }')
    configuration.write_text(text.replace(user, mute))
    servers = Cluster(folder / "cluster", configuration=configuration)
    with Server(folder / "machine") as machine:
        machine.create("orders")
        assert machine.stop() == 0
        try:
            servers.start_servers()
            command = [BINARY, "migrate", "--from", f"file:{machine.directory / 'data'}", "--dry-run"]
            done = subprocess.run(
                command, env={**os.environ, "MILLRACE_STORE": servers.store}, capture_output=True, text=True,
                timeout=120, check=False)
            assert done.returncode == 1 and "is empty" not in done.stdout, done
            assert "cannot determine whether the target is empty" in done.stderr, done
        finally:
            servers.kill()


def test_servers_that_do_not_sync_are_refused(folder):
    """Unless that is what one wants."""
    configuration = folder / "nats-server.conf"
    text = CONFIGURATION.read_text()
    assert text.count("sync_interval: always\n") == 1
    configuration.write_text(text.replace("sync_interval: always\n", "\n"))
    unsafe = Cluster(folder / "cluster", configuration=configuration)
    try:
        with pytest.raises(Fault) as refusal:
            unsafe.start()
        assert "sync_interval: always" in str(refusal.value), refusal.value
        for node in unsafe.nodes:
            node.kill()
        unsafe.settings.append("--allow-unsynced")
        for node in unsafe.nodes:
            node.start()
        unsafe.wait_ready(unsafe.nodes, 60)
    finally:
        unsafe.kill()
