"""The soak: what it takes for growth, whether it finds a leak in a real server, and a little of it in earnest."""

import random
from collections.abc import Callable

import pytest

from support import soak
from support.server import LONG, EventReader
from support.soak import MIB, Sample


def noise(number: int) -> int:
    """From -5 to 5, the same in each run."""
    return random.Random(number).randrange(-5, 6)


def samples(name: str, value: Callable[[int], float], rounds: int) -> list[Sample]:
    """Of a count that is `value(n)` after round n, beside one that stays."""
    return [Sample(400 * number, {name: value(number), "process_threads": 17}) for number in range(rounds)]


def test_the_soak_knows_every_route():
    assert set(soak.WAYS) == set(soak.ROUTES), "a route of openapi.yaml needs a way in soak.py"


@pytest.mark.parametrize(["name", "value", "rounds"], [
    ("millrace_connections", lambda n: 40 + n, 20),
    ("millrace_connections", lambda n: 40 + n // 40, 1000),
    ("millrace_connections", lambda n: 45 + n // 3 + noise(n), 100),
    ("files", lambda n: 30 + 20 * (n % 4) + n, 200),
    ("memory of its own", lambda n: (12 + 0.3 * n + noise(n) / 10) * MIB, 30),
    ("millrace_streams", lambda n: 2 + 3 * n, 13)])
def test_what_grows_steadily_is_named_with_both_numbers(name, value, rounds):
    made = samples(name, value, rounds)
    [found] = soak.judge(made)
    assert found.name == name and found.first < found.last <= max(sample.counts[name] for sample in made)
    assert str(found).startswith(f"{name} grew from {found.first:,.0f} to {found.last:,.0f}, by ")


@pytest.mark.parametrize(["what", "value", "rounds"], [
    ("nothing", lambda n: 40, 20),
    ("noise", lambda n: 45 + noise(n), 100),
    ("little", lambda n: 40 + n // 6, 20),
    ("a checkpoint now and then", lambda n: 30 + 20 * (n % 4), 30),
    ("a log that is seldom emptied", lambda n: n % 45, 60),
    ("the warm-up", lambda n: 40 + min(n, 10), 50),
    ("a cache that fills", lambda n: 400 * (1 - 0.93 ** n), 100),
    ("one step", lambda n: 40 if n < 30 else 60, 50),
    ("less and less", lambda n: 400 - n, 50)])
def test_what_goes_up_and_down_or_stops_is_no_growth(what, value, rounds):
    assert soak.judge(samples("millrace_connections", value, rounds)) == [], what


def test_a_count_that_was_not_there_at_first_was_zero():
    made = [Sample(number, {"held": number} if number > 5 else {}) for number in range(20)]
    assert [(one.first, one.last) for one in soak.judge(made)] == [(0, 18)]


def test_tails_that_stay_and_streams_that_nobody_deletes_are_found():
    tails = []
    with soak.soaking(seed=1) as running:
        for number in range(25):
            tails.append(EventReader(running.server, "/v1/streams/kept/records?from=tail"))
            running.server.create(f"forgotten-{number}")
            running.samples.append(Sample(number, soak.counts(running.server)))
        for tail in tails:
            tail.close()
    found = {growth.name: growth.last - growth.first for growth in soak.judge(running.samples)}
    for name in ("millrace_connections", 'millrace_live_readers{form="sse"}', "process_open_fds", "millrace_streams"):
        assert found.get(name, 0) >= 10, (name, found)


def test_nothing_grows_while_every_route_is_used():
    """A complete round takes several seconds, so the default run uses only its first requests."""
    with soak.soaking(seed=1) as running:
        # The first use of a route fills caches, which is not a leak.
        while set(running.used) != set(soak.WAYS):
            running.round(24)
        running.samples.clear()
        # The heap reaches its peak in about 15 short rounds, and a shorter run could not tell that from a leak.
        for _ in range(60 if LONG else 40):
            running.round(None if LONG else 12)
        assert [*map(str, soak.judge(running.samples)), *running.faults()] == []
