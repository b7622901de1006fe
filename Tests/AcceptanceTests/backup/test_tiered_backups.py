"""A restore checks that the bucket still has the records to which the backup refers."""

from ageing.clock import DAY, FastClock
from support.backups import take
from support.bucket_proxy import s3_error
from support.bucket_restore import TIERED, cold_keys, flags, values, wait_until_cold
from support.data_files import data, tool
from support.polling import until
from support.query_api import append


def test_a_restore_that_would_be_unreadable_requires_force(fresh, bucket, tmp_path):
    original, archive = cold_keys(fresh, bucket), tmp_path / "backup.tar"
    append(original, "s", [{"k": "last"}], key="k")
    wait_until_cold(original, "s")
    original.create("local")
    append(original, "local", [1])
    take(original, archive)
    original.kill()
    target = fresh(*flags(bucket), "--rehearse")

    def check_refused(cause, *arguments):
        done = tool("restore", archive, "--data", data(target), *arguments)
        assert (done.returncode, done.stdout) == (1, "") and cause in done.stderr and "--force" in done.stderr, done
        assert {path.name for path in data(target).glob("*")} <= {"lock"}

    assert tool("restore", archive, "--data", tmp_path / "whole", *bucket.flags).returncode == 0
    check_refused("--tier-")
    bucket.proxy.intercept = lambda call, forward: s3_error(403, "AccessDenied")
    check_refused("cannot be", *bucket.flags)
    bucket.proxy.heal()
    bucket.delete(bucket.names("/shards/")[0])
    check_refused("lacks 2 of them", *bucket.flags)

    assert tool("restore", archive, "--data", data(target), *bucket.flags, "--force").returncode == 0
    assert values(target.start(), "local") == [1]
    assert [record["value"] for record in target.read("s", from_=2).json["records"]] == [{"k": "last"}]


def test_a_backup_of_a_deleted_stream_is_restored_29_days_later(fresh, bucket, tmp_path):
    clock, archive = FastClock(tmp_path, bucket), tmp_path / "backup.tar"
    server = fresh(*bucket.serve_flags(tier_delete_after=None), environment=clock.environment).start()
    server.create("s", TIERED)
    append(server, "s", [1, 2])
    wait_until_cold(server, "s")
    take(server, archive)
    assert server.request("DELETE", "/v1/streams/s").status == 204

    def leap(days):
        for _ in range(days):
            clock.wait_until_idle([server.process.pid])
            clock.leap(DAY)

    leap(29)
    clock.wait_until_idle([server.process.pid])
    assert tool("restore", archive, "--data", tmp_path / "in-time", *bucket.flags).returncode == 0
    leap(2)
    until(lambda: not bucket.names("/shards/"), "the objects are deleted", interval=0.2)
    assert "lacks 2 of them" in tool("restore", archive, "--data", tmp_path / "late", *bucket.flags).stderr
