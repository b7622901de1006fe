"""Idempotency keys last a day where they fit, and at least ten minutes."""

import pytest

from ageing.clock import HOUR, MINUTE, FastClock
from support.responses import problem


@pytest.fixture
def clock(tmp_path):
    return FastClock(tmp_path)


def leap(clock, server, seconds):
    clock.wait_until_idle([server.process.pid])
    clock.leap(seconds)


def send(server, key, value=1):
    return server.append("s", value, {"Idempotency-Key": str(key), "Record-Key": f"{key}-{value}"})


@pytest.mark.parametrize("shards", [1, 4])
def test_a_key_lasts_a_day_across_restarts(fresh, clock, shards):
    server = fresh(environment=clock.environment).start()
    server.create("s", {"shards": shards})
    first = [send(server, key).json for key in range(150)]
    for seconds, end in (11 * MINUTE, server.kill), (12 * HOUR, server.stop), (11 * HOUR + 30 * MINUTE, server.kill):
        leap(clock, server, seconds)
        # A new key makes each shard discard its expired ones.
        assert not any(send(server, f"{seconds}-{key}").json["duplicate"] for key in range(20))
        for restarts in False, True:
            if restarts:
                end()
                server.start()
            assert [send(server, key).json for key in range(150)] == [{**one, "duplicate": True} for one in first]
            for key in range(10):
                problem(send(server, key, "another"), 422, "idempotency_mismatch")
    leap(clock, server, HOUR)
    assert not any(send(server, key, key % 2).json["duplicate"] for key in range(150))
    assert len(server.read_all("s")) == 2 * 150 + 3 * 20


def test_keys_older_than_ten_minutes_make_way_for_new_ones(fresh, clock):
    server = fresh("--idempotency-keys-max", "5", environment=clock.environment).start()
    server.create("s")
    for batch in range(3):
        keys = range(5 * batch, 5 * batch + 5)
        assert [send(server, key).json.get("duplicate") for key in keys] == [False] * 5
        assert send(server, "excess").json["code"] == "idempotency_full"
        leap(clock, server, 11 * MINUTE)
        assert send(server, keys[-1]).json["duplicate"]
        if batch == 1:
            server.kill()
            server.start()


@pytest.mark.parametrize("shards", [1, 4])
def test_an_equal_body_is_a_retry_for_only_ten_minutes(fresh, clock, shards):
    server = fresh(environment=clock.environment).start()
    server.create("s", {"shards": shards})
    for seconds, is_duplicate in (0, False), (5 * MINUTE, True), (6 * MINUTE, False), (0, True):
        leap(clock, server, seconds)
        assert server.append("s", 1, query="?deduplicate=body").json["duplicate"] is is_duplicate
    server.kill()
    assert server.start().append("s", 1, query="?deduplicate=body").json["duplicate"]
    assert len(server.read_all("s")) == 2
