"""The Durable Streams protocol over HTTP and through its own Python client."""

import concurrent.futures
import json
import os
import random
import time

import durable_streams
import pytest

from support.durable import BINARY, CLOSE, JSON, NEXT, TEXT, Durable, Model, decode_events, producer
from support.server import PATIENCE, TimedOut
from support.tokens import Tokens, bearer


def seeded():
    seed = int(os.environ.get("SEED") or os.environ.get("MILLRACE_SEED") or random.randrange(1 << 32))
    print(f"To reproduce, set SEED={seed}.")
    return random.Random(seed)


def code(response):
    return response.status, response.json["code"]


def test_random_requests_match_the_model(server, name):
    model = Model(server, name, seeded())
    for _ in range(400):
        model.step()


def test_the_model_holds_across_crashes(fresh):
    server = fresh().start()
    model = Model(server, "crash", seeded())
    for _ in range(3):
        for _ in range(60):
            model.step()
        server.kill()
        server.start()
        for path in model.streams:
            model.check(path)


def test_a_fork_of_forks_keeps_its_offsets_after_its_ancestors_are_deleted(fresh):
    def fork(path, source):
        stream = Durable(server, path)
        stream.create(None, {"Stream-Forked-From": source.path})
        return stream

    server = fresh().start()
    origin = Durable(server, "origin")
    origin.create(b"a")
    first = fork("first", origin)
    assert origin.request("DELETE").status == 204
    server.kill()
    server.start()
    third = fork("third", fork("second", first))
    tail = third.append(b"b")
    server.kill()
    server.start()
    content, last = third.read()
    assert (content, last.headers[NEXT]) == (b"ab", tail)


def test_a_path_is_a_native_stream_without_retention(server, name):
    stream = Durable(server, f"{name}/a%2Fb", JSON)
    stream.create([{"n": 1}, [2]], {"Stream-TTL": "3600"})
    document = server.get(f"/v1/streams/{name}~a~b").json
    assert (document["retention"]["age"], document["idle_ttl"], document["content_type"]) == (None, "1h", JSON)
    assert server.append(f"{name}~a~b", 3).status == 200
    assert [record["value"] for record in server.read_all(f"{name}~a~b")] == [{"n": 1}, [2], 3]
    assert Durable(server, f"{name}/a/b", JSON).read()[0] == [{"n": 1}, [2], 3]


@pytest.mark.parametrize("path", ["a~b", "a%7Eb", "a//b", "a/", "a/../b", "a/%2E/b", "_audit", "%00", "%FF", "a" * 256])
def test_invalid_paths_are_rejected(server, path):
    assert code(Durable(server, path).request("PUT")) == (400, "bad_name")


def test_subscriptions_are_not_implemented(server):
    assert Durable(server, "__ds/subscriptions/a", JSON).request("PUT", {"type": "pull-wake"}).status == 501


def test_native_streams_are_served(server, stream, name):
    server.append(stream, {"a": 1})
    server.request("POST", f"/v1/streams/{stream}/records", b"\x00\x01", {"Content-Type": "image/png"})
    assert Durable(server, stream, JSON).read()[0] == [{"a": 1}, {"content_type": "image/png", "value_base64": "AAE="}]
    lines = Durable(server, f"{name}/lines", "application/x-ndjson")
    lines.create(b"1\n")
    server.append_lines(f"{name}~lines", [2, 3])
    assert lines.read()[0] == b"1\n2\n3\n"
    server.create(name, {"shards": 2})
    assert Durable(server, name).get().status == 409


@pytest.mark.parametrize("headers, body", [
    ({"Stream-TTL": "01"}, None), ({"Stream-TTL": "9" * 30}, None), ({"Stream-Expires-At": "soon"}, None),
    ({"Stream-TTL": "1", "Stream-Expires-At": "2099-01-01T00:00:00Z"}, None), ({"Content-Type": "json"}, None),
    ({"Stream-Fork-Offset": "now"}, None), ({"Stream-Forked-From": "/v1/streams/a"}, None), ({}, b"[1,")])
def test_an_invalid_request_creates_nothing(server, name, headers, body):
    stream = Durable(server, name, JSON)
    assert stream.request("PUT", body, headers).status == 400
    assert stream.request("HEAD").status == 404


def test_concurrent_creations_store_the_body_once(server, name):
    stream = Durable(server, name)
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        statuses = sorted(pool.map(lambda _: stream.request("PUT", b"once").status, range(4)))
    assert (statuses, stream.read()[0]) == ([200, 200, 200, 201], b"once")
    for headers in (CLOSE, {"Stream-TTL": "5"}, {"Content-Type": BINARY}):
        assert code(stream.request("PUT", None, headers)) == (409, "exists_differently")


def test_rejected_appends_explain_themselves_in_headers(server, name):
    stream = Durable(server, name, JSON)
    stream.create(b"[ ]")
    for body in (b"", b"[]", b" [\n] ", b"{"):
        assert stream.request("POST", body).status == 400
    assert stream.request("POST", b"1", producer(2**53, 0)).status == 400
    tail = stream.append(b"1", producer(3, 0))
    gap = stream.request("POST", b"2", producer(3, 5))
    assert (gap.status, gap.headers["producer-expected-seq"], gap.headers["producer-received-seq"]) == (409, "1", "5")
    assert stream.request("POST", b"2", producer(2, 0)).headers["producer-epoch"] == "3"
    assert code(stream.request("POST", b"2", {"Content-Type": TEXT})) == (409, "content_type_mismatch")
    assert stream.append(None, {**CLOSE, "Stream-Seq": "z"}) == tail
    closed = stream.request("POST", b"2", {"Content-Type": TEXT})
    assert (code(closed), closed.headers[NEXT]) == ((409, "stream_closed"), tail)
    assert stream.read()[0] == [1]


def test_large_text_is_cut_between_characters_and_pages_are_cacheable(server, name):
    stream, text = Durable(server, name), "€" * 900_000
    start = stream.create()
    stream.append(text.encode())
    assert "".join(record["value_text"] for record in server.read_all(name)) == text
    content, last = stream.read()
    assert (content.decode(), last.headers["cache-control"]) == (text, "no-cache")
    first = stream.get(start)
    assert first.headers["cache-control"].startswith("public, max-age=60") and "stream-up-to-date" not in first.headers
    fork = Durable(server, f"{name}/fork")
    fork.create(b"!", {
        "Stream-Forked-From": stream.path, "Stream-Fork-Offset": start, "Stream-Fork-Sub-Offset": "2400000"})
    assert fork.read()[0].decode() == "€" * 800_000 + "!"


def test_a_long_poll_is_cacheable_only_if_its_offset_identifies_the_incarnation(server, name):
    stream = Durable(server, name)
    start = stream.create()
    stream.append(b"a")
    assert stream.get(start, "&live=long-poll").headers["cache-control"].startswith("public, max-age=60")
    for beginning in ("-1", "0000000000000000_0000000000000000"):
        assert stream.get(beginning, "&live=long-poll").headers["cache-control"] == "no-cache"


def test_the_python_client_follows_a_stream_until_it_is_closed(server, name):
    stream = Durable(server, name, JSON)
    stream.create([1, 2], CLOSE)
    with durable_streams.stream(server.url + stream.path, offset="-1", live="sse") as response:
        assert list(response.iter_json()) == [1, 2]


def test_a_native_close_without_records_names_the_close_route(server, name):
    Durable(server, name, JSON).create()
    response = server.request("POST", f"/v1/streams/{name}/records", None, CLOSE)
    assert code(response) == (400, "empty_body") and ":close" in response.json["detail"]


def test_the_etag_changes_when_the_stream_is_closed(server, name):
    stream = Durable(server, name)
    stream.create(b"a")
    known = {"If-None-Match": stream.get().headers["etag"]}
    assert stream.get(headers=known).status == 304
    stream.append(None, CLOSE)
    assert stream.get(headers=known).headers["stream-closed"] == "true"
    now = stream.get("now")
    assert (now.body, now.headers["cache-control"], now.headers.get("etag")) == (b"", "no-store", None)


def test_offsets_of_missing_records_are_rejected(server, name):
    stream = Durable(server, name)
    start, tail = stream.create(), stream.append(b"a")
    assert stream.get(tail[:-1] + "9").status == 400
    server.request("POST", f"/v1/streams/{name}:trim", {"before": "tail"})
    stream.append(b"b")
    for live in ("", "&live=long-poll", "&live=sse"):
        assert code(stream.get(start, live)) == (410, "trimmed")
    assert stream.read()[0] == b"b"
    assert Durable(server, f"{name}/fork").request("PUT", None, {"Stream-Forked-From": stream.path}).status == 410
    stream.request("DELETE")
    stream.create(b"c")
    assert code(stream.get(tail)) == (410, "stream_replaced")


def test_a_fork_rejects_the_offsets_of_other_branches(fresh):
    server = fresh().start()
    question, answer, edit = (Durable(server, name) for name in ("question", "answer", "edit"))
    shared = question.create(b"q")
    later = question.append(b"-")
    fork = {"Stream-Forked-From": question.path, "Stream-Fork-Offset": shared}
    discarded = answer.create(b"old", fork)
    answer.request("DELETE")
    inherited = answer.create(b"new", fork)
    own = edit.create(b"!", {"Stream-Forked-From": answer.path})
    assert shared < inherited < own
    server.kill()
    server.start()
    foreign = [(answer, discarded), (answer, later), (answer, own), (edit, discarded), (question, inherited)]
    for stream, offset in foreign:
        assert code(stream.get(offset)) == (410, "stream_replaced")
    assert [edit.read(offset)[0] for offset in (shared, inherited, own)] == [b"new!", b"!", b""]


def test_a_long_poll_ends_with_data_or_the_close(server, name):
    stream = Durable(server, name)
    start = stream.create()
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        poll = pool.submit(stream.get, start, "&live=long-poll&cursor=9000000000")
        tail = stream.append(b"a")
        assert (poll.result().body, int(poll.result().headers["stream-cursor"]) > 9_000_000_000) == (b"a", True)
        poll = pool.submit(stream.get, tail, "&live=long-poll")
        stream.append(None, CLOSE)
        assert (poll.result().status, poll.result().headers["stream-closed"]) == (204, "true")


def test_events_keep_spaces_and_end_at_the_close(server, name):
    stream = Durable(server, name)
    stream.create()
    with stream.events() as first, stream.events("now") as second:
        for reader in (first, second):
            assert json.loads(next(reader)[1])["upToDate"]
        middle = stream.append(b"Hello")
        for reader in (first, second):
            assert (next(reader), next(reader)[0]) == (("data", "Hello", middle), "control")
        stream.append(b" world\r\n\revent: control", CLOSE)
        rest = list(first)
        assert decode_events(rest, TEXT) == decode_events(second, TEXT) == b" world\n\nevent: control"
    assert ["streamClosed" in data for _, data, _ in rest] == [False] * (len(rest) - 1) + [True]
    with stream.events(headers={"Last-Event-ID": middle}) as resumed:
        assert decode_events(resumed, TEXT).startswith(b" world")
    assert stream.get("-1", "&live=sse", {"Last-Event-ID": rest[-1][2]}).status == 204


def test_a_deletion_is_not_reported_as_a_close(server, name):
    stream = Durable(server, name)
    stream.create()
    with stream.events() as events:
        next(events)
        stream.request("DELETE")
        assert [(event, json.loads(data)["code"]) for event, data, _ in events] == [("problem", "stream_not_found")]


def test_a_deleted_source_is_gone_until_its_last_fork_is_deleted(server, name):
    source, child, grandchild = (Durable(server, f"{name}/{level}") for level in range(3))
    source.create(b"a")
    child.create(b"b", {"Stream-Forked-From": source.path})
    grandchild.create(b"c", {"Stream-Forked-From": child.path})
    for stream in (source, child):
        assert stream.request("DELETE").status == 204
        assert [stream.request(method).status for method in ("GET", "POST", "DELETE", "PUT")] == [410, 410, 410, 409]
    assert grandchild.read()[0] == b"abc"
    assert [item["name"] for item in server.get(f"/v1/streams?prefix={name}~").json["items"]] == [f"{name}~2"]
    grandchild.request("DELETE")
    assert [stream.get().status for stream in (source, child)] == [404, 404]


def test_a_fork_inherits_the_ttl_and_head_does_not_restart_it(server, name):
    source, fork = Durable(server, name), Durable(server, f"{name}/fork")
    source.create(b"a", {"Stream-TTL": "3600"})
    assert fork.request("PUT", None, {"Stream-Forked-From": source.path}).headers["stream-ttl"] == "3600"
    short = Durable(server, f"{name}/short")
    short.create(None, {"Stream-Forked-From": source.path, "Stream-TTL": "1"})
    deadline = time.monotonic() + PATIENCE
    while short.request("HEAD").status != 404:
        if time.monotonic() > deadline:
            raise TimedOut("the condition was not met in time")
        time.sleep(0.05)


def test_scopes_and_tickets_apply(fresh, tmp_path):
    server = fresh("--cors-origins", "https://app.example").start()
    tokens = Tokens(server.port, tmp_path)

    def using(path, *rights):
        token = tokens.make(f"{path.replace('/', '.')}-{'-'.join(rights)}", [f"streams:{one}:chat~*" for one in rights])
        return Durable(server, path, headers=bearer(token))

    writer, creator, reader = using("chat/1", "create", "append"), using("chat/2", "create"), using("chat/1", "read")
    writer.create(b"a")
    assert [writer.request(method).status for method in ("HEAD", "GET", "DELETE")] == [200, 403, 403]
    for body, headers in ((b"a", {}), (None, CLOSE), (None, {"Stream-Forked-From": writer.path})):
        assert creator.request("PUT", body, headers).status == 403
    assert using("other/1", "read").request("HEAD").status == 403
    anonymous = Durable(server, "chat/1")
    assert anonymous.request("HEAD").status == 401
    response = reader.get("-1", "&live=long-poll", {"Origin": "https://app.example"})
    assert response.headers["cache-control"].startswith("private,")
    assert "Stream-Next-Offset" in response.headers["access-control-expose-headers"]
    assert response.headers["cross-origin-resource-policy"] == "cross-origin"

    cookie = server.request("PUT", "/console/session", None, reader.headers).headers["set-cookie"].split(";")[0]
    session = {"Cookie": cookie, "Sec-Fetch-Site": "same-origin"}
    assert server.get("/v1/streams/chat~1/records", headers=session).status == 200
    assert anonymous.get(headers=session).status == 401

    assert tokens.ask("POST", "/v1/tickets", {"path": writer.path, "where": "a = 1"})[0] == 400
    ticket = "&ticket=" + server.request("POST", "/v1/tickets", {"path": writer.path}, reader.headers).json["ticket"]
    assert Durable(server, "chat/2").get(query=ticket).status == 401
    with anonymous.events(query=ticket) as events:
        last_id = next(events)[2]
    assert anonymous.get(query=ticket).status == 401
    writer.append(b"b", CLOSE)
    with anonymous.events(query=ticket, headers={"Last-Event-ID": last_id}) as events:
        assert decode_events(events, TEXT) == b"b"


@pytest.mark.parametrize("live", ["long-poll", "sse"])
def test_the_python_client_creates_appends_follows_and_deletes(server, name, live):
    url = f"{server.url}/v1/stream/{name}/job"
    with durable_streams.DurableStream.create(url, content_type=JSON, ttl_seconds=600) as job:
        offset = job.append({"n": 1}, seq="1").next_offset
        with pytest.raises(durable_streams.SeqConflictError):
            job.append({"n": 0}, seq="1")
        assert job.head().offset == offset
        with durable_streams.stream(url, offset="-1", live=live) as response:
            messages = response.iter_json()
            assert next(messages) == {"n": 1}
            job.append({"n": 2})
            assert next(messages) == {"n": 2}
        with durable_streams.stream(url, offset=offset, live=False) as response:
            assert response.read_json() == [{"n": 2}]
        job.delete()
        with pytest.raises(durable_streams.StreamNotFoundError):
            job.head()
