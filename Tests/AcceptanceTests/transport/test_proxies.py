"""The transport matrix and streaming uploads through real reverse proxies."""

import base64
import contextlib
import gzip
import http.client
import json
import random
import subprocess

import pytest

from support.server import Server

from . import scenarios, writes
from .channel import HANG_SECONDS
from .messages import IncompleteResponseError, Request
from .proxies import PASSWORD, PUBLIC_HOST, USER, running_proxy
from .reads import Read
from .scenarios import SEED_OFFSETS, direct, fill, read_all, temporary_stream, write_all
from .transports import connect

pytestmark = [pytest.mark.long, pytest.mark.tools("nginx", "haproxy", "caddy", "curl")]

STREAMING_PROXIES = ["nginx", "haproxy", "caddy", "caddy-h2c"]
PROXIES = [*STREAMING_PROXIES, "nginx-defaults"]
# Half-close is absent because nginx and Caddy treat it as a cancelled request.
ROUTES = [
    *((proxy, transport) for proxy in PROXIES for transport in ("http1.0", "keep-alive", "close", "pipelined")),
    *((proxy, transport) for proxy in ("nginx-h2", "haproxy", "caddy", "caddy-h2c")
      for transport in ("h2-small-windows", "h2-large-windows"))]


@pytest.fixture
def upstream(new_server):
    with new_server("cleartext") as server:
        yield server
        assert server.alive, server.log_text()


@pytest.fixture
def endpoint(upstream, proxy):
    with running_proxy(proxy, upstream.port) as running:
        yield running


@pytest.mark.parametrize("seed_offset", SEED_OFFSETS)
@pytest.mark.parametrize("proxy, transport", ROUTES)
def test_responses_match_the_model(upstream, endpoint, transport, seed_offset):
    scenarios.run_seed(upstream, endpoint, transport, seed_offset)


@pytest.mark.parametrize("proxy, transport", ROUTES)
def test_backups_and_bodies_at_every_buffer_boundary_are_complete(upstream, endpoint, transport):
    with temporary_stream(upstream) as model:
        fill(upstream, model, 3_000_000, line_bytes=20_000)
        scenarios.run_backup(model, endpoint, transport)
    scenarios.run_boundary_sweep(upstream, endpoint, transport)


@pytest.mark.parametrize("declares_length", [True, False], ids=["content-length", "chunked"])
@pytest.mark.parametrize("proxy", PROXIES)
def test_a_7_mb_upload_is_accepted(upstream, endpoint, declares_length):
    with temporary_stream(upstream) as model, connect("keep-alive", endpoint) as client:
        upload = writes.lines(model, 0, writes.json_values(random.Random(0), 7_000_000, 1000), "PUT")
        upload.request.declares_length = declares_length
        write_all(client, model, [upload])
        read_all(client, [Read(model, 0, "ndjson")])


@pytest.mark.parametrize("proxy", [*STREAMING_PROXIES, "nginx-password"])
def test_lines_piped_to_curl_reach_a_live_reader_while_the_pipe_is_open(upstream, endpoint):
    upstream.create("piped")
    url = f"http://127.0.0.1:{endpoint.port}/v1/streams/piped/records"
    curl = ["curl", "-sS", "--noproxy", "*", "--max-time", str(HANG_SECONDS), "--user", f"{USER}:{PASSWORD}"]
    with (
        running([*curl, "-N", f"{url}?live=ndjson&from=earliest"]) as reader,
        running([*curl, "-T", "-", url]) as uploader,
    ):
        for number in range(3):
            uploader.stdin.write(b'{"number":%d}\n' % number)
            uploader.stdin.flush()
            line = next((line for line in reader.stdout if line.strip()), None)
            assert line, f"line {number} did not arrive while the pipe was open"
            assert json.loads(line)["value"] == {"number": number}
        assert json.loads(uploader.communicate()[0])["appended"] == 3


@pytest.mark.parametrize("proxy", PROXIES)
def test_a_page_is_compressed_and_can_be_revalidated(upstream, endpoint):
    upstream.create("pages")
    upstream.append_lines("pages", ["x" * 5000] * 2)
    path, headers = "/v1/streams/pages/records?from=0&limit=1", {"Accept-Encoding": "gzip"}
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", endpoint.port, timeout=HANG_SECONDS)) as connection:
        page = upstream.get(path, headers=headers, connection=connection)
        assert gzip.decompress(page.body) == upstream.get(path).body
        headers["If-None-Match"] = page.headers["etag"]
        assert upstream.get(path, headers=headers, connection=connection).status == 304


@contextlib.contextmanager
def running(command):
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


# Caddy 2.6 ends the response normally when its upstream fails, as docs/reverse-proxy.md describes.
@pytest.mark.parametrize("proxy", ["nginx", "nginx-defaults", "haproxy"])
def test_a_read_that_fails_midway_is_visibly_incomplete(upstream, endpoint):
    with temporary_stream(upstream) as model:
        fill(upstream, model, 3_000_000, line_bytes=10_000)
        with connect("keep-alive", direct(upstream)) as client:
            write_all(client, model, [writes.single(model, 0, b"\0\n\1", "application/octet-stream")])
        with connect("keep-alive", endpoint) as client, contextlib.suppress(IncompleteResponseError):
            # A proxy that has not yet forwarded the headers can report the failure as a status.
            client.exchange([Read(model, 0, "newline").request])[0].expect(502)


@pytest.mark.parametrize("proxy", ["nginx-password"])
@pytest.mark.parametrize("password, status", [(PASSWORD, 200), ("incorrect", 401), (None, 401)])
def test_basic_authentication_requires_the_password(endpoint, password, status):
    credentials = base64.b64encode(f"{USER}:{password}".encode()).decode()
    request = Request("GET", "/v1/streams", {"authorization": f"Basic {credentials}"} if password else {})
    with connect("keep-alive", endpoint) as client:
        client.exchange([request])[0].expect(status)


@pytest.mark.parametrize("is_listed", [True, False])
def test_pages_at_the_proxy_address_can_append_only_if_cors_origins_lists_it(is_listed):
    origin = f"https://{PUBLIC_HOST}"
    with (
        Server(arguments=["--cors-origins", origin] if is_listed else []) as server,
        running_proxy("nginx", server.port) as endpoint,
        temporary_stream(server) as model,
        connect("keep-alive", endpoint) as client,
    ):
        request = writes.single(model, 0, b"1").request
        request.headers["origin"] = origin
        (response,) = client.exchange([request])
        assert (response.status, response.json.get("code")) == ((200, None) if is_listed else (403, "foreign_origin"))
