"""The expected contents of a stream: a list of values for each shard."""

from dataclasses import dataclass

from .messages import Request, Response


@dataclass
class Write:
    """An append or upload, and the values that it must add to one shard as a contiguous range."""

    request: Request
    shard: int
    values: list[bytes]


class StreamModel:
    def __init__(self, name: str, shard_count: int) -> None:
        self.name = name
        self.shards: list[list[bytes]] = [[] for _ in range(shard_count)]

    def path(self, shard: int | None = None) -> str:
        return f"/v1/streams/{self.name}{'' if shard is None else f'/shards/{shard}'}/records"

    def apply(self, writes: list[Write], responses: list[Response], is_ordered: bool) -> None:
        """Adds concurrent writes at the offsets that the server reported, which must leave no gap or overlap."""
        placed = []
        for write, response in zip(writes, responses, strict=True):
            assert response.status == 200, (write.request, response)
            assert response.json["appended"] == len(write.values), (write.request, response)
            (reported,) = response.json["ranges"]
            start, end = int(reported["start"]), int(reported["end"])
            assert (reported["shard"], end - start) == (write.shard, len(write.values)), (write.request, response)
            placed.append((start, write))
        if not is_ordered:
            placed.sort(key=lambda entry: entry[0])
        for start, write in placed:
            tail = len(self.shards[write.shard])
            assert start == tail, f"{write.request} was appended at offset {start}, expected {tail}"
            self.shards[write.shard] += write.values


def assert_same_values(actual: list[bytes], expected: list[bytes], context: object) -> None:
    """Compares byte for byte and reports the first difference without printing megabytes."""
    for index, (got, wanted) in enumerate(zip(actual, expected, strict=False)):
        if got != wanted:
            raise AssertionError(
                f"{context}: value {index} of {len(expected)} is {len(got)} bytes {got[:40]!r}, "
                f"expected {len(wanted)} bytes {wanted[:40]!r}")
    if len(actual) != len(expected):
        raise AssertionError(f"{context}: received {len(actual)} values, expected {len(expected)}")
