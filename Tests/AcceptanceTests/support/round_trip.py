"""Random batches go in, and everything is read back in every form and compared: before and after the server's ends.

`make round-trip SEED=42 SECONDS=600` does it at length; the tests do a little of it.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import http.client
import json
import random
import re
import socket
import subprocess
import sys
import time
import urllib.parse
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from support import readings
from support.acknowledged import Fault, Stream
from support.batches import KEYS, Batch, Batches
from support.buckets import Bucket
from support.every_node import EveryNode
from support.readings import Follower, Seen, Stretch
from support.receiver import SECRET, Receiver
from support.server import BINARY, Answer, Server
from support.tiered import COLD, sender, wait_until_cold

PATIENCE = 180
"""Seconds until a server that was ended, or the nodes beside it, must answer again."""
WRITERS = 6
SETTINGS = ["--webhook-allow", "127.0.0.0/8"]
"""Of a server that takes part."""
PLACE = re.compile(r'"shard":(\d+),"offset":"(\d+)"')


class Client:
    """Asks over one connection for a while, then over another one, which in a cluster may lead to another node."""

    def __init__(self, trip: "Trip", chance: random.Random):
        self.trip, self.chance = trip, chance
        trip.clients.append(self)
        self.connection: http.client.HTTPConnection | None = None
        self.left = 0
        self.has_repeated = False
        """The last request, because nobody could tell what became of it."""

    def ask(self, method: str, path: str, body: Any = None, headers: dict | None = None, again: bool = True) -> Answer:
        """A good answer. What passes by itself is asked again, and so is what got none while servers may be ended."""
        deadline = time.monotonic() + PATIENCE
        self.has_repeated = False
        while True:
            if self.trip.is_over:
                raise Fault("another one was faster")
            if self.connection is None or self.left == 0:
                self.close()
                self.connection = self.trip.server.connection(timeout=PATIENCE)
                self.left = self.chance.randrange(1, 200)
            self.left -= 1
            try:
                answer = self.trip.server.request(method, path, body, headers, connection=self.connection)
            except (OSError, http.client.HTTPException) as fault:
                self.close()
                if not (again and self.trip.may_break) or time.monotonic() > deadline:
                    log = "" if self.trip.server.alive else f"\n  The server is gone:\n{self.trip.server.log_text()}"
                    raise Fault(f"{method} {path} got no answer: {fault!r}{log}") from fault
                self.has_repeated = True
                time.sleep(0.02)
                continue
            if answer.status == 200:
                return answer
            problem = answer.json
            if not problem.get("retryable") or time.monotonic() > deadline or not (again or problem["applied"] == "no"):
                raise Fault(f"{method} {path} was answered {answer}")
            self.has_repeated = True
            time.sleep(0.02)

    def close(self) -> None:
        if self.connection:
            self.connection.close()
        self.connection = None

    def cut(self) -> None:
        """Ends what it waits for, from another thread."""
        connection = self.connection
        if connection and connection.sock:
            with contextlib.suppress(OSError):
                connection.sock.shutdown(socket.SHUT_RDWR)


@contextlib.contextmanager
def blamed(batch: Batch) -> Iterator[None]:
    """Whatever goes wrong has to do with this batch, and says so."""
    try:
        yield
    except Fault as fault:
        if str(batch) in str(fault):
            raise
        raise Fault(f"{fault}\n  after {batch}") from None


class Writer:
    """Appends batches one after another; what it sends follows from the seed."""

    def __init__(self, trip: "Trip", number: int):
        self.trip = trip
        self.name = f"{trip.seed}.{number}"
        self.chance = random.Random(self.name)
        self.batches = Batches(self.chance, self.name)
        self.sequences: dict[str, int] = {}
        # A producer's last five are remembered, so that these are, whosever they are.
        self.stamped: collections.deque[tuple[Batch, dict]] = collections.deque(maxlen=5)
        self.count = 0
        # What others do at the same time changes how often these two are asked.
        self.aside = random.Random(self.name)
        self.client = Client(trip, random.Random(self.name))

    def write(self, count: int, is_stamped: bool) -> None:
        for _ in range(count):
            if self.trip.is_over:
                return
            self.write_one(is_stamped)
        self.client.close()

    def write_one(self, is_stamped: bool) -> None:
        self.count += 1
        stream = self.chance.choice(self.trip.mostly)
        batch = self.batches.next(stream.only_json)
        shard = self.chance.randrange(len(stream.shards)) if self.chance.random() < 0.3 else None
        batch.path = Stretch(stream.name, shard, 0, 0).path
        kind = self.chance.choice(["none", "none", "none", "key", "producer"])
        # A node that dies holds up its requests' keys for a minute, where a stream has several shards.
        holds_up = self.trip.is_cluster and len(stream.shards) > 1
        if is_stamped and (kind == "none" or holds_up):
            kind = "producer"
        stamps = self.producer(stream, shard) if kind == "producer" else self.key() if kind == "key" else {}
        batch.headers |= stamps
        cuts = sorted(self.chance.choices(range(len(batch.body) + 1), k=2)) if self.chance.random() < 0.1 else []
        repeats = bool(stamps) and self.chance.random() < 0.3
        answer = self.send(batch, cuts, self.client)
        if answer["duplicate"] and not self.client.has_repeated:
            raise Fault(f"{answer} was answered to the first of {batch}")
        for where in stream.take(batch, shard, answer):
            # Whoever appends under a server's end has other worries.
            if not is_stamped:
                with blamed(batch):
                    self.trip.read(self.client, stream, where, self.aside)
        if stamps:
            self.stamped.append((batch, answer))
        if repeats:
            self.repeat(self.client, self.aside)

    def repeat(self, client: Client, chance: random.Random) -> None:
        """Sends one again that was answered, perhaps before the server's end: nothing is appended."""
        if self.stamped:
            batch, first = chance.choice(self.stamped)
            again = self.send(batch, [], client)
            if again != first | {"duplicate": True}:
                raise Fault(f"{again} was answered after {first} to the same {batch}")

    def send(self, batch: Batch, cuts: list[int], client: Client) -> dict:
        """Now and then in chunks."""
        ends = [0, *cuts, len(batch.body)]
        body = tuple(batch.body[start:end] for start, end in zip(ends, ends[1:])) if cuts else batch.body
        again = "Idempotency-Key" in batch.headers or "Producer-Id" in batch.headers
        headers = {name: value.encode() for name, value in batch.headers.items()}
        with blamed(batch):
            return client.ask("POST", batch.path + batch.query, body, headers, again).json

    def key(self) -> dict[str, str]:
        return {"Idempotency-Key": f"{self.name}.{self.count}"}

    def producer(self, stream: Stream, shard: int | None) -> dict[str, str]:
        """On the URL of a shard no number may be left out, so that each has a producer of its own."""
        name = f"{self.name}-{stream.name}-{shard}"
        number = self.sequences[name] = self.sequences.get(name, -1) + 1
        return {"Producer-Id": name, "Producer-Epoch": "1", "Producer-Seq": str(number)}


class Puller:
    """A subscription that is worked off whenever all is quiet: every record comes once."""

    def __init__(self, trip: "Trip", stream: Stream):
        self.trip, self.stream = trip, stream
        self.path = f"/v1/subscriptions/{stream.name}"
        self.settled: set[tuple[int, int]] = set()
        ordering = trip.chance.choice(["key", "shard", "none"])
        answer = trip.server.request("PUT", self.path, {"stream": stream.name, "ordering": ordering})
        assert answer.status == 201, answer

    def drain(self, client: Client, chance: random.Random) -> None:
        deadline = time.monotonic() + PATIENCE
        while len(self.settled) < self.stream.count:
            if time.monotonic() > deadline:
                raise Fault(f"{len(self.settled)} of {self.stream.count} records were delivered by {self.path}")
            wanted = {"max_messages": chance.choice([1, 30, 1000, 1000]), "wait": "1s",
                      "max_bytes": chance.choice(["1", "5000", "1048576", "1048576"])}
            text = client.ask("POST", f"{self.path}:pull", wanted).body.decode()
            pulled = readings.whole(
                lambda text, at: readings.members(text, at, {"messages": readings.items(readings.message)}), text)
            for one in pulled["messages"]:
                seen = one["record"]
                self.stream.compare_one(seen)
                if (seen.shard, seen.offset) in self.settled:
                    raise Fault(f"offset {seen.offset} of shard {seen.shard} was delivered again by {self.path}")
                self.settled.add((seen.shard, seen.offset))
            if pulled["messages"]:
                ids = [one["ack_id"] for one in pulled["messages"]]
                results = client.ask("POST", f"{self.path}:ack", {"ack": ids}).json["results"]
                if any(one["status"] != "ok" for one in results):
                    raise Fault(f"{self.path}:ack was answered {results}")


class Pushed:
    """A webhook with the values of a stream, at least once each."""

    def __init__(self, trip: "Trip", stream: Stream):
        self.stream, self.receiver = stream, Receiver().start()
        self.checked = 0
        self.places: set[tuple[int, int]] = set()
        delivery = {
            "type": "webhook", "url": self.receiver.url, "secret": SECRET, "retry": ["200ms"] * 30, "concurrency": 16}
        answer = trip.server.request(
            "PUT", f"/v1/subscriptions/{stream.name}-pushed", {"stream": stream.name, "delivery": delivery})
        assert answer.status == 201, answer

    def wait(self) -> None:
        """Until all are there."""
        self.receiver.wait(lambda _: self.has_all(), PATIENCE, f"all {self.stream.count} records of {self.stream.name}")

    def has_all(self) -> bool:
        while self.checked < len(self.receiver.posts):
            post = self.receiver.posts[self.checked]
            self.checked += 1
            self.stream.compare_one(Seen(*post.place, post.body))
            self.places.add(post.place)
        return len(self.places) >= self.stream.count


Work = Callable[[Client, random.Random], None]


class Trip:
    """The streams of one seed, with those who write and read them."""

    def __init__(self, server: Server, seed: int, way: str):
        self.server, self.seed, self.way = server, seed, way
        self.chance = random.Random(seed)
        self.is_cluster = isinstance(server, EveryNode)
        self.is_shaken = self.is_over = False
        self.fault: BaseException | None = None
        self.clients: list[Client] = []
        self.tails: dict[tuple[str, int], tuple[int, str]] = {}
        """How many records each shard had when all was read, and the cursor there."""
        shapes = [(1, True), (1, True), (1, False), (2, True), (3, False), (5, True), (8, False)]
        self.streams = [Stream(f"trip-{seed}-{index}", *shape) for index, shape in enumerate(shapes)]
        # A request for each record is slow: the third, which has a webhook, gets little.
        self.mostly = [*self.streams[:2], *self.streams[3:]] * 4 + [self.streams[2]]
        for stream in self.streams:
            server.create(stream.name, {"shards": len(stream.shards)})
        send = sender(server)
        has_bucket = send("GET", f"/v1/streams/{self.streams[0].name}/tier")["available"]
        self.tiered = self.streams[1:5] if has_bucket else []
        for stream in self.tiered:
            send("PATCH", f"/v1/streams/{stream.name}", {"tier": COLD})
        self.writers = [Writer(self, number) for number in range(WRITERS)]
        self.pullers = [Puller(self, stream) for stream in self.streams[1::2]]
        self.pushed = Pushed(self, self.streams[2])

    @property
    def batches(self) -> int:
        return sum(writer.count for writer in self.writers)

    @property
    def records(self) -> int:
        return sum(stream.count for stream in self.streams)

    @property
    def may_break(self) -> bool:
        """An answer may be cut off, or never begin: servers are ended, or a shard moves to another node."""
        return self.is_shaken or self.is_cluster and self.server.alive

    def all_of(self, jobs: list[Callable[[], None]], beside: Callable[[], None] = lambda: None) -> None:
        """Does them side by side; the first fault ends all."""
        def run(job: Callable[[], None]) -> None:
            try:
                if not self.is_over:
                    job()
            except BaseException as fault:
                self.fault = self.fault or fault
                self.is_over = True
                for client in self.clients:
                    client.cut()

        with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
            for job in jobs:
                pool.submit(run, job)
            run(beside)
        if self.fault:
            raise self.fault

    def write(self, count: int) -> None:
        """Batches from all writers, each read back at once, while others follow the streams."""
        followers = [
            (stream, Follower(self.server, stream.name, form))
            for stream, form in zip(self.chance.sample(self.streams, 4), ["sse", "ndjson"] * 2)]
        self.all_of([lambda writer=writer: writer.write(count // WRITERS, False) for writer in self.writers])
        for stream, follower in followers:
            where = Stretch(stream.name, None, 0, stream.count)
            self.hold(stream, where, follower.what, lambda: follower.finish(stream.count))

    def write_under(self, count: int, trouble: Callable[[Callable[[float], None]], None]) -> None:
        """Batches while servers are ended and started again: each is sent until it is answered. `trouble` is given a
        function that waits until a share of the batches is under way."""
        def reached(share: float) -> None:
            while self.batches < before + share * count and not self.is_over:
                time.sleep(0.001)

        before = self.batches
        self.is_shaken = True
        jobs = [lambda writer=writer: writer.write(count // WRITERS, True) for writer in self.writers]
        self.all_of(jobs, lambda: trouble(reached))
        self.is_shaken = False

    def read(self, client: Client, stream: Stream, where: Stretch, chance: random.Random) -> None:
        """In a form that chance chooses."""
        forms = readings.OF_JSON_SHARDS if stream.only_json else readings.OF_SHARDS
        form = chance.choice(readings.OF_STREAMS if where.shard is None else forms)
        self.hold(stream, where, form.__name__, lambda: form(client.ask, where, chance))

    def hold(self, stream: Stream, where: Stretch, form: str, read: Callable[[], list[Seen]]) -> None:
        """Reads and compares; a fault says what was read how."""
        try:
            stream.compare(where, read())
        except json.JSONDecodeError as fault:
            before, behind = fault.doc[max(0, fault.pos - 200):fault.pos], fault.doc[fault.pos:][:200]
            text = f"{fault}: behind {before!r}\n  stands {behind!r}"
            if found := PLACE.findall(fault.doc[:fault.pos + 1]):
                text += f"\n  of {stream.shards[int(found[-1][0])][int(found[-1][1])].batch}"
            raise Fault(f"{form} of {where}: {text}") from None
        except (AssertionError, ValueError) as fault:
            raise Fault(f"{form} of {where}: {fault}") from None

    def read_everything(self) -> None:
        """Every stream and shard whole, stretches from the middle of batches, and what subscriptions deliver."""
        def job(work: Work, number: int) -> Callable[[], None]:
            def run() -> None:
                chance = random.Random(f"{self.seed}.{self.batches}.{number}")
                client = Client(self, chance)
                work(client, chance)
                client.close()
            return run

        def reading(stream: Stream, where: Stretch) -> Work:
            return lambda client, chance: self.read(client, stream, where, chance)

        for stream in self.tiered:
            wait_until_cold(sender(self.server), stream.name)
        works: list[Work] = [self.read_keys]
        works += [puller.drain for puller in self.pullers]
        works += [writer.repeat for writer in self.writers]
        asking = Client(self, self.chance)
        for stream in self.streams:
            self.check_tails(asking, stream)
            works += [reading(stream, where) for where in self.stretches(stream)]
        self.all_of([job(work, number) for number, work in enumerate(works)])
        self.pushed.wait()
        for stream in self.streams:
            self.note_tails(asking, stream)
        asking.close()

    def stretches(self, stream: Stream) -> Iterable[Stretch]:
        if stream.count:
            yield Stretch(stream.name, None, 0, stream.count)
        for shard, records in enumerate(stream.shards):
            before, cursor = self.tails.get((stream.name, shard), (0, None))
            if before < len(records):
                yield Stretch(stream.name, shard, before, len(records) - before, cursor)
            if records:
                yield Stretch(stream.name, shard, 0, len(records))
                for _ in range(4):
                    start = self.chance.randrange(len(records))
                    yield Stretch(
                        stream.name, shard, start, self.chance.randrange(1, min(len(records) - start, 300) + 1))

    def check_tails(self, client: Client, stream: Stream) -> None:
        """Acknowledged offsets have no holes, and the server knows of no others."""
        shards = client.ask("GET", f"/v1/streams/{stream.name}/shards").json["items"]
        for one, records in zip(shards, stream.shards, strict=True):
            if (one["earliest"], one["tail"]) != ("0", str(len(records))) or records.keys() != set(range(len(records))):
                raise Fault(f"{len(records)} records were acknowledged in {stream.name}, of which it says {one}")

    def note_tails(self, client: Client, stream: Stream) -> None:
        for shard, records in enumerate(stream.shards):
            path = Stretch(stream.name, shard, 0, 0).path
            self.tails[stream.name, shard] = len(records), client.ask("GET", f"{path}?from=tail").json["cursor"]

    def read_keys(self, client: Client, chance: random.Random) -> None:
        """All records of some keys."""
        for key in chance.sample(KEYS, 5):
            stream = chance.choice(self.streams)
            places = {(shard, offset) for shard, records in enumerate(stream.shards)
                      for offset, record in records.items() if record.key == key}
            query = f"/v1/streams/{stream.name}/records?key={urllib.parse.quote(key, safe='')}"
            answer = client.ask("GET", query, headers={"Accept": "application/x-ndjson"})
            seen = readings.lines_of(answer)
            for one in seen:
                stream.compare_one(one)
            if len(seen) != len(places) or {(one.shard, one.offset) for one in seen} != places:
                raise Fault(f"GET {query} gave {len(seen)} records, and not {len(places)}")

    def remove(self) -> None:
        """Makes room for the next one."""
        for stream in self.streams:
            for name in (stream.name, f"{stream.name}-pushed"):
                self.server.request("DELETE", f"/v1/subscriptions/{name}")
            answer = self.server.request("DELETE", f"/v1/streams/{stream.name}")
            assert answer.status == 204, answer

    def __enter__(self) -> "Trip":
        return self

    def __exit__(self, _: Any, fault: BaseException | None, __: Any) -> None:
        self.is_over = True
        self.pushed.receiver.stop()
        if fault:
            fault.add_note(f"That was with seed {self.seed}, after {self.batches} batches. {self.way}")
            if self.tiered:
                fault.add_note("Add TIERED=1, because some of the streams were tiered.")


def looked_at(server: Server, trip: Trip) -> None:
    """`verify` says of what an ended server leaves that it is whole, and `inspect` finds every record."""
    def tool(name: str) -> dict:
        done = subprocess.run(
            [str(BINARY), name, "--json", str(server.directory / "data")], capture_output=True, text=True, timeout=120)
        found = json.loads(done.stdout) if done.returncode == 0 else {}
        if done.returncode != 0 or found["damaged"] or found["findings"]:
            raise Fault(f"millrace {name} ended with {done.returncode}: {done.stdout[-2000:]}{done.stderr[-2000:]}")
        return found

    tool("verify")
    # Nothing is trimmed, and the records of tiered streams are only in the bucket by now.
    found = {
        one["name"]: sum(int(shard.get("tier", {}).get("uploaded_to", 0)) for shard in one["shards"])
        + int(one["records"])
        for one in tool("inspect")["streams"]}
    for stream in trip.streams:
        if found.get(stream.name) != stream.count:
            raise Fault(f"millrace inspect finds {found.get(stream.name)} of {stream.count} records of {stream.name}")


def alone(server: Server, seed: int, batches: int) -> Trip:
    """A machine alone that has started: SIGTERM and kill -9, when all is quiet and in the middle of appends."""
    def end(reached: Callable[[float], None]) -> None:
        reached(0.3)
        assert server.stop() == 0, server.log_text()
        server.start()
        reached(0.6)
        server.kill()
        server.start()

    with Trip(server, seed, f"`make round-trip SEED={seed}` does it again.") as trip:
        trip.write(batches * 2 // 3)
        trip.read_everything()
        assert server.stop() == 0, server.log_text()
        looked_at(server, trip)
        server.start()
        trip.read_everything()
        trip.write_under(batches // 3, end)
        trip.read_everything()
        server.kill()
        looked_at(server, trip)
        server.start()
        trip.read_everything()
    return trip


def together(server: EveryNode, seed: int, batches: int) -> Trip:
    """A cluster that has started: any node is asked, one is killed in the middle, then all are ended both ways."""
    nodes = server.cluster.nodes

    def end(reached: Callable[[float], None]) -> None:
        node = trip.chance.choice(nodes)
        reached(0.3)
        node.kill()
        # The others take over what it had.
        reached(0.6)
        node.start()
        server.cluster.wait_ready([node], PATIENCE)

    def again(end: Callable[[], Any]) -> None:
        end()
        for node in nodes:
            node.start()
        server.cluster.wait_ready(nodes, PATIENCE)
        trip.read_everything()

    def stop() -> None:
        for node in nodes:
            node.ask_to_stop()
        codes = [node.wait_stopped() for node in nodes]
        assert codes == [0, 0, 0], codes

    with Trip(server, seed, f"`make round-trip CLUSTER=1 SEED={seed}` does it again.") as trip:
        trip.write(batches * 2 // 3)
        trip.read_everything()
        again(stop)
        trip.write_under(batches // 3, end)
        trip.read_everything()
        again(lambda: [node.kill() for node in nodes])
    return trip


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seed", type=int, default=42, help="the first one; the others follow")
    parser.add_argument("--seconds", type=int, default=60, help="begin no other seed after so long")
    parser.add_argument("--batches", type=int, default=3000, help="of each seed")
    parser.add_argument("--cluster", action="store_true", help="three nodes in place of a machine alone")
    parser.add_argument("--tiered", action="store_true", help="move the records of some streams to a bucket")
    arguments = parser.parse_args()
    with contextlib.ExitStack() as stack:
        settings = tiered_settings(stack.enter_context(Bucket())) if arguments.tiered else SETTINGS
        nodes = stack.enter_context(EveryNode(*settings)) if arguments.cluster else None
        started, seed, batches = time.monotonic(), arguments.seed, 0
        while seed == arguments.seed or time.monotonic() - started < arguments.seconds:
            try:
                trip = one_seed(nodes, seed, arguments.batches, settings)
            except AssertionError as fault:
                sys.exit("\n".join([str(fault), *getattr(fault, "__notes__", [])]))
            batches += trip.batches
            print(f"seed {seed}: {trip.batches} batches with {trip.records} records came back as they were sent; "
                  f"{batches} batches in {time.monotonic() - started:.0f} of {arguments.seconds} s", flush=True)
            seed += 1


def tiered_settings(bucket: Bucket) -> list[str]:
    """An object has several blocks."""
    return [*SETTINGS, *bucket.serve_flags(tier_object_size="1MiB")]


def one_seed(nodes: EveryNode | None, seed: int, batches: int, settings: list[str]) -> Trip:
    if nodes:
        trip = together(nodes, seed, batches)
        trip.remove()
        return trip
    with Server(arguments=settings) as server:
        return alone(server, seed, batches)


if __name__ == "__main__":
    main()
