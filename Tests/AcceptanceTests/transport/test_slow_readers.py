"""A client that reads slowly but steadily receives the complete response, with the server's default timeouts."""

import concurrent.futures
import itertools

import pytest

from .channel import Pace
from .reads import Read
from .scenarios import direct, fill, read_all, temporary_stream
from .transports import connect

pytestmark = pytest.mark.long

SLOW_SECONDS = 70
"""Longer than two periods of the default write timeout."""
CASES = list(itertools.product(
    ["http1.0", "keep-alive", "close", "half-close", "h2-small-windows", "h2-large-windows"],
    ["page", "ndjson"],
    [10_000, 200_000]))


@pytest.fixture(scope="module")
def readers(target):
    """Starts all cases at once, because they spend their time waiting."""
    with temporary_stream(target) as model, concurrent.futures.ThreadPoolExecutor(len(CASES)) as pool:
        fill(target, model, 15_000_000, line_bytes=10_000)

        def read_slowly(transport, format_name, bytes_per_second):
            pace = Pace(bytes_per_second // 10, bytes_per_second=bytes_per_second, slow_seconds=SLOW_SECONDS)
            # The slowest readers take a smaller range, which still exceeds the kernel's socket buffers.
            end = 600 if bytes_per_second < 100_000 else None
            with connect(transport, direct(target), pace) as client:
                read_all(client, [Read(model, 0, format_name, end=end)])

        yield {case: pool.submit(read_slowly, *case) for case in CASES}


@pytest.mark.parametrize("transport, format_name, bytes_per_second", CASES)
def test_a_steady_slow_reader_receives_every_record(readers, transport, format_name, bytes_per_second):
    readers[transport, format_name, bytes_per_second].result()
