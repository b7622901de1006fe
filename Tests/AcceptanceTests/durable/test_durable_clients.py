"""What the clients of the Durable Streams protocol send by default: large batches, slow bodies, any text and any ID."""

import asyncio
import concurrent.futures
import contextlib
import gzip
import json
import random
import re
import time
import urllib.parse

import durable_streams
import pytest

from support.cli import Cli
from support.consumers import subscribe, take
from support.durable import CLOSE, JSON, NEXT, TEXT, Durable, decode_events, producer
from support.lifecycle import code, in_seconds
from support.multistream import lines
from support.polling import until
from support.server import EventReader, drawn_seed
from support.tokens import Tokens, bearer


def test_the_python_client_streams_a_chat_answer_to_a_reader_with_a_ticket(fresh, tmp_path):
    server = fresh().start()
    tokens = Tokens(server.port, tmp_path)
    backend = bearer(tokens.make("backend", ["streams:create:chat~*", "streams:append:chat~*", "streams:read:chat~*"]))
    path, answer = "/v1/stream/chat/ada@example.org", "こんにちは 🎉 done"
    ticket = server.request("POST", "/v1/tickets", {"path": path, "session": True}, backend).json
    with pytest.raises(durable_streams.StreamNotFoundError):
        durable_streams.stream(server.url + ticket["url"])
    with durable_streams.DurableStream.create(server.url + path, content_type=TEXT, headers=backend) as chat:
        chat.append(answer[:2])
        with durable_streams.stream(server.url + ticket["url"]) as response:
            for piece in answer[2:]:
                chat.append(piece)
            text, pieces = "", response.iter_text()
            while not text.endswith("done"):
                text += next(pieces)
    assert text == answer
    assert server.get(f"{path}?ticket={ticket['ticket']}").status == 200
    assert server.get(f"{path}2?ticket={ticket['ticket']}").status == 401
    assert server.request("POST", ticket["url"], b"x", {"Content-Type": TEXT}).status == 403
    for fields in ({"session": True, "reusable": False}, {"session": True, "ttl": "25h"}, {"ttl": "1h"}):
        assert server.request("POST", "/v1/tickets", {"path": path, **fields}, backend).status == 400
    for outside in ("chat:1", "chat%20/1", "_chat/1"):
        assert Durable(server, outside, headers=backend).request("PUT").status == 403


def test_the_python_client_loads_many_events(server, name):
    stream, count = Durable(server, name, JSON), 15_000

    async def load():
        async with await durable_streams.AsyncDurableStream.create(server.url + stream.path, content_type=JSON) as job:
            await asyncio.gather(*(job.append({"id": number}) for number in range(count)))

    asyncio.run(load())
    with durable_streams.stream(server.url + stream.path) as response:
        assert [event["id"] for event in response.read_json()] == list(range(count))


def test_a_batch_is_limited_only_by_its_size_and_every_reader_gets_it(server, name):
    stream, batch = Durable(server, name, JSON), list(range(60_000))
    stream.create()
    assert code(server.append(name, [0] * 500_001, query="?split=true")) == (413, "batch_too_large")
    assert code(stream.request("POST", json.dumps(batch)[:-1] + ",]")) == (400, "bad_json")
    path = f"/v1/streams/{name}/records"
    with stream.events() as events, contextlib.closing(EventReader(server, f"{path}?where=_offset%3E0")) as filtered:
        assert [stream.request("POST", batch, {**producer(0, 0), **CLOSE}).status for _ in range(2)] == [200, 204]
        assert decode_events(events, JSON) == batch
        assert [record["value"] for record in filtered.take(len(batch) - 1)] == batch[1:]
    assert [line["value"] for line in lines(server.get(path, headers={"Accept": "application/x-ndjson"}))] == batch


def test_a_piped_body_may_be_slow_but_not_silent(fresh):
    server = fresh("--body-timeout", "1s").start()
    stream = Durable(server, "chat")
    stream.create()

    def begin(path):
        connection = stack.enter_context(contextlib.closing(server.connection()))
        connection.putrequest("POST", path)
        connection.putheader("Content-Type", TEXT)
        connection.putheader("Transfer-Encoding", "chunked")
        connection.endheaders(b"1\r\na\r\n")
        return connection

    with contextlib.ExitStack() as stack, concurrent.futures.ThreadPoolExecutor() as pool:
        slow, sent = begin(stream.path), 1
        assert server.request("PATCH", "/v1/streams/chat", {"close_after": "3s"}).status == 200
        stalled = [pool.submit(begin(path).getresponse) for path in (stream.path, "/v1/streams/chat/records")]
        while concurrent.futures.wait(stalled, timeout=0.1).not_done:
            slow.send(b"1\r\na\r\n")
            sent += 1
        slow.send(b"0\r\n\r\n")
        assert [slow.getresponse().status, *(one.result().status for one in stalled)] == [204, 408, 408]
    assert stream.read()[0] == b"a" * sent


def test_the_stream_limit_and_the_long_poll_timeout(fresh):
    server = fresh("--streams-max", "1", "--long-poll-timeout", "100ms").start()
    stream = Durable(server, "first")
    assert stream.get(stream.create(), "&live=long-poll").status == 204
    assert stream.request("PUT").status == 200
    assert code(Durable(server, "second").request("PUT")) == (429, "quota_full")
    assert code(server.request("PUT", "/v1/streams/second")) == (409, "catalog_full")


def test_events_keep_characters_whole_wherever_appends_end_and_readers_resume(server, name):
    draw, stream, received = random.Random(drawn_seed()), Durable(server, name), []
    data = "".join(draw.choices(["a", " ", "é", "語", "🎉", "\r\n", "\n"], k=30)).encode() + b"\xe8"
    expected = data.decode(errors="replace").replace("\r\n", "\n").encode()
    stream.create()
    with stream.events() as events:
        while data:
            size = draw.randint(1, 4)
            offset, data = stream.append(data[:size]), data[size:]
            while not received or received[-1][::2] != ("control", offset):
                received.append(next(events))
        stream.append(None, CLOSE)
        assert decode_events([*received, *events], TEXT) == expected
    for index, (_, _, last_id) in enumerate(received):
        if last_id != offset:
            with stream.events(headers={"Last-Event-ID": last_id}) as events:
                assert decode_events([*received[:index + 1], *events], TEXT) == expected


def test_a_page_waits_for_the_rest_of_a_character_but_withholds_nothing(fresh):
    server = fresh().start()
    stream, begun = Durable(server, "chat"), time.monotonic()
    stream.create(b"caf\xc3")
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        page = pool.submit(stream.get)
        concurrent.futures.wait([page], timeout=0.2)
        stream.append(b"\xa9")
        # On a busy machine, the writer's pause can exceed the server's limit.
        assert page.result().body == "café".encode() or time.monotonic() - begun > 1.9
    stream.append(b"\xc3")
    assert stream.read()[0] == b"caf\xc3\xa9\xc3"


def test_the_charset_is_kept(server, name):
    latin = "text/plain; charset=iso-8859-1"
    stream, fork = Durable(server, name, 'text/plain;Charset="ISO-8859-1"'), Durable(server, f"{name}/fork")
    stream.create(b"caf\xe9")
    for method, body in (("PUT", b"x"), ("POST", "é".encode())):
        assert stream.request(method, body, {"Content-Type": "text/plain; charset=utf-8"}).status == 409
    fork.create(None, {"Stream-Forked-From": stream.path, **CLOSE})
    assert [fork.request(method).headers["content-type"] for method in ("GET", "HEAD")] == [latin, latin]
    assert server.read_all(name)[0]["content_type"] == latin
    with fork.events() as events:
        assert decode_events(events, latin) == b"caf\xe9"


def declaring(charset):
    return {"Content-Type": f"text/plain; charset={charset}"}


@pytest.mark.parametrize(("own", "other"), [("utf-8", "ISO-8859-1"), ("latin1", "utf-8"), ("windows-1252", "us-ascii")])
def test_only_ascii_can_be_appended_in_another_ascii_compatible_charset(server, name, own, other):
    stream, headers, long = Durable(server, name), declaring(other), b"x" * 300_000
    compressed = {**headers, "Content-Encoding": "gzip"}
    stream.create(b"a", declaring(own))
    for body, sent in ((b"\xc3\xa9", headers), (long + b"\xe9", headers), (gzip.compress(b"\xe9"), compressed)):
        assert code(stream.request("POST", body, sent)) == (409, "content_type_mismatch")
    stream.append(b"b", headers)
    stream.append(gzip.compress(b"c"), compressed)

    fork, forking = Durable(server, f"{name}/fork"), {**headers, "Stream-Forked-From": stream.path}
    assert code(fork.request("PUT", b"\xe9", forking)) == (409, "content_type_mismatch")
    fork.create(b"!", forking)
    assert fork.request("PUT", b"!", forking).status == 200
    assert fork.read()[0] == b"abc!"

    stream.append(long, headers)
    stream.append(b"d", {**headers, "Producer-Id": "writer", "Producer-Epoch": "0", "Producer-Seq": "0"})
    stream.append(b"e", {**headers, **CLOSE})
    assert code(stream.request("POST", b"\xe9", headers)) == (409, "stream_closed")
    assert stream.read()[0] == b"abc" + long + b"de"
    for one in (stream, fork):
        assert one.request("HEAD").headers["content-type"] == f"text/plain; charset={own}"


@pytest.mark.parametrize(("own", "other"), [
    ("utf-8", "utf-16le"), ("utf-16le", "utf-8"), ("utf-8", "utf-7"), ("utf-8", "iso-2022-jp"), ("utf-8", "ibm037")])
def test_ascii_bytes_are_rejected_if_either_charset_is_not_ascii_compatible(server, name, own, other):
    stream, fork = Durable(server, name), Durable(server, f"{name}/fork")
    stream.create(None, declaring(own))
    assert code(stream.request("POST", b"ab", declaring(other))) == (409, "content_type_mismatch")
    forking = {**declaring(other), "Stream-Forked-From": stream.path}
    assert code(fork.request("PUT", b"ab", forking)) == (409, "content_type_mismatch")
    assert stream.read()[0] == b""


def test_every_reader_copes_with_half_of_a_surrogate_pair(server, name, tmp_path):
    stream, cli = Durable(server, name, JSON), Cli(tmp_path, server)
    pieces = [{"text": "a\ud83c", "more": {"\udf89": "\ud83c" + "x" * 2000}}, {"text": "\udf89b"}]
    stream.create(pieces[:1])
    stream.append(pieces[1])
    assert code(server.append(name, pieces[1])) == (400, "bad_json")
    assert stream.read()[0] == pieces
    subscribe(server, name, name, where="length(text) = 2")
    assert [message["record"]["value"] for message in take(server, name, 2)] == pieces
    sql = f'SELECT text, json_array(more) AS nested, json_valid(more) AS valid FROM "{name}" LIMIT 1'
    assert server.request("POST", "/v1/sql", {"sql": sql}).json["rows"] == [["a\ufffd", [pieces[0]["more"]], 1]]
    assert "\ufffdb" in server.read(name, format="csv").body.decode()
    assert json.loads(cli.run("sql", f'SELECT * FROM "{name}" LIMIT 1').output) == pieces[0]
    cli.run("streams", "copy", name, f"{name}-copy")
    assert [json.loads(line) for line in cli.run("read", f"{name}-copy", "--values").output.splitlines()] == pieces


def test_each_path_has_its_own_stream_below_its_parent(fresh):
    server, draw = fresh().start(), random.Random(drawn_seed())
    parts = ["a", ":", "_3A", "_", "-", "%", "@", " ", "é", "e\u0301", "\u0301", "0path", ":close"]
    paths = {"/".join("".join(draw.choices(parts, k=draw.randint(1, 2))) for _ in range(draw.randint(1, 3)))
             for _ in range(80)} | {"a", "a/a:", "a/a_3A"}
    for path in paths:
        Durable(server, urllib.parse.quote(path, safe="/:@"), JSON).create([path])
        assert Durable(server, urllib.parse.quote(path), JSON).read()[0] == [path]
    events = server.get("/v1/records?prefix=").json["events"]
    names = {event["value"]: event["stream"] for event in events if event["event"] == "record"}
    assert names.keys() == paths and (names["a/a:"], names["a/a_3A"]) == ("a~~a_3A", "a~a_3A")
    for parent in paths - {"0path"}:
        assert {path for path in paths if names[path].startswith(names[parent] + "~")} == {
            path for path in paths if path.startswith(parent + "/")}


def test_event_cursors_stay_ahead_of_the_client(server, name):
    stream, cursor = Durable(server, name), 10**9
    stream.create()
    with stream.events(), stream.events(query=f"&cursor={cursor}") as events:
        controls = (json.loads(data) for kind, data, _ in events if kind == "control")
        for _ in range(4):
            assert int(next(controls)["streamCursor"]) > cursor
            stream.append(b"a")


@pytest.mark.parametrize("live", ["", "&live=long-poll", "&live=sse"])
def test_now_on_a_closed_stream_has_the_final_headers(server, name, live):
    stream = Durable(server, name)
    end, headers = stream.create(b"a", CLOSE), stream.get("now", live).headers
    assert (headers[NEXT], headers["stream-closed"], headers["stream-up-to-date"]) == (end, "true", "true")


def test_a_page_is_not_cached_beyond_the_expiry(server, name):
    for header, value in (("Stream-TTL", "200"), ("Stream-Expires-At", in_seconds(200))):
        stream = Durable(server, f"{name}/{header}")
        start = stream.create(None, {header: value})
        stream.append(b"a")
        seconds = re.findall(r"\d+", stream.get(start, "&live=long-poll").headers["cache-control"])
        assert 0 < sum(map(int, seconds)) <= 200


def test_a_fork_keeps_the_timestamps_that_it_inherits(server, name):
    source = Durable(server, name, JSON)
    source.create([1])
    source.append([2, 3])
    later = time.time() + 0.01
    until(lambda: time.time() > later)
    Durable(server, f"{name}/fork", JSON).create([4], {"Stream-Forked-From": source.path})
    *inherited, own = server.read_all(f"{name}~fork")
    assert inherited == server.read_all(name) and own["timestamp"] > inherited[-1]["timestamp"]
