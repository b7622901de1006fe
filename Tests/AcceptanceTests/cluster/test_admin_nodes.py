"""Every node reports full streams and rejected appends, and the cluster commands print JSON."""

import json

from asking import get, millrace, until


def test_a_full_stream_is_listed_once_until_it_is_trimmed(cluster):
    def full(node):
        items = get(node, "/v1/problems")["items"]
        return [item["resource"]["name"] for item in items if item["kind"] == "stream_full"]

    path = "/v1/streams/small"
    assert cluster["n1"].call("PUT", path, {"shards": 3, "limits": {"stored_bytes": "4KiB"}}, timeout=60)[0] == 201
    for node in cluster.nodes[:2]:
        until(lambda node=node: node.call("POST", f"{path}/records", {"a": "x" * 900})[0] == 429, "the stream is full")
    for node in cluster.nodes:
        until(lambda node=node: full(node) == ["small"], "the stream is listed")
    assert cluster["n3"].call("POST", f"{path}:trim", {"before": "tail"}, timeout=60)[0] == 200
    for node in cluster.nodes:
        until(lambda node=node: full(node) == [], "the problem has ended")


def test_the_rejected_appends_of_all_nodes_are_combined(cluster):
    def rejecting(node):
        items = get(node, "/v1/problems")["items"]
        return [item["resource"]["name"] for item in items if item["kind"] == "stream_rejecting"]

    path = "/v1/streams/late"
    # No node has enough rejections by itself.
    for node in cluster.nodes * 2:
        assert node.call("POST", f"{path}/records", {}, timeout=60)[0] == 404
    for node in cluster.nodes:
        assert rejecting(node) == ["late"]
        items = get(node, f"{path}/rejections")["items"]
        assert [(item["code"], item["count"]) for item in items] == [("stream_not_found", 2 * len(cluster.nodes))]
    assert cluster["n1"].call("PUT", path, {}, timeout=60)[0] == 201
    for node in cluster.nodes:
        until(lambda node=node: rejecting(node) == [], "the problem has ended")


def test_drain_and_resume_print_json(cluster):
    for arguments, state in ((["drain"], "draining"), (["drain", "--wait"], "drained"), (["resume"], "resumed")):
        done = millrace(cluster["n1"], *arguments, "n2", "--json")
        assert json.loads(done.stdout) == {"node": "n2", "state": state}, done
