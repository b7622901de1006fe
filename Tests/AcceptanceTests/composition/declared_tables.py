"""Declared tables, whose row routes and ad-hoc SQL must give the model's rows whatever was trimmed."""

import json
import random

from .model import describe_difference
from .resource import Resource


class AnyTable(Resource):
    """Each row has an `id` that no other record has. `rows` is the last sample, as {key: id}."""

    type, collection = "stream", "streams"
    is_pausable = False
    verified = None
    """The last rows that SQL has confirmed. Running a statement at each poll would be too expensive."""

    def sample(self):
        self.status, self.rows = self.tenant.client.get(f"{self.path}/table"), {}
        path = first_page = f"/v1/views/{self.name}/rows?page_size=1000&fresh=false"
        while True:
            page = self.tenant.client.call("GET", path, expect=(200, 503)).json
            if "items" not in page:
                # A server that starts on a full disk may be unable to bring the state file up to date.
                assert "disk" in self.graph.deployment.features and "could not be loaded" in page["detail"], page
                return
            self.rows |= {item["key"]: item["value"]["id"] for item in page["items"]}
            if not page["next_page_token"]:
                return
            path = f"{first_page}&page_token={page['next_page_token']}"

    def compare_other_readers(self, keys):
        """Compares SQL, and a lookup of one of `keys`, with the sample."""
        if self.rows == self.verified or not keys:
            return None
        key, client = random.choice(keys), self.tenant.client
        response = client.send("GET", f"/v1/views/{self.name}/rows/{key}?fresh=false")
        if response.status not in (200, 404) or response.json.get("id") != self.rows.get(key):
            return f"returns {response} for the key {key}"
        response = client.send("POST", "/v1/sql?fresh=false", {"sql": f'SELECT _key, id FROM "{self.name}"'})
        if response.status != 200:
            return f"gets {response} for a statement"
        if difference := describe_difference(map(tuple, response.json["rows"]), self.rows.items()):
            return f"in SQL {difference}"
        self.verified = self.rows
        return None

    def claims_completion(self):
        return self.status.get("state") == "running" and self.status["lag"] == "0"


class Table(AnyTable):
    """The rows of a stream of the graph, while that stream is a table."""

    def __init__(self, graph, tenant, stream):
        super().__init__(graph, tenant, stream)
        self.name = stream.name

    def create(self):
        self.exists = True

    @property
    def is_declared(self):
        return self.stream.exists and self.stream.log.is_table

    def sample(self):
        if self.is_declared:
            super().sample()

    def compare(self):
        if not self.is_declared:
            return None
        log = self.stream.log
        versions = {(key, entry.id) for entry, key in log.keys.items() if entry not in log.before_table}
        assert self.rows.items() <= versions, "The table has rows that were never written"
        assert self.status["complete"] == (not log.before_table), "The table misreports whether it is complete"
        expected = [(key, entry.id) for key, entry in log.rows(without=log.before_table).items()]
        return describe_difference(self.rows.items(), expected) or self.compare_other_readers(list(log.keys.values()))


class ExpiringTable(AnyTable):
    """Retention deletes its records before the test could read them, so the model consists of what was sent.

    A change is a pair of a key and an ID, which is None for a delete. Most keys are never changed again.
    """

    external = ("sent",)

    def __init__(self, graph, tenant):
        super().__init__(graph, tenant, None)
        self.shards = graph.rng.choice([1, 2])
        self.sent, self.acknowledged = [], {}
        self.uncertain = set()
        """The changes whose outcome is unknown, because of a failed request or a restore."""

    def create(self):
        self.tenant.create("PUT", self.path, {"table": True, "shards": self.shards, "retention": {"age": "1s"}})
        self.exists = True

    def produce(self):
        number = len(self.sent)
        changes = [(f"k{number}", number)]
        if self.sent:
            changes.append((random.choice(self.sent)[0], random.choice([None, number + 1])))
        self.sent += changes
        records = [{"key": key, "value": None if id is None else {"id": id}} for key, id in changes]
        response = self.tenant.client.send(
            "POST", f"{self.path}/records?create=false", json.dumps({"records": records}),
            {"Content-Type": "application/vnd.millrace.records+json"}, random.choice(self.graph.deployment.ports))
        if response.status == 200:
            self.acknowledged.update(changes)
        elif response.status == 0 or response.json.get("applied") != "no":
            self.uncertain.update(changes)

    def compare(self):
        assert self.status["complete"], "Retention has deleted records that the table lacks"
        keys = sorted(self.rows.keys() | self.acknowledged.keys())
        wrong = {
            key: (self.rows.get(key), self.acknowledged.get(key)) for key in keys
            if self.rows.get(key) != self.acknowledged.get(key) and (key, self.rows.get(key)) not in self.uncertain}
        return f"has wrong rows, as (found, sent): {wrong}" if wrong else self.compare_other_readers(keys)

    def check_default_read(self):
        """A lookup includes the last change, if that was acknowledged."""
        key, id = self.sent[-1]
        if self.acknowledged.get(key, -1) == id and not any(other == key for other, _ in self.uncertain):
            response = self.tenant.client.call("GET", f"/v1/views/{self.name}/rows/{key}", expect=(200, 404))
            assert response.json.get("id") == id, f"A lookup in {self} lacks an acknowledged write"

    def before_backup(self):
        self.backed_up = dict(self.acknowledged), len(self.sent)

    def after_restore(self):
        self.acknowledged, count = self.backed_up
        self.uncertain.update(self.sent[count:])
