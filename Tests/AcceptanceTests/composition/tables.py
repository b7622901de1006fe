"""Views over tables, and the chains of views and queries that read them.

All of them have the columns of `queries.View`, so that any one can read any other.
"""

import contextlib
import sqlite3

from .model import DELETE_MARKER, Reading, describe_difference, describe_missing
from .queries import AnyView, Continuous


class TableView(AnyView):
    """Aggregates the latest record of each key. The rows of a shard must match a prefix of it, even if they are stale.

    `versions` has the modulus and reading of the current statement, followed by those of a pending replacement.
    `replaced` has those of earlier statements, whose rows remain if the view stops before it publishes the differences.
    """

    def statement(self):
        self.modulus = self.graph.rng.choice([2, 3, 4])
        # The comment makes a replacement differ from the current statement.
        return {"tables": [self.stream.name], "sql": f"""
            SELECT _shard AS shard, id % {self.modulus} AS bucket, count(*) AS records, sum(id) + max(id) AS total
            FROM "{self.stream}" /* {self.graph.next_number()} */ GROUP BY 1, 2"""}

    def settings(self):
        return self.statement()

    def start_over(self):
        self.versions, self.replaced = [(self.modulus, Reading.of_rows(self.stream.log))], []

    def rebuild(self):
        # The model could not tell which records a replacement misses if a later round trimmed them during a pause.
        self.set_paused(False)
        # Only release 0.4.0 takes `start` as the acceptance of a loss.
        body = {**self.statement(), "start": "earliest"}
        _, was_forced = self.tenant.client.call_or_force("PATCH", f"{self.path}?rebuild=true", body)
        readings = [reading for _, reading in self.versions]
        if was_forced:
            assert any(reading.log.is_deleted or reading.log.trimmed for reading in readings), "Nothing would be lost"
        elif self.graph.deployment.is_upgraded:
            is_lossy = all(reading.is_shortened and not reading.log.is_table for reading in readings)
            assert not is_lossy, f"The rebuild of {self} has discarded records without `force`"
        self.versions.append((self.modulus, Reading.of_rows(self.stream.log)))

    def sample(self):
        super().sample()
        if "replacement" not in self.status:
            is_stale = "view_state" in self.response.json
            self.replaced = self.replaced + self.versions[:-1] if is_stale else []
            del self.versions[:-1]

    def processed(self, modulus, reading):
        """Returns the longest prefixes of the shards that give the rows, or None if there are none."""
        processed = []
        for shard in range(self.stream.shards):
            entries = [entry for entry in reading.expected if entry.shard == shard]
            found = {row["bucket"]: (row["records"], row["total"]) for row in self.values if row["shard"] == shard}
            lengths = [n for n, rows in enumerate(rows_of_prefixes(reading.log, entries, modulus)) if rows == found]
            if not lengths:
                return None
            processed += entries[:lengths[-1]]
        return processed

    def compare(self):
        reading = self.versions[-1][1]
        if reading.log.is_deleted:
            return "reads a deleted stream"
        processed = [self.processed(*version) for version in self.versions]
        if all(entries is None for entries in processed):
            is_replaced = any(self.processed(*version) is not None for version in self.replaced)
            assert is_replaced, f"The table never had the rows {self.values}"
            return "has the rows of its previous statement"
        return "has a pending replacement" if len(processed) > 1 else describe_missing(reading.missing(processed[0]))

    def before_action(self, name):
        if name == "skip":
            self.sample()
            [(modulus, reading)] = self.versions
            reading.skip(self.processed(modulus, reading))


def rows_of_prefixes(log, entries, modulus):
    """Yields a `TableView`'s rows as {bucket: (records, total)}, before the first entry and after each one."""
    buckets = [{} for _ in range(modulus)]
    yield {}
    for entry in entries:
        for ids in buckets:
            ids.pop(log.keys[entry], None)
        if log.values[entry].get(DELETE_MARKER) is None:
            buckets[entry.id % modulus][log.keys[entry]] = entry.id
        yield {bucket: (len(ids), sum(ids.values()) + max(ids.values())) for bucket, ids in enumerate(buckets) if ids}


class RowsView(TableView):
    """Replaces `TableView` on a stream that may be a declared table. Rows have no shard, so prefixes go unchecked."""

    def statement(self):
        self.modulus = self.graph.rng.choice([2, 3, 4])
        sql = f"""
            SELECT length(_key) % 2 AS shard, id % {self.modulus} AS bucket, count(*) AS records,
                sum(id) + max(id) AS total
            FROM "{self.stream}" /* {self.graph.next_number()} */ GROUP BY 1, 2"""
        return {"sql": sql} if self.stream.log.is_table else {"sql": sql, "tables": [self.stream.name]}

    def start_over(self):
        super().start_over()
        self.began_on_table = self.stream.log.is_table

    def compare(self):
        modulus, reading = self.versions[-1]
        if reading.log.is_deleted:
            return "reads a deleted stream"
        if len(self.versions) > 1:
            return "has a pending replacement"
        groups = {}
        for key, entry in reading.log.rows(without=reading.excluded).items():
            groups.setdefault((len(key) % 2, entry.id % modulus), []).append(entry.id)
        expected = [(*group, len(ids), sum(ids) + max(ids)) for group, ids in groups.items()]
        return describe_difference([tuple(row.values()) for row in self.values], expected)

    def before_action(self, name):
        assert name != "skip" or not self.began_on_table, f"{self} is advised to lose rows that its table still has"

    def after_action(self, name):
        super().after_action(name)
        # The model cannot tell which records were skipped, or which statement remains. The recovery creates a new view.
        if name in ("skip", "cancel_rebuild"):
            self.delete()


class Layer(Continuous):
    """Reads the rows of its `parents`, and must come to equal its statement over them, which SQLite computes."""

    STATEMENTS: tuple[str, ...]

    def __init__(self, graph, tenant, stream, parents):
        super().__init__(graph, tenant, stream)
        self.candidates = parents
        self.chain_length = 1 + max(parent.chain_length for parent in parents)

    def templates(self):
        return self.STATEMENTS

    def statement(self):
        self.template = self.graph.rng.choice(self.templates())
        self.parents = self.candidates if "{1}" in self.template else self.candidates[:1]
        self.sql = self.template.format(*(f'"{parent.table}"' for parent in self.parents))
        self.graph.trace(f"  {self} is {' '.join(self.sql.split())}")
        return {"sql": self.sql, "tables": sorted({parent.table for parent in self.parents})}

    def depends_on(self, resource):
        return resource in self.candidates

    def start_over(self):
        pass

    def compare(self):
        if "replacement" in self.status:
            return "has a pending replacement"
        with contextlib.closing(sqlite3.connect(":memory:")) as database:
            for parent in set(self.parents):
                database.execute(f'CREATE TABLE "{parent.table}" (shard, bucket, records, total)')
                database.executemany(
                    f'INSERT INTO "{parent.table}" VALUES (:shard, :bucket, :records, :total)', parent.published)
            expected = database.execute(self.sql).fetchall()
        return describe_difference([tuple(row.values()) for row in self.values], expected)


class LayeredView(Layer, AnyView):
    STATEMENTS = (
        """SELECT min(shard) AS shard, total % 3 AS bucket, count(DISTINCT records) AS records, sum(total) AS total
           FROM {0} GROUP BY 2""",
        "SELECT shard, bucket, records, total FROM {0} ORDER BY records DESC, total, shard, bucket LIMIT 2",
        """SELECT a.shard, b.bucket, a.records, a.total + b.total AS total
           FROM {0} a JOIN {1} b ON b.bucket = a.bucket""",
        """SELECT a.shard, a.bucket, count(b.total) AS records, max(a.total) AS total
           FROM {0} a LEFT JOIN {1} b ON b.bucket = a.total % 5 GROUP BY 1, 2""")
    STAGED = (
        """WITH ranked AS (
             SELECT shard, bucket, records, total,
               row_number() OVER (PARTITION BY shard ORDER BY total DESC, bucket, records) AS position
             FROM {0})
           SELECT shard, bucket, records, total FROM ranked WHERE position = 1""",
        """SELECT a.shard, a.bucket, a.records, a.total FROM {0} a WHERE a.total >= (SELECT avg(b.total) FROM {1} b)
           OR NOT EXISTS (SELECT 1 FROM {1} c WHERE c.bucket = a.total % 5)""",
        """SELECT shard, bucket, records, total FROM {0}
           UNION SELECT shard, bucket, 1, 0 FROM {1}""")
    REFRESHED = (
        "SELECT shard, bucket, records, sum(total) OVER (PARTITION BY shard) AS total FROM {0}",
        """SELECT shard, bucket, records, total FROM {0}
           EXCEPT SELECT shard, bucket, records, total FROM {1} WHERE total % 2 = 0""")

    def templates(self):
        return self.STATEMENTS + self.STAGED + self.REFRESHED

    def statement(self):
        settings = super().statement()
        settings["refresh"] = "1s" if self.template in self.REFRESHED else None
        return settings

    def settings(self):
        return self.statement()

    def rebuild(self):
        # An input of a paused view can have been replaced, whereas a running view can get all rows again.
        send = self.tenant.client.call_or_force if self.is_paused else self.tenant.client.call
        send("PATCH", f"{self.path}?rebuild=true", self.statement())


class TableQuery(Layer):
    """Writes the changes of a table to a stream of its own, with a `null` for each row that no longer matches."""

    type, collection = "query", "queries"
    STATEMENTS = ("SELECT * FROM {0}", "SELECT shard, bucket, records, total + 1 AS total FROM {0} WHERE total % 3 > 0")

    @property
    def table(self):
        return f"{self.name}.out"

    def settings(self):
        return {**self.statement(), "into": self.table}

    def delete(self):
        super().delete()
        self.tenant.client.call("DELETE", f"/v1/streams/{self.table}?force=true", expect=(204, 404))

    def sample(self):
        super().sample()
        self.values = self.published = self.replay(self.table)
