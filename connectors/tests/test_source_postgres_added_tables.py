"""Adding a table to source-postgres never stops the tables that it already captures."""
import time

import host
import postgres
import pytest
from postgres_replica import ITEM, Replica, fix, table


@pytest.fixture
def source(server, database):
    with server.connect(database) as connection:
        connection.execute(f"{ITEM}; CREATE PUBLICATION millrace FOR TABLE item")
        yield connection
        postgres.drop_slot(connection, database)


@pytest.fixture
def replica(server, database, source):
    """A running capture of `item`, by a user that owns nothing."""
    password = postgres.PASSWORD.replace("'", "''")
    source.execute(f"CREATE ROLE {database} LOGIN REPLICATION PASSWORD '{password}';"
                   f"GRANT SELECT ON item TO {database}")
    replica = Replica(server, database, fills=True, username=database, on_gap="fail")
    replica.sync()
    source.execute("CREATE TABLE late (id int PRIMARY KEY); INSERT INTO late VALUES (1);"
                   f"GRANT SELECT ON late TO {database}")
    replica.choose_all()
    return replica


def state_of(replica, name):
    return next(one["stream_state"] for one in replica.state[0]["global"]["stream_states"]
                if one["stream_descriptor"]["name"] == name)


@pytest.mark.parametrize("statement, remedy", [
    ("SELECT", "ALTER PUBLICATION"),
    ("ALTER PUBLICATION millrace ADD TABLE late; ALTER TABLE late ENABLE ROW LEVEL SECURITY", "BYPASSRLS"),
    ("ALTER TABLE late ADD g int GENERATED ALWAYS AS (id) STORED", "allow_partial_tables"),
    ("DROP TABLE late", "does not exist")])
def test_a_table_that_cannot_be_added_is_a_gap(source, replica, statement, remedy):
    source.execute(f"{statement}; INSERT INTO item VALUES (1, 1)")
    assert host.run("source-postgres", "check", config=replica.config).all("CONNECTION_STATUS")[0]["status"] == (
        "SUCCEEDED")
    replica.sync()
    refused = state_of(replica, "late")
    assert '"late"' in refused["gaps"]["not_captured"] and remedy in refused["gaps"]["not_captured"]
    replica.sync()
    assert state_of(replica, "late") == refused and replica.table("item") == table(source, "item")
    replica.state = None
    replica.sync()
    assert state_of(replica, "item")["snapshot"] == "complete"
    del replica.catalog["streams"][1]
    replica.sync()
    assert len(replica.state[0]["global"]["stream_states"]) == 1


def test_a_refused_table_is_added_once_its_obstacle_is_gone(source, replica):
    obstacle = replica.catalog["streams"][1]["stream"]["millrace"]["obstacle"]
    replica.config["follow"] = True
    with replica.confirming() as run:
        assert run.read_until(lambda: "gaps" in state_of(replica, "late"))
        source.execute(fix(obstacle))
        assert not run.read_until(lambda: False) and run.process.wait() == 0
    replica.config["follow"] = False
    replica.sync()
    assert "gaps" not in state_of(replica, "late") and replica.table("late") == [{"id": 1}]


def test_changes_are_sent_during_the_snapshot_of_an_added_table(source, replica):
    source.execute("ALTER PUBLICATION millrace ADD TABLE late; INSERT INTO late SELECT generate_series(2, 30000);"
                   "INSERT INTO item VALUES (1, 1)")
    replica.config["follow"] = True
    with replica.confirming() as run:
        assert run.read_until(lambda: state_of(replica, "late")["snapshot"] == "running")
        run.process.stdout.peek()
        time.sleep(1.5)  # the unread output blocks the first chunk for longer than a slice
        assert run.read_until(lambda: replica.table("item"))
        source.execute("DELETE FROM late WHERE id % 7 = 0")
        is_interleaved = state_of(replica, "late")["snapshot"] == "running"
        assert run.read_until(lambda: not replica.snapshots and len(replica.table("late")) == 30000 - 30000 // 7)
    assert is_interleaved and replica.table("late") == table(source, "late")
