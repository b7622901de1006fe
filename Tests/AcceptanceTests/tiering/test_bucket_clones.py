"""A clone of a volume does not change its original's objects, and a crash is not mistaken for a clone."""

import contextlib
import json
import sqlite3
from typing import Any

import pytest

from support.bucket_restore import TIERED, Fresh, erase, wait_until_cold
from support.buckets import Bucket, Call, Forward, Reply, s3_error
from support.cold_store import VALUES, copy_of, identity, make_cold, values
from support.erased_stream import wait_blocked, wait_done
from support.monitoring import kinds, problems
from support.polling import until
from support.query_api import append
from support.server import Server


def clone_of(source: Server, target: Server, stored: Any) -> Server:
    """Copies a stopped server, and gives the copy the identity `stored` with its own catalog's creation time."""
    document = {**stored, "catalog_file": identity(copy_of(source, target).start())["catalog_file"]}
    with contextlib.closing(sqlite3.connect(target.directory / "data/catalog.db")) as catalog, catalog:
        catalog.execute(
            "UPDATE entries SET value = ? WHERE bucket = 'tiers' AND key = 'store'", [json.dumps(document).encode()])
    return target


def claim_number(bucket: Bucket, store: str) -> int:
    return int(bucket.get(f"{store}/claim").split(b"-")[0])


def test_an_outdated_clone_gets_a_new_id_at_its_start(fresh: Fresh, bucket: Bucket) -> None:
    original = fresh(*bucket.serve_flags()).start()
    make_cold(original)
    first = identity(original)
    clone = clone_of(original, fresh(*bucket.serve_flags()), first)
    original.start()
    until(lambda: claim_number(bucket, first["id"]) > int(first["claim"].split("-")[0]), interval=0.05)
    # A start that gets no response from the bucket within two seconds keeps the ID.
    assert until(lambda: identity(clone.start())["predecessors"], interval=0.05) == [first["id"]]
    assert values(original) == VALUES and "another copy" not in original.log_text()


def test_a_fresh_clone_changes_nothing_and_yields_to_its_original(fresh: Fresh, bucket: Bucket) -> None:
    original = fresh(*bucket.serve_flags()).start()
    make_cold(original)
    original.create("s", TIERED)
    append(original, "s", [{"k": "a"}], key="k")
    wait_until_cold(original, "s")
    first, objects = identity(original), bucket.objects("/shards/")
    # An interval of an hour keeps the clone watching for as long as the test takes.
    first["claim"] = first["claim"].rpartition("-")[0] + "-3600000"
    bucket.delete(f"{first['id']}/claim")
    clone = clone_of(original, fresh(*bucket.serve_flags()), first).start()
    assert clone.request("DELETE", "/v1/streams/events").status == 204
    erasure = erase(clone, "s", "a")
    original.start()
    wait_blocked(clone, erasure, "another copy")
    until(lambda: ("tier_failing", "events") in kinds(problems(clone)), interval=0.05)
    assert "bucket_unavailable" in dict(kinds(problems(clone)))
    assert bucket.objects("/shards/") == objects
    wait_done(original, erase(original, "s", "a"))
    assert values(original) == VALUES and "another copy" not in original.log_text()


@pytest.mark.parametrize("fault", ["rejected", "unacknowledged", "reordered"])
def test_a_crash_during_a_renewal_keeps_the_id(fresh: Fresh, bucket: Bucket, fault: str) -> None:
    server = fresh(*bucket.serve_flags()).start()
    [(name, early)] = until(lambda: bucket.objects("/claim"), interval=0.05).items()
    make_cold(server)
    failed: list[Call] = []

    def fail_renewal(call: Call, forward: Forward) -> Reply:
        if (call.method, call.name) != ("PUT", name):
            return forward()
        if fault == "unacknowledged":
            forward()
        failed.append(call)
        return s3_error(403, "AccessDenied")

    bucket.proxy.intercept = fail_renewal
    until(lambda: failed, interval=0.05)
    server.kill()
    if fault == "reordered":
        bucket.put(name, early)
    bucket.proxy.heal()
    assert server.start().request("DELETE", "/v1/streams/events").status == 204
    until(lambda: not bucket.names("/shards/"), "the objects are deleted", interval=0.05)
    assert identity(server)["predecessors"] == [] and "another copy" not in server.log_text()
