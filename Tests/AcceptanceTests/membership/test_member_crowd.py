"""Many real members, many of them or twelve: their views, who is killed, paused, leaves and comes back."""

import signal
import time

import pytest

from support.members import PATIENCE, crowd_of, figures
from support.networks import anywhere, isolated, losing
from support.server import LONG

N = 30 if LONG else 12


@pytest.fixture
def many():
    with crowd_of(anywhere(), N) as crowd:
        yield crowd


def test_many_started_at_once_have_equal_views_within_two_seconds():
    with crowd_of(anywhere(), N, started=False) as crowd:
        last = crowd.start()
        seconds = crowd.wait_agreed(30) - last
        print(f"equal views of {N} {seconds:.2f} s after the last start")
        assert seconds <= 2 * PATIENCE


def test_three_killed_at_once_are_gone_from_the_views_of_all(many):
    gone = [many[number] for number in (4, 7, 11)]
    killed = min([member.signal(signal.SIGKILL) for member in gone])
    for member in gone:
        member.process.wait()
    rest = many.others()
    many.wait_agreed(10)
    many.hold(1)
    for member in rest:
        views = member.told("view", since=killed)
        # Beside other work they may be found a second apart, and each by itself is a change then.
        assert len(views) <= (1 if LONG else len(gone)), f"{member.id} told {len(views)} views"
        assert views[-1]["members"] == sorted(other.id for other in rest)
    figures("three killed: the view without them", [m.told("view", since=killed)[-1].when - killed for m in rest])


def test_a_killed_member_is_known_to_all_within_two_seconds(many):
    seconds = []
    for number in (N - 1, 7, 0, 6, 3) if LONG else (N - 1, 0):
        victim = many[number]
        killed = victim.kill()
        told = many.wait_told("died", victim, 15, since=killed)
        seconds += [when - killed for when in told]
        assert not many.accusations(killed, but=victim)
        victim.joins = [many[(number + 1) % N].address]
        began = victim.start().started
        many.wait_told("joined", victim, 5, since=began)
        many.wait_agreed(10)
    assert figures("killed: seen by each of the others", seconds) <= 2 * PATIENCE
    assert min(seconds) < 3, "found by its silence, and not by what its machine says"


def test_metadata_that_change_are_everywhere_within_a_second():
    with crowd_of(anywhere(), N, started=False) as crowd:
        file = crowd.directory / "metadata"
        file.write_text("zone=a\n")
        changed = crowd[5]
        changed.arguments += ["--metadata-file", str(file)]
        crowd.start()
        crowd.wait_agreed(30)
        seconds = []
        for number in range(3):
            wanted = {"zone": "b", "gateway": f"10.0.0.1:{8000 + number}", "load": "0.5"}
            file.write_text("".join(f"{name}={value}\n" for name, value in wanted.items()))
            asked = changed.signal(signal.SIGHUP)
            told = crowd.wait_told("updated", changed, 5, since=asked)
            seconds += [when - asked for when in told]
            for other in crowd.others(changed):
                assert other.told("updated", changed.id, asked)[-1]["metadata"] == wanted
            assert not crowd.accusations(asked)
        assert figures("metadata: seen by each of the others", seconds) <= 1 * PATIENCE
        assert crowd[0].members()[changed.id]["metadata"] == wanted


def test_pauses_of_three_seconds_kill_nobody(many):
    """Twenty of them, one after another, when the whole is run; else three beside one another, which a late wake-up
    must not make longer than they may be: two seconds."""
    began = time.monotonic()
    if LONG:
        for number in range(20):
            sleeper = many[(number * 7 + 1) % N]
            sleeper.pause()
            many.hold(3)
            sleeper.wake()
            many.hold(0.4)
    else:
        sleepers = [many[number] for number in (1, 6, 8)]
        for sleeper in sleepers:
            sleeper.pause()
        many.hold(2)
        for sleeper in sleepers:
            sleeper.wake()
    many.hold(3)
    suspected = {event["member"] for _, event in many.accusations(began)}
    print(f"pauses: {len(suspected)} were suspected for a while")
    assert not many.deaths(began)
    many.wait_agreed(10)
    assert not many.deaths(began)


def test_one_paused_until_it_is_dead_is_alive_again_and_accuses_nobody(many):
    """For twenty seconds when the whole is run."""
    sleeper = many[9]
    others = many.others(sleeper)
    paused = sleeper.pause()
    told = many.wait_told("died", sleeper, 15, others, since=paused)
    silent = figures("silent: seen as dead by each of the others", [when - paused for when in told])
    many.wait_agreed(15, others, others)
    if LONG:
        many.hold(paused + 20 - time.monotonic())
    woke = sleeper.wake()
    told = many.wait_told("joined", sleeper, 10, others, since=woke)
    back = figures("woken: alive again for each of the others", [when - woke for when in told])
    many.wait_agreed(10)
    many.hold(5 if LONG else 1.5)
    assert not sleeper.told({"suspected", "died"}, since=paused)
    assert not many.accusations(woke)
    assert silent <= 6 * PATIENCE
    assert back <= 2 * PATIENCE


def test_sigterm_is_a_leave_and_never_looks_like_a_death(many):
    leaver = many[9]
    asked = leaver.signal(signal.SIGTERM)
    assert leaver.ended() == 0
    took = time.monotonic() - asked
    told = many.wait_told("left", leaver, 5, since=asked)
    figures("a leave: seen by each of the others", [when - asked for when in told])
    print(f"it took {took:.2f} s to end")
    many.wait_agreed(5)
    many.hold(2 if LONG else 1)
    assert not many.accusations(asked)
    assert took <= 1.2 * PATIENCE
    assert max(told) - asked <= 1 * PATIENCE

    # It comes back above what is remembered of it.
    before = leaver.told("joined", leaver.id) or many[1].told("joined", leaver.id)
    began = leaver.start().started
    many.wait_told("joined", leaver, 5, since=began)
    after = many[1].told("joined", leaver.id, since=began)
    assert after[-1]["generation"] > before[-1]["generation"]
    assert not many.accusations(asked)


def test_a_third_that_leaves_at_once_is_no_death_either(many):
    leavers = [many[number] for number in range(1, N, 3)]
    asked = time.monotonic()
    for leaver in leavers:
        leaver.signal(signal.SIGTERM)
    assert [leaver.ended() for leaver in leavers] == [0] * len(leavers)
    took = time.monotonic() - asked
    many.wait_agreed(5)
    many.hold(2 if LONG else 1)
    print(f"{len(leavers)} left in {took:.2f} s")
    assert not many.accusations(asked)


def test_all_restarted_one_by_one_have_complete_views_within_five_seconds(many):
    """Killed and started over their state, one after another, within two seconds."""
    began = time.monotonic()
    for member in many:
        member.kill()
        member.start()
    last = time.monotonic()
    assert last - began <= 2 * PATIENCE
    seconds = many.wait_agreed(20) - last
    print(f"all {N} restarted in {last - began:.2f} s; equal, complete views {seconds:.2f} s later")
    assert seconds <= 5 * PATIENCE


def test_all_restarted_at_once_with_nobody_left_meanwhile(many):
    for member in many:
        member.signal(signal.SIGKILL)
    for member in many:
        member.process.wait()
    last = many.start()
    seconds = many.wait_agreed(20) - last
    print(f"all {N} started again at once: equal, complete views after {seconds:.2f} s")
    assert seconds <= 5 * PATIENCE


def test_a_third_of_the_datagrams_lost_kills_nobody():
    network = isolated()
    with crowd_of(network, N) as crowd:
        losing(network, "meta l4proto udp numgen random mod 100 < 30")
        began = time.monotonic()
        crowd.hold(60 if LONG else 8)
        suspected = len({event["member"] for _, event in crowd.accusations(began)})
        print(f"30 % of the datagrams lost: {suspected} were suspected for a while")
        assert not crowd.deaths(began)

        # What is really dead is still found.
        victim = crowd[N // 2]
        killed = victim.kill()
        told = crowd.wait_told("died", victim, 20, since=killed)
        assert figures("killed amid the loss: seen by each", [when - killed for when in told]) <= 6 * PATIENCE
        lost = network.heal()
        assert lost > N * 4, f"{lost} datagrams were lost: there was no trouble"
        crowd.wait_agreed(10)
        assert not [event for _, event in crowd.deaths(began) if event["member"] != victim.id]
