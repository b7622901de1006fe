"""Sends requests to the nodes of a cluster as if they were single servers, and stops them."""

import itertools
from typing import Any

from support.server import Server


def stop(daemons: list[Any]) -> None:
    for one in daemons:
        one.ask_to_stop()
    assert {one.wait_stopped() for one in daemons} == {0}, daemons


class Node(Server):
    """Provides the request methods of `Server` for one node of a cluster."""

    def __init__(self, node):
        self.port, self.tls = node.port, None


def in_order(records):
    return sorted(records, key=lambda one: (one["shard"], int(one["offset"])))


def everything(server, stream):
    return in_order(server.read_all(stream))


class AnyNode(Server):
    """Sends each request to the next node."""

    def __init__(self, cluster):
        self.ports, self.tls = itertools.cycle([node.port for node in cluster.nodes]), None

    @property
    def port(self):
        return next(self.ports)
