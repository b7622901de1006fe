"""Ten members in two halves, whose cable is cut: both ways, one way, for datagrams only; and then it is mended."""

import contextlib
import time

import pytest

from support.members import PATIENCE, Crowd, crowd_of
from support.networks import Halves, isolated
from support.server import LONG

EACH = 5


class Cut:
    """One pair of halves with what was seen there."""

    def __init__(self, kind):
        self.kind = kind
        self.network = Halves(EACH)
        self.crowd = Crowd(self.network)
        for number in range(2 * EACH):
            half = self.network.halves[number // EACH]
            self.crowd.add(network=half, host=half.host(number % EACH))
        self.left, self.right = self.crowd.members[:EACH], self.crowd.members[EACH:]

    def begin(self):
        self.crowd.start()
        self.crowd.wait_agreed(20)
        self.cut_at = time.monotonic()
        try:
            self.network.cut(self.kind)
        except OSError as error:
            pytest.skip(f"nftables cannot drop packets on this machine: {error}")

    def hold(self, seconds):
        """At least so long; a minute when the whole is run."""
        self.crowd.hold(60 if LONG else seconds)

    def mend(self):
        """Gives how long after it the views of all ten were equal and complete."""
        mended_at = time.monotonic()
        lost = self.network.heal()
        assert len(lost) == (1 if self.kind == "one way" else 2) and min(lost) > 20, f"no trouble: {lost}"
        self.crowd.wait_agreed(60)
        last = max(member.told("view")[-1].when for member in self.crowd)
        seconds = max(0, last - mended_at)
        print(f"cut {self.kind} for {mended_at - self.cut_at:.0f} s: whole again {seconds:.2f} s after")
        return seconds

    def close(self):
        self.crowd.close()
        self.network.close()


@contextlib.contextmanager
def cut_of(kind):
    cut = isolated(lambda: Cut(kind))
    with contextlib.closing(cut):
        cut.begin()
        yield cut
        cut.crowd.check()


def test_a_cut_both_ways_makes_two_clusters_and_heals_within_five_seconds():
    with cut_of("both ways") as cut:
        for half in (cut.left, cut.right):
            cut.crowd.wait_agreed(15, half, half)
        cut.hold(1)
        for half in (cut.left, cut.right):
            assert cut.crowd.agree(half, half)
            # Nobody accused one of its own half.
            ids = {member.id for member in half}
            for member in half:
                accused = {event["member"] for event in member.told({"suspected", "died"}, since=cut.cut_at)}
                assert not accused & ids
        assert cut.mend() <= 5 * PATIENCE


def test_a_cut_one_way_keeps_each_half_and_heals_within_five_seconds():
    with cut_of("one way") as cut:
        cut.hold(8)
        for half in (cut.left, cut.right):
            ids = {member.id for member in half}
            for member in half:
                died = [event for event in member.told("died", since=cut.cut_at) if event["member"] in ids]
                assert not died, died
        assert cut.mend() <= 5 * PATIENCE


def test_a_cut_for_datagrams_only_kills_nobody():
    """The probe beside over TCP answers for those whose datagrams are lost."""
    with cut_of("UDP only") as cut:
        cut.hold(8)
        assert not cut.crowd.deaths(cut.cut_at)
        assert cut.mend() <= 5 * PATIENCE


def test_a_firewall_that_says_no_ends_nobody():
    """Whoever asks the member behind it gets an error for an answer, from the system."""
    network = isolated()
    with crowd_of(network, 3) as crowd:
        crowd.wait_agreed(10)
        network.run("nft", "-f", "-", text=(
            "add table inet trouble\n"
            "add chain inet trouble arriving { type filter hook input priority 0; }\n"
            f"add rule inet trouble arriving ip daddr {crowd[2].host} meta l4proto udp"
            " counter reject with icmp type admin-prohibited\n"))
        crowd.hold(4)
        assert network.heal() > 0
        assert [member.running for member in crowd] == [True] * 3
        crowd.wait_agreed(10)
