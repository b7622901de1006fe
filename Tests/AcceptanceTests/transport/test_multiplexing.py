"""Streams of one HTTP/2 connection neither deadlock nor starve each other. Fairness is measured in bytes."""

import contextlib
import random

import pytest

from support.polling import until

from . import writes
from .channel import CONGESTED, FAST, HANG_SECONDS
from .http2 import DEFAULT_WINDOW_BYTES, LARGE_WINDOW_BYTES, Http2Connection, Http2Options
from .reads import MergedRead, Read
from .scenarios import direct, fill, read_all, temporary_stream, write_all
from .transports import HTTP2, connect

PAGE_BYTES = 12_000_000
CONNECTION_LIMITED = Http2Options(LARGE_WINDOW_BYTES, DEFAULT_WINDOW_BYTES)
"""The connection's window is the only bottleneck, so the server decides which stream uses it."""


@pytest.fixture(scope="module")
def large(target):
    with temporary_stream(target) as model:
        fill(target, model, PAGE_BYTES, line_bytes=20_000)
        yield model


def open_connection(server, options, pace=FAST):
    return contextlib.closing(Http2Connection(options, direct(server), random.Random(0), pace))


def size_on_completion(connection, response, measured):
    """Returns a list that receives the size of `measured` at the moment when `response` completes."""
    sizes = []

    def record(completed):
        if completed is response:
            sizes.append(len(measured.body))

    connection.on_complete = record
    return sizes


@pytest.mark.parametrize("declares_length", [True, False], ids=["content-length", "no-length"])
@pytest.mark.parametrize("count, body_bytes", [(32, 100_000), (300, 20_000), (3, 3_000_000)])
def test_concurrent_appends_with_interleaved_bodies_all_complete(target, count, body_bytes, declares_length):
    rng = random.Random(count)
    with temporary_stream(target) as model, connect("h2-large-windows", direct(target)) as client:
        batch = [writes.lines(model, 0, writes.json_values(rng, body_bytes, 20_000)) for _ in range(count)]
        for write in batch:
            write.request.declares_length = declares_length
        write_all(client, model, batch)
        read_all(client, [Read(model, 0, "newline")])


def test_concurrent_uploads_and_appends_all_complete(target):
    rng = random.Random(0)
    with temporary_stream(target, 16) as model, connect("h2-large-windows", direct(target)) as client:
        write_all(client, model, [
            writes.lines(model, shard, writes.json_values(rng, 600_000, 300_000), "PUT" if shard % 2 else "POST")
            for shard in range(16)])
        read_all(client, [MergedRead(model)])


@pytest.mark.parametrize("format_name", ["page", "ndjson"])
def test_an_append_response_gets_a_share_of_the_connection_window(target, large, format_name):
    read = Read(large, 0, format_name)
    with temporary_stream(target) as model, open_connection(target, CONNECTION_LIMITED) as connection:
        page = connection.submit(read.request)
        connection.run_until(lambda: page.body)
        append = connection.submit(writes.single(model, 0, b"1").request)
        page_bytes = size_on_completion(connection, append, page)
        # Headers are not subject to flow control. Withholding credit until they arrive excludes the disk's latency.
        connection.run_until(lambda: append.status, grants=lambda stream_id: False)
        connection.finish([page, append])
        append.expect(200)
        read.check(page)
        assert page_bytes[0] < 512 << 10


def test_an_append_response_overtakes_a_page_on_a_congested_socket(target, large):
    read = Read(large, 0, "page")
    with temporary_stream(target) as model, open_connection(target, HTTP2["h2-large-windows"], CONGESTED) as connection:
        page = connection.submit(read.request)
        connection.run_until(lambda: page.body)
        append = connection.submit(writes.single(model, 0, b"1").request)
        page_bytes = size_on_completion(connection, append, page)
        # The server may stop reading while its socket is full, so keep draining it for a while. Then wait until the
        # record is durable, which excludes the disk's latency from the measurement.
        connection.run_until(lambda: len(page.body) > 1_500_000)
        until(lambda: target.read(model.name).json["records"], seconds=HANG_SECONDS)
        connection.finish([page, append])
        append.expect(200)
        read.check(page)
        # Bytes that are already in the kernel's send buffer, up to 4 MiB, cannot be overtaken.
        assert page_bytes[0] < PAGE_BYTES // 2


@pytest.mark.parametrize("formats", [("page", "page"), ("page", "ndjson")], ids="-".join)
def test_two_large_responses_share_the_connection_window(target, large, formats):
    reads = [Read(large, 0, name) for name in formats]
    with open_connection(target, CONNECTION_LIMITED) as connection:
        responses = [connection.submit(read.request) for read in reads]
        connection.run_until(lambda: all(response.status for response in responses), grants=lambda stream_id: False)
        connection.run_until(lambda: any(response.is_complete for response in responses))
        assert min(len(response.body) for response in responses) > PAGE_BYTES // 4
        for read, response in zip(reads, connection.finish(responses), strict=True):
            read.check(response)


def test_a_stream_that_is_not_read_does_not_block_other_streams(target, large):
    page_read, other_read = Read(large, 0, "page"), Read(large, 0, "ndjson", end=100)
    with temporary_stream(target) as model, open_connection(target, Http2Options()) as connection:
        page = connection.submit(page_read.request)
        connection.run_until(lambda: page.body)
        append = connection.submit(writes.lines(model, 0, writes.json_values(random.Random(0), 500_000, 5000)).request)
        other = connection.submit(other_read.request)
        connection.run_until(lambda: append.is_complete and other.is_complete, grants=lambda stream_id: stream_id != 1)
        append.expect(200)
        other_read.check(other)
        page_read.check(connection.finish([page])[0])
