"""A cluster accepts what a single server accepts, and stays repairable at the limits of NATS."""

import concurrent.futures
import contextlib
import json
import shutil
import signal
import subprocess

import pytest

from asking import is_whole, until
from support.scripted_source import record, register, state
from support.server import BINARY, Server, free_port

MIB = 1 << 20
NDJSON = {"Content-Type": "application/x-ndjson"}
CONFIGURATION = """
listen: $NATS_LISTEN
http: $NATS_MONITOR
max_payload: %s
jetstream { store_dir: $NATS_STORE, sync_interval: always, %s }
accounts {
  M { jetstream: %s, users: [{user: m, password: m}]
      imports: [{service: {account: SYS, subject: "$SYS.REQ.SERVER.PING.JSZ"}}] }
  SYS { exports: [{service: "$SYS.REQ.SERVER.PING.JSZ", response_type: stream}] }
}
system_account: SYS
"""


class Store:
    """One NATS server, and nodes that use it."""

    def __init__(self, folder):
        from cluster import Cluster

        self.configuration = folder / "nats.conf"
        self.cluster = Cluster(folder / "nats", BINARY, configuration=self.configuration)
        self.nats = self.cluster["s1"]
        self.url = f"nats://m:m@127.0.0.1:{self.nats.client_port}/limits"
        self.nodes = []

    def start(self, server="", account="enabled", max_payload="8MB"):
        self.configuration.write_text(CONFIGURATION % (max_payload, server, account))
        self.cluster.wait_ready([self.nats.start()], 60)
        return self

    def node(self, *arguments):
        gossip = f"127.0.0.1:{free_port()}"
        self.nodes.append(Server(arguments=[
            "--store", self.url, "--store-replicas", "1", "--node", "n1", "--gossip", gossip, "--join", gossip,
            *arguments]))
        return self.nodes[-1].start()

    def logs(self, kind="shard"):
        """Returns the stored bytes of each dedicated log, or of each pool."""
        accounts = self.nats.monitor("/jsz?accounts=true&streams=true")["account_details"]
        streams = [stream for account in accounts for stream in account.get("stream_detail", [])]
        return {one["name"]: one["state"]["bytes"] for one in streams if f"_{kind}_" in one["name"]}


@pytest.fixture
def store(tmp_path):
    store = Store(tmp_path)
    yield store
    for node in store.nodes:
        node.close()
    store.nats.kill()


def fill(node, stream):
    """Appends ever smaller records until even the smallest is rejected, and returns that response."""
    for size in (400_000, 20_000, 1000, 1):
        for _ in range(200):
            if (response := node.append(stream, "x" * size)).status != 200:
                break
    assert (response.status, response.json["code"], response.json["applied"]) == (507, "disk_full", "no"), response
    return response


def warnings(node):
    return " ".join(node.get("/readyz").json.get("warnings", []))


@pytest.mark.parametrize(("limits", "setting"), [
    ({"server": "max_file_store: 4MB"}, "max_file_store"), ({"account": "{max_file: 4MB}"}, "max_storage")])
def test_a_full_store_can_be_emptied(store, limits, setting):
    node = store.start(**limits).node()
    for stream in ("first", "second"):
        node.create(stream, {"shards": 1})
    assert setting in fill(node, "first").json["detail"]
    assert setting in warnings(node)
    assert b"\nmillrace_cluster_log_available_bytes " in node.get("/metrics").body
    assert node.request("POST", "/v1/streams/first:trim", {"before": "@2100-01-01T00:00:00Z"}).status == 200
    until(lambda: node.append("second", "x" * 400_000).status == 200, "the trim frees space")
    fill(node, "second")
    node.kill()
    node.start()
    assert node.read("second", limit=1).status == 200
    assert node.request("DELETE", "/v1/streams/second").status == 204
    until(lambda: node.append("first", "x" * 400_000).status == 200, "the deletion frees space")
    until(lambda: not warnings(node), "the warning ends")


def test_the_limit_on_nats_streams_is_named(store):
    node = store.start(account="{max_streams: 5}").node("--pools", "manual")
    node.create("wide", {"shards": 4})
    responses = [node.append("wide", 1, shard=shard) for shard in range(4)]
    assert "max_streams" in responses[-1].json["detail"]
    until(lambda: "max_streams" in warnings(node), "/readyz names the limit")
    node.kill()
    store.configuration.write_text(CONFIGURATION % ("8MB", "", "{max_streams: 4, max_bytes_required: true}"))
    store.nats.signal(signal.SIGHUP)
    node.start()
    until(lambda: "max_bytes_required" in warnings(node), "/readyz names the new limit")
    assert node.request("DELETE", "/v1/streams/wide").status == 204
    until(lambda: not store.logs(), "the deletion frees NATS streams")


def test_an_account_that_requires_max_bytes_is_named(store):
    with pytest.raises(RuntimeError, match="max_bytes_required"):
        store.start(account="{max_bytes_required: true}").node()


def test_a_request_whose_keys_double_its_size_is_accepted(store):
    node = store.start().node()
    node.create("keyed", {"shards": 1})
    line = json.dumps({"key": "k" * 1000}).encode() + b"\n"
    body = line * (4 * MIB // len(line))
    assert node.request("POST", "/v1/streams/keyed/records?key_pointer=/key", body, NDJSON).status == 200


def test_max_payload_decides_the_largest_atomic_request(store):
    node = store.start(max_payload="10MB").node("--body-bytes-max", "12MiB")
    assert "max_payload" in node.log_text()
    node.create("large", {"shards": 1})
    assert node.append_lines("large", ["x" * 1_000_000] * 9).status == 200
    response = node.append_lines("large", ["x" * 1_000_000] * 12, {"If-Match": '"9"'}, shard=0)
    assert (response.status, "max_payload" in response.json["detail"]) == (413, True)


def test_a_backlog_above_max_payload_is_stored_in_parts_exactly_once(store):
    node = store.start(max_payload="8MB").node()
    assert "max_payload" not in node.log_text()
    node.create("large", {"shards": 1})
    lines, key = [f"{number}" + "x" * 1_000_000 for number in range(10)], {"Idempotency-Key": "once"}
    first = node.append_lines("large", lines, key).json
    assert first == {"appended": 10, "duplicate": False, "ranges": [{"shard": 0, "start": "0", "end": "10"}]}
    assert node.append_lines("large", lines, key).json == {**first, "duplicate": True}
    assert node.append_lines("large", lines[::-1], key).json["code"] == "idempotency_mismatch"
    assert [record["value"] for record in node.read_all("large")] == lines


def test_a_source_sends_more_than_one_message_between_states(store, tmp_path):
    node = store.start().node(*register(tmp_path / "types"))
    node.create("rows", {"shards": 1})
    connector = {
        "type": "source-scripted", "config": {"lines": [[500, record({"id": "x" * 10_000})], state("y" * 100_000)]},
        "schedule": "once", "streams": [{"name": "rows", "stream": "rows", "primary_key": [["id"]]}]}
    assert node.request("PUT", "/v1/connectors/rows", connector).status == 201
    until(lambda: node.get("/v1/connectors/rows").json["state"] in ("completed", "failed"), "the run ends")
    assert node.get("/v1/streams/rows/shards").json["items"][0]["tail"] == "500"


def test_migrate_splits_batches_that_exceed_max_payload(store):
    store.start()
    body = b"".join(json.dumps({"id": number, "text": "x" * 500_000}).encode() + b"\n" for number in range(20))
    path, headers = "/v1/streams/large/records?key_pointer=/id", {**NDJSON, "Idempotency-Key": "once"}
    with Server(arguments=["--body-bytes-max", "16MiB"]) as single:
        single.create("large", {"shards": 1})
        assert single.request("POST", path, body, headers).status == 200
        single.append("large", "last")
        records = single.read_all("large")
        single.stop()
        migration = subprocess.run(
            [BINARY, "migrate", "--from", f"file:{single.directory}/data", "--to", store.url, "--store-replicas", "1"],
            capture_output=True, text=True, timeout=120)
    assert migration.returncode == 0, migration
    assert store.node().read_all("large") == records


@pytest.mark.parametrize("pools", ["auto", "manual"])
def test_retention_applies_to_shards_that_no_request_opens(store, pools):
    node = store.start().node("--pools", pools, "--pool-move-bytes", "16MiB")
    node.create("unused", {"shards": 2})
    node.create("old", {"shards": 1, "retention": {"age": "1s"}})
    for _ in range(5):
        assert node.append("old", "x" * 1_000_000).status == 200
    node.kill()
    before = store.logs()
    node.start()
    until(lambda: sum((store.logs() | store.logs("pool")).values()) < MIB, "the records expire")
    assert store.logs().keys() == before.keys()


@pytest.mark.long
@pytest.mark.parametrize("limited", ["server", "account"])
def test_three_nodes_that_write_at_once_leave_the_reserve(limited):
    from cluster import CONFIGURATION as SHIPPED
    from cluster import Cluster, scratch

    with contextlib.ExitStack() as cleanup:
        cluster = Cluster(scratch(), BINARY)
        cleanup.callback(shutil.rmtree, cluster.folder, ignore_errors=True)
        cleanup.callback(cluster.kill)
        change = {
            "server": ("max_file_store: $NATS_STORE_BYTES", "max_file_store: 32MB"),
            "account": ("jetstream: enabled", "jetstream: {max_file: 96MB}")}[limited]
        cluster.configuration = cluster.folder / "nats.conf"
        cluster.configuration.write_text(SHIPPED.read_text().replace(*change))
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        assert cluster["n1"].call("PUT", "/v1/streams/wide", {"shards": 6}, timeout=60)[0] == 201

        def append(shard, size):
            path = f"/v1/streams/wide/shards/{shard}/records"
            return cluster.nodes[shard % 3].call("POST", path, ["x" * size], timeout=60)[0]

        def fill_shard(shard):
            for size in (900_000, 50_000):
                assert any(append(shard, size) == 507 for _ in range(300))

        with concurrent.futures.ThreadPoolExecutor(6) as pool:
            list(pool.map(fill_shard, range(6)))
        assert all(24 * MIB < server.monitor("/jsz")["storage"] < 31 * MIB for server in cluster.servers)
        trim = {"before": "@2100-01-01T00:00:00Z"}
        assert cluster["n2"].call("POST", "/v1/streams/wide:trim", trim, timeout=60)[0] == 200
        until(lambda: all(append(shard, 900_000) == 200 for shard in range(6)), "the trim frees space")
        assert cluster["n3"].call("DELETE", "/v1/streams/wide", timeout=60)[0] == 204


def test_the_limit_on_shards_names_its_setting(store):
    node = store.start().node("--shards-max", "2")
    node.create("first", {"shards": 2})
    for response in (node.request("PUT", "/v1/streams/second"), node.append("second", 1, query="?create=true")):
        assert response.json["code"] == "catalog_full"
        assert "limit of 2 shards" in response.json["detail"] and "--shards-max" in response.json["detail"]
    assert node.request("DELETE", "/v1/streams/first").status == 204
    node.create("second")


def test_without_pools_short_streams_have_a_lower_limit_than_other_streams(store):
    node = store.start().node("--short-stream-shards-max", "1", "--pools", "manual")
    node.create("first", {"idle_ttl": "1h"})
    for code, response in (("catalog_full", node.request("PUT", "/v1/streams/second", {"idle_ttl": "1h"})),
                           ("quota_full", node.request("PUT", "/v1/stream/second"))):
        assert response.json["code"] == code
        assert "--short-stream-shards-max" in response.json["detail"]
    node.create("second")
