"""Multi-stream reads and last records in a cluster."""

from nodes import Node
from support.keyed_records import append, last
from support.multistream import check_random_history
from support.server import drawn_seed


def test_a_reader_resumes_on_any_node(cluster):
    check_random_history(drawn_seed(), [Node(node) for node in cluster.nodes], "multi.", is_list=False, rounds=10)


def test_every_node_finds_the_last_record(cluster):
    nodes = [Node(node) for node in cluster.nodes]
    nodes[0].create("latest")
    append(nodes[0], "latest", [("a", 1), ("a", 2), *[("b", 3)] * 100])
    assert [last(node, "latest", "a").json["value"] for node in nodes] == [2, 2, 2]
