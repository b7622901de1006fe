"""The composition test on one server and on a cluster. The package's docstring describes it."""

import os

import pytest

from support.server import LONG, drawn_seed

from .deployment import SingleServer, ThreeNodes
from .runner import run


def seed_offsets(in_long_suite):
    return range(int(os.environ.get("SEEDS", in_long_suite if LONG else 1)))


def run_seed(deployment, seed_offset, rounds, directory):
    seed = drawn_seed() + seed_offset
    print(f"This test uses the seed {seed}.")
    run(deployment, seed, int(os.environ.get("COMPOSITION_ROUNDS") or rounds), directory)


@pytest.mark.parametrize("seed_offset", seed_offsets(in_long_suite=12))
def test_one_server(tmp_path, bucket, seed_offset):
    run_seed(SingleServer(tmp_path, bucket), seed_offset, 10, tmp_path)


@pytest.mark.parametrize("seed_offset", seed_offsets(in_long_suite=3))
def test_three_nodes(tmp_path, bucket, seed_offset):
    run_seed(ThreeNodes(tmp_path, bucket), seed_offset, 6, tmp_path)
