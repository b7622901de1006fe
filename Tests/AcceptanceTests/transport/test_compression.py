"""Response compression. The model is the uncompressed response to the same request."""

import contextlib
import gzip
import json
import pathlib
import random
import socket
import struct
import subprocess
import zlib
from collections.abc import Callable, Iterator

import h2.connection
import h2.events
import h2.settings
import pytest

from support.cli import Cli
from support.consumers import subscribe
from support.polling import poll, until
from support.server import PATIENCE, Server, drawn_seed
from support.shims import compiled

RECORDS = "/v1/streams/orders/shards/0/records"
NDJSON, VALUES = "application/x-ndjson", "application/octet-stream;framing=newline"
GZIP = {"Accept-Encoding": "gzip"}
PROXIED = {**GZIP, "Via": "1.1 proxy"}
ORIGIN = "https://app.example.org"
ORDER_COUNT = 6000


@pytest.fixture(scope="module")
def compressing() -> Iterator[Server]:
    """A server that also compresses on loopback. The stream `noise` has 4 MB that shrink only by half."""
    generator = random.Random(drawn_seed())
    with Server(arguments=["--compression", "always", "--cors-origins", ORIGIN]) as server:
        server.create("orders")
        orders = [
            {"n": n, "id": generator.random(), "note": "paid " * generator.randrange(80)} for n in range(ORDER_COUNT)]
        assert server.append_lines("orders", orders).status == 200
        server.create("noise")
        for _ in range(40):
            assert server.append_lines("noise", [generator.randbytes(5000).hex() for _ in range(10)]).status == 200
        yield server
        assert server.alive, server.log_text()


def metric(server: Server, name: str) -> float:
    lines = server.get("/metrics").body.decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(f"millrace_compression_{name}"))


def curl(server: Server, path: str, *options: str) -> tuple[int, str, bytes]:
    """Returns curl's exit status, the response's content coding and the body."""
    done = subprocess.run(
        ["curl", "-s", "-w", "%{stderr}%header{content-encoding}", *options, server.url + path],
        capture_output=True, timeout=PATIENCE, check=False)
    return done.returncode, done.stderr.decode(), done.stdout


@pytest.mark.parametrize("coding", ["gzip", "zstd"])
@pytest.mark.parametrize("version", ["--http1.0", "--http1.1", "--http2-prior-knowledge"])
def test_curl_decodes_the_uncompressed_response(compressing: Server, version: str, coding: str) -> None:
    generator = random.Random(drawn_seed())
    start, limit = generator.randrange(ORDER_COUNT // 2), generator.randrange(20, 2000)
    statement = json.dumps({"sql": f"SELECT * FROM orders LIMIT {limit}"})
    for path, *options in [
        (f"{RECORDS}?from={start}&limit={limit}",),
        (f"{RECORDS}?from={start}", "-H", f"Accept: {NDJSON}"),
        (f"{RECORDS}?from={start}", "-H", f"Accept: {VALUES}", "-H", "Prefer: wait=60"),
        (f"{RECORDS}?where=n%25{limit}=0", "-H", f"Accept: {NDJSON}"),
        ("/v1/streams/orders/records:browse",),
        ("/v1/sql", "--json", statement, "-H", "Accept: text/csv"),
    ]:
        status, plain_coding, model = curl(compressing, path, version, *options)
        assert (status, plain_coding) == (0, "")
        decoded = curl(compressing, path, version, *options, "--compressed", "-H", f"Accept-Encoding: {coding}")
        assert decoded == (0, coding, model), path


@pytest.mark.parametrize("header, coding", [
    ("gzip, deflate, br, zstd", "zstd"), ("GZIP", "gzip"), ("zstd;q=0.5, gzip", "gzip"), ("*", "gzip"),
    ("gzip;q=0, *", "zstd"), ("gzip ; q=0.001, identity;q=0", "gzip"), ("gzip, identity", "gzip"), ("x-gzip", "gzip"),
    ("gzip;q=0.5, identity", None), ("gzip;q=0.0", None), ("*;q=0", None), ("br", None), ("", None), (",;,;q=", None)])
def test_negotiation(compressing: Server, header: str, coding: str | None) -> None:
    response = compressing.get(f"{RECORDS}?limit=20", headers={"Accept-Encoding": header})
    assert (response.status, response.headers.get("content-encoding")) == (200, coding)
    assert response.headers["vary"] == "Accept, Origin, Accept-Encoding"


def test_by_default_a_loopback_peer_gets_compression_only_if_it_is_a_proxy(server: Server, stream: str) -> None:
    server.append(stream, "x" * 5000)
    path = f"/v1/streams/{stream}/records"
    direct = server.get(path, headers=GZIP)
    proxied = server.get(path, headers=PROXIED)
    assert "content-encoding" not in direct.headers
    assert gzip.decompress(proxied.body) == direct.body


def test_compression_can_be_turned_off(fresh: Callable[..., Server]) -> None:
    server = fresh("--compression", "off").start()
    server.create("orders")
    server.append("orders", "x" * 5000)
    response = server.get(RECORDS, headers=PROXIED)
    assert (response.headers.get("content-encoding"), response.headers["vary"]) == (None, "Accept")


def test_the_etag_is_weak_and_both_forms_revalidate(compressing: Server) -> None:
    path = f"{RECORDS}?from=0&limit=100"
    strong, compressed = compressing.get(path).headers["etag"], compressing.get(path, headers=GZIP)
    assert compressed.headers["etag"] == f"W/{strong}"
    for tag in strong, f"W/{strong}":
        response = compressing.get(path, headers={**GZIP, "If-None-Match": tag})
        assert (response.status, response.headers.get("content-encoding")) == (304, None)
        assert (response.headers["etag"], response.headers["vary"]) == (f"W/{strong}", compressed.headers["vary"])


@pytest.mark.parametrize("accept", ["application/json", NDJSON])
def test_head_has_the_headers_of_get(compressing: Server, accept: str) -> None:
    with contextlib.closing(compressing.connection()) as connection:
        head, get = (
            compressing.request(method, RECORDS, headers={**GZIP, "Accept": accept}, connection=connection)
            for method in ("HEAD", "GET"))
    assert head.headers["content-encoding"] == "gzip"
    assert {**head.headers, "date": "", "request-id": ""} == {**get.headers, "date": "", "request-id": ""}


@pytest.mark.parametrize("path", [
    f"{RECORDS}?live=sse", f"{RECORDS}?live=ndjson", "/v1/records?streams=orders&live=ndjson", f"{RECORDS}?limit=1",
    "/v1/backup"])
def test_live_small_and_sensitive_responses_stay_uncompressed(compressing: Server, path: str) -> None:
    with contextlib.closing(compressing.connection()) as connection:
        connection.request("GET", path, headers=GZIP)
        response = connection.getresponse()
        assert (response.status, response.getheader("content-encoding")) == (200, None)


def test_an_incompressible_body_is_sent_as_it_is(compressing: Server, name: str) -> None:
    data, headers = random.Random(drawn_seed()).randbytes(20_000), {"Content-Type": "image/png"}
    assert compressing.request("PUT", f"/v1/stream/{name}", data, headers).status == 201
    response = compressing.get(f"/v1/stream/{name}?offset=-1", headers=GZIP)
    assert (response.headers.get("content-encoding"), response.body) == (None, data)


def test_a_read_that_fails_midway_is_incomplete_in_both_layers(compressing: Server, name: str) -> None:
    compressing.create(name)
    for _ in range(8):
        compressing.append(name, "x" * 500_000)
    # A value that is not JSON cannot be framed by newlines.
    compressing.append(name, b"two\nlines", {"Content-Type": "text/plain"}, raw=True)
    path, accept = f"/v1/streams/{name}/shards/0/records", ("-H", f"Accept: {VALUES}")
    status, _, model = curl(compressing, path, *accept)
    assert status == 18 and model
    assert curl(compressing, path, *accept, "--compressed") == (18, "zstd", model)
    decoder = zlib.decompressobj(wbits=31)
    assert decoder.decompress(curl(compressing, path, *accept, "-H", "Accept-Encoding: gzip")[2]) == model
    assert not decoder.eof


def test_a_pull_is_compressed_once(server: Server, stream: str, name: str) -> None:
    """In a cluster, most of these pulls are forwarded to the subscription's owner."""
    values = [f"{n} " * 1000 for n in range(8)]
    server.append_lines(stream, values)
    subscribe(server, name, stream, start="earliest")
    for value in values:
        response = server.request("POST", f"/v1/subscriptions/{name}:pull", {"max_messages": 1, "wait": "20s"}, PROXIED)
        assert json.loads(gzip.decompress(response.body))["messages"][0]["record"]["value"] == value


def test_a_disconnect_during_compression_releases_the_leases(
        fresh: Callable[..., Server], tmp_path: pathlib.Path) -> None:
    held = tmp_path / "held"
    environment = {"LD_PRELOAD": str(compiled("held_deflate", tmp_path)), "HELD_DEFLATE_FILE": str(held)}
    server = fresh("--compression", "always", environment=environment).start()
    server.create("orders")
    assert server.append_lines("orders", ["paid " * 1000] * 100).status == 200
    subscribe(server, "work", "orders", start="earliest", ack_deadline="10m")
    path = "/v1/subscriptions/work"
    with contextlib.closing(server.connection()) as connection:
        connection.request("POST", f"{path}:pull", '{"wait":"20s"}', {**GZIP, "Content-Type": "application/json"})
        until(held.exists)
        assert server.get(f"{path}/in_flight").json["items"]
        connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    # The only connection left is the one that requests the metrics.
    until(lambda: b"\nmillrace_connections 1\n" in server.get("/metrics").body)
    held.unlink()
    assert poll(lambda: not server.get(f"{path}/in_flight").json["items"]), "the leases were not released"


def test_stalled_readers_hold_a_limited_number_of_compressors(compressing: Server) -> None:
    path = "/v1/streams/noise/shards/0/records"
    client = h2.connection.H2Connection()
    client.initiate_connection()
    client.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 0})
    assert poll(lambda: metric(compressing, "streams") == 0)
    with socket.create_connection(("127.0.0.1", compressing.port), timeout=PATIENCE) as peer:
        while metric(compressing, "streams") < 128:
            stream_id = client.get_next_available_stream_id()
            client.send_headers(stream_id, [
                (":method", "GET"), (":scheme", "http"), (":authority", "localhost"), (":path", path),
                ("accept", VALUES), ("accept-encoding", "zstd")], end_stream=True)
            peer.sendall(client.data_to_send())
            responses: list[h2.events.ResponseReceived] = []
            while not responses:
                events = client.receive_data(peer.recv(65536) or pytest.fail("the server closed the connection"))
                responses = [event for event in events if isinstance(event, h2.events.ResponseReceived)]
            if (b"content-encoding", b"zstd") not in responses[0].headers:
                # The pool was busy with the previous readers.
                client.reset_stream(stream_id)
        skipped = metric(compressing, "skipped_total")
        fallback = compressing.get(path, headers={**GZIP, "Accept": VALUES})
        assert (fallback.headers.get("content-encoding"), fallback.body.count(b"\n")) == (None, 400)
        assert metric(compressing, "skipped_total") == skipped + 1
    assert poll(lambda: metric(compressing, "streams") == 0)


def test_the_command_line_client_uses_compression(compressing: Server, tmp_path: pathlib.Path) -> None:
    names = "responses_total", "input_bytes_total", "output_bytes_total"
    before = [metric(compressing, name) for name in names]
    assert Cli(tmp_path, compressing).run("read", "orders").output.count("\n") == ORDER_COUNT
    responses, plain, compressed = (metric(compressing, name) - old for name, old in zip(names, before, strict=True))
    assert responses > 0 and 0 < compressed < plain / 4
