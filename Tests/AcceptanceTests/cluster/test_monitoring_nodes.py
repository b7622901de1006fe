"""Every node reports the statistics, history and problems of the whole cluster, and says when they are partial."""

import json
import subprocess

import pytest

from asking import get, is_served, is_whole, nodes, until
from support.monitoring import conforming, kinds, total
from support.server import BINARY

RECORDS = {"s0": 4, "s1": 12, "s2": 8, "s3": 0}
SUBSCRIPTIONS = [f"reader-{number}" for number in range(6)]


def call(node, method, path, body):
    status, answer = node.call(method, path, body, timeout=60)
    assert status < 300, answer
    return json.loads(answer)


def streams(node, query="sort=records"):
    return conforming(get(node, f"/v1/streams?{query}"), "/v1/streams")


def has_all_records(node):
    found = {item["name"]: item["stats"] for item in streams(node)["items"]}
    return all(found[name]["complete"] and int(found[name]["records"]) == count for name, count in RECORDS.items())


def has_all_backlogs(node):
    stats = [item["stats"] for item in get(node, "/v1/subscriptions?stats=true&prefix=reader")["items"]]
    return [one and one["backlog"]["records"] for one in stats] == ["12"] * len(SUBSCRIPTIONS)


@pytest.fixture(scope="module")
def filled(running):
    return fill(running)


def fill(running):
    until(lambda: is_whole(running), "everything is served")
    for name in SUBSCRIPTIONS:
        call(running["n1"], "PUT", f"/v1/subscriptions/{name}", {"stream": "s1"})
    for name, count in RECORDS.items():
        for number in range(count):
            call(running["n1"], "POST", f"/v1/streams/{name}/shards/{number % 4}/records", {"n": number})
    return running


def test_every_node_reports_the_whole_cluster(filled):
    for node in filled.nodes:
        until(lambda node=node: has_all_records(node) and has_all_backlogs(node), "all statistics are known")
        for column in ("records", "bytes"):
            assert [item["name"] for item in streams(node, f"sort={column}&page_size=2")["items"]] == ["s1", "s2"]
        assert streams(node, "sort=last_record_at&page_size=1")["items"][0]["name"] == "s2"
        assert streams(node)["missing_nodes"] == []
        assert get(node, "/v1/whoami")["server"]["mode"] == "cluster"
        page = get(node, "/v1/streams/s1/records:browse?limit=20")
        assert sorted(record["value"]["n"] for record in page["records"]) == list(range(12))
        preview = call(node, "POST", "/v1/subscriptions/reader-0:seek?dry_run=true", {"to": "tail"})
        assert [item["skipped"] for item in preview["items"]] == ["3"] * 4

    owners = {
        (item["stream"], shard): node.name for node in filled.nodes
        for item in get(filled["n2"], f"/v1/cluster/nodes/{node.name}/shards")["items"] for shard in item["shards"]}
    assert len(owners) == 16 and all(owners["s1", one["shard"]] == one["owner"] for one in filled.shards("s1"))

    stored = sum(int(item["stats"]["bytes"]) for item in streams(filled["n1"])["items"])

    def is_sampled(node):
        history = conforming(get(node, "/v1/history"), "/v1/history")
        return total(history, "appended_records_per_second") == 24 and (
            history["points"][-1]["complete"], int(history["points"][-1]["stored_bytes"])) == (True, stored)

    until(lambda: all(is_sampled(node) for node in filled.nodes), "the history has all appends")
    assert round(10 * sum(streams(filled["n3"])["items"][0]["stats"]["history"])) == 12


def test_statistics_do_not_create_logs_for_empty_shards(filled):
    def dedicated_logs():
        return {name for name in filled.logs() if "_shard_" in name}

    before = dedicated_logs()
    call(filled["n1"], "PUT", "/v1/streams/untouched", {"shards": 6})
    until(lambda: get(filled["n2"], "/v1/streams/untouched?stats=true")["stats"]["complete"], "the stream is known")
    assert dedicated_logs() == before


def test_problems_of_all_nodes_are_listed_once(filled):
    call(filled["n1"], "PUT", "/v1/streams/doomed", {})
    for number in range(6):
        call(filled["n1"], "PUT", f"/v1/subscriptions/orphan-{number}", {"stream": "doomed"})
    assert filled["n1"].call("DELETE", "/v1/streams/doomed?force=true")[0] == 204
    expected = {("subscription_stream_deleted", f"orphan-{number}") for number in range(6)}
    filled["s3"].kill()
    expected.add(("nats_server_down", "s3"))

    def is_listed(node):
        listing = conforming(get(node, "/v1/problems"), "/v1/problems")
        return kinds(listing) >= expected and len(kinds(listing)) == listing["total"] and not listing["missing_nodes"]

    try:
        until(lambda: all(is_listed(node) for node in filled.nodes), "every node lists the problems")
    finally:
        filled["s3"].start()
        filled.wait_ready([filled["s3"]], 60)


def test_the_data_of_a_failed_node_is_reported_as_missing(filled):
    first, lost = filled["n1"], filled["n3"]
    until(lambda: is_whole(filled) and has_all_records(first), "all statistics are known")
    missing = [{"node": "n3", "reason": "unreachable"}]
    lost.kill()
    try:
        listing = streams(first)
        assert listing["missing_nodes"] == missing
        for item in listing["items"]:
            assert not item["stats"]["complete"] or int(item["stats"]["records"]) == RECORDS.get(item["name"], 0)
        until(lambda: nodes(first)["n3"]["status"] == "dead" and is_served(first), "the other nodes take over")
        until(lambda: has_all_records(first) and has_all_backlogs(first), "the new owners report the statistics")
        assert ("node_down", "n3") in kinds(get(first, "/v1/problems"))
        history = get(first, "/v1/history")
        assert history["missing_nodes"] == missing and not any(point["complete"] for point in history["points"][:1])
        done = subprocess.run([BINARY, "problems", "--url", first.url], capture_output=True, text=True, timeout=60)
        assert done.returncode == 5 and "node_down" in done.stdout and "n3 is unreachable" in done.stderr
    finally:
        lost.start()
        filled.wait_ready([lost], 60)
