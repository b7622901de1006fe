"""kill -9 of the server, of a connector, and an API that fails: no record is missing, hardly one is there twice."""

import os
import random
import re
import signal
from collections import Counter

import pytest

from support.connectors import ConnectorServer
from support.item_api import PAGE, ItemAPI
from support.polling import until
from support.server import LONG

KILLS = 6 if LONG else 2
RECORDS = 10_000 if LONG else 3000


@pytest.fixture
def server(tmp_path):
    server = ConnectorServer(tmp_path / "server", kinds=["source-odd"] + ["source-declarative"] * LONG)
    yield server
    server.close()


@pytest.fixture
def api():
    api = ItemAPI(10_000)
    yield api
    api.close()


def check(server, stream, count, restarts, more=0):
    """All records are there, and at most one again for each restart, and `more`."""
    ids = [record["value"]["id"] for record in server.read_all(stream)]
    assert set(ids) == set(range(count)), f"missing: {sorted(set(range(count)) - set(ids))[:20]}"
    repeated = Counter(ids) - Counter(range(count))
    print(f"{len(ids)} records of {count}, {sum(repeated.values())} repeated, {restarts} restarts")
    assert sum(repeated.values()) <= restarts + more, repeated


def stored(server, stream):
    return sum(int(shard["tail"]) for shard in server.get(f"/v1/streams/{stream}/shards").json["items"])


@pytest.mark.parametrize("shards", [1, 4])
def test_all_records_survive_kills_of_the_server(server, shards, tmp_path):
    chance = random.Random(shards)
    # However late this is told how far the source is, it has not come to its end meanwhile.
    gate, share = tmp_path / "gate", RECORDS // (KILLS + 1)
    gate.write_text(str(share))
    server.start()
    server.create("s", {"shards": shards})
    server.connect("c", "source-odd", {
        "behaviour": "count", "count": RECORDS, "every": 50, "pause": 0.01, "inclusive": True, "gate": str(gate)},
        schedule="once", streams=[{"name": "numbers", "stream": "s", "primary_key": [["id"]]}])
    for kill in range(KILLS):
        goal = share * kill + chance.randrange(share - 50)
        until(lambda goal=goal: stored(server, "s") > goal, seconds=60)
        server.kill()
        gate.write_text(str(share * (kill + 2)))
        server.start()
    gate.write_text(str(RECORDS))
    server.wait_for("c", "completed")
    check(server, "s", RECORDS, KILLS)


def test_a_killed_connector_starts_again_by_itself(server, tmp_path):
    gate = tmp_path / "gate"
    gate.write_text("0")
    server.start()
    server.odd("c", "count", count=400, every=10, inclusive=True, gate=str(gate))
    for kill in range(3):
        gate.write_text(str(100 * (kill + 1)))
        until(lambda kill=kill: stored(server, "c") > 100 * kill + 50)
        os.kill(server.wait_program("odd_connector.py"), signal.SIGKILL)
        document = server.wait_for("c", lambda document, kill=kill: document["restarts"] > kill)
        assert "signal 9" in document["last_error"]["message"], document
    gate.write_text("400")
    assert server.wait_for("c", "completed")["restarts"] == 3
    check(server, "c", 400, 3)


def test_a_checkpoint_costs_no_sync_of_its_own(server):
    """With one target shard: a batch and its state are one frame, durable by one commit."""
    batches = 100

    def commits():
        text = server.get("/metrics").body.decode()
        return int(float(re.search(r"^millrace_store_commit_duration_seconds_count\S* (\S+)$", text, re.M)[1]))

    server.start()
    server.create("c")
    before = commits()
    server.odd("c", "count", count=batches, every=1, pause=0.02)
    server.wait_for("c", "completed")
    assert server.ids("c") == list(range(batches))
    spent = commits() - before
    print(f"{spent} commits for {batches} batches")
    # Some are for the connector itself and for its log.
    assert spent < batches + 40


@pytest.mark.long
def test_an_api_is_read_whole_through_kills_and_failures(server, api):
    """The declarative source; the server is killed, then only the connector, then the API fails for a while."""
    chance = random.Random(7)
    server.start()
    config = api.config()
    made = server.connect("items", "source-declarative", config, schedule="once", streams=[
        {"name": "items", "stream": "items", "sync_mode": "incremental", "cursor_field": ["updated_at"],
         "primary_key": [["id"]]}])
    # The manifest, which is a part of the configuration, says what is secret.
    assert made["config"] == {**config, "token": "****"}
    for place in sorted(chance.sample(range(api.count * 6 // 10), KILLS)):
        api.wait_reached(place)
        server.kill()
        server.start()

    api.wait_reached(api.count * 7 // 10)
    os.kill(server.wait_program("source-declarative"), signal.SIGKILL)
    server.wait_for("items", lambda document: document["last_error"])

    api.wait_reached(api.count * 8 // 10)
    api.failing = True
    document = server.wait_for("items", "backoff", 120)
    assert document["last_error"]["message"], document
    api.failing = False
    document = server.wait_for("items", "completed", 120)
    # When the API fails between two pages, this source ends with a STATE from before the first of them.
    check(server, "items", api.count, KILLS + document["restarts"], more=PAGE)
