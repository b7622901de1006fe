"""One stream under load while something goes wrong with the cluster, and the judgement afterwards."""

import base64
import contextlib
import http.client
import json
import os
import pathlib
import tempfile
import threading
import time

import pytest

from checker import silences, violations
from clients import Keeper, Looker, Requests, Tailer, Worker, Writer, read_log
from cluster import Fault
from history import History
from support.server import LONG, TimedOut
from speaker import Speaker

SEED = int(os.environ.get("SEED", "42"))
PATIENCE = 60
"""Seconds after which something that has to happen hangs."""
BACK_WITHIN = 15 if LONG else PATIENCE
"""Seconds from healing until every shard takes writes again."""
dedicated_and_pooled = pytest.mark.parametrize(
    "shards", [pytest.param(4, id="dedicated"), pytest.param(1, id="pooled", marks=pytest.mark.long)])


class Load:
    """Writers, tailers and workers at a stream of their own, through all nodes; others who look whether these tell the
    truth.

    with Load(cluster, "killed-owner", seed) as load:
        with load.trouble("kill -9 of an owner"):
            …                                       # leaving it heals what was done
    """

    def __init__(self, cluster, stream, seed, writers=6 if LONG else 4, pause=0.02 if LONG else 0.1, shards=4):
        self.cluster, self.stream, self.seed, self.shards = cluster, stream, seed, shards
        self.nodes = list(cluster.nodes)
        """Those that clients connect to; a change counts from their next request on."""
        self.history = History(subscribed=True)
        place = (stream, self.nodes, self.history, seed)
        self.writers = []
        for n in range(writers):
            # Half of them are producers, which repeat until they are heard; half of these write to one shard.
            path = f"shards/{n % shards}/records" if n % 4 == 2 else "records"
            requests = Requests(f"w{n}", seed, path, once=n % 2 == 0)
            self.writers += [
                Writer(f"w{n}.{lane}", *place, requests=requests, pause=pause)
                for lane in range(Requests.UNDER_WAY if requests.once else 1)]
        self.tailers = [Tailer(f"t{n}", *place) for n in range(3 if LONG else 2)]
        self.workers = [Worker(f"c{n}", *place) for n in range(3 if LONG else 2)]
        self.keepers = [Keeper(f"k{n}", *place) for n in range(2 if LONG else 1)]
        kept = [keeper.kept for keeper in self.keepers]
        self.lookers = [
            Looker(f"l{n}", stream, [node], self.history, seed, shards=shards, kept=kept)
            for n, node in enumerate(self.nodes * (3 if LONG else 1))]
        self.clients = [*self.writers, *self.tailers, *self.workers, *self.keepers, *self.lookers]
        if not LONG:
            for client in [*self.writers, *self.workers]:
                client.patience = min(client.patience, 10)

    def __enter__(self):
        self.put(f"/v1/streams/{self.stream}", {"shards": self.shards})
        self.put(f"/v1/subscriptions/{self.stream}", {
            "stream": self.stream, "start": "earliest", "ack_deadline": "5s" if LONG else "2s", "backoff": [],
            "max_deliveries": 1000})
        for client in self.clients:
            client.start()
        self.wait(lambda: self.is_written(self.began), PATIENCE, "every shard is written to")
        self.log = self.found(self.find_log, "the first shard has a log")
        return self

    def __exit__(self, kind, *_):
        if kind is None:
            self.judge()
        for client in self.clients:
            client.over.set()

    def find_log(self):
        """Returns the name of the NATS stream in which the first shard was created, or None after an error."""
        status, body = self.cluster.nodes[0].call("GET", f"/v1/streams/{self.stream}")
        if status != 200:
            return None
        shard = json.loads(body)["incarnation"]
        if self.shards > 1:
            return f"millrace_demo_shard_{shard}"
        with Speaker(self.cluster.servers[0]) as speaker:
            query = json.dumps({"last_by_subj": f"millrace.demo.made.{shard}"}).encode()
            entry = speaker.request("$JS.API.STREAM.MSG.GET.millrace_demo_made", query).get("message")
        return entry and f"millrace_demo_pool_{int(base64.b64decode(entry['data']))}"

    def owner(self):
        """The node that owns the first shard."""
        return self.found(lambda: self.cluster.owner(self.stream), "somebody owns the first shard")

    def leader(self):
        """The server of NATS that leads the first shard's log."""
        return self.found(lambda: self.cluster.leader(self.log), f"somebody leads {self.log}")

    def found(self, ask, what):
        answers = []
        self.wait(lambda: answers.append(ask()) or answers[-1], PATIENCE, what)
        return answers[-1]

    def put(self, path, body):
        """Makes something, once the cluster can."""
        self.began = time.monotonic()
        answers = []

        def made():
            answers.append(self.cluster.nodes[0].call("PUT", path, body, timeout=30))
            return answers[-1][0] in (200, 201)

        self.wait(made, PATIENCE, f"PUT {path}: {answers[-1:]}")

    def wait(self, condition, seconds, what):
        deadline = time.monotonic() + seconds
        while True:
            for client in self.clients:
                if client.failure:
                    raise AssertionError(f"{client.name} of {self.stream} failed") from client.failure
            with contextlib.suppress(OSError, http.client.HTTPException, Fault):
                if condition():
                    return
            if time.monotonic() > deadline:
                raise TimedOut(f"not within {seconds} s: {what}\n{self.state()}")
            time.sleep(0.05)

    def state(self):
        """What one wants to know when nothing moves."""
        last = [f"{append.node}: {append.said}" for append in self.history.appends[-400:] if append.said][-5:]
        words = [f"{one.name}:\n{one.last_words(6)}" for one in [*self.cluster.nodes, *self.cluster.servers]]
        seen = [f"{len(self.history.settled)} are settled; tailers have {[len(t.tail.records) for t in self.tailers]}"]
        for node in self.cluster.nodes:
            for path in ("/readyz", f"/v1/streams/{self.stream}/shards", f"/v1/subscriptions/{self.stream}"):
                with contextlib.suppress(OSError, http.client.HTTPException):
                    status, body = node.call("GET", path, timeout=3)
                    seen.append(f"{node.name} {path}: {status} {body.decode()[:900]}")
        return "\n".join([*seen, *last, *words])

    def is_written(self, since):
        """Whether each shard took an append that was sent after `since`."""
        found = {
            shard for append in reversed(self.history.appends[-2000:])
            if append.outcome == "ok" and append.began >= since for shard, _, _ in append.ranges}
        return found >= set(range(self.shards))

    def restart(self, *daemons):
        """Starts them, and waits until they say that they are ready."""
        began = time.monotonic()
        for one in daemons:
            one.start()
        self.wait(lambda: all(one.is_ready for one in daemons), PATIENCE, f"{[one.name for one in daemons]} are ready")
        print(f"{', '.join(one.name for one in daemons)}: ready {time.monotonic() - began:.1f} s after the start")

    def wait_written(self, what, seconds=PATIENCE):
        """Until each shard took an append that was sent after now."""
        now = time.monotonic()
        self.wait(lambda: self.is_written(now), seconds, what)

    @contextlib.contextmanager
    def trouble(self, name, back_within=BACK_WITHIN):
        """What is done inside; it has healed when the block ends. Tells how long writes were not possible."""
        began = time.monotonic()
        yield
        healed = time.monotonic()
        self.wait_written(f"writes to every shard after {name}", back_within)
        back = time.monotonic() - healed
        worst = max(silences(self.history, began, healed, shard)[0] for shard in range(self.shards))
        whole = silences(self.history, began, healed)[0]
        print(f"{name}: no writes for {worst:.1f} s at the worst shard, for {whole:.1f} s at all of them; "
              f"all wrote again {back:.1f} s after it had healed")

    @contextlib.contextmanager
    def balanced(self):
        """Clients connect to nodes that say they are ready, as a balancer in front would have it."""
        over = threading.Event()

        def follow():
            while not over.wait(0.1):
                ready = [node for node in self.cluster.nodes if node.is_ready]
                self.nodes[:] = ready or self.nodes

        balancer = threading.Thread(target=follow, daemon=True)
        balancer.start()
        yield
        over.set()
        balancer.join()
        self.nodes[:] = self.cluster.nodes

    def is_worked_off(self):
        status, body = self.cluster.nodes[0].call("GET", f"/v1/subscriptions/{self.stream}")
        return status == 200 and all(
            shard["floor"] == shard["tail"] for shard in json.loads(body)["status"]["shards"])

    def count(self):
        return sum(map(len, read_log(self.cluster.nodes[0], self.stream).values()))

    def judge(self):
        """Lets all clients finish, reads the log through every node, and holds everything against it."""
        try:
            for client in [*self.writers, *self.keepers]:
                client.over.set()
            for client in [*self.writers, *self.keepers]:
                client.end()
            for client in self.workers:
                client.forgets = 0
            self.wait(lambda: all(node.is_ready for node in self.cluster.nodes), PATIENCE, "every node is ready")
            count = None
            # An append that nobody heard of may take effect after all others: until nothing comes any more.
            while count != (count := self.count()):
                self.wait(lambda: all(len(one.tail.records) >= count for one in self.tailers), PATIENCE,
                          f"each tailer has all {count} records")
                self.wait(self.is_worked_off, PATIENCE, f"all {count} records are settled")
        finally:
            for client in self.clients:
                client.over.set()
        for client in self.clients:
            client.end()
        self.history.logs = {node.name: read_log(node, self.stream) for node in self.cluster.nodes}
        outcomes = [append.outcome for append in self.history.appends]
        print(f"{self.stream}: {count} records; appends: " + ", ".join(
            f"{outcomes.count(one)} {one}" for one in ("ok", "no", "maybe", "never")) + (
                f"; {len(self.history.seen)} tails told, {len(self.history.changes)} changes of the catalog, "
                f"{len(self.history.shown)} times shown"))
        if found := violations(self.history):
            file = pathlib.Path(tempfile.gettempdir()) / f"millrace-history-{self.stream}.jsonl"
            self.history.save(file)
            raise AssertionError("\n".join([*found, f"SEED={self.seed}; the history is in {file}"]))
