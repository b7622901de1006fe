"""Destinations that keep an SQLite table equal to a stream or a view, through a filter."""

import collections

from support.copies import Database

from .model import DELETE_MARKER, Filter, Reading, describe_difference
from .resource import Resource


class TableCopy(Resource):
    type, collection = "connector", "connectors"
    external = ("database",)
    COLUMNS: tuple[str, ...]

    def settings(self):
        self.database = Database.sqlite(self.graph.directory / f"copy{self.graph.next_number()}.db")
        return {
            "type": "destination-sqlite", "config": self.database.config, "target": "copied", "mode": "append_dedup"}

    def sample(self):
        super().sample()
        self.rows = self.database.rows("copied", self.COLUMNS) or collections.Counter()

    def truncate(self):
        if self.database.rows("copied", self.COLUMNS):
            self.database.execute("DELETE FROM copied")


class StreamCopy(TableCopy):
    """Has the latest record of each key, unless that record was trimmed and a problem's action accepted the loss."""

    COLUMNS = ("record_key", "id")
    WHERE = Filter(3)

    def settings(self):
        self.reading = Reading.of_rows(self.stream.log)
        return {
            **super().settings(), "stream": self.stream.name, "where": self.WHERE.sql,
            "select": "_key AS record_key, id", "primary_key": [["record_key"]]}

    def compare(self):
        log = self.reading.log
        if log.is_deleted:
            return "reads a deleted stream"
        latest = {key: entry for entry, key in log.keys.items()}
        unknown = {key for key, entry in latest.items() if entry in self.reading.excluded}
        if self.reading.excluded:  # The table may keep rows that a restore removed from the stream.
            unknown |= {key for key, _ in self.rows} - latest.keys()
        expected = [
            (key, entry.id) for key, entry in latest.items()
            if key not in unknown and self.WHERE.accepts(entry) and log.values[entry].get(DELETE_MARKER) is None]
        return describe_difference([row for row in self.rows.elements() if row[0] not in unknown], expected)

    def before_action(self, name):
        log = self.reading.log
        if name == "reset" and log.is_table:
            self.reading = Reading.of_rows(log)
            return
        self.reading.excluded |= log.trimmed
        # Without a complete stream, the only action may be one that accepts all differences so far.
        if name == "dismiss" and log.trimmed:
            self.reading.excluded |= set(log.keys)


class ViewCopy(TableCopy):
    """Has the rows of its `view` that match the filter."""

    COLUMNS = ("shard", "bucket", "records", "total")

    def __init__(self, graph, view):
        super().__init__(graph, view.tenant, view.stream)
        self.view = view

    def settings(self):
        return {
            **super().settings(), "stream": self.view.name, "where": "total % 3 > 0",
            "primary_key": [["shard"], ["bucket"]]}

    def depends_on(self, resource):
        return resource is self.view

    def compare(self):
        return describe_difference(self.rows, [tuple(row.values()) for row in self.view.published if row["total"] % 3])
