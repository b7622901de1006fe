"""A member that comes back: over its state, without it, with a slow clock, elsewhere, twice at once, ever again."""

import shutil
import time

import pytest

from support.members import crowd_of
from support.networks import anywhere
from support.server import LONG
from support.shims import compiled


@pytest.fixture
def five():
    with crowd_of(anywhere(), 5) as crowd:
        yield crowd


@pytest.fixture
def an_hour_back(tmp_path):
    """The environment of a process whose wall clock is an hour late; its monotonic clock is right."""
    library = compiled("slow_clock", tmp_path)
    return {"LD_PRELOAD": str(library), "SLOW_CLOCK_SECONDS": "3600"}


def generation_of(crowd, member):
    """What one of the others said last."""
    other = crowd.others(member)[0]
    return next(event["generation"] for event in reversed(other.events) if event.get("member") == member.id)


def comes_back(crowd, member, between=lambda: None):
    """Kills it, starts it again after `between`, and sees that all have it as a new one at once."""
    before = generation_of(crowd, member)
    killed = member.kill()
    between()
    began = member.start().started
    crowd.wait_told("joined", member, 2, since=began)
    crowd.wait_agreed(5)
    assert generation_of(crowd, member) > before
    # Whoever was killed may have been seen dead, and nobody else.
    assert not crowd.accusations(killed, but=member)
    told = crowd.others(member)[0].told("joined", member.id, since=began)
    assert told[-1]["address"] == member.address
    return told[-1]


def test_a_restart_over_its_state_is_a_new_generation(five):
    comes_back(five, five[2])


def test_a_restart_after_its_death_is_a_new_generation(five):
    member = five[3]
    comes_back(five, member, lambda: five.wait_told("died", member, 10, since=time.monotonic() - 1))


def test_a_restart_with_a_wiped_state(five):
    comes_back(five, five[1], lambda: shutil.rmtree(five[1].state))


def test_a_restart_with_a_clock_an_hour_back(five, an_hour_back):
    five[2].environment = an_hour_back
    try:
        joined = comes_back(five, five[2])
        # Its own lines show the hour that it thinks it is.
        own = five[2].events[0]["at"]
        assert own < joined["at"]
    finally:
        five[2].environment = {}


def test_a_restart_with_a_wiped_state_and_a_clock_an_hour_back(five, an_hour_back):
    five[4].environment = an_hour_back
    try:
        joined = comes_back(five, five[4], lambda: shutil.rmtree(five[4].state))
        assert joined["generation"] > time.time() * 1000 - 1_800_000, "the hour was not made up for"
    finally:
        five[4].environment = {}
    comes_back(five, five[4])


def test_a_restart_of_the_first_that_all_others_joined_through(five):
    comes_back(five, five[0])


def test_a_restart_of_the_first_with_a_wiped_state_that_joins_another(five):
    five[0].joins = [five[1].address]
    comes_back(five, five[0], lambda: shutil.rmtree(five[0].state))


def test_a_restart_at_another_address(five):
    member = five[3]
    home = member.host

    def move():
        member.host = five.network.host(40)

    comes_back(five, member, move)
    member.host = home
    comes_back(five, member)


def test_the_same_id_started_twice_supersedes_the_older(five):
    older = five[2]
    before = time.monotonic()
    newer = five.add(older.id, host=five.network.host(50))
    five.members.remove(newer)
    try:
        newer.start()
        assert older.ended() == 3, older.log_text()
        five.members[2] = newer
        five.wait_agreed(10)
        ended = five.wait(lambda: older.told("superseded"), 5, "the line that says so")
        print(f"superseded after {ended - newer.started:.2f} s")
        assert older.events[-1]["event"] == "superseded", older.events[-1]
        assert older.log_text().strip(), "nothing says what to do"
        assert newer.running
        told = five[0].told("joined", newer.id, since=before)
        assert told and told[-1]["address"] == newer.address
        assert not five.accusations(before, but=newer)
        # The older comes back in its own place: a person decided so.
        newer.stop()
        five.members[2] = older
        older.start()
        five.wait_agreed(10)
    finally:
        five.members[2] = older
        newer.close()


def test_the_same_id_started_twice_with_a_slow_clock_yields_to_the_one_that_lives(five, an_hour_back):
    first = five[1]
    began = time.monotonic()
    second = five.add(first.id, host=five.network.host(60))
    five.members.remove(second)
    second.environment = an_hour_back
    try:
        second.start()
        assert second.ended() == 3, second.log_text()
        five.hold(2)
        assert first.running
        assert not five.accusations(began)
        five.wait_agreed(5)
        assert first.id in five[0].view
        assert first.members()[first.id]["address"] == first.address
    finally:
        second.close()


def test_one_that_flaps_harms_nobody_else(five):
    member = five[4]
    others = five.others(member)
    began = time.monotonic()
    flaps = 10 if LONG else 4
    for _ in range(flaps):
        member.kill()
        five.hold(0.3)
        member.start()
        five.wait_told("joined", member, 5, others, since=member.started)
        five.hold(0.4)
    five.wait_agreed(5)
    assert not five.accusations(began, but=member)
    for other in others:
        generations = [event["generation"] for event in other.told("joined", member.id, since=began)]
        assert generations == sorted(generations)
        views = len(other.told("view", since=began))
        assert views <= 2 * flaps + 2, f"{views} views"
    print(f"{flaps} flaps: {len(others[0].told('view', since=began))} views")
