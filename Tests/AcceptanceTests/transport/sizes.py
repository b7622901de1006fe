"""The sizes at which the gateway changes buffers or strategies, and seeded choices around them."""

import random
from collections.abc import Iterator

RECORD_BYTES_MAX = 1 << 20
LARGE_BODY_BYTES = 4 << 20

BOUNDARIES = (
    2 << 10,  # the first socket read; the largest cached request head
    4 << 10,  # postponed writes; the initial buffer of a page
    8 << 10,  # spare buffers
    16 << 10,  # copied responses; an HTTP/2 frame; a TLS record; bundled calls between nodes
    32 << 10,  # the smallest read from the log
    64 << 10,  # the largest socket read; reserved body capacity; the default HTTP/2 window
    128 << 10,  # an HTTP/2 stream's receive window; bodies parsed off the event loop; eager upload batches
    256 << 10,  # unsent bytes before backpressure; upload and live batches; a stream's window between nodes
    512 << 10,  # the buffer of a streamed upload; backup chunks; the largest read between nodes
    1 << 20,  # an HTTP/2 connection's receive window; the default page; one read from the log
)

_FRAMING_BYTES_MAX = 300
"""Headers and framing count towards some of the boundaries, so payloads slightly below a boundary can hit it too."""


def near_boundary(rng: random.Random, at_most: int) -> int:
    """Returns a size of at most `at_most` bytes that is at or near a boundary."""
    boundary = rng.choice([size for size in BOUNDARIES if size <= at_most])
    return min(at_most, boundary + rng.choice([-1, 0, 1, -rng.randrange(_FRAMING_BYTES_MAX)]))


def fragment_size(rng: random.Random, at_most: int) -> int:
    """Returns an awkward size for a write, a chunk or a frame."""
    if rng.random() < 0.4:
        return rng.choice([1, 2, 3, 7, 15, 16, 17, 255, 1021])
    return near_boundary(rng, at_most)


def fragments(data: bytes, rng: random.Random) -> Iterator[bytes]:
    """Splits `data` at awkward positions."""
    position = 0
    while position < len(data):
        size = fragment_size(rng, 256 << 10)
        yield data[position:position + size]
        position += size
