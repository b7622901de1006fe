"""`Consumer.run` keeps its ordering, concurrency, settlement and stopping guarantees, on threads and on tasks."""

from __future__ import annotations

import asyncio
import collections
import concurrent.futures
import contextlib
import contextvars
import threading
import time
from collections.abc import Iterator
from typing import Any, Callable

import pytest
from support.polling import until

import millrace

PATIENCE = 120


@pytest.fixture
def client(url: str) -> Iterator[millrace.Client]:
    with millrace.Client(url) as client:
        yield client


def fill(client: millrace.Client, stream: str, keys: list[str | None], **settings: Any) -> None:
    """Appends the values 0, 1, … with these keys, and closes the stream so that `run` returns at its end."""
    client.create_subscription(stream, stream, **{"ack_deadline": "10m", "backoff": ["0s"], **settings})
    client.append_many(stream, [millrace.New(number, key) for number, key in enumerate(keys)])
    client.close_stream(stream)


def acked(client: millrace.Client, stream: str) -> int:
    return int(client.get_subscription(stream)["status"]["counts"]["acked"])


@contextlib.contextmanager
def running_until_released(
    consumer: Any, handler: Callable[[millrace.Message], object], parallel: int, release: threading.Event
) -> Iterator[concurrent.futures.Future[None]]:
    """Calls `run` on another thread. At the end of the block, sets `release` and waits for `run` to return."""
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        run = pool.submit(consumer.run, handler, parallel)
        try:
            yield run
            release.set()
            run.result(PATIENCE)
        finally:
            release.set()
            consumer.stop()


@pytest.mark.parametrize("parallel", [1, 8])
def test_each_key_stays_in_order_when_handlers_fail(client: millrace.Client, stream: str, parallel: int) -> None:
    fill(client, stream, [f"k{number % 10}" for number in range(1000)])
    failing = set(range(0, 1000, 37))
    handled = collections.defaultdict(list)

    def handler(message: millrace.Message) -> None:
        time.sleep(0)  # Lets the other threads run.
        if message.value in failing:
            failing.remove(message.value)
            raise ValueError("the first attempt fails")
        handled[message.key].append(message.value)

    with client.new_consumer(stream) as consumer:
        consumer.run(handler, parallel)
    assert handled == {f"k{key}": list(range(key, 1000, 10)) for key in range(10)}
    assert acked(client, stream) == 1000


def test_a_slow_handler_delays_only_its_key_and_keeps_its_lease(client: millrace.Client, stream: str) -> None:
    fill(client, stream, ["slow", "slow", *["fast"] * 20], ack_deadline="4s")
    release, started = threading.Event(), []

    def handler(message: millrace.Message) -> None:
        if message.key == "slow":
            started.append((message.value, message.delivery))
            release.wait(PATIENCE)

    with client.new_consumer(stream, prefetch=100) as consumer, running_until_released(consumer, handler, 2, release):
        until(lambda: acked(client, stream) == 20)
        time.sleep(5)  # longer than the lease
        assert (started, acked(client, stream)) == ([(0, 1)], 20)
    assert (started, acked(client, stream)) == ([(0, 1), (1, 1)], 22)


def test_stop_waits_for_the_running_handlers_and_starts_no_others(client: millrace.Client, stream: str) -> None:
    fill(client, stream, [None] * 20)
    release, started, threads = threading.Event(), [], set()

    def handler(message: millrace.Message) -> None:
        threads.add(threading.current_thread())
        started.append(message.value)
        release.wait(PATIENCE)

    with client.new_consumer(stream) as consumer, running_until_released(consumer, handler, 3, release) as run:
        until(lambda: len(started) == 3)
        consumer.stop()
        assert not concurrent.futures.wait([run], 0.2).done
        assert acked(client, stream) == 0
    assert (sorted(started), acked(client, stream)) == ([0, 1, 2], 3)
    until(lambda: not any(thread.is_alive() for thread in threads))


def test_blocked_handlers_hold_at_most_the_prefetch(client: millrace.Client, stream: str) -> None:
    fill(client, stream, [None] * 50)
    release, started = threading.Event(), threading.Event()

    def handler(message: millrace.Message) -> None:
        started.set()
        release.wait(PATIENCE)

    with client.new_consumer(stream, prefetch=10) as consumer, running_until_released(consumer, handler, 2, release):
        assert started.wait(PATIENCE)
        with client.new_consumer(stream) as other:
            for _ in range(40):
                next(other).ack()
    assert acked(client, stream) == 50


def test_a_handler_can_settle_its_message_and_return_the_result(client: millrace.Client, stream: str) -> None:
    fill(client, stream, [None])
    deliveries = []

    def handler(message: millrace.Message) -> object:
        deliveries.append(message.delivery)
        return message.nak(0) if message.delivery == 1 else message.ack()

    with client.new_consumer(stream) as consumer:
        consumer.run(handler)
    assert (deliveries, acked(client, stream)) == ([1, 2], 1)


@pytest.mark.parametrize("is_async", [False, True])
def test_handlers_get_a_copy_of_the_callers_context(
    url: str, client: millrace.Client, stream: str, is_async: bool
) -> None:
    fill(client, stream, [None] * 3)
    owner: contextvars.ContextVar[str] = contextvars.ContextVar("owner")
    owner.set("caller")
    seen = []

    def handler(message: millrace.Message) -> None:
        seen.append(owner.get(None))
        owner.set("handler")

    async def main() -> None:
        async with millrace.AsyncClient(url) as other:
            await other.new_consumer(stream).run(handler)

    if is_async:
        asyncio.run(main())
    else:
        client.new_consumer(stream).run(handler)
    assert seen == ["caller"] * 3


def test_a_later_run_continues_after_a_cancelled_run(url: str, client: millrace.Client, stream: str) -> None:
    fill(client, stream, ["a", "b", "a", "b"])
    seen = []

    async def main() -> None:
        started = asyncio.Event()

        async def block(message: millrace.Message) -> None:
            started.set()
            await asyncio.Event().wait()

        async with millrace.AsyncClient(url) as other, other.new_consumer(stream) as consumer:
            first = asyncio.ensure_future(consumer.run(block))
            await asyncio.wait_for(started.wait(), PATIENCE)
            first.cancel()
            with pytest.raises(asyncio.CancelledError):
                await first
            await asyncio.wait_for(consumer.run(lambda message: seen.append((message.key, message.value))), PATIENCE)

    asyncio.run(main())
    assert sorted(seen, key=lambda pair: pair[0]) == [("a", 0), ("a", 2), ("b", 1), ("b", 3)]
