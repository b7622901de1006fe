"""Cursors detect that the data directory was rolled back to a snapshot, and stay valid across ordinary restarts."""

import os
import random
import shutil
import signal

import pytest

from support.data_files import data
from support.durable import JSON, Durable
from support.responses import problem
from support.server import drawn_seed, files_under


def append(server, *values, stream="s"):
    assert server.append_lines(stream, values, shard=0).status == 200


def values(page):
    assert page.status == 200, page
    return [record["value"] for record in page.json["records"]]


def events(server, cursor):
    page = server.get(f"/v1/records?streams=s,other&cursor={cursor}")
    assert page.status == 200, page
    return [event.get("value", (event["event"], event["stream"])) for event in page.json["events"]]


def positions(server):
    """Returns the tail of `s` as a stream, shard and multi-stream cursor, and as a Durable Streams offset."""
    return (server.read("s").json["cursor"], server.read("s", 0).json["cursor"],
            server.get("/v1/records?streams=s,other&from=earliest").json["cursor"],
            Durable(server, "s", JSON).read()[1].headers["stream-next-offset"])


def check_continues(server, position, expected):
    whole, shard, multi, durable = position
    assert values(server.read("s", cursor=whole)) == values(server.read("s", 0, cursor=shard)) == expected
    assert events(server, multi) == Durable(server, "s", JSON).read(durable)[0] == expected


def check_rejected(server, position, expected):
    """`expected` has the values that were appended since the rollback."""
    whole, shard, multi, durable = position
    for index, cursor in (None, whole), (0, shard):
        rejection = problem(server.read("s", index, cursor=cursor), 416, "beyond_tail")
        assert values(server.read("s", index, cursor=rejection["cursor"])) == expected
    assert events(server, multi) == [("restored", "s"), *expected]
    assert Durable(server, "s", JSON).get(durable).status == 410


def take_snapshot(server, path):
    server.kill()
    shutil.copytree(data(server), path)
    server.start()


def roll_back(server, path):
    """Overwrites the files in place, because the server recognizes new files as a copy of its directory."""
    server.kill()
    for file in files_under(data(server)):
        if not (path / file.relative_to(data(server))).exists():
            file.unlink()
    shutil.copytree(path, data(server), dirs_exist_ok=True)
    server.start()


@pytest.fixture
def node(fresh):
    server = fresh("--loops", "1").start()
    for name in "s", "other":
        server.create(name, {"content_type": JSON})
    append(server, "untouched", stream="other")
    append(server, "kept")
    return server


def test_only_cursors_past_the_lost_records_are_rejected(node, tmp_path):
    early = positions(node)
    take_snapshot(node, tmp_path / "snapshot")
    kept = positions(node)
    append(node, "lost")
    lost = positions(node)
    node.create("later")
    of_later = node.read("later").json["cursor"]

    roll_back(node, tmp_path / "snapshot")
    check_rejected(node, lost, [])
    append(node, "new 1")
    new = positions(node)
    append(node, "new 2")
    node.create("later")
    for _ in range(2):
        check_rejected(node, lost, ["new 1", "new 2"])
        check_continues(node, early, ["new 1", "new 2"])
        check_continues(node, kept, ["new 1", "new 2"])
        check_continues(node, new, ["new 2"])
        assert node.read("later", cursor=of_later).json["code"] == "stream_replaced"
        node.kill()
        node.start()

    roll_back(node, tmp_path / "snapshot")
    append(node, "newer 1", "newer 2")
    for position in lost, new:
        check_rejected(node, position, ["newer 1", "newer 2"])


def test_a_snapshot_of_a_running_server_is_detected_without_a_restart_before_the_loss(node, tmp_path):
    kept = positions(node)
    node.process.send_signal(signal.SIGSTOP)
    os.waitpid(node.process.pid, os.WUNTRACED)
    shutil.copytree(data(node), tmp_path / "snapshot")
    node.process.send_signal(signal.SIGCONT)
    append(node, "lost")
    lost = positions(node)
    roll_back(node, tmp_path / "snapshot")
    append(node, "new 1", "new 2")
    check_rejected(node, lost, ["new 1", "new 2"])
    check_continues(node, kept, ["new 1", "new 2"])


def test_a_fork_has_the_offsets_of_its_source_after_a_restart(node):
    node.kill()
    source, fork = Durable(node.start(), "s", JSON), Durable(node, "fork", JSON)
    offset = source.append(["since the restart"])
    assert fork.create(None, {"Stream-Forked-From": source.path, "Stream-Fork-Offset": offset}) == offset
    for _ in range(2):
        assert fork.read(offset)[1].headers["stream-next-offset"] == offset
        node.kill()
        node.start()


def test_cursors_stay_valid_across_more_restarts_than_the_server_remembers(node):
    rng, stored, issued = random.Random(drawn_seed()), ["kept"], []
    for start in range(22):
        issued.append((positions(node), len(stored)))
        if start % 8:
            stored.append(start)
            append(node, start)
            issued.append((positions(node), len(stored)))
        rng.choice([node.kill, node.stop])()
        node.start()
        position, count = rng.choice(issued)
        check_continues(node, position, stored[count:])
    (data(node) / "starts").unlink()
    for _ in range(2):
        for position, count in issued:
            check_continues(node, position, stored[count:])
        node.kill()
        node.start()
    offsets = [position[3] for position, _ in issued]
    assert offsets == sorted(offsets)
