"""The cost of an idle server's bucket."""

import collections

from support.tiered import sender

from .clock import DAY, HOUR, MINUTE, FastClock

LEAP_SECONDS = 2 * MINUTE
"""The server's intervals are multiples of this, and one more request in each leap would exceed the limit."""


def test_an_idle_server_sends_at_most_1000_requests_a_day(fresh, bucket, tmp_path):
    clock = FastClock(tmp_path, bucket)
    server = fresh(*bucket.flags, environment=clock.environment).start()
    send = sender(server)
    send("PUT", "/v1/streams/archive", {"tier": {"local": "1h"}})
    send("POST", "/v1/streams/archive/records", {"id": 1})

    def pass_time(seconds):
        for _ in range(seconds // LEAP_SECONDS):
            clock.leap(LEAP_SECONDS)
            clock.wait_until_idle([server.process.pid])

    pass_time(2 * HOUR)
    assert bucket.names("/shards/")
    bucket.proxy.requests.clear()
    pass_time(DAY)
    requests = collections.Counter(
        (call.method, call.name.rpartition("/")[2] if call.name.count("/") == 1 else "other")
        for call in bucket.proxy.requests)
    print(f"The server sent {requests.total()} requests: {dict(requests)}")
    assert requests.total() <= 1000
    # The claim protects against clones, and is renewed every four minutes. This also shows that the timers have fired.
    assert requests["PUT", "claim"] >= DAY // (5 * MINUTE)
    # On the fast clock, what other tests write to the same disk looks like the growth of a day.
    assert [problem for problem in send("GET", "/v1/problems")["items"] if problem["kind"] != "disk_filling"] == []
