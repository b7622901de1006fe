"""Three nodes over three servers of NATS: who is there, who serves what, and that all of them say the same."""

import json
import subprocess
import time

import pytest

from asking import get, is_whole, millrace, nodes, until
from support.server import BINARY, LONG, TimedOut


def test_what_one_node_was_told_every_other_shows_at_once(cluster):
    def names(node):
        return [item["name"] for item in get(node, "/v1/streams?prefix=told")["items"]]

    for number in range(12):
        (told, *others), path = (cluster.nodes[number % 3:] + cluster.nodes[:number % 3]), f"/v1/streams/told{number}"
        assert told.call("PUT", path, {})[0] == 201
        assert [names(node) for node in others] == [[f"told{number}"]] * 2
        assert told.call("PATCH", path, {"labels": {"seen": "yes"}})[0] == 200
        assert [get(node, path)["labels"] for node in others] == [{"seen": "yes"}] * 2
        assert told.call("DELETE", path)[0] == 204
        assert [node.call("GET", path)[0] for node in others] == [404] * 2
        assert [names(node) for node in others] == [[]] * 2


def test_a_stream_made_again_is_the_new_one_on_every_node(cluster):
    path = "/v1/streams/again"
    for number in range(200 if LONG else 40):
        first, second, third = cluster.nodes[number % 3:] + cluster.nodes[:number % 3]
        assert first.call("PUT", path)[0] == 201
        status, body = second.call("POST", f"{path}/records", {"n": number})
        assert status == 200 and json.loads(body)["ranges"][0]["start"] == "0", body
        assert [record["value"] for record in get(third, f"{path}/records")["records"]] == [{"n": number}]
        assert second.call("DELETE", path)[0] == 204


def test_all_nodes_tell_the_same(cluster):
    seen = [get(node, "/v1/cluster") for node in cluster.nodes]
    assert len({one["view"]["id"] for one in seen}) == 1
    assert [one["node"] for one in seen] == ["n1", "n2", "n3"]
    shares = [{name: one["shards"] for name, one in nodes(node).items()} for node in cluster.nodes]
    assert shares[0] == shares[1] == shares[2]
    assert sum(shares[0].values()) == seen[0]["shards"] >= 16 and min(shares[0].values()) > 0
    owners = {shard["owner"] for shard in cluster.shards("s0")}
    assert owners <= {"n1", "n2", "n3"}
    status = millrace(cluster["n2"], "status")
    assert status.returncode == 0 and "No problems found." in status.stdout, status
    assert "One more node can fail; the remaining nodes will take over." in status.stdout
    # How many servers there are is asked beside all else.
    until(lambda: get(cluster["n2"], "/v1/cluster")["log_servers"] == {"total": 3, "copies": 3, "absent": []}, "NATS")
    losses = json.loads(millrace(cluster["n2"], "status", "--json").stdout)["next_loss"]
    assert [(loss["of"], loss["spare"]) for loss in losses] == [("node", 1), ("nats_server", 1)]
    assert losses[1]["text"].startswith("One more NATS server can fail without stopping appends.")


def test_every_node_knows_at_once_what_each_shard_got(cluster):
    assert cluster["n1"].call("PUT", "/v1/streams/wide", {"shards": 12})[0] == 201

    def tails(node):
        return [int(shard["tail"]) for shard in get(node, "/v1/streams/wide/shards")["items"]]

    # None of them is open yet, then some are, then all.
    until(lambda: all(tails(node) == [0] * 12 for node in cluster.nodes), "all are known")
    for number in range(24):
        status, body = cluster.nodes[number % 3].call(
            "POST", f"/v1/streams/wide/shards/{number % 12}/records", {"n": number})
        assert status == 200, body
        expected = [number // 12 + (shard <= number % 12) for shard in range(12)]
        assert [tails(node) for node in cluster.nodes] == [expected] * 3


def test_every_read_shows_what_was_acknowledged_before_it_whoever_stood_still(cluster):
    """An owner that wakes up does not know at first that another one has taken its place."""
    assert cluster["n1"].call("PUT", "/v1/streams/awake")[0] == 201
    path = "/v1/streams/awake/shards/0/records"

    def append_and_look(number):
        for _ in range(20):
            status, body = cluster.nodes[number % 3].call("POST", path, {"n": number})
            if status == 200:
                break
            assert status == 503, body
        start = json.loads(body)["ranges"][0]["start"]
        for node in cluster.nodes:
            status, body = node.call("GET", f"{path}?from={start}")
            assert status == 200 and json.loads(body)["records"][0]["value"] == {"n": number}, (node.name, body)

    number = 0
    for _ in range(10 if LONG else 2):
        append_and_look(number := number + 1)
        owner = cluster.owner("awake")
        other = next(node for node in cluster.nodes if node is not owner)
        owner.pause()
        try:
            until(lambda: other.call("POST", path, {"n": -1}, {"Prefer": "wait=10"})[0] == 200, "another one has it")
        finally:
            owner.wake()
        end = time.monotonic() + 1
        while time.monotonic() < end:
            append_and_look(number := number + 1)
        until(lambda: is_whole(cluster), "all are back")


def test_a_client_that_says_how_long_it_waits_has_an_answer_by_then(cluster):
    """Though the node that serves what it asks for stands still."""
    for _ in range(5):
        owner = cluster.owner("s3")
        other = next(node for node in cluster.nodes if node is not owner)
        owner.pause()
        try:
            started = time.monotonic()
            status, body = other.call("POST", "/v1/streams/s3/shards/0/records", {"n": 1}, {"Prefer": "wait=1"})
            took = time.monotonic() - started
        finally:
            owner.wake()
        if status != 200:
            break
        # The shard was on its way back to a node that had stood still before.
        until(lambda: is_whole(cluster), "all are back")
    problem = json.loads(body)
    assert status in (503, 504) and problem["retryable"] and problem["applied"] in ("no", "maybe"), problem
    assert 0.5 < took < 20, took
    until(lambda: is_whole(cluster), "it is back")


def test_a_pull_through_any_node_ends_empty_before_the_deadline_of_its_client(cluster):
    assert cluster["n1"].call("PUT", "/v1/streams/quiet")[0] == 201
    assert cluster["n1"].call("PUT", "/v1/subscriptions/hasty", {"stream": "quiet"})[0] == 201
    path = "/v1/subscriptions/hasty:pull"
    for node in cluster.nodes:
        # This loads the subscription and connects to its owner, which would otherwise count towards the deadline.
        until(lambda: node.call("POST", path, {})[0] == 200, "the subscription is served")
        started = time.monotonic()
        status, body = node.call("POST", path, {"wait": "30s"}, {"Prefer": "wait=1"})
        assert 0.5 < time.monotonic() - started < 20, "not when the pull itself would end"
        answer = json.loads(body)
        if status == 504 and answer["code"] == "deadline_exceeded":
            raise TimedOut(f"the owner's response did not reach the client of {node.name} in the last 100 ms")
        assert status == 200 and answer["messages"] == [], body


@pytest.mark.long
def test_a_node_with_much_more_to_do_than_the_others_gives_some_of_it_away(cluster):
    assert cluster["n1"].call("PUT", "/v1/streams/busy", {"shards": 9, "retention": {"bytes": "9000000"}})[0] == 201
    homes = [shard["owner"] for shard in cluster.shards("busy")]
    busy = [shard for shard, owner in enumerate(homes) if owner == "n2"]
    assert len(busy) == 3
    body, kind = bytes(256 << 10), {"Content-Type": "application/octet-stream"}
    ends = time.monotonic() + 90
    while [shard["owner"] for shard in cluster.shards("busy")] == homes:
        if time.monotonic() > ends:
            raise TimedOut("no shard moved")
        for shard in busy:
            status, answer = cluster["n1"].call("POST", f"/v1/streams/busy/shards/{shard}/records", body, kind)
            assert status == 200, answer
        time.sleep(0.15)
    moved = [shard for shard in cluster.shards("busy") if shard["owner"] != homes[shard["shard"]]]
    assert len(moved) == 1 and moved[0]["shard"] in busy
    for node in cluster.nodes:
        until(lambda node=node: "moved a shard" in node.log.read_text(), f"{node.name} heard of it")
    assert cluster["n3"].call("DELETE", "/v1/streams/busy")[0] == 204


def test_the_key_is_changed_without_a_gap(cluster, tmp_path):
    def keys(*arguments):
        done = subprocess.run(
            [str(BINARY), "member", "keys", *arguments], capture_output=True, text=True, timeout=30)
        assert done.returncode == 0, done
        return done.stdout.split()[0]

    new = keys("generate", "--key-file", str(tmp_path / "new"))
    # All three read one file here.
    keys("install", "--key-file", str(cluster.key), "--from", str(tmp_path / "new"))
    until(lambda: all("reloaded the keys" in node.last_words(1000) for node in cluster.nodes), "all have it")
    keys("use", new, "--key-file", str(cluster.key))
    deadline = time.monotonic() + 5
    while time.monotonic() < deadline:
        time.sleep(0.2)
        assert is_whole(cluster)
        assert cluster["n2"].call("POST", "/v1/streams/s3/records", {"n": 1})[0] == 200
