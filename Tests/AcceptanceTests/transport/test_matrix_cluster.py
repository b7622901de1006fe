"""The transport matrix against a cluster, where requests and responses also cross the HTTP/2 sessions between nodes."""

import json
import random

import pytest

from support.every_node import EveryNode
from support.peer import Peer
from support.polling import until

from . import scenarios, writes
from .channel import CONGESTED, Endpoint
from .reads import BOUNDED_FORMATS, Read
from .scenarios import SEED_OFFSETS, read_all, temporary_stream, write_all
from .transports import TRANSPORTS, connect


@pytest.fixture(scope="module")
def nodes():
    with EveryNode() as running:
        for node in running.cluster.nodes:
            until(lambda node=node: sees_all_nodes(node))
        yield running
        assert running.alive, running.log_text()


def sees_all_nodes(node):
    status, body = node.call("GET", "/v1/cluster")
    return status == 200 and len((json.loads(body)["view"] or {"nodes": []})["nodes"]) == 3


def non_owners(nodes, owner_name):
    return [Endpoint(node.port) for node in nodes.cluster.nodes if node.name != owner_name]


@pytest.mark.parametrize("seed_offset", SEED_OFFSETS)
@pytest.mark.parametrize("transport", TRANSPORTS)
def test_responses_match_the_model(nodes, transport, seed_offset):
    """The stream's four shards and its subscription are spread over the nodes, so most requests are forwarded."""
    node = nodes.cluster.nodes[list(TRANSPORTS).index(transport) % 3]
    scenarios.run_seed(nodes, Endpoint(node.port), transport, seed_offset)


@pytest.mark.parametrize("transport", ["h2-large-windows", "pipelined-half-close"])
def test_concurrent_requests_share_the_session_to_the_owner(nodes, transport):
    rng = random.Random(transport)
    with temporary_stream(nodes) as model:
        owner = until(lambda: nodes.cluster.owner(model.name))
        writer, reader = non_owners(nodes, owner.name)
        batch = [writes.lines(model, 0, writes.json_values(rng, 300_000, 30_000)) for _ in range(32)]
        with connect(transport, writer) as client:
            write_all(client, model, batch)
        with connect(transport, reader, CONGESTED) as client:
            read_all(client, [Read(model, 0, name, end=100) for name in BOUNDED_FORMATS] + [Read(model, 0, "page")])


def test_a_rejected_upload_releases_its_body(nodes):
    """A node looks up an unknown stream in the catalog first, and the body arrives meanwhile."""
    node, body = nodes.cluster.nodes[0], b"1\n" * 10_000
    head = b"PUT /v1/streams/missing/records HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n" % len(body)
    with Peer(node.port) as peer:
        peer.send(head + body)
        peer.answer().is_problem(404, "stream_not_found")
    until(lambda: "\nmillrace_held_body_bytes 0\n" in str(node.call("GET", "/metrics")[1], "utf-8"))
