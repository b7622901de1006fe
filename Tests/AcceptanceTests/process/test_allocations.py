"""A ceiling on heap allocations for each operation on a hot path, held against the release binary.

An allocation costs tens of nanoseconds and a place for memory to grow; they creep in unseen. Counting them, unlike
timing, gives nearly the same number on every machine and under every load, so a change that adds one to an append
fails here. A change that takes some away lowers the ceiling in the same commit: measured, and 15 % for what differs
between runs.
"""

import json
import re
import socket
import struct
import subprocess
import threading
import time

import pytest

from support.consumers import subscribe
from support.shims import compiled

# What one operation may allocate. `pytest -s` prints what was counted.
CEILINGS = {
    "append, one at a time": 19.7,
    "append, 32 at a time": 5,
    "append over HTTP/2, 32 at a time": 12.4,
    "batch of 100 records": 25.4,
    # Read beside the event loop, which takes some more.
    "batch of 1,000 records": 38,
    "event to 200 readers, each delivery": 0.26,
    "message appended, pulled and acknowledged, by the hundred": 1.85,
    "page of 1,000 records": 90,
    "raw page of 1 MiB": 90,
}
RECORD = b'{"id":"ord-00000000","type":"order.updated","paid":true,"note":"' + b"x" * 958 + b'"}'
assert len(RECORD) == 1024


@pytest.fixture(scope="session")
def shim(tmp_path_factory):
    """The counter, compiled."""
    # -fno-builtin: else the compiler takes a malloc that nobody uses away.
    return compiled("allocations", tmp_path_factory.mktemp("shim"), "-fno-builtin")


class Counted:
    """A server whose allocations are counted, and a connection to it."""

    def __init__(self, server, counts):
        self.server, self.counts = server, counts
        self.peer = self.connect()

    def connect(self):
        peer = socket.create_connection(("127.0.0.1", self.server.port), timeout=60)
        peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return peer

    def allocations(self):
        return struct.unpack("3Q", self.counts.read_bytes()[:24])[0]

    def exchange(self, request, times=1):
        """Sends `times` requests at once and takes all answers, each of which says its length and is a 200."""
        self.peer.sendall(request * times)
        received, at = bytearray(), 0
        for _ in range(times):
            while (end := received.find(b"\r\n\r\n", at)) < 0:
                received += self.read()
            head = bytes(received[at:end]).lower()
            assert head.startswith(b"http/1.1 200"), head
            body = int(head.split(b"content-length:")[1].split(b"\r\n")[0])
            while len(received) < end + 4 + body:
                received += self.read()
            at = end + 4 + body
        assert at == len(received)
        return bytes(received)

    def read(self):
        data = self.peer.recv(1 << 20)
        assert data, "the server closed the connection"
        return data

    def per_operation(self, operate, operations, times=3):
        """The least of some rounds: checkpoints and timers may fall into one, what the operation needs into all."""
        operate()
        rounds = [self.count(operate) for _ in range(times)]
        # Timers that go on by themselves are nothing beside a round, unless a busy machine takes seconds for it.
        idle = 0
        if min(took for _, took in rounds) > 1:
            idle = min(count / took for count, took in (self.count(lambda: time.sleep(1)) for _ in range(2)))
        return min(count - idle * took for count, took in rounds) / operations

    def count(self, operate):
        """What is allocated meanwhile, and the seconds."""
        before, began = self.allocations(), time.monotonic()
        operate()
        return self.allocations() - before, time.monotonic() - began


@pytest.fixture
def counted(fresh, shim, tmp_path):
    counts = tmp_path / "counts"
    counts.write_bytes(bytes(4096))
    server = fresh(
        "--loops", "1", "--idle-timeout", "1h",
        environment={"LD_PRELOAD": str(shim), "ALLOCATIONS_FILE": str(counts)}).start()
    server.create("hot")
    counted = Counted(server, counts)
    assert counted.allocations() > 1000, "the counter does not count"
    yield counted
    counted.peer.close()


def hold(what, measured):
    print(f"\nallocations: {what}: {measured:.2f}, at most {CEILINGS[what]}")
    assert 0 < measured <= CEILINGS[what], what


def post(body, content_type="application/json"):
    return (
        f"POST /v1/streams/hot/shards/0/records HTTP/1.1\r\nHost: localhost\r\n"
        f"Content-Type: {content_type}\r\nContent-Length: {len(body)}\r\n\r\n").encode() + body


def get(path, accept):
    return f"GET {path} HTTP/1.1\r\nHost: localhost\r\nAccept: {accept}\r\n\r\n".encode()


def test_an_append(counted):
    request = post(RECORD)

    def one_by_one():
        for _ in range(400):
            counted.exchange(request)

    hold("append, one at a time", counted.per_operation(one_by_one, 400))


def test_appends_that_share_a_sync(counted):
    request = post(RECORD)

    def together():
        for _ in range(40):
            counted.exchange(request, times=32)

    hold("append, 32 at a time", counted.per_operation(together, 40 * 32))


def test_appends_over_http2(counted, tmp_path):
    body = tmp_path / "record.json"
    body.write_bytes(RECORD)

    def load():
        done = subprocess.run(
            ["h2load", "-n", "3200", "-c", "1", "-m", "32", "-d", body,
             "-H", "content-type: application/json",
             f"{counted.server.url}/v1/streams/hot/shards/0/records"],
            capture_output=True, text=True, check=True)
        assert "3200 succeeded, 0 failed" in done.stdout, done.stdout

    hold("append over HTTP/2, 32 at a time", counted.per_operation(load, 3200))


@pytest.mark.parametrize("records", [100, 1000])
def test_a_batch(counted, records):
    """No more for a thousand records than for a hundred."""
    request = post((RECORD[:254] + b'"}' + b"\n") * records, "application/x-ndjson")

    # So few that most rounds are without a checkpoint, which each 32 MiB bring.
    def batches():
        for _ in range(25):
            counted.exchange(request)

    hold(f"batch of {records:,} records", counted.per_operation(batches, 25))


def test_a_delivery(counted):
    """Each of many readers that are level with the tail gets the same bytes."""
    readers = [counted.connect() for _ in range(200)]
    for reader in readers:
        reader.sendall(get("/v1/streams/hot/records?from=tail", "text/event-stream"))
        assert reader.recv(65536).startswith(b"HTTP/1.1 200")
    request = post(RECORD[:254] + b'"}')

    def drain(reader):
        received = b""
        while received.count(b"event: record") < 20:
            data = reader.recv(1 << 20)
            assert data
            received += data

    def publish():
        threads = [threading.Thread(target=drain, args=(reader,)) for reader in readers]
        for thread in threads:
            thread.start()
        for _ in range(20):
            counted.exchange(request)
        for thread in threads:
            thread.join()

    hold("event to 200 readers, each delivery", counted.per_operation(publish, 20 * 200))
    for reader in readers:
        reader.close()


def test_a_message(counted):
    """Batches of a hundred: appended, pulled and acknowledged."""
    subscribe(counted.server, "work", "hot")
    batch = post((RECORD[:254] + b'"}' + b"\n") * 100, "application/x-ndjson")

    def call(verb, body):
        return counted.exchange(
            f"POST /v1/subscriptions/work:{verb} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
            f"Content-Length: {len(body)}\r\n\r\n{body}".encode())

    def rounds():
        for _ in range(50):
            counted.exchange(batch)
            left = 100
            while left:
                ids = re.findall(rb'"ack_id":"([^"]+)"', call("pull", '{"max_messages":100,"wait":"5s"}'))
                said = call("ack", json.dumps({"ack": [ack_id.decode() for ack_id in ids]}))
                assert said.count(b'"status":"ok"') == len(ids)
                left -= len(ids)

    hold("message appended, pulled and acknowledged, by the hundred", counted.per_operation(rounds, 50 * 100))


def fill(counted):
    for _ in range(4):
        counted.exchange(post((RECORD + b"\n") * 1000, "application/x-ndjson"))


@pytest.mark.parametrize("what, accept", [
    ("page of 1,000 records", "application/x-ndjson"),
    ("raw page of 1 MiB", "application/octet-stream;framing=newline"),
])
def test_a_page(counted, what, accept):
    fill(counted)
    path = "/v1/streams/hot/shards/0/records?from=1000&limit=1000&max_bytes=2097152"
    # Each by itself: a client that is slow to take one makes the server wait for room, at some allocations each time.
    hold(what, counted.per_operation(lambda: counted.exchange(get(path, accept)), 1, times=150))
