"""Many subscriptions with equality filters get exactly the records that a filtered read returns."""

import json
import random
import re
import urllib.parse

import pytest

from support.consumers import pull, settle, status, subscribe
from support.every_node import EveryNode
from support.polling import until
from support.receiver import SECRET, Receiver
from support.server import Server, drawn_seed

# With one event loop, all subscriptions share their indexes.
FLAGS = ("--webhook-allow", "127.0.0.0/8", "--loops", "1")
VALUES = [
    '"a"', '"A"', '"\\u0061"', '"it\'s"', '"é"', '"1"', "1", "1.0", "10e-1", "-0.0", "0", "true", "false", "null",
    '["a"]', '{"b":"a"}', '{"b":1}', '"{\\"b\\":\\"a\\"}"', '"2026-03-05"', '"2026-03-05T01:00:00+01:00"',
    "9007199254740993", "9007199254740992"]
CONSTANTS = [
    "'a'", "'a'", "'A'", "'it''s'", "'é'", "'1'", "1", "1", "0", "true", "1.0", "'2026-03-05'", "'March 5, 2026'",
    "9007199254740993"]
FIELDS = ["x", "`x`", "y", "x->>'b'", "json_extract(y, '$.b')", "_value->'x'->>'$.b'", "_key", "_headers->>'a-b'"]
TERMS = [
    "{f} = {c}", "{c} == {f}", "{f} IN ({c}, {d})", "({f} = {c} OR {f} = {d})", "NOT {f} = {c}", "{f} NOT IN ({c})",
    "{f} >= {c}", "{f} = {c} COLLATE NOCASE", "n BETWEEN 0 AND {f} = {c}", "{f} = {c} IS NOT TRUE", "({f} = {c}) = (0)"]


@pytest.fixture
def node(fresh):
    return fresh(*FLAGS).start()


@pytest.fixture
def receiver():
    with Receiver() as running:
        yield running


def add_webhooks(server, receiver, conditions, **delivery):
    for name, where in conditions.items():
        subscribe(server, name, "events", where=where, delivery={
            "type": "webhook", "url": f"{receiver.url}/{name}", "secret": SECRET, "timeout": "60s", **delivery})


def customers(count=6, field="customer"):
    return {f"c{n}": f"type = 'paid' AND {field} = 'c{n}'" for n in range(count)}


def append(server, *numbers):
    assert server.append_lines("events", [{"customer": f"c{n}", "type": "paid"} for n in numbers]).status == 200


def wait_until_settled(server, names):
    for name in names:
        until(lambda name=name: all(shard["floor"] == shard["tail"] for shard in status(server, name)["shards"]))


def random_records(rng):
    def record():
        members = "".join(f',"{name}":{rng.choice(VALUES)}' for name in rng.choices(["x", "y", "\\u0078", "X"], k=3))
        attributes = json.dumps({"key": rng.choice("aA1"), "headers": {"a-b": rng.choice("aA1")}})
        return f'{attributes[:-1]},"value":{{"n":1{members}}}}}'

    filler = ['{"key":"none","value":{"x":"none","y":2}}'] * rng.choice([0, 0, 70, 2500])
    return [record() for _ in range(rng.choice([1, 1, 12]))] + filler + [record()]


@pytest.mark.parametrize("is_cluster", [False, True])
def test_random_filters_deliver_what_a_read_returns(receiver, is_cluster):
    rng = random.Random(drawn_seed())
    fields = rng.sample(FIELDS, 2)

    def term():
        pattern = rng.choice(rng.choice([TERMS[:4], TERMS]))
        return pattern.format(f=rng.choice(fields), c=rng.choice(CONSTANTS), d=rng.choice(CONSTANTS))

    conditions = {
        f"s{n}": f"n > 0 AND ({rng.choice([' AND ', ' OR ']).join(term() for _ in range(rng.choice([1, 1, 2])))})"
        for n in range(90)}
    with EveryNode(*FLAGS) if is_cluster else Server(arguments=FLAGS) as server:
        until(lambda: server.request("PUT", "/v1/streams/events", {"shards": 2}).status < 300)
        for part in range(3):
            add_webhooks(server, receiver, dict(list(conditions.items())[part::3]), format="batch")
            for _ in range(5):
                body = f'{{"records":[{",".join(random_records(rng))}]}}'.encode()
                assert server.request("POST", "/v1/streams/events/records", body, {
                    "Content-Type": "application/vnd.millrace.records+json"}).status == 200
            if not is_cluster and part < 2:
                rng.choice([server.kill, server.stop])()
                server.start()
        wait_until_settled(server, conditions)
        for name, where in conditions.items():
            page = server.get(f"/v1/streams/events/records?from=earliest&limit=1000&where={urllib.parse.quote(where)}")
            assert {(str(record["shard"]), record["offset"]) for record in page.json["records"]} == {
                (event["millraceshard"], event["millraceoffset"]) for post in receiver.accepted
                if post.path.endswith(f"/{name}") for event in post.json}, where


def test_skipped_records_are_neither_lag_nor_missed(node, receiver):
    node.create("events")
    add_webhooks(node, receiver, customers())
    append(node, 0)
    wait_until_settled(node, customers())
    append(node, *[99] * 50, 0)
    receiver.wait_accepted(2)
    backlog = re.compile(r"subscription_backlog_records\{.*\} (\S+)")
    until(lambda: backlog.findall(node.get("/metrics").body.decode()) == ["0"] * 6)
    wait_until_settled(node, ["c0"])
    assert node.request("POST", "/v1/streams/events/shards/0:trim", {"before": "52"}).status == 200
    assert status(node, "c1")["counts"]["filtered"] == "52"
    node.stop()
    node.start()
    assert {status(node, name)["counts"]["missed"] for name in customers()} == {"0"}


def test_a_changed_filter_applies_to_the_records_of_a_pause_but_not_to_skipped_ones(node, receiver):
    node.create("events")
    add_webhooks(node, receiver, customers())
    append(node, 99)
    wait_until_settled(node, customers())
    node.request("POST", "/v1/subscriptions/c1:pause")
    append(node, 99)
    node.request("PATCH", "/v1/subscriptions/c1", {"where": "type = 'paid' AND customer = 'c99'"})
    node.request("POST", "/v1/subscriptions/c1:resume")
    wait_until_settled(node, customers())
    assert [post.place for post in receiver.posts] == [(0, 1)]


def test_records_are_skipped_around_waiting_retries(node, receiver):
    node.create("events")
    receiver.respond = lambda post: 422
    add_webhooks(node, receiver, customers(), retry=["1h"] * 3)
    for count in range(1, 4):
        append(node, *[99] * 3000, 1, 99)
        receiver.wait_posts(count)
        until(lambda count=count: status(node, "c1")["backlog"]["records"] == str(count))
        node.stop()
        node.start()
    receiver.respond = lambda post: 204
    assert node.request("POST", "/v1/subscriptions/c1:retry").json["released"] == 3
    wait_until_settled(node, customers())
    assert sorted(post.place[1] for post in receiver.accepted) == [3000, 6002, 9004]


def test_a_misspelled_field_still_gets_its_warning(node, receiver):
    node.create("events")
    add_webhooks(node, receiver, customers(field="custmer"))
    append(node, 1)
    for name in customers():
        assert "Did you mean customer?" in until(lambda name=name: status(node, name).get("warnings"))[0]


def test_a_pull_consumer_reaches_the_end_of_a_closed_stream(node, receiver):
    node.create("events")
    add_webhooks(node, receiver, customers())
    subscribe(node, "worker", "events", where="type = 'paid' AND customer = 'c7'")
    append(node, 99, 7, *[99] * 100)
    [message] = pull(node, "worker", wait="20s")["messages"]
    settle(node, "worker", ack=[message["ack_id"]])
    node.request("POST", "/v1/streams/events:close")
    assert pull(node, "worker", wait="20s")["closed"]
    until(lambda: status(node, "c5").get("closed"))


@pytest.mark.parametrize("field", ["customer", "rowid", "`true`", "`current_date`"])
def test_only_candidates_are_evaluated_after_a_restart(node, receiver, field):
    node.create("events")
    add_webhooks(node, receiver, customers(12, field))
    node.stop()
    node.start()
    for numbers in ([0], [99] * 1000 + [1]):
        records = [{field.strip("`"): f"c{n}", "type": "paid"} for n in numbers]
        assert node.append_lines("events", records).status == 200
        wait_until_settled(node, customers(12))
    assert [post.place for post in receiver.accepted] == [(0, 0), (0, 1001)]
    [evaluated] = re.findall(r"^millrace_filter_records_total (\d+)", node.get("/metrics").body.decode(), re.MULTILINE)
    assert int(evaluated) < 1000
