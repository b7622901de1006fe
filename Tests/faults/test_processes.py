"""Processes that are killed, stand still, and come back, while clients write and read through all nodes."""

import http.client
import itertools
import json
import os
import random
import socket
import time

import pytest

from history import Append, record_in, value
from load import LONG, SEED, Load, dedicated_and_pooled

PAUSE = 10
"""Seconds that a process stands still: long enough for all others to give it up."""
SECONDS = int(os.environ.get("FAULTS_SECONDS", "60")) if LONG else 0
"""After so long no other plan begins."""


@pytest.mark.long
def test_a_healthy_cluster(cluster):
    with Load(cluster, "healthy", SEED) as load, load.trouble("nothing"):
        time.sleep(5)


def test_kill_9_of_an_owner(cluster):
    with Load(cluster, "killed-owner", SEED) as load:
        owner = load.owner()
        with load.trouble("kill -9 of an owner"):
            owner.kill()
            load.wait_written("others own its shards")
            load.restart(owner)


@pytest.mark.long
@dedicated_and_pooled
def test_an_owner_that_stands_still_with_appends_waiting(cluster, shards):
    with Load(cluster, f"paused-owner-{shards}", SEED, shards=shards) as load:
        owner = load.owner()
        with load.trouble(f"an owner that stands still for {PAUSE} s, with 500 appends waiting"):
            owner.pause()
            crowd = Crowd(load, [node for node in cluster.nodes if node is not owner], 500)
            time.sleep(PAUSE)
            owner.wake()
        crowd.take()


def test_kill_9_of_the_leader_of_a_log(cluster):
    with Load(cluster, "killed-leader", SEED, shards=1) as load:
        leader = load.leader()
        with load.trouble("kill -9 of a log's leader in NATS"):
            leader.kill()
            load.wait_written("another one leads")
            load.restart(leader)


@pytest.mark.long
@dedicated_and_pooled
def test_a_leader_of_a_log_that_stands_still(cluster, shards):
    with Load(cluster, f"paused-leader-{shards}", SEED, shards=shards) as load:
        leader = load.leader()
        with load.trouble(f"a log's leader in NATS that stands still for {PAUSE} s"):
            leader.pause()
            time.sleep(PAUSE)
            leader.wake()


@pytest.mark.long
def test_kill_9_of_a_follower_of_a_log(cluster):
    with Load(cluster, "killed-follower", SEED) as load:
        leader = load.leader()
        follower = next(server for server in cluster.servers if server is not leader)
        with load.trouble("kill -9 of a follower of a log in NATS"):
            follower.kill()
            time.sleep(5)
            load.restart(follower)


@pytest.mark.long
def test_two_of_three_servers_down(cluster):
    with Load(cluster, "minority", SEED) as load:
        with load.trouble("two of three servers of NATS down for 12 s", back_within=30):
            for server in cluster.servers[:2]:
                server.kill()
            time.sleep(12)
            load.restart(*cluster.servers[:2])


@pytest.mark.parametrize("kind", ["nodes", pytest.param("servers", marks=pytest.mark.long)])
def test_kill_9_of_all_three(cluster, kind):
    three = getattr(cluster, kind)
    with Load(cluster, f"killed-{kind}", SEED) as load:
        with load.trouble(f"kill -9 of all three {kind}", back_within=30):
            for one in three:
                one.kill()
            load.restart(*three)


@pytest.mark.long
@dedicated_and_pooled
def test_kill_9_of_everything(cluster, shards):
    with Load(cluster, f"killed-everything-{shards}", SEED, shards=shards) as load:
        with load.trouble("kill -9 of all six", back_within=45):
            for one in [*cluster.nodes, *cluster.servers]:
                one.kill()
            load.restart(*cluster.servers, *cluster.nodes)


@pytest.mark.long
@dedicated_and_pooled
def test_a_rolling_restart_fails_no_request(cluster, shards):
    with Load(cluster, f"rolling-{shards}", SEED, shards=shards) as load, load.balanced():
        for node in cluster.nodes:
            with load.trouble(f"a planned restart of {node.name}"):
                assert node.stop(60) == 0, node.last_words()
                load.restart(node)
        failed = [append for append in load.history.appends if append.outcome != "ok"]
        assert not failed, failed[:5]
        assert not any(writer.repeats for writer in load.writers)


def test_plans_of_faults_by_their_seeds(cluster):
    """A seed has what happens to whom, and what clients ask; then comes the next seed."""
    began = time.monotonic()
    for seed in itertools.count(SEED):
        chance = random.Random(f"{seed}/plan")
        with Load(cluster, f"plan-{seed}", seed, shards=chance.choice((1, 4))) as load:
            owner = load.owner()
            with load.trouble(f"{owner.name} stood still until others had its shards"):
                owner.pause()
                load.wait_written("others own its shards")
                owner.wake()
            for _ in range(chance.randint(2, 5) if LONG else 0):
                befall(load, chance)
        if time.monotonic() - began >= SECONDS:
            break


def befall(load, chance):
    """Some processes are in trouble for a while; often others get into it meanwhile, and may get out of it later."""
    groups = chance.sample((load.cluster.nodes, load.cluster.servers), chance.randint(1, 2))
    deeds = [(chance.sample(group, chance.choice((1, 1, 2, 3))), chance.choice(("pause", "pause", "kill", "stop")))
             for group in groups]
    name = ", then ".join(f"{deed} {' '.join(one.name for one in some)}" for some, deed in deeds)
    with load.trouble(name, back_within=60):
        for some, deed in deeds:
            for one in some:
                getattr(one, deed)()
            time.sleep(chance.uniform(0.2, 10))
        # A node does not start without a store.
        deeds.sort(key=lambda one: 0 if one[1] == "pause" else 1 if one[0][0] in load.cluster.servers else 2)
        for some, deed in deeds:
            if deed == "pause":
                for one in some:
                    one.wake()
            else:
                load.restart(*some)
            time.sleep(chance.uniform(0, 5))


class Crowd:
    """Many appends at the same time, each by a connection of its own; the answers are taken later."""

    def __init__(self, load, nodes, count):
        self.load, self.sent = load, []
        for number in range(count):
            node = nodes[number % len(nodes)]
            row = value("crowd", number, f"crowd.{number}")  # A key each, for nothing orders requests of the same time.
            body = json.dumps(row).encode()
            peer = socket.create_connection((node.place.host, node.port), timeout=60)
            began = time.monotonic()
            peer.sendall((
                f"POST /v1/streams/{load.stream}/records?key_pointer=/k HTTP/1.1\r\nHost: {node.place.host}\r\n"
                f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n").encode() + body)
            self.sent.append((record_in(row), node, peer, began))

    def take(self):
        from clients import answered

        for record, node, peer, began in self.sent:
            try:
                response = http.client.HTTPResponse(peer)
                response.begin()
                outcome = answered(response.status, json.loads(response.read()))
            except (OSError, http.client.HTTPException) as error:
                outcome = "maybe", (), repr(error)
            peer.close()
            self.load.history.add(Append((record,), began, time.monotonic(), *outcome[:2], node.name, outcome[2]))
