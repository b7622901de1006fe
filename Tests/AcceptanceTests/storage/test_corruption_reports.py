"""Corruption is reported by backups, restores and readers, and does not hide the intact records before it."""

import contextlib
import json
import shutil
import sqlite3

import pytest

from support.consumers import ack, pull, status, subscribe
from support.data_files import data, find, flip, tool
from support.monitoring import kinds, problems
from support.polling import until

FRAME_MAGIC_BYTES = 4


def start_with_records(fresh, pad=200):
    """Shard 0 has 100 batches of 10 records in a segment, and shard 1 has one batch."""
    server = fresh("--loops", "1", "--log-format", "json").start()
    server.create("s", {"shards": 2})
    for batch in range(100):
        values = [{"n": batch * 10 + index, "pad": "x" * pad} for index in range(10)]
        assert server.append_lines("s", values, shard=0).status == 200
    assert server.append_lines("s", list(range(10)), shard=1).status == 200
    assert server.stop() == 0
    return server.start(), max(data(server).glob("shards/*/*/*.seg"), key=lambda path: path.stat().st_size)


def corrupt(segment, kind):
    """Makes record 500 unreadable, and no earlier record."""
    content = segment.read_bytes()
    value = content.index(b'{"n": 500')
    if kind == "payload":
        flip(segment, value + 30)
    elif kind == "truncated":
        segment.write_bytes(content[:value])
    else:
        flip(segment, content.rindex(content[:FRAME_MAGIC_BYTES], 0, value) + 20)
        segment.with_suffix(".idx").unlink()


def metric(server, name):
    lines = server.get("/metrics").body.decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"millrace_store_{name} "))


def warnings(server):
    answer = server.get("/readyz")
    assert answer.status == 200, answer
    return " ".join(answer.json.get("warnings", []))


@pytest.mark.parametrize("kind", ["payload", "header without index", "truncated"])
def test_a_subscription_delivers_intact_records_and_the_corruption_is_reported(fresh, kind):
    server, segment = start_with_records(fresh)
    corrupt(segment, kind)
    subscribe(server, "w", "s")
    received = set()

    def receive():
        messages = pull(server, "w", max_messages=1000, wait="100ms")["messages"]
        if messages:
            ack(server, "w", messages)
        received.update((one["record"]["shard"], int(one["record"]["offset"])) for one in messages)
        return len(received)

    until(lambda: receive() >= 510 and status(server, "w")["blocked_by"], seconds=30)
    assert received == {(0, offset) for offset in range(500)} | {(1, offset) for offset in range(10)}
    assert server.append("s", "new", shard=1).status == 200
    until(lambda: receive() == 511)

    assert server.read("s", 0, from_="500").json["code"] == "damaged"
    assert segment.name in warnings(server)
    until(lambda: {kind for kind, _ in kinds(problems(server))} == {"data_corrupt", "subscription_blocked"})
    assert metric(server, "corruption_detected_total") >= 2 and metric(server, "corrupt_locations") == 1
    lines = [json.loads(line) for line in server.log.read_text().splitlines() if line.startswith("{")]
    assert [line["level"] for line in lines if line.get("file") == str(segment)] == ["error"]

    assert server.request("DELETE", "/v1/streams/s?force=true").status == 204
    until(lambda: not warnings(server))


@pytest.mark.parametrize("kind", ["payload", "truncated", "missing", "late"])
def test_a_backup_of_a_corrupt_segment_fails_and_keeps_the_earlier_file(fresh, tmp_path, kind):
    server, segment = start_with_records(fresh, pad=2000 if kind == "late" else 200)
    archive = tmp_path / "backup.tar"
    assert tool("backup", archive, "--url", server.url).returncode == 0
    earlier = archive.read_bytes()
    if kind == "missing":
        segment.unlink()
    elif kind == "late":  # The response has started by the time the server reaches this file.
        segment = max(data(server).glob("shards/*/*/*.seg"))
        flip(segment, 70)
    else:
        corrupt(segment, kind)
    name = str(segment.relative_to(data(server)))

    failed = tool("backup", archive, "--url", server.url)
    assert failed.returncode == 1 and name in failed.stderr, failed
    assert archive.read_bytes() == earlier and not list(tmp_path.glob("*.part"))
    assert name in warnings(server)

    assert tool("backup", archive, "--url", server.url, "--allow-corrupt").returncode == 0
    restored = tool("restore", archive, "--data", tmp_path / "restored")
    assert restored.returncode == 1 and name in restored.stderr, restored
    assert (tmp_path / "restored/millrace.store").exists()


def test_backups_succeed_again_after_the_corrupt_records_are_trimmed(fresh, tmp_path):
    server, segment = start_with_records(fresh)
    corrupt(segment, "payload")
    answer = server.get("/v1/backup")
    assert (answer.status, answer.json["code"]) == (500, "damaged")
    assert server.request("POST", "/v1/streams/s/shards/0:trim", {"before": "510"}).status == 200
    assert not warnings(server)
    assert tool("backup", tmp_path / "backup.tar", "--url", server.url).returncode == 0
    assert tool("restore", tmp_path / "backup.tar", "--data", tmp_path / "restored").returncode == 0


def test_a_backup_of_a_corrupt_write_ahead_log_fails(fresh, tmp_path):
    server = fresh("--loops", "1").start()
    server.create("s")
    for number in range(3):
        assert server.append("s", f"value {number}").status == 200
    log, position = find(data(server), b'"value 2"')
    flip(log, position + 1)
    failed = tool("backup", tmp_path / "backup.tar", "--url", server.url)
    assert failed.returncode == 1 and log.name in failed.stderr, failed


def test_an_io_error_is_a_problem_until_the_shard_can_be_read_again(fresh):
    server, segment = start_with_records(fresh)
    saved = segment.rename(segment.with_suffix(".saved"))
    segment.symlink_to(segment.name)
    assert server.read("s", 0).status >= 500
    until(lambda: kinds(problems(server)) == {("shard_unreadable", "s")})
    assert tool("cluster", "status", "--url", f"http://127.0.0.1:{server.port}").returncode == 1
    saved.replace(segment)
    until(lambda: not kinds(problems(server)), interval=0.2)


def test_records_that_an_old_backup_omitted_are_reported_and_can_be_trimmed(fresh, tmp_path):
    """A backup of version 0.3.0 could list a shard without its segments."""
    server, segment = start_with_records(fresh)
    assert server.stop() == 0
    shutil.rmtree(segment.parent)
    with contextlib.closing(sqlite3.connect(data(server) / "lanes/0/checkpoint.db")) as database, database:
        assert database.execute("DELETE FROM segments WHERE end_offset = 1000").rowcount == 1
    verified = tool("verify", data(server))
    assert verified.returncode == 1 and segment.name in verified.stdout, verified

    server.start()
    assert server.read("s", 0, from_="500").json["code"] == "damaged"
    assert segment.name in warnings(server)
    assert tool("backup", tmp_path / "backup.tar", "--url", server.url).returncode == 1
    assert server.append("s", "new", shard=0).status == 200
    assert server.stop() == 0

    server.start()
    assert server.request("POST", "/v1/streams/s/shards/0:trim", {"before": "1000"}).status == 200
    assert [record["value"] for record in server.read_all("s", 0)] == ["new"]
    assert len(server.read_all("s", 1)) == 10
    assert tool("backup", tmp_path / "backup.tar", "--url", server.url).returncode == 0
    assert server.stop() == 0
    assert tool("verify", data(server)).returncode == 0
