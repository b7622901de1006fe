"""A restore repeats the erasures that were made after its backup, from an exported list or from the bucket."""

import copy
import json
import random
import shutil
import subprocess
import time

import pytest

from support.backups import take
from support.bucket_restore import (
    cold_keys,
    erase,
    flags,
    reject_uploads,
    restore,
    values,
    wait_for_snapshot,
    wait_until_cold,
)
from support.buckets import s3_error
from support.data_files import data, tool
from support.erased_stream import AT_ONCE, ErasedStream, wait_blocked, wait_done
from support.polling import until
from support.query_api import append, change, create, rows
from support.server import drawn_seed

SEED = drawn_seed()
LIST = "/v1/erasure-list"
NO_LIST = "no erasure list was read"


def succeed(*arguments):
    done = tool(*arguments)
    assert done.returncode == 0, done
    return done.stdout + done.stderr


def export(server, path):
    succeed("erasures", "export", path, "--url", server.url)
    return path


def add(server, *keys):
    append(server, "s", [{"k": key} for key in keys], key="k")


def keys_of(server, stream="s"):
    return [value["k"] for value in values(server, stream)]


def backed_up(server, archive):
    server.create("s")
    add(server, "forgotten", "kept")
    take(server, archive)
    return server


class History:
    """On every branch of a store's history, a record is erased exactly if its key was erased at a later time."""

    def __init__(self, fresh, directory, bucket):
        self.fresh, self.directory, self.bucket = fresh, directory, bucket
        self.random = random.Random(SEED)
        self.flags = [*flags(bucket), "--tier-take-over"] if bucket else AT_ONCE
        self.server = fresh(*self.flags).start()
        self.clock, self.erased_at, self.backups = 0, {}, []
        self.create()

    def create(self):
        self.shards = [[] for _ in range(self.random.randint(1, 2))]
        self.server.create("s", {"shards": len(self.shards)})

    def recreate(self):
        assert self.server.request("DELETE", "/v1/streams/s").status == 204
        self.create()

    def append(self):
        shard = self.random.randrange(len(self.shards))
        records = [{"k": key, "at": self.clock} for key in self.random.choices("abcdef", k=4)]
        append(self.server, "s", records, shard, key="k")
        self.shards[shard] += records

    def erase(self):
        key = self.random.choice("abcdef")
        erase(self.server, "s", key)
        self.erased_at[key] = self.clock

    def back_up(self):
        archive = self.directory / f"{self.clock}.tar"
        take(self.server, archive)
        self.backups.append((archive, copy.deepcopy(self.shards)))

    def restore(self):
        exported = export(self.server, self.directory / "list.json")
        if self.bucket:
            count = len(json.loads(exported.read_text())["erasures"])
            until(lambda: len({name.rpartition("/")[2] for name in self.bucket.names("erasures/")}) >= count)
        self.server.stop()
        archive, shards = self.random.choice(self.backups)
        self.server, self.shards = self.fresh(*self.flags), copy.deepcopy(shards)
        is_at_once = self.random.random() < 0.6
        source = ["--tier-url", self.bucket.url, *self.bucket.access_flags] if self.bucket else [
            "--erasure-list", exported]
        output = succeed("restore", archive, "--data", data(self.server), *(source if is_at_once else []))
        print(archive, output)
        assert (NO_LIST not in output) == is_at_once
        self.server.start()
        if not is_at_once and not self.bucket:
            # These reuse the offsets of erased records, and give the stream a later erasure than the listed ones.
            self.run("append", "erase", "append", check=False)
            succeed("erasures", "apply", exported, "--url", self.server.url)
        assert self.server.request("POST", LIST, json.loads(exported.read_text())).json["applied"] == 0

    def restart(self):
        self.server.kill()
        self.server.start()

    def run(self, *actions, check=True):
        for action in actions:
            print(self.clock, action)
            self.clock += 1
            # Timestamps have milliseconds, and order the actions of different branches.
            time.sleep(0.002)
            getattr(self, action)()
            for index, records in enumerate(self.shards if check else []):
                expected = [one for one in records if one["at"] > self.erased_at.get(one["k"], 0)]
                assert values(self.server, "s", index) == expected, SEED


@pytest.mark.parametrize("source", ["file", "bucket"])
def test_appends_erasures_backups_and_restores_match_a_model(fresh, tmp_path, request, source):
    history = History(fresh, tmp_path, request.getfixturevalue("bucket") if source == "bucket" else None)
    history.run("append", "append", "back_up")
    weights = {"append": 12, "erase": 6, "back_up": 4, "recreate": 1, "restart": source == "file"}
    for _ in range(6 if source == "file" else 3):
        history.run(*history.random.choices(list(weights), list(weights.values()), k=8), "restore")


def test_a_restore_removes_the_bytes_of_a_deleted_stream_and_names_the_readers(fresh, tmp_path):
    stream = ErasedStream(fresh(*AT_ONCE).start())
    server, archive = stream.server, tmp_path / "backup.tar"
    stream.append("ada@example.com", "bob", "eve")
    create(server, "views", "counts", "SELECT _key AS k, count(*) AS n FROM people GROUP BY _key")
    stream.erase("eve")
    take(server, archive)
    erasure = stream.erase("ada@example.com")
    stream.wait_done(erasure)
    assert server.request("DELETE", "/v1/views/counts").status == 204
    assert server.request("DELETE", stream.path).status == 204
    exported = export(server, tmp_path / "list.json")
    assert "ada@" not in exported.read_text() and exported.stat().st_mode & 0o077 == 0
    stream.server = fresh(*AT_ONCE)
    output = succeed("restore", archive, "--data", data(stream.server), "--erasure-list", exported)
    assert "Applied 1 later erasure from" in output and "view counts" in output and "streams erase" in output
    stream.server.start()
    stream.check()
    stream.wait_done(erasure)
    assert not stream.traces()


def restored(fresh, server, archive):
    exported, target = export(server, archive.with_suffix(".json")), fresh(*AT_ONCE)
    succeed("restore", archive, "--data", data(target), "--erasure-list", exported)
    return target.start()


def test_a_repeated_erasure_still_lists_its_copies(fresh, tmp_path):
    server, archive = fresh(*AT_ONCE).start(), tmp_path / "backup.tar"
    server.create("s")
    add(server, "forgotten", "kept")
    create(server, "views", "totals", "SELECT k, count(*) AS n FROM s GROUP BY k")
    assert len(rows(server, "totals")) == 2
    take(server, archive)
    erasure = server.request("POST", "/v1/streams/s:erase", {"key": "forgotten"}).json["erasure"]
    target, path = restored(fresh, server, archive), f"/v1/streams/s/erasures/{erasure['id']}"
    until(lambda: target.get(path).json["state"] != "removing")
    document = target.get(path).json
    assert (document["state"], document["copies"]) == ("incomplete", [{"type": "view", "name": "totals"}])


def test_a_repeated_erasure_keeps_the_deletes_that_a_reader_of_a_view_needs(fresh, tmp_path):
    server, archive = fresh(*AT_ONCE).start(), tmp_path / "backup.tar"
    server.create("people", {"table": True})
    change(server, "people", [(key, {"name": key.upper()}) for key in ("ada", "bob", "cy")])
    create(server, "views", "names", "SELECT name, count(*) AS n FROM people GROUP BY name")
    assert len(rows(server, "names")) == 3
    assert server.request("PUT", "/v1/subscriptions/mirror", {"stream": "names"}).status == 201
    change(server, "people", [("bob", None)])
    assert len(rows(server, "names")) == 2
    take(server, archive)
    assert server.request("POST", "/v1/streams/people:erase", {"key": "ada"}).status == 200
    for running in (server, restored(fresh, server, archive)):
        assert list(rows(running, "names")) == ["CY"]
        assert ("BOB", None) in [(record["key"], record["value"]) for record in running.read_all("names")]
        erasure = running.get("/v1/streams/names/erasures").json["items"][0]["id"]
        behind = running.get(f"/v1/streams/names/erasures/{erasure}").json["readers_behind"]
        assert behind == [{"type": "subscription", "name": "mirror"}]


def test_a_server_refuses_a_restore_that_was_killed_before_it_applied_the_list(fresh, tmp_path):
    archive, target = tmp_path / "backup.tar", fresh()
    server = backed_up(fresh().start(), archive)
    erase(server, "s", "forgotten")
    arguments = ["restore", archive, "--data", data(target), "--erasure-list", export(server, tmp_path / "list.json")]
    with subprocess.Popen([target.command()[0], *arguments]) as process:
        until(lambda: (data(target) / "millrace.store").exists(), interval=0)
        process.kill()
    if (data(target) / "restore-unfinished").exists():
        refused = subprocess.run(target.command(), capture_output=True, text=True, timeout=60)
        assert refused.returncode == 1 and "was interrupted" in refused.stderr, refused
        succeed(*arguments)
    assert keys_of(target.start()) == ["kept"]


def test_a_corrupt_or_foreign_list_changes_nothing(fresh, tmp_path):
    archive, path = tmp_path / "backup.tar", tmp_path / "list.json"
    server, other = backed_up(fresh().start(), archive), backed_up(fresh().start(), tmp_path / "other.tar")
    erase(other, "s", "kept")
    foreign = other.get(LIST).json
    target = fresh()
    succeed("restore", archive, "--data", data(target))
    erase(server, "s", "forgotten")
    erase(server, "s", "absent")
    corrupt = server.get(LIST).json
    corrupt["erasures"][1]["ends"] = ["1"]
    target.start()
    for text, reason in [
            (json.dumps(foreign), "another store"), (json.dumps(corrupt), "index 1"),
            (json.dumps(corrupt)[:-9], "JSON"), ('{"items":[]}', "not an erasure list")]:
        path.write_text(text)
        done = tool("restore", archive, "--data", tmp_path / "data", "--erasure-list", path)
        assert done.returncode == 1 and reason in done.stderr and "Nothing was restored" in done.stderr, done
        assert {file.name for file in tmp_path.glob("data/*")} <= {"lock"}
        response = target.request("POST", LIST, text.encode(), {"Content-Type": "application/json"})
        assert response.status == 400 and reason in str(response.json), response
    assert keys_of(target) == ["forgotten", "kept"] and target.get(LIST).json["erasures"] == []
    intact = server.get(LIST).json
    assert [target.request("POST", LIST, intact).json["applied"] for _ in range(2)] == [2, 0]
    assert keys_of(target) == ["kept"]


def test_a_year_of_erasures_with_more_keys_than_a_stream_can_have_pending(fresh, tmp_path):
    stream, archive = ErasedStream(fresh(*AT_ONCE).start()), tmp_path / "backup.tar"
    stream.append(*(f"{day}-0" for day in range(370)))
    take(stream.server, archive)
    for day in range(365):
        erasure = stream.erase(*(f"{day}-{number}" for number in range(30)))
        if day % 100 == 0:
            stream.wait_done(erasure)
    exported = export(stream.server, tmp_path / "list.json")
    stream.server = fresh(*AT_ONCE)
    assert "Applied 365 " in succeed("restore", archive, "--data", data(stream.server), "--erasure-list", exported)
    stream.server.start()
    stream.check()
    stream.wait_done(erasure)
    assert not stream.traces()


def test_an_erasure_is_done_only_once_it_is_in_the_bucket_and_then_expires(fresh, bucket, tmp_path):
    server = backed_up(fresh(*flags(bucket)).start(), tmp_path / "backup.tar")
    bucket.proxy.intercept = lambda call, forward: (
        s3_error(403, "AccessDenied") if call.method == "PUT" and "erasures/" in call.name else forward())
    erasure = erase(server, "s", "forgotten")
    wait_blocked(server, erasure, "the list in the bucket")
    bucket.proxy.heal()
    wait_done(server, erasure)
    [(name, sealed)] = bucket.objects("erasures/").items()
    assert sealed.startswith(b"MRS1") and b"hashes" not in sealed
    bucket.put(name, sealed[:-1])
    output = succeed(
        "restore", tmp_path / "backup.tar", "--data", tmp_path / "data", "--tier-url", bucket.url, *bucket.access_flags)
    assert "Applied 0 " in output and f"{name}, are corrupt" in output
    server.stop()
    server.arguments += ["--erasure-list-age", "1s"]
    server.start()
    until(lambda: server.get(LIST).json["erasures"] == [])
    assert not bucket.names("erasures/")


def test_copies_apply_the_erasures_of_production_and_keep_their_own_apart(fresh, bucket, tmp_path):
    production = backed_up(fresh(*flags(bucket)).start(), tmp_path / "backup.tar")
    production.stop()
    rehearsal, trial = fresh(*flags(bucket), "--rehearse"), fresh(*flags(bucket))
    for server in (rehearsal, trial):
        shutil.copytree(data(production), data(server))
        (data(server) / "restored").touch()
    wait_done(production.start(), erase(production, "s", "forgotten"))
    objects = bucket.objects("erasures/")
    assert keys_of(rehearsal.start()) == ["kept"]
    wait_done(rehearsal, erase(rehearsal, "s", "kept"))
    assert bucket.objects("erasures/") == objects
    assert keys_of(trial.start()) == ["kept"]
    wait_done(trial, erase(trial, "s", "kept"))
    assert objects.items() < bucket.objects("erasures/").items()
    restored = fresh(*flags(bucket))
    output = succeed(
        "restore", tmp_path / "backup.tar", "--data", data(restored), "--tier-url", bucket.url, *bucket.access_flags)
    assert "Applied 1 later erasure from the bucket" in output and "never took over" in output
    assert keys_of(restored.start()) == ["kept"]


def test_a_restore_from_the_bucket_applies_the_erasures_after_its_snapshot(fresh, bucket):
    server = cold_keys(fresh, bucket)
    wait_done(server, erase(server, "s", "absent"))
    wait_for_snapshot(bucket)
    server.stop()
    server.arguments = flags(bucket, erase_interval="1h")
    reject_uploads(bucket, "snapshots/")
    erasure = erase(server.start(), "s", "forgotten")
    add(server, "forgotten")
    wait_until_cold(server, "s")
    until(lambda: len(bucket.names("erasures/")) == 2)
    server.kill()
    bucket.proxy.heal()
    server = fresh(*flags(bucket), "--tier-take-over")
    assert restore(bucket, server)["erasures"]["sources"] == ["the bucket"]
    assert keys_of(server.start()) == ["kept", "forgotten"]
    wait_done(server, erasure)
    assert keys_of(server) == ["kept", "forgotten"] and len(server.get(LIST).json["erasures"]) == 2
