"""Consecutive pages share frames and buffers on their event loop, which must never change what a client receives."""

import json
from collections.abc import Callable

import pytest

from support.server import Server


@pytest.fixture
def one_loop(fresh: Callable[..., Server]) -> Server:
    server = fresh("--loops", "1").start()
    server.create("orders")
    return server


def test_the_next_page_reports_a_trim_inside_the_frame_of_the_previous_page(one_loop: Server) -> None:
    one_loop.append_lines("orders", list(range(100)))
    cursor = one_loop.read("orders", limit=10).json["cursor"]
    assert one_loop.request("POST", "/v1/streams/orders:trim", {"before": "tail"}).status == 200
    assert one_loop.read("orders", limit=10, cursor=cursor).status == 410


def test_a_recreated_stream_does_not_return_the_records_of_the_deleted_one(one_loop: Server) -> None:
    one_loop.append_lines("orders", ["old"] * 100)
    assert len(one_loop.read("orders", limit=10).json["records"]) == 10
    assert one_loop.request("DELETE", "/v1/streams/orders").status == 204
    one_loop.create("orders")
    one_loop.append_lines("orders", ["new"] * 100)
    records = one_loop.read("orders", shard=0, from_=10, limit=10).json["records"]
    assert [record["value"] for record in records] == ["new"] * 10


def test_a_large_page_is_intact_although_other_pages_were_built_while_it_was_sent(one_loop: Server) -> None:
    values = [f"{number:04}" * 2500 for number in range(2400)]
    for start in range(0, len(values), 100):
        assert one_loop.append_lines("orders", values[start:start + 100]).status == 200
    path = "/v1/streams/orders/shards/0/records?limit=1200&max_bytes=16777216&from="
    slow = one_loop.connection()
    slow.request("GET", path + "0")
    unread = slow.getresponse()
    for start in (1200, 600):
        records = one_loop.get(path + str(start)).json["records"]
        assert [record["value"] for record in records] == values[start:start + 1200]
    assert [record["value"] for record in json.loads(unread.read())["records"]] == values[:1200]
    slow.close()
