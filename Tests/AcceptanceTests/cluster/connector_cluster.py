"""A cluster that can run connectors."""

import random

from asking import is_whole, until
from support.connectors import ConnectorServer
from support.every_node import EveryNode
from support.postgres_workload import KINDS, write_types


class ConnectorCluster(EveryNode, ConnectorServer):
    """Three nodes with the connector methods of a single server."""

    def __init__(self, folder, seed, kinds=KINDS):
        write_types(folder / "types", kinds)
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

    def crash_node(self, name=None):
        node = self.cluster[name] if name else self.victims.choice(self.cluster.nodes)
        node.kill()
        node.start()
        self.cluster.wait_ready([node], 120)
        self.wait_until_healthy()
