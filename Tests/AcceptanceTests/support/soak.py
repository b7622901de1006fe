"""Random requests of every route, for a minute or for hours, and whether anything in the server grows meanwhile.

`make soak SECONDS=36000 SEED=7` does it at length; the tests do a little of it. It goes in rounds: a few clients work
with names that are theirs, leave tails and half requests open, and hang up. Then all that they made is deleted, and
what is left is counted. `judge` tells what grew steadily from what goes up and down.

Some tables grow on purpose, and no setting shortens that: idempotency keys are kept for eleven minutes, a producer's
sequences for a week. They go with their stream, and on streams that stay a few names are used again and again.
"""

import argparse
import concurrent.futures
import contextlib
import functools
import http.client
import itertools
import json
import os
import pathlib
import random
import re
import socket
import struct
import sys
import time
import urllib.parse
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import yaml

from support.acknowledged import Fault
from support.batches import Batches
from support.connectors import ConnectorServer
from support.data_files import tool
from support.peer import DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, SETTINGS, frame, request_fields
from support.receiver import Receiver
from support.server import ROOT, Answer, Server

CLIENTS = 2
PATIENCE = 5
"""Seconds after a round in which what was let go may go. A leak does not go, and would hold up every round."""


def routes() -> dict[str, tuple[str, str]]:
    """Method and path of each operation of openapi.yaml."""
    text = (ROOT / "openapi.yaml").read_text(encoding="utf-8")
    document = yaml.load(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader))
    return {operation["operationId"]: (method.upper(), path) for path, item in document["paths"].items()
            for method, operation in item.items() if "operationId" in operation}


# Judging


class Growth(NamedTuple):
    """What was counted when all was quiet: at first, and at last."""

    name: str
    first: float
    last: float
    requests: int
    """How many there were between the two."""

    def __str__(self) -> str:
        each = (self.last - self.first) / self.requests
        return f"{self.name} grew from {self.first:,.0f} to {self.last:,.0f}, by {each:,.3g} a request"


class Sample(NamedTuple):
    requests: int
    """Since the start."""
    counts: dict[str, float]


MIB = 1 << 20
SLACK = {"store_log_bytes": 64 * MIB, "virtual_memory": 44 * MIB, "memory": 4 * MIB, "webhook journal": 16 * MIB,
         "bytes": 2 * MIB, "files": 64, "open_fds": 16, "": 3}
"""What is no growth yet, for names that hold the word. A log is emptied a file of 32 MiB at a time, and after some
minutes has one more; each checkpoint makes files for what stands just then; webhooks keep some connections.
Virtual memory includes up to 40 MiB of stacks that glibc keeps for reuse after their threads have ended.
The journal of the permanent webhook keeps up to 16 MiB of delivery attempts."""


def judge(samples: Sequence[Sample]) -> list[Growth]:
    """What grows steadily.

    The first fifth does not count: caches fill then, and everything runs for the first time. The rest is cut into
    tenths, and of each the lowest value counts, since something that stays is there at the quietest moment too. Growth
    is that from the first tenth to the last. It must be

    - more than the slack, and than four times what usually lies between a sample and the next: so much is noise;
    - steady: of all pairs of tenths, many more rise than fall. One step, whenever it is, makes half of them rise;
    - not over: the second half brings at least a third of it. What fills up to a limit slows down.
    """
    samples = samples[len(samples) // 5:]
    if len(samples) < 10:
        raise ValueError("it takes 13 samples to tell growth from noise")
    ends = [len(samples) * tenth // 10 for tenth in range(11)]
    found = []
    for name in sorted(set().union(*(sample.counts for sample in samples))):
        values = [sample.counts.get(name, 0) for sample in samples]
        tenths = [min(values[start:end]) for start, end in itertools.pairwise(ends)]
        grown = tenths[-1] - tenths[0]
        noise = sum(abs(after - before) for before, after in itertools.pairwise(values)) / (len(values) - 1)
        slack = next(slack for word, slack in SLACK.items() if word in name)
        rises = [(after > before) - (after < before) for before, after in itertools.combinations(tenths, 2)]
        is_steady = sum(rises) > 0.6 * len(rises)
        is_over = tenths[-1] - tenths[4] < grown / 3
        if grown > max(slack, 4 * noise) and is_steady and not is_over:
            found.append(Growth(name, tenths[0], tenths[-1], samples[-1].requests - samples[0].requests))
    return found


# Counting

NO_COUNTS = ("process_start_time", "process_max_fds", "millrace_webhook_concurrency", "millrace_cluster_load",
             "millrace_store_free_bytes", "millrace_backup_last_success")
"""Gauges of something else than what is there."""


def gauges(server: Server) -> dict[str, float]:
    """Every gauge of /metrics, and how many series there are."""
    found: dict[str, float] = {"series": 0}
    kind = ""
    for line in server.get("/metrics").body.decode().splitlines():
        if line.startswith("# TYPE "):
            kind = line.rpartition(" ")[2]
        elif not line.startswith("#"):
            name, _, value = line.rpartition(" ")
            # A series for a status or an error code appears with its first use, and both come from fixed lists.
            # Stalls depend on the machine's load.
            found["series"] += not re.search(r'^millrace_loop_stall|[{,](status|code)="', name)
            if kind == "gauge" and not name.startswith(NO_COUNTS):
                found[name] = float(value)
    return found


@functools.cache
def webhook_journal_id(data: pathlib.Path) -> str:
    """Returns the shard ID of the permanent webhook's journal, which is also the name of its directory."""
    subscriptions = json.loads(tool("inspect", "--json", data).stdout)["subscriptions"]
    return next(one["journal"]["id"] for one in subscriptions if one["name"] == "kept-hook")


def counts(server: ConnectorServer) -> dict[str, float]:
    """Every gauge, and what the system says. Write-ahead logs grow to a limit, so that their room does not count."""
    status = pathlib.Path(f"/proc/{server.process.pid}/status").read_text()
    # What neighbours cannot take from the process.
    memory = sum(map(int, re.findall(r"^(?:RssAnon|VmSwap):\s*(\d+) kB", status, re.M))) * 1024
    files = room = 0
    for folder, folders, names in os.walk(server.directory / "data"):
        files += len(folders) + len(names)
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                room += 0 if "wal" in name else os.stat(f"{folder}/{name}").st_blocks * 512
    journal = 0
    data = server.directory / "data"
    for path in data.glob(f"shards/*/{webhook_journal_id(data)}/*"):
        with contextlib.suppress(FileNotFoundError):
            journal += path.stat().st_blocks * 512
    children = len(server.descendants())
    return gauges(server) | {
        "memory of its own": memory, "child processes": children, "files": files, "bytes on disk": room - journal,
        "webhook journal": journal}


# Asking


class Ask(NamedTuple):
    """What makes a request beside its route. Names in the path are drawn, unless `names` has them."""

    body: Any = None
    headers: dict[str, str] = {}
    query: str = ""
    names: dict[str, str] = {}
    is_live: bool = False
    """The answer waits for something, or has no end."""


class Client:
    """Draws requests from a deck and sends them, politely or not. All follows from its name and the seed."""

    def __init__(self, soak: "Soak", number: int):
        self.soak, self.server = soak, soak.server
        self.name = f"c{number}"
        self.chance = random.Random(f"{soak.seed}.{number}")
        self.batches = Batches(self.chance, self.name)
        self.connection = self.server.connection()
        self.held: deque[socket.socket] = deque()
        self.settling: deque[tuple[str, str]] = deque(maxlen=50)  # subscriptions and ack_ids
        self.attempt: dict[str, str] = {}
        self.erasure: dict[str, str] = {}
        self.erasure_list: object = {}
        self.row_erasure: dict[str, str] = {}
        self.last: deque[str] = deque(maxlen=4)
        self.sequence = itertools.count()
        self.count = 0

    def any(self, *of: Any) -> Any:
        return self.chance.choice(of)

    def own(self, kind: str) -> dict[str, str]:
        return {kind: f"{self.name}-{kind}-{self.chance.randrange(3)}"}

    def some(self, kind: str) -> str:
        """One's own, or now and then one that stays."""
        return self.any(*KEPT[kind]) if self.chance.random() < 0.3 else self.own(kind)[kind]

    def place(self) -> str:
        return self.any("earliest", "tail", "@2026-01-01T00:00:00Z")

    def fill(self, path: str, names: dict[str, str]) -> str:
        for kind in KEPT:
            if f"{{{kind}}}" in path:
                path = path.replace(f"{{{kind}}}", names.get(kind) or self.some(kind))
        path = path.replace("{shard}", self.any("0", "0", "1")).replace("{type}", self.any(*TYPES))
        path = path.replace("{key}", names.get("key", "none")).replace("{erasure}", names.get("erasure", "1"))
        path = path.replace("{node}", self.soak.node).replace("{attempt}", names.get("attempt", "1-1"))
        path = path.replace("{token}", "nobody").replace("{folder}/{file}", "core/main.js")
        path = path.replace("{inbox}", f"{self.name}-inbox")
        for kind in ("query", "view"):
            path = path.replace(f"{{{kind}}}", f"{self.name}-{kind}")
        path = path.replace("{page}", "streams").replace("{name}", "kept")
        self.last.append(path)
        self.count += 1
        return path

    def work(self, cards: int | None) -> None:
        """A round: what was never used, then each route as often as the deck has it; or the first cards of that."""
        for operation, kind in (("ensureStream", "stream"), ("ensureSubscription", "subscription")):
            for number in range(3):
                ask = WAYS[operation][1](self)
                self.ask(operation, ask._replace(names={kind: f"{self.name}-{kind}-{number}"}))
        deck = [operation for operation, (weight, _) in WAYS.items() for _ in range(weight)]
        self.chance.shuffle(deck)
        for operation in ([operation for operation in WAYS if operation not in self.soak.used] + deck)[:cards]:
            self.one(operation)
            time.sleep(self.soak.pause)
        while self.held:
            self.let_go()
        self.connection.close()

    def one(self, operation: str) -> None:
        """The first time in earnest, so that each route is used however short a run is."""
        ask = WAYS[operation][1](self)
        if self.chance.random() < 0.08 and operation in self.soak.used:
            ask = self.spoilt(ask)
        if ask.is_live or self.chance.random() < 0.12 and operation in self.soak.used:
            self.hold(self.any(self.written, self.written, self.written_twice)(operation, ask))
        else:
            self.learn(operation, ask, self.ask(operation, ask))
        self.soak.used[operation] += 1
        if len(self.held) > self.chance.randrange(12):
            self.let_go()

    def ask(self, operation: str, ask: Ask) -> Answer | None:
        """Its answer; None if there is none, for instance because the server had closed the connection."""
        if self.chance.random() < 0.05:
            self.connection.close()  # the next request opens another one
        method, path = ROUTES[operation]
        headers = {name: value.encode() for name, value in ask.headers.items()}
        try:
            return self.server.request(
                method, self.fill(path, ask.names) + ask.query, ask.body, headers, connection=self.connection)
        except (OSError, http.client.HTTPException) as fault:
            self.connection.close()
            if isinstance(fault, TimeoutError) or not self.server.alive:
                raise
            return None

    def learn(self, operation: str, ask: Ask, answer: Answer | None) -> None:
        if answer is None or answer.status != 200:
            pass
        elif operation == "eraseKey" and "erasure" in answer.json:
            self.erasure = ask.names | {"erasure": answer.json["erasure"]["id"]}
        elif operation == "exportErasureList":
            self.erasure_list = answer.json
        elif operation == "eraseRow" and "erasure" in answer.json:
            self.row_erasure = {"erasure": answer.json["erasure"]["id"]}
        elif operation == "pull":
            self.settling += [(ask.names["subscription"], one["ack_id"]) for one in answer.json["messages"]]
        elif operation in ("listAttempts", "testWebhook", "resendAttempt"):
            for one in answer.json.get("items", [answer.json])[:1]:
                self.attempt = ask.names | {"attempt": one["id"]}

    def spoilt(self, ask: Ask) -> Ask:
        """Bad input: each of these is wrong for most routes."""
        more = f"{ask.query}{'&' if ask.query else '?'}"
        return self.any(
            ask._replace(query=f"{more}surprise=1"),
            ask._replace(query=f"{more}from={'9' * self.any(18, 30, 40_000)}"),
            ask._replace(body=b'{"surprise":', headers={"Content-Type": "application/json"}),
            ask._replace(body={"surprise": 1}, headers={}),
            ask._replace(body=b"\x1f\x8b\x08 no more", headers={**ask.headers, "Content-Encoding": "gzip"}),
            ask._replace(headers={**ask.headers, "Content-Type": "application/x-www-form-urlencoded"}),
            ask._replace(headers={**ask.headers, "If-Match": '"nonsense"'}),
            ask._replace(headers={**ask.headers, "Origin": "http://elsewhere.example"}),
            ask._replace(names=dict.fromkeys(KEPT, self.any("nobody", "%00", ".."))))

    def parts(self, operation: str, ask: Ask) -> tuple[str, str, list[tuple[str, str]], bytes]:
        """Method, path, headers and body."""
        method, path = ROUTES[operation]
        headers, body = dict(ask.headers), ask.body or b""
        if not isinstance(body, bytes):
            headers["Content-Type"], body = "application/json", json.dumps(body).encode()
        if method != "GET":
            headers["Content-Length"] = str(len(body))
        return method, self.fill(path, ask.names) + ask.query, [*headers.items()], body

    def written(self, operation: str, ask: Ask) -> bytes:
        """As HTTP/1.1; a live one whole, any other one often broken off in the middle."""
        method, path, headers, body = self.parts(operation, ask)
        lines = [f"{method} {path} HTTP/1.1", "Host: localhost", *(f"{name}: {value}" for name, value in headers)]
        data = "\r\n".join([*lines, "", ""]).encode() + body
        return data if ask.is_live or self.chance.random() < 0.5 else data[:self.chance.randrange(len(data))]

    def written_twice(self, operation: str, ask: Ask) -> bytes:
        """As HTTP/2, two at a time; a body that needs more than a frame is broken off after the first."""
        data = PREFACE + frame(SETTINGS)
        for stream in (1, 3):
            method, path, headers, body = self.parts(operation, ask)
            fields = request_fields(path, method, more=[(name.lower(), value) for name, value in headers])
            data += frame(HEADERS, END_HEADERS | (0 if body else END_STREAM), stream, fields)
            if body:
                data += frame(DATA, END_STREAM if len(body) <= 16_384 else 0, stream, body[:16_384])
        return data

    def hold(self, data: bytes) -> None:
        """Sends it, and looks at the answer later, if ever."""
        one = socket.create_connection(("127.0.0.1", self.server.port))
        self.held.append(one)
        one.setblocking(False)
        with contextlib.suppress(OSError):
            one.send(data)

    def let_go(self) -> None:
        with self.held.popleft() as one, contextlib.suppress(OSError):
            if self.chance.random() < 0.5:
                one.recv(1 << 16)
            if self.chance.random() < 0.3:
                # No good-bye: a reset.
                one.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


# How each route is used: in WAYS, how often it comes in a round, and what it is asked with


def ensure_stream(client: Client) -> Ask:
    settings = client.any({}, {"shards": 2}, {"shards": 3, "labels": {"a": "b"}}, {"retention": {"bytes": "100000"}})
    return Ask(settings, client.any({}, {}, {"If-None-Match": "*"}), names=client.own("stream"))


def append(client: Client) -> Ask:
    batch = client.batches.next(only_json=client.chance.random() < 0.5)
    stamps = client.any({}, {}, {"Idempotency-Key": f"{client.name}.{client.chance.randrange(20)}"}, {
        "Producer-Id": f"{client.name}.{client.chance.randrange(3)}", "Producer-Epoch": "1",
        "Producer-Seq": str(next(client.sequence))})
    return Ask(batch.body, {**batch.headers, **stamps}, batch.query)


def upload(client: Client) -> Ask:
    lines = [client.any('{"n":1}', "text", "[2]", "") for _ in range(client.any(0, 3, 3000))]
    stamps = client.any({}, {"Idempotency-Key": f"{client.name}.{client.chance.randrange(5)}"})
    return Ask("\n".join(lines).encode(), stamps)


def read(client: Client) -> Ask:
    if client.chance.random() < 0.35:
        form = client.any("live=sse", "live=sse&batch=true", "live=ndjson", "wait=1s&limit=3", "live=sse&where=n=1")
        return Ask(query=f"?{form}&from={client.place()}", is_live=True)
    accept = client.any("application/json", "application/x-ndjson", "application/octet-stream;framing=length")
    query = client.any("", "?limit=2", "?from=tail", "?key=u1", "?wait=10ms&from=tail", "?max_bytes=1",
                       "?from=earliest&where=_offset>1&select=_key", "?format=csv", "?format=csv&key=u1&limit=2")
    return Ask(headers={"Accept": accept}, query=query)


def statement(client: Client) -> Ask:
    columns = client.any("count(*)", "_key, _value", "no_such_function(1)")
    sql = f'SELECT {columns} FROM "{client.some("stream")}"'
    return Ask({"sql": sql}, query="?format=" + client.any("json", "ndjson", "csv", "events"))


def statement_in_url(client: Client) -> Ask:
    ask = statement(client)
    return Ask(query=f"{ask.query}&{urllib.parse.urlencode(ask.body)}")


def ensure_subscription(client: Client) -> Ask:
    fields = {"stream": client.some("stream"), "start": client.place(), "ordering": client.any("key", "shard", "none")}
    if client.chance.random() < 0.5:
        fields["dead_letter"] = {"stream": client.some("stream")}
    fields |= client.any({}, {}, {"where": "_offset % 2 = 0"})
    if client.chance.random() < 0.4:
        fields["delivery"] = client.soak.webhook(client.any("record", "cloudevents", "batch"))
    else:
        fields |= {"ack_deadline": client.any("100ms", "30s"), "backoff": [], "max_deliveries": 2}
    return Ask(fields, names=client.own("subscription"))


def pull(client: Client) -> Ask:
    is_live = client.chance.random() < 0.2
    wanted = {"max_messages": client.any(1, 10, 100), "wait": "1s" if is_live else client.any("0s", "5ms")}
    wanted |= client.any({}, {"consumer": f"{client.name}.{client.chance.randrange(3)}"})
    return Ask(wanted, names={"subscription": client.some("subscription")}, is_live=is_live)


def settle(client: Client) -> Ask:
    if not client.settling:
        return Ask({"ack": []})
    name = client.settling[0][0]
    ids = [one for subscription, one in client.settling if subscription == name]
    client.settling = deque([one for one in client.settling if one[0] != name], maxlen=50)
    return Ask(client.any(
        {"ack": ids}, {"ack": ids}, {"nak": [{"ack_id": one, "delay": "10ms"} for one in ids]},
        {"extend": [{"ack_id": one, "by": "1s"} for one in ids]}, {"term": [{"ack_id": one} for one in ids]},
    ), names={"subscription": name})


def ensure_connector(client: Client) -> Ask:
    if client.chance.random() < 0.3:
        return Ask({"type": "destination-odd", "config": SINK, "stream": client.some("stream")},
                   names=client.own("connector"))
    behaviour = client.any("count", "count", "count", "rubbish", "half_line", "nothing")
    return Ask({
        "type": "source-odd", "config": {"behaviour": behaviour, "count": 200, "pause": 0.01},
        "schedule": client.any("once", "continuous", "every 1h"),
        "streams": [{"name": "numbers", "stream": client.some("stream")}]}, names=client.own("connector"))


def rows(client: Client) -> Ask:
    query = client.any("", "?fresh=false", "?live=sse", "?live=ndjson")
    return Ask(query=query, is_live="live" in query)


SINK = {"behaviour": "prompt", "path": "/dev/null"}
TYPES = ("source-odd", "destination-odd")
KEPT = {"stream": ["kept", "kept.dead"], "subscription": ["kept-pull", "kept-hook"], "connector": ["kept-sink"]}
"""What is there all the time, so that what grows with each use of one thing is seen as well."""

Way = Callable[[Client], Ask]
PLAIN: Way = lambda client: Ask()  # noqa: E731
LIST: Way = lambda client: Ask(query=client.any("", "?page_size=1", "?page_size=1000"))  # noqa: E731
HOOK: Way = lambda client: Ask(names={"subscription": client.some("subscription")})  # noqa: E731
FORCE = ("", "?force=true", "?force=true")
RESET: Way = lambda client: Ask(query=client.any(*FORCE))  # noqa: E731
TRY: Way = lambda client: Ask({"config": {"behaviour": client.any("count", "no such")}})  # noqa: E731
WAYS: dict[str, tuple[int, Way]] = {
    "listStreamResources": (1, LIST), "listTokenResources": (1, LIST),
    "listStreams": (1, LIST), "ensureStream": (4, ensure_stream), "getStream": (1, PLAIN), "listShards": (1, LIST),
    "changeStream": (2, lambda client: Ask({"labels": {"a": client.any("1", "2", None)}})),
    "deleteStream": (2, lambda client: Ask(query=client.any("", "?force=true"), names=client.own("stream"))),
    "trimStream": (1, lambda client: Ask(
        {"before": client.any("tail", "@2026-01-01T00:00:00Z")}, query=client.any(*FORCE))),
    "eraseKey": (2, lambda client: Ask(
        {"key": client.any("k", "none")}, query=client.any("", "", "?dry_run=true"),
        names={"stream": client.some("stream")})),
    "dismissErasureCopies": (1, PLAIN),
    "listErasures": (1, LIST), "getErasure": (1, lambda client: Ask(names=client.erasure)), "getTier": (1, PLAIN),
    "getTable": (1, PLAIN), "listStreamRejections": (1, PLAIN),
    "closeStream": (1, lambda client: Ask(names=client.own("stream"))),
    "createDurableStream": (2, lambda client: Ask(
        [1], client.any({}, {"Stream-Forked-From": f"/v1/stream/{client.some('stream')}"}),
        names=client.own("stream"))),
    "appendToDurableStream": (3, lambda client: Ask(client.any({"n": 1}, [1, 2]))),
    "readDurableStream": (3, lambda client: client.any(PLAIN(client), Ask(query="?offset=-1&live=sse", is_live=True))),
    "describeDurableStream": (1, PLAIN), "deleteDurableStream": (1, lambda client: Ask(names=client.own("stream"))),
    "trimShard": (2, lambda client: Ask({"before": client.any("tail", "0", "5", "99999")}, query=client.any(*FORCE))),
    "appendToStream": (30, append), "appendToShard": (10, append), "readStream": (12, read), "readShard": (12, read),
    "uploadToStream": (3, upload), "uploadToShard": (2, upload), "takeBackup": (1, PLAIN),
    "exportErasureList": (1, PLAIN), "applyErasureList": (1, lambda client: Ask(client.erasure_list)),
    "listSubscriptions": (1, LIST), "ensureSubscription": (5, ensure_subscription), "getSubscription": (2, PLAIN),
    "changeSubscription": (3, lambda client: Ask(client.any(
        {"max_in_flight": client.any(10, 100)}, {"dead_letter": None}, {"delivery": {"headers": {"x-a": "b"}}}))),
    "deleteSubscription": (2, lambda client: Ask(names=client.own("subscription"))),
    "rotateSecret": (1, lambda client: Ask({"expire_after": "1s"})), "testWebhook": (2, HOOK),
    "listAttempts": (2, HOOK), "resendAttempt": (4, lambda client: Ask(names=client.attempt)),
    "listRetries": (1, HOOK), "retryNow": (1, HOOK), "createEndpointLink": (1, HOOK),
    "pull": (12, pull), "settle": (12, settle),
    "streamMessages": (4, lambda client: Ask(query=client.any("", "?consumer=a&max_in_flight=3"), is_live=True)),
    "listConsumers": (1, LIST), "listInFlight": (1, LIST), "listDeadLetters": (2, LIST),
    "replayDeadLetters": (1, PLAIN), "replay": (1, lambda client: Ask({"from": client.place()})),
    "seek": (2, lambda client: Ask({"to": client.place()})), "pause": (1, PLAIN), "resume": (2, PLAIN),
    "ensureQuery": (2, lambda client: Ask({"sql": "SELECT _key FROM kept", "into": "kept.dead", "start": "tail"})),
    "ensureView": (2, lambda client: Ask({"sql": "SELECT _shard, count(*) FROM kept GROUP BY _shard"})),
    "changeQuery": (1, lambda client: Ask({"dead_letter": None})),
    "changeView": (1, lambda client: Ask(
        {"keep": client.any(None, "1h")}, query=client.any("", "?rebuild=true&force=true"))),
    **{f"{verb}{kind}": (1, PLAIN) for verb in ("get", "delete", "pause", "resume") for kind in ("Query", "View")},
    "resetQuery": (1, RESET), "resetView": (1, RESET),
    "listQueries": (1, LIST), "listViews": (1, LIST), "listRows": (2, rows), "getRow": (2, rows),
    "eraseRow": (1, lambda client: Ask({"key": client.any("0", "none")}, query=client.any("", "?dry_run=true"))),
    "getViewErasure": (1, lambda client: Ask(names=client.row_erasure)),
    "listConnectorTypes": (1, LIST), "getConnectorType": (1, PLAIN), "checkConfiguration": (1, TRY),
    "discoverStreams": (1, TRY), "listConnectors": (1, LIST), "ensureConnector": (2, ensure_connector),
    "getConnector": (2, PLAIN), "changeConnector": (1, lambda client: Ask({"config": {"count": client.any(10, 200)}})),
    "deleteConnector": (1, lambda client: Ask(names=client.own("connector"))), "pauseConnector": (1, PLAIN),
    "resumeConnector": (1, PLAIN), "restartConnector": (1, PLAIN), "resetConnector": (1, RESET),
    "dismissConnector": (1, PLAIN),
    "dismissLoss": (1, lambda client: Ask(query="?type=subscription&name=none")),
    "getCheckpoint": (1, PLAIN), "readLogs": (2, read),
    "getCluster": (1, PLAIN), "listNodes": (1, LIST), "drainNode": (1, PLAIN), "resumeNode": (1, PLAIN),
    "enablePools": (1, PLAIN), "finishUpgrade": (1, PLAIN), "verifyCluster": (1, PLAIN),
    "followCluster": (1, PLAIN), "livez": (1, PLAIN), "readyz": (1, PLAIN), "metrics": (1, PLAIN),
    "openapi": (1, PLAIN), "docs": (1, PLAIN), "home": (1, PLAIN), "console": (1, PLAIN),
    "runSQL": (3, statement), "whoami": (1, PLAIN), "listProblems": (1, PLAIN), "getHistory": (1, PLAIN),
    "browseStream": (2, lambda client: Ask(query=client.any("", "?direction=forward", "?where=_offset>1"))),
    "readStreams": (2, lambda client: Ask(query=client.any("?streams=kept,none&limit=50", "?prefix=&from=-1"))),
    "getLastRecord": (2, lambda client: Ask(names={"key": client.any("u1", "u1", "u1", "none")})),
    "getSQLResult": (2, statement_in_url),
    "listNodeShards": (1, LIST), "getAttemptRequest": (2, lambda client: Ask(names=client.attempt)),
    "consolePage": (1, PLAIN), "consoleDetailPage": (1, PLAIN), "consoleAsset": (1, PLAIN),
    "getJavaScriptClient": (1, PLAIN),
    # With the first token every request would need one: these find none, and make none.
    "ensureInbox": (3, lambda client: Ask({"stream": "kept", "scheme": "url", "secret": "s" * 24})),
    "receiveWebhook": (3, lambda client: Ask({"n": 1}, query="?secret=" + client.any("s", "s", "x") * 24)),
    "receiveSegmentBatch": (1, lambda client: Ask({"batch": [{"n": 1}]}, query="?secret=" + "s" * 24)),
    "probeInbox": (1, lambda client: Ask(query="?secret=" + "s" * 24)),
    "listInboxes": (1, LIST), "getInbox": (1, PLAIN), "listInboxRejections": (1, PLAIN), "deleteInbox": (1, PLAIN),
    "changeInbox": (1, lambda client: Ask({"raw": None})),
    "rotateInboxSecret": (1, lambda client: Ask({"secret": "s" * 24})),
    "listTokens": (1, LIST), "ensureToken": (1, lambda client: Ask({"scopes": ["streams:read:*"]})),
    "getToken": (1, PLAIN), "changeToken": (1, lambda client: Ask({"labels": {"a": "b"}})), "deleteToken": (1, PLAIN),
    "rotateToken": (1, PLAIN), "makeTicket": (1, lambda client: Ask({"path": "/v1/streams/kept/records"})),
    "signIn": (1, PLAIN), "signOut": (1, PLAIN)}
ROUTES = routes()


class Soak:
    """A server with what stays there, and its clients."""

    def __init__(self, server: ConnectorServer, receiver: Receiver, seed: int, pause: float = 0):
        self.server, self.receiver, self.seed, self.pause = server, receiver, seed, pause
        self.samples: list[Sample] = []
        self.used: Counter[str] = Counter()
        self.node = server.get("/v1/cluster").json["node"]
        for name in KEPT["stream"]:
            server.create(name, {"shards": 2})
        for path, fields in {
                "subscriptions/kept-pull": {"backoff": [], "max_deliveries": 2, "dead_letter": {"stream": "kept.dead"}},
                "subscriptions/kept-hook": {"delivery": self.webhook("record")},
                "connectors/kept-sink": {"type": "destination-odd", "config": SINK}}.items():
            answer = server.request("PUT", f"/v1/{path}", {"stream": "kept", **fields})
            assert answer.status == 201, answer
        # It begins with the first record, and stays.
        server.append("kept", "first")
        server.wait_program("odd_connector")
        self.least = counts(server)
        self.clients = [Client(self, number) for number in range(CLIENTS)]

    def webhook(self, form: str) -> dict:
        return {"type": "webhook", "url": self.receiver.url, "format": form, "retry": ["100ms"], "timeout": "2s"}

    def round(self, cards: int | None = None) -> None:
        """Everybody works, with so many requests or a whole deck; then everything is deleted, and counted."""
        with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
            jobs = [pool.submit(client.work, cards) for client in self.clients]
        for job in jobs:
            job.result()
        self.samples.append(Sample(sum(client.count for client in self.clients), self.quiet()))

    def quiet(self) -> dict[str, float]:
        """What is counted once as little goes on as ever, or does not come to that."""
        self.clean()
        self.restore()
        deadline = time.monotonic() + PATIENCE
        while True:
            found = counts(self.server)
            busy = [name for name in found if name.startswith(PASSING) and found[name] > self.least.get(name, 0)]
            if not busy or time.monotonic() > deadline:
                return found
            time.sleep(0.05)
            # A request whose client hung up may have made something late.
            self.clean()

    def clean(self) -> None:
        """Deletes everything but what stays."""
        for collection in ("queries", "views", "inboxes"):
            for one in self.server.get(f"/v1/{collection}?page_size=1000").json["items"]:
                self.server.request("DELETE", f"/v1/{collection}/{one['name']}")
        for kind, kept in reversed(KEPT.items()):
            for one in self.server.get(f"/v1/{kind}s?page_size=1000").json["items"]:
                if one["name"] not in kept:
                    self.server.request("DELETE", f"/v1/{kind}s/{one['name']}" + "?force=true" * (kind == "stream"))

    def restore(self) -> None:
        """Has what stays be as it was."""
        for path in [f"subscriptions/{name}" for name in KEPT["subscription"]] + ["connectors/kept-sink"]:
            self.server.request("POST", f"/v1/{path}:resume")
        for name in KEPT["subscription"]:
            self.server.request("POST", f"/v1/subscriptions/{name}:seek", {"to": "tail"})
        for name in KEPT["stream"]:
            self.server.request("POST", f"/v1/streams/{name}:trim?force=true", {"before": "tail"})
        self.receiver.posts.clear()
        self.receiver.unsigned.clear()

    def faults(self) -> list[str]:
        """What was wrong with the answers, as the server counts them: 500, or a route that nobody gets to use."""
        text = self.server.get("/metrics").body.decode()
        answers = re.findall(r'_requests_total{operation="(\w+)",status="(\d+)"} (\d+)', text)
        well = {operation for operation, status, _ in answers if status < "300"} | NEVER_WELL
        found = [f"{operation}: 500, {count} times" for operation, status, count in answers if status == "500"]
        # What is asked for may be gone, so that a few times say nothing.
        return found + [f"{operation} never went well, of {times} times" for operation, times in self.used.items()
                        if operation not in well and times >= 30]


NEVER_WELL = {
    "drainNode", "enablePools", "verifyCluster", "ensureToken", "getToken", "changeToken", "deleteToken", "rotateToken",
    "createEndpointLink"}
"""What a server refuses that is by itself, and has no token."""
PASSING = (
    "millrace_connections", "millrace_live_readers", "millrace_streams", "millrace_subscriptions",
    "millrace_connectors", "millrace_webhook_requests_in_flight", "millrace_subscription_in_flight", "child processes",
    "millrace_erasure_")
"""What ends by itself soon after a round."""


@contextlib.contextmanager
def soaking(seed: int, pause: float = 0) -> Iterator[Soak]:
    """A small server that has started. It soon notices who is gone, so that a round need not wait for that."""
    settings = "--webhook-allow 127.0.0.0/8 --loops 2 --heartbeat 1s --head-timeout 2s --body-timeout 2s".split()
    settings += ["--sql-idle-timeout", "300ms", "--erase-interval", "200ms", "--erasure-list-age", "1s"]
    chance = random.Random(seed)
    answers = [204] * 16 + [500, 500, (200, {}, b"thanks"), None]
    # glibc keeps an arena for each thread, and each grows for long: one tells sooner what is really held.
    allocator = {"MALLOC_ARENA_MAX": "1", "MALLOC_TRIM_THRESHOLD_": "131072"}
    with (Receiver(lambda post: chance.choice(answers)) as receiver,
          ConnectorServer(arguments=settings, environment=allocator) as server):
        running = Soak(server, receiver, seed, pause)
        try:
            yield running
            server.stop()
        except (OSError, http.client.HTTPException):
            server.process.wait(PATIENCE)
        if server.process.returncode != 0:
            last = [[*client.last] for client in running.clients]
            raise Fault(f"seed {seed}: {server.process.returncode} after {last}:\n{server.log_text()}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seed", type=int, default=42)
    parser.add_argument("--seconds", type=float, default=60, help="begin no other round after so long")
    parser.add_argument("--pause", type=float, default=0.005, help="seconds between two requests of a client")
    parser.add_argument("--samples", type=pathlib.Path, help="a file that takes what was counted after each round")
    arguments = parser.parse_args()
    started = told = time.monotonic()
    with soaking(arguments.seed, arguments.pause) as soak:
        while (now := time.monotonic()) - started < arguments.seconds or len(soak.samples) < 13:
            soak.round()
            if arguments.samples:
                with arguments.samples.open("a") as file:
                    print(json.dumps([now - started, *soak.samples[-1]]), file=file)
            if now - told > 60:
                told = now
                print(f"{soak.samples[-1].requests:,} requests in {now - started:,.0f} s", flush=True)
        found = [*map(str, judge(soak.samples)), *soak.faults()]
    if found:
        sys.exit("\n".join([*found, f"That was with seed {arguments.seed}."]))
    print(f"Nothing grew in {soak.samples[-1].requests:,} requests and {len(soak.samples)} rounds.")


if __name__ == "__main__":
    main()
