"""From one machine to a cluster: `millrace migrate`, killed twice on its way, and everything compared through HTTP."""

import base64
import pathlib
import random
import shutil
import signal
import subprocess
import time

import pytest

from migration import migrate, run
from nodes import Node, everything, in_order
from support.connectors import ConnectorServer
from support.consumers import take
from support.server import BINARY, LONG, TimedOut

BULK = 64 if LONG else 24
"""Requests of 1 MiB, so that there is something to kill."""
HUNDRED = [{"n": number} for number in range(100)]
ONCE = {"Producer-Id": "till", "Producer-Epoch": "1"}


def producer(sequence):
    return {**ONCE, "Producer-Seq": str(sequence)}


@pytest.fixture(scope="module")
def folder():
    from cluster import scratch

    made = pathlib.Path(scratch())
    yield made
    shutil.rmtree(made, ignore_errors=True)


@pytest.fixture(scope="module")
def machine(folder):
    """A server alone that has a bit of everything, stopped."""
    server = ConnectorServer(folder / "machine", kinds=["source-odd"])
    server.start()
    try:
        yield server
    finally:
        server.close()


def fill(server):
    """Gives what the server said, to be compared with what the cluster says."""
    server.create("orders", {"shards": 4, "labels": {"team": "till"}})
    for number in range(300):
        headers = {"Record-Key": f"k{number % 7}", "Record-Header-Trace": str(number)}
        assert server.append("orders", {"n": number}, headers).status == 200
    server.create("blobs")
    assert server.append("blobs", b"\x00\n\xff", {"Content-Type": "image/png"}, raw=True).status == 200
    server.create("empty")
    server.create("trimmed")
    once = [server.append_lines("trimmed", HUNDRED, producer(n)).json for n in range(1, 6)]
    assert server.request("POST", "/v1/streams/trimmed/shards/0:trim", {"before": "250"}).status == 200
    server.create("gone")
    last = server.append_lines("gone", [1, 2, 3], producer(1)).json
    assert server.request("POST", "/v1/streams/gone/shards/0:trim", {"before": "3"}).status == 200
    keyed = server.append("orders", {"n": "keyed"}, {"Idempotency-Key": "only-once"}).json
    server.create("bulk", {"shards": 3})
    noise = random.Random(1)
    for number in range(BULK):
        values = [base64.b64encode(noise.randbytes(48 << 10)).decode() for _ in range(16)]
        assert server.append_lines("bulk", values, shard=number % 3).status == 200

    fields = {"stream": "orders", "ordering": "none", "ack_deadline": "10m", "backoff": ["0s"]}
    assert server.request("PUT", "/v1/subscriptions/billing", fields).status == 201
    pulled = server.request("POST", "/v1/subscriptions/billing:pull", {"max_messages": 100}).json["messages"]
    done, open_ = pulled[::2], pulled[1::2]
    answer = server.request("POST", "/v1/subscriptions/billing:ack", {"ack": [one["ack_id"] for one in done]})
    assert {one["status"] for one in answer.json["results"]} == {"ok"}
    fields = {"stream": "orders", "start": "earliest", "where": "n = 2"}
    assert server.request("PUT", "/v1/subscriptions/filtered", fields).status == 201
    server.odd("numbers", "count", count=50)
    server.wait_for("numbers", "completed")
    page = server.read("orders", limit=40).json
    return {
        "once": once, "last": last, "keyed": keyed, "done": places(done), "open": places(open_),
        "cursor": page["cursor"], "rest": after(server, page["cursor"]),
        "records": {name: everything(server, name) for name in streams(server)},
        "connector": server.connector("numbers"), "logs": server.log_lines("numbers"),
        "streams": streams(server)}


def places(messages):
    return {(one["record"]["shard"], one["record"]["offset"]) for one in messages}


def after(server, cursor):
    """Everything behind a cursor, in the order of the shards."""
    found = []
    while True:
        page = server.read("orders", cursor=cursor).json
        found += page["records"]
        if page["up_to_date"]:
            return in_order(found)
        cursor = page["cursor"]


def streams(server):
    return {one["name"]: one for one in server.get("/v1/streams?page_size=100").json["items"]}


def kill_at(server, cluster, share):
    """Runs it until the servers have this share of the bulk, then kill -9. It stands still while they are asked, or it
    could be done before they have answered."""
    command, environment = migrate(server, cluster)
    running = subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
    wanted = BULK * share * (1 << 20)
    deadline = time.monotonic() + 300
    while sum(log["bytes"] for log in cluster.logs().values()) < wanted:
        running.send_signal(signal.SIGCONT)
        time.sleep(0.01)
        assert running.poll() is None, running.stderr.read()
        if time.monotonic() > deadline:
            raise TimedOut(cluster.logs())
        running.send_signal(signal.SIGSTOP)
    running.kill()
    running.wait()
    running.stderr.close()


@pytest.fixture(scope="module")
def moved(machine, folder):
    """What the machine said, and the cluster that has it all now."""
    from cluster import Cluster

    before = fill(machine)
    key = machine.directory / "key"
    cluster = Cluster(
        folder / "moved", BINARY,
        settings=["--connectors", str(machine.directory / "types"), "--connector-key", str(key)])
    try:
        cluster.start_servers()
        refused = run(machine, cluster)
        assert refused.returncode == 1 and "a server is running on" in refused.stderr, refused
        assert machine.stop() == 0
        shutil.copy(machine.directory / "data/connector.key", key)
        data = digests(machine.directory / "data")
        would = run(machine, cluster, "--dry-run")
        assert would.returncode == 0 and "has enough capacity" in would.stdout, would
        assert not any("shard" in name or "pool" in name or "meta" in name for name in cluster.logs())
        kill_at(machine, cluster, 0.25)
        made = [BINARY, "member", "keys", "generate", "--key-file", cluster.key]
        subprocess.run(made, check=True, capture_output=True)
        node = cluster["n1"].start()
        assert node.process.wait(60) == 1
        assert "is incomplete: the migration from" in node.last_words(), node.last_words()
        kill_at(machine, cluster, 0.6)
        done = run(machine, cluster)
        assert done.returncode == 0, done
        print(done.stdout)
        again = run(machine, cluster)
        assert again.returncode == 0 and "The data was already migrated" in again.stdout, again
        assert digests(machine.directory / "data") == data
        for node in cluster.nodes:
            node.start()
        cluster.wait_ready(cluster.nodes, 60)
        yield before, cluster
    finally:
        cluster.kill()


def digests(folder):
    """Every file below it, by name: size and time of change."""
    return {str(path): (path.stat().st_size, path.stat().st_mtime_ns) for path in folder.rglob("*") if path.is_file()}


@pytest.fixture
def before(moved):
    return moved[0]


@pytest.fixture
def node(moved):
    return Node(moved[1]["n2"])


def test_records_are_the_same_byte_for_byte(before, node):
    assert streams(node).keys() == before["streams"].keys()
    for name, records in before["records"].items():
        assert everything(node, name) == records, name
    assert node.read("trimmed", shard=0).json["records"][0]["offset"] == "250"
    assert node.read("trimmed", shard=0, from_="249").status == 410


def test_cursors_go_on_where_they_were(before, node):
    assert after(node, before["cursor"]) == before["rest"]


def test_a_batch_that_is_repeated_is_told(before, node):
    for number, first in enumerate(before["once"], 1):
        again = node.append_lines("trimmed", HUNDRED, producer(number))
        assert again.status == 200 and again.json == {**first, "duplicate": True}
    # Its records are gone, all of them.
    again = node.append_lines("gone", [1, 2, 3], producer(1))
    assert again.json == {**before["last"], "duplicate": True}
    assert node.append("gone", 4, producer(2)).json["ranges"][0]["start"] == "3"
    again = node.append("orders", {"n": "keyed"}, {"Idempotency-Key": "only-once"})
    assert again.json == {**before["keyed"], "duplicate": True}


def test_what_was_acknowledged_stays_so_and_what_was_in_flight_comes_again(before, node):
    wanted = {(one["shard"], one["offset"]) for one in before["records"]["orders"]} - before["done"]
    assert before["open"] <= wanted
    seen = set()
    deadline = time.monotonic() + 60
    while seen != wanted:
        if time.monotonic() > deadline:
            raise TimedOut((len(seen), len(wanted)))
        answer = node.request("POST", "/v1/subscriptions/billing:pull", {"max_messages": 100, "wait": "1s"})
        assert answer.status == 200, answer
        seen |= places(answer.json["messages"])
        assert seen <= wanted


def test_a_subscription_keeps_its_filter(node):
    assert [one["record"]["value"] for one in take(node, "filtered", 1)] == [{"n": 2}]


def test_connectors_have_their_checkpoints_and_logs(before, node):
    there = node.get("/v1/connectors/numbers").json
    assert there["config"] == before["connector"]["config"] and there["state"] == "completed"
    logs = node.get("/v1/connectors/numbers/logs?from=-1000").json["records"]
    assert [one["value"]["message"] for one in logs][:len(before["logs"])] == before["logs"]


def test_a_new_stream_gets_shards_that_nobody_had(moved, node):
    node.create("later", {"shards": 2})
    assert node.append("later", {"n": 1}).status == 200
    assert [one["value"] for one in node.read_all("later")] == [{"n": 1}]
