"""SIGTERM: what is in flight is finished, live readers hear when to come back, the process ends by itself, with 0."""

import http.client
import json
import os
import select
import signal
import socket
import subprocess
import threading
import time

import pytest

from support.polling import until
from support.server import EventReader

PROTOCOLS = {
    "http/1.1": ["--http1.1"], "http/2": ["--http2-prior-knowledge"],
    "tls, http/1.1": ["--http1.1"], "tls, http/2": ["--http2"]}


@pytest.fixture(scope="session")
def certificate(tmp_path_factory):
    folder = tmp_path_factory.mktemp("certificate")
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
         "-days", "2", "-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1",
         "-keyout", folder / "key.pem", "-out", folder / "cert.pem"],
        check=True, capture_output=True)
    return folder


def curl(server, path, *options, **popen):
    return subprocess.Popen(
        ["curl", "-sSN", *options, server.url + path], stdout=subprocess.PIPE,
        stderr=subprocess.PIPE, **popen)


def wait_for(stream, wanted):
    """Reads until `wanted` has come."""
    seen = b""
    while wanted not in seen:
        assert select.select([stream], [], [], 60)[0], seen
        piece = os.read(stream.fileno(), 65536)
        assert piece, seen
        seen += piece
    return seen


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_live_reader_is_told_before_the_connection_closes(fresh, certificate, protocol):
    options, arguments = PROTOCOLS[protocol], []
    if protocol.startswith("tls"):
        arguments = [
            "--tls-cert", str(certificate / "cert.pem"), "--tls-key", str(certificate / "key.pem")]
        options = [*options, "--cacert", str(certificate / "cert.pem")]
    tls = None
    if arguments:
        import ssl

        tls = ssl.create_default_context(cafile=str(certificate / "cert.pem"))
    server = fresh(*arguments, tls=tls).start()
    server.create("s")
    server.append("s", {"n": 0})
    reader = curl(server, "/v1/streams/s/records?live=sse", *options)
    seen = wait_for(reader.stdout, b'"offset":"0"')
    started = time.monotonic()
    server.process.send_signal(signal.SIGTERM)
    rest, errors = reader.communicate(timeout=60)
    assert reader.returncode == 0, errors
    event = (seen + rest).decode().rstrip("\n").split("\n\n")[-1].split("\n")
    assert event[0] == "event: problem"
    document = json.loads(event[1].removeprefix("data: "))
    assert document["code"] == "stopping" and document["status"] == 503 and document["retryable"]
    assert event[2].startswith("retry: ") and int(event[2].removeprefix("retry: ")) >= 1000
    assert server.process.wait(60) == 0
    assert time.monotonic() - started < 20, "not only when its time is up"
    server.start()
    assert server.append("s", {"n": 1}).json["ranges"][0]["start"] == "1"


def test_lines_and_long_polls_end_whole(fresh):
    server = fresh().start()
    server.create("s")
    server.append("s", {"n": 0})
    lines = curl(server, "/v1/streams/s/records?live=ndjson")
    wait_for(lines.stdout, b'"offset":"0"')
    answers = []
    poll = threading.Thread(
        target=lambda: answers.append(server.read("s", 0, from_="1", wait="30s")))
    poll.start()
    until(lambda: live_readers(server, "poll") == 1, seconds=60)
    assert server.stop() == 0
    _, errors = lines.communicate(timeout=60)
    # curl tells an answer that was broken off (18) from one that ended.
    assert lines.returncode == 0, errors
    poll.join(60)
    assert answers[0].status == 200 and answers[0].json["records"] == []
    assert answers[0].json["cursor"]


def live_readers(server, form):
    for line in server.get("/metrics").body.decode().splitlines():
        if line.startswith(f'millrace_live_readers{{form="{form}"}}'):
            return float(line.split()[-1])
    raise AssertionError("no such metric")


def test_appends_in_flight_are_answered_and_kept(fresh):
    server = fresh().start()
    server.create("s", {"shards": 4})
    stopping = threading.Event()
    kept, refused, failures = [], [], []

    def write(writer):
        try:
            connection, number = server.connection(), 0
            while True:
                try:
                    answer = server.request(
                        "POST", "/v1/streams/s/records", {"w": writer, "n": number},
                        connection=connection)
                except (OSError, http.client.HTTPException):
                    # Closed between two requests, or never opened: nothing was answered.
                    assert stopping.is_set()
                    return
                if answer.status == 503:
                    assert answer.json["code"] == "stopping" and answer.json["applied"] == "no"
                    assert answer.headers["retry-after"]
                    refused.append(number)
                    return
                assert answer.status == 200, answer
                kept.append((writer, number))
                number += 1
        except BaseException as error:
            failures.append(error)

    writers = [threading.Thread(target=write, args=(n,)) for n in range(16)]
    for writer in writers:
        writer.start()
    until(lambda: len(kept) > 500, seconds=60)
    stopping.set()
    assert server.stop() == 0
    for writer in writers:
        writer.join(60)
    assert not failures, failures
    server.start()
    stored = [(record["value"]["w"], record["value"]["n"]) for record in server.read_all("s")]
    assert len(stored) == len(set(stored))
    assert set(kept) <= set(stored)
    # Whatever else is there was at most one request a writer whose answer could not be given.
    assert len(stored) - len(kept) <= len(writers)


def test_a_body_that_is_on_its_way_is_still_taken(fresh):
    server = fresh("--loops", "1").start()
    server.create("s")
    idle = socket.create_connection(("127.0.0.1", server.port), timeout=60)
    with idle, socket.create_connection(("127.0.0.1", server.port), timeout=60) as peer:
        idle.sendall(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert idle.recv(65536)
        peer.sendall(
            b"POST /v1/streams/s/records HTTP/1.1\r\nHost: localhost\r\n"
            b"Content-Type: application/json\r\nContent-Length: 9\r\n\r\n{\"n\"")
        until(lambda: b"millrace_held_body_bytes 4" in server.get("/metrics").body, seconds=60)
        server.process.send_signal(signal.SIGTERM)
        until(lambda: refuses_connections(server), seconds=60)
        # The loop lets go of who asks nothing as soon as it knows that the server stops.
        while idle.recv(65536):
            pass
        peer.sendall(b': 17}')
        answer = b""
        while piece := peer.recv(65536):
            answer += piece
    head = answer.split(b"\r\n\r\n")[0].lower()
    assert head.startswith(b"http/1.1 200") and b"connection: close" in head, answer
    assert server.process.wait(60) == 0
    server.start()
    assert [record["value"] for record in server.read_all("s")] == [{"n": 17}]


def test_an_upload_over_http2_is_still_taken(fresh):
    server = fresh("--loops", "1").start()
    server.create("s")
    upload = curl(
        server, "/v1/streams/s/records", "--http2-prior-knowledge", "-H", "Content-Type: application/json",
        "-X", "POST", "-T", "-", stdin=subprocess.PIPE)
    upload.stdin.write(b'{"n"')
    upload.stdin.flush()
    until(lambda: b"millrace_held_body_bytes 4" in server.get("/metrics").body, seconds=60)
    server.process.send_signal(signal.SIGTERM)
    until(lambda: refuses_connections(server), seconds=60)
    answer, errors = upload.communicate(b": 17}", timeout=60)
    assert json.loads(answer)["appended"] == 1, errors
    assert server.process.wait(60) == 0


def test_a_pull_that_comes_with_the_stop_does_not_hold_it_up(fresh):
    server = fresh("--loops", "1").start()
    server.create("s")
    assert server.request("PUT", "/v1/subscriptions/s", {"stream": "s"}).status == 201
    body = b'{"wait":"20s"}'
    with socket.create_connection(("127.0.0.1", server.port), timeout=60) as peer:
        peer.sendall(
            b"POST /v1/subscriptions/s:pull HTTP/1.1\r\nHost: localhost\r\n"
            b"Content-Type: application/json\r\nContent-Length: %d\r\n\r\n{" % len(body))
        until(lambda: b"millrace_held_body_bytes 1" in server.get("/metrics").body, seconds=60)
        server.process.send_signal(signal.SIGTERM)
        until(lambda: refuses_connections(server), seconds=60)
        started = time.monotonic()
        peer.sendall(body[1:])
        answer = b""
        while piece := peer.recv(65536):
            answer += piece
    assert b'"messages":[]' in answer and time.monotonic() - started < 15, answer
    assert server.process.wait(60) == 0


def refuses_connections(server):
    try:
        socket.create_connection(("127.0.0.1", server.port), timeout=1).close()
        return False
    except OSError:
        return True


def test_the_stop_is_bounded_though_a_client_never_finishes(fresh):
    server = fresh("--stop-timeout", "1s").start()
    server.create("s")
    with socket.create_connection(("127.0.0.1", server.port), timeout=60) as peer:
        peer.sendall(
            b"POST /v1/streams/s/records HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n{")
        until(lambda: b"millrace_held_body_bytes 1" in server.get("/metrics").body, seconds=60)
        started = time.monotonic()
        assert server.stop() == 0
        assert time.monotonic() - started < 20, "not only after the 25 s of others"


def test_a_second_signal_ends_it_at_once(fresh):
    server = fresh("--stop-timeout", "60s").start()
    server.create("s")
    server.append("s", {"n": 0})
    with socket.create_connection(("127.0.0.1", server.port), timeout=60) as peer:
        peer.sendall(
            b"POST /v1/streams/s/records HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n{")
        until(lambda: b"millrace_held_body_bytes 1" in server.get("/metrics").body, seconds=60)
        server.process.send_signal(signal.SIGTERM)
        until(lambda: refuses_connections(server), seconds=60)
        assert server.process.poll() is None
        server.process.send_signal(signal.SIGINT)
        assert server.process.wait(30) == 130
    server.start()
    assert len(server.read_all("s")) == 1


def test_a_hangup_does_not_end_it(fresh):
    server = fresh().start()
    server.process.send_signal(signal.SIGHUP)
    assert server.get("/readyz").status == 200
    assert server.alive


def test_a_hundred_readers_are_told(fresh):
    server = fresh().start()
    server.create("s")
    readers = [EventReader(server, "/v1/streams/s/records?from=tail") for _ in range(100)]
    for events in readers:
        assert events.next()[0] == "open"
    server.process.send_signal(signal.SIGTERM)
    for events in readers:
        name, document = events.next()
        assert name == "problem" and document["code"] == "stopping"
        assert events.next() is None
    assert server.process.wait(60) == 0


def test_a_heartbeat_during_the_shutdown_does_not_keep_readers_open(fresh):
    server = fresh("--heartbeat", "100ms", "--loops", "1").start()
    server.create("s")
    # The server ends these in many slices, between which a heartbeat is due.
    readers = [EventReader(server, "/v1/streams/s/records?from=tail") for _ in range(600)]
    assert {events.next()[0] for events in readers} == {"open"}
    server.process.send_signal(signal.SIGTERM)
    assert {events.next()[1]["code"] for events in readers} == {"stopping"}
    assert server.process.wait(60) == 0
