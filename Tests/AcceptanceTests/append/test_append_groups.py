"""Appends that share a frame get the same responses and store the same records as appends on the general path."""

import http.client
import json
import random
import re
import socket
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.server import PATIENCE, drawn_seed
from support.tokens import bearer

TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
JSON = {"Content-Type": "application/json"}
GENERAL = "?split=false"
"""Any query string selects the general path."""


def encoded(path, requests):
    return b"".join(
        f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n".encode()
        + "".join(f"{name}: {value}\r\n" for name, value in headers.items()).encode() + b"\r\n" + body
        for headers, body in requests)


def pipeline(server, path, requests):
    """Sends all requests with one write, and returns the status, header names and document of each response."""
    with socket.create_connection(("127.0.0.1", server.port), PATIENCE) as peer, peer.makefile("rb") as received:
        peer.sendall(encoded(path, requests))
        responses = []
        for _ in requests:
            status = int(received.readline().split()[1])
            headers = http.client.parse_headers(received)
            responses.append((status, sorted(headers), json.loads(received.read(int(headers["content-length"])))))
        return responses


def abandon(server, path, requests):
    """Resets the connection in the middle of the last request."""
    with socket.create_connection(("127.0.0.1", server.port), PATIENCE) as peer:
        peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        peer.sendall(encoded(path, requests)[:-1])


def random_request(rng, identity):
    size = rng.choice([0, 0, 0, 100, 1000, 9000, 16_250 + rng.randrange(150)])
    body = json.dumps({"id": identity, "pad": "x" * size}, indent=rng.choice([None, None, 1])).encode()
    body = rng.choice([body] * 8 + [b" " + body + b"\r\n", b"\xef\xbb\xbf" + body, body[:-1], body + b"1", b""])
    headers = dict(JSON)
    for name, share, values in [
        ("Content-Type", 0.15, ["application/json; charset=utf-8", "application/ld+json", "text/plain"]),
        ("Record-Key", 0.4, ["", "a", "b", "Zoë", "k" * 300]),
        ("traceparent", 0.3, [TRACE, TRACE, TRACE.upper(), TRACE[1:]]),
        ("Idempotency-Key", 0.2, [identity, identity, identity, "k" * 300]),
        ("Record-Header-Note", 0.05, ["n"]),
        ("Prefer", 0.15, ["wait=600", "wait=900"]),
    ]:
        if rng.random() < share:
            headers[name] = rng.choice(values)
    return headers, body


def outcomes(server, stream, path, clients, shards):
    """Runs the clients concurrently, and returns each response with the record at its offset instead of the offset."""
    with ThreadPoolExecutor(2 * len(clients)) as pool:
        futures, leavers = [], []
        for number, requests in enumerate(clients):
            futures.append(pool.submit(pipeline, server, path, requests))
            lost = [(JSON, b"%d" % (100 + 10 * number + index)) for index in range(10)]
            leavers.append(pool.submit(abandon, server, path, lost))
    for leaver in leavers:
        leaver.result()
    stored = {(record["shard"], int(record["offset"])): record for record in server.read_all(stream)}
    results = []
    for requests, future in zip(clients, futures, strict=True):
        latest = {}
        for (headers, _), (status, names, document) in zip(requests, future.result(), strict=True):
            if status != 200:
                results.append((status, names, document["code"], document["detail"]))
                continue
            (span,) = document.pop("ranges")
            shard, offset = span["shard"], int(span["start"])
            assert int(span["end"]) == offset + 1
            # A claim that waits for its coordinator lets later requests overtake.
            if shards == 1 or "Idempotency-Key" not in headers:
                assert offset > latest.get(shard, -1), "pipelined appends were reordered"
                latest[shard] = offset
            is_rotated = not {"Record-Key", "Idempotency-Key"} & set(headers) and "/shards/" not in path
            ignored = {"offset", "time", "timestamp"} | ({"shard"} if is_rotated else set())
            record = {name: value for name, value in stored.pop((shard, offset)).items() if name not in ignored}
            results.append((status, names, document, record))
    abandoned = [record["value"] for record in stored.values()]
    assert len(set(abandoned)) == len(abandoned)
    assert all(value >= 100 and value % 10 != 9 for value in abandoned)
    return results


@pytest.mark.parametrize("shards, target", [(1, ""), (3, ""), (3, "/shards/2")])
def test_concurrent_pipelines_match_the_general_path(server, name, shards, target):
    rng = random.Random(drawn_seed())
    clients = [[random_request(rng, f"{client}-{index}") for index in range(60)] for client in range(4)]
    results = []
    for stream, query, other in ((f"{name}-fast", "", GENERAL), (f"{name}-general", GENERAL, "")):
        server.create(stream, {"shards": shards})
        server.read_all(stream)
        path = f"/v1/streams/{stream}{target}/records"
        results.append(outcomes(server, stream, path + query, clients, shards))
        keyed = [
            request for request, outcome in zip(sum(clients, []), results[-1], strict=True)
            if outcome[0] == 200 and "Idempotency-Key" in request[0]]
        assert all(document["duplicate"] for _, _, document in pipeline(server, path + other, keyed))
        changed = [(headers, b"0") for headers, _ in keyed]
        assert {status for status, _, _ in pipeline(server, path + other, changed)} == {422}
    assert results[0] == results[1]
    assert {outcome[0] for outcome in results[0]} == {200, 400}


def metric(server, pattern, headers):
    text = server.get("/metrics", headers=headers).body.decode()
    return sum(float(value) for value in re.findall(rf"^millrace_{pattern}\S* (\S+)$", text, re.MULTILINE))


def test_appends_with_tokens_keys_and_traces_share_frames_and_are_counted_separately(fresh):
    server = fresh("--loops", "1").start()
    server.create("s")
    token = bearer(server.request("PUT", "/v1/tokens/admin", {"scopes": ["admin"]}).json["secret"])
    requests = [(JSON | token | {"Record-Key": f"k{n}", "traceparent": TRACE}, b"%d" % n) for n in range(200)]
    responses = pipeline(server, "/v1/streams/s/records", requests)
    assert [int(document["ranges"][0]["start"]) for _, _, document in responses] == list(range(200))
    assert 0 < metric(server, r"\w*frames_total", token) < 100
    assert metric(server, 'http_requests_total{operation="appendToStream",status="200"', token) == 200
    assert metric(server, "append_duration_seconds_count", token) == 200


def test_a_close_in_a_pipeline_fails_exactly_the_later_appends(server, stream):
    requests = [(JSON | ({"Stream-Closed": "true"} if n == 10 else {}), b"%d" % n) for n in range(20)]
    assert server.append(stream, -1).status == 200
    responses = pipeline(server, f"/v1/streams/{stream}/records", requests)
    assert [status for status, _, _ in responses] == [200] * 11 + [409] * 9
    assert [record["value"] for record in server.read_all(stream)] == list(range(-1, 11))
