"""Endpoints that are down, wrong, slow or hostile, and servers that are killed: nothing is lost, keys stay in order."""

import contextlib
import email.utils
import itertools
import select
import socket
import threading
import time

import pytest

from support.polling import until
from support.receiver import Flaky, Hook, Receiver, nobody, orders_by_key
from support.responses import problem
from support.server import LONG, free_port
from webhook_api import is_own


class Script:
    """Answers one after another; then `rest`."""

    def __init__(self, *answers, rest=204):
        self._answers = list(answers)
        self._rest = rest

    def __call__(self, post):
        answer = self._answers.pop(0) if self._answers else self._rest
        return answer(post) if callable(answer) else answer


def test_a_failure_is_tried_again_under_the_same_id(hook):
    one = hook(Script(500, 302, 404), retry=["200ms"] * 4)
    one.append({"n": 1})
    one.receiver.wait_accepted(1)
    posts = one.receiver.posts
    assert [post.status for post in posts] == [500, 302, 404, 204]
    assert len({post.id for post in posts}) == 1 and not one.receiver.unsigned
    assert [post.headers["millrace-delivery"] for post in posts] == ["1", "2", "3", "4"]
    for before, after in zip(posts, posts[1:]):
        # On a busy machine later than 200 ms and a fifth, never sooner.
        assert after.at - before.at >= 0.155


@pytest.mark.parametrize("status", [429, 503])
def test_retry_after_is_honoured(hook, status):
    one = hook(Script((status, {"retry-after": "1"}, b"")), retry=["10ms"] * 4)
    one.append(1, 2)
    posts = one.receiver.wait_accepted(2) and one.receiver.posts
    assert posts[1].at - posts[0].at >= 0.95

    def until_then(post):
        return status, {"retry-after": email.utils.formatdate(time.time() + 2, usegmt=True)}, b""

    one = hook(Script(until_then), retry=["10ms"] * 4)
    one.append(1)
    posts = one.receiver.wait_accepted(1) and one.receiver.posts
    # The date has whole seconds.
    assert posts[1].at - posts[0].at >= 0.8


def test_a_rate_limit_uses_up_no_attempt(hook):
    one = hook(Script(*[(429, {"retry-after": "0"}, b"")] * 4), retry=["1h"])
    one.append(1)
    one.receiver.wait_accepted(1)
    assert [post.headers["millrace-delivery"] for post in one.receiver.posts] == ["1"] * 5


def test_attempts_hide_credentials_that_the_receiver_repeats(hook):
    def echo(post):
        return 500, {}, f"got {post.headers['authorization']}, open-sesame, {post.headers['x-api-key']}".encode()

    one = hook(echo, headers={"x-api-key": "key-12345"},
               auth={"type": "basic", "username": "ada", "password": "open-sesame"})
    assert "got ****, ****, ****" in one.post(":test")["answer"]


def test_410_disables_and_loses_nothing(hook):
    one = hook(Script(204, 410))
    one.append(1, 2, 3)
    shown = one.wait_state("disabled")
    assert "410" in shown["disabled"]["reason"]
    # The third may have been on its way.
    until(lambda: one.show()["webhook"]["in_flight"] == 0)
    posts = len(one.receiver.posts)
    assert posts <= 3
    time.sleep(0.2)
    assert len(one.receiver.posts) == posts
    one.post(":resume")
    one.receiver.wait_accepted(3)
    assert sorted(post.json for post in one.receiver.accepted) == [1, 2, 3]


def test_a_410_of_the_url_before_disables_nothing(hook):
    entered, answer = threading.Event(), threading.Event()

    def gone(post):
        entered.set()
        answer.wait(60)
        return 410

    one = hook(gone)
    new = Receiver().start()
    one.append(1)
    assert entered.wait(60)
    patch = {"delivery": {"url": new.url}}
    assert one.server.request("PATCH", one.path, patch).status == 200
    answer.set()
    new.wait_accepted(1)
    assert one.server.get(one.path).json["state"] == "active"
    new.stop()


def test_a_redirect_is_not_followed(hook):
    elsewhere = Receiver().start()
    one = hook(
        lambda post: (301, {"location": elsewhere.url}, b""), retry=["20ms"], dead_letter=True)
    one.append({"n": 1}, key="k", headers={"Record-Header-trace": "a"})
    record, = one.dead_letters(1)
    assert not elsewhere.posts and len(one.receiver.posts) == 2
    elsewhere.stop()
    assert record["value"] == {"n": 1} and record["key"] == "k"
    headers = record["headers"]
    assert headers["trace"] == "a" and headers["millrace-subscription"] == one.name
    assert headers["millrace-stream"] == one.name and headers["millrace-offset"] == "0"
    assert "301" in headers["millrace-reason"] and headers["millrace-deliveries"] == "2"


def test_events_that_an_endpoint_cannot_take_hold_up_no_others(hook):
    """Each probe of an endpoint that seems to be down is one that was not tried, as long as there is one."""
    one = hook(lambda post: 500 if b"bad" in post.body else 204, retry=["300ms"] * 32)
    one.append_keyed((f"k{n}", {"bad": n}) for n in range(5))
    until(lambda: one.show()["webhook"]["circuit"] == "open")
    before = len(one.receiver.posts)
    one.append_keyed([("fine", {"n": 1})])
    one.receiver.wait_accepted(1)
    # Two: a probe may have been on its way.
    assert [post.status for post in one.receiver.posts[before:]].index(204) <= 2


def test_many_events_that_an_endpoint_cannot_take_hold_up_no_others_for_long(hook):
    one = hook(lambda post: 500 if b"bad" in post.body else 204, concurrency=32, retry=["1h"] * 32)
    numbers = itertools.count()

    def is_open():
        one.append_keyed([(f"k{next(numbers)}", {"bad": 0})])
        return one.show()["webhook"]["circuit"] == "open"

    until(is_open)
    # One at a time, twelve probes would take seven minutes.
    one.append_keyed((f"more{n}", {"bad": n}) for n in range(12))
    one.append_keyed((f"fine{n}", {"n": n}) for n in range(5))
    one.receiver.wait_accepted(5)


def test_what_was_trimmed_is_not_sent_again(hook):
    one = hook(lambda post: 500 if "secret" in post.json else 204, retry=["300ms"] * 8)
    one.append({"secret": "data"}, {"n": 1}, key="k")
    one.receiver.wait_posts(1)
    answer = one.server.request("POST", f"/v1/streams/{one.name}/shards/0:trim?force=true", {"before": "1"})
    assert answer.status == 200, answer
    sent = len(one.receiver.posts)
    # It held up what has the same key.
    assert one.receiver.wait_accepted(1)[0].json == {"n": 1}
    # One may have been on its way.
    assert len(one.receiver.posts) <= sent + 2, one.receiver.posts


def test_an_endpoint_that_hangs_is_given_up_in_time(hook):
    release = threading.Event()

    def hang(post):
        release.wait(60)
        return 204

    one = hook(Script(hang), timeout="300ms", retry=["50ms"] * 4)
    # Not from when the first one was seen: on a busy machine that is later than it was sent.
    began = time.monotonic()
    one.append(1)
    one.receiver.wait(lambda r: len(r.posts) >= 2)
    release.set()
    posts = one.receiver.posts
    assert posts[1].at - began >= 0.3 and posts[0].id == posts[1].id
    one.receiver.wait(lambda r: r.posts[1].status == 204)
    assert "time" in one.attempts(status="failed")["items"][0]["error"].lower()


@pytest.mark.single
def test_a_gigabyte_of_an_answer_is_not_read(hook):
    sent = []

    def flood(post):
        out = post.handler.wfile
        out.write(b"HTTP/1.1 200 OK\r\ncontent-length: 1073741824\r\n\r\n")
        block, total = b"x" * (1 << 20), 0
        try:
            while total < 1 << 30:
                out.write(block)
                total += len(block)
        finally:
            sent.append(total)

    one = hook(Script(flood))
    before = one.server.resident_bytes
    one.append(1)
    one.receiver.wait(lambda r: sent)
    assert sent[0] < 64 << 20, "it was read to the end"
    assert one.server.resident_bytes - before < 32 << 20
    one.append(2)
    one.receiver.wait(lambda r: len(r.posts) >= 2 and r.posts[-1].json == 2)
    time.sleep(0.2)
    assert [post.json for post in one.receiver.posts] == [1, 2], "a 2xx is a 2xx"
    item = until(lambda: one.attempts()["items"])[-1]
    assert item["answer_cut"] and len(item["answer"]) == 4096


def test_an_answer_that_ends_half_way_is_none(hook):
    def cut(post):
        post.handler.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nhalf")
        post.handler.wfile.flush()
        post.handler.connection.shutdown(socket.SHUT_RDWR)

    def close(post):
        post.handler.connection.shutdown(socket.SHUT_RDWR)

    def garbage(post):
        post.handler.wfile.write(b"this is no HTTP\r\n\r\n")

    one = hook(Script(cut, close, garbage), retry=["20ms"] * 5)
    one.append(1)
    one.receiver.wait_accepted(1)
    assert len(one.receiver.posts) == 4 and len({post.id for post in one.receiver.posts}) == 1


@pytest.fixture
def own_loopback():
    """A port at which the test itself listens, at each of this machine's addresses for itself."""
    port = free_port()
    with contextlib.ExitStack() as stack:
        heard = [stack.enter_context(socket.create_server(("127.0.0.1", port)))]
        with contextlib.suppress(OSError):  # not every machine has it
            heard.append(stack.enter_context(socket.create_server(("::1", port), family=socket.AF_INET6)))
        yield port
        assert not select.select(heard, [], [], 0)[0], "somebody came"


def test_private_addresses_are_refused(server, fresh, own_loopback):
    server.create("egress")
    for host in "127.0.0.1", "[::1]", "[::ffff:127.0.0.1]", "localhost":
        document = problem(server.request(
            "PUT", "/v1/subscriptions/egress",
            {"stream": "egress", "delivery": {"type": "webhook", "url": f"http://{host}:{own_loopback}/"}}),
            400, "bad_value")
        assert document["pointer"] == "/delivery/url"
    # A name is judged when it is dialled, each time.
    name = next((name for name in (socket.gethostname(), "ip6-localhost") if is_own(name)), None)
    if name:
        hook = Hook(server, "egress-by-name", url=f"http://{name}:{own_loopback}/", retry=["50ms"] * 3)
        hook.append(1)
        items = until(lambda: hook.attempts()["items"])
        assert "is not a public address" in items[0]["error"], items
        hook.close()


def test_what_cannot_be_delivered_is_a_dead_letter_once(hook):
    one = hook(
        lambda post: 422 if post.json["n"] % 5 == 0 else 204, retry=["20ms", "20ms"],
        dead_letter=True, concurrency=4)
    one.append_keyed((f"k{n % 3}", {"n": n}) for n in range(20))
    dead = one.dead_letters(4)
    one.receiver.wait_accepted(16)
    assert sorted(record["value"]["n"] for record in dead) == [0, 5, 10, 15]
    assert {record["headers"]["millrace-deliveries"] for record in dead} == {"3"}
    for key, values in orders_by_key(one.receiver.posts).items():
        assert values == sorted(values)
    time.sleep(0.2)
    assert len(one.server.read_all(one.dead)) == 4


def test_a_poisoned_batch_is_tried_record_by_record(hook):
    def poisoned(post):
        return 400 if any(item["data"] == {"poison": True} for item in post.json) else 204

    one = hook(
        poisoned, format="batch", batch={"max_records": 10, "linger": "200ms"},
        retry=["20ms", "20ms"], dead_letter=True)
    one.append_keyed((f"k{n}", {"poison": True} if n == 3 else {"n": n}) for n in range(8))
    dead, = one.dead_letters(1)
    assert dead["value"] == {"poison": True}
    one.receiver.wait(lambda r: sum(len(post.json) for post in r.accepted) >= 7)
    assert sorted(item["data"]["n"] for post in one.receiver.accepted for item in post.json) == [
        n for n in range(8) if n != 3]
    # The same batch has the same id and the same records at each attempt.
    by_id = {}
    for post in one.receiver.posts:
        by_id.setdefault(post.id, set()).add(post.body)
    assert all(len(bodies) == 1 for bodies in by_id.values())


def test_an_outage_loses_nothing(hook):
    one = hook(shards=2, concurrency=8, retry=["500ms"] * 4)
    stop = threading.Event()
    sent = []

    def append():
        while not stop.is_set():
            n = len(sent)
            one.append_keyed([(f"k{n % 5}", {"n": n // 5})])
            sent.append(n)
            time.sleep(0.05)

    appender = threading.Thread(target=append)
    appender.start()
    one.receiver.wait_accepted(10)
    one.receiver.stop()
    before = len(sent)
    shown = until(lambda: (seen := one.show()["webhook"])["circuit"] in ("open", "half_open") and seen)
    until(lambda: len(sent) >= before + (200 if LONG else 60))
    posts = len(one.receiver.posts)
    stop.set()
    appender.join()
    one.receiver.start()
    one.receiver.wait(
        lambda r: len({(post.key, post.json["n"]) for post in r.accepted}) == len(sent))
    assert shown["consecutive_failures"] > 0
    assert shown["last_error"]["error"]
    for key, values in orders_by_key(one.receiver.posts).items():
        assert values == sorted(values), key
    until(lambda: one.show()["webhook"]["circuit"] == "closed")
    assert posts < len(sent)


def test_kill_9_while_delivering(fresh):
    server = fresh("--webhook-allow", "127.0.0.0/8").start()
    one = Hook(server, "crashed", Flaky(9, 0.1), shards=2, concurrency=16, retry=["20ms"] * 30)
    count = 30
    for n in range(count):
        one.append_keyed((f"k{key}", {"n": n}) for key in range(20))
    for round in range(3):
        one.receiver.wait_accepted((round + 1) * 100)
        server.kill()
        server.start()
    one.receiver.wait(lambda r: len({(p.key, p.json["n"]) for p in r.accepted}) == count * 20)
    ids, firsts = {}, {}
    for post in sorted(one.receiver.accepted, key=lambda p: p.ended):
        firsts.setdefault(post.key, {}).setdefault(post.json["n"], None)
        ids.setdefault(post.place, set()).add(post.id)
    for key, values in firsts.items():
        assert list(values) == list(range(count)), key
    assert all(len(found) == 1 for found in ids.values()), "a repeat has another id"
    assert len(ids) == count * 20 and not one.receiver.unsigned
    # What was acknowledged is not sent again: only what was under way at each kill.
    assert len(one.receiver.accepted) <= count * 20 + 3 * 40
    one.receiver.stop()


def test_kill_9_keeps_batches_as_they_were(fresh):
    server = fresh("--webhook-allow", "127.0.0.0/8").start()
    down = [True]
    one = Hook(
        server, "crashed", lambda post: 503 if down[0] else 204, format="batch",
        batch={"max_records": 7, "linger": "50ms"}, retry=["300ms"] * 30)
    one.append_keyed((f"k{n}", {"n": n}) for n in range(40))
    one.receiver.wait_posts(3)
    server.kill()
    server.start()
    down[0] = False
    one.receiver.wait(lambda r: sum(len(post.json) for post in r.accepted) >= 40)
    by_id = {}
    for post in one.receiver.posts:
        by_id.setdefault(post.id, set()).add(post.body)
    assert all(len(bodies) == 1 for bodies in by_id.values())
    before = {post.id for post in one.receiver.posts if post.status == 503}
    assert before <= {post.id for post in one.receiver.accepted}, "a batch was put together anew"
    one.receiver.stop()


def test_a_stop_waits_for_answers(fresh):
    server = fresh("--webhook-allow", "127.0.0.0/8").start()

    def slow(post):
        time.sleep(0.7)
        return 204

    one = Hook(server, "stopped", slow)
    one.append(1)
    one.receiver.wait_posts(1)
    assert server.stop() == 0
    one.receiver.wait_accepted(1)
    server.start()
    time.sleep(0.5)
    assert len(one.receiver.posts) == 1, "it was acknowledged"
    one.receiver.stop()


@pytest.mark.single
def test_an_endpoint_nobody_listens_at_is_probed_not_hammered(hook):
    with nobody() as url:
        one = hook(url=url, retry=["10s"] * 9)
        one.append_keyed((f"k{n}", {"n": n}) for n in range(2000))
        shown = until(lambda: (seen := one.show()["webhook"])["circuit"] == "open" and seen)
        text = one.server.get("/metrics").body.decode()
        line, = (line for line in text.splitlines()
                 if line.startswith(f'millrace_webhook_attempts_total{{subscription="{one.name}",status="none"}}'))
        assert int(line.split()[-1]) <= 80
        assert shown["held_until"]
