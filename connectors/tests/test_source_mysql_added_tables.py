"""Adding a table to source-mysql never stops the tables that it already captures."""
import host
import pytest
from mysql_replica import Replica

SMALL_ROWS = "INSERT INTO files VALUES " + ", ".join(f"({key}, 'small')" for key in range(1, 9000))
OVERSIZED_ROW = "INSERT INTO files VALUES (9000, repeat('x', 2000))"


@pytest.fixture
def replica(mysql, mysql_database):
    """A capture of `item`, to whose catalog the empty table `files` was just added."""
    replica = Replica(mysql, mysql_database, row_bytes_max=2000)
    replica.execute("CREATE TABLE item (id int PRIMARY KEY, n int)")
    replica.sync()
    replica.execute("CREATE TABLE files (id int PRIMARY KEY, body text)", "INSERT INTO item VALUES (1, 1)")
    replica.tables.append("files")
    return replica


def state_of(replica, name="files"):
    return next((one["stream_state"] for one in replica.state[0]["global"]["stream_states"]
                 if one["stream_descriptor"]["name"] == name), {})


def refusal(replica):
    return state_of(replica).get("gaps", {}).get("not_captured", "")


@pytest.mark.parametrize("statement, reason, remedy", [
    ("ALTER TABLE files ENGINE = MyISAM", "MyISAM", "ALTER TABLE files ENGINE = InnoDB"),
    ("RENAME TABLE files TO other", "does not exist", "RENAME TABLE other TO files"),
    (OVERSIZED_ROW, '{"id":9000}', "UPDATE files SET body = 'link'")])
def test_a_table_is_refused_by_name_until_its_obstacle_is_gone(replica, statement, reason, remedy):
    replica.execute("INSERT INTO files VALUES (1, 'one')", statement)
    replica.sync()
    replica.assert_equal()
    assert "`files` is not captured" in refusal(replica) and reason in refusal(replica)
    replica.config["follow"] = True
    replica.execute("INSERT INTO item VALUES (2, 2)")
    with host.start("source-mysql", "read", **replica.files()) as process:
        try:
            replica.store(process.stdout, until=lambda _: len(replica.rows()) == 2)
            replica.execute(remedy)
            replica.store(process.stdout)
            assert process.wait() == 0
        finally:
            process.kill()
    replica.config["follow"] = False
    state_of(replica)["admission"]["retry_at_ms"] //= 2
    replica.sync()
    replica.assert_equal("files")
    assert not {"gaps", "admission"} & state_of(replica).keys()


@pytest.mark.parametrize("has_key", [True, False])
def test_a_partly_copied_table_is_copied_again_only_after_a_correction(replica, has_key):
    replica.execute(SMALL_ROWS, OVERSIZED_ROW, "DO 0" if has_key else "ALTER TABLE files DROP PRIMARY KEY")
    assert len(replica.sync()) > 1
    replica.assert_equal()
    assert replica.sync() == []
    state_of(replica)["admission"]["retry_at_ms"] //= 2
    assert replica.sync() == [] and "row_bytes_max" in refusal(replica)
    replica.config["row_bytes_max"] = 4000
    assert len(replica.sync()) == 9000
    assert list(state_of(replica)["gaps"]) == ["copied_again"]  # this host does not accept marks


def test_an_oversized_change_during_the_first_snapshot_stops_no_other_table(replica):
    files = replica.files()
    for stream in files["catalog"]["streams"]:
        stream["millrace"] = {"snapshots": stream["stream"]["name"] == "files"}
    lines = host.run("source-mysql", "read", **files).stdout.splitlines()
    replica.store(lines, until=lambda _: state_of(replica).get("snapshot") == "complete")
    replica.execute("BEGIN", "INSERT INTO item VALUES (2, 2)", OVERSIZED_ROW, "INSERT INTO item VALUES (3, 3)",
                    "COMMIT")
    result = host.run("source-mysql", "read", **{**files, "state": replica.state})
    replica.store(result.stdout.splitlines())
    assert result.code == 0 and '{"id":9000}' in refusal(replica)
    assert [record["data"]["id"] for record in replica.records] == [1, 2, 3]
