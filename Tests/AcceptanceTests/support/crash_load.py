"""Writers that keep appending while the server is killed, and a check of their acknowledged records."""

import http.client
import json
import threading
import time

from support.polling import until
from support.server import LONG

KILLS = 20 if LONG else 5
SHARDS = 4
ENVELOPE = "application/vnd.millrace.records+json"


class Writer(threading.Thread):
    """Appends numbered batches in order, and retries each one until it is acknowledged."""

    def __init__(self, server, number):
        super().__init__(daemon=True)
        self.server = server
        self.number = number
        self.connection = None
        self.acknowledged = []
        self.repeats = 0
        self.stopping = threading.Event()
        self.failure = None

    def run(self):
        try:
            batch = 0
            while not self.stopping.is_set():
                self.append(batch)
                batch += 1
        except BaseException as error:  # Reported by `kill_under`.
            self.failure = error

    def records(self, batch):
        """Returns the records of a batch. Each is identified by its writer, batch and index."""
        return [
            {"w": self.number, "b": batch, "i": index, "pad": "x" * 100}
            for index in range(1 + batch % 7)]

    def append(self, batch):
        path, headers, body = self.request(batch)
        while not self.stopping.is_set():
            try:
                self.connection = self.connection or self.server.connection(timeout=10)
                answer = self.server.request("POST", path, body, headers, connection=self.connection)
            except (OSError, http.client.HTTPException):
                if self.connection:
                    self.connection.close()
                self.connection = None
                time.sleep(0.005)
                continue
            if answer.status == 200:
                self.repeats += answer.json["duplicate"]
                self.acknowledged.append((batch, answer.json["ranges"]))
                return
            # Every error must be retryable.
            assert answer.status in (429, 503) and answer.json["retryable"], answer
            time.sleep(0.005)


class ShardProducer(Writer):
    def request(self, batch):
        lines = "".join(json.dumps(record) + "\n" for record in self.records(batch))
        return f"/v1/streams/s/shards/{self.number % SHARDS}/records", {
            "Content-Type": "application/x-ndjson", **self.stamp(batch)}, lines

    def stamp(self, batch):
        return {
            "Producer-Id": f"w{self.number}", "Producer-Epoch": "1", "Producer-Seq": str(batch)}


class StreamProducer(ShardProducer):
    def request(self, batch):
        return "/v1/streams/s/records", {"Content-Type": ENVELOPE, **self.stamp(batch)}, json.dumps(
            {"records": [
                {"key": f"{self.number}.{record['i']}", "value": record}
                for record in self.records(batch)]})


def identity(value):
    return value["w"], value["b"], value["i"]


def kill_under(server, writers, others, has_progressed, pauses):
    """Kills and restarts the server `KILLS` times, then stops the writers. Before each kill, waits for progress by
    every writer, and by the `others` according to `has_progressed(kills)`."""
    for kills in range(KILLS):
        get_on(writers)
        until(lambda kills=kills: has_progressed(kills) or any(other.failure for other in others), seconds=60)
        time.sleep(pauses())
        server.kill()
        server.start()
    get_on(writers)
    for writer in writers:
        writer.stopping.set()
    for writer in writers:
        writer.join(30)
        assert not writer.is_alive() and writer.failure is None, writer.failure


def get_on(writers, batches=3):
    """Waits until each writer has received `batches` more acknowledgements."""
    goals = [len(writer.acknowledged) + batches for writer in writers]
    until(lambda: all(
        writer.failure or len(writer.acknowledged) >= goal
        for writer, goal in zip(writers, goals, strict=True)), seconds=60)


def check(server, writers):
    """Checks that each acknowledged record is stored once, and returns the identities by (shard, offset)."""
    places = {}
    for shard in range(SHARDS):
        answer = server.get(
            f"/v1/streams/s/shards/{shard}/records", headers={"Accept": "application/x-ndjson"})
        assert answer.status == 200, answer
        for offset, line in enumerate(answer.body.splitlines()):
            record = json.loads(line)
            assert int(record["offset"]) == offset and record["shard"] == shard
            places[(shard, offset)] = identity(record["value"])
    assert len(set(places.values())) == len(places), "a record is duplicated"
    total = 0
    for writer in writers:
        assert len(writer.acknowledged) > 10, f"writer {writer.number} appended too few batches"
        for batch, ranges in writer.acknowledged:
            stored = [
                places[(r["shard"], offset)] for r in ranges
                for offset in range(int(r["start"]), int(r["end"]))]
            wanted = [identity(record) for record in writer.records(batch)]
            assert sorted(stored) == wanted
            for part in ranges:
                run = [
                    places[(part["shard"], offset)]
                    for offset in range(int(part["start"]), int(part["end"]))]
                assert run == sorted(run), "a batch's order is kept within a shard"
            total += len(wanted)
    assert len(places) >= total
    return places
