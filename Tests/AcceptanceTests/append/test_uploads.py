"""Uploads: bodies that are appended while they arrive, from pipes and files, broken off anywhere and sent again."""

import concurrent.futures
import contextlib
import gzip
import http.client
import itertools
import json
import random
import signal
import subprocess
import time

import pytest

from support.polling import poll
from support.responses import problem
from support.server import PATIENCE, Server
from support.tokens import bearer, call

NDJSON = {"Content-Type": "application/x-ndjson"}


def curl(server, stream, *options, query="", **popen):
    return subprocess.Popen(
        ["curl", "-sS", *options, f"{server.url}/v1/streams/{stream}/records{query}"], stdin=subprocess.PIPE,
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, **popen)


def count(server, stream):
    return sum(int(shard["tail"]) for shard in server.get(f"/v1/streams/{stream}/shards").json["items"])


def values(server, stream):
    return [record.get("value", record.get("value_text")) for record in server.read_all(stream)]


class Upload:
    """A chunked body that a test sends piece by piece."""

    def __init__(self, server, stream, headers=NDJSON, query="", method="PUT"):
        self.connection = server.connection()
        self.connection.putrequest(method, f"/v1/streams/{stream}/records{query}")
        for name, value in {"Transfer-Encoding": "chunked", **headers}.items():
            self.connection.putheader(name, value)
        self.connection.endheaders()

    def send(self, data):
        if data:
            self.connection.send(b"%x\r\n%s\r\n" % (len(data), data))

    def end(self):
        self.connection.send(b"0\r\n\r\n")
        return self.answer()

    def answer(self):
        response = self.connection.getresponse()
        text = response.read()
        self.connection.close()
        return response.status, json.loads(text)

    def cut(self):
        self.connection.close()


@pytest.mark.parametrize("flag", ["--http1.1", "--http2-prior-knowledge"])
def test_a_pipe_is_appended_while_it_is_open(server, stream, flag):
    upload = curl(server, stream, flag, "-T", "-")
    for number, line in enumerate([b"started\n", b'{"level":"info"}\n', b"\n[2026] odd\r\nlast "], start=1):
        upload.stdin.write(line)
        upload.stdin.flush()
        assert poll(lambda: count(server, stream) == number), upload.poll()
    text, errors = upload.communicate(b"one", timeout=PATIENCE)
    answer = json.loads(text)
    assert upload.returncode == 0 and answer["appended"] == 4 and answer["kept_as"] == "text/plain", (text, errors)
    assert values(server, stream) == ["started", {"level": "info"}, "[2026] odd", "last one"]


@pytest.mark.parametrize("flags", [("-X", "POST", "-T"), ("--http2-prior-knowledge", "-X", "POST", "-T"),
                                   ("--data-binary",)])
def test_a_file_of_any_size_is_loaded(server, stream, tmp_path, flags):
    file = tmp_path / "huge.ndjson"
    lines = 40_000
    file.write_text("".join(f'{{"n":{number},"pad":"{"x" * 150}"}}\n' for number in range(lines)))
    assert file.stat().st_size > 6 << 20
    *flags, last = flags
    upload = curl(server, stream, *flags, last, f"@{file}" if last == "--data-binary" else file, "-H",
                  "Content-Type: application/x-ndjson", query="?stream=true")
    answer = json.loads(upload.communicate(timeout=PATIENCE)[0])
    assert answer == {"appended": lines, "duplicate": False, "ranges": [{"shard": 0, "start": "0", "end": str(lines)}]}
    assert [value["n"] for value in values(server, stream)] == list(range(lines))


def test_an_upload_to_a_shard_ignores_the_keys(server, name):
    server.create(name, {"shards": 4})
    lines = [{"user": f"u{number}"} for number in range(20)]
    body = "".join(json.dumps(line) + "\n" for line in lines)
    response = server.request("PUT", f"/v1/streams/{name}/shards/2/records?key_pointer=/user", body, NDJSON)
    assert response.json["ranges"] == [{"shard": 2, "start": "0", "end": "20"}], response
    assert [record["value"] for record in server.read_all(name, 2)] == lines


def test_keys_choose_shards_and_keep_their_order(server, name):
    server.create(name, {"shards": 4})
    lines = [{"user": f"u{number % 9}", "n": number} for number in range(3000)]
    body = gzip.compress("".join(json.dumps(line) + "\r\n" for line in lines).encode())
    upload = Upload(server, name, {**NDJSON, "Content-Encoding": "gzip"}, "?key_pointer=/user")
    for start in range(0, len(body), 1000):
        upload.send(body[start:start + 1000])
    status, answer = upload.end()
    assert status == 200 and answer["appended"] == 3000 and len(answer["ranges"]) > 1, answer
    found = {}
    for record in server.read_all(name):
        found.setdefault(record["key"], []).append(record["value"])
    assert found == {key: [line for line in lines if line["user"] == key] for key in {line["user"] for line in lines}}


@pytest.mark.parametrize("bad, query, code", [
    ('{"n":', "", "bad_json"), ('{"m":1}', "?key_pointer=/n", "key_not_found"),
    ('"' + "x" * (1 << 20) + '"', "", "record_too_large")], ids=["json", "key", "size"])
def test_a_wrong_line_ends_it_and_all_before_it_is_there(server, stream, bad, query, code):
    upload = Upload(server, stream, query=query)
    upload.send(b'{"n":1}\n\n{"n":2}\n' + bad.encode() + b'\n{"n":3}\n')
    status, document = upload.answer()
    assert (document["code"], document["line"], document["lines"], document["appended"]) == (code, 4, 3, 2), document
    assert status == document["status"] and document["applied"] == "yes" and not document["retryable"]
    assert "Fix the invalid line, then resume from line 4." in document["detail"]
    assert values(server, stream) == [{"n": 1}, {"n": 2}]


@pytest.mark.parametrize("headers, body, status, code", [
    ({"Content-Type": "application/json"}, b"[1,2]", 415, "unsupported_media_type"),
    ({"Content-Type": "text/csv"}, b"a,b\n1,2\n", 415, "unsupported_media_type"),
    ({**NDJSON, "Content-Encoding": "br"}, b"1\n", 415, "unsupported_encoding"),
    ({**NDJSON, "Content-Encoding": "gzip"}, gzip.compress(b"1\n2\n", mtime=0)[:-4], 400, "bad_encoding"),
    ({**NDJSON, "Producer-Id": "p"}, b"1\n", 400, "bad_header"),
    ({**NDJSON, "If-Match": '"0"'}, b"1\n", 400, "bad_header"),
    ({}, b'{\n  "a": 1\n}\n', 400, "bad_json"), ({}, "ab\n".encode("utf-16"), 400, "bad_encoding")])
def test_what_is_no_lines_is_told_what_to_do(server, stream, headers, body, status, code):
    document = problem(server.request("PUT", f"/v1/streams/{stream}/records", body, headers), status, code)
    assert document["applied"] == ("yes" if "appended" in document and document["appended"] else "no")


def test_an_empty_pipe_is_no_mistake(server, stream):
    for body in (b"", b"\n \n"):
        answer = server.request("PUT", f"/v1/streams/{stream}/records", body, NDJSON)
        assert answer.status == 200 and answer.json == {"appended": 0, "duplicate": False, "ranges": []}


def test_lines_of_a_client_that_went_away_stay_but_not_half_a_line(server, stream):
    upload = Upload(server, stream, {"Content-Type": "text/plain", "Record-Key": "web1"})
    upload.send(b"one\ntwo\nthr")
    upload.cut()
    assert poll(lambda: count(server, stream) == 2)
    server.append(stream, "after")
    assert values(server, stream) == ["one", "two", "after"]
    assert server.read_all(stream)[0]["key"] == "web1"


def test_it_may_be_silent_for_longer_than_other_bodies(fresh):
    server = fresh("--body-timeout", "1s").start()
    server.create("s")
    upload = Upload(server, "s")
    upload.send(b"1\n")
    ordinary = server.connection()
    ordinary.putrequest("POST", "/v1/streams/s/records")
    ordinary.putheader("Content-Length", "5")
    ordinary.endheaders()
    assert ordinary.getresponse().status == 408
    upload.send(b"2\n")
    assert upload.end()[1]["appended"] == 2


def test_a_server_that_stops_says_how_far_it_got(fresh):
    server = fresh().start()
    server.create("s")
    upload = Upload(server, "s")
    upload.send(b"1\n2\n3\n4")
    assert poll(lambda: count(server, "s") == 3)
    server.process.send_signal(signal.SIGTERM)
    status, document = upload.answer()
    assert (status, document["code"], document["lines"], document["appended"]) == (503, "stopping", 3, 3), document
    assert "not applied" not in document["detail"] and document["detail"].endswith("Resume from line 4.")
    assert server.process.wait(PATIENCE) == 0


def test_a_revoked_token_ends_it_and_limits_hold_it_back():
    with Server() as server:
        root = bearer(call(server.port, "PUT", "/v1/tokens/root", {"scopes": ["admin"]})[2]["secret"])
        call(server.port, "PUT", "/v1/streams/s", {}, root)
        limits = {"bytes_per_second": "1000000", "live_connections": 1}
        secret = call(
            server.port, "PUT", "/v1/tokens/app", {"scopes": ["streams:append:s"], "limits": limits}, root)[2]["secret"]
        upload = Upload(server, "s", {**NDJSON, **bearer(secret)})
        upload.send(b"1\n")
        tail = lambda: call(server.port, "GET", "/v1/streams/s/shards", None, root)[2]["items"][0]["tail"]  # noqa: E731
        assert poll(lambda: tail() == "1")
        other = Upload(server, "s", {**NDJSON, **bearer(secret)})
        other.send(b"1\n")
        assert other.answer()[1]["code"] == "quota_full"
        call(server.port, "DELETE", "/v1/tokens/app", None, root)
        status, document = upload.answer()
        assert (status, document["lines"]) == (401, 1), document


def test_a_full_stream_says_how_far_it_got(server, name):
    server.create(name, {"limits": {"stored_bytes": "1MiB"}})
    upload = Upload(server, name)
    line = b'"' + b"x" * 997 + b'"\n'
    with contextlib.suppress(OSError):
        for _ in range(300):
            upload.send(line * 10)
    status, document = upload.answer()
    assert (status, document["code"]) == (429, "quota_full"), document
    assert document["lines"] == document["appended"] == count(server, name) > 0


def test_another_body_under_the_same_key_is_refused(server, stream):
    headers = {**NDJSON, "Idempotency-Key": "load-1"}
    put = lambda body: server.request("PUT", f"/v1/streams/{stream}/records", body, headers)  # noqa: E731
    assert put(b"1\n2\n").json["appended"] == 2
    again = put(b"1\n2\n").json
    assert (again["appended"], again["repeated"], again["duplicate"], again["ranges"]) == (2, 2, True, [])
    more = put(b"1\n2\n3\n").json
    assert (more["appended"], more["repeated"], more["duplicate"]) == (3, 2, False)
    problem(put(b"1\n9\n3\n4\n"), 422, "idempotency_mismatch")
    problem(put(b"1\n"), 422, "idempotency_mismatch")
    assert values(server, stream) == [1, 2, 3]


def test_rubbish_ends_nothing(server, stream):
    chance = random.Random(5)
    for _ in range(60):
        body = chance.randbytes(chance.randrange(3000))
        if chance.random() < 0.5:
            body = b'{"a":[1,"\xc3\xa9"]}\n' * 20 + body
        kind = chance.choice([{}, NDJSON, {"Content-Type": "text/plain"}])
        upload = Upload(server, stream, {**kind, **chance.choice([{}, {}, {"Content-Encoding": "gzip"}])})
        with contextlib.suppress(OSError, http.client.HTTPException):
            if chance.random() < 0.2:
                # No chunks.
                upload.connection.send(body)
                upload.cut()
            else:
                upload.send(body)
                assert upload.end()[0] in (200, 400, 413, 415)
    assert server.append(stream, 1).status == 200


class Load:
    """A body, and what a server that loses and repeats nothing makes of it."""

    def __init__(self, seed):
        self.chance = chance = random.Random(seed)
        self.shards = chance.choice([1, 1, 4])
        self.keyed = chance.random() < 0.6
        self.values = [
            {"k": f"k{chance.randrange(7)}", "n": number, "pad": "é" * int(chance.expovariate(1 / 60))}
            for number in range(chance.randrange(1, 6000))]
        self.lines = []
        for value in self.values:
            self.lines += [b""] * (chance.random() < 0.02)
            self.lines.append(json.dumps(value, ensure_ascii=chance.random() < 0.5).encode())
        self.body = chance.choice([b"\n", b"\r\n"]).join(self.lines) + b"\n" * chance.randrange(2)
        self.query = "?key_pointer=/k" if self.keyed else ""

    def check(self, server, stream):
        records = server.read_all(stream)
        assert sorted(record["value"]["n"] for record in records) == list(range(len(self.values)))
        groups = {}
        for record in records:
            groups.setdefault((record["shard"], record.get("key")), []).append(record["value"]["n"])
        assert all(numbers == sorted(numbers) for numbers in groups.values())
        assert len({key for _, key in groups}) == len(groups), "equal keys share a shard"

    def pieces(self, body):
        start = 0
        size = self.chance.choice([10, 1000, 30_000, 200_000])
        if len(body) > 2000 * size:
            size = len(body) // 2000
        while start < len(body):
            end = start + self.chance.randrange(1, 2 * size)
            yield body[start:end]
            start = end


def send_until_answered(server, stream, load, progress):
    """Sends the same body again and again, the first times not to its end."""
    cuts, overtaken = 3, 0
    while True:
        end = load.chance.randrange(len(load.body) + 1) if cuts else len(load.body)
        try:
            upload = Upload(server, stream, {**NDJSON, "Idempotency-Key": stream}, load.query)
            for piece in load.pieces(load.body[:end]):
                upload.send(piece)
                next(progress)
            if cuts:
                # Of what is cut off at once nothing is appended.
                time.sleep(load.chance.choice([0, 0.01, 0.1]))
                upload.cut()
                cuts -= 1
                continue
            status, answer = upload.end()
        except (OSError, http.client.HTTPException):
            # The server is gone.
            time.sleep(0.05)
            continue
        if status == 403 and answer["code"] == "stale_producer" and overtaken < 3:
            # One of the three that were cut came later than this one, and its end still waited behind its bytes.
            overtaken += 1
            continue
        assert status == 200 and answer["appended"] == len(load.values), answer
        return answer["repeated"]


def test_each_record_is_there_once_whatever_breaks(fresh):
    """Connections are cut and the server is killed anywhere; the same bodies are sent again until they are answered."""
    server = fresh().start()
    loads = {f"s{seed}": Load(seed) for seed in range(10)}
    for stream, load in loads.items():
        server.create(stream, {"shards": load.shards})
    progress = itertools.count()
    with concurrent.futures.ThreadPoolExecutor(len(loads)) as threads:
        sending = [threads.submit(send_until_answered, server, *item, progress) for item in loads.items()]
        for _ in range(2):
            until = next(progress) + 150
            poll(lambda: next(progress) >= until or all(one.done() for one in sending))  # noqa: B023
            server.kill()
            server.start()
        assert any([one.result() for one in sending])
    for stream, load in loads.items():
        load.check(server, stream)


def test_two_that_begin_in_one_moment_append_once(fresh):
    """An upload is cut off and sent again while the server stands still, which then sees both at once."""
    server = fresh().start()
    body = b"".join(b"%d\n" % number for number in range(1000))
    for attempt in range(20):
        stream = f"s{attempt}"
        server.create(stream, {"shards": 1 + attempt % 2})
        headers = {**NDJSON, "Idempotency-Key": "load"}
        server.process.send_signal(signal.SIGSTOP)
        try:
            first = Upload(server, stream, headers)
            first.send(body[:1000])
            first.cut()
            second = Upload(server, stream, headers)
            second.send(body)
        finally:
            server.process.send_signal(signal.SIGCONT)
        assert second.end()[1]["appended"] == 1000
        assert sorted(values(server, stream)) == list(range(1000))


def test_without_a_key_it_goes_on_where_the_problem_says(server, name):
    load = Load(99)
    server.create(name, {"shards": load.shards})
    body, done, appended = load.lines, 0, 0
    while True:
        # A wrong line somewhere, mended for the next attempt.
        wrong = load.chance.randrange(len(body) - done) if len(body) - done > 500 else None
        lines = list(body[done:])
        if wrong is not None:
            lines.insert(wrong, b"{oops")
        upload = Upload(server, name, query=load.query)
        with contextlib.suppress(OSError):
            for piece in load.pieces(b"\n".join(lines)):
                upload.send(piece)
            upload.connection.send(b"0\r\n\r\n")
        status, answer = upload.answer()
        appended += answer["appended"]
        if wrong is None:
            assert status == 200
            break
        assert (status, answer["line"], answer["lines"]) == (400, wrong + 1, wrong), answer
        done += answer["lines"]
    assert appended == len(load.values)
    load.check(server, name)
