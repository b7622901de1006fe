"""`serve --rehearse` changes nothing in the bucket, and pauses webhooks and connectors until they are resumed."""

import contextlib

from support.bucket_restore import TIERED, cold_keys, erase, flags, values, wait_until_cold
from support.cold_store import copy_of, start_failure
from support.connectors import ConnectorServer
from support.consumers import subscribe, take
from support.erased_stream import wait_blocked
from support.every_node import EveryNode
from support.monitoring import kinds, problems
from support.polling import until
from support.query_api import append
from support.receiver import Hook
from support.server import PATIENCE

LOOPBACK = ["--webhook-allow", "127.0.0.0/8"]


def check_paused_until_resumed(server, hook):
    until(lambda: server.append(hook.name, "rehearsed", {"Idempotency-Key": "1"}).status == 200)
    subscribe(server, "pulled", hook.name)
    take(server, "pulled", 1)
    assert hook.show()["state"] == "paused" and not hook.receiver.posts
    hook.post(":resume")
    hook.receiver.wait_accepted(1)


def test_a_rehearsal_only_reads_the_bucket(fresh, bucket):
    original = cold_keys(fresh, bucket)
    original.stop()
    bucket.proxy.requests.clear()
    rehearsing = [*flags(bucket, tier_delete_after="0s"), "--rehearse"]
    assert "--rehearse forbids" in start_failure(fresh(*rehearsing, "--tier-take-over"))
    fresh(*rehearsing).start().create("s", TIERED)
    # The original's directory stands for a volume snapshot, which cannot be detected as a copy.
    original.arguments = rehearsing
    for server in copy_of(original, fresh(*rehearsing)), original:
        append(server.start(), "s", ["new"])
        assert len(values(server, "s")) == 3 and not kinds(problems(server))
        assert "--rehearse" in server.get("/readyz").json["warnings"][0]
        assert server.get("/v1/whoami").json["server"]["rehearsal"]
        wait_blocked(server, erase(server, "s", "forgotten"), "--rehearse")
        assert values(server, "s") == [{"k": "kept"}, "new"]
        assert server.request("DELETE", "/v1/streams/s").status == 204
        assert server.stop() == 0
    assert {call.method for call in bucket.proxy.requests} == {"GET"}


def test_webhooks_and_connectors_wait_to_be_resumed_without_a_bucket():
    with ConnectorServer(arguments=LOOPBACK) as server, contextlib.closing(Hook(server, "hook")) as hook:
        server.odd("numbers", "count", schedule="continuous", count=5)
        server.stop()
        server.arguments.append("--rehearse")
        check_paused_until_resumed(server.start(), hook)
        assert server.connector("numbers")["state"] == "paused" and not server.programs("odd")
        assert server.act("numbers", "resume")["desired_state"] == "running"


def test_a_cluster_rehearses(bucket):
    with EveryNode(*flags(bucket), *LOOPBACK) as nodes, contextlib.closing(Hook(nodes, "hook")) as hook:
        until(lambda: nodes.request("PUT", "/v1/streams/s", TIERED).status < 300)
        append(nodes, "s", ["cold"])
        wait_until_cold(nodes, "s")
        first, *others = nodes.cluster.nodes
        for node in nodes.cluster.nodes:
            node.settings = [*node.settings, "--rehearse"]
        first.stop()
        assert first.start().process.wait(PATIENCE) == 1, "a rehearsing node does not join production"
        for node in others:
            node.stop()
        bucket.proxy.requests.clear()
        nodes.cluster.wait_ready([node.start() for node in nodes.cluster.nodes], PATIENCE)
        check_paused_until_resumed(nodes, hook)
        assert values(nodes, "s") == ["cold"]
        assert {call.method for call in bucket.proxy.requests} == {"GET"}
