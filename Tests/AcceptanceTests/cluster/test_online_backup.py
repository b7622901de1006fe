"""A cluster's backup is one instant of its data, whatever happens while it is downloaded."""

import concurrent.futures
import contextlib
import copy
import http.client
import json
import os
import random
import socket
import subprocess
import threading

import pytest

from asking import until
from nodes import Node, everything
from pooled import SMALL_POOLS, ModelStream, log_bytes, nats, new_cluster, pooled_shards, restart, send
from restoring import command, restored, start_nodes
from support import query_api
from support.backups import unpacked
from support.receiver import Hook
from support.server import BINARY, PATIENCE, ROOT, drawn_seed

SEED = drawn_seed()
METRIC = b"\nmillrace_backup_last_success_timestamp_seconds "


def add_ballast(node):
    """Fills the socket's buffers and the backup's read-ahead, so that a stalled backup has not read later streams."""
    ballast = ModelStream(node, "ballast")
    for _ in range(12):
        ballast.append(node, 900_000)
    send(node, "PUT", "/v1/streams/unused", {"shards": 10})


def stalled_backup(node):
    connection = http.client.HTTPConnection("127.0.0.1", node.port)
    connection.sock = socket.socket()
    connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
    connection.sock.settimeout(PATIENCE)
    connection.sock.connect(("127.0.0.1", node.port))
    connection.request("GET", "/v1/backup", headers={"Connection": "close"})
    response = connection.getresponse()
    assert response.status == 200, response.read()
    return response


def change_at_random(chance, nodes, streams):
    for _ in range(50):
        node, stream, action = chance.choice(nodes), chance.choice(streams), chance.random()
        if action < 0.7:
            stream.append(node, chance.choice([10, 1000, 30_000]))
        elif action < 0.9:
            stream.trim(node, chance.randint(stream.earliest, len(stream.values)))
        else:
            send(node, "DELETE", stream.path)
            streams[streams.index(stream)] = ModelStream(node, stream.name)


def test_later_trims_deletions_moves_and_restarts_do_not_change_the_backup(tmp_path):
    chance, archive = random.Random(SEED), tmp_path / "backup.tar"
    with new_cluster(*SMALL_POOLS, "--write-timeout", "5m", nodes=3) as cluster:
        first, second, third = cluster.start().nodes
        add_ballast(first)
        streams = [ModelStream(first, f"s{number}") for number in range(8)]
        small, large, growing = (ModelStream(first, name) for name in ("small", "large", "growing"))
        change_at_random(chance, cluster.nodes, streams)
        small.append(second)
        growing.append(second)
        large.grow_until_moved(second)
        expected = copy.deepcopy([*streams, small, large, growing])
        assert METRIC not in third.call("GET", "/metrics")[1]

        response = stalled_backup(first)
        for node in (first, second):
            assert json.loads(node.call("GET", "/v1/backup")[1])["code"] == "backup_running"
        restart(cluster, third)
        change_at_random(chance, cluster.nodes, streams)
        growing.grow_until_moved(third)
        growing.trim(third, len(growing.values))
        for stream in (small, large):
            send(third, "DELETE", stream.path)
        ModelStream(second, "later").append(second)
        archive.write_bytes(response.read())

        until(lambda: large.dedicated_log not in log_bytes(cluster, "shard"), "the postponed deletion")
        until(lambda: small.shard not in pooled_shards(cluster), "the postponed purge")
        until(lambda: METRIC in third.call("GET", "/metrics")[1], "another node reports the backup")
        for stream in streams:
            stream.check(second)
    with restored(archive) as cluster:
        [node] = cluster.nodes
        assert node.call("GET", "/v1/streams/later")[0] == 404
        for stream in expected:
            stream.check(node)
            if stream.values:
                # The idempotency key of the last record is restored too, even if that record was trimmed.
                stream.append(node, len(stream.values.pop()["text"]))
            stream.append(node)
            stream.check(node)


def test_a_pipeline_under_load_is_restored_consistently(fresh, tmp_path):
    acknowledged, stopping, backups = [], threading.Event(), []
    with new_cluster(*SMALL_POOLS, nodes=3) as cluster, concurrent.futures.ThreadPoolExecutor() as pool:
        servers = [Node(node) for node in cluster.start().nodes]
        servers[0].create("input", {"shards": 3})
        servers[0].create("output", {"shards": 2})
        query_api.create(servers[0], "queries", "copy", "SELECT writer, n FROM input", into="output", start="earliest")
        query_api.create(servers[0], "views", "counts", "SELECT count(*) AS total FROM output GROUP BY writer")

        def produce(writer):
            number = 0
            while not stopping.is_set():
                answer = servers[number % 3].append("input", {"writer": writer, "n": number}, shard=number // 2 % 3)
                assert answer.status == 200, answer
                acknowledged.append((writer, number))
                number += 1

        producers = [pool.submit(produce, writer) for writer in "abc"]
        try:
            for node in cluster.nodes:
                until(lambda: len(acknowledged) > 50 * (len(backups) + 1))
                backups.append((tmp_path / f"{node.name}.tar", set(acknowledged)))
                done = command("backup", backups[-1][0], "--url", node.url)
                assert done.returncode == 0, done
        finally:
            stopping.set()
        for producer in producers:
            producer.result()

    def pairs(server, stream):
        return sorted((record["value"]["writer"], record["value"]["n"]) for record in server.read_all(stream))

    def check(server, before):
        found = pairs(server, "input")
        counts = {writer: sum(name == writer for name, _ in found) for writer, _ in found}
        # Each record caused the next one, in another shard, so only a consistent cut has no gaps.
        assert found == [(writer, number) for writer in counts for number in range(counts[writer])]
        assert before <= set(found)
        totals = {writer: {"total": count} for writer, count in counts.items()}
        until(lambda: query_api.rows(server, "counts") == totals, "the view equals its statement")
        assert pairs(server, "output") == found

    for archive, before in backups[1:]:
        check(unpacked(fresh, archive).start(), before)
    with restored(backups[0][0]) as cluster:
        check(Node(cluster["n1"]), backups[0][1])


def test_the_documented_restore_rejects_old_cursors_and_reuses_no_event_ids(fresh, tmp_path):
    section = (ROOT / "docs/backup.md").read_text().split("### Restore to a cluster")[1]
    script = section.split("```sh\n")[1].split("```")[0]
    flags, archive = ("--webhook-allow", "127.0.0.0/8"), tmp_path / "backup.tar"
    with new_cluster(*flags) as old, new_cluster(*flags) as new:
        server = Node(old.start()["n1"])
        hook = Hook(server, "events", format="cloudevents")
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(hook.receiver.stop)
            hook.append("kept")
            hook.receiver.wait_accepted(1)
            kept = server.read(hook.name).json["cursor"]
            assert command("backup", archive, "--url", server.url).returncode == 0
            hook.append("lost")
            hook.receiver.wait_accepted(2)
            lost = server.read(hook.name).json["cursor"]
            refused = command("restore", archive, "--to", old.store, "--store-replicas", 1)
            assert refused.returncode == 1 and "not empty" in refused.stderr, refused
            old.kill()

            new.start_servers()
            script = script.replace("nats://millrace:PASSWORD@nats-1,nats-2,nats-3/prod2", new.store)
            environment = {"PATH": f"{BINARY.parent}:{os.environ['PATH']}", "MILLRACE_STORE_REPLICAS": "1"}
            for _ in range(2):
                subprocess.run(["sh", "-ec", script], cwd=tmp_path, env=environment, check=True)
            assert (tmp_path / "connector.key").read_bytes() == (old["n1"].data / "connector.key").read_bytes()
            start_nodes(new)
            assert subprocess.run(["sh", "-ec", script], cwd=tmp_path, env=environment, check=False).returncode == 1
            hook.server = Node(new["n1"])
            hook.append("new")
            until(lambda: any(b"new" in post.body for post in hook.receiver.posts), "the new record is delivered")
            assert len({post.id for post in hook.receiver.posts}) == 3
            assert len({post.json["id"] for post in hook.receiver.posts}) == 3

            single = unpacked(fresh, archive).start()
            assert single.append(hook.name, "new").status == 200
            for server in (hook.server, single):
                assert [one["value"] for one in server.read(hook.name, cursor=kept).json["records"]] == ["new"]
                assert server.get(f"/v1/streams/{hook.name}/records?cursor={lost}").json["code"] == "beyond_tail"


def test_records_that_await_their_erasure_are_not_copied(tmp_path):
    archive = tmp_path / "backup.tar"
    with new_cluster() as cluster:
        server = Node(cluster.start()["n1"])
        server.create("people")
        query_api.append(server, "people", [{"name": "forgotten"}, {"name": "remembered"}], key="name")
        assert server.request("POST", "/v1/streams/people:erase", {"key": "forgotten"}).status == 200
        records = everything(server, "people")
        assert command("backup", archive, "--url", server.url).returncode == 0
    assert b"remembered" in archive.read_bytes() and b"forgotten" not in archive.read_bytes()
    with restored(archive) as cluster:
        assert everything(Node(cluster["n1"]), "people") == records
        assert command("restore", archive, "--data", cluster.store).returncode == 64


def test_a_backup_fails_visibly_with_its_node_and_holds_nothing_afterwards():
    with new_cluster(*SMALL_POOLS) as cluster:
        [node] = cluster.start().nodes
        add_ballast(node)
        response = stalled_backup(node)
        restart(cluster, node)
        with pytest.raises((http.client.IncompleteRead, ConnectionError)):
            response.read()
        assert METRIC not in node.call("GET", "/metrics")[1]
        send(node, "DELETE", "/v1/streams/ballast")
        until(lambda: not log_bytes(cluster, "shard"), "the deleted stream is purged")
        assert node.call("GET", "/v1/backup", timeout=PATIENCE)[0] == 200
        restart(cluster, node)
        assert METRIC in node.call("GET", "/metrics")[1]


def test_records_that_nats_has_lost_fail_the_backup(fresh, tmp_path):
    archive = tmp_path / "backup.tar"
    with new_cluster("--pools", "manual") as cluster:
        [node] = cluster.start().nodes
        damaged, intact = ModelStream(node, "damaged"), ModelStream(node, "intact")
        for stream in (damaged, damaged, damaged, intact):
            stream.append(node)
        records = everything(Node(node), "intact")
        assert node.stop() == 0
        assert nats(cluster, f"PURGE.{damaged.dedicated_log}", seq=3)["purged"] > 0
        restart(cluster, node)
        failed = command("backup", archive, "--url", node.url)
        assert failed.returncode == 1 and "stream damaged" in failed.stderr and not archive.exists(), failed
        assert command("backup", archive, "--allow-corrupt", "--url", node.url).returncode == 0
        assert METRIC not in node.call("GET", "/metrics")[1]
        nats(cluster, f"DELETE.{damaged.dedicated_log}")
        problem = Node(node).get("/v1/backup?allow_corrupt=true").json
        assert problem["code"] == "storage_failed" and "stream damaged" in problem["detail"]
    server = fresh()
    listed = command("restore", archive, "--data", server.directory / "data")
    assert listed.returncode == 1 and "records 0 to 0" in listed.stderr, listed
    assert everything(server.start(), "intact") == records
