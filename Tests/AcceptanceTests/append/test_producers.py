"""Producers with several requests under way: however they arrive, all are stored, once each and in their order."""

from __future__ import annotations

import http.client
import itertools
import json
import random
import threading
import time
import typing

import pytest

from support.producers import stamp
from support.server import LONG, Answer, Server, drawn_seed

KEYS = ["a", "b", "c"]
UNDER_WAY = 5


def path(stream: str, shard: int | None) -> str:
    return f"/v1/streams/{stream}" + ("" if shard is None else f"/shards/{shard}") + "/records?key_pointer=/key"


def send_until_taken(server: Server, stream: str, shard: int | None, number: int, records: list[dict]) -> None:
    """As a client does: the same bytes again until they are answered with 200."""
    body = "\n".join(json.dumps(record) for record in records).encode()
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        try:
            answer = server.request(
                "POST", path(stream, shard), body, {"Content-Type": "application/x-ndjson", **stamp(number)},
                timeout=60)
        except (OSError, http.client.HTTPException):
            time.sleep(0.05)
            continue
        if answer.status == 200:
            return
        assert answer.json["retryable"], (number, answer)
        time.sleep(0.02)
    raise AssertionError(f"number {number} was never taken")


def send_all(
    server: Server, stream: str, shard: int | None, batches: list[list[dict]], rng: random.Random,
    meanwhile: typing.Callable[[int], None] = lambda number: None,
) -> None:
    """Five at a time, over as many connections; which of them comes first is left to chance, and to small pauses."""
    failures: list[BaseException] = []
    free = threading.Semaphore(UNDER_WAY)
    done = [threading.Event() for _ in batches]

    def send(number: int, pause: float) -> None:
        try:
            time.sleep(pause)
            send_until_taken(server, stream, shard, number, batches[number])
        except BaseException as failure:
            failures.append(failure)
        finally:
            done[number].set()
            free.release()

    threads = []
    for number in range(len(batches)):
        free.acquire()
        # The very first goes alone, and then never more than five numbers apart: what a shard remembers.
        if number:
            done[max(0, number - UNDER_WAY)].wait()
        meanwhile(number)
        threads.append(threading.Thread(target=send, args=(number, rng.choice([0, 0, 0.002, 0.01]))))
        threads[-1].start()
    for thread in threads:
        thread.join()
    assert not failures, failures[0]


def check(server: Server, stream: str, batches: list[list[dict]]) -> None:
    found = [record["value"] for record in server.read_all(stream)]
    wanted = list(itertools.chain(*batches))
    for key in KEYS:
        stored, sent = ([one["n"] for one in records if one["key"] == key] for records in (found, wanted))
        assert stored == sent, key


def make_batches(rng: random.Random, count: int) -> list[list[dict]]:
    numbers = itertools.count()
    return [
        [{"key": rng.choice(KEYS), "n": next(numbers)} for _ in range(rng.choice([1, 1, 1, 3, 8]))]
        for _ in range(count)]


@pytest.mark.parametrize("shards, shard", [(1, None), (4, None), (4, 2)])
def test_requests_that_overtake_each_other_are_stored_in_order(
    server: Server, name: str, shards: int, shard: int | None
) -> None:
    rng = random.Random(drawn_seed())
    server.create(name, {"shards": shards})
    batches = make_batches(rng, 400 if LONG else 60)
    send_all(server, name, shard, batches, rng)
    check(server, name, batches)


def test_nothing_is_lost_or_doubled_when_the_server_is_killed_meanwhile(fresh: typing.Callable[..., Server]) -> None:
    rng = random.Random(drawn_seed())
    server = fresh().start()
    server.create("s", {"shards": 4})
    batches = make_batches(rng, 400 if LONG else 60)

    def meanwhile(number: int) -> None:
        if number % 25 == 20:
            server.kill()
            server.start()

    send_all(server, "s", None, batches, rng, meanwhile)
    check(server, "s", batches)


@pytest.mark.parametrize("shards", [1, 4])
def test_one_that_came_too_early_is_taken_when_it_comes_again(server: Server, name: str, shards: int) -> None:
    server.create(name, {"shards": shards})

    def send(number: int) -> Answer:
        return server.request(
            "POST", path(name, None), json.dumps({"key": "a", "n": number}).encode(),
            {"Content-Type": "application/json", **stamp(number)})

    assert send(0).status == 200
    early = send(2)
    assert early.status == 409 and early.json["code"] == "sequence_gap", early
    assert early.json["retryable"] and early.json["applied"] == "no" and early.json["expected_seq"] == "1"
    assert [send(1).status, send(2).status] == [200, 200]
    assert send(1).json["duplicate"]
    assert [record["value"]["n"] for record in server.read_all(name)] == [0, 1, 2]


@pytest.mark.parametrize("shards", [1, 4])
def test_numbers_that_nobody_means_to_send_hold_up_nobody(server: Server, name: str, shards: int) -> None:
    server.create(name, {"shards": shards})

    def send(number: int, body: bytes = b'{"key":"a"}') -> int:
        return server.request(
            "POST", path(name, None), body, {"Content-Type": "application/json", **stamp(number)}).status

    began = time.monotonic()
    assert send(1) == 200
    assert send(2, b"{") == 400, "refused for good: the next number does not wait for it"
    assert send(3) == 200
    assert send(1000) == 200, "more than can be under way was skipped"
    assert send(1001) == 200
    assert time.monotonic() - began < 30
    assert len(server.read_all(name)) == 4
