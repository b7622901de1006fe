"""The random PostgreSQL workload on three nodes, while a table of a million rows is copied and changed."""

import contextlib
import random

import pytest

from asking import is_whole, until
from connectors import ConnectorServer, PostgreSQL
from every_node import EveryNode
from postgres_workload import Workload, write_types
from server import drawn_seed

ROWS = 1_000_000


class ConnectorCluster(EveryNode, ConnectorServer):
    """Three nodes with the connector methods of a single server."""

    def __init__(self, folder, seed):
        write_types(folder / "types")
        super().__init__("--connectors", str(folder / "types"), "--connector-key", str(folder / "connector.key"))
        self.victims = random.Random(seed)

    def programs(self, word):
        found = []
        for node in self.cluster.nodes:
            self.process = node.process
            found += super().programs(word)
        return found

    def wait_until_healthy(self):
        until(lambda: is_whole(self.cluster), "every node sees three members and every shard has an owner")

    def crash_node(self):
        node = self.victims.choice(self.cluster.nodes)
        node.kill()
        node.start()
        self.cluster.wait_ready([node], 120)
        self.wait_until_healthy()


@pytest.mark.long
def test_a_million_rows_arrive_through_a_cluster_despite_ddl_and_kills(tmp_path):
    seed = drawn_seed()
    with contextlib.closing(PostgreSQL()) as postgres, ConnectorCluster(tmp_path, seed) as cluster:
        cluster.wait_until_healthy()
        with contextlib.closing(Workload(cluster, cluster.crash_node, postgres, seed, bulk_rows=ROWS)) as workload:
            workload.run(rounds=10)
