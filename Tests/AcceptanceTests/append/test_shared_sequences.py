"""A producer can number its requests to several streams with one counter, and overtaken requests stay in order."""

import time

import pytest

from support.producers import check_shared_counter, sender


@pytest.mark.parametrize("shards", [1, 3])
def test_one_counter_serves_several_streams(server, name, shards):
    check_shared_counter(server, name, shards)


@pytest.mark.parametrize("shards", [1, 3])
def test_one_counter_continues_after_a_crash(fresh, shards):
    server = fresh().start()
    send = sender(server, "s", shards)
    for number in range(8):
        if number == 5:
            server.kill()
            server.start()
        assert send("ab"[number % 2], number).status == 200, number


def test_separate_counters_do_not_fill_each_others_gaps(server, name):
    send = sender(server, name, 1)
    for stream, number in ("c", 1), ("a", 0), ("b", 0), ("b", 1):
        assert send(stream, number).status == 200
        time.sleep(0.005)  # Timestamps have a resolution of one millisecond.
    assert send("a", 2).json["code"] == "sequence_gap"
    assert [send("a", 1).status, send("a", 2).status] == [200, 200]


@pytest.mark.parametrize("shards", [1, 3])
def test_one_counter_continues_after_one_of_its_streams_is_deleted(server, name, shards):
    send = sender(server, name, shards)
    assert [send("a", 10).status, send("b", 11).status] == [200, 200]
    assert server.request("DELETE", f"/v1/streams/{name}-b").status == 204
    assert [send("a", 12).status, send("c", 13).status, send("a", 14).status] == [200] * 3
