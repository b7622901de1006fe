"""Plays the scenarios of ../../scenarios with this client: commands come in as lines of JSON, and reports go out."""

from __future__ import annotations

import asyncio
import functools
import itertools
import json
import logging
import math
import multiprocessing
import pathlib
import sys
import threading
import time
from collections.abc import Coroutine
from typing import Any, Callable, Dict

import millrace

Command = Dict[str, Any]
REPORTED_AT_ONCE = 200
BAD_RECORDS: dict[str, dict[str, Any]] = {
    "record-size": {"value": "x" * (2 << 20)}, "body-size": {"value": "x" * (5 << 20)},
    "header": {"headers": {"attempt": 1}}, "headers": {"headers": {str(number): "" for number in range(65)}},
    "content-type": {"value": b"", "content_type": "text/\n"}, "key": {"key": 1}, "text": {"value": "\ud800"},
    "depth": {"value": json.loads("[" * 510 + "]" * 510)}, "names": {"value": {1: "a", "1": "b"}},
    "column": {"value": {"n": "text"}}}


def say(command: Command, **facts: Any) -> None:
    sys.stdout.write(json.dumps({"as": command["as"], **facts}) + "\n")
    sys.stdout.flush()


def resident() -> int:
    for line in pathlib.Path("/proc/self/status").read_text(encoding="ascii").splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * 1024
    return 0


def record(command: Command, number: int) -> tuple[Any, str]:
    return {"n": number, "pad": "x" * command.get("size", 100)}, f"k{number % command['keys']}"


def numbers(command: Command) -> range:
    return range(command.get("first", 0), command.get("first", 0) + command["records"])


def client(command: Command) -> millrace.AsyncClient:
    calls = itertools.count()

    async def unreliable_token() -> str:
        if next(calls) % 4 == 0:
            raise RuntimeError("the identity provider is down")
        return f"{command['token']}\n"

    token = unreliable_token if command.get("token_function") else command["token"]
    return millrace.AsyncClient(command["urls"], token=token, timeout=command.get("timeout", 10))


async def append(command: Command) -> dict[str, Any]:
    async with client(command) as one:
        for number in range(command["records"]):
            value, key = record(command, number)
            await one.append(command["stream"], value, key)
            say(command, acknowledged=[number])
    return {}


async def produce(command: Command) -> dict[str, Any]:
    say(command, memory=resident())
    began = time.monotonic()
    rate = command.get("rate")
    buffer = command.get("buffer", 32 << 20)
    stored: list[int] = []
    codes: list[str] = []

    def report() -> None:
        if stored:
            say(command, acknowledged=stored)
            stored.clear()

    def track(number: int, delivery: millrace.Delivery) -> None:
        failure = delivery.exception()
        if isinstance(failure, millrace.MillraceError):
            say(command, failed=[number], code=failure.code, applied=failure.applied)
            codes.append(failure.code)
        else:
            if not stored:
                asyncio.get_running_loop().call_soon(report)
            stored.append(number)
        if command.get("callbacks_fail") and number % 50 == 0:
            raise SystemExit if number % 100 else ValueError("the callback failed")

    try:
        async with client(command) as one, one.new_producer(
            command["stream"], batch_records=command["batch"], batch_bytes=min(1 << 20, buffer), buffer_bytes=buffer,
            give_up_after=command.get("give_up", math.inf),
        ) as producer:
            for number in numbers(command):
                arguments: dict[str, Any] = dict(zip(("value", "key"), record(command, number)))
                defect = command.get("bad", {}).get(str(number))
                arguments.update(BAD_RECORDS.get(defect, {}))
                if defect == "field":
                    arguments["value"] = {"n": number, "undeclared": True}
                try:
                    delivery = await producer.append(**arguments)
                except (TypeError, ValueError):
                    say(command, failed=[number], code="bad_record", applied="no")
                    continue
                delivery.add_done_callback(functools.partial(track, number))
                if number % command["batch"] == 0:
                    say(command, memory=resident())
                    if codes and "bad" not in command:
                        break
                ahead = number / rate - (time.monotonic() - began) if rate else 0
                if ahead > 0.01:
                    await asyncio.sleep(ahead)
            if command.get("interrupt"):
                raise asyncio.CancelledError  # as `asyncio.run` does after Ctrl-C
    except millrace.MillraceError as failure:
        codes.insert(0, failure.code)
    except asyncio.CancelledError:
        if not command.get("interrupt"):
            raise
    report()
    say(command, memory=resident())
    return {"code": codes[0]} if codes else {}


async def fill(command: Command) -> millrace.AsyncClient:
    one = client(command)
    producer = one.new_producer(command["stream"], linger=60)
    for number in numbers(command):
        await producer.append(*record(command, number))
    return one


def fill_in_child(command: Command) -> None:
    asyncio.run(fill(command))


async def abandon(command: Command) -> dict[str, Any]:
    if command["end"] == "child":
        child = multiprocessing.get_context("spawn").Process(target=fill_in_child, args=(command,))
        child.start()
        await asyncio.get_running_loop().run_in_executor(None, child.join)
        assert child.exitcode == 0
    else:
        one = await fill(command)
        if command["end"] == "client":
            await one.close()
    say(command, acknowledged=list(numbers(command)))
    return {}


async def misuse(command: Command) -> dict[str, Any]:
    def never_runs(message: millrace.Message) -> Any:
        yield message

    wrong: Any = "100"
    async with client(command) as one:
        try:
            if command["what"] == "handler":
                await one.new_consumer("w").run(never_runs)
            elif command["what"] == "option":
                one.new_producer(command["stream"], linger=wrong)
            elif command["what"] == "unwatched":
                producer = one.new_producer("missing")
                while True:
                    await producer.append(1)
                    await asyncio.sleep(0.01)
            else:
                millrace.AsyncClient(command["urls"], token="two\nlines")
        except (TypeError, ValueError):
            return {"code": "bad_option"}
    return {}


async def read(command: Command) -> dict[str, Any]:
    async with client(command) as one:
        make = one.tail if command["play"] == "tail" else one.read
        reader = make(
            command["stream"], from_="earliest", cursor=command.get("cursor"), page=500,
            skip_gaps=command.get("gaps") == "skip")
        found: list[tuple[int, int, int]] = []
        count = 0
        try:
            async for record in reader:
                found.append((record.shard, record.offset, record.value["n"]))
                count += 1
                if len(found) == REPORTED_AT_ONCE or reader.is_up_to_date or count == command["records"]:
                    say(command, read=found)
                    found = []
                if count == command["records"]:
                    break
        finally:
            if found:
                say(command, read=found)
        return {"cursor": reader.cursor}


consumers: dict[str, millrace.Consumer] = {}


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError("this exception has no text")


def fail(message: millrace.Message, how: str) -> None:
    if how == "indirect":
        message.nak(reason="no such job")
    elif how == "unprintable":
        raise Unprintable
    else:
        texts = {"plain": "no such job", "long": "first\nsecond " + "🌊" * 1000, "invalid-text": "\ud800"}
        raise ValueError(texts[how])


async def consume(command: Command) -> dict[str, Any]:
    done: set[int] = set()
    settling: set[asyncio.Task[None]] = set()
    running = concurrent = undecodable = 0
    async with client(command) as one, one.new_consumer(command["subscription"]) as consumer:
        consumers[command["as"]] = consumer

        async def acknowledge(message: millrace.Message) -> None:
            number = message.value["n"]
            if await message.ack():
                say(command, handled=[[number, message.delivery]])
                done.add(number)
                if len(done) == command.get("records"):
                    consumer.stop()

        async def work(message: millrace.Message) -> None:
            nonlocal running, concurrent, undecodable
            try:
                number = message.value["n"]
            except millrace.DecodeError as error:
                undecodable += b"1e999" in error.raw
                return
            if str(number) in command.get("raises", {}):
                fail(message, command["raises"][str(number)])
                return
            if command.get("fail") and number % command["fail"] == 0 and message.delivery == 1:
                if command.get("fail_by") == "cancel":
                    raise asyncio.CancelledError
                raise ValueError(f"{number} fails the first time")
            say(command, begun=[[number, message.delivery]])
            running += 1
            concurrent = max(concurrent, running)
            await asyncio.sleep(command.get("busy", 0))
            running -= 1
            task = asyncio.ensure_future(acknowledge(message))
            settling.add(task)
            task.add_done_callback(settling.discard)
            await asyncio.sleep(0)

        await consumer.run(work, parallel=command.get("parallel", 1))
        await asyncio.gather(*settling, return_exceptions=True)
    return {"concurrent": concurrent, "undecodable": undecodable}


PLAYS: dict[str, Callable[[Command], Coroutine[Any, Any, dict[str, Any]]]] = {
    "append": append, "produce": produce, "read": read, "tail": read, "consume": consume, "abandon": abandon,
    "misuse": misuse}


async def play(command: Command) -> None:
    try:
        say(command, done=True, **await PLAYS[command["play"]](command))
    except millrace.MillraceError as failure:
        say(command, done=True, code=failure.code)


async def main() -> None:
    loop = asyncio.get_running_loop()
    commands: asyncio.Queue[Command | None] = asyncio.Queue()

    def listen() -> None:
        for line in sys.stdin:
            loop.call_soon_threadsafe(commands.put_nowait, json.loads(line))
        loop.call_soon_threadsafe(commands.put_nowait, None)

    threading.Thread(target=listen, daemon=True).start()
    tasks = set()
    while True:
        command = await commands.get()
        if command is None:
            break
        if command["play"] == "stop":
            consumers[command["as"]].stop()
        else:
            tasks.add(asyncio.ensure_future(play(command)))
    for task in tasks:
        task.cancel()


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(relativeCreated)d %(name)s %(message)s")
    asyncio.run(main())
