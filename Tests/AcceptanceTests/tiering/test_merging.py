"""Small objects are merged, and backups, erasures and takeovers that involve the merged objects lose nothing."""

import threading
from pathlib import Path

from support.backups import take as take_backup
from support.bucket_restore import TIERED, Fresh, erase, flags, restore, values, wait_for_snapshot
from support.buckets import Bucket, Call, Forward, Reply
from support.cold_store import store_ids
from support.data_files import data, tool
from support.erased_stream import wait_blocked, wait_done
from support.monitoring import kinds, problems
from support.polling import until
from support.query_api import append
from support.server import PATIENCE, Server
from support.tiered import sender

MERGED_UPLOADS = 25
"""The first merge starts with this many objects."""
RECORDS = [{"k": "forgotten" if n % 10 == 1 else "kept", "n": n} for n in range(MERGED_UPLOADS)]


def fast_flags(bucket: Bucket, *more: str, **overrides: str) -> list[str]:
    return [*flags(bucket, tier_upload_interval="10ms", **overrides), *more]


def started(fresh: Fresh, bucket: Bucket, **overrides: str) -> Server:
    server = fresh(*fast_flags(bucket, **overrides)).start()
    server.create("s", TIERED)
    return server


def upload_singly(server: Server, records: list[dict[str, object]]) -> None:
    def is_cold() -> bool:
        [shard] = sender(server)("GET", "/v1/streams/s/tier")["shards"]
        return bool(shard["local_from"] == shard["tail"])

    for record in records:
        append(server, "s", [record], key="k")
        until(is_cold, interval=0.01)


def wait_for_objects(bucket: Bucket, count: int) -> list[str]:
    names: list[str] = until(lambda: bucket.names("/shards/"), accept=lambda found: len(found) == count, interval=0.1)
    return names


def restart(server: Server, *arguments: str) -> Server:
    server.kill()
    server.arguments = arguments or server.arguments
    return server.start()


def lists_unrecovered_uploads(server: Server) -> bool:
    return "uploads_unrecovered" in dict(kinds(problems(server)))


def is_merged(call: Call) -> bool:
    return "/shards/" in call.name and int(call.name.rsplit("/", 1)[1].split("-")[4]) > 0


def test_existing_objects_are_merged_despite_a_lost_response_and_kills(fresh: Fresh, bucket: Bucket) -> None:
    def lose_response(call: Call, forward: Forward) -> Reply | None:
        response = forward()
        return None if call.method == "PUT" and is_merged(call) else response

    server = started(fresh, bucket)
    upload_singly(server, RECORDS[:-1])
    bucket.proxy.intercept = lose_response
    upload_singly(server, RECORDS[-1:])
    wait_for_objects(bucket, MERGED_UPLOADS + 1)
    server.kill()

    # This process commits a merge, but cannot delete its first source.
    first = bucket.names("/shards/")[0]
    bucket.proxy.intercept = lambda call, forward: None if (call.method, call.name) == ("DELETE", first) else forward()
    server.start()
    wait_for_objects(bucket, 2)
    server.kill()
    bucket.proxy.heal()
    server.start()
    wait_for_objects(bucket, 1)

    bucket.proxy.requests.clear()
    assert values(server, "s") == RECORDS
    assert len([call for call in bucket.proxy.requests if "/shards/" in call.name]) == 1
    until(lambda: not kinds(problems(server)))
    wait_done(server, erase(server, "s", "forgotten"))
    assert b"forgotten" not in b"".join(bucket.decompressed("/shards/").values())
    assert values(restart(server), "s") == [record for record in RECORDS if record["k"] == "kept"]


def test_a_backup_survives_a_merge_of_its_objects_with_later_ones(fresh: Fresh, bucket: Bucket, tmp_path: Path) -> None:
    old = started(fresh, bucket)
    upload_singly(old, RECORDS[:5])
    take_backup(old, tmp_path / "backup.tar")
    upload_singly(old, RECORDS[5:])
    wait_for_objects(bucket, 1)
    wait_for_snapshot(bucket)
    merged_bytes = int(sender(old)("GET", "/v1/streams/s/tier")["shards"][0]["bytes"])
    old.stop()
    [former] = store_ids(bucket)

    new = fresh(*fast_flags(bucket, tier_delete_after="0s"))
    assert tool("restore", tmp_path / "backup.tar", "--data", data(new), *bucket.flags).returncode == 0
    own: list[dict[str, object]] = [{"k": "own", "n": n} for n in range(2)]
    upload_singly(new.start(), own)
    assert values(new, "s") == RECORDS[:5] + own
    until(lambda: int(sender(new)("GET", "/v1/streams/s/tier")["shards"][0]["bytes"]) < merged_bytes / 2)
    until(lambda: lists_unrecovered_uploads(new), interval=0.2)

    # The erasure reaches both parts of the merged object, and keeps the other records of each.
    erasure = erase(new, "s", "forgotten")
    wait_blocked(new, erasure, "--tier-take-over")
    wait_done(restart(new, *new.arguments, "--tier-take-over"), erasure)
    assert b"forgotten" not in b"".join(bucket.decompressed("/shards/").values())
    kept = [record for record in RECORDS if record["k"] == "kept"]
    later = fresh(*flags(bucket), "--rehearse")
    restore(bucket, later, "--snapshot", former)
    assert values(later.start(), "s") == kept

    until(lambda: lists_unrecovered_uploads(new), interval=0.2)
    restart(new, *fast_flags(bucket, "--tier-discard-uploads", former, tier_delete_after="0s"))
    until(lambda: not bucket.names(f"snapshots/{former}"), "the uploads are discarded", interval=0.2)
    assert values(new, "s") == kept[:4] + own and not lists_unrecovered_uploads(new)
    assert new.request("DELETE", "/v1/streams/s").status == 204
    wait_for_objects(bucket, 0)


def test_a_restore_from_the_bucket_finds_records_that_were_merged_after_its_snapshot(
        fresh: Fresh, bucket: Bucket) -> None:
    old = started(fresh, bucket)
    upload_singly(old, RECORDS[:5])
    wait_for_snapshot(bucket)
    bucket.proxy.intercept = lambda call, forward: None if call.name.startswith("snapshots/") else forward()
    upload_singly(old, RECORDS[5:])
    wait_for_objects(bucket, 1)
    old.kill()
    bucket.proxy.heal()
    new = fresh(*flags(bucket), "--rehearse")
    restore(bucket, new)
    assert values(new.start(), "s") == RECORDS


def test_an_erasure_during_a_merge_leaves_no_copy(fresh: Fresh, bucket: Bucket) -> None:
    is_merging, is_erasing = threading.Event(), threading.Event()

    def delay_merge(call: Call, forward: Forward) -> Reply:
        if call.method == "PUT" and is_merged(call) and not is_merging.is_set():
            is_merging.set()
            is_erasing.wait(PATIENCE)
        return forward()

    server = started(fresh, bucket)
    upload_singly(server, RECORDS[:-1])
    bucket.proxy.intercept = delay_merge
    append(server, "s", RECORDS[-1:], key="k")
    assert is_merging.wait(PATIENCE)
    erasure = erase(server, "s", "forgotten")
    is_erasing.set()
    wait_done(server, erasure)
    assert b"forgotten" not in b"".join(bucket.decompressed("/shards/").values())
    wait_for_objects(bucket, 1)
    assert values(restart(server), "s") == [record for record in RECORDS if record["k"] == "kept"]


def test_a_failing_merge_is_listed_and_a_deleted_stream_is_recovered_from_its_merged_object(
        fresh: Fresh, bucket: Bucket) -> None:
    def break_merges(call: Call, forward: Forward) -> Reply | None:
        return None if call.method == "PUT" and is_merged(call) else forward()

    old = started(fresh, bucket)
    bucket.proxy.intercept = break_merges
    upload_singly(old, RECORDS)
    until(lambda: problems(old)["items"], accept=lambda items: any("merged" in one["message"] for one in items))
    bucket.proxy.heal()
    wait_for_objects(bucket, 1)
    until(lambda: not kinds(problems(old)))
    assert old.request("DELETE", "/v1/streams/s").status == 204
    wait_for_snapshot(bucket)
    old.kill()

    [former] = store_ids(bucket)
    new = fresh(*flags(bucket), "--rehearse")
    [stream] = restore(bucket, new, "--snapshot", f"{former}+deleted")["streams"]
    assert values(new.start(), stream["name"]) == RECORDS
