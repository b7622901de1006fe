"""Erased records stay hidden across crashes, and their bytes leave every local file and every object."""

from __future__ import annotations

import contextlib
import os
import pathlib
import random
import shutil
import subprocess
import time
from collections.abc import Callable

import pytest

from support.buckets import Bucket
from support.durable import JSON, Durable
from support.erased_stream import AT_ONCE, ErasedStream, file_contents
from support.polling import until
from support.server import BINARY, LONG, PATIENCE, Server, drawn_seed
from support.small_disks import TMPFS, server_on

Fresh = Callable[..., Server]
ONE_LOOP = ("--loops", "1")


def segments(server: Server) -> list[pathlib.Path]:
    return sorted(path for path in server.directory.rglob("*.seg") if b"tag-" in path.read_bytes())


def verify(server: Server) -> None:
    assert server.stop() == 0
    done = subprocess.run([BINARY, "verify", server.directory / "data"], capture_output=True, timeout=PATIENCE)
    assert done.returncode == 0, done


@pytest.mark.parametrize("is_tiered", [False, True])
def test_random_erasures_match_a_model_across_kills(fresh: Fresh, bucket: Bucket, is_tiered: bool) -> None:
    draw = random.Random(drawn_seed())
    server = fresh(*ONE_LOOP, *(bucket.serve_flags() if is_tiered else AT_ONCE)).start()
    stream = ErasedStream(server, shards=3, **({"tier": {"local": "0s"}} if is_tiered else {}))
    keys = [f"person-{number}" for number in range(12)]

    def finish(erasure: str) -> None:
        stream.wait_done(erasure)
        assert stream.traces() == []
        assert not is_tiered or stream.traces(bucket.decompressed().items()) == []
        stream.check()

    for _ in range(30 if LONG else 4):
        for _ in range(draw.randrange(1, 12)):
            batch = draw.choices(keys, k=draw.choice([1, 2, 30]))
            stream.append(*batch, shard=draw.randrange(3), size=draw.choice([0, 100, 3000]))
        if draw.random() < 0.3:
            shard = draw.randrange(3)
            stream.trim(shard, draw.randint(0, len(stream.records[shard])))
        chosen = draw.sample(keys, draw.randint(1, 2))
        stream.check_count(*chosen)
        erasure = stream.erase(*chosen)
        stream.append(*chosen, shard=draw.randrange(3))
        stream.check()
        if draw.random() < 0.6:
            time.sleep(draw.choice([0, 0.05, 0.5]) * draw.random())
            draw.choice([server.kill, server.kill, server.stop])()
            server.start()
            stream.check()
        if draw.random() < 0.3:
            finish(erasure)
        stream.check(draw.choice(keys))
    finish(erasure)
    if not is_tiered:
        verify(server)


def test_trimmed_records_and_leftovers_of_a_crash_are_removed(fresh: Fresh) -> None:
    server = fresh(*ONE_LOOP, *AT_ONCE).start()
    stream = ErasedStream(server)
    stream.append("ada-lovelace", "bob", "ada-lovelace", "bob")
    stream.trim(0, 3)
    server.stop()
    [segment] = segments(server)
    shutil.copy(segment, segment.with_name(f"{2:020}.seg"))
    shutil.copy(segment, segment.with_name("replacement.tmp"))
    segment.write_bytes(segment.read_bytes() * 2)
    server.start()
    stream.wait_done(stream.erase("ada-lovelace"))
    assert stream.traces() == []
    assert [name for name, data in file_contents(server.directory) if b"ada-lovelace" in data] == []
    assert "ada-lovelace" not in server.log_text()
    stream.append("ada-lovelace")
    verify(server)
    server.start()
    stream.check()


def test_a_corrupt_segment_is_reported_until_it_is_trimmed(fresh: Fresh) -> None:
    server = fresh(*ONE_LOOP, *AT_ONCE).start()
    stream = ErasedStream(server)
    stream.append("ada")
    stream.append("bob")
    server.stop()
    [segment] = segments(server)
    segment.write_bytes(segment.read_bytes().replace(b"bob", b"bib"))
    server.start()
    erasure = stream.erase("ada")
    stream.wait_blocked(erasure, "trim the shard up to offset 2")
    stream.trim(0, 2)
    stream.wait_done(erasure)
    assert stream.traces() == []


def test_ten_thousand_keys_wait_for_their_batch_and_more_are_rejected(fresh: Fresh) -> None:
    server = fresh(*ONE_LOOP).start()
    stream = ErasedStream(server, shards=2)
    stream.append(*(f"k{number}" for number in range(0, 11_000, 100)), shard=1)
    erasures = [stream.erase(*(f"k{start + index}" for index in range(1000))) for start in range(0, 10_000, 1000)]
    rejected = server.request("POST", f"{stream.path}:erase", {"key": "k10000"})
    assert 400 <= rejected.status < 500 and "limit is 10000 keys" in rejected.json["detail"], rejected
    assert "\nmillrace_erasure_pending_keys 10000\n" in server.get("/metrics").body.decode()
    stream.call("PATCH", "", {"labels": {"changed": "yes"}})
    stream.wait_blocked(erasures[0], "--erase-interval")
    stream.check()
    assert stream.traces()
    server.kill()
    server.arguments += AT_ONCE
    server.start()
    stream.wait_done(erasures[-1])
    assert stream.traces() == []
    stream.check()
    assert "\nmillrace_erasure_pending_keys 0\n" in server.get("/metrics").body.decode()


@pytest.mark.long
def test_the_removal_waits_for_a_backup_and_covers_sealed_segments(fresh: Fresh) -> None:
    server = fresh(*ONE_LOOP, *AT_ONCE).start()
    stream = ErasedStream(server)
    for _ in range(70):
        stream.append("ada", "bob", size=500_000)
    with contextlib.closing(server.connection()) as connection:
        connection.request("GET", "/v1/backup")
        backup = connection.getresponse()
        assert backup.status == 200
        erasure = stream.erase("ada")
        stream.wait_blocked(erasure, "backup")
        assert len(backup.read()) > 70_000_000
    until(lambda: stream.append("ada", "bob") or stream.status(erasure)["state"] == "done")
    assert len(segments(server)) == 2 and stream.traces() == []
    server.kill()
    server.start()
    stream.check()
    verify(server)


@pytest.mark.long
@pytest.mark.parametrize("small_disk", [TMPFS], indirect=True)
def test_the_removal_waits_for_disk_space(small_disk: pathlib.Path) -> None:
    server = server_on(small_disk)
    server.arguments += AT_ONCE
    with server:
        stream = ErasedStream(server)
        stream.append("ada", "bob")
        with open(small_disk / "filler", "wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(small_disk).free - (100 << 20))
        erasure = stream.erase("ada")
        stream.wait_blocked(erasure, "Free disk space")
        stream.check()
        (small_disk / "filler").unlink()
        stream.wait_done(erasure)
        assert stream.traces() == []


def test_a_fork_hides_erased_records_after_its_source_is_deleted(fresh: Fresh) -> None:
    server = fresh(*ONE_LOOP).start()
    stream = ErasedStream(server)
    stream.append("ada", "bob")
    stream.erase("ada")
    fork = Durable(server, "fork", JSON)
    fork.create(None, {"Stream-Forked-From": "/v1/stream/people"})
    assert server.request("DELETE", stream.path).status == 204
    server.stop()
    server.start()
    assert fork.read()[0] == [stream.records[0][1]["value"]]
    assert fork.request("DELETE").status == 204
