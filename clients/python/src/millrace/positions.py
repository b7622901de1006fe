"""Derives the position of each record from the offset ranges in an append response. See docs/design/appends.md."""

from __future__ import annotations

import collections
import struct
from typing import TYPE_CHECKING

from .errors import MillraceError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from .records import Range

SHARDS_MAX = 1024
_MASK = (1 << 64) - 1
_P1, _P2, _P3 = 0x9E3779B185EBCA87, 0xC2B2AE3D27D4EB4F, 0x165667B19E3779F9
_P4, _P5 = 0x85EBCA77C2B2AE63, 0x27D4EB2F165667C5


def positions(
    keys: Sequence[str | None], ranges: Sequence[Range], producer_id: str, sequence: int
) -> list[tuple[int, int]]:
    """Returns the shard and the offset of each record of a producer's request, in the order of the request."""
    if len(ranges) == 1:
        return [(ranges[0].shard, ranges[0].start + index) for index in range(len(keys))]
    by_key = {key: xxh64(producer_id.encode(), sequence) if key is None else xxh64(key.encode()) for key in set(keys)}
    hashes = [by_key[key] for key in keys]
    sizes = {one.shard: one.end - one.start for one in ranges}
    highest, last_shard = max(hashes), max(sizes)
    # The response does not contain the shard count. All counts that reproduce the ranges give the same positions.
    for count in range(last_shard + 1, SHARDS_MAX + 1):
        if highest * count >> 64 != last_shard:
            continue
        shards = [one * count >> 64 for one in hashes]
        if dict(collections.Counter(shards)) == sizes:
            offsets = {one.shard: iter(range(one.start, one.end)) for one in ranges}
            return [(shard, next(offsets[shard])) for shard in shards]
    error = MillraceError("the record is stored, but its position cannot be derived from the response; use result()")
    error.applied = "yes"
    raise error


def _rotate(value: int, bits: int) -> int:
    value &= _MASK
    return (value << bits | value >> 64 - bits) & _MASK


def _round(accumulator: int, lane: int) -> int:
    return _rotate(accumulator + lane * _P2, 31) * _P1 & _MASK


def xxh64(data: bytes, seed: int = 0) -> int:
    """The XXH64 hash, by which the server assigns keys to shards."""
    index = len(data) // 32 * 32
    result = seed + _P5
    if index:
        lanes = [seed + _P1 + _P2, seed + _P2, seed, seed - _P1]
        for stripe in struct.iter_unpack("<4Q", data[:index]):
            lanes = [_round(lane, word) for lane, word in zip(lanes, stripe)]
        result = sum(_rotate(lane, bits) for lane, bits in zip(lanes, (1, 7, 12, 18)))
        for lane in lanes:
            result = (result ^ _round(0, lane)) * _P1 + _P4
    result += len(data)
    while index + 8 <= len(data):
        result = _rotate(result ^ _round(0, int.from_bytes(data[index:index + 8], "little")), 27) * _P1 + _P4
        index += 8
    if index + 4 <= len(data):
        result = _rotate(result ^ int.from_bytes(data[index:index + 4], "little") * _P1, 23) * _P2 + _P3
        index += 4
    for byte in data[index:]:
        result = _rotate(result ^ byte * _P5, 11) * _P1
    result &= _MASK
    result = (result ^ result >> 33) * _P2 & _MASK
    result = (result ^ result >> 29) * _P3 & _MASK
    return result ^ result >> 32
