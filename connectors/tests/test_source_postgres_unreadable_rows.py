"""A new table with a row that source-postgres cannot send is refused by name, and the other tables continue."""
import concurrent.futures
import time

import postgres
import pytest
from postgres_replica import ITEM, Replica, config_error, table

FILES = "CREATE TABLE files (id int PRIMARY KEY, body text)"
SMALL_ROWS = "INSERT INTO files SELECT n, 'small' FROM generate_series(1, 7000) n"
OVERSIZED_ROW = "INSERT INTO files VALUES (9000, repeat('x', 2000))"


@pytest.fixture
def source(server, database):
    with server.connect(database) as connection:
        connection.execute(ITEM)
        yield connection
        postgres.drop_slot(connection, database)


def add_files(server, database, source, *statements, **config):
    """A capture of `item`, to whose catalog the table `files` was just added."""
    replica = Replica(server, database, **{"fills": True, "row_bytes_max": 2000, "on_gap": "fail", **config})
    replica.sync()
    source.execute(";".join([*statements, "INSERT INTO item VALUES (1, 1)"]))
    replica.choose_all()
    return replica


def states(replica):
    return {one["stream_descriptor"]["name"]: one["stream_state"]
            for one in replica.state[0]["global"]["stream_states"]}


def refusal(replica):
    return states(replica).get("files", {}).get("gaps", {}).get("not_captured", "")


def sync_when_retry_is_due(replica):
    states(replica)["files"]["admission"]["retry_at_ms"] //= 2
    return replica.sync()


def test_an_oversized_row_stops_no_other_table_with_default_settings(server, database, source):
    replica = Replica(server, database)
    replica.sync()
    source.execute(f"{FILES}; INSERT INTO files VALUES (1, repeat('x', 34000000)); INSERT INTO item VALUES (1, 1)")
    replica.choose_all()
    replica.sync()
    assert replica.table("item") == table(source, "item")
    assert '{"id":1} of "public"."files"' in refusal(replica)
    source.execute("UPDATE files SET body = 'link'")
    sync_when_retry_is_due(replica)
    assert replica.table("files") == table(source, "files") and "gaps" not in states(replica)["files"]


@pytest.mark.parametrize("definition, has_marks", [
    (FILES, True), (FILES, False),
    ("CREATE TABLE files (id int, body text); ALTER TABLE files REPLICA IDENTITY FULL", False)])
def test_a_refused_table_is_copied_again_only_after_a_correction(server, database, source, definition, has_marks):
    replica = add_files(server, database, source, definition, SMALL_ROWS, OVERSIZED_ROW, fills=has_marks)
    replica.sync()
    refused = states(replica)["files"]
    assert refused["snapshot"] == "refused" and replica.table("item") == table(source, "item")
    source.execute("UPDATE files SET body = repeat('y', 2000) WHERE id = 9000; DELETE FROM files WHERE id = 1")
    assert not replica.sync().all("RECORD") and not sync_when_retry_is_due(replica).all("RECORD")
    assert states(replica)["files"]["gap_at"] == refused["gap_at"]
    source.execute("DELETE FROM files WHERE id = 9000")
    sync_when_retry_is_due(replica)
    assert states(replica)["files"]["snapshot"] == "complete" and "admission" not in states(replica)["files"]
    if has_marks:
        assert replica.table("files") == table(source, "files") and "gaps" not in states(replica)["files"]
    else:
        assert list(states(replica)["files"]["gaps"]) == ["copied_again"]


@pytest.mark.parametrize("setting, count", [({"on_oversized_row": "skip"}, 0), ({"row_bytes_max": 4000}, 1)])
def test_a_changed_setting_adds_the_table_at_once(server, database, source, setting, count):
    replica = add_files(server, database, source, FILES, OVERSIZED_ROW)
    replica.sync()
    replica.config.update(setting)
    replica.sync()
    assert states(replica)["files"]["snapshot"] == "complete" and len(replica.table("files")) == count
    assert ("gaps" in states(replica)["files"]) == (count == 0)


def test_the_limit_of_the_host_applies_if_it_is_lower(server, database, source):
    replica = add_files(server, database, source, FILES, OVERSIZED_ROW, row_bytes_max=1 << 20)
    for stream in replica.catalog["streams"]:
        stream["millrace"]["record_bytes_max"] = 1500
    replica.sync()
    assert "the host's limit of 1500" in refusal(replica) and replica.table("item") == table(source, "item")


@pytest.mark.parametrize("statement, reason", [
    ("INSERT INTO files VALUES (0, repeat('x', 2000))", '{"id":0}'), ("DROP TABLE files", "does not exist"),
    ("ALTER PUBLICATION millrace DROP TABLE files; ALTER TABLE files SET UNLOGGED", "unlogged")])
@pytest.mark.parametrize("follows", [True, False])
def test_an_obstacle_that_appears_during_the_snapshot_stops_no_other_table(
        server, database, source, statement, reason, follows):
    replica = add_files(server, database, source, FILES, SMALL_ROWS)
    replica.config["follow"] = True
    with replica.confirming() as run:
        assert run.read_until(lambda: states(replica).get("files", {}).get("key"))
    source.execute(f"INSERT INTO item VALUES (2, 2); {statement}; INSERT INTO item VALUES (3, 3)")
    replica.config["follow"] = follows
    with replica.confirming() as run:
        assert run.read_until(lambda: refusal(replica) and len(replica.table("item")) == 3)
    assert reason in refusal(replica) and "files" in refusal(replica)
    assert [record["id"] for record in replica.records if "n" in record] == [1, 2, 3]


def test_ddl_on_a_table_that_is_being_copied_stops_no_other(server, database, source):
    replica = add_files(server, database, source, FILES, SMALL_ROWS.replace("7000", "300000"))
    replica.config["follow"] = True
    with replica.confirming() as run:
        assert run.read_until(lambda: "files" in states(replica))
        run.process.stdout.peek()
        time.sleep(1.5)  # the unread output blocks the first chunk for longer than a slice
        assert run.read_until(lambda: states(replica)["files"].get("key"))
        with concurrent.futures.ThreadPoolExecutor() as pool:  # the statement waits for the current chunk
            pool.submit(source.execute, "ALTER TABLE files REPLICA IDENTITY NOTHING; INSERT INTO item VALUES (2, 2)")
            assert run.read_until(lambda: refusal(replica) and len(replica.table("item")) == 2)
    assert "REPLICA IDENTITY" in refusal(replica)


def test_invalid_text_in_a_new_table_stops_no_other(server, database):
    name = f"{database}_ascii"
    with server.connect(database) as connection:
        connection.execute(f"CREATE DATABASE {name} ENCODING 'SQL_ASCII' LOCALE 'C' TEMPLATE template0")
    with server.connect(name) as source:
        source.execute(ITEM)
        replica = add_files(server, name, source, FILES, SMALL_ROWS, r"INSERT INTO files VALUES (9000, E'\xe9')")
        replica.sync()
        assert "UTF-8" in refusal(replica) and replica.table("item") == [{"id": 1, "n": 1}]
        assert not sync_when_retry_is_due(replica).all("RECORD")
        source.execute("DELETE FROM files WHERE id > 1")
        sync_when_retry_is_due(replica)
        assert replica.table("files") == [{"id": 1, "body": "small"}]
        postgres.drop_slot(source, name)


def test_the_run_fails_if_the_table_cannot_be_left_out(server, database, source):
    replica = add_files(server, database, source, FILES, OVERSIZED_ROW)
    files, item = replica.catalog["streams"]
    files["millrace"]["refresh"] = True  # the host would delete the rows that the run has not sent
    assert "row_bytes_max" in config_error(replica)
    del files["millrace"]["refresh"]
    replica.sync()
    replica.catalog["streams"] = [files]
    assert "row_bytes_max" in config_error(replica)
    replica.catalog["streams"] = [files, item]
    source.execute("DELETE FROM files")
    sync_when_retry_is_due(replica)
    source.execute(OVERSIZED_ROW)  # the table is now captured
    assert "row_bytes_max" in config_error(replica)
