#!/usr/bin/env python3
"""Runs the scenarios in scenarios.json against a client and checks Millrace's guarantees. See README.md.

Usage: clients/scenarios/run.py [--only NAME] [--seed N] [--long] -- PLAYER…
"""

from __future__ import annotations

import argparse
import collections
import contextlib
import json
import pathlib
import random
import re
import shutil
import subprocess
import sys
import threading
import time
import typing
import zlib
from collections.abc import Iterator, Sequence

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "Tests/AcceptanceTests"), str(ROOT / "scripts")]

from cluster import Cluster, scratch  # noqa: E402
from proxy import Proxy, Trouble  # noqa: E402
from support.server import BINARY, Server  # noqa: E402

FILE = pathlib.Path(__file__).with_name("scenarios.json")
PATIENCE = 180
"""Seconds until something that must happen is taken for a hang."""
LOCAL = {"as", "play", "until", "stop", "after"}


class Broken(Exception):
    """A promise that was not kept, with the facts."""


class Part:
    """What a player has said about one of its commands."""

    def __init__(self) -> None:
        self.acknowledged: list[int] = []
        self.failed: dict[int, str] = {}
        self.read: list[tuple[int, int, int]] = []
        self.begun: list[tuple[int, int]] = []
        self.handled: list[tuple[int, int]] = []
        self.memory: list[int] = []
        self.end: dict[str, typing.Any] | None = None

    def count(self, what: str) -> int:
        return len(getattr(self, what))


class Player:
    """A client's process, and all that it says."""

    def __init__(self, command: Sequence[str], log: pathlib.Path) -> None:
        self.parts: dict[str, Part] = collections.defaultdict(Part)
        self.said = threading.Condition()
        self.begun: list[tuple[int, int]] = []
        """By all its consumers, in the order in which it said so."""
        self.log, self.has_ended = log, False
        with log.open("wb") as errors:
            self.process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, cwd=ROOT)
        self.thread = threading.Thread(target=self.listen, daemon=True)
        self.thread.start()

    def tell(self, command: dict[str, typing.Any]) -> None:
        assert self.process.stdin
        self.process.stdin.write(json.dumps(command).encode() + b"\n")
        self.process.stdin.flush()

    def listen(self) -> None:
        assert self.process.stdout
        for text in self.process.stdout:
            line = json.loads(text)
            with self.said:
                part = self.parts[line["as"]]
                part.acknowledged += line.get("acknowledged", ())
                part.failed.update((number, line["applied"]) for number in line.get("failed", ()))
                part.read += map(tuple, line.get("read", ()))
                part.begun += map(tuple, line.get("begun", ()))
                self.begun += map(tuple, line.get("begun", ()))
                part.handled += map(tuple, line.get("handled", ()))
                part.memory += [line["memory"]] if "memory" in line else []
                if line.get("done"):
                    part.end = line
                self.said.notify_all()
        with self.said:
            self.has_ended = True
            self.said.notify_all()

    def wait(self, what: str, is_so: typing.Callable[[], bool]) -> None:
        with self.said:
            if not self.said.wait_for(lambda: is_so() or self.has_ended, PATIENCE):
                raise Broken(f"timed out after {PATIENCE} s while waiting for: {what}")
            if not is_so():
                raise Broken(f"the player exited while the runner was waiting for: {what}")

    def close(self) -> None:
        assert self.process.stdin
        with contextlib.suppress(OSError):
            self.process.stdin.close()
        try:
            self.process.wait(30)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
            raise Broken("the player did not exit at the end of its input") from None
        finally:
            self.thread.join(30)


class Alone:
    """One server."""

    def __init__(self) -> None:
        self.server = Server()
        self.server.start()
        self.ports = [self.server.port]

    def request(self, method: str, path: str, body: typing.Any = None, token: str | None = None) -> typing.Any:
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        if isinstance(body, bytes):
            headers["Content-Type"] = "application/json"
        answer = self.server.request(method, path, body, headers)
        if answer.status >= 300:
            raise Broken(f"{method} {path}: {answer}")
        return answer.json if answer.body else None

    def kill(self) -> None:
        self.server.kill()

    def start(self) -> None:
        self.server.start()

    def close(self) -> None:
        self.server.close()


class Several:
    """A cluster of three nodes. The one that is killed is the first, which clients ask first."""

    def __init__(self) -> None:
        self.folder = scratch("millrace-scenarios-")
        self.cluster = Cluster(self.folder, BINARY)
        try:
            self.cluster.start()
        except BaseException:
            self.close()
            raise
        self.ports = [node.port for node in self.cluster.nodes]

    def request(self, method: str, path: str, body: typing.Any = None, token: str | None = None) -> typing.Any:
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        deadline = time.monotonic() + PATIENCE
        while True:
            status, answer = 0, b""
            with contextlib.suppress(OSError):
                status, answer = self.cluster.nodes[-1].call(method, path, body, headers, timeout=60)
            if 200 <= status < 300:
                return json.loads(answer) if answer else None
            if time.monotonic() > deadline or 400 <= status < 500 and status != 429:
                raise Broken(f"{method} {path}: {status} {answer[:600]!r}")
            time.sleep(0.2)

    def kill(self) -> None:
        self.cluster.nodes[0].kill()

    def start(self) -> None:
        self.cluster.nodes[0].start()

    def close(self) -> None:
        self.cluster.kill()
        shutil.rmtree(self.folder, ignore_errors=True)


class Stage:
    """One scenario: its servers, the proxies before them, and the player."""

    def __init__(self, scenario: dict[str, typing.Any], player: Sequence[str], seed: int, is_long: bool) -> None:
        self.scenario, self.is_long = scenario, is_long
        self.token: str | None = None
        self.admin: str | None = None
        self.seed = seed + zlib.crc32(scenario["name"].encode())
        self.command = player
        self.open = contextlib.ExitStack()

    def __enter__(self) -> Stage:
        with contextlib.ExitStack() as made:
            folder = pathlib.Path(scratch("millrace-player-"))
            made.callback(shutil.rmtree, folder, ignore_errors=True)
            self.servers = Several() if self.scenario.get("on") == "cluster" else Alone()
            made.callback(self.servers.close)
            self.proxies = [Proxy(port, self.seed + number) for number, port in enumerate(self.servers.ports)]
            for proxy in self.proxies:
                made.callback(proxy.close)
            self.prepare()
            self.player = Player(self.command, folder / "player.log")
            made.callback(self.player.process.kill)
            self.open = made.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self.open.close()

    def ask(self, method: str, path: str, body: typing.Any = None) -> typing.Any:
        return self.servers.request(method, path, body, self.admin)

    def prepare(self) -> None:
        self.ask("PUT", "/v1/streams/s", {"shards": self.scenario.get("shards", 1)})
        if "subscription" in self.scenario:
            if "dead_letter" in self.scenario["subscription"]:
                self.ask("PUT", f"/v1/streams/{self.scenario['subscription']['dead_letter']['stream']}", {})
            self.ask("PUT", "/v1/subscriptions/w", {"stream": "s", **self.scenario["subscription"]})
        if "token" in self.scenario:
            self.admin = self.ask("PUT", "/v1/tokens/admin", {"scopes": ["admin"]})["secret"]
            self.token = self.ask("PUT", "/v1/tokens/player", {"scopes": self.scenario["token"]})["secret"]

    def play(self) -> None:
        for number, step in enumerate(self.scenario["steps"]):
            try:
                self.take(step)
            except Broken as fault:
                raise Broken(f"step {number}, {json.dumps(step)}: {fault}") from None
        for proxy in self.proxies:
            proxy.change(Trouble())
        self.player.close()
        self.check_stored()

    def take(self, step: dict[str, typing.Any]) -> None:
        parts = self.player.parts
        if "play" in step:
            command = {name: value for name, value in step.items() if name != "after"}
            command |= {"urls": [proxy.url for proxy in self.proxies], "token": self.token, "stream": "s"}
            if step["play"] == "consume":
                command["subscription"] = "w"
            if "after" in step:
                command["cursor"] = parts[step["after"]].end["cursor"]
            self.player.tell(command)
        elif "stop" in step:
            self.player.tell({"play": "stop", "as": step["stop"]})
        elif isinstance(step.get("until"), list):
            self.player.wait(
                f"{step['handled']} handled",
                lambda: sum(parts[name].count("handled") for name in step["until"]) >= step["handled"])
        elif "until" in step:
            self.until(parts[step["until"]], step)
        elif "trouble" in step:
            for proxy in self.proxies:
                proxy.change(Trouble(**step["trouble"]))
        elif "server" in step:
            {"kill": self.servers.kill, "start": self.servers.start}[step["server"]]()
        elif "pause" in step:
            time.sleep(step.get("long", step["pause"]) if self.is_long else step["pause"])
        elif "settled" in step:
            self.wait_settled()
        elif "stored" in step:
            self.wait_stored(step["stored"])
        elif "revoke" in step:
            self.ask("DELETE", "/v1/tokens/player")
        elif step.get("stream") == "replace":
            self.ask("DELETE", "/v1/streams/s?force=true")
            self.ask("PUT", "/v1/streams/s", {})
            self.ask("POST", "/v1/streams/s/records", {"n": -1, "key": "new"})
            for part in parts.values():
                part.acknowledged.clear()
        elif step.get("stream") == "trim":
            self.ask("POST", "/v1/streams/s/shards/0:trim", {"before": str(step["below"])})
            for part in parts.values():
                part.acknowledged = [n for n in part.acknowledged if n >= step["below"]]
        elif "columns" in step:
            self.ask("PATCH", "/v1/streams/s", {"columns": step["columns"]})
        elif "inject" in step:
            self.ask("POST", "/v1/streams/s/records", step["inject"].encode())
        elif "failed" in step:
            part, rejected = parts[step["failed"]], set(step["only"])
            self.want(set(part.failed) == rejected, "the wrong records failed", sorted(set(part.failed) ^ rejected))
            first = step.get("first", 0)
            missing = set(range(first, first + step["records"])) - rejected - set(part.acknowledged)
            self.want(not missing, "neither failed nor acknowledged", sorted(missing))
        elif "result" in step:
            end = parts[step["result"]].end or {}
            self.want(step["has"].items() <= end.items(), "unexpected result", end)
        elif "dead_letters" in step:
            self.check_dead_letters(step["dead_letters"])
        elif "memory" in step:
            seen = parts[step["memory"]].memory
            if len(seen) < 2 or max(seen) - seen[0] > step["grows_at_most"]:
                raise Broken(f"memory grew too much or was reported fewer than two times; samples in bytes: {seen}")
        elif "read" in step:
            self.check_read([one for name in step["read"] for one in parts[name].read], step)
        elif "handled" in step:
            self.check_handled([parts[name] for name in step["handled"]], step)
        else:
            raise Broken("unknown step")

    def until(self, part: Part, step: dict[str, typing.Any]) -> None:
        for what in ("acknowledged", "read", "begun", "handled"):
            if what in step:
                def is_there(what: str = what) -> bool:
                    return part.count(what) >= step[what] or part.end is not None

                self.player.wait(f"{step[what]} {what}", is_there)
                if part.count(what) < step[what]:
                    raise Broken(f"the command ended with {part.end} after only {part.count(what)} records were {what}")
                return
        self.player.wait("the end of the command", lambda: part.end is not None)
        assert part.end is not None
        code, wanted = part.end.get("code"), step.get("fails")
        is_wanted = bool(code) if wanted == "any" else code in wanted if isinstance(wanted, list) else code == wanted
        if not is_wanted:
            raise Broken(f"the command ended with {part.end}; expected error code: {wanted}")

    def wait_settled(self) -> None:
        deadline = time.monotonic() + PATIENCE
        while True:
            status = self.ask("GET", "/v1/subscriptions/w")["status"]
            if status and status["in_flight"] == 0 and int(status["backlog"]["records"]) == 0:
                return
            if time.monotonic() > deadline:
                raise Broken(f"the subscription still has unsettled records: {status}")
            time.sleep(0.1)

    def wait_stored(self, number: int) -> None:
        deadline = time.monotonic() + PATIENCE
        while not any(record["value"]["n"] == number for record in self.records()):
            if time.monotonic() > deadline:
                raise Broken(f"record {number} was not stored within {PATIENCE} s")
            time.sleep(0.02)

    def records(self, stream: str = "s") -> Iterator[dict[str, typing.Any]]:
        path = f"/v1/streams/{stream}/records?limit=10000&max_bytes=8388608"
        page = self.ask("GET", path)
        while True:
            yield from page["records"]
            if page["up_to_date"]:
                return
            page = self.ask("GET", f"{path}&cursor={page['cursor']}")

    def check_stored(self) -> None:
        """The model: what was acknowledged is there once, what was refused is not, and keys have their order."""
        numbers: collections.Counter[int] = collections.Counter()
        last: dict[str, int] = {}
        for record in self.records():
            number, key = record["value"]["n"], record.get("key", "")
            numbers[number] += 1
            if last.get(key, -1) >= number and number >= 0:
                raise Broken(f"key {key} is out of order: record {number} is stored after record {last[key]}")
            last[key] = number
        parts = self.player.parts.values()
        acknowledged = [number for part in parts for number in part.acknowledged]
        refused = [number for part in parts for number, applied in part.failed.items() if applied == "no"]
        self.want(not [n for n, count in numbers.items() if count > 1], "stored more than once", numbers)
        self.want(len(acknowledged) == len(set(acknowledged)), "acknowledged more than once", acknowledged)
        self.want(set(acknowledged) <= set(numbers), "acknowledged but lost", set(acknowledged) - set(numbers))
        self.want(not set(refused) & set(numbers), "rejected but stored", set(refused) & set(numbers))

    def check_dead_letters(self, patterns: dict[str, str]) -> None:
        records = self.records(self.scenario["subscription"]["dead_letter"]["stream"])
        reasons = {str(record["value"]["n"]): record["headers"]["millrace-reason"] for record in records}
        self.want(reasons.keys() == patterns.keys(), "the wrong records were dead-lettered", reasons)
        for number, reason in reasons.items():
            is_expected = re.fullmatch(f"max_deliveries: (?:{patterns[number]})", reason) is not None
            self.want(is_expected, f"unexpected reason for record {number}", repr(reason))

    def check_read(self, read: list[tuple[int, int, int]], step: dict[str, typing.Any]) -> None:
        first = step.get("from", 0)
        numbers = sorted(number for _, _, number in read)
        wanted = list(range(first, first + step["records"]))
        self.want(numbers == wanted, "missed, or read twice", sorted(set(numbers) ^ set(wanted)) or len(numbers))
        offsets: dict[int, int] = {}
        for shard, offset, _ in read:
            self.want(offset > offsets.get(shard, -1), f"offset out of order in shard {shard}", offset)
            offsets[shard] = offset

    def check_handled(self, parts: list[Part], step: dict[str, typing.Any]) -> None:
        handled = {number for part in parts for number, _ in part.handled}
        begun = {number for part in parts for number, _ in part.begun}
        wanted = set(range(step["records"]))
        # An answer that got lost may have said ok: all is settled, so what was begun is done.
        self.want(begun == wanted, "never passed to a handler", wanted - begun)
        # One lost response can cover most of the records, because clients send their acknowledgements in batches.
        lost = sum(proxy.unconfirmed_acks for proxy in self.proxies)
        self.want(
            len(handled) >= max(1, 0.5 * (len(wanted) - lost)), "too few acks were confirmed", (len(handled), lost))
        keys = max(one["keys"] for one in self.scenario["steps"] if "keys" in one)
        last: dict[int, int] = {}
        seen: set[int] = set()
        for number, delivery in self.player.begun:
            key = number % keys
            if step.get("deliveries", delivery) < delivery:
                raise Broken(f"record {number} was delivered {delivery} times")
            if step["order"] == "first" and number in seen:
                continue
            seen.add(number)
            if last.get(key, -1) > number:
                raise Broken(f"key k{key} is out of order: record {number} was handled after record {last[key]}")
            last[key] = number

    def want(self, is_so: bool, what: str, facts: typing.Any) -> None:
        if not is_so:
            raise Broken(f"{what}: {str(facts)[:600]}")


def scenarios(is_long: bool = False) -> list[dict[str, typing.Any]]:
    known = json.loads(FILE.read_text(encoding="utf-8"))["scenarios"]
    return [one for one in known if is_long or not one.get("is_long")]


def play(scenario: dict[str, typing.Any], player: Sequence[str], seed: int, is_long: bool = False) -> None:
    """Plays one scenario; raises `Broken` with the seed and the player's last words."""
    with Stage(scenario, player, seed, is_long) as stage:
        try:
            stage.play()
        except Broken as fault:
            words = stage.player.log.read_text(errors="replace")[-4000:]
            raise Broken(f"{scenario['name']}, seed {seed}: {fault}\n{words}") from None


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--only", action="append", metavar="NAME")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--long", action="store_true", help="also run the scenarios that take minutes")
    parser.add_argument("--list", action="store_true", help="list the scenarios")
    parser.add_argument("player", nargs="*", help="the command that starts the player, after --")
    options = parser.parse_args()
    chosen = scenarios(options.long or bool(options.only))
    chosen = [one for one in chosen if not options.only or one["name"] in options.only]
    if options.list:
        for one in chosen:
            print(f"{one['name']:14} {one['about']}")
        return 0
    if not options.player or not chosen:
        parser.error("specify a player command after --, and make sure that --only names an existing scenario")
    print(f"seed {options.seed}", flush=True)
    failed = 0
    for one in chosen:
        began = time.monotonic()
        try:
            play(one, options.player, options.seed, options.long)
            print(f"{one['name']:14} passed  {time.monotonic() - began:5.1f} s", flush=True)
        except Broken as fault:
            failed += 1
            print(f"{one['name']:14} FAILED  {time.monotonic() - began:5.1f} s\n{fault}", flush=True)
    print(f"{len(chosen) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
