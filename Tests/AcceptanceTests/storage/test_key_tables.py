"""Large tables of idempotency keys match a model across restarts and expiry."""

import contextlib
import pathlib
import random
import sqlite3
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.data_files import data
from support.peer import Peer
from support.server import drawn_seed
from support.shims import compiled


def query(server, statement):
    rows = []
    for path in pathlib.Path(data(server)).glob("lanes/*/checkpoint.db"):
        with contextlib.closing(sqlite3.connect(path)) as database, database:
            rows += database.execute(statement).fetchall()
    return rows


def deliver(server, hook, numbers):
    """Sends one event for each number, and returns how many were duplicates."""
    responses = [server.request("POST", hook, [{"id": number} for number in numbers[start:start + 500]])
                 for start in range(0, len(numbers), 500)]
    assert all(response.status == 200 for response in responses), responses
    return sum(response.json["repeated"] for response in responses)


def fill_blocks(server):
    """Sends the delivery IDs 0 to 2499, which fill blocks of keys, and returns the inbox's path."""
    server.create("burst")
    settings = {"stream": "burst", "scheme": "url", "split": "", "delivery_id": {"pointer": "/id"}}
    hook = server.request("PUT", "/v1/inboxes/burst", settings).json["path"]
    assert deliver(server, hook, range(2500)) == 0
    return hook


def restart(server, *arguments, kill=False):
    (server.kill if kill else server.stop)()
    server.arguments = list(arguments)
    server.start()


@pytest.mark.parametrize("shards", [1, 8])
def test_keys_match_a_model(fresh, tmp_path, shards):
    chance, clock = random.Random(drawn_seed()), tmp_path / "offset"
    clock.write_bytes(struct.pack("q", 0))
    server = fresh(environment={
        "LD_PRELOAD": str(compiled("stepped_clock", tmp_path)), "STEPPED_CLOCK_FILE": str(clock)}).start()
    server.create("s", {"shards": shards})
    keys = [str(number).rjust(chance.choice([1, 36, 64, 65, 255]), "k") for number in range(1200)]
    model, stored_values = {}, []

    def append(key, value):
        response = server.append("s", value, {"Idempotency-Key": key, "Record-Key": f"{key[-4:]}-{value}"})
        if key not in model:
            assert (response.status, response.json.get("duplicate")) == (200, False), response
            model[key] = value, response.json["ranges"]
            stored_values.append(value)
        elif model[key][0] == value:
            assert (response.json.get("duplicate"), response.json.get("ranges")) == (True, model[key][1]), response
        else:
            assert (response.status, response.json.get("code")) == (422, "idempotency_mismatch"), response

    def send_requests():
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(append, chance.sample(keys, 300), chance.choices(range(2), k=300)))

    send_requests()
    restart(server)
    hook = fill_blocks(server)
    for loops, kill in (2, False), (2, True), (3, chance.random() < 0.5):
        send_requests()
        restart(server, "--loops", str(loops), kill=kill)
    send_requests()
    with open(clock, "r+b", buffering=0) as file:
        file.write(struct.pack("q", 700))
        send_requests()
        file.seek(0)
        file.write(struct.pack("q", 86_400 + 1400))
    model.clear()
    send_requests()
    restart(server)
    send_requests()
    assert deliver(server, hook, range(2500)) == 2500
    assert sorted(record["value"] for record in server.read_all("s")) == sorted(stored_values)


def test_a_corrupt_block_fails_appends_instead_of_admitting_duplicates(fresh):
    server = fresh().start()
    assert deliver(server, fill_blocks(server), range(-500, 0)) == 0
    server.stop()
    query(server, "UPDATE key_blocks SET entries = substr(entries, 2)")
    response = server.start().append("burst", 1, {"Idempotency-Key": "k"})
    assert response.status >= 500 and "corrupt" in response.json["detail"], response


def test_a_shard_with_many_keys_accepts_appends_without_a_key_before_it_has_read_them(fresh):
    server = fresh().start()
    hook = fill_blocks(server)
    assert deliver(server, hook, range(-7000, 0)) == 0
    restart(server)
    assert deliver(server, hook, range(-7100, -6900)) == 100
    restart(server, kill=True)
    assert deliver(server, hook, [0, -1, -7100, -7101]) == 3
    server.stop()
    # The corrupt block shows which requests depend on the last page of keys.
    last = "SELECT max(start) FROM key_blocks"
    query(server, f"UPDATE key_blocks SET entries = substr(entries, 2) WHERE start = ({last})")
    assert server.start().append("burst", 1).status == 200
    for _ in range(2):
        response = server.append("burst", 1, {"Idempotency-Key": "k"})
        assert response.status >= 500 and "corrupt" in response.json["detail"], response


def test_a_pipelined_append_does_not_overtake_one_that_waits_for_the_keys(fresh):
    server = fresh().start()
    fill_blocks(server)
    restart(server)
    head = b"POST /v1/streams/burst/records HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n"
    with Peer(server.port) as peer:
        peer.send(head + b"Idempotency-Key: k\r\n\r\n1" + head + b"\r\n2")
        first, second = (int(peer.answer().json["ranges"][0]["start"]) for _ in range(2))
    assert second == first + 1


def test_keys_of_an_earlier_release_are_recognized_beside_blocks(stored):
    store = stored("2cacb39-whole")
    server = store.server().start()
    store.check_repeats(server)
    fill_blocks(server)
    for duplicate in False, True:
        for number in range(20):
            assert server.append("plain", 1, {"Idempotency-Key": f"new-{number}"}).json["duplicate"] is duplicate
        restart(server)
    store.check_repeats(server)
