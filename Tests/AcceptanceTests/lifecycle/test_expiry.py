"""Streams that expire, have a fixed content type, or are created by their first append."""

import contextlib
import time

import pytest

from support.clock_steps import YEAR
from support.consumers import subscribe
from support.lifecycle import CLOSE, code, exists, in_seconds, values, wait_for_sweep
from support.peer import DATA, END_STREAM, HEADERS, HTTP2Peer, Peer, frame
from support.polling import until
from support.server import EventReader
from support.tokens import bearer


def test_a_stream_expires_at_its_time_and_its_name_is_free(server, name):
    begun = time.time()
    first = server.create(name, {"expires_at": in_seconds(3600)})
    subscribe(server, name, name)
    with contextlib.closing(EventReader(server, f"/v1/streams/{name}/records")) as reader:
        assert server.request("PATCH", f"/v1/streams/{name}", {"expires_at": in_seconds(2)}).status == 200
        assert reader.take(1, "end") == [{"reason": "deleted"}]
    assert time.time() - begun >= 2
    assert code(server.append(name, 1)) == (404, "stream_not_found")
    assert server.create(name)["incarnation"] != first["incarnation"]


def test_an_open_reader_keeps_an_idle_stream(server, name):
    server.create(name)
    with contextlib.closing(EventReader(server, f"/v1/streams/{name}/records")) as reader:
        assert reader.next()[0] == "open"
        assert server.request("PATCH", f"/v1/streams/{name}", {"idle_ttl": "300ms"}).json["idle_ttl"] == "300ms"
        wait_for_sweep(server, name, "1s")
        assert exists(server, name)
        left = time.monotonic()
    until(lambda: not exists(server, name))
    assert time.monotonic() - left >= 0.3


@pytest.mark.parametrize("use", [lambda server, name: server.read(name), lambda server, name: server.append(name, 1)])
def test_a_use_restarts_the_idle_ttl_and_head_does_not(server, name, use):
    last_use = time.monotonic()
    server.create(name, {"idle_ttl": "1s"})
    for _ in range(3):
        time.sleep(0.2)
        sent = time.monotonic()
        if use(server, name).status == 200:
            last_use = sent
    until(lambda: server.request("HEAD", f"/v1/streams/{name}/records").status == 404)
    assert time.monotonic() - last_use >= 1


def test_an_append_keeps_an_idle_stream_while_its_body_arrives(fresh):
    def head(name, token):
        return (f"POST /v1/streams/{name}/records HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n"
                f"Content-Type: application/json\r\nAuthorization: {token['Authorization']}\r\n\r\n1").encode()

    def has(name):
        return server.request("GET", f"/v1/streams/{name}", headers=root).status == 200

    server = fresh().start()
    root = bearer(server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"])
    reader = bearer(server.request("PUT", "/v1/tokens/reader", {"scopes": ["streams:read:*"]}, root).json["secret"])
    with Peer(server.port) as http1, HTTP2Peer(server.port) as http2, Peer(server.port) as forbidden:
        def create(name):
            assert server.request("PUT", f"/v1/streams/{name}", {"idle_ttl": "1s"}, root).status == 201

        create("http1")
        http1.send(head("http1", root))
        create("http2")
        http2.request(1, "/v1/streams/http2/records", "POST", end=False, more=[
            ("content-type", "application/json"), ("authorization", root["Authorization"])])
        create("forbidden")
        forbidden.send(head("forbidden", reader))
        until(lambda: not has("forbidden"))
        http1.send(b"2")
        assert http1.answer().status == 200
        http2.send(frame(DATA, END_STREAM, 1, b"12"))
        assert http2.until(HEADERS, 1)
        assert b'"appended":1' in http2.until(DATA, 1)[3]
        until(lambda: not has("http1") and not has("http2"))


@pytest.mark.parametrize(("header", "value", "field"), [
    ("Stream-TTL", "60", "idle_ttl"), ("Stream-Expires-At", "2099-01-01T00:00:00Z", "expires_at")])
def test_the_native_api_rejects_the_expiry_headers_of_the_protocol(server, name, header, value, field):
    path, headers = f"/v1/streams/{name}", {header: value}
    responses = [server.request("PUT", path, None, headers), server.append(name, 1, headers, query="?create=true")]
    assert not exists(server, name)
    server.create(name)
    for response in [*responses, server.request("PATCH", path, {}, headers)]:
        assert code(response) == (400, "bad_header")
        assert field in response.json["detail"]


def test_expiry_settings_are_validated_compared_and_removable(server, name):
    path = f"/v1/streams/{name}"
    for fields in (
        {"idle_ttl": "0s"}, {"idle_ttl": 5}, {"idle_ttl": "99999d"}, {"expires_at": "tomorrow"},
        {"expires_at": in_seconds(-5)}, {"expires_at": in_seconds(60), "idle_ttl": "1h"}, {"content_type": "json"},
    ):
        assert server.request("PUT", path, fields).status == 400, fields
    assert not exists(server, name)
    server.create(name, {"idle_ttl": "1h"})
    assert server.request("PUT", path, {"idle_ttl": "60m"}).status == 200
    assert server.request("PUT", path, {"idle_ttl": "2h"}).json["fields"] == ["idle_ttl"]
    assert "idle_ttl" not in server.request("PATCH", path, {"expires_at": in_seconds(60)}).json
    assert "expires_at" not in server.request("PATCH", path, {"expires_at": None}).json


def test_a_clock_step_expires_nothing(stepped):
    server, set_offset = stepped
    server.create("timed", {"expires_at": in_seconds(3600)})
    server.create("idle", {"idle_ttl": "1h"})
    set_offset(YEAR)
    for _ in range(2):
        wait_for_sweep(server, "clock")
        assert exists(server, "timed") and exists(server, "idle")
        assert server.stop() == 0
        server.start()


def test_streams_expire_after_a_restart(fresh):
    server = fresh().start()
    server.create("idle", {"idle_ttl": "1s"})
    server.create("timed", {"expires_at": in_seconds(2)})
    server.create("kept", {"idle_ttl": "1h"})
    server.kill()
    server.start()
    until(lambda: b"\nmillrace_streams_expiring 1\n" in server.get("/metrics").body)
    assert [stream["name"] for stream in server.get("/v1/streams").json["items"]] == ["kept"]


def test_appends_must_have_the_fixed_content_type(server, name):
    assert server.create(name, {"content_type": "Text/Plain; charset=utf-8"})["content_type"] == "text/plain"
    assert server.append(name, "a", {"Content-Type": "TEXT/plain;x=y"}, raw=True).status == 200
    path = f"/v1/streams/{name}"
    rejected = [
        server.append(name, 1), server.append_lines(name, [1]), server.request("POST", f"{path}/records", "a"),
        server.request("PUT", f"{path}/records", "{}\n", {"Content-Type": "application/x-ndjson"})]
    assert {code(response) for response in rejected} == {(409, "content_type_mismatch")}
    assert code(server.request("PATCH", path, {"content_type": None})) == (409, "fixed_field")
    assert len(server.read_all(name)) == 1

    name += "-json"
    server.create(name, {"content_type": "application/json"})
    assert (server.append(name, 1).status, server.append_lines(name, [2]).status) == (200, 200)
    envelope = {"Content-Type": "application/vnd.millrace.records+json"}
    rejected = [
        server.append(name, 3, {"Content-Type": "text/plain"}),
        server.append(name, {"records": [{"value_base64": "AAE="}]}, envelope)]
    assert {code(response) for response in rejected} == {(409, "content_type_mismatch")}
    assert server.request("PUT", f"/v1/streams/{name}/records", "text\n").status == 400
    assert values(server, name) == [1, 2]


def test_an_append_creates_its_stream_on_request(server, name):
    assert server.append(name, 1).status == 404
    assert server.append(name, "{", raw=True, query="?create=true").status == 400
    assert server.append(name, 1, query="?create=true&content_type=text/plain").status == 409
    assert server.append(name, 1, query="?create=true&idle_ttl=soon").status == 400
    assert not exists(server, name)
    query = "?create=true&idle_ttl=1h"
    assert [server.append(name, 1, query=query).status, server.append(name, 2, CLOSE, query=query).status] == [200] * 2
    assert (server.get(f"/v1/streams/{name}").json["idle_ttl"], values(server, name)) == ("1h", [1, 2])
    assert server.request("PUT", f"/v1/streams/{name}-upload/records{query}", "{}\n").json["appended"] == 1


def test_the_scope_streams_create_creates_on_append(fresh):
    def token(name, scopes, **fields):
        return bearer(server.request("PUT", f"/v1/tokens/{name}", {"scopes": scopes, **fields}, root).json["secret"])

    server, root = fresh().start(), {}
    root = token("root", ["admin"])
    writer = token("writer", ["streams:append:*", "streams:create:chat.*"], limits={"streams": 2})
    assert server.append("chat.0", 1, root).status == 404
    assert server.append("other", 1, writer).status == 404
    assert server.append("other", 1, writer, query="?create=true").status == 403
    assert server.append("chat.0", 1, writer, query="?create=false").status == 404
    assert server.append("chat.0", 1, token("creator", ["streams:create:*"])).status == 403
    assert [server.append(f"chat.{number}", 1, writer).status for number in (1, 2, 1, 3)] == [200, 200, 200, 429]
    assert server.request("DELETE", "/v1/streams/chat.1", headers=writer).status == 403
