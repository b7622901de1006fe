"""Random DML, DDL and kills between two PostgreSQL databases. SEED repeats a run; POSTGRES_BIN selects the server."""

import contextlib

import pytest

from support.connectors import ConnectorServer, PostgreSQL
from support.postgres_workload import Workload, write_types
from support.server import drawn_seed


@pytest.mark.long
@pytest.mark.parametrize("offset", range(3))
def test_tables_are_equal_or_the_connector_names_the_cause(tmp_path, offset):
    server = ConnectorServer(tmp_path / "server", kinds=())
    write_types(server.directory / "types")

    def crash_server():
        server.kill()
        server.start()

    with contextlib.closing(PostgreSQL()) as postgres, server, contextlib.closing(Workload(
            server, crash_server, postgres, drawn_seed() + offset, bulk_rows=20_000)) as workload:
        workload.run(rounds=20)
