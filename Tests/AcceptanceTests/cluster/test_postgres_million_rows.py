"""The random PostgreSQL workload on three nodes, while a table of a million rows is copied and changed."""

import contextlib

import pytest

from connector_cluster import ConnectorCluster
from support.connectors import PostgreSQL
from support.postgres_workload import Workload
from support.server import drawn_seed

ROWS = 1_000_000


@pytest.mark.long
def test_a_million_rows_arrive_through_a_cluster_despite_ddl_and_kills(tmp_path):
    seed = drawn_seed()
    with contextlib.closing(PostgreSQL()) as postgres, ConnectorCluster(tmp_path, seed) as cluster:
        cluster.wait_until_healthy()
        with contextlib.closing(Workload(cluster, cluster.crash_node, postgres, seed, bulk_rows=ROWS)) as workload:
            workload.run(rounds=10)
