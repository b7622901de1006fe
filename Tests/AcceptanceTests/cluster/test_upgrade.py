"""A cluster goes from the last release to this one, node by node under load, after a rollback before its last node:
nothing that was acknowledged is lost or comes twice, and no client has to do more than to try again.

`make upgrade-test BEFORE=COMMIT` builds the older one; MILLRACE_BEFORE names a binary that is there.
"""

from __future__ import annotations

import collections
import contextlib
import http.client
import json
import pathlib
import shutil
import sys
import time
from collections.abc import Iterator
from typing import Any

import pytest

from asking import get, nodes, until, view
from support.connectors import program
from support.earlier_release import BEFORE, needs_earlier_release
from support.receiver import SECRET, Receiver
from support.server import BINARY, LONG, ROOT, TimedOut
from upgrading import MIGRATED, REFUSAL, failed_start, store_format, upgrade_warnings, wait_for_format, waiting_for

sys.path += [str(ROOT / "scripts"), str(ROOT / "Tests/faults")]

from checker import one_log  # noqa: E402
from clients import Client, Refused, Requests, Worker, Writer, read_log  # noqa: E402
from cluster import Cluster, Node, scratch  # noqa: E402
from history import record_in  # noqa: E402
from load import SEED, Load  # noqa: E402

NAME = "upgraded"
SETTLE = 3 if LONG else 1
"""Seconds of load between two nodes' turns, while both releases are at work."""
HOOK, REFUSER = f"{NAME}.hook", f"{NAME}.refuser"
"""Other subscriptions to the same stream: a webhook, and one whose consumer gives every record up."""
DEAD, SOURCE = f"{NAME}.dead", f"{NAME}.source"
"""Streams beside the one under load: of dead letters, and of a connector's records."""


class Careful(Client):
    """Takes no refusal that a client would not answer by trying again."""

    is_repeated = False
    """What is asked may have been done already."""

    def call(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> tuple[int, Any]:
        status, document = super().call(method, path, body, headers)
        is_gone = status == 404 and method == "DELETE" and self.is_repeated
        assert status < 400 or document["retryable"] or status in (502, 503, 504) or is_gone, (
            f"{method} {path} through {self.node and self.node.name}: {status} {document}")
        return status, document


class CarefulWriter(Careful, Writer):
    pass


class CarefulWorker(Careful, Worker):
    pass


class KeyWriter(CarefulWriter):
    """Repeats each request until it is acknowledged, too, but under an idempotency key."""

    def call(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> tuple[int, Any]:
        assert headers
        key = f"{self.name}-{headers['Producer-Seq']}"
        status, document = super().call(
            method, path, body, {"Content-Type": headers["Content-Type"], "Idempotency-Key": key})
        if status == 409:
            raise TimeoutError(document["detail"])  # The first one is on its way: nobody knows.
        return status, document


class Reader(Careful):
    """Looks up what was just acknowledged, through any node."""

    def turn(self) -> None:
        self.over.wait(0.05)
        appended = [one for one in self.history.appends[-20:] if one.outcome == "ok"]
        if not appended:
            return
        append = self.random.choice(appended)
        shard, start, end = self.random.choice(append.ranges)
        path = f"/v1/streams/{self.stream}/shards/{shard}/records?from={start}&limit={end - start}"
        with contextlib.suppress(Refused, OSError, http.client.HTTPException):
            status, page = self.call("GET", path)
            if status == 200:
                found = [record_in(one["value"]) for one in page["records"]]
                assert len(found) == end - start and set(found) <= set(append.records), (self.node.name, append, found)


class Refuser(Careful):
    """Makes a dead letter of every record."""

    def turn(self) -> None:
        with contextlib.suppress(Refused, OSError, http.client.HTTPException):
            pulled = self.ask("pull", {"max_messages": 200, "wait": "1s"})
            if pulled and pulled["messages"]:
                self.ask("ack", {"term": [{"ack_id": one["ack_id"]} for one in pulled["messages"]]})

    def ask(self, verb: str, body: Any) -> Any:
        status, document = self.call(
            "POST", f"/v1/subscriptions/{REFUSER}:{verb}", json.dumps(body), {"Content-Type": "application/json"})
        return document if status == 200 else self.over.wait(0.1) and None


class Keeper(Careful):
    """Makes streams and subscriptions, changes and deletes them, each step through any node."""

    rounds = 0

    def turn(self) -> None:
        self.rounds += 1
        stream, subscription = (f"/v1/{kind}/{self.stream}.{self.rounds}" for kind in ("streams", "subscriptions"))
        self.ask("PUT", stream, {"shards": 2})
        self.ask("POST", f"{stream}/records", {"n": self.rounds})
        self.ask("PATCH", stream, {"labels": {"round": str(self.rounds)}})
        self.ask("PUT", subscription, {
            "stream": stream.rpartition("/")[2], "start": "earliest", "ack_deadline": "2s"})
        while not (messages := (pulled := self.ask("POST", f"{subscription}:pull", {"wait": "5s"}))["messages"]):
            # A lost response may have had the message. A node that is stopping ends a pull early, without a backlog.
            assert self.is_repeated or pulled["backlog"] is None, f"the subscription missed its first record: {pulled}"
        assert [one["record"]["value"] for one in messages] == [{"n": self.rounds}], messages
        self.ask("DELETE", subscription)
        self.ask("DELETE", f"{stream}?force=true")

    def ask(self, method: str, path: str, body: Any = None) -> Any:
        """Again and again, until it has an answer."""
        headers, ends = {"Content-Type": "application/json"}, time.monotonic() + 60
        if path.endswith("/records"):
            headers["Idempotency-Key"] = path
        self.is_repeated = False
        while True:
            self.leave()
            with contextlib.suppress(Refused, OSError, http.client.HTTPException):
                status, document = self.call(method, path, json.dumps(body) if body else None, headers)
                if status < 400 or status == 404:
                    return document
            if time.monotonic() > ends:
                raise TimedOut(f"{method} {path} got no response")
            self.is_repeated = True
            time.sleep(0.1)


class UpgradeLoad(Load):
    """The load that clusters have while something fails, and the clients above."""

    def __init__(self, cluster: Cluster, receiver: Receiver) -> None:
        super().__init__(cluster, NAME, SEED)
        self.receiver = receiver
        place, pause = (NAME, self.nodes, self.history, SEED), 0.02 if LONG else 0.1
        # One request at a time: before 0.2.0 what came late was refused for good.
        self.writers = [
            kind(name, *place, requests=Requests(name, SEED, "records", once), pause=pause)
            for kind, name, once in [
                (CarefulWriter, "w0", True), (CarefulWriter, "w1", False), (CarefulWriter, "w2", True),
                (CarefulWriter, "w3", False), (KeyWriter, "k0", True), (KeyWriter, "k1", True)]]
        self.workers = [CarefulWorker(f"c{n}", *place) for n in range(2)]
        # Without those who look whether every node tells the truth at once: an older one need not.
        self.keepers = []
        self.clients = [*self.writers, *self.tailers, *self.workers]
        self.reader, self.keeper = Reader("reader", *place), Keeper("keeper", *place)
        self.refuser = Refuser("refuser", *place)

    def __enter__(self) -> UpgradeLoad:
        super().__enter__()
        fields = {"stream": NAME, "start": "earliest"}
        self.put(f"/v1/subscriptions/{REFUSER}", {**fields, "dead_letter": {"stream": DEAD}})
        self.put(f"/v1/subscriptions/{HOOK}", {
            **fields, "delivery": {"type": "webhook", "url": self.receiver.url, "secret": SECRET}})
        for client in (self.reader, self.keeper, self.refuser):
            client.start()
        return self

    def __exit__(self, kind: Any, *rest: Any) -> None:
        others = (self.reader, self.keeper, self.refuser)
        try:
            if kind is None:
                for client in others[:2]:
                    client.end()
            super().__exit__(kind, *rest)
            if kind is None:
                judge_others(self)
                self.refuser.end()
        finally:
            for client in others:
                client.over.set()


def judge_others(load: UpgradeLoad) -> None:
    """The webhook's receiver accepted every record, in each key's order, and each is a dead letter of the refuser's."""
    receiver = load.receiver
    wanted = {(shard, offset): (record, key) for shard, rows in one_log(load.history).items()
              for offset, record, key in rows}
    receiver.wait(lambda one: len({post.place for post in one.accepted}) >= len(wanted), 60, "every record")
    assert not receiver.unsigned
    accepted, last = sorted(receiver.accepted, key=lambda post: post.ended), {}
    first = {post.place: post for post in reversed(accepted)}
    for place in sorted(first, key=lambda place: first[place].ended):
        key = wanted[place][1]
        assert place[1] > last.get(key, -1), f"{first[place]} of {key} came behind {last[key]}"
        last[key] = place[1]
    dead: list[Any] = []

    def are_dead() -> bool:
        dead[:] = [record for rows in read_log(load.cluster.nodes[0], DEAD).values() for _, record, _ in rows]
        return len(dead) >= len(wanted)

    until(are_dead, f"{len(wanted)} dead letters")
    wrong = collections.Counter(dead)
    wrong.subtract(record for record, _ in wanted.values())
    assert not any(wrong.values()), [(record, count) for record, count in wrong.items() if count][:10]
    print(f"webhook: {len(accepted) - len(first)} of {len(accepted)} accepted again; {len(dead)} dead letters")


def read_source(cluster: Cluster) -> list[int]:
    """All that the connector has brought, once it has gone on behind the last node's turn."""
    def count() -> int:
        return int(get(cluster.nodes[0], f"/v1/streams/{SOURCE}/shards")["items"][0]["tail"])

    before = count()
    until(lambda: count() > before, "the connector goes on")
    assert cluster.nodes[1].call("DELETE", f"/v1/connectors/{SOURCE}", timeout=60)[0] == 204
    found: list[int] = []
    while True:
        page = get(cluster.nodes[2], f"/v1/streams/{SOURCE}/shards/0/records?from={len(found)}&limit=10000")
        found += [one["value"]["id"] for one in page["records"]]
        if page["up_to_date"]:
            return found


@pytest.fixture
def older() -> Iterator[Cluster]:
    """A cluster of the older release."""
    folder = scratch()
    types = pathlib.Path(folder, "types")
    types.mkdir()
    (types / "source-odd.json").write_text(json.dumps({"command": program("source-odd")}))
    made = Cluster(folder, BEFORE, settings=[
        "--webhook-allow", "127.0.0.0/8", "--connectors", str(types), "--connector-key", f"{folder}/connector.key"])
    try:
        yield made.start()
    finally:
        made.kill()
        shutil.rmtree(folder, ignore_errors=True)


def replace(load: UpgradeLoad, node: Node, binary: str) -> None:
    """As docs/cluster.md describes it."""
    other = next(one for one in load.cluster.nodes if one is not node)
    with load.trouble(f"{node.name} becomes {binary}"):
        assert node.stop(60) == 0, node.last_words()
        node.binary = binary
        load.restart(node)
        until(lambda: nodes(other)[node.name]["status"] == "alive", f"{node.name} is alive")
    time.sleep(SETTLE)


def roll_back_before_the_last_node(load: UpgradeLoad) -> None:
    *upgraded, last = load.cluster.nodes
    replace(load, upgraded[0], str(BINARY))
    wait_for_format(upgraded[:1], waiting_for("n2", "n3"))
    replace(load, upgraded[1], str(BINARY))
    wait_for_format(upgraded, waiting_for("n3"))
    with load.trouble("the last old node stops"):
        assert last.stop(60) == 0, last.last_words()
    until(lambda: upgrade_warnings(upgraded[0]), "the unfinished upgrade is listed")
    # A migration that must not start has no event to wait for.
    time.sleep(SETTLE)
    assert [store_format(node) for node in upgraded] == [waiting_for("n3")] * 2
    with load.trouble("the last old node returns"):
        load.restart(last)
    until(lambda: not upgrade_warnings(upgraded[0]), "the warning ends")
    for node in upgraded:
        replace(load, node, str(BEFORE))


def upgrade(load: UpgradeLoad) -> None:
    """Begins with the node that was not upgraded before the rollback, so that another one is the last."""
    first, second, last = reversed(load.cluster.nodes)
    replace(load, first, str(BINARY))
    wait_for_format([first], waiting_for("n1", "n2"))
    replace(load, second, str(BINARY))
    wait_for_format([first, second], waiting_for("n1"))
    replace(load, last, str(BINARY))
    with load.trouble("the migration"):
        wait_for_format(load.cluster.nodes, MIGRATED)
    with load.trouble("a rollback that is too late"):
        assert last.stop(60) == 0, last.last_words()
        assert REFUSAL in failed_start(last, BEFORE)
        last.binary = str(BINARY)
        load.restart(last)


@needs_earlier_release
def test_a_rollback_and_an_upgrade_node_by_node_lose_nothing(older: Cluster) -> None:
    until(lambda: all(len(view(node)) == 3 for node in older.nodes), "all nodes see all")
    for path, body in (
            (f"/v1/streams/{DEAD}", {"shards": 2}), (f"/v1/streams/{SOURCE}", {}),
            (f"/v1/connectors/{SOURCE}", {
                "type": "source-odd", "schedule": "once", "streams": [{"name": "numbers", "stream": SOURCE}],
                "config": {"behaviour": "count", "count": 1_000_000, "pause": 0.05}})):
        status, answer = older.nodes[0].call("PUT", path, body, timeout=60)
        assert status == 201, answer
    with Receiver() as receiver:
        with UpgradeLoad(older, receiver) as load:
            roll_back_before_the_last_node(load)
            upgrade(load)
    numbers = read_source(older)
    assert numbers == list(range(len(numbers))), "what the connector read came once, in its order"
    said = collections.Counter(one.said for one in load.history.appends if one.outcome != "ok")
    print(f"what failed and was to be tried again: {dict(said)}")
    print(f"{load.keeper.rounds} streams and subscriptions were made, changed and deleted; "
          f"{len(numbers)} records came by a connector")
