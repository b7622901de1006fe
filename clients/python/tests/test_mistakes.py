"""Ordinary mistakes in a program neither lose, skip or retype a record, nor silently end a consumer."""

from __future__ import annotations

import asyncio
import concurrent.futures
import gc
import json
import random
import sys
import typing

import pytest
from proxy import Proxy, Trouble
from support.server import Server, drawn_seed

import millrace

PATIENCE = 120


def values(url: str, stream: str) -> list[typing.Any]:
    with millrace.Client(url) as client:
        return [record.value for record in client.read(stream)]


def nested(depth: int) -> typing.Any:
    return json.loads("[" * depth + "]" * depth)


def test_deliveries_match_a_model_under_small_server_limits_and_lost_responses() -> None:
    seed = drawn_seed()
    chance = random.Random(seed)
    limits = ["--record-bytes-max", "4096", "--body-bytes-max", "65536", "--batch-records-max", "40"]
    with Server(arguments=limits) as server:
        proxy = Proxy(server.port, seed)
        proxy.change(Trouble(lose=0.02, delay=0.002))
        server.request("PUT", "/v1/streams/s", {"shards": chance.choice([2, 3, 7, 64])})
        keys = [None, None, "", *("".join(chance.choices("aé€", k=chance.randrange(50))) for _ in range(12))]
        stored, failed, deliveries, too_large = [], [], {}, []
        try:
            with millrace.Client(proxy.url) as client:
                producer = client.new_producer(
                    "s", batch_records=100, on_delivery=stored.append, on_error=lambda new, _: failed.append(new))
                for number in range(600):
                    size = 5000 if chance.random() < 0.02 else chance.choice([0, 10, 3000])
                    new = millrace.New([number, "x" * size], chance.choice(keys))
                    deliveries[number] = producer.append(new)
                    too_large += [new] if size == 5000 else []
        finally:
            proxy.close()
        with millrace.Client(server.url) as client:
            records = list(client.read("s"))
    assert failed == too_large
    assert sorted(record.value[0] for record in records) == sorted({*deliveries} - {new.value[0] for new in failed})
    assert len(stored) == len(records)
    for record in records:
        delivery = deliveries[record.value[0]]
        assert (delivery.shard, delivery.offset, delivery.key) == (record.shard, record.offset, record.key)
    for key in keys[2:]:
        numbers = [record.value[0] for record in records if record.key == key]
        assert numbers == sorted(numbers)


def test_result_still_describes_the_whole_request(url: str, stream: str) -> None:
    with millrace.Client(url) as client, client.new_producer(stream, linger=60) as producer:
        deliveries = [producer.append(number) for number in range(3)]
    assert [(one.result().appended, one.result().offset, one.offset) for one in deliveries] == [
        (3, 0, 0), (3, 0, 1), (3, 0, 2)]


def test_dictionary_keys_are_converted_to_strings_with_a_warning(url: str, stream: str) -> None:
    with millrace.Client(url) as client, pytest.warns(RuntimeWarning, match="stored as strings"):
        client.append(stream, {"a": [{1: "one", None: 2}]})
    assert values(url, stream) == [{"a": [{"1": "one", "null": 2}]}]


def test_wrong_arguments_raise_at_the_call(url: str, stream: str) -> None:
    cycle: list[typing.Any] = []
    cycle.append(cycle)

    async def coroutine(_: object) -> None:
        pass

    with millrace.Client(url) as client, client.new_producer(stream) as producer:
        calls = [
            lambda: producer.append({"a": [{1: 1, "1": 2}]}), lambda: producer.append({None: 1, "null": 2}),
            lambda: producer.append(cycle), lambda: producer.append(nested(510)),
            lambda: producer.append(1, headers={1: "a"}), lambda: producer.append(1, headers="a: b"),
            lambda: producer.append(b"", content_type=7), lambda: producer.flush("1"),
            lambda: client.append_many(stream, "abc"), lambda: client.append_many(stream, {"a": 1}),
            lambda: client.append(stream, 1, idempotency_key=7), lambda: client.read(stream, key=7),
            lambda: client.new_producer(stream, producer_id=7), lambda: client.new_producer(stream, on_error=coroutine),
            lambda: client.new_consumer(stream, keep_for="1h"), lambda: client.new_consumer(stream).run(coroutine),
            lambda: client.new_consumer(stream).run(lambda: None), lambda: client.new_consumer(stream).run(print, 0),
            lambda: millrace.Client(url, token=b"secret"), lambda: millrace.Client(url, retry_for=None)]
        for call in calls:
            with pytest.raises((TypeError, ValueError)):
                call()
        producer.append({"1": nested(508)})
    with millrace.Client(url, dumps=json.dumps) as client, pytest.raises(ValueError):
        client.new_producer(stream).append(float("nan"))
    assert values(url, stream) == [{"1": nested(508)}]


def test_closing_the_client_flushes_or_raises(url: str, stream: str) -> None:
    async def main(name: str) -> None:
        async with millrace.AsyncClient(url) as client:
            await client.new_producer(name, linger=60).append(1)
            gc.collect()

    asyncio.run(main(stream))
    with pytest.raises(millrace.NotFound):
        asyncio.run(main("missing"))
    with pytest.raises(millrace.NotFound), millrace.Client(url) as client:
        client.new_producer("missing", linger=60).append(1)
    with millrace.Client(url) as client:
        producer = client.new_producer(stream, linger=60)
        producer.append(2)
    producer.close()
    with pytest.raises(millrace.Closed):
        producer.append(3)
    assert values(url, stream) == [1, 2]


def test_appends_that_race_with_close_are_stored_or_rejected(url: str, stream: str) -> None:
    def append_until_closed() -> int:
        for count in range(10**9):
            try:
                producer.append(count)
            except millrace.Closed:
                break
        return count

    with millrace.Client(url) as client, concurrent.futures.ThreadPoolExecutor(3) as pool:
        producer = client.new_producer(stream, batch_bytes=1000, buffer_bytes=50_000)
        writers = [pool.submit(append_until_closed) for _ in range(3)]
        producer.append(-1).result(PATIENCE)
        producer.close()
        assert sum(one.result(PATIENCE) for one in writers) + 1 == len(values(url, stream))


def test_closing_the_client_ends_calls_on_other_threads(url: str, stream: str) -> None:
    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        with millrace.Client(url) as client:
            client.create_subscription(stream, stream)
            tail = pool.submit(next, client.tail(stream))
            messages = pool.submit(list, client.new_consumer(stream))
            client.get_stream(stream)
        assert isinstance(tail.exception(PATIENCE), millrace.Closed)
        assert isinstance(messages.exception(PATIENCE), millrace.Closed) or messages.result() == []


def test_a_handler_that_did_not_run_acknowledges_nothing(url: str, stream: str) -> None:
    async def coroutine(message: millrace.Message) -> None:
        pass

    def generator(message: millrace.Message) -> typing.Iterator[None]:
        yield

    async def main() -> list[typing.Any]:
        seen = []
        async with millrace.AsyncClient(url) as client, client.new_consumer(stream) as consumer:
            await consumer.run(lambda message: (seen.append(message.value), consumer.stop()))
        return seen

    with millrace.Client(url) as client:
        client.create_subscription(stream, stream, backoff=["0s"])
        client.append(stream, 1)
        for handler in (lambda message: coroutine(message), lambda message: generator(message)):
            with client.new_consumer(stream) as consumer, pytest.raises(TypeError, match="the handler returned"):
                consumer.run(handler)
        assert asyncio.run(main()) == [1]
        assert int(client.get_subscription(stream)["status"]["counts"]["acked"]) == 1


@pytest.mark.parametrize("error", [StopIteration, asyncio.CancelledError, concurrent.futures.CancelledError])
def test_a_message_is_redelivered_after_an_unusual_exception(url: str, stream: str, error: type) -> None:
    seen = []

    def handler(message: millrace.Message) -> None:
        if message.delivery == 1 and message.value == 0:
            raise error
        seen.append(message.value)
        if len(seen) == 2:
            consumer.stop()

    with millrace.Client(url) as client:
        client.create_subscription(stream, stream, backoff=["0s"])
        client.append_many(stream, [millrace.New(number, "k") for number in range(2)])
        consumer = client.new_consumer(stream)
        consumer.run(handler)
    assert seen == [0, 1]


@pytest.mark.parametrize("token", [lambda: 7, lambda: "two\nlines", lambda: 1 / 0, sys.exit])
def test_a_token_function_that_keeps_failing_ends_the_consumer_with_an_error(
    url: str, stream: str, token: typing.Any
) -> None:
    with millrace.Client(url, token=token, retry_for=0.1) as client, pytest.raises(millrace.TokenError):
        client.new_consumer(stream).run(print)


def test_a_value_that_cannot_be_decoded_affects_only_its_record(running: Server, stream: str) -> None:
    def loads(text: bytes) -> typing.Any:
        if b"poison" in text:
            raise ValueError("cannot parse")
        return json.loads(text)

    texts = [b'{"value":[1,{"value":"}\\",]"}]}', b'{"poison": 1e999}', b'"value"']
    running.request("POST", f"/v1/streams/{stream}/records", b"\n".join(texts), {"Content-Type": "application/jsonl"})
    for function in (json.loads, loads):
        with millrace.Client(running.url, loads=function) as client:
            first, bad, last = client.read(stream)
        assert [first.value, last.value] == [json.loads(texts[0]), "value"]
        with pytest.raises(millrace.DecodeError) as failure:
            _ = bad.value
        assert failure.value.raw == texts[1] and "undecodable" in repr(bad)
