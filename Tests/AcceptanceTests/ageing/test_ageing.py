"""The ageing test on one server and on a cluster. The package's docstring describes it."""

import pytest

from support.certificates import needs_openssl
from support.server import LONG

from .deployment import SingleServer, ThreeNodes
from .runner import Plan, run, run_absences, year

pytestmark = needs_openssl
long_only = pytest.mark.skipif(not LONG, reason="runs only in `make test-long`")


def test_four_months_on_one_server(tmp_path, bucket):
    run(SingleServer(tmp_path, bucket), Plan(4, (3,), step_hours=48, crash_months=(1,), downtime_months=()))


def test_absent_readers_lose_nothing_on_one_server(tmp_path, bucket):
    run_absences(SingleServer(tmp_path, bucket), step_hours=48)


@long_only
def test_absent_readers_lose_nothing_on_three_nodes(tmp_path, bucket):
    run_absences(ThreeNodes(tmp_path, bucket), step_hours=20)


@long_only
def test_a_year_on_one_server(tmp_path, bucket):
    run(SingleServer(tmp_path, bucket), year(step_hours=12))


@long_only
def test_a_year_on_three_nodes(tmp_path, bucket):
    # A node would report a leap of more than a day as a clock that is ahead of the other nodes.
    run(ThreeNodes(tmp_path, bucket), year(step_hours=20))
