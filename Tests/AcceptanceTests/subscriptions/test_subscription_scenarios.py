"""What users of subscriptions did with HStreamDB, over HTTP: many consumers, and all that goes wrong on the way."""

import random
import threading
import time

import pytest

from support.consumers import Audit, Consumer, Listener, fill, pull, settle, status, subscribe, take, waiting
from support.polling import until
from support.responses import problem
from support.server import LONG, PATIENCE, EventReader

# Of restarts in the middle of everything.
SEEDS = 10 if LONG else 1
QUICK = {"backoff": [], "ack_deadline": "30s"}


def start(consumers):
    for consumer in consumers:
        consumer.start()
    return consumers


def stop(consumers):
    for consumer in consumers:
        consumer.stop()


def is_done(server, name, records):
    """Every record is settled, and was counted once."""
    seen = status(server, name)
    return seen["backlog"]["records"] == "0" and int(seen["counts"]["acked"]) == records


def drained(server, name, records, audit, seconds=PATIENCE):
    """Waits until all of them are settled, and looks at how."""
    try:
        until(lambda: audit.check() or is_done(server, name, records), seconds=seconds)
    except AssertionError:
        print(status(server, name), server.get(f"/v1/subscriptions/{name}/in_flight?page_size=20").json)
        raise
    audit.check()


def feed(server, name, consumers, keys):
    """Appends until each of them has had something, however late it comes; gives how many records that took."""
    records = 0
    while not all(consumer.taken for consumer in consumers):
        assert records < 1000 * keys, "some get nothing"
        records += fill(server, name, keys, each=2, prefix=f"{consumers[-1].name_}.{records}.")
        time.sleep(0.1)
    return records


@pytest.mark.parametrize("kind", [Consumer, Listener])
def test_consumers_take_turns_come_and_go(server, name, kind):
    server.create(name, {"shards": 4})
    subscribe(server, name, name, **QUICK)
    audit, chance = Audit(), random.Random(1)
    records = fill(server, name, keys=50, each=20)
    habits = {"max_messages": 5, "work": 0.02 if kind is Consumer else 0.004}
    at_work = start([kind(server, name, f"w{n}", audit, **habits) for n in range(3)])
    for number in range(3, 9):
        at_work += start([kind(server, name, f"w{number}", audit, **habits)])
        records += feed(server, name, at_work[-1:], keys=20)
        at_work.pop(chance.randrange(len(at_work) - 1)).stop()
    drained(server, name, records, audit)
    stop(at_work)
    assert len(audit.consumers) >= 6, "those who came later had their part"
    assert len(audit.settled) == records
    assert {shard for _, _, (shard, _), *_ in audit.deliveries} == {0, 1, 2, 3}


def test_twenty_shards_with_five_consumers_then_fifteen(server, name):
    server.create(name, {"shards": 20})
    subscribe(server, name, name, **QUICK)
    audit = Audit()
    at_work, records = [], 0
    for count in (5, 15):
        at_work += start([
            Consumer(server, name, f"w{n}", audit, max_messages=5) for n in range(len(at_work), count)])
        until(lambda: status(server, name)["consumers"] == count)
        records += fill(server, name, keys=200, each=5, prefix=f"{count}.", batch=200)
        records += feed(server, name, at_work, keys=100)
        drained(server, name, records, audit)
    stop(at_work)
    assert len(audit.deliveries) == records, "nothing twice"


def test_what_nobody_settles_comes_again_at_each_deadline(server, stream):
    subscribe(server, stream, stream, ack_deadline="1s", backoff=[])
    server.append_lines(stream, list(range(10)))
    asked = {n: [] for n in range(10)}
    while min(map(len, asked.values())) < 3:
        before = time.monotonic()
        for message in pull(server, stream, wait="5s")["messages"]:
            seen = asked[message["record"]["value"]]
            assert message["delivery"] == len(seen) + 1
            # It was handed out between the question and the answer, and the next one is after the deadline.
            assert not seen or time.monotonic() - seen[-1] >= 1, "before its deadline"
            seen.append(before)


def test_dropped_acks_are_the_redelivered_set(server, stream):
    subscribe(server, stream, stream, ack_deadline="1s", backoff=[])
    server.append_lines(stream, list(range(500)))
    chance, seen, dropped, again = random.Random(3), [], [], []
    while len(seen) < 500 or len(again) < len(dropped):
        messages = pull(server, stream, max_messages=37, wait="5s")["messages"]
        assert messages
        # On a busy machine the first come back before the last have come, and some acks come too late.
        new = [m for m in messages if m["delivery"] == 1]
        lost = [m for m in new if chance.random() < 0.2]
        kept = [m for m in messages if m not in lost]
        told = settle(server, stream, ack=[m["ack_id"] for m in kept])
        lost += [m for m, said in zip(kept, told, strict=True) if said == "stale"]
        seen, dropped, again = seen + new, dropped + lost, again + [m for m in messages if m not in new]
    assert sorted(m["record"]["value"] for m in seen) == list(range(500))
    assert sorted((m["record"]["value"], m["delivery"]) for m in again) == sorted(
        (m["record"]["value"], m["delivery"] + 1) for m in dropped)
    assert pull(server, stream, wait="1500ms")["messages"] == []
    assert status(server, stream)["counts"]["redeliveries"] == str(len(dropped))


def test_a_slow_consumer_holds_back_its_own_share_only(server, name):
    server.create(name, {"shards": 4})
    subscribe(server, name, name, max_in_flight=100, **QUICK)
    audit = Audit()
    records = fill(server, name, keys=400, each=5)
    slow = EventReader(server, f"/v1/subscriptions/{name}/messages?consumer=slow&max_in_flight=20")
    held = slow.take(20, "message")
    quick = start([Consumer(server, name, f"w{n}", audit) for n in range(3)])
    # Everything but what it holds, and what must wait behind that because of its key.
    first = {}
    for message in held:
        k, n = message["record"]["value"]["k"], message["record"]["value"]["n"]
        first[k] = min(n, first.get(k, n))
    waiting = sum(5 - n for n in first.values())
    until(lambda: int(status(server, name)["counts"]["acked"]) == records - waiting)
    assert all(n < first.get(k, 5) for _, _, _, k, n, _ in audit.deliveries), "what waits, waits"
    assert status(server, name)["in_flight"] == 20
    slow.close()
    drained(server, name, records, audit)
    stop(quick)


def test_deleted_with_active_consumers(server, name):
    server.create(name)
    subscribe(server, name, name, **QUICK)
    server.append_lines(name, list(range(50)))
    reader = EventReader(server, f"/v1/subscriptions/{name}/messages?max_in_flight=10")
    held = reader.take(10, "message")
    take(server, name, 40)
    answers = []

    def wait(number):
        answers.append(server.request(
            "POST", f"/v1/subscriptions/{name}:pull", {"wait": "50s", "consumer": f"w{number}"}, timeout=60))

    threads = [threading.Thread(target=wait, args=(number,)) for number in range(5)]
    for thread in threads:
        thread.start()
    until(lambda: waiting(server, name) >= 5)
    assert server.request("DELETE", f"/v1/subscriptions/{name}").status == 204
    assert reader.next() == ("end", {"reason": "deleted"})
    for thread in threads:
        thread.join(40)
        assert not thread.is_alive()
    for answer in answers:
        problem(answer, 404, "subscription_not_found")
    problem(server.request("POST", f"/v1/subscriptions/{name}:ack", {"ack": []}), 404, "subscription_not_found")
    # Another of the name begins anew, and knows nothing of the old one's ids.
    subscribe(server, name, name, **QUICK)
    refused = server.request("POST", f"/v1/subscriptions/{name}:ack", {"ack": [held[0]["ack_id"]]})
    problem(refused, 400, "bad_ack_id")
    assert len(pull(server, name, wait="20s")["messages"]) == 50
    reader.close()


def test_a_stream_that_is_deleted_under_a_subscription(server, name):
    server.create(name)
    subscribe(server, name, name, **QUICK)
    server.append_lines(name, list(range(5)))
    held = take(server, name, 5)
    problem(server.request("DELETE", f"/v1/streams/{name}"), 409, "stream_in_use")
    answers = []
    thread = threading.Thread(target=lambda: answers.append(
        server.request("POST", f"/v1/subscriptions/{name}:pull", {"wait": "50s"}, timeout=60)))
    thread.start()
    until(lambda: waiting(server, name))
    assert server.request("DELETE", f"/v1/streams/{name}?force=true").status == 204
    thread.join(40)
    assert not thread.is_alive()
    problem(answers[0], 410, "stream_replaced")
    server.create(name)
    server.append(name, "of another stream")
    problem(server.request("POST", f"/v1/subscriptions/{name}:pull"), 410, "stream_replaced")
    problem(
        server.request("POST", f"/v1/subscriptions/{name}:ack", {"ack": [held[0]["ack_id"]]}), 410, "stream_replaced")
    assert server.request("DELETE", f"/v1/subscriptions/{name}").status == 204
    subscribe(server, name, name, **QUICK)
    assert [m["record"]["value"] for m in pull(server, name, wait="20s")["messages"]] == ["of another stream"]


def test_many_subscriptions_of_one_stream_each_have_all_of_it(server, name):
    server.create(name, {"shards": 3})
    audits = [Audit() for _ in range(5)]
    for number in range(5):
        subscribe(server, f"{name}-{number}", name, **QUICK)
    records = fill(server, name, keys=30, each=10)
    at_work = start([
        Consumer(server, f"{name}-{number}", f"w{number}", audit) for number, audit in enumerate(audits)])
    for number, audit in enumerate(audits):
        drained(server, f"{name}-{number}", records, audit)
    stop(at_work)
    assert {len(audit.settled) for audit in audits} == {records}


def test_naks_and_lost_acks_keep_every_keys_order(server, name):
    server.create(name, {"shards": 2})
    subscribe(server, name, name, ack_deadline="500ms", backoff=["50ms"], max_deliveries=1000)
    audit = Audit()
    records = fill(server, name, keys=20, each=30)
    at_work = start([
        Consumer(server, name, f"w{n}", audit, max_messages=15, wait="300ms", drops=0.05, naks=0.05)
        for n in range(4)])
    drained(server, name, records, audit)
    stop(at_work)
    assert len(audit.settled) == records and len(audit.deliveries) > records
    numbers = {}
    for _, _, place, _, _, delivery in sorted(audit.deliveries):
        assert delivery > numbers.get(place, 0), "the count of deliveries only grows"
        numbers[place] = delivery


@pytest.mark.parametrize("seed", range(SEEDS))
def test_restarts_in_the_middle_of_all_of_it(fresh, seed):
    """Consumers of both kinds, naks, lost acks, comings and goings, SIGTERM and kill -9: in order, once, and all."""
    server = fresh().start()
    server.create("s", {"shards": 6})
    subscribe(server, "s", "s", ack_deadline="1s", backoff=["20ms"], max_deliveries=1000)
    audit, chance = Audit(), random.Random(seed)
    records = fill(server, "s", keys=60, each=40)

    def hire(number):
        kind = Listener if number % 3 == 0 else Consumer
        habits = {"ack_deadline": 1} if kind is Listener else {"drops": 0.05, "naks": 0.05}
        return start([kind(server, "s", f"w{seed}-{number}", audit, max_messages=10, work=0.003, **habits)])

    at_work = [hire(number)[0] for number in range(6)]
    for restart in range(4):
        time.sleep(0.5 + chance.random() * 0.5)
        at_work += hire(6 + restart)
        at_work.pop(chance.randrange(len(at_work))).stop()
        if restart % 2:
            assert server.stop() == 0
        else:
            server.kill()
        server.start()
        audit.check()
    until(lambda: audit.check() or status(server, "s")["backlog"]["records"] == "0")
    stop(at_work)
    audit.check()
    # An ok may have been lost on its way when the server was killed; then the record was settled all the same.
    given = {place for _, _, place, *_ in audit.deliveries}
    assert len(given) == records and len(audit.settled) <= records
    assert len(audit.sent) == records
