"""A tiered stream whose keys are erased with a cascade, which also reaches a view, a query and the query's output."""

import collections
import itertools
import json
import re

from support.erased_stream import file_contents
from support.tiered import COLD

from .client import wait_until
from .model import duplicates
from .resource import Resource

ACTIVE_KEYS = 3
MARK = re.compile(rb"<(person\d+)/(\d+)>")
"""Each value contains its key and number in this form, so that the test can find it in files and objects."""


class Ledger(Resource):
    """Records are pairs of a key and a unique number. A key gets no more records after its erasure."""

    type, collection = "stream", "streams"
    is_pausable = False
    external = ("numbers", "keys", "erased", "uploaded", "discarded")

    def __init__(self, graph, tenant):
        super().__init__(graph, tenant, None)
        self.numbers = itertools.count()
        self.keys = [self.new_key() for _ in range(ACTIVE_KEYS)]
        self.acknowledged, self.erased = set(), set()
        self.uploaded = set()
        """Every record that the test has seen in the bucket."""
        self.discarded, self.readable = set(), set()
        self.erased_here = set()
        """The keys whose erasure this store knows of. A restored store may or may not have the other erased keys."""

    def new_key(self):
        return f"person{self.graph.next_number()}"

    def create(self):
        self.incarnation = self.tenant.create("PUT", self.path, {"tier": COLD}).json["incarnation"]
        self.exists = True
        view = {"sql": f'SELECT count(*) AS n, max(mark) AS mark FROM "{self.name}" GROUP BY _key'}
        self.tenant.admin.call("PUT", "/v1/views/ledger.counts", view)
        query = {"sql": f'SELECT mark FROM "{self.name}"', "into": "ledger.copy"}
        self.tenant.admin.call("PUT", "/v1/queries/ledger.marks", query)

    def append(self, client):
        """Returns the records that were acknowledged."""
        records = [(key, next(self.numbers)) for key in self.keys]
        lines = "".join(json.dumps({"key": key, "mark": f"<{key}/{number}>"}) + "\n" for key, number in records)
        path = f"{self.path}/records?key_pointer=/key&create=false"
        response = client.send("POST", path, lines, {"Content-Type": "application/x-ndjson"})
        return records if response.status == 200 else []

    def read(self, client):
        records, _ = client.read(self.path)
        return find_marks(json.dumps(records).encode())

    def produce(self):
        self.acknowledged.update(self.append(self.tenant.client))

    def compare(self):
        """`check_history` makes the comparison, because it is too expensive to repeat while polling."""

    def check_history(self):
        with self.graph.traffic_lock:
            expected = self.without_erased(self.acknowledged)
        found = self.read(self.tenant.client)
        assert not duplicates(found), f"{self} has records twice"
        assert not expected - set(found), f"{self} lacks acknowledged records"
        assert not {key for key, _ in found} & self.erased_here, f"{self} returns erased keys"
        self.readable = set(found)

    def check_bucket(self):
        """No upload is ever lost, and a problem lists those that `check_history` could not read."""
        self.read_bucket()
        if self.left_behind():
            wait_until(
                lambda: [problem["kind"] for problem in self.tenant.admin.get("/v1/problems")["items"]],
                "a problem that lists the later uploads", accept=lambda kinds: "uploads_unrecovered" in kinds)

    def left_behind(self):
        """Returns the uploaded records that the store lacked at the last check."""
        return self.without_erased(self.uploaded) - self.discarded - self.readable

    def without_erased(self, records):
        return {(key, number) for key, number in records if key not in self.erased}

    def read_bucket(self):
        """Returns the records in the objects of all stores, including those that a restore has left behind."""
        objects = self.graph.deployment.bucket.decompressed(f"/shards/{self.incarnation}/")
        found = set(find_marks(b"".join(objects.values())))
        assert not self.without_erased(self.uploaded) - self.discarded - found, "Records have vanished from the bucket"
        self.uploaded |= found
        return found

    def versions_with(self, keys):
        """Searches every version of every object, of all stores and streams."""
        versions = self.graph.deployment.bucket.versions()
        return sorted(url for url, data in versions.items() if keys & {key for key, _ in find_marks(data)})

    def wait_until_uploaded(self):
        """Waits until the records so far are only in the bucket."""
        def offset(name):
            return int(self.tenant.client.get(f"{self.path}/tier")["shards"][0][name])

        tail = offset("tail")
        wait_until(lambda: offset("local_from") >= tail, f"the eviction of {self}")

    def erase(self):
        """Erases one more key, and repeats the erasures that a restore has lost, as the manual says."""
        wait_until(lambda: self.versions_with({self.keys[0]}), "the search of the bucket to find the key")
        with self.graph.traffic_lock:
            self.erased.add(self.keys.pop(0))
            self.keys.append(self.new_key())
        admin = self.tenant.admin
        keys = self.erased - self.erased_here
        body = {"keys": sorted(keys), "cascade": True}
        erasure = admin.call("POST", f"{self.path}:erase", body).json
        self.erased_here = set(self.erased)
        self.check_history()
        assert not erasure["erasure"].get("copies"), "The cascade reaches every copy of the ledger"
        wait_until(
            lambda: admin.get(f"{self.path}/erasures/{erasure['erasure']['id']}"), "the erasure to finish",
            accept=lambda status: status["state"] == "done")
        assert not {key for key, _ in self.read_bucket()} & self.erased, "The bucket still has erased keys"
        versions = self.versions_with(self.erased)
        assert not versions, f"These object versions still have erased keys: {versions}"
        traces = [
            f"{directory}/{name}" for directory in self.graph.deployment.data_directories
            for name, data in file_contents(directory) if keys & {key for key, _ in find_marks(data)}]
        assert not traces, f"These files still have erased keys: {traces}"
        with self.graph.traffic_lock:
            self.check_copies()

    def check_copies(self):
        """The view and the query's output have lost the erased keys, and nothing else."""
        admin = self.tenant.admin
        records = self.read(admin)
        rows = admin.get("/v1/views/ledger.counts/rows?fresh=true")["items"]
        assert {row["key"]: row["value"]["n"] for row in rows} == collections.Counter(key for key, _ in records)
        wait_until(
            lambda: find_marks(json.dumps(admin.read("/v1/streams/ledger.copy")[0]).encode()),
            "the query's output to equal the ledger", accept=lambda copied: copied == records)


def find_marks(data):
    return [(key.decode(), int(number)) for key, number in MARK.findall(data)]
