"""Limits of tokens and streams: what is refused, how that is told, and that nobody else notices."""

import concurrent.futures
import http.client
import itertools
import json
import random
import re
import select
import time

import pytest

from support.expect_continue import exchange
from support.polling import until
from support.server import PATIENCE, Server
from support.tokens import bearer, call

_numbers = itertools.count()


class Guarded:
    """A server with a token for everything, and others with limits."""

    def __init__(self, server):
        self.server, self.port = server, server.port
        self.root = call(self.port, "PUT", "/v1/tokens/root", {"scopes": ["admin"]})[2]["secret"]

    def ask(self, method, path, body=None, secret=None, headers=()):
        return call(self.port, method, path, body, {**bearer(secret or self.root), **dict(headers)}, apart=False)

    def token(self, scopes=("admin",), **limits):
        """A new one, as its name and secret."""
        name = f"limited-{next(_numbers)}"
        status, _, document = self.ask("PUT", f"/v1/tokens/{name}", {"scopes": list(scopes), "limits": limits})
        assert status == 201, document
        return name, document["secret"]

    def stream(self, **fields):
        name = f"stream-{next(_numbers)}"
        status, _, document = self.ask("PUT", f"/v1/streams/{name}", fields)
        assert status == 201, document
        return name

    def stored_bytes(self, stream):
        return sum(int(shard["bytes"]) for shard in self.ask("GET", f"/v1/streams/{stream}/shards")[2]["items"])

    def count(self, stream):
        return sum(int(shard["tail"]) for shard in self.ask("GET", f"/v1/streams/{stream}/shards")[2]["items"])


@pytest.fixture(scope="module")
def guarded():
    # Who reads lines and is gone shows when something is written.
    with Server(arguments=("--heartbeat", "1s")) as running:
        yield Guarded(running)
        assert running.alive, running.log_text()


def check_refusal(answer, code, limit, maximum):
    status, headers, problem = answer
    assert (status, problem["code"], problem["limit"], problem["max"]) == (429, code, limit, str(maximum)), problem
    assert problem["applied"] == "no" and problem["retryable"] is True
    assert int(headers["retry-after"]) >= 1
    return headers, problem


# What documents say


def test_limits_are_kept_changed_and_taken_away(fresh):
    server = fresh().start()
    guarded = Guarded(server)
    limits = {"requests_per_second": 100, "bytes_per_second": "1MiB", "live_connections": 10, "streams": 20,
              "stored_bytes": "10GiB"}
    name, _ = guarded.token(**limits)
    shown = {**limits, "bytes_per_second": str(1 << 20), "stored_bytes": str(10 << 30)}
    assert guarded.ask("GET", f"/v1/tokens/{name}")[2]["limits"] == shown
    same = {"scopes": ["admin"], "limits": {"streams": 20}}
    assert guarded.ask("PUT", f"/v1/tokens/{name}", same)[0] == 200
    other = {"scopes": ["admin"], "limits": {"streams": 21, "stored_bytes": None, "live_connections": 10}}
    assert guarded.ask("PUT", f"/v1/tokens/{name}", other)[2]["fields"] == ["limits.streams", "limits.stored_bytes"]
    patch = {"limits": {"streams": 21, "stored_bytes": None}}
    shown["streams"] = 21
    del shown["stored_bytes"]
    assert guarded.ask("PATCH", f"/v1/tokens/{name}", patch)[2]["limits"] == shown
    stream = guarded.stream(limits={"requests_per_second": 7, "stored_bytes": "1KiB"})
    server.kill()
    server.start()
    guarded.port = server.port
    assert guarded.ask("GET", f"/v1/tokens/{name}")[2]["limits"] == shown
    assert guarded.ask("GET", f"/v1/streams/{stream}")[2]["limits"] == {
        "requests_per_second": 7, "stored_bytes": "1024"}
    patch = {"limits": {"requests_per_second": None, "stored_bytes": None}}
    assert "limits" not in guarded.ask("PATCH", f"/v1/streams/{stream}", patch)[2]


@pytest.mark.parametrize("limits, code, pointer", [
    ({"requests": 1}, "unknown_field", "/limits/requests"),
    ({"requests_per_second": 0}, "bad_value", "/limits/requests_per_second"),
    ({"requests_per_second": "1"}, "wrong_type", "/limits/requests_per_second"),
    ({"bytes_per_second": 1}, "wrong_type", "/limits/bytes_per_second"),
    ({"stored_bytes": "0"}, "bad_value", "/limits/stored_bytes"),
    (7, "wrong_type", "/limits"),
])
def test_what_is_no_limit_is_refused(guarded, limits, code, pointer):
    for path, body in [("tokens/odd", {"scopes": ["admin"]}), ("streams/odd", {})]:
        status, _, problem = guarded.ask("PUT", f"/v1/{path}", {**body, "limits": limits})
        assert (status, problem["code"], problem["pointer"]) == (400, code, pointer)


# Rates


def test_the_largest_limit_is_one_like_others(guarded):
    most = {"bytes_per_second": str(2**63 - 1), "stored_bytes": str(2**63 - 1)}
    _, secret = guarded.token(**most)
    stream = guarded.stream(limits=most)
    assert guarded.ask("POST", f"/v1/streams/{stream}/records", "x", secret)[0] == 200


def test_requests_a_second(guarded):
    rate = 20
    _, secret = guarded.token(requests_per_second=rate)
    begun = time.monotonic()
    passed = refused = others = 0
    while refused < 10 or passed <= rate:
        status, headers, problem = answer = guarded.ask("GET", "/v1/streams", secret=secret)
        policy = f'"requests";q={rate};w=1'
        assert headers["ratelimit-policy"] == policy
        left = int(re.fullmatch(r'"requests";r=(\d+);t=1', headers["ratelimit"]).group(1))
        assert 0 <= left < rate
        if status == 200:
            passed += 1
        else:
            refused += 1
            check_refusal(answer, "rate_limited", "requests_per_second", rate)
            assert headers["retry-after"] == "1"
            # Whoever has another token has all that its own allows.
            status, headers, _ = guarded.ask("GET", "/v1/streams")
            assert status == 200 and "ratelimit" not in headers and "ratelimit-policy" not in headers
            others += 1
    assert passed <= rate * (1 + time.monotonic() - begun) + 1
    assert others == refused


def test_a_change_of_the_token_gives_nothing_back(guarded):
    name, secret = guarded.token(bytes_per_second="100")
    stream = guarded.stream()
    path = f"/v1/streams/{stream}/records"
    # More than it may ever have at once: it is taken, and paid for afterwards.
    assert guarded.ask("POST", path, "x" * 100_000, secret)[0] == 200
    for _ in range(3):
        headers, problem = check_refusal(
            guarded.ask("POST", path, "y", secret, {"Idempotency-Key": "k"}), "rate_limited", "bytes_per_second", 100)
        assert int(headers["retry-after"]) > 500 and problem["token"] == name
        waits = dict(re.findall(r'"([a-z-]+)";r=0;t=(\d+)', headers["ratelimit"]))
        assert int(waits["request-bytes"]) > 500
        assert guarded.ask("PATCH", f"/v1/tokens/{name}", {"labels": {"n": str(next(_numbers))}})[0] == 200
    # What has no body goes on.
    assert guarded.ask("GET", f"/v1/streams/{stream}", secret=secret)[0] == 200
    assert guarded.ask("PATCH", f"/v1/tokens/{name}", {"limits": {"bytes_per_second": None}})[0] == 200
    for is_again in (False, True):
        status, _, appended = guarded.ask("POST", path, "y", secret, {"Idempotency-Key": "k"})
        assert status == 200 and appended["duplicate"] is is_again
    assert guarded.count(stream) == 2


def test_a_body_over_the_limit_is_not_waited_for(guarded):
    _, secret = guarded.token(bytes_per_second="100")
    stream = guarded.stream()
    assert guarded.ask("POST", f"/v1/streams/{stream}/records", "x" * 10_000, secret)[0] == 200
    head = [f"POST /v1/streams/{stream}/records HTTP/1.1", "Host: localhost", f"Authorization: Bearer {secret}",
            "Content-Type: application/json", "Content-Length: 1000000"]
    for more in ([], ["Expect: 100-continue"]):
        first, last = exchange(guarded.server, ("\r\n".join(head + more) + "\r\n\r\n").encode())
        assert first.startswith(b"HTTP/1.1 429 ") and not last
        for text in (b'"code":"rate_limited"', b'"applied":"no"', b"\r\nratelimit: ", b"\r\nretry-after: "):
            assert text in first


def test_appends_of_a_stream_have_a_rate_of_their_own(guarded):
    full = guarded.stream(limits={"bytes_per_second": "10"})
    other = guarded.stream()
    path = f"/v1/streams/{full}/records"
    assert guarded.ask("POST", path, "x" * 10_000)[0] == 200
    _, problem = check_refusal(guarded.ask("POST", path, "x"), "rate_limited", "bytes_per_second", 10)
    assert problem["stream"] == full
    assert guarded.ask("GET", path)[0] == 200
    assert guarded.ask("POST", f"/v1/streams/{other}/records", "x")[0] == 200


def test_an_answer_that_goes_on_comes_as_fast_as_its_token_allows(guarded):
    rate, count = 500_000, 40
    stream = guarded.stream()
    for number in range(count):
        assert guarded.ask("POST", f"/v1/streams/{stream}/records", [number, "x" * 50_000])[0] == 200
    _, secret = guarded.token(bytes_per_second=str(rate))
    begun = time.monotonic()
    connection = http.client.HTTPConnection("127.0.0.1", guarded.port, timeout=PATIENCE)
    connection.request("GET", f"/v1/streams/{stream}/records?live=ndjson&limit={count}", headers=bearer(secret))
    answer = connection.getresponse()
    read = [json.loads(line)["value"][0] for line in answer.read().splitlines() if line.strip()]
    connection.close()
    assert read == list(range(count))
    # Ahead of its rate by a second's worth, and by what is written at once.
    assert time.monotonic() - begun > (count * 50_000 - rate - 600_000) / rate


# Live connections


class Live:
    """One that stays open, in one of the ways there are."""

    def __init__(self, guarded, secret, stream, kind):
        self.connection = http.client.HTTPConnection("127.0.0.1", guarded.port, timeout=PATIENCE)
        path = f"/v1/streams/{stream}/records?from=tail"
        headers = bearer(secret)
        if kind == "sse":
            self.connection.request("GET", path, headers={**headers, "Accept": "text/event-stream"})
        elif kind == "lines":
            self.connection.request("GET", path + "&live=ndjson", headers=headers)
        else:
            self.connection.request("GET", path + "&wait=60s", headers=headers)
        self.waits = kind == "poll"

    @property
    def has_ended(self):
        """A read that waits is answered after a minute at the latest."""
        return self.waits and bool(select.select([self.connection.sock], [], [], 0)[0])

    def refusal(self):
        answer = self.connection.getresponse()
        if answer.status == 200:
            return None
        headers = {name.lower(): value for name, value in answer.getheaders()}
        return answer.status, headers, json.loads(answer.read())


def live_left(guarded, secret):
    headers = guarded.ask("GET", "/v1/streams?page_size=1", secret=secret)[1]
    return int(re.search(r'"live-connections";r=(\d+)', headers["ratelimit"]).group(1))


@pytest.mark.parametrize("seed", range(3))
def test_a_live_connection_gives_its_place_back_however_it_ends(guarded, seed):
    chance = random.Random(seed)
    most = chance.randint(1, 4)
    stream = guarded.stream()
    _, secret = guarded.token(live_connections=most)
    opened = []

    def is_counted():
        opened[:] = [live for live in opened if not live.has_ended]
        return live_left(guarded, secret) == most - len(opened)

    for _ in range(15):
        if chance.random() < 0.6:
            live = Live(guarded, secret, stream, chance.choice(["sse", "lines", "poll"]))
            if len(opened) == most and not any(other.has_ended for other in opened):
                check_refusal(live.refusal(), "quota_full", "live_connections", most)
                live.connection.close()
                continue
            if not live.waits:
                assert live.refusal() is None
            opened.append(live)
        elif opened and chance.random() < 0.8:
            # The client goes.
            opened.pop(chance.randrange(len(opened))).connection.close()
        else:
            # What waits for a record is answered.
            assert guarded.ask("POST", f"/v1/streams/{stream}/records", "now")[0] == 200
            until(lambda: all(live.has_ended for live in opened if live.waits))
        until(is_counted)
    for live in opened:
        live.connection.close()
    until(lambda: live_left(guarded, secret) == most)


def test_a_token_that_ends_what_it_had_open_gives_it_back(guarded):
    name, secret = guarded.token(["streams:read:*"], live_connections=1)
    stream = guarded.stream()
    live = Live(guarded, secret, stream, "sse")
    assert live.refusal() is None
    assert guarded.ask("PATCH", f"/v1/tokens/{name}", {"scopes": ["metrics:read"]})[0] == 200
    live.connection.close()
    assert guarded.ask("PATCH", f"/v1/tokens/{name}", {"scopes": ["streams:read:*"]})[0] == 200
    until(lambda: live_left(guarded, secret) == 1)


def test_a_page_hears_as_an_event_when_to_come_back(guarded):
    stream = guarded.stream()
    _, secret = guarded.token(["streams:read:*"], live_connections=1)
    live = Live(guarded, secret, stream, "sse")
    assert live.refusal() is None
    url = guarded.ask("POST", "/v1/tickets", {"path": f"/v1/streams/{stream}/records"}, secret)[2]["url"]
    status, _, text = call(guarded.port, "GET", url, None, {"Accept": "text/event-stream"}, apart=False)
    assert status == 200 and b"event: problem" in text and b'"code":"quota_full"' in text and b"retry: " in text
    live.connection.close()
    # It comes back with the same ticket.
    headers = {"Accept": "text/event-stream"}
    until(lambda: b"event: end" in call(guarded.port, "GET", url + "&until=0", None, headers, apart=False)[2])


# What is kept


def test_streams_of_a_token_are_those_that_it_may_manage(guarded):
    prefix = f"tenant-{next(_numbers)}."
    assert guarded.ask("PUT", f"/v1/streams/{prefix}before")[0] == 201
    _, secret = guarded.token([f"streams:manage:{prefix}*"], streams=4)

    def make(number):
        return guarded.ask("PUT", f"/v1/streams/{prefix}{number}", secret=secret)

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        answers = list(pool.map(make, range(12)))
    assert sorted(answer[0] for answer in answers) == [201] * 3 + [429] * 9
    for answer in answers:
        if answer[0] == 429:
            check_refusal(answer, "quota_full", "streams", 4)
    made = [number for number, answer in enumerate(answers) if answer[0] == 201]
    assert make(made[0])[0] == 200, "it is there"
    assert guarded.ask("PUT", "/v1/streams/nobody-s")[0] == 201
    assert guarded.ask("DELETE", f"/v1/streams/{prefix}before", secret=secret)[0] == 204
    assert make("after")[0] == 201
    check_refusal(make("more"), "quota_full", "streams", 4)


def test_the_trail_is_no_stream_of_whoever_may_manage_all(fresh):
    guarded = Guarded(fresh().start())
    _, secret = guarded.token(["streams:manage:*"], streams=1)
    assert guarded.ask("PUT", "/v1/streams/mine", {}, secret)[0] == 201


@pytest.mark.parametrize("shards", [1, 3])
def test_a_full_stream_takes_nothing_until_it_is_trimmed(guarded, shards):
    most = 20_000
    stream = guarded.stream(shards=shards, limits={"stored_bytes": str(most)})
    path = f"/v1/streams/{stream}/records"

    def append(number):
        return guarded.ask("POST", path, [number, "x" * 900])

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        answers = list(pool.map(append, range(60)))
    taken = sum(answer[0] == 200 for answer in answers)
    assert taken == guarded.count(stream) > 0
    assert most - 2000 < guarded.stored_bytes(stream) <= most
    check_refusal(append(0), "quota_full", "stored_bytes", most)
    assert guarded.count(stream) == taken
    other = guarded.stream()
    assert guarded.ask("POST", f"/v1/streams/{other}/records", "x" * 30_000)[0] == 200
    assert guarded.ask("POST", f"/v1/streams/{stream}:trim", {"before": "tail"})[0] == 200
    assert append(0)[0] == 200


@pytest.mark.parametrize("shards", [1, 3])
@pytest.mark.parametrize("stamp", ["key", "producer"])
def test_a_full_stream_still_knows_what_it_has(guarded, shards, stamp):
    stream = guarded.stream(shards=shards, limits={"stored_bytes": "20000"})
    path = f"/v1/streams/{stream}/records"

    def append(number):
        headers = {"Idempotency-Key": f"k{number}"} if stamp == "key" else {
            "Producer-Id": "p", "Producer-Epoch": "1", "Producer-Seq": str(number)}
        return guarded.ask("POST", path, [number, "x" * 900], headers=headers)

    taken = 0
    while (answer := append(taken))[0] == 200:
        assert answer[2]["duplicate"] is False
        taken += 1
    assert 0 < taken < 22
    check_refusal(answer, "quota_full", "stored_bytes", 20_000)
    # The answer was lost on its way, and the client asks again.
    status, _, again = append(taken - 1)
    assert status == 200 and again["duplicate"] is True
    check_refusal(append(taken), "quota_full", "stored_bytes", 20_000)
    assert guarded.count(stream) == taken
    assert guarded.ask("POST", f"/v1/streams/{stream}:trim", {"before": "tail"})[0] == 200
    for is_again in (False, True):
        status, _, appended = append(taken)
        assert status == 200 and appended["duplicate"] is is_again
    assert append(taken + 1)[0] == 200


def test_what_a_token_s_streams_hold(guarded):
    prefix = f"tenant-{next(_numbers)}."
    for name in "ab":
        assert guarded.ask("PUT", f"/v1/streams/{prefix}{name}")[0] == 201
    _, secret = guarded.token([f"streams:append:{prefix}*"], stored_bytes="10000")

    def append(name, secret=secret):
        return guarded.ask("POST", f"/v1/streams/{prefix}{name}/records", "x" * 3000, secret)

    assert [append("a")[0], append("b")[0], append("a")[0]] == [200] * 3
    check_refusal(append("b"), "quota_full", "stored_bytes", 10_000)
    assert append("b", guarded.root)[0] == 200, "it is the token's limit, not the stream's"
    for name in "ab":
        assert guarded.ask("POST", f"/v1/streams/{prefix}{name}:trim", {"before": "tail"})[0] == 200
    until(lambda: append("b")[0] == 200)
