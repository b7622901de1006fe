"""source-postgres saves gaps in its state, and names oversized rows."""
import host
import pytest
from postgres_replica import SMALL, Replica, config_error


@pytest.fixture
def source(server, database):
    with server.connect(database) as connection:
        connection.execute(f"{SMALL}; INSERT INTO item VALUES (1, 'one'), (2, repeat('x', 1100000))")
        yield connection


def gaps(replica):
    return replica.state[0]["global"]["stream_states"][0]["stream_state"].get("gaps", {})


@pytest.mark.parametrize("statement, kind", [("TRUNCATE item", "truncated"),
                                             ("ALTER TABLE item ADD n int DEFAULT 1", "table_changed")])
def test_a_gap_remains_until_the_state_is_cleared(server, database, source, statement, kind):
    replica = Replica(server, database)
    replica.sync()
    source.execute(statement)
    replica.sync()
    assert list(gaps(replica)) == [kind]
    replica.config["on_gap"] = "fail"
    assert gaps(replica)[kind] in config_error(replica)
    replica.state = None
    replica.sync()
    assert gaps(replica) == {}


def test_an_oversized_row_is_named_and_can_be_skipped(server, database, source):
    row = '{"id":2} of "public"."item"'
    replica = Replica(server, database)
    replica.sync()
    assert len(replica.table("item")) == 2
    source.execute("ALTER TABLE item REPLICA IDENTITY FULL; UPDATE item SET price = 1")
    replica.config["row_bytes_max"] = 1 << 20
    assert row in config_error(replica)
    replica.config["on_oversized_row"] = "skip"
    assert [record["data"]["id"] for record in replica.sync().all("RECORD")] == [1]
    assert row in gaps(replica)["row_skipped"]
    replica.catalog["streams"][0]["sync_mode"] = "full_refresh"
    result = host.run("source-postgres", "read", **replica.files())
    assert len(result.all("RECORD")) == 1 and row in result.gaps[0]["message"]


def test_only_a_new_gap_advances_the_gap_time(server, database, source):
    replica, times = Replica(server, database), []
    replica.sync()
    for statement in ("TRUNCATE item", "INSERT INTO item VALUES (3, 'three')", "TRUNCATE item"):
        source.execute(statement)
        replica.sync()
        times.append(replica.state[0]["global"]["stream_states"][0]["stream_state"]["gap_at"])
    assert 0 < times[0] == times[1] < times[2]


def test_a_refresh_ends_despite_follow(server, database, source):
    replica = Replica(server, database)
    replica.config["follow"] = True
    replica.files()["catalog"]["streams"][0]["millrace"] = {"refresh": True}
    assert len(replica.sync().all("RECORD")) == 2
