"""Every command refuses a store of a higher format and leaves it unchanged."""


import pytest

from support import backups
from support.bucket_restore import cold_keys, lose, run_restore
from support.data_files import data, tool
from support.stored_catalog import MIGRATED, VERSION, DirectoryCatalog, file_digests
from support.stored_nats import ACCESS_FLAGS, nats_store

NEWER = {VERSION: b"3"}
NEW_TOKEN = ["tokens", "create", "--scope", "admin", "--id", "first"]


def assert_refused(done, *phrases):
    output = done.stdout + done.stderr
    assert done.returncode > 0 and all(phrase in output for phrase in phrases or ("format 3", "newer version")), done


def with_record(server):
    server.start()
    server.create("orders")
    assert server.append("orders", {"n": 1}).status == 200
    return server


def assert_has_record(server):
    assert [record["value"] for record in server.read_all("orders")] == [{"n": 1}]


@pytest.fixture
def nats(tmp_path):
    with nats_store(tmp_path / "nats") as store:
        yield store


@pytest.mark.parametrize(("version", "phrases"), [
    (b"3", ["format 3", "newer version"]), (b"3 from 2", ["format 3", "newer version"]),
    (b"two", ["is not a format version"])],
    ids=["higher", "being-migrated", "unreadable"])
def test_a_data_directory_of_a_higher_or_unreadable_format_is_refused(fresh, nats, version, phrases):
    server = with_record(fresh("--loops", "1"))
    server.kill()
    directory, catalog = data(server), DirectoryCatalog(data(server))
    assert catalog.entries()[VERSION] == MIGRATED
    catalog.put({VERSION: version})
    before = file_digests(directory)
    for arguments in (
            server.command()[1:], ["inspect", directory], ["verify", directory],
            ["migrate", "--from", f"file:{directory}", "--to", nats.url, *ACCESS_FLAGS]):
        assert_refused(tool(*arguments), *phrases)
        assert file_digests(directory) == before, arguments
    assert nats.entries() == {}
    catalog.put({VERSION: MIGRATED})
    assert_has_record(server.start())


def test_no_token_is_created_in_a_data_directory_of_a_higher_format(fresh):
    server = fresh("--loops", "1").start()
    server.kill()
    DirectoryCatalog(data(server)).put(NEWER)
    before = file_digests(data(server))
    assert_refused(tool(*NEW_TOKEN, "--store", f"file:{data(server)}"))
    assert file_digests(data(server)) == before


def test_a_cluster_of_a_higher_format_is_refused(fresh, nats):
    node = with_record(fresh(*nats.node_flags()))
    node.kill()
    assert nats.entries()[VERSION] == MIGRATED
    nats.put(NEWER)
    before = nats.contents()
    for arguments in (node.command()[1:], [*NEW_TOKEN, "--store", nats.url, *ACCESS_FLAGS]):
        assert_refused(tool(*arguments))
        assert nats.contents() == before, arguments
    nats.put({VERSION: MIGRATED})
    assert_has_record(node.start())


def test_a_backup_of_a_higher_format_is_not_restored(fresh, nats, tmp_path):
    server, archive, target = with_record(fresh("--loops", "1")), tmp_path / "backup.tar", tmp_path / "restored"
    # A backup copies the catalog as it is on disk.
    DirectoryCatalog(data(server)).put(NEWER)
    backups.take(server, archive)
    assert_refused(tool("restore", archive, "--data", target))
    assert file_digests(target) == {}
    assert_refused(tool("restore", archive, "--to", nats.url, *ACCESS_FLAGS))
    assert nats.entries() == {}


def test_a_bucket_of_a_higher_format_is_not_restored(fresh, bucket, tmp_path):
    server, target = cold_keys(fresh, bucket), tmp_path / "restored"
    DirectoryCatalog(data(server)).put(NEWER)
    lose(server, bucket)
    bucket.proxy.wait_for_forwarded()
    before = bucket.objects()
    assert_refused(run_restore(bucket, "--data", target))
    assert file_digests(target) == {}
    assert bucket.objects() == before
