"""Mirrors, copies of views and their problems on a cluster whose nodes fail."""

from connector_cluster import ConnectorCluster
from support.copies import MIRRORED, Copy, Database, refresh_of, trim, update, wait_for_no_problems, wait_for_problem
from support.query_api import create, rows
from support.server import drawn_seed


def test_a_copy_of_a_mirrored_view_and_its_problem_survive_a_failover(tmp_path):
    with ConnectorCluster(tmp_path, drawn_seed(), ("source-scripted", "destination-sqlite")) as server:
        server.wait_until_healthy()
        server.create("items", {"shards": 3})
        server.connect("file", "source-scripted", refresh_of(*range(9)), schedule="once", streams=[MIRRORED])
        server.wait_for("file", "completed")
        create(server, "views", "sums", "SELECT id, sum(n) AS n FROM items GROUP BY id", tables=["items"])
        assert len(rows(server, "sums")) == 9
        trim(server, "sums")
        copy = Copy(server, Database.sqlite(tmp_path / "copy.db"), "copied", "sums", where="id > 0")
        copy.expect(*((key, 1) for key in range(1, 9)))

        copy.database.execute("DELETE FROM copied WHERE id = 1")
        wait_for_problem(server, "copied", "copy_differs")
        update(server, "file", config=refresh_of(1, 2, 9))
        copy.expect((2, 1), (9, 1))
        server.crash_node(server.connector("copied")["node"])
        copy.repair("copy_differs")
        copy.expect((1, 1), (2, 1), (9, 1))
        wait_for_no_problems(server, "copied")
