"""The ways to connect, by the names that appear in test IDs."""

import contextlib
import random

from .channel import FAST, Endpoint, Pace
from .http1 import Http1Options
from .http2 import LARGE_WINDOW_BYTES, Http2Options
from .messages import Client

HTTP1 = {
    "http1.0": Http1Options(version="1.0"),
    "http1.0-half-close": Http1Options(version="1.0", half_close=True),
    "keep-alive": Http1Options(),
    "close": Http1Options(connection_close=True),
    "half-close": Http1Options(half_close=True),
    "pipelined": Http1Options(pipelining=True),
    "pipelined-half-close": Http1Options(pipelining=True, half_close=True),
}
HTTP2 = {
    "h2-small-windows": Http2Options(stream_window_bytes=10_007),
    "h2-large-windows": Http2Options(LARGE_WINDOW_BYTES, LARGE_WINDOW_BYTES),
    "h2-half-close": Http2Options(LARGE_WINDOW_BYTES, LARGE_WINDOW_BYTES, half_close=True),
}
TRANSPORTS: dict[str, Http1Options | Http2Options] = {**HTTP1, **HTTP2}


def connect(transport: str, endpoint: Endpoint, pace: Pace = FAST, seed: int = 0) -> contextlib.closing[Client]:
    """Returns a client for a `with` statement. The seed decides how the client fragments what it sends."""
    return contextlib.closing(TRANSPORTS[transport].client(endpoint, random.Random(seed), pace))
