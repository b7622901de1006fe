"""Seeded operations on pooled streams agree with a model during node failures and NATS leader changes."""

import random
from typing import Any

from asking import is_whole, until
from pooled import PREFIX, SMALL_POOLS, ModelStream, log_bytes, new_cluster, restart, send
from snapshots import Line
from support.server import LONG, drawn_seed

STEPS_PER_FAULT = 30


class Workload:
    def __init__(self, cluster: Any, seed: int) -> None:
        self.cluster, self.random = cluster, random.Random(seed)
        self.streams = [ModelStream(self.node(), f"s{number}") for number in range(8)]
        self.created = len(self.streams)

    def node(self) -> Any:
        return self.random.choice([node for node in self.cluster.nodes if node.running])

    def step(self) -> None:
        stream = self.random.choice(self.streams)
        offset = self.random.randint(stream.earliest, len(stream.values))
        [action] = self.random.choices(["append", "read", "trim", "replace"], [12, 4, 2, 1])
        print(action, stream.name, offset)
        if action == "append":
            stream.append(self.node(), self.random.choice([0, 100, 5000, 40_000]))
        elif action == "read":
            stream.check(self.node(), offset)
        elif action == "trim":
            stream.trim(self.node(), offset)
        else:
            send(self.node(), "DELETE", stream.path)
            self.streams[self.streams.index(stream)] = ModelStream(self.node(), f"s{self.created}")
            self.created += 1

    def change_leaders(self) -> None:
        """Does not wait for the elections, so that the next steps run during them."""
        with Line(self.cluster.servers[0]) as line:
            for log in [f"{PREFIX}made", *log_bytes(self.cluster, "pool"), *log_bytes(self.cluster, "shard")]:
                line.notify(f"$JS.API.STREAM.LEADER.STEPDOWN.{log}")

    def kill_node(self) -> None:
        self.node().kill()

    def stop_node(self) -> None:
        assert self.node().stop(60) == 0

    def kill_nats_server(self) -> None:
        self.random.choice(self.cluster.servers).kill()


def test_pooled_streams_agree_with_the_model() -> None:
    with new_cluster(*SMALL_POOLS, "--pool-shards", "6", nodes=3, is_replicated=True) as cluster:
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        workload = Workload(cluster, drawn_seed())
        workload.streams[0].grow_until_moved(workload.node())
        faults = [workload.change_leaders, workload.kill_node]
        if LONG:
            faults = 3 * [*faults, workload.stop_node, workload.kill_nats_server]
        workload.random.shuffle(faults)
        for fault in faults:
            for step in range(2 * STEPS_PER_FAULT):
                if step == STEPS_PER_FAULT:
                    print(fault.__name__)
                    fault()
                workload.step()
            restart(cluster, *(daemon for daemon in cluster.servers + cluster.nodes if not daemon.running))
            until(lambda: is_whole(cluster), "all nodes serve")
        restart(cluster, *cluster.nodes)
        for stream in workload.streams:
            stream.check(workload.node())
