"""An erasure copies shards to new logs, so that the files of NATS lose the erased bytes and nothing else."""

from __future__ import annotations

import concurrent.futures
import itertools
import json
import pathlib
import threading
from typing import Any

import pytest

from asking import is_whole, until
from pooled import PREFIX, SMALL_POOLS, ModelStream, NodeClient, log_bytes, nats, new_cluster, restart, send
from restoring import command, restored
from support.erased_stream import AT_ONCE, ENVELOPE, ErasedStream, file_contents


def traces(cluster: Any, stream: ErasedStream) -> list[str]:
    return stream.traces(itertools.chain.from_iterable(file_contents(server.data) for server in cluster.servers))


def copies(cluster: Any) -> list[str]:
    """Returns the dedicated logs that are copies, whose names have two more numbers than the original's."""
    return [name for name in log_bytes(cluster, "shard") if name.count("_") == 5]


@pytest.mark.long
def test_no_file_of_nats_keeps_erased_bytes_after_appends_and_a_killed_owner(tmp_path: pathlib.Path) -> None:
    with (new_cluster(*AT_ONCE, *SMALL_POOLS, nodes=3, is_replicated=True) as cluster,
          concurrent.futures.ThreadPoolExecutor() as pool):
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        wide = ErasedStream(NodeClient(cluster["n1"]), "wide", 2, retention={"age": None})
        owner, first_shard = cluster.owner("wide"), wide.call("GET", "")["incarnation"]
        node = next(node for node in cluster.nodes if node is not owner)
        wide.server = NodeClient(node)
        small = ErasedStream(wide.server, "small", retention={"age": None})
        neighbours = [ModelStream(node, f"neighbour{number}") for number in range(6)]
        for neighbour in neighbours:
            neighbour.append(node)
        neighbours[0].grow_until_moved(node)
        # Journals and closed streams are moved out of a retired pool too.
        for neighbour in neighbours[3:]:
            subscription = f"/v1/subscriptions/{neighbour.name}"
            send(node, "PUT", subscription, {"stream": neighbour.name, "start": "earliest"})
            [message] = send(node, "POST", f"{subscription}:pull", {"wait": "20s"})["messages"]
            send(node, "POST", f"{subscription}:ack", {"ack": [message["ack_id"]]})
        closed = ModelStream(node, "closed")
        send(node, "POST", f"{closed.path}:close")
        for _ in range(40):
            wide.append("ada", "bob", size=200_000)
        for stream, shard in ((wide, 1), (small, 0)):
            stream.append("ada", "bob", shard=shard)
            stream.append("bob", "cleo", shard=shard)
            # One trim ends inside a frame, whose first record is erased.
            stream.trim(shard, 2 - shard)
        small.append("ada", "bob")
        # Two erasures can retire both pools at the same time.
        other = ErasedStream(wide.server, "other")
        other.append("ada", "bob")
        is_over = threading.Event()

        def keep_appending() -> None:
            while not is_over.is_set():
                wide.append("bob")
                for neighbour in neighbours[:3]:
                    neighbour.append(node)

        erasures = {stream: stream.erase("ada") for stream in (wide, small, other)}
        appender = pool.submit(keep_appending)
        try:
            # The test stays valid if a slow machine misses the moment and kills the owner after the copy.
            until(lambda: any(f"_shard_{first_shard}_" in name for name in copies(cluster)), "the copy has started")
            restart(cluster, owner)
            for stream, erasure in erasures.items():
                stream.wait_done(erasure)
                # NATS confirms a deletion when the stream's leader has applied it, and the other replicas follow.
                until(lambda stream=stream: not traces(cluster, stream), "every server has applied the deletion")
        finally:
            is_over.set()
        appender.result()

        shards = [name.split("_")[3] for name in log_bytes(cluster, "shard")]
        assert len(shards) == len(set(shards)), "a former log or an abandoned copy is left"
        assert any(b"tag-wide-0-1." in data for _, data in file_contents(cluster["s1"].data))
        restart(cluster, *cluster.nodes)
        until(lambda: is_whole(cluster), "all nodes serve")
        for reader, stream in itertools.product(cluster.nodes, erasures):
            stream.server = NodeClient(reader)
            stream.check()
        # The idempotency key of a trimmed request is only in the state snapshot.
        headers = {**ENVELOPE, "Idempotency-Key": "0-0"}
        repeated = small.call("POST", "/shards/0/records", {"records": small.records[0][:2]}, headers)
        assert repeated["ranges"][0]["start"] == "0"
        for neighbour in neighbours:
            neighbour.append(node)
            neighbour.check(node)
        for neighbour in neighbours[3:]:
            pulled = send(node, "POST", f"/v1/subscriptions/{neighbour.name}:pull", {"wait": "20s"})
            assert [message["record"]["offset"] for message in pulled["messages"]] == ["1"]
        refusal = until(lambda: node.call(*closed.next_request(1)), accept=lambda response: response[0] < 500)
        assert json.loads(refusal[1])["code"] == "stream_closed"
        assert not json.loads(command("verify", "--json", "--url", node.url).stdout)["findings"]
        assert "pool_missing" not in str(send(node, "GET", "/v1/problems"))
        assert command("backup", tmp_path / "backup.tar", "--url", node.url).returncode == 0
        # Each stream that was appended to during the erasures may have outgrown its pool.
        for stream in (wide, *neighbours[:3]):
            send(node, "DELETE", stream.path)
        until(lambda: not copies(cluster), "the copies are deleted with their streams")
    with restored(tmp_path / "backup.tar") as cluster:
        [node] = cluster.nodes
        assert copies(cluster) == []
        for stream in erasures:
            stream.server = NodeClient(node)
            stream.check()
        for neighbour in neighbours:
            neighbour.check(node)


def test_only_shards_with_a_match_are_copied_and_only_while_nats_has_space() -> None:
    with new_cluster(*AT_ONCE) as cluster:
        text = cluster.configuration.read_text()
        cluster.configuration.write_text(text.replace("sync_interval", "max_file_store: 8MB, sync_interval"))
        [node] = cluster.start().nodes
        stream = ErasedStream(NodeClient(node), shards=2)
        stream.append("bob", shard=1)
        stream.wait_done(stream.erase("nobody"))
        assert copies(cluster) == []
        for _ in range(10):
            stream.append("ada", "bob", size=200_000)
        erasure = stream.erase("ada")
        stream.wait_blocked(erasure, "NATS has no space for a copy")
        stream.append("bob", size=200_000)
        stream.trim(0, 16)
        stream.wait_done(erasure)
        assert traces(cluster, stream) == [] and len(copies(cluster)) == 1
        stream.check()


@pytest.mark.long
def test_a_former_log_is_kept_while_one_of_its_replicas_is_down() -> None:
    with new_cluster(*AT_ONCE, *SMALL_POOLS, is_replicated=True) as cluster:
        [node] = cluster.start().nodes
        stream = ErasedStream(NodeClient(node))
        # This creates the logs that a relocation needs, which NATS cannot do while a server is down.
        stream.append("bob")
        stream.wait_done(stream.erase("bob"))
        until(lambda: len(log_bytes(cluster, "pool")) >= 2, "a spare pool exists")
        stream.append("ada", "cleo")
        cluster["s3"].kill()
        until(lambda: "s3" in str(node.call("GET", "/readyz")[1]), "the node misses the server")
        erasure = stream.erase("ada")
        stream.wait_blocked(erasure, "Check s3.")
        stream.append("cleo")
        cluster["s3"].start()
        stream.wait_done(erasure)
        until(lambda: not traces(cluster, stream), "every server has applied the deletion")
        stream.check()


def relocated_streams(cluster: Any) -> list[ErasedStream]:
    """Returns a stream in a pool, one that has left its pool, and one that never had a pool."""
    client = NodeClient(cluster["n1"])
    streams = [ErasedStream(client, "pooled"), ErasedStream(client, "large"), ErasedStream(client, "wide", 2)]
    while not any(size > 20_000 for size in log_bytes(cluster, "shard").values()):
        streams[1].append("bob", size=20_000)
    erase_in(cluster, streams)
    return streams


def erase_in(cluster: Any, streams: list[ErasedStream]) -> None:
    for stream in streams:
        stream.append("ada", "bob")
    for stream, erasure in [(stream, stream.erase("ada")) for stream in streams]:
        stream.wait_done(erasure)
        assert traces(cluster, stream) == []
        stream.check()


def test_the_log_made_repeats_the_pools_of_a_shard_without_a_committed_copy() -> None:
    with new_cluster(*AT_ONCE, *SMALL_POOLS) as cluster:
        client = NodeClient(cluster.start()["n1"])
        erase_in(cluster, [ErasedStream(client, "first")])
        stream = ErasedStream(client)
        stream.append("bob")
        stream.wait_done(stream.erase("ada"))
        shard = stream.call("GET", "")["incarnation"]
        entry, spare = (
            nats(cluster, f"MSG.GET.{PREFIX}{log}", last_by_subj=f"millrace.demo.{subject}.{shard}")["message"]["data"]
            for log, subject in [("moved", "moved"), ("made", "made.moved")])
        assert spare == entry
        nats(cluster, f"DELETE.{PREFIX}moved")
        erase_in(cluster, [stream])


def test_the_logs_moved_and_made_are_rebuilt_from_each_other(tmp_path: pathlib.Path) -> None:
    with new_cluster(*AT_ONCE, *SMALL_POOLS) as cluster:
        [node] = cluster.start().nodes
        streams = relocated_streams(cluster)
        for lost in ("moved", "made", "moved"):
            node.kill()
            assert nats(cluster, f"DELETE.{PREFIX}{lost}")["success"]
            restart(cluster, node)
            for stream in streams:
                stream.append("cleo")
                stream.check()
        nats(cluster, f"DELETE.{PREFIX}moved")
        erase_in(cluster, streams)
        nats(cluster, f"DELETE.{PREFIX}moved")
        assert command("backup", tmp_path / "backup.tar", "--url", node.url).returncode == 0
        for stream in streams:
            send(node, "DELETE", stream.path)
        until(lambda: not copies(cluster), "the copies are deleted with their streams")
    with restored(tmp_path / "backup.tar") as cluster:
        for stream in streams:
            stream.server = NodeClient(cluster["n1"])
            stream.check()


@pytest.mark.long
def test_a_relocated_shard_does_not_start_empty_if_both_registries_are_lost() -> None:
    with new_cluster(*AT_ONCE, *SMALL_POOLS) as cluster:
        [node] = cluster.start().nodes
        streams = relocated_streams(cluster)
        before = copies(cluster)
        # The second round shows that the rejected reads have not created logs that a rebuild would accept.
        for lost in (["moved", "made"], ["made"]):
            node.kill()
            for log in lost:
                assert nats(cluster, f"DELETE.{PREFIX}{log}")["success"]
            restart(cluster, node)
            for stream in streams:
                response = stream.server.read(stream.name, 0)
                assert response.status >= 500, (stream.name, response)
            subject = f"millrace.demo.made.{streams[0].call('GET', '')['incarnation']}"
            entry = until(lambda subject=subject: nats(
                cluster, f"MSG.GET.{PREFIX}made", last_by_subj=subject).get("message"), "the registry is rebuilt")
            assert not entry.get("data"), "the entry names a pool that has only a copy of the shard"
        assert sorted(copies(cluster)) == sorted(before)
