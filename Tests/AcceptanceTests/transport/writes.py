"""Generates values of exact sizes, and the appends and uploads that carry them."""

import base64
import gzip
import random

from .messages import NDJSON, Request
from .model import StreamModel, Write
from .sizes import RECORD_BYTES_MAX

_NOISE = base64.b64encode(random.Random(0).randbytes(2 * RECORD_BYTES_MAX))


def json_value(rng: random.Random, size: int, compressible: bool = False) -> bytes:
    """Returns a JSON string of exactly `size` bytes, at least 2. Random content exposes misplaced bytes."""
    start = rng.randrange(RECORD_BYTES_MAX // 2)
    if not compressible:
        return b'"%b"' % _NOISE[start:start + size - 2]
    # Multi-byte characters also put fragment boundaries inside UTF-8 sequences.
    unit = _NOISE[start:start + 8] + "é€𝄞".encode()
    repeats, remainder = divmod(size - 2, len(unit))
    return b'"%b%b"' % (unit * repeats, b"x" * remainder)


def json_values(rng: random.Random, body_bytes: int, line_bytes: int, compressible: bool = False) -> list[bytes]:
    """Returns values whose NDJSON encoding has exactly `body_bytes` bytes, in lines of about `line_bytes`."""
    count = -(-body_bytes // line_bytes)
    size, longer = divmod(body_bytes, count)
    return [json_value(rng, size - 1 + (index < longer), compressible) for index in range(count)]


def lines(model: StreamModel, shard: int, values: list[bytes], method: str = "POST", query: str = "") -> Write:
    """Returns an NDJSON append, or an upload if the method is PUT or the query is `?stream=true`."""
    body = b"".join(value + b"\n" for value in values)
    return Write(Request(method, model.path(shard) + query, {"content-type": NDJSON}, body), shard, values)


def single(model: StreamModel, shard: int, value: bytes, content_type: str = "application/json") -> Write:
    return Write(Request("POST", model.path(shard), {"content-type": content_type}, value), shard, [value])


def gzipped(write: Write) -> Write:
    write.request.headers["content-encoding"] = "gzip"
    write.request.body = gzip.compress(write.request.body, compresslevel=1, mtime=0)
    return write


def with_random_encoding(write: Write, rng: random.Random) -> Write:
    """Chooses whether the body is compressed and whether its length is declared."""
    write.request.declares_length = rng.random() < 0.5
    return gzipped(write) if rng.random() < 0.4 else write
