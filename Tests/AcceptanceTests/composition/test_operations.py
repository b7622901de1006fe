"""Operator actions in random order. With MILLRACE_BEFORE, each seed starts on that release and upgrades it."""

import os

import pytest

from support.buckets import VersionedBucket
from support.earlier_release import BEFORE
from support.server import BINARY, LONG

from .operations import play_operations
from .runner import run, seed_offsets
from .stores import ClusterStore, ServerStore

IS_FULL_LENGTH = (LONG and not BEFORE) or "SEEDS" in os.environ
FULL_ROUNDS = 10
UPGRADE_ROUNDS = 3
"""An erasure and a backup on the last release, and the upgrade."""


@pytest.fixture
def bucket():
    with VersionedBucket() as made:
        yield made


def run_seed(store_class, directory, bucket, seed_offset, short_rounds, options):
    store = store_class(directory / f"{store_class.kind}0", bucket, BEFORE or BINARY)
    options += f" MILLRACE_BEFORE={BEFORE}" if BEFORE else ""
    rounds = FULL_ROUNDS if IS_FULL_LENGTH else short_rounds
    if BEFORE:
        # The short form has one more round, which restores the backup of the last release.
        rounds = UPGRADE_ROUNDS + (FULL_ROUNDS if IS_FULL_LENGTH else 1)
    run(play_operations, store, seed_offset, rounds, directory, options)


@pytest.mark.parametrize("seed_offset", seed_offsets(in_long_suite=1 if BEFORE else 4))
def test_one_server(tmp_path, bucket, seed_offset):
    run_seed(ServerStore, tmp_path, bucket, seed_offset, 4, "OPERATIONS=1")


@pytest.mark.parametrize("seed_offset", seed_offsets(in_long_suite=1 if BEFORE else 2))
def test_three_nodes(tmp_path, bucket, seed_offset):
    run_seed(ClusterStore, tmp_path, bucket, seed_offset, 3, "OPERATIONS=1 CLUSTER=1")
