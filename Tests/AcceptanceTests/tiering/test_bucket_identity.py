"""A store uses only its own bucket, and a copy of the store gets an ID of its own."""

import json
import threading

from support.buckets import Bucket, Call, Forward, Reply, s3_error
from support.cold_store import VALUES, Fresh, copy_of, identity, make_cold, problems, start_failure, store_ids, values
from support.every_node import EveryNode
from support.polling import until
from support.server import PATIENCE


def test_a_store_that_has_passed_the_check_starts_during_an_outage(fresh: Fresh, bucket: Bucket) -> None:
    server = fresh(*bucket.serve_flags()).start()
    server.kill()
    bucket.proxy.down()
    server.start().create("events", {"tier": {"local": "0s"}})
    assert server.append("events", {}).status == 200
    until(lambda: "the bucket check failed" in server.log.read_text(), "the check fails", interval=0.05)
    until(lambda: "--tier-endpoint" in problems(server), "the problem is listed", interval=0.05)
    bucket.proxy.heal()
    until(lambda: bucket.names("/shards/") and "--tier-endpoint" not in problems(server), "the server recovers",
          interval=0.05)
    assert len(store_ids(bucket)) == 1


def test_a_store_uses_another_prefix_only_after_its_objects_were_copied(fresh: Fresh, bucket: Bucket) -> None:
    server = fresh(*bucket.serve_flags()).start()
    make_cold(server)
    assert server.stop() == 0
    server.arguments = []
    assert "--tier-url is not set" in start_failure(server)
    with Bucket() as other:
        server.arguments = other.serve_flags(tier_key_file=bucket.key_file)
        assert server.start().append("events", "later").status == 200
        assert server.read("events").status == 503
        until(lambda: "is not this store's bucket" in problems(server), "the problem is listed", interval=0.05)
        [marker] = bucket.names("/marker")
        assert {(call.method, call.name) for call in other.proxy.requests} == {("GET", marker)}
        for name in [*bucket.names("/shards/"), marker]:
            other.put(name, bucket.get(name))
        until(lambda: server.read("events").status == 200, "cold reads work", interval=0.05)
        assert values(server) == [*VALUES, "later"]


def test_a_copy_gets_a_new_id_and_adopts_the_original_only_on_request(fresh: Fresh, bucket: Bucket) -> None:
    flags = bucket.serve_flags(loops=1)
    original = fresh(*flags).start()
    make_cold(original)
    first = identity(original)["id"]
    bucket.proxy.intercept = lambda call, forward: forward() if call.method == "GET" else s3_error(403, "AccessDenied")
    copy = copy_of(original, fresh(*flags)).start()
    assert values(copy) == VALUES, "read-only credentials suffice for a rehearsal"
    second = identity(copy)
    assert second["id"] != first and (second["predecessors"], second["adopted"]) == ([first], [])

    bucket.proxy.heal()
    copy.arguments = [*flags, "--tier-take-over"]
    copy.start()
    until(lambda: store_ids(bucket) == {first, second["id"]}, "the copy has its own marker", interval=0.05)
    copy.kill()
    copy.arguments = flags
    assert identity(copy.start())["adopted"] == [first]
    third = identity(copy_of(copy, fresh(*flags)).start())
    assert (third["predecessors"], third["adopted"]) == ([first, second["id"]], [])


def test_nodes_agree_on_one_id_and_all_need_the_bucket(bucket: Bucket) -> None:
    racers: set[str] = set()
    are_racing = threading.Event()

    def race(call: Call, forward: Forward) -> Reply:
        if call.method == "PUT" and call.name.endswith("/marker"):
            racers.add(call.name)
            if len(racers) == 2:
                are_racing.set()
            are_racing.wait(PATIENCE)
        return forward()

    bucket.proxy.intercept = race
    nodes = EveryNode()
    first, second, third = nodes.cluster.nodes
    first.settings = second.settings = bucket.serve_flags()
    with nodes:
        [store_id] = store_ids(bucket)
        until(lambda: "n3" in str(json.loads(first.call("GET", "/v1/cluster")[1])["view"]), "n3 has joined",
              interval=0.05)
        status, problem = first.call("PUT", "/v1/streams/events", {"tier": {"local": "0s"}}, timeout=PATIENCE)
        assert status == 409 and b"n3" in problem and b"--tier-url" in problem, problem

        third.stop()
        third.settings = first.settings
        third.start()
        nodes.cluster.wait_ready([third], PATIENCE)
        until(
            lambda: nodes.request("PUT", "/v1/streams/events", {"tier": {"local": "0s"}}).status < 300,
            "all nodes support tiering", interval=0.05)
        until(lambda: nodes.append("events", {}).status == 200, "the shard has an owner", interval=0.05)
        names = until(lambda: bucket.names("/shards/"), "the record is uploaded", interval=0.05)
        assert {name.partition("/")[0] for name in names} == {store_id}

        for node in nodes.cluster.nodes:
            node.kill()
        (first.data / "restored").touch()
        first.start()
        until(lambda: len(store_ids(bucket)) == 2, "the restored cluster has a new ID", interval=0.05)
        assert not (first.data / "restored").exists()
