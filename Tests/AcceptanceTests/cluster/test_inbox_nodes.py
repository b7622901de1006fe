"""Every node of a cluster accepts an inbox's webhooks, and delivery IDs survive a failover."""

import base64
import json
import random

from asking import get, until
from nodes import Node
from support.inboxes import github_headers
from support.server import PATIENCE


def test_any_node_accepts_and_deduplicates(cluster):
    nodes, path = cluster.nodes, "/v1/inboxes/github"
    assert nodes[0].call("PUT", path, {"stream": "s0", "scheme": "github", "secret": "old"})[0] == 201
    assert nodes[1].call("POST", f"{path}/secrets:rotate", {"secret": "new", "expire_after": "0s"})[0] == 200

    def post(node, delivery, secret="new"):
        status, body = node.call("POST", "/hooks/github", "{}", github_headers(secret, "{}", str(delivery)))
        return json.loads(body)["duplicate"] if status == 200 else status

    for index, node in enumerate(nodes):
        assert [post(node, delivery) for delivery in range(12)] == [index > 0] * 12
        assert post(node, 0, "old") == 401
    report = get(nodes[2], f"{path}/rejections")
    assert (report["accepted"], report["duplicates"], len(report["items"])) == (12, 24, 3)
    # A stopped node leaves snapshots, and a killed one only its log.
    for end, node in (nodes[0].stop, nodes[0]), (nodes[1].kill, nodes[1]):
        end()
        for delivery in range(12):
            until(lambda delivery=delivery: post(nodes[2], delivery) is True, "the retry is a duplicate")
        cluster.wait_ready([node.start()], 60)
    assert len(get(nodes[2], "/v1/streams/s0/records")["records"]) == 12


def test_overlapping_arrays_on_different_nodes_store_each_event_once_and_in_order(cluster):
    nodes = cluster.nodes
    assert nodes[0].call("PUT", "/v1/streams/batches", {"shards": 4})[0] == 201
    settings = {"stream": "batches", "scheme": "url", "split": "", "key_pointer": "/key",
                "delivery_id": {"pointer": "/id"}}
    url = json.loads(nodes[0].call("PUT", "/v1/inboxes/batches", settings)[1])["path"]

    def repeated(node, count):
        events = [{"id": number, "key": number % 9} for number in range(count)]
        return json.loads(node.call("POST", url, json.dumps(events))[1]).get("repeated")

    assert [repeated(node, 30 * (index + 1)) for index, node in enumerate(nodes)] == [0, 30, 60]
    nodes[0].kill()
    until(lambda: repeated(nodes[1], 99) == 99, "all events are stored")
    cluster.wait_ready([nodes[0].start()], 60)
    records = sorted(get(nodes[1], "/v1/streams/batches/records")["records"], key=lambda record: record["key"])
    assert [record["value"]["id"] for record in records] == sorted(range(99), key=lambda number: number % 9)


def test_an_event_above_max_payload_is_stored_once_in_parts(cluster):
    nodes = cluster.nodes
    assert nodes[0].call("PUT", "/v1/streams/large", {"shards": 3})[0] == 201
    assert nodes[0].call("PUT", "/v1/inboxes/large", {"stream": "large", "scheme": "github", "secret": "s"})[0] == 201
    body = json.dumps({"text": random.Random(1).randbytes(12 << 20).hex()})
    for index, node in enumerate(nodes):
        status, response = node.call("POST", "/hooks/large", body, github_headers("s", body, "once"), timeout=PATIENCE)
        assert (status, json.loads(response).get("duplicate")) == (200, index > 0), response
    records = Node(nodes[1]).read_all("large")
    assert [record["headers"]["part"] for record in records] == ["1/4", "2/4", "3/4", "4/4"]
    assert len({(record["shard"], record["headers"]["delivery-id"]) for record in records}) == 1
    assert {record["content_type"] for record in records} == {"application/octet-stream"}
    assert b"".join(base64.b64decode(record["value_base64"]) for record in records) == body.encode()


def test_a_backlog_without_delivery_ids_keeps_its_order_on_any_node(cluster):
    assert cluster.nodes[0].call("PUT", "/v1/streams/drain", {"shards": 3})[0] == 201
    settings = {"stream": "drain", "scheme": "url", "split": "", "key_pointer": "/key"}
    url = json.loads(cluster.nodes[0].call("PUT", "/v1/inboxes/drain", settings)[1])["path"]
    for index, node in enumerate(cluster.nodes):
        events = [{"n": 40 * index + number, "key": number % 5, "text": "x" * 60_000} for number in range(40)]
        assert json.loads(node.call("POST", url, "\n".join(map(json.dumps, events)))[1])["appended"] == 40
    statement = {"sql": "SELECT n FROM drain ORDER BY _key, _offset"}
    rows = json.loads(cluster.nodes[1].call("POST", "/v1/sql", statement)[1])["rows"]
    assert [number for [number] in rows] == sorted(range(120), key=lambda number: number % 5)
