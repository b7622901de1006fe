"""Runs the examples of docs/guides/tiering.md against a local bucket."""

import json
import re
import subprocess
from pathlib import Path

import pytest

from page_runner import TIERING, blocks, replaced, run_page
from page_setups import bucket_environment, bucket_names
from support.backups import take as take_backup
from support.bucket_restore import TIERED, flags, lose, values, wait_until_cold
from support.buckets import Bucket
from support.data_files import data, tool
from support.monitoring import kinds, problems
from support.polling import until
from support.query_api import append
from support.server import BINARY, PATIENCE

pytestmark = pytest.mark.single


def follow(heading, bucket, server, **variables):
    """Runs the first block under `heading` in the directory of `server`, which runs the block's `serve` command."""
    address = f"127.0.0.1:{server.port}"
    names = bucket_names(bucket) | {"127.0.0.1:8421": address}
    page = replaced(TIERING.read_text(encoding="utf-8"), names)
    prelude = f"cd {server.directory}\n" + re.search(r"^export .*\n", page, re.M)[0]
    before, serve, after = re.split(r"^(millrace serve .*)$", blocks(page.split(f"# {heading}")[1])[0].code, flags=re.M)
    (server.directory / "tier.key").symlink_to(bucket.key_file)
    server.environment = bucket_environment(server.directory) | {"MILLRACE_LISTEN": address, **variables}
    server.command = lambda: ["bash", "-ec", f"{prelude}{before}exec {serve}"]
    server.start()
    subprocess.run(["bash", "-ec", prelude + after], env=server.environment, check=True, timeout=PATIENCE)
    return server


def test_the_examples_work(tmp_path: Path) -> None:
    with Bucket() as bucket:
        names = bucket_names(bucket)
        found = [block for block in blocks(replaced(TIERING.read_text(encoding="utf-8"), names)) if block.is_run]
        assert [bucket.endpoint in block.code for block in found if block.is_server] == [True]
        assert [fault for _, fault in run_page(found, 2, str(BINARY), bucket_environment(tmp_path))] == []
        assert bucket.names("marker")


def test_a_lost_server_is_restored_from_the_bucket(fresh, bucket):
    old = fresh(*flags(bucket)).start()
    old.create("archive", TIERED)
    append(old, "archive", [1, 2])
    wait_until_cold(old, "archive")
    lose(old, bucket)
    assert values(follow("Restore from the bucket", bucket, fresh()), "archive") == [1, 2]
    old.start_unready()
    until(lambda: "bucket_fenced" in dict(kinds(problems(old))))


def test_later_uploads_are_exported_and_discarded(fresh, bucket, tmp_path):
    old = fresh(*flags(bucket)).start()
    old.create("archive", TIERED)
    append(old, "archive", ["yesterday"])
    wait_until_cold(old, "archive")
    take_backup(old, tmp_path / "backup.tar")
    earlier = bucket.names("/shards/")
    old.create("newer", TIERED)
    for stream in "archive", "newer":
        append(old, stream, ["today"])
        wait_until_cold(old, stream)
    lose(old, bucket)
    new = fresh(*flags(bucket), "--tier-take-over")
    restored = tool(
        "restore", tmp_path / "backup.tar", "--data", data(new), "--tier-url", bucket.url, *bucket.access_flags)
    time = re.search(r"taken at (\S+Z)", restored.stdout)[1]
    new.start()
    store = until(lambda: re.search(r"--snapshot (\w+)", str(problems(new))))[1]
    until(lambda: len(bucket.names("snapshots/")) - len(bucket.names(f"snapshots/{store}")) >= 12, interval=0.2)

    later = follow("Recover later uploads", bucket, fresh(), STORE=store, BACKUP_TIME=time)
    # The backup's time is rounded down to a second.
    overlap = [record["value"] for record in new.read_all("archive") if record["timestamp"][:19] >= time[:19]]
    exported = (later.directory / "later.ndjson").read_text().splitlines()
    assert [json.loads(line)["value"] for line in exported] == [*overlap, "today"]
    assert values(later, "newer") == ["today"]
    new.stop()
    new.arguments = [*flags(bucket), "--tier-discard-uploads", store]
    new.start()
    until(lambda: bucket.names("/shards/") == earlier and not bucket.names(f"snapshots/{store}"), interval=0.2)
    assert values(new, "archive") == ["yesterday"] and not kinds(problems(new))
