"""Catalog snapshots, `restore --from`, and the tier in backups, `verify` and `inspect`."""

import base64
import json
import pathlib
import random

import pytest

from support.backups import take as take_backup
from support.bucket_restore import (
    TIERED,
    Fresh,
    cold_keys,
    erase,
    flags,
    lose,
    reject_uploads,
    restore,
    run_restore,
    shards,
    span,
    values,
    wait_for_snapshot,
    wait_until_cold,
)
from support.buckets import Bucket
from support.connectors import ConnectorServer
from support.consumers import ack, pull, status, subscribe, take
from support.data_files import data, tool
from support.lifecycle import close
from support.monitoring import kinds, problems
from support.polling import until
from support.query_api import append, create, rows, wait_for, wait_for_records
from support.server import Server, drawn_seed


def upload(server: Server, stream: str, *batches: object) -> None:
    """Stores each value in an object of its own."""
    for value in batches:
        append(server, stream, [value])
        wait_until_cold(server, stream)


def test_repeated_restores_keep_and_report_what_a_model_predicts(fresh: Fresh, bucket: Bucket) -> None:
    chance = random.Random(seed := drawn_seed())
    print("seed", seed)
    server = fresh(*flags(bucket)).start()
    server.create("s", {"shards": 3, **TIERED})
    logs: list[list[int]] = [[], [], []]
    earliest = [0, 0, 0]

    def write() -> None:
        for shard, log in enumerate(logs):
            if batch := [chance.getrandbits(30) for _ in range(chance.choice([0, 1, 40]))]:
                append(server, "s", batch, shard)
                log += batch

    for _ in range(3):
        write()
        wait_until_cold(server, "s")
        uploaded = [len(log) for log in logs]
        reject_uploads(bucket, "/shards/")
        write()
        shard = chance.randrange(3)
        earliest[shard] = chance.randint(earliest[shard], len(logs[shard]))
        trim = server.request("POST", f"/v1/streams/s/shards/{shard}:trim", {"before": str(earliest[shard])})
        assert trim.status == 200, trim
        lose(server, bucket)
        server = fresh(*flags(bucket), "--tier-take-over")
        report = shards(restore(bucket, server), "s")
        reject_uploads(bucket, "no object")
        server.start()
        for shard, log in enumerate(logs):
            assert report[shard]["restored"] == span(earliest[shard], uploaded[shard])
            assert report[shard]["lost"] == span(max(earliest[shard], uploaded[shard]), len(log))
            if earliest[shard] < uploaded[shard]:
                del log[uploaded[shard]:]
            else:
                earliest[shard] = len(log)
            found = [(int(record["offset"]), record["value"]) for record in server.read_all("s", shard)]
            assert found == list(enumerate(log))[earliest[shard]:]


def test_readers_neither_skip_new_records_nor_miss_the_loss(fresh: Fresh, bucket: Bucket) -> None:
    server = fresh(*flags(bucket, erase_interval="1h")).start()
    for name, fields in ("s", TIERED), ("local", {}), ("closed", TIERED):
        server.create(name, fields)
        append(server, name, [{"k": "a"}, {"k": "b"}, {"k": "c"}], key="k")
    close(server, "closed")
    wait_until_cold(server, "s")
    wait_until_cold(server, "closed")
    kept = server.read("s").json["cursor"]
    reject_uploads(bucket, "/shards/")
    append(server, "s", ["lost"])
    last = server.read("s").json
    unread = server.read("local", limit=1).json["cursor"]
    for name, stream, count, acked in ("ahead", "s", 4, 4), ("behind", "s", 4, 2), ("local", "local", 3, 1):
        subscribe(server, name, stream, ordering="none")
        ack(server, name, take(server, name, count)[:acked])
    erasure = erase(server, "s", "a")
    lose(server, bucket)

    server = fresh(*flags(bucket), "--tier-take-over")
    text = run_restore(bucket, "--dry-run", "--data", data(server)).stdout
    assert not data(server).exists()
    assert f"LOST records 3 to 3 (until {last['records'][-1]['timestamp']})" in text
    assert "stream local (not tiered)\n  shard 0: restored no records; LOST records 0 to 2" in text
    assert "subscription behind: continues. Its offsets are 2. It had not finished 1 of" in text
    bucket.proxy.requests.clear()
    restore(bucket, server)
    assert [call for call in bucket.proxy.requests if call.method != "GET" or "/shards/" in call.name] == []
    assert tool("verify", data(server), *bucket.flags).returncode == 0
    reject_uploads(bucket, "no object")
    server.start()
    new = {"k": "a", "new": True}
    append(server, "s", [new], key="k")
    assert values(server, "s") == [{"k": "b"}, {"k": "c"}, new]
    assert [record["value"] for record in server.read("s", cursor=kept).json["records"]] == [new]
    assert server.read("s", cursor=last["cursor"]).status == 416
    assert server.read("local", cursor=unread).status == 410
    assert [one["record"]["value"] for one in take(server, "ahead", 1)] == [new]
    assert [one["record"]["value"] for one in take(server, "behind", 2)] == [{"k": "c"}, new]
    assert pull(server, "local", wait="0s")["messages"] == []
    assert status(server, "local")["counts"]["missed"] == "2"
    assert server.append("closed", 1).json["code"] == "stream_closed"
    wait_for(server, erasure, lambda document: document["state"] == "done")
    assert values(server, "s") == [{"k": "b"}, {"k": "c"}, new]


def test_views_are_rebuilt_and_queries_and_connectors_wait_for_a_reset(bucket: Bucket) -> None:
    with ConnectorServer(arguments=flags(bucket)) as server:
        for name, fields in ("s", TIERED), ("out", TIERED), ("local", {}):
            server.create(name, fields)
        for name in "s", "local":
            append(server, name, [{"k": "a"}, {"k": "a"}, {"k": "b"}], key="k")
            create(server, "views", f"of_{name}", f"SELECT k, count(*) AS n FROM {name} GROUP BY k")
        create(server, "queries", "copy", "SELECT k FROM s", into="out", start="earliest")
        subscribe(server, "changes", "of_s")
        expected = rows(server, "of_s")
        assert server.request("PATCH", "/v1/streams/of_s", TIERED).status == 200
        create(server, "views", "chained", "SELECT n, count(*) AS keys FROM of_s GROUP BY n")
        chained = rows(server, "chained")
        wait_until_cold(server, "of_s")
        cursor = server.read("of_s").json["cursor"]
        wait_for_records(server, "out", 3)
        server.odd("numbers", "count", count=5)
        server.wait_for("numbers", "completed")
        wait_until_cold(server, "s")
        wait_until_cold(server, "out")
        lose(server, bucket)
    server = ConnectorServer(arguments=flags(bucket))
    assert {one["name"]: one["outcome"] for one in restore(bucket, server)["resources"]} == {
        "of_s": "rebuilt", "of_local": "rebuilt", "chained": "rebuilt", "changes": "paused",
        "copy": "needs_reset", "numbers": "needs_reset"}
    with server:
        assert (rows(server, "of_s"), rows(server, "chained")) == (expected, chained)
        wait_until_cold(server, "of_s")
        assert {change["key"]: change["value"] for change in server.read_all("of_s")} == expected
        assert server.read("of_s", cursor=cursor).status == 416
        server.request("POST", "/v1/queries/copy:resume")
        until(lambda: {("query_failed", "copy"), ("query_failed", "of_local")} <= kinds(problems(server)))
        assert len(values(server, "out")) == 3
        assert server.request("POST", "/v1/queries/copy:reset").json["code"] == "force_required"
        assert server.request("POST", "/v1/queries/copy:reset?force=true").status == 200
        assert len(wait_for_records(server, "out", 6)) == 6
        assert ":reset" in server.request("POST", "/v1/connectors/numbers:resume").json["detail"]
        assert values(server, "numbers") == []
        server.act("numbers", "reset?force=true")
        server.act("numbers", "resume")
        assert len(wait_for_records(server, "numbers", 5)) == 5


def test_objects_that_are_newer_than_the_snapshot_are_restored_or_listed(fresh: Fresh, bucket: Bucket) -> None:
    server = fresh(*flags(bucket)).start()
    server.create("s", TIERED)
    upload(server, "s", 0)
    wait_for_snapshot(bucket)
    reject_uploads(bucket, "snapshots/")
    until(lambda: "tier_snapshot_failing" in dict(kinds(problems(server))))
    upload(server, "s", 1)
    assert server.append("s", 2, {"Stream-Closed": "true"}).status == 200
    wait_until_cold(server, "s")
    middle = bucket.names("/shards/")[1]
    server.create("newer", TIERED)
    upload(server, "newer", 0)
    server.kill()
    server = fresh(*flags(bucket))
    assert [one["records"] for one in restore(bucket, server)["unknown_shards"]] == [span(0, 1)]
    assert values(server.start(), "s") == [0, 1, 2]
    assert server.append("s", 3).json["code"] == "stream_closed"

    bucket.delete(middle)
    done = run_restore(bucket, "--dry-run", "--json")
    [shard] = shards(json.loads(done.stdout), "s")
    assert (done.returncode, shard["restored"], shard["missing"]) == (1, span(0, 3), [span(1, 2)])


def test_a_rehearsal_changes_no_objects_and_is_not_mistaken_for_production(fresh: Fresh, bucket: Bucket) -> None:
    production = fresh(*flags(bucket)).start()
    production.create("s", TIERED)
    upload(production, "s", "old")
    wait_for_snapshot(bucket)
    production.stop()
    rehearsal = fresh(*flags(bucket, tier_delete_after="1s"))
    store = restore(bucket, rehearsal)["store"]
    objects = bucket.objects(store)
    upload(rehearsal.start(), "s", "rehearsed")
    wait_for_snapshot(bucket)
    done = run_restore(bucket, "--dry-run")
    assert done.returncode == 1 and f"a copy of {store} that never took over" in done.stderr, done
    assert shards(restore(bucket, fresh(), "--snapshot", store), "s")[0]["restored"] == span(0, 1)
    first = next(name for name in bucket.names("snapshots/") if store not in name)
    assert rehearsal.request("DELETE", "/v1/streams/s").status == 204
    until(lambda: set(bucket.names("/shards/")) <= set(objects) and not bucket.names(first))
    rehearsal.stop()
    assert bucket.objects(store) == objects
    lose(production.start(), bucket)
    assert restore(bucket, fresh())["store"] == store


def test_tiering_an_erasure_and_a_shutdown_each_cause_a_snapshot(fresh: Fresh, bucket: Bucket) -> None:
    server = fresh(*flags(bucket, tier_snapshot_interval="1h")).start()
    until(lambda: bucket.names("snapshots/"))
    server.create("private-name", TIERED)
    until(lambda: "private-name" in run_restore(bucket, "--dry-run").stdout)
    server.create("second")
    erase(server, "private-name", "a")
    until(lambda: "stream second" in run_restore(bucket, "--dry-run").stdout)
    server.create("third")
    assert server.stop() == 0
    assert "stream third" in run_restore(bucket, "--dry-run").stdout or "before the shutdown" in server.log_text()
    assert b"private-name" not in b"".join(bucket.objects("snapshots/").values())


def test_bad_input_restores_nothing_and_names_the_next_step(fresh: Fresh, bucket: Bucket) -> None:
    target = data(fresh())

    def error(*more: str) -> str:
        done = run_restore(bucket, "--data", target, *more)
        assert done.returncode != 0 and not target.exists(), done
        return done.stderr

    assert "no catalog snapshot" in error()
    assert "either a backup archive or --from" in error("backup.tar")
    server = fresh(*flags(bucket)).start()
    wait_for_snapshot(bucket)
    server.stop()
    assert "is not empty" in run_restore(bucket, "--data", data(server)).stderr
    assert "an original store" in error("--snapshot", "other")
    *_, previous, latest = bucket.names("snapshots/")
    for corrupt in b"", bucket.get(latest)[:-1], bucket.get(previous):
        bucket.put(latest, corrupt)
        assert f"--snapshot {previous}" in error()
    assert restore(bucket, fresh(), "--snapshot", previous)["snapshot"] == previous
    pathlib.Path(bucket.key_file).write_bytes(base64.b64encode(bytes(32)))
    assert "is encrypted with the key" in error()
    pathlib.Path(bucket.key_file).write_text("short")
    assert "32 bytes in base64" in error()
    assert "openssl rand" in tool(*server.command()[1:]).stderr
    pathlib.Path(bucket.key_file).unlink()
    assert "No such file" in error()


def test_backups_during_eviction_are_complete(fresh: Fresh, bucket: Bucket, tmp_path: pathlib.Path) -> None:
    server = fresh(*flags(bucket)).start()
    server.create("s", TIERED)
    upload(server, "s", 0)
    count = 1
    for _ in range(5):
        append(server, "s", [count])
        count += 1
        take_backup(server, tmp_path / "backup.tar")
    reject_uploads(bucket, "/shards/")
    append(server, "s", [count, count + 1])
    take_backup(server, tmp_path / "later.tar")
    server.kill()
    for archive, end in ("backup.tar", count), ("later.tar", count + 2):
        server = fresh(*flags(bucket))
        assert "are in the bucket" in tool("restore", tmp_path / archive, "--data", data(server), *bucket.flags).stdout
        earlier = set(bucket.names("/marker"))
        assert values(server.start(), "s") == list(range(end))
        lose(server, bucket)

    # A restore from the bucket loses records that the restored backup had. New cursors must still be valid.
    [marker] = set(bucket.names("/marker")) - earlier
    server = fresh(*flags(bucket))
    restore(bucket, server, "--snapshot", marker.split("/")[0])
    append(server.start(), "s", ["new"])
    assert server.read("s", cursor=server.read("s", from_="tail").json["cursor"]).status == 200


def test_verify_and_inspect_cover_the_bucket(fresh: Fresh, bucket: Bucket) -> None:
    server = fresh(*flags(bucket)).start()
    server.create("s", TIERED)
    upload(server, "s", 0, 1, 2)
    assert "verified 3 objects" in tool("verify", data(server), *bucket.flags).stdout
    server.stop()
    assert "The bucket was NOT checked. It holds 3 records" in tool("verify", data(server)).stdout
    assert "IN THE BUCKET" in tool("inspect", data(server)).stdout
    tier = shards(json.loads(tool("inspect", "--json", data(server)).stdout), "s")[0]["tier"]
    assert (tier["uploaded_to"], int(tier["stored_bytes"])) == ("3", sum(bucket.sizes("/shards/").values()))
    _, second, third = bucket.names("/shards/")
    bucket.delete(second)
    bucket.put(third, b"?" + bucket.get(third)[1:])
    done = tool("verify", "--json", data(server), *bucket.flags)
    found = [(one["file"], lost["from"]) for one in json.loads(done.stdout)["findings"] for lost in one["lost"]]
    assert (done.returncode, found) == (1, [("the bucket", "1"), (third, "2")])
    bucket.proxy.down()
    assert tool("verify", data(server), *bucket.flags).returncode == 2


@pytest.mark.parametrize("reads_bucket", [True, False])
def test_a_backup_keeps_other_trimmed_records_after_an_erasure(
        fresh: Fresh, bucket: Bucket, tmp_path: pathlib.Path, reads_bucket: bool) -> None:
    server = cold_keys(fresh, bucket)
    take_backup(server, tmp_path / "backup.tar")
    assert server.request("POST", "/v1/streams/s/shards/0:trim", {"before": "2"}).status == 200
    erasure = erase(server, "s", "forgotten")
    until(lambda: server.request("GET", erasure).json["state"] == "done")
    server.kill()
    assert b"forgotten" not in b"".join(bucket.decompressed().values())
    restored = fresh(*flags(bucket))
    done = tool("restore", tmp_path / "backup.tar", "--data", data(restored), *(
        bucket.flags if reads_bucket else ["--force"]))
    assert done.returncode == 0, done
    assert values(restored.start(), "s") == [{"k": "kept"}]


def test_an_erasure_waits_for_missing_objects(fresh: Fresh, bucket: Bucket) -> None:
    server = cold_keys(fresh, bucket)
    objects = bucket.objects("/shards/")
    for name in objects:
        bucket.delete(name)
    erasure = erase(server, "s", "forgotten")
    until(lambda: "missing from the bucket" in str(server.request("GET", erasure).json))
    for name, body in objects.items():
        bucket.put(name, body)
    until(lambda: server.request("GET", erasure).json["state"] == "done")
    assert values(server, "s") == [{"k": "kept"}]
    server.kill()
    assert b"forgotten" not in b"".join(bucket.decompressed().values())
