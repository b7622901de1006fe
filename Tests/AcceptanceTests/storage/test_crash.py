"""kill -9 under load, again and again: nothing acknowledged is lost, nothing is there twice, offsets have no holes.

Three kinds of writers send each batch until they hear its fate: producers on a shard's URL, producers whose batches go
to several shards, and requests with an idempotency key. Beside them readers follow all shards by server-sent events,
come back after each kill with the last id they saw, and must get every record once.
"""

import http.client
import random
import threading
import time

from support.crash_load import KILLS, SHARDS, ShardProducer, StreamProducer, Writer, check, identity, kill_under
from support.server import EventReader, Server


class KeyedClient(StreamProducer):
    def stamp(self, batch):
        return {"Idempotency-Key": f"{self.number}-{batch}"}


class Reader(threading.Thread):
    """Follows all shards; after each loss of its connection it goes on from the last id it saw."""

    def __init__(self, server, query):
        super().__init__(daemon=True)
        self.server = server
        self.query = query
        self.last_id = None
        self.next_offset = [0] * SHARDS
        self.seen = []
        self.resumed = 0
        self.goal = None
        self.failure = None

    def run(self):
        try:
            while not self.is_done:
                self.follow()
        except BaseException as error:
            self.failure = error

    @property
    def is_done(self):
        return self.goal is not None and self.next_offset == self.goal

    def follow(self):
        headers = {"Last-Event-ID": self.last_id} if self.last_id else {}
        events = None
        try:
            events = EventReader(self.server, "/v1/streams/s/records" + self.query, headers, timeout=2)
            assert events.status == 200, events.status
            self.resumed += 1
            while not self.is_done and (event := events.next()) is not None:
                name, data = event
                assert name in ("open", "record", "batch", "problem"), event
                for record in data if name == "batch" else [data] if name == "record" else []:
                    self.take(record)
                if events.last_id:
                    self.last_id = events.last_id
        except (OSError, http.client.HTTPException):
            time.sleep(0.005)
        finally:
            if events:
                events.close()

    def take(self, record):
        shard, offset = record["shard"], int(record["offset"])
        assert offset == self.next_offset[shard], f"{offset} follows {self.next_offset[shard] - 1}"
        self.next_offset[shard] = offset + 1
        self.seen.append((shard, offset, identity(record["value"])))


def test_nothing_acknowledged_is_lost(tmp_path):
    chance = random.Random(20)
    server = Server(tmp_path, arguments=("--loops", "2"))
    threads = []
    try:
        server.start()
        server.create("s", {"shards": SHARDS})
        kinds = [ShardProducer] * 4 + [StreamProducer] * 2 + [KeyedClient] * 2
        writers = [kind(server, number) for number, kind in enumerate(kinds)]
        readers = [Reader(server, "?from=earliest"), Reader(server, "?from=earliest&batch=true")]
        threads = writers + readers
        for thread in threads:
            thread.start()
        kill_under(
            server, writers, readers, lambda kills: all(reader.resumed > kills for reader in readers),
            pauses=lambda: chance.uniform(0, 0.2))
        places = check(server, writers)
        goal = [int(s["tail"]) for s in server.get("/v1/streams/s/shards").json["items"]]
        for reader in readers:
            reader.goal = goal
        for reader in readers:
            reader.join(60)
            assert reader.failure is None, reader.failure
            assert not reader.is_alive(), (reader.next_offset, goal)
            assert {(shard, offset): who for shard, offset, who in reader.seen} == places
            assert len(reader.seen) == len(places)
        server.kill()
        server.start()
        assert check(server, writers) == places
        print(
            f"{sum(len(w.acknowledged) for w in writers)} batches, {len(places)} records, "
            f"{sum(w.repeats for w in writers)} found to be repeated, {KILLS} kills")
    finally:
        for thread in threads:
            if isinstance(thread, Writer):
                thread.stopping.set()
            else:
                thread.goal = thread.next_offset
        server.close()
