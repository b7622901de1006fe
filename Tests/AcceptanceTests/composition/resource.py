"""The interface of a node in the graph, and streams."""

from support.tiered import COLD

from .client import wait_until
from .model import Entry, Log


class Resource:
    """Something that a tenant creates over the API. The object outlives deletions, so that it can be created again.

    A check calls `sample` on every resource, then reads the streams, and then calls `compare`. An output is therefore
    never newer than the copy of the input that it is compared with.
    """

    type: str
    """The resource type in `/v1/problems`."""
    collection: str
    is_pausable = True
    external = ()
    """The attributes that describe the world outside the store, which restoring a backup does not rewind."""

    def __init__(self, graph, tenant, stream):
        """`stream` is the stream that the resource reads, or that a producer writes."""
        self.graph, self.tenant, self.stream = graph, tenant, stream
        self.name = f"{tenant.name}.{type(self).__name__.lower()}{graph.next_number()}"
        self.exists = self.is_paused = False
        self.status = {}

    def __str__(self):
        return self.name

    @property
    def path(self):
        return f"/v1/{self.collection}/{self.name}"

    def settings(self):
        """Resets the model for a new incarnation, and returns the body that creates it."""
        raise NotImplementedError

    def create(self):
        document = self.tenant.create("PUT", self.path, self.settings()).json
        assert document["created_by"] == self.tenant.token, document
        self.exists, self.is_paused = True, False

    def depends_on(self, resource):
        """Whether this resource must be deleted before the other one."""
        return False

    def delete(self):
        for reader in self.graph.existing():
            if reader.exists and reader.depends_on(self):
                reader.delete()
        self.exists = False
        self.tenant.client.call("DELETE", self.path, expect=(204, 404))

    def set_paused(self, is_paused):
        self.tenant.client.call("POST", f"{self.path}:{'pause' if is_paused else 'resume'}")
        self.is_paused = is_paused

    def produce(self):
        """Sends new records, if this is a producer."""

    def work(self):
        """Does what the resource's client would do without new records, such as pulling or retrying."""

    def sample(self):
        """Reads the status and the output."""
        self.status = self.tenant.client.get(self.path)

    def compare(self):
        """Returns None if the output equals the model, or else what is missing. Fails if the output is wrong."""
        raise NotImplementedError

    def misreport(self):
        """Describes a status that contradicts the sample. Neither a pause nor a listed problem excuses that."""

    def claims_completion(self):
        """Whether the status says that nothing is left to do, so that a missing record is lost and not late."""
        return False

    def check_default_read(self):
        """Reads rows without `fresh` and without polling, just after a tick. The graph has no faults or problems."""

    def check_processed(self, log, entries):
        """Called when the server has trimmed these entries without `force`, which it may do only if none is needed."""

    def needs_force_to_reset(self):
        """Whether the model knows that a reset would discard or duplicate something."""
        return False

    def before_action(self, name):
        """Updates the model with the loss that a problem's action accepts."""

    def after_action(self, name):
        if name == "delete":
            self.exists = False

    def before_backup(self):
        """Notes what a restore must keep."""

    def after_restore(self):
        """Updates the model with the loss of everything after `before_backup`. The server is not running."""

    def close(self):
        """Releases what the test itself runs for the resource."""


class Stream:
    """A stream name, and the `log` of its latest incarnation."""

    def __init__(self, graph, tenant, depth):
        """`depth` is the number of queries between the producers and this stream."""
        self.graph, self.tenant, self.depth = graph, tenant, depth
        self.name = f"{tenant.name}.stream{graph.next_number()}"
        self.path = f"/v1/streams/{self.name}"
        self.shards = graph.rng.choice([1, 2])
        self.tier = graph.rng.choice([None, COLD])
        self.may_be_table = False
        """If true, an incarnation can be created as a table, or become one."""
        self.log, self.cursor = Log(), None
        self.log.is_deleted = True

    def __str__(self):
        return self.name

    @property
    def exists(self):
        return not self.log.is_deleted

    @property
    def has_had_records(self):
        return self.exists and bool(self.log.values)

    @property
    def is_writable(self):
        return self.exists and not self.log.is_closed

    def create(self):
        settings = {"shards": self.shards, "tier": self.tier}
        if self.may_be_table and self.graph.rng.random() < 0.5:
            self.graph.trace(f"  {self} is a table")
            settings["table"] = True
        document = self.tenant.create("PUT", self.path, settings).json
        if self.graph.deployment.is_upgraded:
            defaults = ("7d", True) if "table" in settings else (None, None)
            assert (document["retention"]["age"], document.get("default_retention")) == defaults, document
        self.discover()

    def discover(self):
        """Notes that a query or a problem's action has created the stream again, or has made it a table."""
        if self.exists and not self.may_be_table:
            return
        response = self.tenant.client.call("GET", self.path, expect=(200, 404))
        if response.status == 200 and not self.exists:
            self.log, self.cursor = Log(), None
        if response.json.get("table") and not self.log.is_table:
            self.log.is_table, self.log.before_table = True, set(self.log.trimmed)

    def declare_table(self):
        self.tenant.client.call("PATCH", self.path, {"table": True})
        self.discover()

    def delete(self):
        self.tenant.client.call("DELETE", f"{self.path}?force=true", expect=(204, 404))
        self.log.is_deleted = True

    def read(self):
        if self.exists:
            records, self.cursor = self.tenant.client.read(self.path, self.cursor)
            for record in records:
                self.log.add(record["shard"], int(record["offset"]), record["key"], record["value"])

    def check_history(self):
        """Reads the stream again from its start. Every untrimmed record must be unchanged."""
        records, _ = self.tenant.client.read(self.path)
        found = [
            (Entry(record["shard"], int(record["offset"]), record["value"]["id"]), record["key"], record["value"])
            for record in records if int(record["offset"]) < self.log.tails[record["shard"]]]
        retained = sorted(self.log.values.keys() - self.log.trimmed)
        expected = [(entry, self.log.keys[entry], self.log.values[entry]) for entry in retained]
        assert sorted(found, key=lambda item: item[0].shard) == expected, f"The history of {self} has changed"

    def trim(self):
        """Trims every record that the test has read."""
        self.read()
        for shard, tail in self.log.tails.items():
            entries = {entry for entry in self.log.values if entry.shard == shard} - self.log.trimmed
            # Release 0.4.0 trims without asking.
            if self._trim_shard(shard, tail) or not self.graph.deployment.is_upgraded:
                self.log.discarded |= entries
            else:
                for resource in self.graph.existing():
                    resource.check_processed(self.log, entries)
        self.log.trimmed = set(self.log.values)

    def _trim_shard(self, shard, before):
        """Returns whether the server has required `force`."""
        # A table rejects the request if its worker does not store the rows in time.
        expect = (200, 503) if self.log.is_table else (200,)
        was_forced = False

        def is_trimmed():
            nonlocal was_forced
            response, is_forced = self.tenant.client.call_or_force(
                "POST", f"{self.path}/shards/{shard}:trim", {"before": str(before)}, expect)
            was_forced |= is_forced
            return response.status == 200

        wait_until(is_trimmed, f"the trim of {self}")
        return was_forced
