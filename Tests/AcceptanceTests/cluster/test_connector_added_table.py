"""A cluster's limit on a record, which is below a source's default, stops no table but the one that exceeds it."""

from connector_cluster import ConnectorCluster
from support.copies import Database, describe, update, wait_for_problem
from support.polling import until
from support.query_api import rows
from support.server import drawn_seed


def test_an_added_table_with_a_row_above_max_payload_stops_no_other(tmp_path, postgres):
    database = Database.create("postgres", postgres)
    database.execute("CREATE TABLE orders (id int PRIMARY KEY)", "INSERT INTO orders VALUES (1)",
                     "CREATE TABLE files (id int PRIMARY KEY, body text)",
                     "INSERT INTO files VALUES (1, repeat('x', 30000000))")
    config = {**database.config, "follow": True, "replication": {"method": "cdc", "slot": database.config["database"]}}
    streams = [{"name": name, "stream": name} for name in ("orders", "files")]
    with ConnectorCluster(tmp_path, drawn_seed(), ("source-postgres",)) as server:
        server.wait_until_healthy()
        for route in streams:
            server.create(route["stream"], {"table": True})
        server.connect("in", "source-postgres", config, streams=streams[:1])
        until(lambda: rows(server, "orders"), lambda: describe(server, "in"))
        update(server, "in", streams=streams)
        assert "max_payload" in str(wait_for_problem(server, "in", "copy_differs"))
        database.execute("INSERT INTO orders VALUES (2)")
        until(lambda: len(rows(server, "orders")) == 2, lambda: describe(server, "in"))
