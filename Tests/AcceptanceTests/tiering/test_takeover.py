"""A takeover fences the former store, and destroys neither its later uploads nor its backups."""

import contextlib
from datetime import UTC, datetime, timedelta

import pytest

from support.backups import take as take_backup
from support.bucket_proxy import s3_error
from support.bucket_restore import (
    TIERED,
    cold_keys,
    erase,
    flags,
    lose,
    reject_uploads,
    restore,
    run_restore,
    values,
    wait_for_snapshot,
    wait_until_cold,
)
from support.cold_store import copy_of, start_failure, store_ids
from support.connectors import ConnectorServer
from support.consumers import ack, subscribe, take
from support.data_files import data, tool
from support.erased_stream import wait_blocked, wait_done
from support.monitoring import kinds, problems
from support.polling import poll, until
from support.query_api import append
from support.receiver import Hook

KEPT = {"k": "kept"}
BOTH = [{"k": "forgotten"}, KEPT]


@pytest.fixture
def archive(tmp_path):
    return tmp_path / "backup.tar"


def restored(archive, bucket, server):
    done = tool("restore", archive, "--data", data(server), *bucket.flags)
    assert done.returncode == 0, done
    return server.start()


def restart(server, *arguments, is_fenced=False):
    server.stop()
    server.arguments = arguments
    return server.start_unready() if is_fenced else server.start()


def wait_for_problem(server, kind):
    return until(lambda: [one for one in problems(server)["items"] if one["kind"] == kind], interval=0.2)[0]


def wait_for_objects(bucket, names):
    until(lambda: bucket.names("/shards/"), accept=lambda found: found == names, interval=0.2)


def upload(server, records):
    append(server, "s", records, key="k")
    wait_until_cold(server, "s")


def test_a_replaced_server_changes_nothing_and_names_its_successor(fresh, bucket):
    old = cold_keys(fresh, bucket)
    lose(old, bucket)
    new = fresh(*flags(bucket), "--tier-take-over")
    former = restore(bucket, new)["store"]
    new.start()
    [successor] = until(lambda: store_ids(bucket) - {former})
    new.stop()
    objects = bucket.objects()
    restart(old, *flags(bucket, tier_delete_after="0s"), "--tier-take-over", is_fenced=True)
    assert successor in wait_for_problem(old, "bucket_fenced")["message"]
    assert old.get("/readyz").status == old.append("s", 1).status == 503
    assert old.request("DELETE", "/v1/streams/s").status == 204
    assert "has taken over" in wait_for_problem(old, "tier_failing")["message"]
    old.stop()
    assert bucket.objects() == objects
    assert values(new.start(), "s") == BOTH


def test_a_takeover_from_a_running_store_needs_the_override(fresh, bucket, archive):
    # After a restart, a store with the default interval sends a heartbeat every five seconds.
    old = fresh(*bucket.flags).start()
    until(lambda: bucket.names("/claim"))
    take_backup(restart(old, *bucket.flags), archive)
    until(lambda: b"stopped" not in b"".join(bucket.objects("/heartbeat").values()))
    new = fresh(*flags(bucket), "--tier-take-over")
    assert tool("restore", archive, "--data", data(new)).returncode == 0
    assert "--tier-take-over-force" in start_failure(new)
    assert not bucket.names("fences/")

    forced = [*flags(bucket), "--tier-take-over-force"]
    restart(new, *forced)
    wait_for_problem(old, "bucket_fenced")
    restart(old, *forced)
    wait_for_problem(new, "bucket_fenced")
    # An override that was left in the settings does not take the bucket back.
    wait_for_problem(restart(new, *forced, is_fenced=True), "bucket_fenced")
    assert not kinds(problems(old))


def test_a_fenced_server_only_serves_reads_even_after_a_restart_without_the_bucket(fresh, bucket, archive):
    def check_is_stopped():
        rejection = old.append("hook", "lost")
        assert (rejection.status, rejection.json["code"], rejection.json["applied"]) == (503, "not_ready", "no")
        assert old.request("PUT", "/v1/stream/initial", b"lost", {"Content-Type": "text/plain"}).status == 503
        assert "taken over" in old.get("/v1/cluster").json["unready"] and values(old, "hook") == ["waiting"]
        until(lambda: old.connector("numbers")["state"] == "paused" and not old.programs("odd"))
        until(lambda: old.get(hook.path).json["status"]["in_flight"] == 0)
        attempts = len(hook.receiver.posts)
        subscribe(old, name := f"drain{old.process.pid}", "hook")
        ack(old, name, take(old, name, 1))
        old.request("POST", f"{hook.path}:retry")
        assert not poll(lambda: len(hook.receiver.posts) > attempts, seconds=1)

    statuses = [503]
    with (
        ConnectorServer(arguments=[*flags(bucket), "--webhook-allow", "127.0.0.0/8"]) as old,
        contextlib.closing(Hook(old, "hook", lambda post: statuses[-1], retry=["200ms"] * 20 + ["1h"])) as hook,
    ):
        take_backup(old, archive)
        new = restored(archive, bucket, fresh(*flags(bucket), "--rehearse"))
        old.odd("numbers", "count", schedule="continuous", count=5)
        hook.append("waiting")
        hook.receiver.wait_posts(1)
        restart(new, *flags(bucket), "--tier-take-over-force").stop()
        wait_for_problem(old, "bucket_fenced")
        check_is_stopped()
        bucket.proxy.down()
        restart(old, *old.arguments, is_fenced=True)
        check_is_stopped()

        bucket.proxy.heal()
        statuses.append(204)
        restart(old, *old.arguments, "--tier-take-over-force")
        old.request("POST", f"{hook.path}:retry")
        hook.receiver.wait_accepted(1)
        assert old.append("hook", "kept").status == 200 and old.connector("numbers")["state"] != "paused"


def test_a_takeover_continues_after_an_outage_and_a_restart(fresh, bucket):
    old = cold_keys(fresh, bucket)
    old.stop()
    reject_uploads(bucket, "fences/")
    new = copy_of(old, fresh(*flags(bucket), "--tier-take-over")).start()
    wait_for_problem(restart(new, *flags(bucket)), "takeover_failed")
    erasure = erase(new, "s", "forgotten")
    wait_blocked(new, erasure, "--tier-take-over")
    bucket.proxy.heal()
    wait_done(new, erasure)
    assert b"forgotten" not in b"".join(bucket.decompressed("/shards/").values())
    assert "takeover_failed" not in dict(kinds(problems(new)))


@pytest.mark.parametrize("erases_first", [False, True])
def test_an_erasure_after_a_move_leaves_an_earlier_backup_readable(fresh, bucket, archive, erases_first):
    old = cold_keys(fresh, bucket)
    take_backup(old, archive)
    old.stop()
    taking_over = [*flags(bucket), "--tier-take-over"]
    moved = copy_of(old, fresh(*(flags(bucket) if erases_first else taking_over))).start()
    erasure = erase(moved, "s", "forgotten")
    if erases_first:
        wait_blocked(moved, erasure, "--tier-take-over")
        restart(moved, *taking_over)
    wait_done(moved, erasure)
    assert b"forgotten" not in b"".join(bucket.decompressed("/shards/").values())
    moved.stop()

    new = restored(archive, bucket, fresh(*flags(bucket, tier_delete_after="0s"), "--tier-take-over"))
    assert values(new, "s") == [KEPT]
    wait_for_problem(moved.start_unready(), "bucket_fenced")
    assert not kinds(problems(new))
    assert new.request("DELETE", "/v1/streams/s").status == 204
    wait_for_objects(bucket, [])


def test_later_uploads_are_listed_and_survive_until_they_are_discarded(fresh, bucket, archive):
    old = cold_keys(fresh, bucket)
    take_backup(old, archive)
    upload(old, BOTH)
    old.stop()
    [former] = store_ids(bucket)
    new = restored(archive, bucket, fresh(*flags(bucket, tier_delete_after="0s"), "--tier-take-over"))
    assert f"--snapshot {former}" in wait_for_problem(new, "uploads_unrecovered")["next_step"]
    wait_done(new, erase(new, "s", "forgotten"))
    assert b"forgotten" not in b"".join(bucket.decompressed("/shards/").values())
    later = fresh(*flags(bucket), "--rehearse")
    restore(bucket, later, "--snapshot", former)
    assert values(later.start(), "s") == [KEPT, KEPT]

    kept = bucket.names("/shards/")
    upload(new, [KEPT, KEPT])
    assert new.request("POST", "/v1/streams/s/shards/0:trim", {"before": "4"}).status == 200
    wait_for_objects(bucket, kept)
    wait_for_problem(restart(new, *new.arguments), "uploads_unrecovered")
    assert new.request("DELETE", "/v1/streams/s").status == 204
    wait_for_snapshot(bucket)
    wait_for_problem(restart(new, *new.arguments), "uploads_unrecovered")
    assert bucket.names("/shards/") == kept
    restart(new, *new.arguments, "--tier-discard-uploads", former)
    wait_for_objects(bucket, [])
    until(lambda: not kinds(problems(new)), interval=0.2)


def test_later_uploads_can_be_recovered_after_a_successor_has_deleted_their_snapshots(fresh, bucket, archive):
    old = cold_keys(fresh, bucket)
    take_backup(old, archive)
    upload(old, BOTH)
    lose(old, bucket)
    successor = fresh(*flags(bucket), "--tier-take-over")
    former = restore(bucket, successor)["store"]
    successor.start()
    until(lambda: not bucket.names(f"snapshots/{former}"), interval=0.2)
    successor.stop()
    earlier = set(bucket.names("snapshots/"))
    new = restored(archive, bucket, fresh(*flags(bucket), "--tier-take-over"))
    assert f"--snapshot {former}" in wait_for_problem(new, "uploads_unrecovered")["next_step"]
    # The successor has uploaded no records, but only its snapshot describes those of the former store.
    until(lambda: len(earlier.intersection(bucket.names("snapshots/"))) <= 1, interval=0.2)
    wait_for_snapshot(bucket)
    later = fresh(*flags(bucket), "--rehearse")
    restore(bucket, later, "--snapshot", f"{former}+deleted")
    assert values(later.start(), "s") == BOTH * 2


@pytest.mark.parametrize("removal", [("DELETE", "", None), ("POST", "/shards/0:trim", {"before": "4"})])
def test_records_that_the_former_store_removed_can_be_recovered(fresh, bucket, removal):
    old = cold_keys(fresh, bucket)
    upload(old, BOTH)
    method, path, body = removal
    assert old.request(method, f"/v1/streams/s{path}", body).status < 300
    lose(old, bucket)
    [former] = store_ids(bucket)
    copy = fresh(*flags(bucket), "--rehearse")
    [stream] = restore(bucket, copy, "--snapshot", f"{former}+deleted")["streams"]
    assert values(copy.start(), stream["name"]) == BOTH * 2


def test_a_recovered_stream_continues_the_erasures_that_were_pending_at_its_deletion(fresh, bucket):
    old = cold_keys(fresh, bucket)
    reject_uploads(bucket, "/shards/")
    erase(old, "s", "forgotten")
    assert old.request("DELETE", "/v1/streams/s").status == 204
    lose(old, bucket)
    bucket.proxy.heal()
    assert b"forgotten" in b"".join(bucket.decompressed("/shards/").values())
    [former] = store_ids(bucket)
    new = fresh(*flags(bucket), "--tier-take-over")
    [stream] = restore(bucket, new, "--snapshot", f"{former}+deleted")["streams"]
    assert values(new.start(), stream["name"]) == [KEPT]
    until(lambda: b"forgotten" not in b"".join(bucket.decompressed("/shards/").values()), interval=0.2)
    assert values(restart(new, *flags(bucket)), stream["name"]) == [KEPT]


@pytest.mark.parametrize("removal", [("DELETE", "", None), ("POST", "/shards/0:trim", {"before": "2"})])
def test_a_stream_that_was_tiered_after_the_backup_leaves_no_objects(fresh, bucket, archive, removal):
    old = fresh(*flags(bucket)).start()
    old.create("s")
    append(old, "s", BOTH)
    take_backup(old, archive)
    assert old.request("PATCH", "/v1/streams/s", TIERED).status == 200
    wait_until_cold(old, "s")
    old.stop()
    [former] = store_ids(bucket)
    new = restored(archive, bucket, fresh(*flags(bucket, tier_delete_after="0s"), "--tier-take-over"))
    until(lambda: not bucket.names(f"snapshots/{former}"), "the uploads are found to be duplicates", interval=0.2)
    assert bucket.names("/shards/") and not kinds(problems(new))
    method, path, body = removal
    assert new.request(method, f"/v1/streams/s{path}", body).status < 300
    wait_for_objects(bucket, [])


def test_a_retention_that_was_extended_after_the_backup_is_kept(fresh, bucket, archive):
    def change(server, **settings):
        assert server.request("PATCH", "/v1/streams/s", settings).status == 200

    old = cold_keys(fresh, bucket)
    change(old, retention={"age": "1h", "bytes": "2000000000"}, idle_ttl="1h")
    take_backup(old, archive)
    change(old, retention={"age": "30d", "bytes": "1000000000"}, idle_ttl=None)
    lose(old, bucket)
    new = restored(archive, bucket, fresh(*flags(bucket), "--tier-take-over"))
    stream = new.get("/v1/streams/s").json
    assert stream["retention"] == {"age": "30d", "bytes": "2000000000"} and not stream.get("idle_ttl")
    change(new, retention={"age": "2h"})
    assert restart(new, *flags(bucket)).get("/v1/streams/s").json["retention"]["age"] == "2h"


def test_nothing_expires_while_the_former_retention_is_unreadable(fresh, bucket, archive):
    old = cold_keys(fresh, bucket)
    end = datetime.now(UTC) + timedelta(seconds=3)
    assert old.request("PATCH", "/v1/streams/s", {"expires_at": end.isoformat()}).status == 200
    take_backup(old, archive)
    assert old.request("PATCH", "/v1/streams/s", {"expires_at": None}).status == 200
    lose(old, bucket)
    [former] = store_ids(bucket)
    bucket.proxy.intercept = lambda call, forward: (
        s3_error(403, "AccessDenied") if f"snapshots/{former}/" in call.name else forward())
    new = restored(archive, bucket, fresh(*flags(bucket), "--tier-take-over"))
    until(lambda: datetime.now(UTC) > end)
    # The new store has uploaded enough snapshots to delete the former ones.
    until(lambda: len(bucket.names("snapshots/")) - len(bucket.names(f"snapshots/{former}")) >= 12, interval=0.2)
    assert former in wait_for_problem(restart(new, *flags(bucket)), "retention_suspended")["next_step"]
    assert values(new, "s") == BOTH
    # A repeated restore must not trust the snapshots of the first one.
    new.stop()
    new = restored(archive, bucket, fresh(*flags(bucket), "--tier-take-over"))
    wait_for_problem(new, "retention_suspended")
    assert values(new, "s") == BOTH
    assert "millrace problems" in tool("status", "--url", f"http://127.0.0.1:{new.port}").stdout
    bucket.proxy.heal()
    until(lambda: not kinds(problems(new)), interval=0.2)
    assert not new.get("/v1/streams/s").json.get("expires_at") and values(new, "s") == BOTH


def test_a_lost_marker_is_repaired_and_does_not_prevent_a_restore(fresh, bucket):
    server = cold_keys(fresh, bucket)
    [(marker, text)] = bucket.objects("/marker").items()
    bucket.delete(marker)
    until(lambda: bucket.objects("/marker") == {marker: text}, interval=0.2)
    lose(server, bucket)
    bucket.delete(marker)
    copy = fresh(*flags(bucket), "--rehearse")
    restore(bucket, copy)
    assert values(copy.start(), "s") == values(server.start(), "s") == BOTH
    until(lambda: bucket.objects("/marker") == {marker: text}, interval=0.2)


def test_a_restore_fails_if_an_object_is_incomplete(fresh, bucket):
    server = cold_keys(fresh, bucket)
    wait_for_snapshot(bucket)
    [(name, body)] = bucket.objects("/shards/").items()
    bucket.put(name, body[:-1])
    done = run_restore(bucket, "--data", data(fresh()))
    assert done.returncode == 1 and "MISSING from the bucket: records 0 to 1" in done.stdout, done
    done = tool("verify", data(server), "--tier-url", bucket.url, *bucket.access_flags[:-2])
    assert done.returncode == 1 and "lifecycle rules" in done.stdout and "smartctl" not in done.stdout, done
