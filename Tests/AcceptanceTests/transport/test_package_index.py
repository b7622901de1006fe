"""The data of `make demo`, this machine's package index, goes through a stream and returns byte for byte."""

import contextlib
import json

import pytest

from support.server import Server

import demo  # isort: skip (importing `server` puts scripts/ on the path)

from . import writes
from .proxies import running_proxy
from .reads import Read
from .scenarios import direct, read_all, temporary_stream
from .transports import connect

pytestmark = pytest.mark.long

APPENDS_IN_FLIGHT = 16
"""Sending the whole index at once could fill the disk write queue, which the server reports with status 429."""


@pytest.fixture(scope="module")
def packages():
    text, _ = demo.package_index()
    return [json.dumps(one, ensure_ascii=False, separators=(",", ":")).encode() for one in demo.paragraphs(text)]


@pytest.mark.parametrize("proxy, transport", [("nginx-defaults", "keep-alive"), (None, "h2-large-windows")])
def test_the_package_index_round_trips(packages, proxy, transport):
    with (
        Server() as server,
        running_proxy(proxy, server.port) if proxy else contextlib.nullcontext(direct(server)) as endpoint,
        temporary_stream(server) as model,
        connect(transport, endpoint) as client,
    ):
        appends = [writes.lines(model, 0, values) for values in demo.batches(packages, demo.BATCH_RECORDS)]
        for first in range(0, len(appends), APPENDS_IN_FLIGHT):
            # Over HTTP/2, a group of appends and their live read are concurrent streams.
            group, tail = appends[first:first + APPENDS_IN_FLIGHT], len(model.shards[0])
            live_read = Read(model, 0, "live-sse", tail, tail + sum(len(append.values) for append in group))
            *responses, live_response = client.exchange([step.request for step in (*group, live_read)])
            model.apply(group, responses, client.is_ordered)
            live_read.check(live_response)
        assert len(model.shards[0]) == len(packages) > 0
        read_all(client, [Read(model, 0, "ndjson"), Read(model, 0, "newline")])
