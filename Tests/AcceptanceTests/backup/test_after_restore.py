"""Cursors, ack IDs and incarnations from after a backup are not mistaken for those of the restored server."""

import shutil

import pytest

from support.backups import by_command, take, unpacked
from support.consumers import pull, settle, subscribe
from support.data_files import data
from support.server import EventReader


def append(server, *values):
    for value in values:
        assert server.append("s", value, shard=1).status == 200


def values(server, cursor, shard=None):
    page = server.read("s", shard, cursor=cursor)
    assert page.status == 200, page
    return [record["value"] for record in page.json["records"]]


@pytest.mark.parametrize("restore, shard", [(by_command, None), (unpacked, 1)])
def test_only_cursors_beyond_the_backup_are_rejected(fresh, tmp_path, restore, shard):
    server = fresh().start()
    server.create("s", {"shards": 2})
    append(server, "kept")
    take(server, tmp_path / "backup.tar")
    early = server.read("s", shard).json["cursor"]
    append(server, "lost")
    lost = server.read("s", shard).json["cursor"]
    server.create("later")
    of_later = server.read("later").json["cursor"]

    server = restore(fresh, tmp_path / "backup.tar").start()
    append(server, "new 1", "new 2")
    new = server.read("s", shard, limit=2).json["cursor"]
    events = EventReader(server, "/v1/streams/s/records?from=earliest")
    events.take(2)
    events.close()
    server.kill()
    server.start()
    assert server.request("PATCH", "/v1/streams/s", {"labels": {"a": "b"}}).status == 200
    assert values(server, early, shard) == ["new 1", "new 2"]
    assert values(server, new, shard) == values(server, events.last_id) == ["new 2"]
    rejected = server.read("s", shard, cursor=lost)
    assert (rejected.status, rejected.json["code"]) == (416, "beyond_tail")
    assert values(server, rejected.json["cursor"], shard) == ["new 1", "new 2"]
    server.create("later")
    assert server.read("later", cursor=of_later).json["code"] == "stream_replaced"

    take(server, tmp_path / "second.tar")
    server = restore(fresh, tmp_path / "second.tar").start()
    assert values(server, new, shard) == ["new 2"]
    assert server.read("s", shard, cursor=lost).status == 416

    server = restore(fresh, tmp_path / "backup.tar").start()
    append(server, "other 1", "other 2")
    assert server.read("s", shard, cursor=new).json["code"] == "stream_replaced"


def test_an_ack_id_from_after_a_copy_settles_nothing(fresh):
    server, copy = fresh().start(), fresh()
    server.create("s", {"shards": 2})
    subscribe(server, "w", "s")
    server.stop()
    shutil.copytree(data(server), data(copy))
    messages = []
    for one in server, copy:
        append(one.start(), "job")
        messages += pull(one, "w", wait="20s")["messages"]
    assert settle(copy, "w", ack=[message["ack_id"] for message in messages]) == ["stale", "ok"]
    assert copy.read("s", cursor=server.read("s").json["cursor"]).status == 416
