#!/usr/bin/env python3
"""How fast the client is beside loops that do the same by hand, in turns: measure.py URL [ROUNDS].

The ratio is what counts: a neighbour's load slows both. The last lines compare the CPU time of `consumer.run` with
that of a `for` loop over the same messages.
"""

from __future__ import annotations

import asyncio
import json
import statistics
import sys
import time
from collections.abc import Coroutine
from typing import Any, Callable

import aiohttp

import millrace

RECORDS, BATCH, PULLED = 20_000, 500, 100
AWAITED = 100
HANDLED = 50_000
PAD = "x" * 170


def record(number: int) -> tuple[dict[str, Any], str]:
    return {"n": number, "pad": PAD}, f"k{number % 50}"


async def post_by_hand(url: str, name: str) -> int:
    async with aiohttp.ClientSession() as session:
        for start in range(0, RECORDS, BATCH):
            records = [{"key": key, "value": value} for value, key in map(record, range(start, start + BATCH))]
            body = json.dumps({"records": records}, separators=(",", ":")).encode()
            async with session.post(
                f"{url}/v1/streams/{name}/records", data=body,
                headers={"Content-Type": "application/vnd.millrace.records+json"},
            ) as answer:
                json.loads(await answer.read())
                assert answer.status == 200
    return RECORDS


async def produce(url: str, name: str) -> int:
    async with millrace.AsyncClient(url) as client, client.new_producer(name, batch_records=BATCH) as producer:
        for number in range(RECORDS):
            await producer.append(*record(number))
    return RECORDS


async def append_one_by_one(url: str, name: str) -> int:
    async with millrace.AsyncClient(url) as client:
        for number in range(AWAITED):
            await client.append(name, *record(number))
    return AWAITED


async def pull_by_hand(url: str, name: str) -> int:
    place, count = f"{url}/v1/subscriptions/{name}", 0
    async with aiohttp.ClientSession() as session:
        while count < RECORDS:
            async with session.post(f"{place}:pull", json={"max_messages": PULLED, "wait": "20s"}) as answer:
                messages = json.loads(await answer.read())["messages"]
            count += len([message["record"]["value"]["n"] for message in messages])
            async with session.post(f"{place}:ack", json={"ack": [one["ack_id"] for one in messages]}) as answer:
                json.loads(await answer.read())
                assert answer.status == 200
    return RECORDS


async def consume(url: str, name: str) -> int:
    count = 0
    async with millrace.AsyncClient(url) as client, client.new_consumer(name) as consumer:
        async for message in consumer:
            assert message.value["n"] >= 0
            message.ack()
            count += 1
            if count == RECORDS:
                break
    return RECORDS


def sync_for(url: str, name: str) -> None:
    with millrace.Client(url) as client, client.new_consumer(name) as consumer:
        for message in consumer:
            message.ack()


def sync_run(url: str, name: str) -> None:
    with millrace.Client(url) as client, client.new_consumer(name) as consumer:
        consumer.run(lambda message: None)


def async_for(url: str, name: str) -> None:
    async def loop() -> None:
        async with millrace.AsyncClient(url) as client, client.new_consumer(name) as consumer:
            async for message in consumer:
                message.ack()

    asyncio.run(loop())


def async_run(url: str, name: str) -> None:
    async def handler(message: millrace.Message) -> None:
        pass

    async def run() -> None:
        async with millrace.AsyncClient(url) as client, client.new_consumer(name) as consumer:
            await consumer.run(handler)

    asyncio.run(run())


def compare_run_with_for(url: str, rounds: int, keys: int) -> None:
    """Prints the median CPU time per message. The stream is closed, so each consumer stops at its end."""
    name = f"measure-{time.time_ns()}"
    pairs = {"Client": (sync_for, sync_run), "AsyncClient": (async_for, async_run)}
    microseconds: dict[Callable[[str, str], None], list[float]] = {}
    with millrace.Client(url) as client:
        client.create_stream(name)
        with client.new_producer(name) as producer:
            for number in range(HANDLED):
                producer.append(record(number)[0], f"k{number % keys}" if keys else None)
        client.close_stream(name)
        for turn in range(rounds):
            for pair in pairs.values():
                for play in pair if turn % 2 else pair[::-1]:
                    client.create_subscription(name, name)
                    began = time.process_time()
                    play(url, name)
                    microseconds.setdefault(play, []).append((time.process_time() - began) / HANDLED * 1e6)
                    assert int(client.get_subscription(name)["status"]["counts"]["acked"]) == HANDLED
                    client.delete_subscription(name)
        client.delete_stream(name)
    for label, pair in pairs.items():
        loop, run = (statistics.median(microseconds[play]) for play in pair)
        print(f"{label:11} {keys:2} keys: for {loop:5.1f}, run {run:5.1f} µs of CPU per message ({run / loop:.2f} x)")


def main() -> None:
    url, rounds = sys.argv[1].rstrip("/"), int(sys.argv[2]) if len(sys.argv) > 2 else 3
    groups: list[list[Callable[[str, str], Coroutine[Any, Any, int]]]] = [
        [post_by_hand, produce, append_one_by_one], [pull_by_hand, consume]]
    rates: dict[str, list[float]] = {}
    with millrace.Client(url) as client:
        for turn in range(rounds):
            for group in groups:
                for play in group if turn % 2 else group[::-1]:
                    name = f"measure-{time.time_ns()}"
                    client.create_stream(name)
                    if group is groups[1]:
                        asyncio.run(post_by_hand(url, name))
                        client.create_subscription(name, name)
                    began = time.perf_counter()
                    count = asyncio.run(play(url, name))
                    rates.setdefault(play.__name__, []).append(count / (time.perf_counter() - began))
                    if group is groups[1]:
                        client.delete_subscription(name)
                    client.delete_stream(name)
    medians = {name: statistics.median(found) for name, found in rates.items()}
    for name, median in medians.items():
        print(f"{name:18} {median:9,.0f} records a second")
    print(f"producer: {medians['produce'] / medians['post_by_hand']:.2f} x by hand, "
          f"{medians['produce'] / medians['append_one_by_one']:.0f} x one by one")
    print(f"consumer: {medians['consume'] / medians['pull_by_hand']:.2f} x by hand")
    for keys in (0, 50):
        compare_run_with_for(url, rounds, keys)


if __name__ == "__main__":
    main()
