"""The composition test on one server and on a cluster. The package's docstring describes it."""

import pytest

from .deployment import SingleServer, ThreeNodes
from .runner import play_faults, run, seed_offsets


@pytest.mark.parametrize("seed_offset", seed_offsets(in_long_suite=12))
def test_one_server(tmp_path, bucket, seed_offset):
    run(play_faults, SingleServer(tmp_path, bucket), seed_offset, 10, tmp_path)


@pytest.mark.parametrize("seed_offset", seed_offsets(in_long_suite=3))
def test_three_nodes(tmp_path, bucket, seed_offset):
    run(play_faults, ThreeNodes(tmp_path, bucket), seed_offset, 6, tmp_path, "CLUSTER=1")
