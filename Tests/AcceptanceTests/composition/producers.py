"""The resources that bring records into the graph: clients that append, inboxes and source connectors."""

import itertools
import json
import random

from support.inboxes import github_headers

from .client import Client
from .model import DELETE_MARKER, describe_missing, duplicates
from .resource import Resource

IDS_PER_WRITER = 1_000_000
KEYS_PER_APPENDER = 17
INBOX_SECRET = "composition-test-secret"


class Sender(Resource):
    """Sends records over HTTP. An acknowledged record is stored once, and a rejected record is never stored."""

    is_pausable = False
    external = ("ids", "not_rejected")

    def __init__(self, graph, tenant, stream):
        super().__init__(graph, tenant, stream)
        self.writer = graph.next_number()
        self.ids = itertools.count(self.writer * IDS_PER_WRITER)
        self.log = stream.log
        self.acknowledged, self.not_rejected = set(), set()
        self.last_response = None

    def request(self, values, port):
        raise NotImplementedError

    def send(self, count, pad_bytes=0):
        ids = itertools.islice(self.ids, count)
        values = [{"id": id, "writer": self.writer, "pad": "x" * pad_bytes} for id in ids]
        self.deliver(values, random.choice(self.graph.deployment.ports))

    def deliver(self, values, port):
        ids = [value["id"] for value in values]
        response = self.last_response = self.request(values, port)
        if response.status == 200:
            self.acknowledged.update(ids)
        if response.status in (0, 200) or response.json.get("applied") != "no":
            self.not_rejected.update(ids)

    @property
    def is_rejected(self):
        return self.last_response is not None and self.last_response.status != 200

    def work(self):
        if self.is_rejected:
            self.produce()

    def compare(self):
        if self.log is not self.stream.log:
            # The requests around a deletion can have reached either incarnation.
            self.log = self.stream.log
            self.acknowledged = set()
            self.produce()
            return "has not written to the new stream"
        stored = [entry.id for entry in self.log.written_by(self.writer)]
        assert not duplicates(stored), "Records were stored twice"
        assert not set(stored) - self.not_rejected, "Rejected records were stored"
        if not self.log.is_deleted:
            assert not self.acknowledged - set(stored), "Acknowledged records are missing"
        return f"gets {self.last_response}" if self.is_rejected else None

    def before_backup(self):
        self.backed_up = set(self.acknowledged)

    def after_restore(self):
        self.acknowledged = self.backed_up


class Appender(Sender):
    """A client of the tenant. The server has no status for it, so the response must explain each rejection."""

    type = "client"

    def create(self):
        self.exists = True

    def delete(self):
        self.exists = False

    def sample(self):
        pass

    def produce(self):
        self.send(3)

    def request(self, values, port):
        # As a table, the stream has inserts, updates and deletes.
        for value in values:
            value["row"] = f"{self.writer}-{value['id'] % KEYS_PER_APPENDER}"
            value[DELETE_MARKER] = "2026-01-01T00:00:00Z" if value["id"] % 11 < 3 else None
        lines = "".join(json.dumps(value) + "\n" for value in values)
        path = f"{self.stream.path}/records?key_pointer=/row&create=false"
        return self.tenant.client.send("POST", path, lines, {"Content-Type": "application/x-ndjson"}, port)

    def compare(self):
        difference = super().compare()
        causes = {
            "stream_not_found": not self.stream.exists, "stream_closed": self.stream.log.is_closed,
            "quota_full": self.tenant in self.graph.conditions, "disk_full": "disk" in self.graph.conditions}
        if self.is_rejected and self.last_response.status and causes.get(self.last_response.json["code"]):
            return None
        return difference


class Inbox(Sender):
    """Its sender repeats each rejected event, because the node that rejected it lists a problem until then."""

    type, collection = "inbox", "inboxes"

    def settings(self):
        self.rejected = []
        """Pairs of an event and the port that has rejected it."""
        return {"stream": self.stream.name, "scheme": "github", "secret": INBOX_SECRET, "key_pointer": "/id"}

    def produce(self):
        self.send(1)

    def deliver(self, values, port):
        super().deliver(values, port)
        if self.last_response.status not in (0, 200):
            self.rejected.append((values, port))

    def work(self):
        ports = self.graph.deployment.ports
        while self.rejected:
            values, port = self.rejected[0]
            super().deliver(values, port if port in ports else random.choice(ports))
            if self.is_rejected:
                return
            del self.rejected[0]
        super().work()

    def after_restore(self):
        super().after_restore()
        self.rejected = []

    def request(self, values, port):
        body = json.dumps(values[0])
        headers = github_headers(INBOX_SECRET, body, str(values[0]["id"]))
        return Client(self.graph.deployment).send("POST", f"/hooks/{self.name}", body, headers, port)


class Source(Resource):
    """A connector that stores each released record exactly once. It resends what a restore has lost."""

    type, collection = "connector", "connectors"

    def settings(self):
        self.writer, self.log, self.released = self.graph.next_number(), self.stream.log, 0
        self.gate = self.graph.directory / f"gate{self.writer}"
        self.gate.write_text("0")
        config = {
            "behaviour": "numbered", "gate": str(self.gate), "writer": self.writer,
            "first": self.writer * IDS_PER_WRITER}
        return {
            "type": "source-numbered", "config": config, "schedule": "continuous",
            "streams": [{"name": "numbers", "stream": self.stream.name}]}

    def produce(self):
        self.released += 2
        temporary = self.gate.with_suffix(".new")
        temporary.write_text(str(self.released))
        temporary.replace(self.gate)

    def compare(self):
        stored = [entry.id - self.writer * IDS_PER_WRITER for entry in self.log.written_by(self.writer)]
        assert not duplicates(stored), "Records were stored twice"
        assert set(stored) <= set(range(self.released)), "The stream has records that the source did not emit"
        if self.log.is_deleted:
            return "writes to a deleted stream"
        return describe_missing(set(range(self.released)) - set(stored))

    def after_restore(self):
        self.released = int(self.gate.read_text())
