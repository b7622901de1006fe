"""Holds the records of a batch by column, so that most of the work on a table needs no loop over its rows."""
from __future__ import annotations

import itertools
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from .values import Number

Record = dict[str, Any]
"""The body of a RECORD message."""

ENVELOPE = {"id", "emitted_at", "key", "change", "erasure", "meta"}
"""The members of a record that tables use, besides `data`."""
SEPARATOR, NULL = "\0", "\1"


class Packed(NamedTuple):
    """Strings or numbers in one text, with SEPARATOR between them."""

    text: str
    is_number: bool
    has_nulls: bool
    """Whether NULL stands for None."""

    @classmethod
    def of(cls, values: Sequence[Any], types: set[type]) -> Packed | None:
        """Returns None if the values have other types, or contain the characters that have a meaning here."""
        has_nulls = type(None) in types
        if types - {type(None)} not in ({str}, {Number}) or has_nulls and NULL in "".join(filter(None, values)):
            return None
        text = SEPARATOR.join([NULL if value is None else value for value in values] if has_nulls else values)
        return cls(text, Number in types, has_nulls) if text.count(SEPARATOR) == len(values) - 1 else None

    def unpack(self, keeps_type: bool) -> Iterable[Any]:
        texts = self.text.split(SEPARATOR)
        values = map(Number, texts) if self.is_number and keeps_type else texts
        return [None if value == NULL else value for value in values] if self.has_nulls else values


class Column(Sequence[Any]):
    """The JSON values of one member.

    `extend` packs strings and numbers, because a batch with an object for each value does not fit the CPU's caches.
    """

    def __init__(self, values: Iterable[Any] = ()) -> None:
        given = list(values)
        self._parts: list[Sequence[Any]] = [given]
        self._types = set(map(type, given))
        self._length = len(given)
        self._values: list[Any] | None = given

    def extend(self, values: Sequence[Any]) -> None:
        types = set(map(type, values))
        self._parts.append(Packed.of(values, types) or values)
        self._types |= types
        self._length += len(values)
        self._values = None

    @property
    def kinds(self) -> set[type]:
        """The Python types of the values other than None."""
        return self._types - {type(None)}

    def values(self) -> list[Any]:
        """The caller must not change the list."""
        if self._values is None:
            self._values = self._unpack(keeps_type=True)
        return self._values

    def texts(self) -> list[Any]:
        """Like `values`, but faster, because a Number may be a plain string."""
        return self._unpack(keeps_type=False) if self._values is None else self._values

    def _unpack(self, keeps_type: bool) -> list[Any]:
        values: list[Any] = []
        for part in self._parts:
            values += part.unpack(keeps_type) if isinstance(part, Packed) else part
        return values

    def __getitem__(self, row: int | slice) -> Any:
        return self.values()[row]

    def __iter__(self) -> Iterator[Any]:
        return iter(self.values())

    def __len__(self) -> int:
        return self._length


class Columns:
    """JSON objects as one Column for each member.

    Invariant: every column has one value per object, which is None if the object lacks the member.
    """

    def __init__(self, kept: Collection[str] | None = None) -> None:
        """Keeps only the members in `kept`, if it is given."""
        self._kept = kept
        self.by_member: dict[str, Column] = {}
        """In the order in which the members first occur."""
        self._shapes: list[tuple[str, ...]] = []  # the names of each object's members, in their order
        self._distinct_shapes: dict[tuple[str, ...], tuple[str, ...]] = {}

    def extend(self, objects: Sequence[dict[str, Any]]) -> None:
        if not objects:
            return
        shapes, length = list(map(tuple, objects)), len(self._shapes)
        columns: Iterable[tuple[str, Sequence[Any]]]
        if shapes.count(shapes[0]) == len(shapes):
            columns = zip(shapes[0], zip(*map(dict.values, objects)))  # five times as fast
            self._shapes += [self._add_shape(shapes[0])] * len(shapes)
        else:
            known = {shape: self._add_shape(shape) for shape in dict.fromkeys(shapes)}
            columns = ((member, [row.get(member) for row in objects]) for member in members_of(known))
            self._shapes += map(known.__getitem__, shapes)
        for member, values in columns:
            if self._kept is None or member in self._kept:
                if member not in self.by_member:
                    self.by_member[member] = Column([None] * length)
                self.by_member[member].extend(values)
        for column in self.by_member.values():
            if len(column) == length:
                column.extend([None] * len(objects))

    def _add_shape(self, members: tuple[str, ...]) -> tuple[str, ...]:
        shape = members if self._kept is None else tuple(name for name in members if name in self._kept)
        return self._distinct_shapes.setdefault(shape, shape)

    def select(self, rows: Sequence[int]) -> Columns:
        """Returns the objects at these positions, without the members that only the others have."""
        selected = Columns(self._kept)
        selected._shapes = list(map(self._shapes.__getitem__, rows))
        selected._distinct_shapes = dict(zip(selected._shapes, selected._shapes))
        for member in members_of(selected._distinct_shapes):
            selected.by_member[member] = Column(map(self[member].values().__getitem__, rows))
        return selected

    def __getitem__(self, member: str) -> Column:
        return self.by_member.get(member) or Column([None] * len(self))

    def any_has(self, member: str) -> bool:
        return member in self.by_member

    def all_have(self, members: Iterable[str]) -> bool:
        return all(map(set(members).issubset, self._distinct_shapes))

    def rows_with(self, members: Iterable[str]) -> Sequence[int]:
        """The positions of the objects that have all of `members`."""
        complete = set(filter(set(members).issubset, self._distinct_shapes))
        if len(complete) == len(self._distinct_shapes):
            return range(len(self._shapes))
        return [row for row, shape in enumerate(self._shapes) if shape in complete]

    def objects(self) -> list[dict[str, Any]]:
        found: list[dict[str, Any]] = []
        columns = {member: column.values() for member, column in self.by_member.items()}
        for shape, run in itertools.groupby(self._shapes):
            start = len(found)
            end = start + len(list(run))
            rows = zip(*[columns[member][start:end] for member in shape]) if shape else [()] * (end - start)
            found += map(dict, map(zip, itertools.repeat(shape), rows))
        return found

    def __len__(self) -> int:
        return len(self._shapes)


class Records:
    """A sequence of records. Iterating over it is much slower than reading a column of `envelope` or `data`."""

    def __init__(self, records: Iterable[Record] = ()) -> None:
        self.envelope = Columns(ENVELOPE)
        self.data = Columns()
        given = list(records)
        self.extend(given)
        self._objects: list[Record] | None = given

    def extend(self, records: Sequence[Record]) -> None:
        """Does not keep the dicts. Decoding is twice as fast if it reuses their memory while that is in the cache."""
        self.envelope.extend(records)
        self.data.extend([record["data"] for record in records])
        self._objects = None

    def select(self, rows: Sequence[int]) -> Records:
        """Returns the records at these positions, which must ascend."""
        if len(rows) == len(self):
            return self
        selected = Records()
        selected.envelope, selected.data, selected._objects = self.envelope.select(rows), self.data.select(rows), None
        return selected

    @property
    def ids(self) -> list[str]:
        return self.envelope["id"].texts()

    @property
    def emitted_at(self) -> list[str]:
        return self.envelope["emitted_at"].texts()

    def __iter__(self) -> Iterator[Record]:
        if self._objects is None:
            self._objects = self.envelope.objects()
            for record, data in zip(self._objects, self.data.objects()):
                record["data"] = data
        return iter(self._objects)

    def __len__(self) -> int:
        return len(self.data)


def members_of(shapes: Iterable[tuple[str, ...]]) -> Iterable[str]:
    return dict.fromkeys(itertools.chain.from_iterable(shapes))
