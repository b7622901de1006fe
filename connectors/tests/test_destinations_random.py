"""Compares each destination with a model, under random records, shard order, redelivery, kills and table damage.

SEED=N repeats the events of a run, but not the exact moments of its kills.
"""
import json
import os
import random
import time
from decimal import Decimal

import pytest

import destinations
from destinations import complete, confirm, lines, record, state, stream

ROUNDS = 40 if os.environ.get("MILLRACE_LONG") == "1" else 3
SHARDS = range(3)
KEY = ("shop", "id")
FIELDS = (*KEY, "a", "b", "c")
VALUES = [[1, -7, 2 ** 40], [0.5, -12.125], ["", "it's", "\\N\t", "😀", "7", "\1"], [True, False],
          [[1, None], {"x": "é"}]]


class Scenario:
    """A host with a sharded stream and a checkpoint, and the table that the stream must produce."""

    def __init__(self, target, mode, chance):
        self.target, self.mode, self.chance = target, mode, chance
        self.time_ms = 1_700_000_000_000
        self.generation = 1
        self.replaces = mode == "overwrite"
        self.values = {field: list(chance.choice(VALUES)) for field in FIELDS[len(KEY):]}
        self.clear_stream()

    def clear_stream(self):
        self.shards = [[] for _ in SHARDS]
        self.model = {}
        self.offsets = [0 for _ in SHARDS]
        # Each shard starts with a row that creates all columns, and shows the order of the fields in record keys.
        for shard in SHARDS:
            self.append(shard, {"shop": "first", "id": shard, **{name: pool[0] for name, pool in self.values.items()}})

    def append(self, shard, row, is_delete=False):
        self.time_ms += self.chance.randint(1, 900)
        key, data = json.dumps([row["id"], row["shop"]]), row
        if is_delete:
            self.model.pop(key, None)
            data = self.chance.choice([{**row, "_ab_cdc_deleted_at": "now"}, {"key": key, "value": None}])
        else:
            self.model[key if self.mode == "append_dedup" else self.time_ms] = row
        log = self.shards[shard]
        log.append(record(data, id=f"{shard}-{len(log)}", emitted_at=self.time_ms, key=key))

    def produce(self):
        chance = self.chance
        chance.choice(list(self.values.values())).extend(chance.choice(VALUES))
        for _ in range(chance.randint(30, 90)):
            row = {"shop": chance.choice([None, "", "x", "X", "x "]), "id": chance.choice([None, 0, 1, 2.5])}
            row |= {name: chance.choice([None, *pool]) for name, pool in self.values.items() if chance.random() < 0.7}
            self.append(chance.choice(SHARDS), row, self.mode == "append_dedup" and chance.random() < 0.3)

    def catalog(self):
        times = [self.shards[shard][end - 1]["record"]["emitted_at"] for shard, end in enumerate(self.offsets) if end]
        return [stream(self.mode, key=KEY, generation=self.generation, confirmed_at=max(times, default=None),
                       generation_min=self.generation if self.replaces else 0, origin="random")]

    def unconfirmed(self):
        """Returns chunks from the shards in random order, each with the offsets that follow it."""
        offsets, chunks = list(self.offsets), []
        while behind := [shard for shard in SHARDS if offsets[shard] < len(self.shards[shard])]:
            shard = self.chance.choice(behind)
            records = self.shards[shard][offsets[shard]:][:self.chance.randint(1, 25)]
            offsets[shard] += len(records)
            chunks.append((records, list(offsets)))
        return chunks

    def deliver_and_kill(self):
        chunks = self.unconfirmed()
        confirmed = self.chance.randrange(min(5, len(chunks)))
        with self.target.start(self.catalog()) as process:
            confirm(process)
            for records, offsets in chunks[:confirmed]:
                confirm(process, *records)
                if self.chance.random() < 0.7:  # the host can lose its latest checkpoints
                    self.offsets = offsets
            rest = [message for records, _ in chunks[confirmed:] for message in records]
            process.stdin.write(lines([*rest, complete(), state(0)]))
            process.stdin.flush()
            time.sleep(0.02 + self.chance.expovariate(50))  # a batch starts after 20 ms of silence
            process.kill()
            assert b'"ERROR"' not in process.stdout.read()

    def deliver(self):
        messages = [message for records, _ in self.unconfirmed() for message in records]
        assert not self.target.write(*messages, complete(), streams=self.catalog()).gaps
        self.offsets = list(map(len, self.shards))

    def refresh(self):
        self.replaces = True
        self.generation += self.chance.randrange(2)
        self.clear_stream()

    def damage(self):
        self.target.connection.execute(self.chance.choice([
            "DELETE FROM orders", "DELETE FROM orders WHERE id = 1", "DROP TABLE orders", "ALTER TABLE orders DROP b"]))
        assert self.target.write(streams=self.catalog()).gaps
        self.offsets = [0 for _ in SHARDS]

    def update(self):
        self.target.connection.execute(f"UPDATE orders SET {self.chance.choice('abc')} = NULL WHERE shop = 'first'")
        assert self.target.write(streams=self.catalog()).gaps
        self.refresh()

    def add_column(self):
        self.target.connection.execute(f"ALTER TABLE orders ADD own_{self.time_ms} int NOT NULL DEFAULT 1")

    def verify(self):
        is_sqlite = self.target.connector == "destination-sqlite"
        json_fields = set()
        if self.target.connector == "destination-mysql":
            json_fields = {row[0] for row in self.target.rows("SHOW FULL COLUMNS FROM orders") if "json" in row[-1]}

        def comparable(value, is_json=False):
            if isinstance(value, str) and (is_json or is_sqlite and value.startswith(("[", "{"))):
                value = json.loads(value)
            return repr(float(value) if isinstance(value, (int, Decimal)) else value)

        found = [[comparable(row[index], name in json_fields) for index, name in enumerate(FIELDS)]
                 for row in self.target.rows(f"SELECT {', '.join(FIELDS)} FROM orders")]
        assert sorted(found) == sorted([comparable(row.get(name)) for name in FIELDS] for row in self.model.values())


@pytest.mark.parametrize("mode", ["append", "append_dedup", "overwrite"])
@pytest.mark.parametrize("kind", destinations.KINDS)
def test_the_table_equals_the_model(request, kind, mode):
    seed = int(os.environ.get("SEED") or os.environ.get("MILLRACE_SEED") or random.SystemRandom().randrange(1 << 32))
    print(f"SEED={seed}")
    chance = random.Random(f"{seed} {kind} {mode}")
    scenario = Scenario(destinations.open_target(kind, request), mode, chance)
    for number in range(ROUNDS):
        if number:
            event = chance.choice([scenario.refresh, scenario.damage, scenario.update, scenario.add_column])
            print(number, event.__name__)
            event()
        scenario.produce()
        if number == 1 or chance.random() < 0.6:
            scenario.deliver_and_kill()
        scenario.deliver()
        scenario.verify()
