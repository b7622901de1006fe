"""Subscriptions with a `delay`, which deliver each record a fixed time after its append."""

import datetime
import random
import time

import pytest

from support.consumers import ack, fill, pull, status, subscribe, take
from support.polling import until
from support.responses import problem
from support.server import EventReader, drawn_seed


def age(message):
    return time.time() - datetime.datetime.fromisoformat(message["record"]["timestamp"]).timestamp()


@pytest.mark.parametrize("fields", [{}, {"where": "n % 2 = 0"}])
def test_records_arrive_in_order_and_never_early(server, name, fields):
    chance = random.Random(drawn_seed())
    server.create(name, {"shards": 3})
    subscribe(server, name, name, delay="300ms", **fields)
    expected, received = {}, {}

    def receive(wait):
        messages = pull(server, name, wait=wait)["messages"]
        for message in messages:
            assert age(message) >= 0.299
            received.setdefault(message["record"]["key"], []).append(message["record"]["value"]["n"])
        if messages:
            ack(server, name, messages)
        return received == expected

    for n in range(40):
        key = f"k{chance.randrange(5)}"
        server.append(name, {"n": n}, {"Record-Key": key})
        if not fields or n % 2 == 0:
            expected.setdefault(key, []).append(n)
        receive(f"{chance.randrange(1, 40)}ms")
    until(lambda: receive("100ms"))


def test_waiting_records_have_no_age_and_a_change_releases_them(server, name):
    server.create(name)
    assert subscribe(server, name, name, delay="2h")["delay"] == "2h"
    fill(server, name, keys=10, each=1)
    path = f"/v1/subscriptions/{name}"
    assert pull(server, name)["messages"] == []
    assert until(lambda: status(server, name)["backlog"]["oldest_age"]) in ("0ms", "0s")
    assert status(server, name)["backlog"]["records"] == "10"
    assert server.request("PUT", path, {"stream": name, "delay": "1h"}).status == 409
    problem(server.request("PATCH", path, {"delay": "366d"}), 400, "bad_value")
    assert "delay" not in server.request("PATCH", path, {"delay": None}).json
    ack(server, name, take(server, name, 10))
    server.request("PATCH", path, {"delay": "1h"})
    assert server.request("POST", f"{path}:seek", {"to": "earliest"}).status == 200
    assert pull(server, name)["messages"] == []
    server.request("DELETE", path)


def test_server_sent_events_are_delayed(server, name):
    server.create(name)
    subscribe(server, name, name, delay="300ms")
    reader = EventReader(server, f"/v1/subscriptions/{name}/messages")
    server.append(name, 1)
    assert age(reader.take(1, "message")[0]) >= 0.299
    reader.close()


def test_webhooks_are_delayed(hook):
    one = hook()
    assert one.server.request("PATCH", one.path, {"delay": "300ms"}).status == 200
    started = time.monotonic()
    one.append(1)
    assert one.receiver.wait_accepted(1)[0].at - started >= 0.299


def test_a_delay_survives_a_crash(fresh):
    server = fresh()
    server.start()
    server.create("s")
    subscribe(server, "later", "s", delay="1h")
    server.append("s", 1)
    server.kill()
    server.start()
    assert pull(server, "later")["messages"] == []
    server.request("PATCH", "/v1/subscriptions/later", {"delay": "0s"})
    assert take(server, "later", 1)[0]["record"]["value"] == 1
