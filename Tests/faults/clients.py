"""Clients that go on whatever happens, through all nodes, and write down what they did and saw."""

import collections
import http.client
import json
import math
import random
import threading
import time

from history import Append, Change, Delivery, Seen, Settled, Shown, Tail, record_in, value


JSON = {"Content-Type": "application/json"}


class Client(threading.Thread):
    """One of many at one stream (and the subscription of the same name), each with chance of its own from the seed."""

    patience = 30
    """Seconds after which it gives up an answer."""

    def __init__(self, name, stream, nodes, history, seed):
        super().__init__(name=name, daemon=True)
        self.stream, self.nodes, self.history = stream, nodes, history
        self.random = random.Random(f"{seed}/{stream}/{name}")
        self.over, self.failure = threading.Event(), None
        self.node, self.connection = None, None

    def run(self):
        try:
            while not self.over.is_set():
                self.turn()
        except Exception as failure:  # shown by end()
            self.failure = failure
        finally:
            self.leave()

    def end(self, seconds=60):
        self.over.set()
        self.join(seconds)
        assert not self.is_alive(), f"{self.name} did not end within {seconds} s"
        if self.failure:
            raise self.failure

    def leave(self):
        """Another node, the next time."""
        if self.connection:
            self.connection.close()
        self.connection = None

    def call(self, method, path, body=None, headers=None):
        """An answer's status and document, from the node of before or, at first and after trouble, from any.

        Raises Refused if nothing was sent, OSError or HTTPException if nobody knows.
        """
        if self.connection is None or self.node not in self.nodes:
            self.connect()
        try:
            self.connection.request(method, path, body, headers or {})
            answer = self.connection.getresponse()
            text = answer.read()
        except (OSError, http.client.HTTPException):
            self.leave()
            raise
        # The answer may have said that it is the connection's last.
        if answer.status >= 500 or self.connection.sock is None or self.random.random() < 0.02:
            self.leave()
        return answer.status, json.loads(text) if text else None

    def connect(self):
        """To any node that takes connections."""
        self.leave()
        error = OSError("there is no node")
        # One that gave no answer comes last.
        for node in sorted(self.random.sample(self.nodes, len(self.nodes)), key=lambda node: node is self.node):
            connection = http.client.HTTPConnection(node.place.host, node.port, timeout=2)
            try:
                connection.connect()
            except OSError as failure:
                error = failure
                continue
            connection.sock.settimeout(self.patience)
            self.node, self.connection = node, connection
            return
        raise Refused(str(error)) from error


class Refused(Exception):
    """No connection: nothing was sent."""


def answered(status, document):
    """An append's outcome, ranges and words, from its answer."""
    if status == 200:
        return "ok", tuple(
            (one["shard"], int(one["start"]), int(one["end"])) for one in document["ranges"]), ""
    assert document["applied"] in ("no", "maybe"), document
    return document["applied"] if document["retryable"] else "never", (), (
        f"{status} {document['code']}: {document['detail']}")


class Requests:
    """What one program appends. With a producer's fields up to five requests are under way at once: those of five
    numbers that follow each other, and the very first alone."""

    UNDER_WAY = 5

    def __init__(self, name, seed, path, once):
        self.name, self.path, self.once = name, path, once
        self.random = random.Random(f"{seed}/{name}")
        self.number = self.sequence = 0
        self.open = set()
        self.answered = threading.Condition()

    def take(self):
        """The next one's number and rows, once the fifth before it is answered; None if that takes long."""
        with self.answered:
            if not self.answered.wait_for(
                    lambda: 0 not in self.open
                    and self.sequence - min(self.open, default=self.sequence) < self.UNDER_WAY, timeout=1):
                return None
            keys = [f"{self.name}.{self.random.randrange(12)}" for _ in range(self.random.choice((1, 1, 2, 10)))]
            rows = [value(self.name, self.number + n, key) for n, key in enumerate(keys)]
            self.number += len(rows)
            self.open.add(sequence := self.sequence)
            self.sequence += 1
            return sequence, rows

    def end(self, sequence):
        with self.answered:
            self.open.remove(sequence)
            self.answered.notify_all()


class Writer(Client):
    """Sends requests, one at a time: each once; or, with a producer's fields, again and again until it is acknowledged.
    Several that share a producer's requests send them in any order."""

    def __init__(self, *place, requests, pause=0.02):
        super().__init__(*place)
        self.requests, self.once, self.pause = requests, requests.once, pause
        self.repeats = 0
        if self.once:
            self.patience = 3

    def turn(self):
        taken = self.requests.take()
        if taken is None:
            return
        sequence, rows = taken
        self.over.wait(self.random.uniform(0, 2 * self.pause))
        began, (outcome, ranges, words) = time.monotonic(), self.append(sequence, rows)
        self.history.add(Append(
            tuple(record_in(row) for row in rows), began, time.monotonic(), outcome, ranges,
            self.node.name if self.node else "", words, self.once))
        self.requests.end(sequence)
        if outcome != "ok":
            self.over.wait(0.1)

    def append(self, sequence, rows):
        headers = {"Content-Type": "application/x-ndjson"}
        if self.once:
            headers |= {"Producer-Id": self.requests.name, "Producer-Epoch": "1", "Producer-Seq": str(sequence)}
        body = "".join(json.dumps(row) + "\n" for row in rows)
        given_up = None
        while True:
            try:
                result = answered(*self.call(
                    "POST", f"/v1/streams/{self.stream}/{self.requests.path}?key_pointer=/k", body, headers))
            except Refused as error:
                result = "no", (), str(error)
            except (OSError, http.client.HTTPException) as error:
                result = "maybe", (), repr(error)
            if result[0] in ("ok", "never") or not self.once:
                return result
            self.repeats += 1
            # What it began it finishes, also when it is told to end: for a while.
            if self.over.is_set():
                given_up = given_up or time.monotonic() + 40
                if time.monotonic() > given_up:
                    return "maybe", (), result[2]
            time.sleep(0.1)


class Tailer(Client):
    """Follows the whole stream by events, and goes on at its last id through any node when a connection ends."""

    def __init__(self, *place):
        super().__init__(*place)
        self.tail, self.last_id = Tail(self.name), None
        self.history.add(self.tail)

    def turn(self):
        node = self.random.choice(self.nodes)
        connection = http.client.HTTPConnection(node.place.host, node.port, timeout=3)
        headers = {"Accept": "text/event-stream"}
        if self.last_id:
            headers["Last-Event-ID"] = self.last_id
        response = None
        try:
            connection.request("GET", f"/v1/streams/{self.stream}/records?from=earliest", headers=headers)
            response = connection.getresponse()
            assert response.status == 200, (response.status, response.read())
            self.tail.joints.append(len(self.tail.records))
            self.follow(response)
        except (OSError, http.client.HTTPException):
            self.over.wait(0.1)
        finally:
            if response:
                response.close()
            connection.close()

    def follow(self, response):
        """An event counts when its empty line has come; its id is the place behind it."""
        event, data, id = None, None, None
        # A connection lasts some seconds, so that there are many joints.
        until = time.monotonic() + self.random.uniform(2, 20)
        while not self.over.is_set():
            line = response.readline()
            if not line:
                return
            name, _, text = line.decode().rstrip("\n").partition(": ")
            if name == "event":
                event = text
            elif name == "data":
                data = json.loads(text)
            elif name == "id":
                id = text
            elif name == "" and data is not None:
                assert event != "gap", data
                if event == "record":
                    self.tail.records.append((data["shard"], int(data["offset"]), record_in(data.get("value"))))
                self.last_id = id or self.last_id
                if event == "problem" or time.monotonic() > until:
                    return
                event = data = id = None


class Worker(Client):
    """Pulls messages of the subscription and acknowledges most of them."""

    forgets = 0.05
    """Of its answers, the share whose messages it leaves to come again."""

    def turn(self):
        asked = time.monotonic()
        try:
            status, answer = self.call("POST", f"/v1/subscriptions/{self.stream}:pull", json.dumps(
                {"max_messages": 50, "wait": "1s", "consumer": self.name}), JSON)
            if status != 200:
                assert status in (429, 500, 502, 503, 504), (status, answer)
                self.over.wait(0.1)
                return
            messages = answer["messages"]
            self.history.add(*(
                Delivery(place(one), record_in(one["record"].get("value")), asked) for one in messages))
            if messages and self.random.random() >= self.forgets:
                self.acknowledge(messages)
        except (Refused, OSError, http.client.HTTPException):
            self.over.wait(0.1)

    def acknowledge(self, messages):
        try:
            status, answer = self.call("POST", f"/v1/subscriptions/{self.stream}:ack", json.dumps(
                {"ack": [one["ack_id"] for one in messages]}), JSON)
        except (OSError, http.client.HTTPException):
            self.history.add(*(Settled(place(one), math.inf) for one in messages))
            raise
        if status != 200 and answer["applied"] != "no":
            self.history.add(*(Settled(place(one), math.inf) for one in messages))
        if status == 200:
            heard = time.monotonic()
            self.history.add(*(
                Settled(place(one), heard) for one, result in zip(messages, answer["results"])
                if result["status"] == "ok"))


def place(message):
    return message["record"]["shard"], int(message["record"]["offset"])


class Looker(Client):
    """Asks one node again and again where the shards end, in each way there is, and what became of the catalog."""

    def __init__(self, *place, shards, kept):
        super().__init__(*place)
        self.shard_count, self.kept = shards, kept
        """Names of what keepers keep."""
        self.cursor, self.due = "from=earliest", collections.Counter()
        self.subscribed = 0

    def turn(self):
        # What a node is asked while it stands still it answers when it wakes: new questions are the sharpest then.
        self.patience = self.random.choice((0.5, 0.5, 1, 6))
        looks, weights = zip((self.page, 8), (self.last, 8), (self.shards, 8), (self.further, 4), (self.catalog, 16),
                             (self.start_at_tail, 1))
        try:
            self.random.choices(looks, weights)[0]()
        except (Refused, OSError, http.client.HTTPException):
            pass
        self.leave()
        self.over.wait(0.03)

    def ask(self, path):
        """The document with the times of question and answer; None if it failed, as any request may."""
        asked = time.monotonic()
        status, document = self.call("GET", f"/v1/streams/{self.stream}/{path}")
        times = asked, time.monotonic()
        if status == 200:
            return document, times
        if not document["retryable"]:
            # 416 says where the shard ends; a stream or a shard that is not there shows nothing at all.
            self.saw(f"{path}: {status} {document['code']}", times, document.get("shard", 0), document.get("tail", 0))
        return None, times

    def saw(self, how, times, shard, tail, records=()):
        self.history.add(Seen(how, self.node.name, shard, int(tail), *times, tuple(records)))

    def page(self):
        """From where something was acknowledged a moment ago."""
        ranges = [one for append in self.history.appends[-20:] if append.outcome == "ok" for one in append.ranges]
        if ranges:
            shard, *ends = self.random.choice(ranges)
            self.saw_page(shard, self.random.choice(ends))

    def last(self):
        self.saw_page(self.random.randrange(self.shard_count), -self.random.randint(1, 50))

    def saw_page(self, shard, first):
        path = f"shards/{shard}/records?from={first}"
        page, times = self.ask(path)
        if page is None:
            return
        rows = [(int(one["offset"]), record_in(one.get("value"))) for one in page["records"]]
        if first < 0 and rows and rows[0][0] > 0:
            self.saw(path, times, shard, rows[0][0] - first)
        if page["up_to_date"]:
            self.saw(path, times, shard, rows[-1][0] + 1 if rows else max(first, 0), rows)

    def shards(self):
        document, times = self.ask("shards")
        for one in document["items"] if document else ():
            self.saw("shards", times, one["shard"], one["tail"])

    def further(self):
        """All that came since it asked before."""
        page, times = self.ask(f"records?limit=10000&{self.cursor}")
        if page is None:
            return
        self.cursor = f"cursor={page['cursor']}"
        self.due.update(one["shard"] for one in page["records"])
        for shard in range(self.shard_count) if page["up_to_date"] else ():
            self.saw("records?cursor=", times, shard, self.due[shard])

    def start_at_tail(self):
        """A new subscription's floor is where it starts: at the tail of some moment until it was answered."""
        self.subscribed += 1
        path, asked = f"/v1/subscriptions/{self.stream}.{self.name}.{self.subscribed}", time.monotonic()
        status, _ = self.call("PUT", path, json.dumps({"stream": self.stream, "start": "tail"}), JSON)
        times = asked, time.monotonic()
        if status != 201:
            return
        status, document = self.call("GET", path)
        for one in document["status"]["shards"] if status == 200 else ():
            self.saw("a subscription's start", times, one["shard"], one["floor"])
        self.call("DELETE", path)

    def catalog(self):
        """One of the things that are changed, by itself or in a list."""
        kind, rest = self.random.choice((("streams", ""), ("streams", "/records"), ("subscriptions", "")))
        name = self.random.choice(self.kept)
        what = path = f"/v1/{kind}/{name}{rest}"
        if not rest and self.random.random() < 0.5:
            path = f"/v1/{kind}?prefix={name}"
        asked = time.monotonic()
        status, document = self.call("GET", path)
        if status == 200 or not document["retryable"]:
            self.history.add(Shown(
                what, state(status, document), f"GET {path}: {status}", self.node.name, asked, time.monotonic()))


def state(status, document):
    """The number of the change that made something what a document shows; None: it is not there."""
    if "items" in document:
        return state(status, document["items"][0]) if document["items"] else None
    if status == 200:
        if "records" in document:
            return max((one["value"]["n"] for one in document["records"]), default=0)
        return int(document["labels"]["n"]) if "labels" in document else document["max_in_flight"]
    # The stream was replaced while it was read.
    return None if status == 404 or document["code"] == "stream_replaced" else document["code"]


class Keeper(Client):
    """Makes, changes and deletes a stream and its subscription, each step through any node that answers."""

    patience = 60
    """What it is not told of may take effect later than what it does next: it gives no living node up."""

    def __init__(self, *place):
        super().__init__(*place)
        self.kept, self.number = f"{self.stream}.{self.name}", 0

    def connect(self):
        super().connect()
        try:
            self.connection.sock.settimeout(1)
            self.connection.request("GET", "/livez")
            self.connection.getresponse().read()
            self.connection.sock.settimeout(self.patience)
        except (OSError, AttributeError, http.client.HTTPException) as error:
            self.leave()
            raise Refused(f"{self.node.name} stands still") from error

    def turn(self):
        stream, subscription = f"/v1/streams/{self.kept}", f"/v1/subscriptions/{self.kept}"
        records = f"{stream}/records"
        self.change("PUT", stream, lambda n: {"labels": {"n": str(n)}}, {stream: True, records: 0})
        self.change("POST", records, lambda n: {"n": n}, {records: True})
        self.change("PUT", subscription, lambda n: {"stream": self.kept, "max_in_flight": n}, {subscription: True})
        for _ in range(self.random.randrange(4)):
            self.change("PATCH", stream, lambda n: {"labels": {"n": str(n)}}, {stream: True})
            self.change("PATCH", subscription, lambda n: {"max_in_flight": n}, {subscription: True})
        self.change("DELETE", subscription, None, {subscription: None})
        self.change("DELETE", stream, None, {stream: None, records: None})

    def change(self, method, path, body, states):
        """Repeats it until it is answered; `states` has what it makes of what, True for its own number."""
        self.number += 1
        headers, is_unsure = {**JSON, "Idempotency-Key": f"{self.name} {self.number}"}, False
        body, began = json.dumps(body(self.number)) if body else None, time.monotonic()
        while True:
            self.leave()
            asked = time.monotonic()
            try:
                status, document = self.call(method, path, body, headers)
                if status < 300 or status == 404 and method == "DELETE" and is_unsure:
                    break
                words = f"{status} {document['code']}: {document['detail']}"
                if not document["retryable"]:
                    self.history.add(Shown(path, words, method, self.node.name, asked, time.monotonic()))
                is_unsure |= document["applied"] != "no"
            except Refused as error:
                words = str(error)
            except (OSError, http.client.HTTPException) as error:
                is_unsure, words = True, repr(error)
            assert asked < began + 60, f"{method} {path} is not done after a minute: {words}"
            time.sleep(0.1)
        ended = time.monotonic()
        self.history.add(*(
            Change(what, self.number if made is True else made, began, ended) for what, made in states.items()))
        self.over.wait(self.random.uniform(0, 0.2))


def read_log(node, stream):
    """The whole stream as this node tells it: {shard: [(offset, record, key)]}."""
    shards, query, given_up = {}, "from=earliest", time.monotonic() + 60
    while True:
        status, body = node.call("GET", f"/v1/streams/{stream}/records?limit=10000&{query}", timeout=60)
        page = json.loads(body)
        if status == 503 and page["retryable"] and time.monotonic() < given_up:
            time.sleep(0.1)  # A shard is on its way to another node, such as one that is back.
            continue
        assert status == 200, (node.name, status, body)
        for one in page["records"]:
            shards.setdefault(one["shard"], []).append(
                (int(one["offset"]), record_in(one.get("value")), one.get("key")))
        if page["up_to_date"]:
            return shards
        query = f"cursor={page['cursor']}"
