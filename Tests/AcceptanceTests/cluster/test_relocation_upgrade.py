"""A cluster copies no shard for an erasure while one of its nodes could not find the copy."""

from __future__ import annotations

import itertools

import pytest

from asking import is_whole, until
from pooled import SMALL_POOLS, NodeClient, new_cluster, restart, send
from support.earlier_release import BEFORE, earlier_release_has, needs_earlier_release
from support.erased_stream import AT_ONCE, ErasedStream, file_contents, leave_copies_in_deleted_resources


@needs_earlier_release
def test_records_are_only_purged_until_every_node_is_upgraded() -> None:
    if not earlier_release_has("erasure"):
        pytest.skip("applies only to an earlier release that has erasure")
    with new_cluster(*AT_ONCE, *SMALL_POOLS, nodes=3) as cluster:
        node, old = cluster["n1"], cluster["n3"]
        current, old.binary = old.binary, BEFORE
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        client = NodeClient(node)
        streams = (ErasedStream(client, f"s{number}", retention={"age": None}) for number in itertools.count())
        stream = next(stream for stream in streams if cluster.owner(stream.name) is not old)
        stream.append("ada", "bob")
        first = stream.erase("ada")
        stream.wait_blocked(first, "node n3 runs an earlier version")
        until(lambda: "erasure_stuck" in str(send(node, "GET", "/v1/problems")), "the erasure is listed as a problem")
        stream.trim(0, 2)
        stream.wait_done(first)
        assert "Upgrade n3" in stream.status(first)["warning"]
        old.binary = current
        restart(cluster, old)
        until(lambda: "warning" not in stream.status(first), "the upgrade is known")
        stream.wait_done(stream.erase("ada"))
        assert stream.traces(file_contents(cluster["s1"].data)) == []


@needs_earlier_release
def test_a_cascade_is_rejected_without_a_change_until_every_node_is_upgraded() -> None:
    if not earlier_release_has("erasure"):
        pytest.skip("applies only to an earlier release that has erasure")
    with new_cluster(*AT_ONCE, *SMALL_POOLS, nodes=3) as cluster:
        old = cluster["n3"]
        current, old.binary = old.binary, BEFORE
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        people = ErasedStream(NodeClient(cluster["n1"]), shards=2)
        leave_copies_in_deleted_resources(people, "ada")
        for name in ("n1", "n3"):
            status, text = cluster[name].call("POST", f"{people.path}:erase", {"key": "ada", "cascade": True})
            assert status >= 400 and (b"n3" if name == "n1" else b"cascade") in text, text
        people.check()
        old.binary = current
        restart(cluster, old)
        until(lambda: is_whole(cluster), "all nodes serve")
        people.wait_done(people.erase("ada", cascade=True))
        assert people.traces(file_contents(cluster["s1"].data)) == []
        people.check()
