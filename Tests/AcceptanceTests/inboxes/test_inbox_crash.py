"""Signed events pass through an inbox and a webhook subscription while the server and the receiver keep failing."""

import concurrent.futures
import http.client
import json
import os
import random
import threading
import time

import pytest

from support.inboxes import Inbox, standard_headers
from support.polling import until
from support.receiver import SECRET, Hook
from support.server import PATIENCE, drawn_seed

KEYS = 4
ROUNDS = 40 if os.environ.get("MILLRACE_LONG") else 4
EVENTS_PER_ROUND = 10


@pytest.mark.parametrize("backoff", ["200ms", "1h"])
def test_each_event_is_stored_once_and_delivered_in_key_order(fresh, backoff):
    """With the long backoff, only a repair releases the records whose delivery has failed."""
    seed = drawn_seed()
    chance = random.Random(seed)
    server = fresh("--webhook-allow", "127.0.0.0/8").start()
    limits = random.Random(chance.random())

    def respond(post):
        return (429, {"Retry-After": "1"}, b"") if limits.random() < 0.02 else 204

    hook = Hook(server, "events", respond, shards=3, ordering="key", retry=[backoff] * 20)
    inbox = Inbox(server, "events", "standard_webhooks", shards=3, secret=SECRET, key_pointer="/key")
    acknowledged = threading.Semaphore(0)

    def deliver(key, number):
        """Retries as a provider does, with a new signature each time."""
        body, deadline = json.dumps({"key": key, "number": number}), time.monotonic() + PATIENCE
        while time.monotonic() < deadline:
            try:
                response = inbox.post(body, standard_headers(body, f"{key}-{number}"))
                if response.status == 200:
                    return response.json["duplicate"]
                assert response.json["retryable"], (seed, response)
            except (OSError, http.client.HTTPException):
                pass
            time.sleep(0.02)
        raise AssertionError(f"seed {seed}: event {key}-{number} was never acknowledged")

    def send(key, numbers, duplicates):
        for number in numbers:
            deliver(key, number)
            acknowledged.release()
            if duplicates.random() < 0.4:
                assert deliver(key, duplicates.randint(0, number)) is True, seed

    keys = [f"k{index}" for index in range(KEYS)]
    expected = {key: list(range(ROUNDS * EVENTS_PER_ROUND)) for key in keys}
    try:
        with concurrent.futures.ThreadPoolExecutor(KEYS) as pool:
            for start in range(0, ROUNDS * EVENTS_PER_ROUND, EVENTS_PER_ROUND):
                acknowledged = threading.Semaphore(0)
                numbers = range(start, start + EVENTS_PER_ROUND)
                senders = [pool.submit(send, key, numbers, random.Random(chance.random())) for key in keys]
                for fault in chance.sample([hook.receiver.stop, server.kill], 2):
                    for _ in range(chance.randint(1, 15) if server.alive else 0):
                        assert acknowledged.acquire(timeout=PATIENCE), seed
                    fault()
                for process in chance.sample([hook.receiver, server], 2):
                    process.start()
                for sender in senders:
                    sender.result()

        def by_key(events):
            return {key: [event["number"] for event in events if event["key"] == key] for key in keys}

        def received():
            return by_key([post.json for post in hook.receiver.accepted])

        def is_complete():
            if backoff == "1h":
                hook.post(":retry")
            return all(set(numbers) == set(expected[key]) for key, numbers in received().items())

        assert by_key([record["value"] for record in inbox.records()]) == expected, seed
        until(is_complete)
        # A restart can repeat deliveries, but the first delivery of each event is in order.
        assert {key: list(dict.fromkeys(numbers)) for key, numbers in received().items()} == expected, seed
        assert hook.receiver.unsigned == []
    finally:
        hook.receiver.stop()
