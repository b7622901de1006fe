"""Ten thousand streams on one node are ordinary: made quickly, written to all at once, few files, little memory.

`make test-ci` has 700 of them, more than the files that may be open, and no time limits.
"""

import json
import pathlib
import time

from support.parallel import in_parallel
from support.server import LONG, TimedOut

STREAMS = 10_000 if LONG else 700
CONNECTIONS = 8

MEMORY_MAX = 400 if LONG else 100


def open_files(server):
    return len(list(pathlib.Path(f"/proc/{server.process.pid}/fd").iterdir()))


def test_very_many_streams(fresh):
    server = fresh("--loops", "2")
    server.start()
    figures = {"memory at start": server.resident_bytes >> 20}

    def make(connection, number):
        answer = server.request("PUT", f"/v1/streams/s{number}", {}, connection=connection)
        assert answer.status == 201, answer

    def append(connection, number):
        body = json.dumps({"n": number, "pad": "x" * 1000})
        answer = server.request(
            "POST", f"/v1/streams/s{number}/records", body, {"Content-Type": "application/json"},
            connection=connection)
        assert answer.status == 200, answer

    def read(connection, number):
        answer = server.request("GET", f"/v1/streams/s{number}/records", connection=connection)
        assert [record["value"]["n"] for record in answer.json["records"]] == [number] * rounds

    figures["made in s"] = in_parallel(server, make, STREAMS, CONNECTIONS)
    rounds = 3
    most_files = most_memory = 0
    for _ in range(rounds):
        figures["a record each in s"] = in_parallel(server, append, STREAMS, CONNECTIONS)
        most_files = max(most_files, open_files(server))
        most_memory = max(most_memory, server.resident_bytes >> 20)
    # A checkpoint lays a segment for each.
    deadline = time.monotonic() + 60
    while b'millrace_store_checkpoints_total{lane="1"} 0' in server.get("/metrics").body:
        if time.monotonic() > deadline:
            raise TimedOut("the condition was not met in time")
        most_files = max(most_files, open_files(server))
        time.sleep(0.02)
    in_parallel(server, read, STREAMS, CONNECTIONS)
    figures["most open files"] = max(most_files, open_files(server))
    figures["most memory in MiB"] = max(most_memory, server.resident_bytes >> 20)
    in_parallel(server, append, STREAMS, CONNECTIONS)
    server.kill()
    started = time.monotonic()
    server.start()
    figures["ready after kill -9 in s"] = time.monotonic() - started
    figures["memory after it"] = server.resident_bytes >> 20
    rounds += 1
    in_parallel(server, read, STREAMS, CONNECTIONS)
    print({name: round(value, 2) for name, value in figures.items()})
    assert figures["most open files"] < 500
    assert figures["most memory in MiB"] < MEMORY_MAX
    assert not LONG or figures["ready after kill -9 in s"] < 3
