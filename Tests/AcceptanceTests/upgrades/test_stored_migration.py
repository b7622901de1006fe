"""The migration from format 1: which commands run it, and that it continues after a crash or on a full disk."""

import json
import os
import random
import shutil
import subprocess

import pytest

from support import stored_0_2, stored_0_3
from support.connectors import ConnectorServer
from support.data_files import data, tool
from support.migration_kills import entries_after_crash, kill_after_writes, kill_at_sync
from support.polling import until
from support.server import drawn_seed
from support.shims import compiled
from support.small_disks import TMPFS, ballast
from support.stored_catalog import (
    MARKER_PREFIX,
    MIGRATED,
    MIGRATING,
    VERSION,
    DirectoryCatalog,
    assert_migrated,
    documents,
    file_digests,
    old_markers,
    with_decoys,
)
from support.stored_nats import ACCESS_FLAGS, nats_store

COPIES = 300
"""Enough subscriptions for several batches of the migration."""
NEXT_SHARD = ("counters", "next_shard")


def add_copies(catalog, subscription, count=COPIES):
    """Adds copies of a paused subscription that has decoys, each with its own journal. Returns the whole catalog."""
    entries = catalog.entries()
    document, first = documents(entries)["subscriptions", subscription], int(entries[NEXT_SHARD])
    assert document["gated"]["state"] == "paused"
    copies = {
        ("subscriptions", f"copy-{journal}"): json.dumps({**document, "journal": str(journal)}).encode()
        for journal in range(first, first + count)}
    catalog.put({NEXT_SHARD: str(first + count).encode(), **copies})
    return catalog.entries()


def real_values(entries):
    """Returns the subscriptions and connectors with their decoys replaced."""
    return {
        name: {member: value for member, value in (document | document.get("gated", {})).items() if member != "gated"}
        for name, document in documents(entries).items()}


def old_forms(entries):
    return len(with_decoys(entries)) + len(old_markers(entries))


def check_step(original, entries):
    """Checks what must hold at every point of a migration."""
    assert real_values(entries) == real_values(original)
    assert entries.get(VERSION) in (None, MIGRATING, MIGRATED), entries[VERSION]
    if VERSION not in entries:
        assert old_forms(entries) == old_forms(original), "version 0.4.0 could open a partly migrated store"
    if with_decoys(entries):
        assert set(old_markers(entries)) == set(old_markers(original)), "a marker was deleted too early"
    if entries.get(VERSION) == MIGRATED:
        assert_migrated(entries)


def assert_interrupted(original, catalogs):
    """Checks that one kill came while entries were being rewritten, and one after the last of them."""
    decoys = [len(with_decoys(entries)) for entries in catalogs if entries.get(VERSION) == MIGRATING]
    assert any(0 < count < len(with_decoys(original)) for count in decoys) and 0 in decoys, decoys


def check_opens_completely(store, catalog, original):
    store.server.start()
    assert documents(catalog.entries()) == real_values(original)
    store.check_everything_continues()


def test_offline_commands_read_an_old_directory_unchanged_and_write_the_current_format(tmp_path, shims):
    with stored_0_2.opened("e756a676-killed", tmp_path, shims) as store, nats_store(tmp_path / "nats") as nats:
        before = file_digests(store.data)
        assert json.loads(tool("inspect", "--json", store.data).stdout)["format"] == 1
        store.run_tool("verify", store.data)
        store.run_tool("migrate", "--from", f"file:{store.data}", "--to", nats.url, *ACCESS_FLAGS)
        assert file_digests(store.data) == before
        assert_migrated(entries := nats.entries())
        assert documents(entries) == real_values(DirectoryCatalog(store.data).entries())


def test_an_old_backup_is_restored_into_a_cluster_in_the_current_format(tmp_path, shims):
    with stored_0_2.opened("e756a676-backup", tmp_path, shims) as store, nats_store(tmp_path / "nats") as nats:
        store.run_tool("restore", store.server.directory / "backup.tar", "--to", nats.url, *ACCESS_FLAGS)
        assert_migrated(nats.entries())
        store.server.arguments += nats.node_flags()
        store.server.start()
        store.check_subscriptions()


def test_a_connector_with_decoys_is_rewritten_and_runs(tmp_path):
    """No archive has a connector, so this adds the decoys as version 0.4.0 wrote them."""
    output, name = tmp_path / "lines", ("connectors", "sink")
    with ConnectorServer() as server:
        config = {"behaviour": "prompt", "path": str(output)}
        server.connect("sink", "destination-odd", config, stream="in", select="n")
        assert server.stop() == 0
        catalog = DirectoryCatalog(data(server))
        real = documents(catalog.entries())[name]
        decoyed = {**real, "streams": [{"name": "in", "incarnation": "0"}], "gated": {"streams": real["streams"]}}
        catalog.put({
            name: json.dumps(decoyed).encode(), ("counters", f"{MARKER_PREFIX}filters"): b"1", VERSION: MIGRATING})
        server.start()
        assert_migrated(entries := catalog.entries())
        assert documents(entries)[name] == real
        assert server.append("in", {"n": 1, "hidden": 2}).status == 200
        until(lambda: output.exists() and output.read_text().endswith("\n"))
        assert json.loads(output.read_text()) == {"n": 1}


def test_a_data_directory_opens_after_kills_during_its_migration(tmp_path, shims):
    chance = random.Random(drawn_seed())
    with stored_0_2.opened("e756a676-killed", tmp_path, shims) as store:
        shim, catalog = compiled("stop_at_sync", tmp_path), DirectoryCatalog(store.data)
        original = add_copies(catalog, "basic")
        markers = len(old_markers(original))
        catalogs = []

        def kill(is_due):
            catalogs.append(kill_at_sync(store.server, shim, is_due))
            check_step(original, catalogs[-1])

        # The first syncs add the missing checkpoint tables and recover the log.
        for sync in (chance.randint(1, 6), chance.randint(1, 20)):
            kill(lambda number, entries, sync=sync: number == sync or VERSION in entries)
        for left in (markers + COPIES - chance.randrange(COPIES // 4), markers + chance.randrange(COPIES // 2),
                     chance.randint(1, markers)):
            kill(lambda _, entries, left=left: old_forms(entries) <= left)
        assert_interrupted(original, catalogs)
        check_opens_completely(store, catalog, original)


def test_a_cluster_opens_after_kills_during_its_migration(tmp_path, shims):
    chance = random.Random(drawn_seed())
    with (stored_0_3.opened("e795a706-pools", tmp_path, shims) as store,
          nats_store(tmp_path / "nats", store.server.directory / "nats") as nats):
        store.server.arguments += nats.node_flags()
        original = add_copies(nats, "forward", COPIES // 2)
        catalogs = []

        def kill(writes):
            catalogs.append(kill_after_writes(store.server, nats, writes))
            check_step(original, catalogs[-1])

        kill(chance.randint(1, 3))
        kill(chance.randint(2, COPIES // 3))
        kill(len(with_decoys(catalogs[-1])) + chance.randint(1, len(old_markers(original))))
        assert_interrupted(original, catalogs)
        check_opens_completely(store, nats, original)
        assert ("counters", "pools") in nats.entries()


@pytest.fixture
def on_small_disk(small_disk, tmp_path, shims):
    with stored_0_2.opened("e756a676-killed", small_disk, shims) as store:
        store.server.log = tmp_path / "server.log"  # The log must stay writable when the disk is full.
        # With another limit, the server would replace the sample's log files, which frees space.
        store.server.arguments += ["--body-bytes-max", "16MiB"]
        yield store


def enlarge(disk):
    """Makes room for appends, which need 256 MiB of free space for each of the store's two lanes."""
    subprocess.run(["mount", "-o", "remount,size=2g", disk], check=True)


@pytest.mark.parametrize("small_disk", [TMPFS], indirect=True)
def test_a_migration_uses_the_reserve_of_a_full_disk(on_small_disk, small_disk):
    store, catalog = on_small_disk, DirectoryCatalog(on_small_disk.data)
    original = add_copies(catalog, "basic")
    ballast(small_disk)
    store.server.start_unready()
    store.server.kill()
    enlarge(small_disk)
    assert_migrated(catalog.entries())
    check_opens_completely(store, catalog, original)


@pytest.mark.parametrize("small_disk", [TMPFS], indirect=True)
def test_a_migration_that_fills_the_disk_continues_at_the_next_start(on_small_disk, small_disk):
    store, catalog = on_small_disk, DirectoryCatalog(on_small_disk.data)
    original = add_copies(catalog, "basic")
    shutil.rmtree(store.data / "reserve")
    filler, entries = ballast(small_disk), original
    # Each attempt has a little more space, until one fails after it has rewritten some entries.
    while old_forms(entries) == old_forms(original):
        store.server.log.write_text("")
        with pytest.raises(RuntimeError, match="(?s)ended with 1:.*disk is full"):
            store.server.start_unready()
        check_step(original, entries := entries_after_crash(store.data))
        os.truncate(filler, filler.stat().st_size - (128 << 10))
    assert entries[VERSION] == MIGRATING
    enlarge(small_disk)
    check_opens_completely(store, catalog, original)
