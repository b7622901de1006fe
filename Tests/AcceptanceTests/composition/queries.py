"""Continuous queries and views, which process each input record exactly once."""

import collections

from .model import DELETE_MARKER, Entry, Filter, Reading, describe_missing, duplicates, totals
from .resource import Resource

STALE_STATES = ("paused", "failed", "backoff")


class Continuous(Resource):
    def __init__(self, graph, tenant, stream):
        super().__init__(graph, tenant, stream)
        self.chain_length = stream.depth + 1
        """The number of queries and views between the producers and this one's output."""

    def draw_changes(self):
        """Returns a PATCH body that must not affect the output."""
        return {"dead_letter": None if self.status.get("dead_letter") else {"stream": f"{self.name}.dead"}}

    def replay(self, stream):
        """Returns the rows that a stream of changes results in."""
        records, _ = self.tenant.client.read(f"/v1/streams/{stream}")
        latest = {record["key"]: record["value"] for record in records}
        return [value for value in latest.values() if value is not None]

    def start_over(self):
        """Starts the model again with the streams that exist now, as a creation or a reset does."""
        raise NotImplementedError

    def create(self):
        super().create()
        self.start_over()

    def after_action(self, name):
        super().after_action(name)
        if name == "reset":
            self.start_over()

    def claims_completion(self):
        return self.status["state"] == "running" and self.status["lag"] == "0"


class Query(Continuous):
    """Copies the records that pass a filter to `output`, each with its position in the input."""

    type, collection = "query", "queries"

    def __init__(self, graph, tenant, stream):
        super().__init__(graph, tenant, stream)
        self.where = Filter(graph.rng.choice([3, 5, 7]))
        self.output = graph.add_stream(tenant, stream.depth + 1)

    def settings(self):
        self.writer = self.graph.next_number()
        self.earlier_output = set()
        columns = f"id, pad, {self.writer} AS writer, _shard AS input_shard, _offset AS input_offset"
        columns += f", {DELETE_MARKER}"
        return {"sql": f'SELECT {columns} FROM "{self.stream}" WHERE {self.where.sql}', "into": self.output.name}

    def start_over(self):
        self.output.discover()
        self.reading, self.output_log = Reading(self.stream.log, self.where), self.output.log

    def processed(self):
        return [
            Entry(value["input_shard"], value["input_offset"], value["id"])
            for entry, value in self.output_log.written_by(self.writer).items() if entry not in self.earlier_output]

    def compare(self):
        processed = self.processed()
        assert not duplicates(processed), "Records were processed twice"
        missing = self.reading.missing(processed)
        if self.reading.log.is_deleted or self.output_log.is_deleted:
            return "uses a deleted stream"
        return describe_missing(missing)

    def needs_force_to_reset(self):
        return self.reading.is_shortened or self.output_log is self.output.log and self.output.has_had_records

    def before_action(self, name):
        self.output.read()
        if name == "skip":
            self.reading.skip(self.processed())
        elif name == "reset":
            self.earlier_output = set(self.output_log.values) if not self.output_log.is_deleted else set()


class AnyView(Continuous):
    """`values` has the rows of the last sample, and `published` those that other views and queries have been sent."""

    type, collection = "view", "views"

    @property
    def table(self):
        return self.name

    def sample(self):
        super().sample()
        self.response = self.tenant.client.call("GET", f"{self.path}/rows?page_size=1000&fresh=false")
        self.values = [item["value"] for item in self.response.json["items"]]
        # On a full disk, the last step can be in the stream of changes without being in the state file.
        is_file_behind = "disk" in self.graph.conditions and self.status["state"] in STALE_STATES
        self.published = self.replay(self.name) if is_file_behind else self.values

    def misreport(self):
        state = self.status["state"]
        expected = state if state in STALE_STATES else None
        reported = self.response.headers.get("millrace-view-state"), self.response.json.get("view_state")
        return None if reported == (expected, expected) else f"is {state}, but its rows report {reported}"


class View(AnyView):
    """Counts and sums the IDs of each shard. The counts give the view's position, so stale rows are checked too."""

    def draw_changes(self):
        return {**super().draw_changes(), "keep": self.graph.rng.choice([None, "1h", "2h"])}

    def settings(self):
        columns = "_shard AS shard, id % 2 AS bucket, count(*) AS records, sum(id) AS total"
        records = f"{self.stream}$history" if self.stream.may_be_table else self.stream
        return {"sql": f'SELECT {columns} FROM "{records}" GROUP BY _shard, id % 2'}

    def start_over(self):
        self.reading = Reading(self.stream.log)
        self.counts = collections.Counter()

    def sample(self):
        super().sample()
        self.rows = {(row["shard"], row["bucket"]): (row["records"], row["total"]) for row in self.values}

    def processed(self):
        """Returns the first entries of each shard, as many as the rows have counted."""
        counts = collections.Counter()
        for (shard, _), (records, _) in self.rows.items():
            counts[shard] += records
        assert not self.counts - counts, f"The rows went back from the counts {self.counts} to {counts}"
        self.counts = counts
        expected = self.reading.expected
        return [
            entry for shard, count in counts.items()
            for entry in [entry for entry in expected if entry.shard == shard][:count]]

    def compare(self):
        processed = self.processed()
        is_input_known = not self.reading.log.is_deleted or len(processed) == self.counts.total()
        if is_input_known:
            assert self.rows == totals(processed), "The rows differ from the model"
        if self.reading.log.is_deleted:
            return "reads a deleted stream"
        return describe_missing(self.reading.missing(processed))

    def check_default_read(self):
        """A read includes every record that is known to be stored, or is rejected because the view is paused."""
        if self.reading.log is not self.stream.log:
            return
        self.stream.read()
        stored, client = len(self.reading.expected), self.tenant.client
        # A paused query upstream also stops the view.
        may_be_stopped = self.is_paused or self.stream.depth > 0
        response = client.call("GET", f"{self.path}/rows", expect=(200, 409) if may_be_stopped else (200,))
        if response.status == 409:
            assert response.json["code"] == "view_stopped" and "fresh=false" in response.json["detail"], response
        else:
            counted = sum(item["value"]["records"] for item in response.json["items"])
            assert counted >= stored, f"A read of {self} lacks acknowledged records"

    def needs_force_to_reset(self):
        return self.reading.is_shortened

    def before_action(self, name):
        if name == "skip":
            self.sample()
            self.reading.skip(self.processed())
