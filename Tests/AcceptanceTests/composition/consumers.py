"""The resources that deliver each record at least once: pull subscriptions, webhooks and destination connectors."""

import json
import re

from support.receiver import SECRET, Receiver

from .model import Entry, Filter, Reading, describe_missing
from .resource import Resource


class Consumer(Resource):
    def start_over(self, where):
        self.reading = Reading(self.stream.log, where)
        self.rolled_back = set()
        """Deliveries between a backup and its restore, whose records may no longer exist."""

    def deliveries(self):
        """Returns the set of entries that this incarnation has delivered."""
        raise NotImplementedError

    def reports_loss(self, entries):
        """Whether the server says that these records were trimmed before their delivery."""
        raise NotImplementedError

    def sample(self):
        super().sample()
        self.delivered = self.deliveries()

    def compare(self):
        missing = self.reading.missing(self.delivered - self.rolled_back) - self.delivered
        if self.reading.log.is_deleted:
            return "reads a deleted stream"
        assert not missing & (self.reading.log.trimmed - self.reading.log.discarded), "An unforced trim lost records"
        if missing and missing <= self.reading.log.trimmed:
            return None if self.reports_loss(missing) else f"does not report {len(missing)} trimmed records"
        return describe_missing(missing - self.reading.log.trimmed)

    def check_processed(self, log, entries):
        if log is self.reading.log:
            undelivered = entries.intersection(self.reading.expected) - self.deliveries()
            assert not undelivered, f"The server has trimmed records without `force` before {self} delivered them"

    def before_backup(self):
        self.backed_up = self.deliveries()

    def after_restore(self):
        self.rolled_back |= self.deliveries() - self.backed_up


class Subscription(Consumer):
    type, collection = "subscription", "subscriptions"

    def __init__(self, graph, tenant, stream):
        super().__init__(graph, tenant, stream)
        self.where = graph.rng.choice([None, None, Filter(4)])

    def settings(self):
        self.start_over(self.where)
        return {"stream": self.stream.name, "start": "earliest", **({"where": self.where.sql} if self.where else {})}

    def reports_loss(self, entries):
        """The count also includes records that were filtered out, or delivered but not acknowledged."""
        return int(self.status["status"]["counts"]["missed"]) >= len(entries)

    def claims_completion(self):
        shards = self.status.get("status", {}).get("shards")
        return bool(shards) and all(shard["floor"] == shard["tail"] for shard in shards)


class Pull(Subscription):
    external = ("pulled",)

    def settings(self):
        self.pulled = set()
        return {**super().settings(), "ack_deadline": "2s", "max_deliveries": 1000, "backoff": ["0s"]}

    def work(self):
        client = self.tenant.client
        response = client.send("POST", f"{self.path}:pull", {"max_messages": 1000, "wait": "0s"})
        messages = response.json["messages"] if response.status == 200 else []
        for record in (message["record"] for message in messages):
            self.pulled.add(Entry(record["shard"], int(record["offset"]), record["value"]["id"]))
        if messages:
            client.send("POST", f"{self.path}:ack", {"ack": [message["ack_id"] for message in messages]})

    def deliveries(self):
        return set(self.pulled)


class Webhook(Subscription):
    external = ("receiver",)

    def __init__(self, graph, tenant, stream):
        super().__init__(graph, tenant, stream)
        self.response_status = 204
        self.rate_limit = (0, "0")
        """The number of further requests that get 429, and their Retry-After."""
        self.receiver = Receiver(self.respond).start()

    def respond(self, post):
        remaining, seconds = self.rate_limit
        self.rate_limit = (max(0, remaining - 1), seconds)
        return (429, {"Retry-After": seconds}, b"") if remaining else self.response_status

    def work(self):
        """Only a repair ends a long pause."""
        if self.rate_limit[1] != "0":
            self.tenant.client.send("POST", f"{self.path}:retry")

    def settings(self):
        # The path tells this incarnation's requests from late ones of its predecessor.
        self.suffix = f"/{self.graph.next_number()}"
        delivery = {
            "type": "webhook", "url": self.receiver.url + self.suffix, "secret": SECRET, "timeout": "60s",
            "retry": ["200ms"] * 8}
        return {**super().settings(), "delivery": delivery}

    def deliveries(self):
        assert not self.receiver.unsigned
        pairs = {(post.id, post.json["id"]) for post in self.receiver.accepted}
        assert len(pairs) == len(dict(pairs)), "different records have the same webhook-id"
        return {
            Entry(*post.place, post.json["id"]) for post in self.receiver.accepted if post.path.endswith(self.suffix)}

    def before_action(self, name):
        if name == "resume":
            self.response_status = 204

    def close(self):
        self.receiver.stop()


class Sink(Consumer):
    type, collection = "connector", "connectors"

    def settings(self):
        self.start_over(None)
        self.file = self.graph.directory / f"sink{self.graph.next_number()}.ndjson"
        self.file.touch()
        return {
            "type": "destination-odd", "config": {"behaviour": "prompt", "path": str(self.file)},
            "stream": self.stream.name, "select": "id, _shard AS input_shard, _offset AS input_offset"}

    def deliveries(self):
        *lines, _unfinished = self.file.read_text().split("\n")
        return {Entry(row["input_shard"], row["input_offset"], row["id"]) for row in map(json.loads, lines)}

    def reports_loss(self, entries):
        """A destination logs each gap. Before its first checkpoint, it logs only the number of records."""
        log = self.tenant.client.call("GET", f"{self.path}/logs?from=-1000").body.decode()
        gaps = [tuple(map(int, gap)) for gap in re.findall(r"Records (\d+) to (\d+) of shard (\d+) were removed", log)]
        outside_gaps = [
            entry for entry in entries
            if not any(shard == entry.shard and first <= entry.offset <= last for first, last, shard in gaps)]
        return len(outside_gaps) <= max(map(int, re.findall(r"The first (\d+) records? of the stream", log)), default=0)
