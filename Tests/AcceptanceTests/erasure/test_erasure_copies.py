"""An erasure covers the objects of rehearsals, of replaced stores and of deleted streams."""

import pathlib

import pytest

from support.backups import take as take_backup
from support.bucket_restore import (
    TIERED,
    Fresh,
    cold_keys,
    erase,
    flags,
    restore,
    values,
    wait_for_snapshot,
    wait_until_cold,
)
from support.buckets import Bucket, s3_error
from support.cold_store import problems, store_ids
from support.data_files import data, tool
from support.erased_stream import wait_blocked, wait_done
from support.polling import until
from support.query_api import append, create


def stored(bucket: Bucket) -> bytes:
    return b"".join(bucket.decompressed("/shards/").values())


def test_an_erasure_waits_for_the_objects_of_a_rehearsal(fresh: Fresh, bucket: Bucket) -> None:
    production = cold_keys(fresh, bucket)
    wait_for_snapshot(bucket)
    rehearsal = fresh(*flags(bucket))
    original = restore(bucket, rehearsal)["store"]
    wait_blocked(rehearsal.start(), erase(rehearsal, "s", "kept"), f"under {original}/shards/")
    [copy] = until(lambda: store_ids(bucket) - {original})
    rehearsal.kill()
    objects = bucket.objects(f"{copy}/shards/")
    wait_done(production, erase(production, "s", "absent"))
    erasure = erase(production, "s", "forgotten")
    wait_blocked(production, erasure, f"delete {copy}/")
    assert bucket.objects(f"{copy}/shards/") == objects
    for name in objects:
        bucket.delete(name)
    wait_done(production, erasure)
    assert b"forgotten" not in stored(bucket) and values(production, "s") == [{"k": "kept"}]


def test_a_cascade_passes_a_query_that_lost_its_state_in_a_restore(fresh: Fresh, bucket: Bucket) -> None:
    server = cold_keys(fresh, bucket)
    create(server, "queries", "copy", "SELECT k FROM s", into="out")
    wait_for_snapshot(bucket)
    server.stop()
    server = fresh(*flags(bucket), "--tier-take-over-force")
    restore(bucket, server)
    response = server.start().request("POST", "/v1/streams/s:erase", {"key": "forgotten", "cascade": True})
    assert response.status == 200, response
    wait_done(server, f"/v1/streams/s/erasures/{response.json['erasure']['id']}")
    assert server.request("POST", "/v1/queries/copy:reset?force=true").status == 200
    assert until(lambda: values(server, "out")) == [{"k": "kept"}]


def test_an_erasure_ignores_an_unrelated_store_under_the_same_prefix(fresh: Fresh, bucket: Bucket) -> None:
    unrelated, server = cold_keys(fresh, bucket), cold_keys(fresh, bucket)
    wait_done(server, erase(server, "s", "forgotten"))
    assert len(values(unrelated, "s")) == 2


@pytest.mark.parametrize("is_backup_empty", [False, True])
def test_an_erasure_reaches_a_stream_that_was_tiered_after_the_backup(
        fresh: Fresh, bucket: Bucket, tmp_path: pathlib.Path, is_backup_empty: bool) -> None:
    server = fresh(*flags(bucket)).start()
    server.create("s")
    if not is_backup_empty:
        append(server, "s", [{"k": "forgotten"}], key="k")
    take_backup(server, tmp_path / "backup.tar")
    append(server, "s", [{"k": "forgotten"}, {"k": "kept"}], key="k")
    assert server.request("PATCH", "/v1/streams/s", TIERED).status == 200
    wait_until_cold(server, "s")
    server.kill()
    objects = bucket.objects("/shards/")
    server = fresh(*flags(bucket))
    assert tool("restore", tmp_path / "backup.tar", "--data", data(server)).returncode == 0
    erasure = erase(server.start(), "s", "forgotten")
    wait_blocked(server, erasure, "--tier-take-over")
    server.kill()
    assert bucket.objects("/shards/") == objects
    server.arguments = [*flags(bucket), "--tier-take-over"]
    wait_done(server.start(), erasure)
    assert b"forgotten" not in stored(bucket) and b"kept" in stored(bucket)


def test_an_erasure_outlives_its_stream_and_a_crash(fresh: Fresh, bucket: Bucket, tmp_path: pathlib.Path) -> None:
    server = cold_keys(fresh, bucket)
    take_backup(server, tmp_path / "backup.tar")
    bucket.proxy.intercept = lambda call, forward: s3_error(403, "AccessDenied")
    erasure = erase(server, "s", "forgotten")
    assert server.request("DELETE", "/v1/streams/s").status == 204
    server.kill()
    server.start().create("s", TIERED)
    append(server, "s", [{"k": "new"}], key="k")
    until(lambda: "its erased records" in problems(server))
    status = server.get(erasure).json
    assert status["state"] == "removing" and "from the bucket" in status["waiting_for"][0]
    bucket.proxy.heal()
    until(lambda: server.get(erasure).json["state"] == "incomplete")
    assert b"forgotten" not in stored(bucket)
    until(lambda: "its erased records" not in problems(server))
    assert b"forgotten" not in stored(bucket) and values(server, "s") == [{"k": "new"}]
    server.kill()
    restored = fresh(*flags(bucket))
    done = tool(
        "restore", tmp_path / "backup.tar", "--data", data(restored), "--tier-url", bucket.url, *bucket.access_flags)
    assert done.returncode == 0, done
    assert values(restored.start(), "s") == [{"k": "kept"}]
