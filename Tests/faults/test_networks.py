"""Links that are cut while all processes run: between nodes, to NATS, within NATS; both ways and one way."""

import json
import time

import pytest

from load import LONG, PATIENCE, SEED, Load, dedicated_and_pooled

CUT = 15
"""Seconds that a link stays cut, if nothing is awaited."""
NODES, SERVERS = ["n1", "n2", "n3"], ["s1", "s2", "s3"]


@pytest.fixture
def cut(wires):
    if wires is None:
        pytest.skip("creating a network namespace is not permitted")
    return wires.cut


def hold(load, wires, name, *cuts):
    """Makes the cuts, each (some, others, one_way), for a while."""
    with load.trouble(f"{name} for {CUT} s"):
        for some, others, one_way in cuts:
            wires.cut(some, others, one_way)
        time.sleep(CUT)
        wires.heal()


@dedicated_and_pooled
def test_a_node_that_no_other_node_reaches(cluster, cut, wires, shards):
    """It still reaches NATS, and clients still reach it."""
    with Load(cluster, f"node-alone-{shards}", SEED, shards=shards) as load:
        owner = load.owner()
        others = [node for node in cluster.nodes if node is not owner]
        names = {node.name for node in others}

        def is_replaced():
            answers = [node.call("GET", f"/v1/streams/{load.stream}/shards") for node in others]
            return all(status == 200 and {shard.get("owner") for shard in json.loads(body)["items"]} <= names
                       for status, body in answers)

        with load.trouble("an owner cut off from the other nodes"):
            wires.cut([owner.name], names)
            load.wait(is_replaced, PATIENCE, "the others own its shards")
            load.wait_written("they take writes for all shards, and it does not")
            if LONG:
                time.sleep(CUT)
            wires.heal()


@pytest.mark.long
def test_a_node_that_does_not_reach_nats(cluster, cut, wires):
    with Load(cluster, "node-without-store", SEED) as load:
        owner = load.owner().name
        hold(load, wires, "an owner cut off from NATS", ([owner], SERVERS, False))


@pytest.mark.long
@pytest.mark.parametrize("hears", [True, False], ids=["hears", "is-heard"])
def test_a_node_and_nats_that_hear_each_other_one_way(cluster, cut, wires, hears):
    """It hears NATS, which does not hear it; or the other way round: what it appends arrives, no answer does."""
    with Load(cluster, f"one-way-{hears}", SEED) as load:
        owner = load.owner().name
        one_way = (SERVERS, [owner], True) if hears else ([owner], SERVERS, True)
        hold(load, wires, f"an owner that {'only hears' if hears else 'does not hear'} NATS", one_way)


@pytest.mark.long
def test_all_nodes_cut_from_each_other(cluster, cut, wires):
    with Load(cluster, "nodes-apart", SEED) as load:
        hold(load, wires, "all nodes cut from each other", (["n1"], ["n2", "n3"], False), (["n2"], ["n3"], False))


@pytest.mark.long
@dedicated_and_pooled
def test_a_leader_of_a_log_that_no_other_server_reaches(cluster, cut, wires, shards):
    """With a node that reaches only that one: whatever it appends there must not count."""
    with Load(cluster, f"leader-alone-{shards}", SEED, shards=shards) as load:
        leader, owner = load.leader().name, load.owner().name
        others = set(SERVERS) - {leader}
        hold(load, wires, "a log's leader and the shard's owner cut off from the other servers",
             ([leader, owner], others, False))
