"""What a server has acknowledged: each record with its place, to hold against it whatever is read."""

from collections.abc import Iterable

from support.batches import Batch, Record, short
from support.readings import Seen, Stretch

MASK = (1 << 64) - 1


class Fault(AssertionError):
    """What came back otherwise than it was sent."""


def xxh64(data: bytes) -> int:
    """XXH64 with seed 0, as its specification has it."""
    one, two, three, four, five = (
        11400714785074694791, 14029467366897019727, 1609587929392839161, 9650029242287828579, 2870177450012600261)

    def left(value: int, bits: int) -> int:
        return (value << bits | value >> (64 - bits)) & MASK

    def turn(lane: int, at: int) -> int:
        return left(lane + int.from_bytes(data[at:at + 8], "little") * two & MASK, 31) * one & MASK

    at, length = 0, len(data)
    value = five
    if length >= 32:
        lanes = [one + two & MASK, two, 0, -one & MASK]
        while at + 32 <= length:
            lanes = [turn(lane, at + 8 * index) for index, lane in enumerate(lanes)]
            at += 32
        value = sum(left(lane, bits) for lane, bits in zip(lanes, (1, 7, 12, 18))) & MASK
        for lane in lanes:
            value = ((value ^ left(lane * two & MASK, 31) * one & MASK) * one + four) & MASK
    value = value + length & MASK
    while at + 8 <= length:
        value = (left(value ^ turn(0, at), 27) * one + four) & MASK
        at += 8
    if at + 4 <= length:
        value = (left(value ^ int.from_bytes(data[at:at + 4], "little") * one & MASK, 23) * two + three) & MASK
        at += 4
    for byte in data[at:]:
        value = left(value ^ byte * five & MASK, 11) * one & MASK
    value = (value ^ value >> 33) * two & MASK
    value = (value ^ value >> 29) * three & MASK
    return value ^ value >> 32


class Stream:
    """What was acknowledged, by shard and offset."""

    def __init__(self, name: str, shards: int, only_json: bool):
        self.name, self.only_json = name, only_json
        self.shards: list[dict[int, Record]] = [{} for _ in range(shards)]

    @property
    def count(self) -> int:
        return sum(map(len, self.shards))

    def shard_of(self, key: str) -> int:
        return xxh64(key.encode()) * len(self.shards) >> 64

    def take(self, batch: Batch, shard: int | None, answer: dict) -> list[Stretch]:
        """Notes where the answer says that the batch's records are, which must be where they belong."""
        stretches = [
            Stretch(self.name, one["shard"], int(one["start"]), int(one["end"]) - int(one["start"]))
            for one in answer["ranges"]]
        homes: list[int | None] = [
            shard if shard is not None else None if record.key is None else self.shard_of(record.key)
            for record in batch.records]
        if None in homes:
            # Those without a key are together in one shard: the one that got more than the keys say.
            more = [one.shard for one in stretches if one.count != homes.count(one.shard)]
            homes = [more[0] if home is None and more else home for home in homes]
        told = {one.shard: one.count for one in stretches}
        if told != {home: homes.count(home) for home in homes} or answer["appended"] != len(homes):
            raise Fault(f"{answer} was answered to {batch}")
        for one in stretches:
            records = [record for record, home in zip(batch.records, homes) if home == one.shard]
            for offset, record in enumerate(records, one.start):
                before = self.shards[one.shard].setdefault(offset, record)
                if before is not record:
                    raise Fault(f"{self.name}/{one.shard} offset {offset} was given to {before.batch}\nand to {batch}")
        return stretches

    def compare(self, where: Stretch, seen: Iterable[Seen]) -> None:
        """Holds what was read against what was sent."""
        following = {where.shard: where.start} if where.shard is not None else dict.fromkeys(range(len(self.shards)), 0)
        count = 0
        for one in seen:
            count += 1
            if following.get(one.shard) != one.offset:
                raise Fault(f"offset {one.offset} of shard {one.shard} came, and not {following.get(one.shard)}")
            following[one.shard] += 1
            self.compare_one(one)
        if count != where.count:
            raise Fault(f"{count} records came, and not {where.count}")

    def compare_one(self, one: Seen) -> None:
        record = self.shards[one.shard].get(one.offset)
        if record is None:
            raise Fault(f"offset {one.offset} of shard {one.shard} came, which nobody sent: {short(one.value)}")
        sent: tuple = (record.value,)
        came: tuple = (one.value,)
        if one.timestamp is not None:
            record.timestamp = record.timestamp or one.timestamp
            sent += record.key, record.headers, record.content_type, record.timestamp
            came += one.key, one.headers, one.content_type, one.timestamp
        if sent != came:
            differ = [pair for pair in zip(sent, came) if pair[0] != pair[1]]
            texts = [f"sent {short(a if isinstance(a, bytes) else str(a))}\n  read "
                     f"{short(b if isinstance(b, bytes) else str(b))}" for a, b in differ]
            raise Fault("\n  ".join([f"offset {one.offset} of shard {one.shard}:", *texts, f"of {record.batch}"]))
