"""The model: what each stream contains, and what a reader of it must output.

Each record has a unique `id` and names its `writer`. The test reads every record before it trims it. Each resource is
compared with the copy of its own input, and producers with what was sent, so together the checks cover every path.
"""

import collections
from typing import NamedTuple

DELETE_MARKER = "_ab_cdc_deleted_at"


class Entry(NamedTuple):
    """Identifies a record of a reader's input."""

    shard: int
    offset: int
    id: int


class Log:
    """The test's copy of one incarnation of a stream, including the records that were trimmed."""

    def __init__(self):
        self.values: dict[Entry, dict] = {}
        self.keys: dict[Entry, str] = {}
        self.tails = collections.Counter()
        self.trimmed: set[Entry] = set()
        self.discarded: set[Entry] = set()
        """The trimmed records whose loss the test has accepted with `force`. A reader may miss only these."""
        self.is_table = False
        self.before_table: set[Entry] = set()
        """The records that had been trimmed when the stream became a table. All others count towards its rows."""
        self.is_closed = False
        self.is_deleted = False
        """If true, the copy may lack the last records of the stream."""

    def add(self, shard, offset, key, value):
        assert offset == self.tails[shard], f"Shard {shard} skips or repeats an offset"
        entry = Entry(shard, offset, value["id"])
        self.keys[entry], self.values[entry] = key, value
        self.tails[shard] += 1

    def written_by(self, writer):
        return {entry: value for entry, value in self.values.items() if value["writer"] == writer}

    def rows(self, without):
        """Returns the latest entry of each key that is not deleted, if the entries in `without` are ignored."""
        latest = {key: entry for entry, key in self.keys.items() if entry not in without}
        return {key: entry for key, entry in latest.items() if self.values[entry].get(DELETE_MARKER) is None}

    def may_have_had(self, entry):
        return self.is_deleted and entry.offset >= self.tails[entry.shard]


class Filter(NamedTuple):
    """Drops the IDs that are multiples of `modulus`."""

    modulus: int

    @property
    def sql(self):
        return f"id % {self.modulus} <> 0"

    def accepts(self, entry):
        return entry.id % self.modulus != 0


class Reading:
    """One pass of a reader over a log, from the earliest record that exists when the pass starts."""

    def __init__(self, log, where=None):
        self.log, self.where = log, where
        self.excluded = set(log.trimmed)

    @classmethod
    def of_rows(cls, log):
        """Starts a pass that begins with the current rows, if the stream is a table."""
        reading = cls(log)
        if log.is_table:
            reading.excluded = set(log.before_table)
        return reading

    @property
    def expected(self):
        """The entries to process, in the order of their shards' offsets."""
        return [
            entry for entry in self.log.values
            if entry not in self.excluded and (self.where is None or self.where.accepts(entry))]

    @property
    def is_shortened(self):
        """Whether a new pass would lack records of this one."""
        return self.log.is_deleted or bool(self.log.trimmed - self.excluded)

    def skip(self, processed):
        """Accepts the gap that a trim has left after the `processed` entries."""
        self.excluded |= self.log.discarded - set(processed)

    def missing(self, output):
        """Returns the expected entries that `output` lacks, and fails if it has any others."""
        expected = set(self.expected)
        unexpected = sorted(entry for entry in set(output) - expected if not self.log.may_have_had(entry))
        assert not unexpected, "The output has records that the model does not"
        return expected - set(output)


def duplicates(items):
    return sorted(item for item, count in collections.Counter(items).items() if count > 1)


def totals(entries):
    """The rows of a view, as {(shard, bucket): (count, sum)}."""
    rows = {}
    for entry in entries:
        count, total = rows.get((entry.shard, entry.id % 2), (0, 0))
        rows[entry.shard, entry.id % 2] = count + 1, total + entry.id
    return rows


def describe_difference(found, expected):
    found, expected = collections.Counter(found), collections.Counter(expected)
    return None if found == expected else f"lacks {list(expected - found)} and has {list(found - expected)}"


def describe_missing(items):
    return f"lacks {len(items)} records, such as {sorted(items)[:3]}" if items else None
