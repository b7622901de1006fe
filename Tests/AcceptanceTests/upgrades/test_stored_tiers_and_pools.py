"""Tiers, pools, erasures, key blocks and views that version 0.3.0 stored still work (stores/README.md)."""

import shutil

import pytest

from support.stored_0_3 import opened
from support.stored_nats import nats_store


@pytest.fixture
def tiered(tmp_path, shims):
    """The single server's store, and a bucket with its objects."""
    with opened("e795a706-killed", tmp_path, shims) as store, store.bucket() as tier:
        store.server.arguments += tier.flags
        yield store, tier


def test_a_tiered_store_continues_after_more_appends_and_a_crash(tiered):
    store, tier = tiered
    store.run_tool("verify", store.data, *tier.flags)
    store.server.arguments += ["--tier-upload-interval", "1s"]
    store.server.start()
    store.check_everything_continues()


def test_a_lost_server_is_restored_from_its_bucket(tiered):
    store, tier = tiered
    shutil.rmtree(store.data)
    store.restore("--from", tier.url, *tier.access_flags)
    store.server.arguments.append("--tier-take-over")
    store.server.start()
    store.check_stored(store.want["restored"])


def test_a_cluster_with_pools_continues_after_more_appends_and_a_crash(tmp_path, shims):
    with (opened("e795a706-pools", tmp_path, shims) as store,
          nats_store(tmp_path / "nats", store.server.directory / "nats") as nats):
        store.server.arguments += nats.node_flags()
        store.server.start()
        store.check_everything_continues()
