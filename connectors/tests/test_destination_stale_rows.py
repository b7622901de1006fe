"""A destination detects updates by other clients, and follows a change stream whose key is not its primary key."""
import os
import random

import pytest
from destination_rows import DELETED, ROWS, numbered, only_sqlite
from millrace_connectors.destination_changes import PROBED_RECORDS_MAX

import destinations
from destinations import complete, confirm, record, stream


@pytest.fixture(params=destinations.KINDS)
def target(request):
    return destinations.open_target(request.param, request)


def change(key, data, time_ms=1000):
    message = record(data, id=f"{key % 3}-{time_ms}", key=str(key), emitted_at=time_ms)
    message["record"]["change"] = True
    return message


def by_n(confirmed_at=1, **options):
    return [stream("append_dedup", key=["n"], confirmed_at=confirmed_at, **options)]


@pytest.mark.parametrize("mode", ["append", "append_dedup"])
def test_changed_values_are_reported_unless_they_are_in_a_column_of_the_user(target, mode):
    streams = [stream(mode, origin="north")]
    target.write(*numbered(*range(1, 9)), streams=streams)
    target.connection.execute("ALTER TABLE orders ADD review varchar(20) DEFAULT 'pending'")
    target.connection.execute("UPDATE orders SET review = 'approved', n = n")
    assert not target.write(*numbered(1), streams=streams).gaps
    latest_ms = 0
    for assignment, next_row in (
            ("n = 9 - n", {"id": 20}), ("n = NULL WHERE id = 3", {"id": 21, "added": 1}),
            ("id = 30 WHERE id = 4", {"id": 22, "added": "retyped"}), ("n = 1", {"id": 23, "review": "adopted"})):
        with target.start(streams) as process:
            process.stdin.write(destinations.lines([destinations.state(0)]))
            process.stdin.flush()
            assert any(b'"STATE"' in line for line in process.stdout)
            target.connection.execute(f"UPDATE orders SET {assignment}")
            process.communicate(destinations.lines([record(next_row)]), timeout=300)
        gap = target.write(streams=streams).gaps[-1]
        assert "updated" in gap["message"] and gap["at"] > latest_ms, assignment
        latest_ms = gap["at"]


@only_sqlite
def test_a_foreign_row_stays_reported_after_another_gap_and_a_reset(target):
    target.write(*numbered(1, 2), streams=by_n(None))
    target.connection.execute("DELETE FROM orders WHERE id = 1")
    target.connection.execute("INSERT INTO orders VALUES ('', '', NULL, 1, CAST(x'ff' AS text), 7)")
    [surplus] = target.write(*numbered(1, 2), streams=by_n(None)).gaps
    target.connection.execute("ALTER TABLE orders DROP id")
    first, second = target.write(streams=by_n()).gaps
    assert first == surplus and surplus["cause"] == "surplus" and "lost the column" in second["message"]


@only_sqlite
def test_keys_that_differ_only_after_many_records_are_reported_and_repaired(target):
    equal = [change(key, {"id": key, "n": key}) for key in range(PROBED_RECORDS_MAX + 1)]
    moved = change(0, {"id": 0, "n": -1})
    assert not target.write(*equal, streams=by_n(None)).gaps
    [(companion,)] = target.rows("SELECT name FROM sqlite_master WHERE name GLOB '_airbyte_state_*'")
    assert target.rows(f"SELECT name FROM {companion}") == [("state",)]
    assert [gap["cause"] for gap in target.write(moved, streams=by_n()).gaps] == ["surplus"]
    target.write(*equal, complete(), streams=by_n(None, generation=2, generation_min=2))
    assert not target.write(moved, streams=by_n(generation=2)).gaps
    assert target.rows(ROWS)[:2] == [(0, -1), (1, 1)]


def test_a_unique_column_can_be_the_key_in_any_order_of_shards_and_with_redelivery(target):
    seed = int(os.environ.get("SEED") or os.environ.get("MILLRACE_SEED") or random.SystemRandom().randrange(1 << 32))
    print(f"SEED={seed}")
    rng, model, shards, offsets = random.Random(seed), {}, [[], [], []], [0, 0, 0]
    for round_number in range(3):
        for step in range(60):
            key = rng.randrange(9)
            model.pop(key, None)
            if rng.random() < 0.75:
                model[key] = rng.choice([n for n in range(100, 110) if n not in model.values()])
                data = {"id": key, "n": model[key]}
            else:
                data = rng.choice([{"id": key, **DELETED}, {"id": key, "n": None, **DELETED},
                                   {"key": str(key), "value": None}])
            shards[key % 3].append(change(key, data, 1000 * (round_number + 1) + step // 10))
        offsets = [rng.randint(max(0, offset - 10), offset) for offset in offsets]
        with target.start(by_n(1 if round_number else None, ends_at_tail=True)) as process:
            while behind := [shard for shard in range(3) if offsets[shard] < len(shards[shard])]:
                shard = rng.choice(behind)
                chunk = shards[shard][offsets[shard]:][:rng.randint(1, 20)]
                offsets[shard] += len(chunk)
                confirm(process, *chunk)
            assert process.communicate(destinations.lines([complete()]), timeout=300)[0] == b""
        assert sorted(target.rows(ROWS)) == sorted(model.items())
