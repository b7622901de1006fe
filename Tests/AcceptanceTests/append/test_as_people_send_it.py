"""What programs that were written for other servers send, and how files are really saved: taken, or told what to do."""

import base64
import json
import socket
import subprocess

import pytest

from support.receiver import nobody
from support.responses import problem
from support.server import PATIENCE

LINES = b'{"n":1}\n{"n":2}\n{"n":3}\n'


def send(server, stream, body, kind=None, query="", **headers):
    return server.request(
        "POST", f"/v1/streams/{stream}/records{query}", body,
        {**({"Content-Type": kind} if kind else {}),
         **{name.replace("_", "-"): text for name, text in headers.items()}})


def records(server, stream, query=""):
    return server.get(f"/v1/streams/{stream}/records{query}").json["records"]


def values(server, stream):
    return [record.get("value") for record in records(server, stream)]


@pytest.mark.parametrize("kind", [
    "application/ndjson", "application/jsonl", "application/x-jsonlines", "application/jsonlines",
    "application/json-lines", "Application/X-JSONL; charset=utf-8", "text/x-ndjson", "application/nd-json",
    "application/newline-delimited-json", "application/x-json-stream", "application/vnd.shop.v1+ndjson"])
def test_lines_are_lines_under_all_their_names(server, stream, kind):
    assert send(server, stream, LINES, kind).json["appended"] == 3
    assert values(server, stream) == [{"n": 1}, {"n": 2}, {"n": 3}]


@pytest.mark.parametrize("kind", ["application/ld+json", "application/vnd.api+json; profile=x", "text/json",
                                  "application/x-json", "text/x-json"])
def test_json_with_a_name_of_its_own_is_json(server, stream, kind):
    answer = send(server, stream, b'{"@id": "a"}', kind)
    assert answer.status == 200 and "kept_as" not in answer.json
    record, = records(server, stream)
    assert record["value"] == {"@id": "a"} and record["headers"] == {"content-type": kind.partition(";")[0]}


@pytest.mark.parametrize("body, value", [
    (b'{"n": 1}', {"n": 1}), (b' \n[1,\n2]', [1, 2]), (b"{not json", None), (b"12", None), (b"[\0\1\0", None),
    (LINES + b"{oops", None), (b"[1]\n[2]\n", None)])
def test_without_a_type_an_object_or_an_array_is_json(server, stream, body, value):
    """The rest is kept as it always was."""
    answer = send(server, stream, body)
    assert answer.json.get("kept_as") == (None if value else "application/octet-stream")
    record, = records(server, stream)
    assert record.get("value") == value
    assert value or base64.b64decode(record["value_base64"]) == body


@pytest.mark.parametrize("kind", ["json", "application/json, application/json", '"application/json"', "a/b/c", "/"])
def test_a_type_that_is_none_is_named(server, stream, kind):
    assert problem(send(server, stream, b"1", kind), 415, "unsupported_media_type")["content_type"] == kind
    assert values(server, stream) == []


def test_without_a_type_objects_in_lines_are_records(server, stream):
    answer = send(server, stream, LINES)
    assert answer.json["appended"] == 3 and "kept_as" not in answer.json
    assert values(server, stream) == [{"n": 1}, {"n": 2}, {"n": 3}]
    # A key is that of one record, as it always was.
    assert send(server, stream, LINES, Record_Key="a").json["kept_as"] == "application/octet-stream"


@pytest.mark.parametrize("kind", [None, "application/json", "application/x-ndjson"])
@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
def test_utf_16_is_named(server, stream, kind, encoding):
    body = '{"name":"Zoë"}\n'.encode(encoding)
    assert "UTF-16" in problem(send(server, stream, body, kind), 400, "bad_json")["detail"]


def test_a_sequence_of_json_texts_is_refused_by_name(server, stream):
    refused = problem(
        send(server, stream, b'\x1e{"n":1}\n', "application/json-seq"), 415, "unsupported_media_type")
    assert "7464" in refused["detail"] and "application/x-ndjson" in refused["detail"]


def test_files_with_byte_order_marks_may_be_joined(server, stream):
    mark = b"\xef\xbb\xbf"
    body = mark + b'{"n":1}\r\n' + mark + b'{"n":2}\n' + mark + b'{"n":3}'
    assert send(server, stream, body, "application/x-ndjson").json["appended"] == 3
    assert values(server, stream) == [{"n": 1}, {"n": 2}, {"n": 3}]
    wrong = problem(send(server, stream, body + b"\n{oops", "application/x-ndjson"), 400, "bad_json")
    assert wrong["line"] == 4


def test_a_form_type_is_told_what_to_send(server, stream):
    body = LINES.replace(b"\n", b"")  # as curl -d sends a file
    refused = problem(
        send(server, stream, body, "application/x-www-form-urlencoded"), 415, "unsupported_media_type")
    assert "--json" in refused["detail"] and "application/x-ndjson" in refused["detail"]


@pytest.mark.parametrize("path, method", [("/v1/streams/{}/records", "POST"), ("/v1/streams/{}", "PATCH")])
def test_two_types_are_both_named(server, stream, path, method):
    answer = raw(server, (
        f"{method} {path.format(stream)} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\nContent-Length: 2\r\n"
        "Content-Type: application/json\r\nContent-Type: text/plain\r\n\r\n{}").encode())
    assert " 400 " in answer.partition("\r\n")[0]
    assert "application/json" in answer.partition("\r\n\r\n")[2] and "text/plain" in answer and "Send it once" in answer


def test_text_is_kept_as_text(server, stream):
    kind = "text/plain;charset=UTF-8"
    assert send(server, stream, "Zoë\n".encode(), kind).json["kept_as"] == kind
    assert send(server, stream, b"\xff", "text/plain").status == 200
    assert send(server, stream, b"a", "image/png").status == 200
    assert [record.get("value_text") for record in records(server, stream)] == ["Zoë\n", None, None]


@pytest.mark.parametrize("kind, body", [
    ("application/json", b'{"n":1}'), ("application/x-ndjson", b'{"n":1}\r\n'),
    ("application/vnd.millrace.records+json", b'{"records":[{"value":{"n":1}}]}')])
def test_a_byte_order_mark_is_passed_over(server, stream, kind, body):
    assert send(server, stream, b"\xef\xbb\xbf" + body, kind).json["appended"] == 1
    assert values(server, stream) == [{"n": 1}]
    for mark in ("utf-16", "utf-16-be"):
        text = body.decode().encode(mark) if mark == "utf-16" else b"\xfe\xff" + body.decode().encode(mark)
        assert "UTF-16" in problem(send(server, stream, text, kind), 400, "bad_json")["detail"]


def test_documents_may_have_a_byte_order_mark_too(server, name):
    made = server.request(
        "PUT", f"/v1/streams/{name}", b'\xef\xbb\xbf{"shards":2,"retention":{"bytes":"10GiB"}}',
        {"Content-Type": "application/json"})
    assert made.json["shards"] == 2 and made.json["retention"]["bytes"] == str(10 << 30)


def test_lines_that_lost_their_breaks_are_told_how_to_keep_them(server, stream):
    joined = problem(send(server, stream, LINES.replace(b"\n", b""), "application/x-ndjson"), 400, "bad_json")
    assert "--data-binary" in joined["detail"]
    lines = problem(send(server, stream, LINES, "application/json"), 400, "bad_json")
    assert "application/x-ndjson" in lines["detail"]
    assert values(server, stream) == []


def test_an_array_may_be_split(server, name):
    server.create(name, {"shards": 4})
    events = [{"user": f"u{n}", "n": n} for n in range(20)]
    body = json.dumps(events, indent=1).encode()
    answer = send(server, name, body, "application/json", "?split=true&key_pointer=/user")
    assert answer.json["appended"] == 20
    found = {record["value"]["n"]: record["key"] for record in records(server, name)}
    assert found == {one["n"]: one["user"] for one in events}
    assert problem(send(server, name, b'{"n":1}', "application/json", "?split=true"), 400, "wrong_type")
    assert problem(send(server, name, b"[]", "application/json", "?split=true"), 400, "empty_body")
    assert problem(send(server, name, LINES, "application/x-ndjson", "?split=true"), 400, "bad_parameter")
    assert send(server, name, b"[1]", "application/json", "?split=false").json["appended"] == 1


def raw(server, head):
    with socket.create_connection(("127.0.0.1", server.port), timeout=60) as peer:
        peer.sendall(head)
        return b"".join(iter(lambda: peer.recv(65536), b"")).decode()


def test_a_header_in_latin_1_does_no_harm_unless_it_is_read(server, stream):
    head = f"GET /v1/streams/{stream} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n".encode()
    assert " 200 " in raw(server, head + b"Cookie: user=J\xfcrgen\r\n\r\n").partition("\r\n")[0]
    refused = raw(server, head + b"If-None-Match: J\xfcrgen\r\n\r\n")
    assert " 400 " in refused.partition("\r\n")[0] and "if-none-match" in refused
    for name in ("Authorization", "Traceparent"):
        assert " 200 " in raw(server, head + name.encode() + b": J\xfcrgen\r\n\r\n").partition("\r\n")[0]
    page = raw(server, head + b"Origin: http://caf\xe9\r\n\r\n")
    assert " 400 " in page.partition("\r\n")[0] and "origin: The value is not valid UTF-8" in page


@pytest.mark.parametrize("name", ["Host", "Connection", "Expect"])
def test_a_header_that_the_transport_needs_is_named(server, name):
    rest = b"" if name == "Host" else b"Host: 127.0.0.1\r\n"
    refused = raw(server, b"GET /livez HTTP/1.1\r\n" + rest + name.encode() + b": caf\xe9\r\n\r\n")
    assert " 400 " in refused.partition("\r\n")[0] and f"the {name} header" in refused


def test_times_as_date_writes_them(server, stream):
    server.append(stream, 1)
    for time in ("2020-01-01T10:00:00+02:00", "2020-01-01T10:00:00%2B02:00", "2020-01-01T10:00:00-02:00",
                 "2020-01-01T10:00:00+0200", "2020-01-01T10:00:00%2B0200", "2020-01-01T10:00:00-0200"):
        assert len(records(server, stream, f"?from=@{time}")) == 1
        assert len(records(server, stream, f"?until=@{time}")) == 0


def test_a_time_without_a_zone_is_told_so(server, stream):
    time = "@2020-01-01T10:00:00"
    path = f"/v1/streams/{stream}"
    for answer, code in [
            (server.get(f"{path}/records?from={time}"), "bad_parameter"),
            (server.get(f"{path}/records?until={time}"), "bad_parameter"),
            (server.request("POST", f"{path}:trim", {"before": time}), "bad_value"),
            (server.request("PUT", f"/v1/subscriptions/of-{stream}", {"stream": stream, "start": time}), "bad_value")]:
        assert "zone is missing" in problem(answer, 400, code)["detail"]


def test_what_holds_anyway_may_be_said(server, stream):
    server.append(stream, 1)
    assert len(records(server, stream, "?event=record&batch=false&wait=0s")) == 1
    problem(server.get(f"/v1/streams/{stream}/records?event=message"), 400, "bad_parameter")


def test_the_last_of_each_shard(server, name):
    server.create(name, {"shards": 2})
    for shard in (0, 1):
        server.append_lines(name, range(10), shard=shard)
    found = records(server, name, "?from=-3")
    assert sorted((record["shard"], record["value"]) for record in found) == [
        (shard, value) for shard in (0, 1) for value in (7, 8, 9)]


@pytest.mark.parametrize("method, path, meant", [
    ("GET", "/v1/streams/orders/", "/v1/streams/orders?"),
    ("GET", "/v1/stream/orders/records", "/v1/streams/orders/records?"),
    ("GET", "/streams/orders", "/v1/streams/orders?"),
    ("POST", "/v1/subscriptions/a:pul", "/v1/subscriptions/a:pull?"),
    ("POST", "/v1/subscriptions/a/pull", "/v1/subscriptions/a:pull?"),
    ("POST", "/v1/subscriptions/a/ack", "/v1/subscriptions/a:ack?"),
    ("POST", "/v1/connectors/a/restart", "/v1/connectors/a:restart?"),
    ("POST", "/v1/streams/orders/trim", "/v1/streams/orders:trim?"),
    ("GET", "/healthz", "/livez?"), ("GET", "/api/v1/streams", "/v1/streams?"),
    ("GET", "/nothing/of/the/kind/at/all", "GET /docs")])
def test_a_mistyped_path_names_the_nearest_route(server, method, path, meant):
    assert meant in problem(server.request(method, path), 404, "not_found")["detail"]


def test_lines_before_an_opaque_value(server, stream):
    server.append_lines(stream, range(5))
    send(server, stream, b"hello", "text/plain")
    path, lines = f"/v1/streams/{stream}/shards/0/records", {"Accept": "application/octet-stream;framing=newline"}
    for query in ("?from=0&until=5", "?limit=5", "?limit=100"):
        assert server.request("GET", path + query, headers=lines).body == b"0\n1\n2\n3\n4\n"
    assert problem(server.request("GET", f"{path}?from=5&limit=1", headers=lines), 406, "opaque_values")


def test_every_json_answer_ends_its_line(server, stream):
    for answer in (server.append(stream, 1), server.get("/v1/streams"), server.get(f"/v1/streams/{stream}/records"),
                   server.get("/v1/nothing"), server.get("/livez")):
        assert answer.body.endswith(b"}\n") and answer.body.count(b"\n") == 1


def test_a_password_in_a_url_is_told_where_to_go(server, stream):
    with nobody() as url:
        delivery = {"type": "webhook", "url": url.replace("://", "://user:secret@")}
        refused = problem(server.request(
            "PUT", f"/v1/subscriptions/of-{stream}", {"stream": stream, "delivery": delivery}), 400, "bad_value")
    assert "in a header" in refused["detail"] and "secret" not in refused["detail"]


def test_an_event_source_that_cannot_set_headers_resumes(server, stream):
    server.append_lines(stream, [1, 2])
    first = server.get(f"/v1/streams/{stream}/records?live=sse&limit=1").body.decode()
    # The very last id is that of the end, which is for good.
    *_, last, _ = [line[4:] for line in first.splitlines() if line.startswith("id: ")]
    second = server.get(f"/v1/streams/{stream}/records?live=sse&limit=1&from=earliest&lastEventId={last}").body.decode()
    assert '"value":2' in second and '"value":1' not in second


def test_named_pages_may_send_what_they_like(fresh):
    page = "https://app.example.org"
    server = fresh("--cors-origins", page).start()
    asked = {"Origin": page, "Access-Control-Request-Method": "GET",
             "Access-Control-Request-Headers": "prefer, tracestate, baggage, sentry-trace"}
    answer = server.request("OPTIONS", "/v1/streams/a/records", headers=asked)
    allowed = {name.strip().lower() for name in answer.headers["access-control-allow-headers"].split(",")}
    assert {"prefer", "tracestate", "baggage", "sentry-trace"} <= allowed
    headers = server.request("GET", "/v1/streams", headers={"Origin": page}).headers
    assert headers["access-control-allow-credentials"] == "true"
    anybody = fresh("--cors-origins", "*").start()
    headers = anybody.request("GET", "/v1/streams", headers={"Origin": page}).headers
    assert headers["access-control-allow-origin"] == page and "access-control-allow-credentials" not in headers


UNSAFE_ORIGINS = [
    "https://*.com", "https://a*b.example.net", "https://*.co.uk", "https://*", "https://*.*.example.net",
    "http://*.0.0.1", "https://*.example.net:*", "https://*example.net", "https://*.example.net."]


def test_an_unsafe_origin_pattern_stops_the_start(fresh):
    for pattern in UNSAFE_ORIGINS:
        command = fresh("--cors-origins", f"https://*.example.com,{pattern}").command()
        done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE)
        assert done.returncode == 78 and "cors-origins" in done.stderr and f'"{pattern}"' in done.stderr, done


def test_origin_patterns_match_only_subdomains(fresh):
    used = ["https://*.Example.com", "http://*.localhost:3000", "https://*.example.org:443", "capacitor://localhost",
            "https://Shop.test:443"]
    server = fresh("--cors-origins", ",".join(used)).start()
    server.create("s")

    def responses(origin):
        preflight = {"Origin": origin, "Access-Control-Request-Method": "POST"}
        return [server.request("OPTIONS", "/v1/streams/s/records", headers=preflight),
                server.request("POST", "/v1/streams/s/records", {"n": 1}, {"Origin": origin}),
                server.get("/v1/streams/s/records?format=ndjson", headers={"Origin": origin})]

    for origin in ("https://shop.example.com", "https://pr-1.eu.example.com", "http://a.localhost:3000",
                   "https://a.example.org", "capacitor://localhost", "https://shop.test"):
        for response in responses(origin):
            assert response.status in (200, 204) and response.headers["access-control-allow-origin"] == origin
            assert response.headers["access-control-allow-credentials"] == "true"
    for origin in ("https://example.com", "https://.example.com", "https://evilexample.com", "null",
                   "https://example.com.evil.net", "https://a.example.com.evil.net", "http://a.example.com",
                   "https://a.example.com:8443", "https://evil.net/.example.com", "https://a@b.example.com",
                   "https://a..example.com", "https://*.example.com", "http://a.localhost", "http://a.localhost:30000",
                   "ionic://localhost", "capacitor://localhost.evil.net", "https://a.com", "https://a.co.uk",
                   "https://ab.example.net", *UNSAFE_ORIGINS):
        for response in responses(origin):
            assert response.status == 403 and "access-control-allow-origin" not in response.headers, origin
