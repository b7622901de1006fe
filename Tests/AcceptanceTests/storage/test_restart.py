"""Restart after kill -9 takes as long as the write-ahead log, not as long as what is stored.

How long that is, is measured with MILLRACE_LONG=1 only; `MILLRACE_RESTART_GB=10` beside it is the real thing, and
takes a minute or two. Unasked, a twentieth of it is stored.
"""

import contextlib
import json
import os
import pathlib
import threading
import time

import pytest

from support.peer import metric
from support.polling import poll

GIGABYTES = float(os.environ.get("MILLRACE_RESTART_GB", "0.5"))
STREAMS = 10
RESTARTS = 5 if GIGABYTES > 5 else 2
VALUE = json.dumps({"pad": "r" * 1013}).encode() + b"\n"
BATCH = VALUE * 3800
LOG_FILE_BYTES = 50 << 20  # twice the default of body-bytes-max
HEADERS = {"Content-Type": "application/x-ndjson"}


def push(server, connection, number):
    """One batch; what was acknowledged counts, a full queue is waited for. False once the server is gone."""
    path = f"/v1/streams/s{number % STREAMS}/records"
    while True:
        try:
            answer = server.request("POST", path, BATCH, HEADERS, connection=connection)
        except OSError:
            return False
        if answer.status == 200:
            return True
        assert answer.status == 429, answer
        time.sleep(0.01)


def push_for(server, first, stop, counts):
    connection = server.connection()
    number = first
    while not stop(counts) and push(server, connection, number):
        counts.append(number % STREAMS)
        number += 2
    connection.close()


def push_all(server, stop, counts):
    threads = [
        threading.Thread(target=push_for, args=(server, first, stop, counts)) for first in (0, 1)]
    for thread in threads:
        thread.start()
    return threads


def read_bytes(server):
    """All that its process has read of files and sockets."""
    line = pathlib.Path(f"/proc/{server.process.pid}/io").read_text().splitlines()[0]
    return int(line.removeprefix("rchar:"))


def test_a_start_reads_the_log_and_not_what_is_stored(fresh):
    """Once all is in segments, of the log count the file that was written last and those that are made ready."""
    server = fresh("--loops", "1")
    server.start()
    batches = 42
    for number in range(STREAMS):
        server.create(f"s{number}", {"retention": {"age": None}})
    with contextlib.closing(server.connection()) as connection:
        for number in range(batches):
            assert push(server, connection, number)
    stored = batches * len(BATCH)
    assert poll(lambda: metric(server, 'millrace_store_checkpoint_bytes_total{lane="0"}') >= stored)
    server.kill()
    server.start()
    read = read_bytes(server)
    print(f"{stored / 1e6:.0f} MB stored, {read / 1e6:.0f} MB read")
    assert read < 3 * LOG_FILE_BYTES
    assert len(server.read("s0", limit=100).json["records"]) == 100


@pytest.mark.long
def test_ready_within_three_seconds_of_a_kill(fresh):
    server = fresh("--loops", "2")
    server.start()
    for number in range(STREAMS):
        server.create(f"s{number}", {"retention": {"age": None}})
    batches = int(GIGABYTES * 1e9 / len(BATCH))
    counts = []
    started = time.monotonic()
    for thread in push_all(server, lambda counts: len(counts) >= batches, counts):
        thread.join()
    stored = len(counts) * len(BATCH)
    print(f"\nstored {stored / 1e9:.1f} GB in {time.monotonic() - started:.0f} s,"
          f" {server.resident_bytes / 1e6:.0f} MB of memory")
    for _ in range(RESTARTS):
        # Killed while appends arrive, so that the log is as full as it gets.
        threads = push_all(server, lambda counts: False, counts)
        time.sleep(2)
        server.kill()
        for thread in threads:
            thread.join()
        started = time.monotonic()
        server.start()
        seconds = time.monotonic() - started
        print(f"ready after {seconds:.2f} s, {server.resident_bytes / 1e6:.0f} MB of memory")
        assert seconds < 3
        for number in range(STREAMS):
            shard = server.get(f"/v1/streams/s{number}/shards").json["items"][0]
            # Two requests may have been stored whose answers nobody heard.
            acknowledged = counts.count(number) * 3800
            assert acknowledged <= int(shard["tail"]) <= acknowledged + 2 * 3800 * RESTARTS
