"""The webhook state that survives restarts: the circuit, the attempt history and the events about failures."""

import collections
import random

import jsonschema
import pytest

from support.consumers import status, subscribe, take
from support.every_node import EveryNode
from support.polling import until
from support.receiver import Hook
from support.responses import problem
from support.server import drawn_seed
from support.tokens import Tokens
from webhook_api import EVENT, EVENTS, events


@pytest.fixture
def node(fresh):
    server = fresh("--webhook-allow", "127.0.0.0/8")
    server.start()
    return server


@pytest.fixture
def make(node):
    hooks = []

    def make_hook(name, respond, **options):
        hooks.append(Hook(node, name, respond, **options))
        return hooks[-1]

    yield make_hook
    for hook in hooks:
        hook.receiver.stop()


def restart(server, how="stop"):
    getattr(server, how)()
    server.start()


def all_attempts(hook, **query):
    items, token = [], ""
    while True:
        page = hook.attempts(page_token=token, **query)
        items += page["items"]
        if not (token := page["next_page_token"]):
            return items


def wait_for_a_probe(hook):
    """Waits until the circuit has been open for long enough that its state is durable."""
    until(lambda: hook.show()["webhook"]["circuit"] != "closed")
    until(lambda: hook.show()["webhook"]["in_flight"] == 0)
    hook.receiver.wait_posts(len(hook.receiver.posts) + 1)


@pytest.mark.parametrize("how", ["stop", "kill"])
def test_restarts_during_an_outage_use_up_no_attempts(node, make, how):
    answer = [503]
    hook = make("outage", lambda post: answer[0], retry=["1s"] * 3)
    hook.append_keyed([(f"k{n}", n) for n in range(20)])
    wait_for_a_probe(hook)
    for _ in range(3):
        restart(node, how)
        shown = hook.show()["webhook"]
        assert shown["circuit"] != "closed" and shown["last_error"]["http_status"] == 503
    answer[0] = 204
    until(lambda: len({post.place for post in hook.receiver.accepted}) == 20)
    assert status(node, "outage")["counts"]["dropped"] == "0"


def test_the_circuit_and_the_history_move_to_another_node():
    answer = [503]
    with EveryNode("--webhook-allow", "127.0.0.0/8") as server:
        until(lambda: server.request("PUT", "/v1/streams/ready", {}).status < 300)
        hook = Hook(server, "moving", lambda post: answer[0], retry=["1s"] * 3)
        hook.append_keyed([(f"k{n}", n) for n in range(20)])
        wait_for_a_probe(hook)
        oldest = all_attempts(hook)[-5:]
        [owner] = [one["id"] for one in server.get("/v1/cluster/nodes").json["items"] if one["subscriptions"]]
        server.cluster.nodes.remove(lost := server.cluster[owner])
        lost.kill()
        assert until(lambda: server.get(hook.path).json.get("webhook", {}).get("last_error"))["http_status"] == 503
        assert hook.show()["webhook"]["circuit"] != "closed" and all_attempts(hook)[-5:] == oldest
        answer[0] = 204
        until(lambda: len({post.place for post in hook.receiver.accepted}) == 20)
        subscribe(server, "operator", EVENTS, where="type = 'webhook.disabled'")
        answer[0] = 410
        hook.append(1)
        assert take(server, "operator", 1)[0]["record"]["value"]["subscription"] == "moving"
        hook.close()


def test_retry_after_survives_a_restart_until_the_webhook_is_resumed(node, make):
    answer = [(429, {"retry-after": "3000"}, b"")]
    hook = make("held", lambda post: answer[0])
    hook.append(1, key="a")
    held = until(lambda: hook.show()["webhook"].get("held_until"))
    answer[0] = 204
    restart(node)
    hook.append(2, key="b")
    shown = hook.show()["webhook"]
    assert shown["held_until"] > shown["last_error"]["at"] and shown["held_until"][:10] == held[:10]
    assert len(hook.receiver.posts) == 1
    hook.post(":pause")
    restart(node)
    hook.post(":resume")
    assert sorted(post.json for post in hook.receiver.wait_accepted(2)) == [1, 2]


@pytest.mark.long
def test_disable_after_counts_across_restarts(node, make):
    hook = make("expiring", lambda post: 503, retry=["3s"] * 32, disable_after="60s")
    hook.append(1)
    for count in range(2, 33, 2):
        hook.receiver.wait(lambda r, count=count: len(r.posts) >= count or hook.show()["state"] == "disabled")
        restart(node)
    assert hook.show()["state"] == "disabled"


def test_searches_of_the_history_match_a_model_after_restarts(node, make):
    chance = random.Random(drawn_seed())
    failing = set(chance.sample(range(300), 100))
    # Large responses spread the history over several snapshots of the journal.
    hook = make("history", lambda post: (400 if post.json in failing else 200, {}, b"%04d" % post.json * 500),
                shards=2, retry=[])
    for start in range(0, 300, 100):
        hook.append_keyed([(f"k{n}", n) for n in range(start, start + 100)])
        until(lambda: status(node, "history")["backlog"]["records"] == "0")
        before = all_attempts(hook, page_size=1000)
        restart(node)
        assert all_attempts(hook, page_size=70) == before

    def place(item):
        return item["records"][0]["shard"], int(item["records"][0]["offsets"][0])

    assert len({item["id"] for item in before}) == len(before) == 300
    assert ({place(item): (item["webhook_id"], item["http_status"], item["answer"]) for item in before}
            == {post.place: (post.id, post.status, f"{post.json:04}" * 500) for post in hook.receiver.posts})
    for _ in range(15):
        sample = chance.choice(before)
        conditions = {
            "status": (sample["status"], lambda item, value: item["status"] == value),
            "since": (sample["started_at"], lambda item, value: item["started_at"] >= value),
            "until": (before[0]["started_at"], lambda item, value: item["started_at"] < value),
            "shard": (place(sample)[0], lambda item, value: place(item)[0] == value),
            "offset": (place(sample)[1], lambda item, value: place(item)[1] == value),
            "webhook_id": (sample["webhook_id"], lambda item, value: item["webhook_id"] == value)}
        chosen = {name: conditions[name] for name in chance.sample(sorted(conditions), 2)}
        query = {name: value for name, (value, _) in chosen.items()}
        if "since" in query and "until" in query and query["until"] < query["since"]:
            continue
        expected = [item for item in before if all(holds(item, value) for value, holds in chosen.values())]
        assert all_attempts(hook, page_size=chance.randint(30, 200), **query) == expected, query
    assert hook.post(f"/attempts/{before[-1]['id']}:resend")["webhook_id"] == before[-1]["webhook_id"]
    for query in "since=yesterday", "offset=-1", "since=2026-01-02T00:00:00Z&until=2026-01-01T00:00:00Z":
        problem(node.get(f"{hook.path}/attempts?{query}"), 400, "bad_parameter")


@pytest.mark.long
def test_the_history_is_bounded_by_size(node, make):
    hook = make("bounded", lambda post: (200, {}, b"x" * 4096))
    hook.append_keyed([(f"k{n}", n) for n in range(4000)])
    until(lambda: status(node, "bounded")["backlog"]["records"] == "0")
    restart(node)
    serials = [int(item["id"].split("-")[1]) for item in all_attempts(hook, page_size=1000)]
    assert 2500 < len(serials) < 3300 and serials == list(range(4000, 4000 - len(serials), -1))


def test_failures_are_reported_once_as_events(node, make):
    subscribe(node, "operator", EVENTS)
    make("dead", lambda post: 400, retry=[], dead_letter=True).append(1)
    make("dropping", lambda post: 400, retry=[]).append(1)
    make("gone", lambda post: 410).append(1)
    found = {message["record"]["key"]: message["record"]["value"] for message in take(node, "operator", 3)}
    for event in found.values():
        jsonschema.validate(event, EVENT)
    assert {name: event["type"] for name, event in found.items()} == {
        "dead": "webhook.dead_lettered", "dropping": "webhook.dropped", "gone": "webhook.disabled"}
    assert found["dead"]["place"] == {"shard": 0, "offset": "0"} and "410" in found["gone"]["reason"]
    restart(node)
    node.append("dropping", 2)
    until(lambda: len(events(node)) >= 4)
    assert collections.Counter(event["subscription"] for event in events(node)) == {"dead": 1, "dropping": 2, "gone": 1}
    problem(node.append(EVENTS, 1), 403, "forbidden")


def test_undeliverable_events_cause_no_further_events(node, make):
    hook = make("loop", lambda post: 400, retry=[])
    subscribe(node, "alerts", EVENTS, dead_letter={"stream": "loop"}, delivery=hook.delivery)
    for count in 1, 2:
        hook.append(count)
        # The record fails, then its event, and then the event's dead letter.
        until(lambda count=count: status(node, "loop")["counts"]["dropped"] == str(2 * count))
    assert [event["offset"] for event in events(node)] == ["0", "2"]


def test_the_events_need_a_scope_that_names_them(node, tmp_path):
    subscribe(node, "operator", EVENTS)
    tokens = Tokens(node.port, tmp_path)
    named = tokens.make("named", [f"streams:read:{EVENTS}", "subscriptions:consume:operator"])
    admin = tokens.make("other", ["admin", "streams:read:_audit", "streams:manage:_audit"])
    for secret, expected in (named, 200), (admin, 403):
        headers = {"Authorization": f"Bearer {secret}"}
        assert node.request("GET", f"/v1/streams/{EVENTS}/records", None, headers).status == expected
        assert node.request("POST", "/v1/subscriptions/operator:pull", {}, headers).status == expected
        assert (EVENTS.encode() in node.request("GET", "/v1/streams", None, headers).body) == (expected == 200)
