"""Streams that are created, trimmed, moved out of their pools and deleted while a backup runs."""

import copy
import dataclasses

PAD_BYTES = 12_000
"""A stream leaves its pool with its third record."""
RECORDS_MAX = 6


@dataclasses.dataclass
class Span:
    earliest: int = 0
    tail: int = 0


class Churn:
    """A restored stream must be in a state between those `before` the backup and `after` it."""

    def __init__(self, graph):
        self.client, self.prefix = graph.deployment.admin, f"/v1/streams/churn{graph.next_number()}"
        self.after, self.deleted = {}, set()
        self.changes = self._changes()
        while len(self.after) < 3:
            self.step()
        self.before = copy.deepcopy(self.after)

    def step(self):
        next(self.changes)

    def _changes(self):
        """Yields after each request. The first stream is never deleted, so that its trims can always be checked."""
        while True:
            path = f"{self.prefix}-{len(self.after)}"
            self.client.call("PUT", path, {})
            self.after[path] = Span()
            yield
            for index, (path, span) in enumerate(self.after.items()):
                if path in self.deleted:
                    continue
                if index and span.tail >= (1 if index % 2 else RECORDS_MAX):
                    self._delete(path)
                else:
                    value = {"offset": span.tail, "pad": "x" * PAD_BYTES}
                    self.client.call("POST", f"{path}/records", value, headers={"Idempotency-Key": str(span.tail)})
                    span.tail += 1
                    if span.tail > 2:
                        span.earliest += 1
                        self.client.call("POST", f"{path}/shards/0:trim", {"before": str(span.earliest)})
                yield

    def _delete(self, path):
        self.client.call("DELETE", path, expect=(204, 404))
        self.deleted.add(path)

    def remove(self, client):
        for path in self.after:
            client.call("DELETE", path, expect=(204, 404))

    def check_restored(self, client):
        for path, after in self.after.items():
            if client.call("GET", path, expect=(200, 404)).status == 404:
                assert path in self.deleted or path not in self.before, f"The backup lacks {path}"
                continue
            before, (records, _) = self.before.get(path, Span()), client.read(path)
            [shard] = client.get(f"{path}/shards")["items"]
            earliest, tail = int(shard["earliest"]), int(shard["tail"])
            assert before.earliest <= earliest <= after.earliest and before.tail <= tail <= after.tail, path
            found = [(int(record["offset"]), record["value"]["offset"]) for record in records]
            assert found == [(offset, offset) for offset in range(earliest, tail)], path
