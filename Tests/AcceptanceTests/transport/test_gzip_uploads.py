"""A compressed upload always ends with a response, whatever the length of its lines."""

import contextlib
import random
import time

import pytest

from support.polling import until

from . import writes
from .channel import HANG_SECONDS
from .http1 import Http1Connection
from .model import StreamModel
from .reads import Read
from .scenarios import direct, read_all, temporary_stream, write_all
from .sizes import RECORD_BYTES_MAX
from .transports import HTTP1, connect

TRANSPORTS = ["keep-alive", "h2-large-windows"]


@pytest.fixture
def server(new_server):
    """A server for one test, so that a spinning thread cannot affect other tests."""
    with new_server("cleartext") as running:
        yield running


def upload_with_long_line(model, line_bytes, compressible, method="PUT", query=""):
    values = [b'{"a":1}', writes.json_value(random.Random(line_bytes), line_bytes, compressible), b'{"b":2}']
    return writes.gzipped(writes.lines(model, 0, values, method, query))


@pytest.mark.parametrize("compressible", [True, False], ids=["compressible", "random"])
@pytest.mark.parametrize("transport", TRANSPORTS)
def test_lines_up_to_the_record_limit_are_appended(server, transport, compressible):
    with temporary_stream(server) as model, connect(transport, direct(server)) as client:
        for line_bytes in (256 << 10, 400_000, 512 << 10, 600_000, RECORD_BYTES_MAX):
            for method, query in (("PUT", ""), ("POST", "?stream=true"), ("POST", "")):
                write_all(client, model, [upload_with_long_line(model, line_bytes, compressible, method, query)])
        read_all(client, [Read(model, 0, "newline")])


@pytest.mark.parametrize("line_bytes", [RECORD_BYTES_MAX + 1, 20 * RECORD_BYTES_MAX])
@pytest.mark.parametrize("transport", TRANSPORTS)
def test_a_line_above_the_record_limit_is_rejected(server, transport, line_bytes):
    with temporary_stream(server) as model, connect(transport, direct(server)) as client:
        (response,) = client.exchange([upload_with_long_line(model, line_bytes, compressible=True).request])
        problem = response.expect(413).json
        assert (problem["code"], problem["appended"]) == ("record_too_large", 1)


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_a_gzip_stream_that_ends_inside_a_long_line_is_rejected(server, transport):
    with temporary_stream(server) as model, connect(transport, direct(server)) as client:
        request = upload_with_long_line(model, 900_000, compressible=True).request
        request.body = request.body[:len(request.body) * 3 // 4]
        (response,) = client.exchange([request])
        assert response.expect(400).json["appended"] == 1


def is_idle(server):
    before = server.processor_seconds
    time.sleep(0.5)
    return server.processor_seconds - before < 0.02


def test_the_server_becomes_idle_after_the_client_of_a_long_line_disconnects(server):
    model = StreamModel("abandoned", 1)
    server.create(model.name)
    with contextlib.closing(Http1Connection(HTTP1["keep-alive"], direct(server), random.Random(0))) as connection:
        connection.send([upload_with_long_line(model, 600_000, compressible=True).request])
        connection.channel.flush()
        until(lambda: server.read(model.name).json["records"], seconds=HANG_SECONDS)
    until(lambda: is_idle(server), seconds=HANG_SECONDS)
