"""A response is either complete or fails visibly, however its connection ends."""

import contextlib
import http.client
import itertools
import random
import signal

import pytest

from support.polling import until
from support.server import PATIENCE

from . import writes
from .channel import CONGESTED, FAST
from .http1 import Http1Connection
from .http2 import Http2Connection
from .messages import IncompleteResponseError
from .model import StreamModel
from .reads import Read
from .scenarios import direct, fill, read_all, temporary_stream, write_all
from .transports import HTTP1, HTTP2, TRANSPORTS, connect

STREAMED_FORMATS = ["ndjson", "newline", "length"]


@pytest.fixture(scope="module")
def medium(target):
    with temporary_stream(target) as model:
        fill(target, model, 1_500_000, line_bytes=10_000)
        yield model


@pytest.fixture(scope="module")
def large(target):
    """Larger than the kernel's socket buffers."""
    with temporary_stream(target) as model:
        fill(target, model, 8_000_000, line_bytes=10_000)
        yield model


@pytest.mark.parametrize("format_name", STREAMED_FORMATS)
@pytest.mark.parametrize("transport", ["http1.0", "close"])
def test_a_streamed_read_is_complete_before_the_connection_closes(target, medium, transport, format_name):
    for pace in (FAST, CONGESTED):
        with connect(transport, direct(target), pace) as client:
            read_all(client, [Read(medium, 0, format_name)] * 5)


@pytest.mark.parametrize("format_name", ["page", "ndjson"])
@pytest.mark.parametrize("transport", [name for name, options in TRANSPORTS.items() if options.half_close])
def test_a_large_response_is_complete_after_a_half_close(target, large, transport, format_name):
    with connect(transport, direct(target), CONGESTED) as client:
        read_all(client, [Read(large, 0, format_name)])


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_a_read_that_fails_midway_is_visibly_incomplete(target, transport):
    """Newline framing cannot represent a binary record, so the read fails after the response has started."""
    with temporary_stream(target) as model:
        fill(target, model, 3_000_000, line_bytes=10_000)
        with connect("keep-alive", direct(target)) as client:
            write_all(client, model, [writes.single(model, 0, b"\0\n\1", "application/octet-stream")])
        with connect(transport, direct(target)) as client, pytest.raises(IncompleteResponseError):
            client.exchange([Read(model, 0, "newline").request])


def test_a_close_delimited_read_is_reset_when_its_records_are_trimmed(target):
    with temporary_stream(target) as model:
        fill(target, model, 20_000_000, line_bytes=10_000)
        with contextlib.closing(Http1Connection(HTTP1["http1.0"], direct(target), random.Random(0), CONGESTED)) as peer:
            peer.send([Read(model, 0, "ndjson").request])
            response = peer.read_headers().expect(200)
            trim = target.request("POST", f"/v1/streams/{model.name}/shards/0:trim", {"before": "1900"})
            assert trim.status == 200, trim
            with pytest.raises(IncompleteResponseError) as failure:
                peer.read_body(response)
            # A TCP reset is required over TLS too, because many clients ignore a missing close_notify.
            assert isinstance(failure.value.__cause__, ConnectionResetError)


def is_stopping(server):
    try:
        return server.get("/readyz").status != 200
    except (OSError, http.client.HTTPException):
        return True


@pytest.mark.parametrize("security", ["cleartext", "tls"])
def test_reads_in_progress_are_completed_after_sigterm(new_server, security):
    with new_server(security) as server, contextlib.ExitStack() as connections:
        model = StreamModel("stopping", 1)
        server.create(model.name)
        fill(server, model, 3_500_000, line_bytes=10_000)
        reads = [Read(model, 0, name) for name in [*STREAMED_FORMATS, "page"]]
        endpoint, rng = direct(server), random.Random(0)
        http1_reads = []
        for transport, read in itertools.product(["keep-alive", "http1.0"], reads):
            peer = Http1Connection(HTTP1[transport], endpoint, rng, CONGESTED)
            connections.callback(peer.close)
            peer.send([read.request])
            http1_reads.append((read, peer, peer.read_headers()))
        http2 = Http2Connection(HTTP2["h2-large-windows"], endpoint, rng, CONGESTED)
        connections.callback(http2.close)
        http2_responses = [http2.submit(read.request) for read in reads]
        http2.run_until(lambda: all(response.status for response in http2_responses))

        server.process.send_signal(signal.SIGTERM)
        until(lambda: is_stopping(server))

        for read, peer, response in http1_reads:
            read.check(peer.read_body(response))
        for read, response in zip(reads, http2.finish(http2_responses), strict=True):
            read.check(response)
        connections.close()
        assert server.process.wait(PATIENCE) == 0


@pytest.mark.parametrize("format_name", ["ndjson", "live-sse"])
def test_a_pipelined_read_starts_after_a_large_response_has_drained(target, large, format_name):
    with connect("pipelined", direct(target), CONGESTED) as client:
        read_all(client, [Read(large, 0, "page", end=300), Read(large, 0, format_name, end=100)])
