"""Waiting records can be listed and retried at once, and event IDs stay distinct across a restore."""

import html
import json
import random
import subprocess
from urllib.parse import quote

import jsonschema
import pytest

from support.backups import take as back_up
from support.consumers import subscribe, take
from support.data_files import data, tool
from support.polling import until
from support.receiver import Hook
from support.server import BINARY, drawn_seed
from webhook_api import EVENT, events, patch

LOOPBACK = ("--webhook-allow", "127.0.0.0/8")


def retries(hook):
    items, token = [], ""
    while True:
        page = hook.server.get(f"{hook.path}/retries?page_size=2&page_token={token}").json
        items += page["items"]
        if not (token := page["next_page_token"]):
            return items


def values(post):
    return [event["data"] for event in post.json] if isinstance(post.json, list) else [post.json]


def accepted(hook):
    return list(dict.fromkeys(value for post in hook.receiver.accepted for value in values(post)))


REPAIRS = {
    "retry": lambda hook: hook.post(":retry"),
    "retry one": lambda hook: hook.post(":retry", {"shard": 0, "offset": "0"}),
    "resume": lambda hook: hook.post(":resume"),
    "pause and resume": lambda hook: (hook.post(":pause"), hook.post(":resume")),
    "url": lambda hook: patch(hook, url=hook.receiver.url + "/new"),
    "header": lambda hook: patch(hook, headers={"x-api-key": "new"}),
    "password": lambda hook: patch(hook, auth={"type": "basic", "username": "a", "password": "b"}),
    "resend": lambda hook: hook.post(f"/attempts/{hook.attempts()['items'][0]['id']}:resend"),
    "command line": lambda hook: subprocess.run(
        [BINARY, "subscriptions", "retry", hook.name], env={"MILLRACE_URL": hook.server.url}, check=True),
}


@pytest.mark.parametrize("body", ["record", "batch"])
@pytest.mark.parametrize("repair", REPAIRS)
def test_a_repair_releases_the_blocked_key(hook, repair, body):
    one = hook(lambda post: (503, {"Retry-After": "3000"}, b""), retry=["2h"], format=body, batch={"max_records": 3})
    one.append_keyed([("key", n) for n in range(8)])
    assert until(lambda: retries(one))[0]["offset"] == "0"
    one.receiver.respond = lambda post: 204
    REPAIRS[repair](one)
    until(lambda: len(accepted(one)) == 8)
    assert accepted(one) == list(range(8)) and retries(one) == []


def test_an_early_retry_that_fails_keeps_the_last_attempt(hook):
    one = hook(lambda post: 422, retry=["2h"])
    one.append(0, 1)
    until(lambda: len(retries(one)) == 2)
    other = retries(one)[0]
    for count in range(3, 7):
        assert one.post(":retry", {"shard": 0, "offset": "1"}) == {"released": 1, "state": "active"}
        one.receiver.wait_posts(count)
        until(lambda: len(retries(one)) == 2)
    assert [post.json for post in one.receiver.posts[2:]] == [1] * 4
    assert [item["deliveries"] for item in retries(one)] == [1, 1]
    assert other["next_attempt"] > one.attempts()["items"][0]["started_at"]
    assert one.post(":retry", {"shard": 0, "offset": "9"})["released"] == 0
    one.post(":retry", {"offset": "1"}, 400)
    one.post(":retry", {"shard": 5, "offset": "1"}, 404)


def test_a_pull_subscription_can_end_its_backoffs(server, stream):
    subscribe(server, stream, stream, backoff=["2h"])
    server.append(stream, 1)
    path = f"/v1/subscriptions/{stream}"
    server.request("POST", f"{path}:ack", {"nak": [{"ack_id": take(server, stream, 1)[0]["ack_id"]}]})
    assert server.request("POST", f"{path}:retry").json["released"] == 1
    assert take(server, stream, 1)[0]["delivery"] == 2


@pytest.mark.parametrize("headers", [
    {"RateLimit-Reset": "1700000000"}, {"X-RateLimit-Reset": "1700000000000"},
    {"Retry-After": "3000", "X-RateLimit-Reset-After": "0.2"}, {"X-RateLimit-Reset-After": "0.2"},
    {"Retry-After": "0.2"}, {"x-ms-retry-after-ms": "200"}])
def test_other_rate_limit_headers_use_up_no_attempt(hook, headers):
    responses = [204, (429, headers, b"")]
    one = hook(lambda post: responses.pop(), retry=[])
    one.append(1)
    assert one.receiver.wait_accepted(1)[0].headers["millrace-delivery"] == "1"


def test_an_outage_is_reported_once_across_a_restart(fresh):
    server = fresh(*LOOPBACK).start()
    hook = Hook(server, "outage", lambda post: 503, retry=["300ms"] * 30)
    hook.append(*range(10))
    until(lambda: events(server))
    server.stop()
    server.start()
    hook.receiver.wait_posts(len(hook.receiver.posts) + 1)
    hook.receiver.respond = lambda post: 204
    hook.post(":retry")
    until(lambda: events(server)[-1]["type"] == "webhook.recovered")
    down, recovered = {event["id"]: event for event in events(server)}.values()
    assert (down["type"], down["reason"]) == ("webhook.down", "the endpoint returned 503")
    assert recovered["down_since"] == down["time"]
    jsonschema.validate(recovered, EVENT)
    hook.close()


@pytest.mark.parametrize("body", ["record", "batch"])
def test_random_outages_repairs_and_restores_lose_nothing_and_confuse_no_ids(fresh, tmp_path, body):
    rng, server = random.Random(drawn_seed()), fresh(*LOOPBACK).start()
    hook = Hook(server, "random", shards=2, retry=["2h"] * 20, format=body, batch={"max_records": 4, "linger": "0s"})
    expected = []

    def append():
        numbers = range(len(expected), len(expected) + rng.randint(1, 9))
        expected.extend(numbers)
        hook.append_keyed([(f"k{n % 3}", n) for n in numbers])

    def repair():
        hook.receiver.respond = lambda post: 204
        # A failure can still be in flight during the first request.
        until(lambda: hook.post(":retry") and len(accepted(hook)) == len(expected))

    for step, event in enumerate(rng.sample(["restore", "kill", "pause", "nothing"] * 2, 8)):
        response = rng.choice([503, 422, (429, {"Retry-After": "3000"}, b"")])
        hook.receiver.respond = lambda post, response=response: response
        append()
        until(lambda: retries(hook))
        if event == "restore":
            back_up(server, tmp_path / f"{step}.tar")
            append()
            repair()
            server.kill()
            hook.server = server = fresh(*LOOPBACK)
            assert tool("restore", tmp_path / f"{step}.tar", "--data", data(server)).returncode == 0
            server.start()
        elif event == "kill":
            server.kill()
            server.start()
        elif event == "pause":
            hook.post(":pause")
            server.stop()
            server.start()
            assert {item["next_attempt"] for item in retries(hook)} == {None}
            hook.post(":resume")
        append()
        repair()
    for key in range(3):
        assert [n for n in accepted(hook) if n % 3 == key] == expected[key::3]
    posts = hook.receiver.posts
    webhook_ids = {(post.id, json.dumps(sorted(values(post)))) for post in posts}
    event_ids = {(post.headers["ce-id"], post.json) for post in posts} if body == "record" else {
        (event["id"], event["data"]) for post in posts for event in post.json}
    for pairs in webhook_ids, event_ids:
        assert len(pairs) == len(dict(pairs)) == len({content for _, content in pairs})
    hook.close()


@pytest.mark.parametrize("where", [None, "n % 3 > 0"])
def test_single_deliveries_from_a_large_append_keep_their_attributes(hook, where):
    one = hook()
    one.server.request("PATCH", one.path, {"where": where})
    one.append_keyed([(f"k{n}", {"n": n}) for n in range(700)])
    expected = [((0, n), f"k{n}", n) for n in range(700) if not where or n % 3]
    posts = one.receiver.wait_accepted(len(expected))
    assert sorted((post.place, post.key, post.json["n"]) for post in posts) == expected


def test_a_record_that_is_always_rate_limited_lets_the_others_pass(hook):
    one = hook(lambda post: (429, {"Retry-After": "0"}, b"") if post.json == 0 else 204, retry=[], concurrency=1)
    one.append_keyed([(str(n), n) for n in range(100)])
    until(lambda: len(accepted(one)) == 99)
    one.receiver.respond = lambda post: 204
    until(lambda: accepted(one)[-1] == 0)


def test_two_servers_use_different_ids(fresh):
    identifiers = set()
    for _ in range(2):
        hook = Hook(fresh(*LOOPBACK).start(), "orders")
        hook.append(1)
        identifiers.add(hook.receiver.wait_accepted(1)[0].id)
        hook.receiver.stop()
    assert len(identifiers) == 2


def test_an_echoed_token_is_masked_however_it_is_escaped(hook):
    token = "Zk9/a+Qx7&Lm'N0pRs=="
    one = hook(headers={"authorization": f"Bearer {token}"})
    for text in (token, token.replace("/", "\\/").replace("+", "\\u002B"), quote(token, safe=""), html.escape(token)):
        one.receiver.respond = lambda post, text=text: (401, {}, f"Bearer: {text}.".encode())
        assert one.post(":test")["answer"] == "Bearer: ****."
