"""source-postgres never makes the application's writes fail, and either delivers every row or reports the gap."""
import json
import shutil
import subprocess
import threading
import time

import host
import postgres
import pytest
from postgres_replica import ITEM, LONG, Replica, config_error, fix, table, warnings

from support.polling import until

PARTITIONS = ("CREATE TABLE item (id int {key}, n int NOT NULL) PARTITION BY RANGE (id);"
              "CREATE TABLE item_1 PARTITION OF item FOR VALUES FROM (0) TO (10)")
KEYED = PARTITIONS.format(key="PRIMARY KEY")
KEYLESS = PARTITIONS.format(key="") + "; ALTER TABLE item REPLICA IDENTITY FULL"
LARGE = "repeat('x', 2500)"
long = pytest.mark.skipif(not LONG, reason="runs only in `make test-long`")


def variants(cases):
    """Runs the first case in every test run, and the others only in the long suite."""
    return [pytest.param(*case if isinstance(case, tuple) else [case], marks=[long] if index else [])
            for index, case in enumerate(cases)]


@pytest.fixture
def source(server, database):
    with server.connect(database) as connection:
        yield connection
        for slot, in connection.execute("SELECT slot_name FROM pg_replication_slots WHERE database = %s", [database]):
            postgres.drop_slot(connection, slot)


@pytest.fixture
def replica(server, database, source):
    return Replica(server, database)


def check(replica):
    [status] = host.run("source-postgres", "check", config=replica.config).all("CONNECTION_STATUS")
    if status["status"] == "SUCCEEDED":  # the first line describes the server
        advice = status.pop("message").partition("\n")[2]
        status.update({"message": advice} if advice else {})
    return status


@pytest.mark.parametrize("version, schema, culprit", variants([
    (13, KEYLESS, "item_1"),
    (13, f"{KEYED}; ALTER TABLE item_1 REPLICA IDENTITY NOTHING", "item_1"),
    (13, f"{KEYED}; CREATE UNIQUE INDEX other ON item_1 (n); ALTER TABLE item_1 REPLICA IDENTITY USING INDEX other",
     "item_1"),
    (13, f"{KEYED}; ALTER TABLE item_1 SET UNLOGGED", "item_1"),
    (13, f"{ITEM}; CREATE TABLE log (n int); CREATE PUBLICATION millrace FOR ALL TABLES WITH (publish = 'insert')",
     "log"),
    (18, f"{ITEM}; ALTER TABLE item ADD g int GENERATED ALWAYS AS (n) STORED, REPLICA IDENTITY FULL;"
         "CREATE PUBLICATION millrace", '"g"'),
    (18, "CREATE TABLE item (id int, n int, g int GENERATED ALWAYS AS (n) STORED);"
         "ALTER TABLE item REPLICA IDENTITY FULL; CREATE PUBLICATION millrace", '"g"'),
    (18, f"{ITEM}; ALTER TABLE item ADD g int GENERATED ALWAYS AS (n) VIRTUAL, REPLICA IDENTITY FULL", '"g"'),
]), ids=["keyless partition", "no identity", "other identity", "unlogged", "inserts only", "stored", "keyless stored",
         "virtual"])
def test_an_unsafe_table_is_rejected_with_sql_that_fixes_it(source, replica, version, schema, culprit):
    if source.info.server_version < version * 10000:
        pytest.skip(f"requires PostgreSQL {version}")
    source.execute(f"{schema}; INSERT INTO item VALUES (1, 1), (2, 2)")
    replica.config["allow_partial_tables"] = True
    message = config_error(replica)
    assert culprit in message
    assert fix(message) in check(replica)["message"]
    source.execute("UPDATE item SET n = n + 10")
    source.execute(fix(message))
    assert check(replica) == {"status": "SUCCEEDED"}
    replica.sync()
    source.execute("DELETE FROM item WHERE id = 2")
    replica.sync()
    assert [(row["id"], row["n"]) for row in replica.table("item")] == [(1, 11)]


@pytest.mark.parametrize("entry", variants([
    "item (id); ALTER TABLE item REPLICA IDENTITY FULL", "item WHERE (n > 0)", "item (n)"]))
def test_check_fails_for_a_filter_that_blocks_writes(source, replica, entry):
    source.execute(f"{ITEM}; INSERT INTO item VALUES (1, 1); CREATE PUBLICATION millrace FOR TABLE {entry}")
    status = check(replica)
    assert status["status"] == "FAILED"
    source.execute(fix(status["message"]))
    source.execute("UPDATE item SET n = 2")
    assert check(replica) == {"status": "SUCCEEDED"}


def test_an_inheriting_table_is_not_published_with_its_parent(source, replica):
    source.execute(f"{ITEM}; CREATE TABLE child () INHERITS (item); INSERT INTO child VALUES (1, 1)")
    replica.config["allow_partial_tables"] = True
    replica.sync()
    source.execute("UPDATE item SET n = 2")
    source.execute("ALTER PUBLICATION millrace ADD TABLE child")  # An existing publication can have it.
    assert 'ALTER TABLE "public"."child" REPLICA IDENTITY FULL' in warnings(replica.sync())


def test_a_table_that_inherits_later_causes_a_warning_in_every_sync_mode(source, replica):
    source.execute(ITEM)
    assert "inherit" not in warnings(replica.sync())
    source.execute("CREATE TABLE child () INHERITS (item)")
    assert "inherit" in warnings(replica.sync())
    replica.catalog["streams"][0]["sync_mode"] = "full_refresh"
    assert "inherit" in warnings(replica.sync())


@pytest.mark.parametrize("change, cause", [
    ("CREATE TABLE child () INHERITS (item)", "inherit"),
    ("ALTER TABLE item ADD g int GENERATED ALWAYS AS (n) STORED; CREATE PUBLICATION millrace", '"g"')])
def test_a_partial_table_is_refused_by_name_until_it_is_allowed_or_already_captured(source, replica, change, cause):
    def is_offered():
        replica.choose_all()
        return ("public", "item") in replica.keys

    source.execute(f"{ITEM}; {change}")
    message = check(replica)["message"]
    assert not is_offered() and '"item"' in message and cause in message and "allow_partial_tables" in message
    replica.config["allow_partial_tables"] = True
    assert is_offered() and cause not in warnings(replica.sync())
    del replica.config["allow_partial_tables"]
    assert is_offered() and cause in warnings(replica.sync())


def test_a_new_publication_includes_stored_generated_columns(source, replica):
    if source.info.server_version < 180000:
        pytest.skip("requires PostgreSQL 18")
    source.execute(f"{ITEM}; ALTER TABLE item ADD g int GENERATED ALWAYS AS (n) STORED; INSERT INTO item VALUES (1, 1)")
    replica.sync()
    source.execute("INSERT INTO item VALUES (2, 2)")
    assert not warnings(replica.sync()) and replica.table("item") == table(source, "item")


def test_a_unique_index_is_proposed_as_the_replica_identity(source, replica):
    source.execute("CREATE TABLE item (id int NOT NULL, n int NOT NULL, code int UNIQUE, UNIQUE (id, n));"
                   "CREATE UNIQUE INDEX ON item (id) WHERE id > 0; INSERT INTO item VALUES (1, 1), (2, 2)")
    source.execute(fix(check(replica)["message"]))
    replica.sync()
    assert replica.keys["public", "item"] == ["id", "n"]


def test_an_enum_value_that_is_renamed_between_runs_is_repaired(source, replica):
    source.execute("CREATE TYPE mood AS ENUM ('sad'); CREATE TYPE day AS (mood mood);"
                   "CREATE TABLE item (id int PRIMARY KEY, v day); INSERT INTO item VALUES (1, '(sad)')")
    replica.fills = True
    replica.sync()
    source.execute("ALTER TYPE mood ADD VALUE 'calm' BEFORE 'sad'")
    assert replica.sync().all("RECORD") == []
    source.execute("ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'")
    replica.sync()
    assert replica.table("item") == [{"id": 1, "v": "(blue)"}]
    del replica.state[0]["global"]["stream_states"][0]["stream_state"]["fingerprint"]["labels"]  # an earlier release
    assert replica.sync().all("RECORD") == []


def test_a_following_run_rereads_only_the_tables_with_a_renamed_enum_value(source, replica):
    source.execute("""
        CREATE TYPE mood AS ENUM ('sad'); CREATE TYPE size AS ENUM ('small'); CREATE DOMAIN moods AS mood[];
        CREATE TABLE extended (id int PRIMARY KEY, v size); INSERT INTO extended VALUES (1, 'small');
        CREATE TABLE nested (id int PRIMARY KEY, v moods); INSERT INTO nested VALUES (1, '{sad}');
        CREATE TABLE plain (id int PRIMARY KEY, v mood); INSERT INTO plain VALUES (1, 'sad')""")
    replica.sync()
    replica.config.update(follow=True, follow_minutes_max=1, on_gap="reread")
    for stream in replica.catalog["streams"]:
        stream["millrace"] = {"snapshots": True}
    with host.start("source-postgres", "read", **replica.files()) as process:
        messages = map(json.loads, process.stdout)
        next(message for message in messages if message["type"] == "STATE")
        source.execute("ALTER TYPE size ADD VALUE 'large'; ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'")
        records = (message["record"] for message in messages if message["type"] == "RECORD")
        found = {record["stream"]: record["data"]["v"] for record in (next(records), next(records))}
        process.kill()
    assert found == {"nested": ["blue"], "plain": "blue"}


def test_a_following_run_logs_every_repair_that_has_the_same_cause(source, replica):
    source.execute(f"{ITEM}; INSERT INTO item VALUES (1, 0)")
    replica.sync()
    replica.config.update(follow=True, follow_minutes_max=1, on_gap="reread")
    replica.catalog["streams"][0]["millrace"] = {"snapshots": True}
    with host.start("source-postgres", "read", **replica.files()) as process:
        messages = map(json.loads, process.stdout)
        next(message for message in messages if message["type"] == "STATE")
        for number in (1, 2):
            source.execute(f"ALTER PUBLICATION millrace DROP TABLE item; UPDATE item SET n = {number};"
                           "ALTER PUBLICATION millrace ADD TABLE item")
            logs, is_copied = [], False
            for message in messages:
                if message["type"] == "LOG":
                    logs.append(message["log"]["message"])
                elif message["type"] == "RECORD":
                    is_copied |= message["record"]["data"]["n"] == number
                elif (is_copied and message["type"] == "STATE"
                      and "mark" not in message["state"]["global"]["stream_states"][0]["stream_state"]):
                    break
            assert is_copied
            assert sum("A new snapshot repairs the stream" in line for line in logs) == 1
        process.kill()


def test_later_ddl_that_blocks_writes_is_reported_even_after_a_fallback_to_full_refresh(source, replica):
    source.execute(ITEM)
    replica.sync()
    source.execute("ALTER TABLE item DROP CONSTRAINT item_pkey")
    assert fix(config_error(replica)) == 'ALTER TABLE "public"."item" REPLICA IDENTITY FULL'
    replica.catalog["streams"][0]["sync_mode"] = "full_refresh"
    assert fix(config_error(replica)) == 'ALTER TABLE "public"."item" REPLICA IDENTITY FULL'
    replica.state = None
    assert fix(config_error(replica)) == 'ALTER TABLE "public"."item" REPLICA IDENTITY FULL'


def test_row_level_security_is_rejected_unless_it_shows_every_row(source, database, replica):
    user = replica.config["username"] = f"reader_{database}"
    password = postgres.PASSWORD.replace("'", "''")
    source.execute(f"{ITEM}; INSERT INTO item VALUES (1, 1), (2, 2); ALTER TABLE item ENABLE ROW LEVEL SECURITY;"
                   f"CREATE ROLE {user} LOGIN REPLICATION PASSWORD '{password}'; GRANT SELECT ON item TO {user};"
                   "CREATE PUBLICATION millrace FOR TABLE item")
    assert check(replica)["status"] == "FAILED"
    replica.choose_all()
    replica.catalog["streams"][0]["sync_mode"] = "full_refresh"
    assert "BYPASSRLS" in config_error(replica)
    source.execute("CREATE POLICY visible ON item USING (id = 1)")
    assert "BYPASSRLS" in warnings(host.run("source-postgres", "read", **replica.files()))
    replica.choose_all()
    assert "BYPASSRLS" in config_error(replica)
    source.execute("ALTER POLICY visible ON item USING (true)")
    replica.sync()
    assert replica.table("item") == table(source, "item")


def test_the_copy_honours_the_column_list_and_row_filter(source, replica):
    source.execute(f"{ITEM}; INSERT INTO item VALUES (1, 1), (20, 2), (21, 3);"
                   "CREATE PUBLICATION millrace FOR TABLE item (id) WHERE (id % 20 = 1 OR id < 0)")
    replica.sync()
    assert replica.table("item") == [{"id": 1}, {"id": 21}]
    assert "n" not in replica.catalog["streams"][0]["stream"]["json_schema"]["properties"]
    source.execute("ALTER PUBLICATION millrace DROP TABLE item")
    assert "column list" in config_error(replica)


@pytest.mark.parametrize("members, begin, end", variants([
    ("TABLE item", "ALTER PUBLICATION millrace DROP TABLE item", "ALTER PUBLICATION millrace ADD TABLE item"),
    ("TABLE item", "DROP PUBLICATION millrace", "CREATE PUBLICATION millrace FOR TABLE item"),
    ("TABLE item", "ALTER PUBLICATION millrace SET (publish = 'delete')",
     "ALTER PUBLICATION millrace SET (publish = 'insert, update, delete, truncate')"),
    ("TABLES IN SCHEMA public", "CREATE SCHEMA away; ALTER TABLE item SET SCHEMA away; SET search_path = away, public",
     "ALTER TABLE item SET SCHEMA public"),
]), ids=["table removed", "publication dropped", "operations omitted", "schema changed"])
def test_a_publication_gap_between_runs_causes_a_new_copy(source, replica, members, begin, end):
    source.execute(f"{ITEM}; INSERT INTO item VALUES (1, 1); CREATE PUBLICATION millrace FOR {members}")
    replica.sync()
    for statement in (begin, "INSERT INTO item VALUES (2, 2); UPDATE item SET n = 5", end):
        source.execute(statement)
    assert '"item"' in warnings(replica.sync())
    assert replica.table("item") == table(source, "item")
    assert replica.sync().all("RECORD") == []


def test_only_an_attached_partition_is_copied_and_older_deletes_come_first(source, replica):
    source.execute(f"{KEYED}; INSERT INTO item VALUES (1, 1), (2, 2)")
    replica.sync()
    source.execute("CREATE TABLE item_2 PARTITION OF item FOR VALUES FROM (10) TO (20);"
                   "INSERT INTO item VALUES (11, 1); DELETE FROM item WHERE id = 2")
    source.execute("CREATE TABLE item_3 (LIKE item); INSERT INTO item_3 VALUES (21, 1);"
                   "ALTER TABLE item ATTACH PARTITION item_3 FOR VALUES FROM (20) TO (30)")
    result = replica.sync()
    assert [record["data"]["id"] for record in result.all("RECORD")] == [11, 2, 21]
    assert warnings(result) == ""
    assert replica.table("item") == table(source, "item")


@pytest.mark.parametrize("statements, cause", variants([
    (["TRUNCATE item_1"], "truncated"),
    (["DROP TABLE item_1"], "dropped"),
    (["CREATE TABLE item_2 PARTITION OF item DEFAULT", "INSERT INTO item VALUES (11, 1)", "DROP TABLE item_2"],
     "dropped"),
    (["ALTER TABLE item DETACH PARTITION item_1", "ALTER TABLE item ATTACH PARTITION item_1 DEFAULT"], "detached"),
    (["ALTER TABLE item ALTER n TYPE int USING n + 1"], "converted"),
    (["ALTER TABLE item ADD size int DEFAULT 5"], '"size"'),
]), ids=["truncate", "drop", "short-lived partition", "reattach", "convert", "default"])
def test_ddl_that_changes_rows_without_wal_records_is_reported(source, replica, statements, cause):
    source.execute(f"{KEYED}; INSERT INTO item VALUES (1, 1)")
    replica.sync()
    for statement in statements:
        source.execute(statement)
    assert cause in warnings(replica.sync())


def test_a_following_run_copies_an_attached_partition_and_reports_blocked_writes(source, replica):
    source.execute(KEYED)
    replica.sync()
    replica.config.update(follow=True, follow_minutes_max=1)
    with host.start("source-postgres", "read", **replica.files()) as process:
        messages = map(json.loads, process.stdout)
        next(message for message in messages if message["type"] == "STATE")
        source.execute("CREATE TABLE item_2 (LIKE item); INSERT INTO item_2 VALUES (11, 1)")
        source.execute("ALTER TABLE item ATTACH PARTITION item_2 DEFAULT")
        assert next(message for message in messages if message["type"] == "RECORD")["record"]["data"]["id"] == 11
        source.execute("ALTER TABLE item_2 REPLICA IDENTITY NOTHING")
        error = list(messages)[-1]["trace"]["error"]
    assert fix(error["message"]) == 'ALTER TABLE "public"."item_2" REPLICA IDENTITY DEFAULT'


def test_changes_under_a_temporary_table_name_arrive(source, replica):
    source.execute(ITEM)
    replica.sync()
    source.execute("ALTER TABLE item RENAME TO away; INSERT INTO away VALUES (1, 1); ALTER TABLE away RENAME TO item")
    replica.sync()
    assert replica.table("item") == table(source, "item")


@pytest.mark.parametrize("identity", variants(["DEFAULT", "FULL"]))
@pytest.mark.parametrize("other_change", variants(["", ", DROP unused"]))
def test_changes_before_a_rename_arrive_with_the_new_key_and_their_large_values(
        source, replica, identity, other_change):
    replica.fills = True
    source.execute(f"{ITEM}; ALTER TABLE item ADD unused int, ADD body text, ALTER body SET STORAGE EXTERNAL,"
                   f" REPLICA IDENTITY {identity}")
    source.execute(f"INSERT INTO item SELECT i, 0, 0, {LARGE} FROM generate_series(1, 2) i")
    replica.sync()
    source.execute("DELETE FROM item WHERE id = 1; UPDATE item SET n = 1")
    source.execute("ALTER TABLE item RENAME id TO item_id; ALTER TABLE item RENAME body TO text;"
                   f"ALTER TABLE item ALTER n SET DEFAULT 0{other_change}")
    replica.choose_all()
    result = replica.sync()
    deleted, updated = [record["data"] for record in result.all("RECORD")]
    assert (deleted["item_id"], updated["item_id"]) == (1, 2)
    assert updated.get("text", updated.get("body")) == "x" * 2500
    assert '"item_id"' in warnings(result)


@pytest.mark.parametrize("schema", [
    f"CREATE TABLE item (id text PRIMARY KEY, n int, body text); ALTER TABLE item ALTER id SET STORAGE EXTERNAL,"
    f" ALTER body SET STORAGE EXTERNAL; INSERT INTO item VALUES ({LARGE}, 1, {LARGE})",
    f"{KEYED}; ALTER TABLE item ADD body text, REPLICA IDENTITY FULL; ALTER TABLE item ALTER body SET STORAGE EXTERNAL;"
    f"INSERT INTO item VALUES (1, 1, {LARGE})",
], ids=["out-of-line key", "full identity only on the root"])
def test_unchanged_large_values_do_not_become_null(source, replica, schema):
    replica.fills = True
    source.execute(schema)
    replica.sync()
    for statement in ("UPDATE item SET n = 2", "UPDATE item SET id = '2'"):
        source.execute(statement)
        replica.sync()
        assert replica.table("item") == table(source, "item")


@long
def test_server_timeouts_do_not_end_a_copy(source, database, replica):
    source.execute(f"{ITEM}; INSERT INTO item SELECT i, i FROM generate_series(1, 4000) i")
    replica.choose_all()
    timeouts = "^(statement|transaction|idle_.*session)_timeout"
    for name, in source.execute("SELECT name FROM pg_settings WHERE name ~ %s", [timeouts]):
        source.execute(f"ALTER DATABASE {database} SET {name} = '1s'")
    with host.start("source-postgres", "read", **replica.files()) as process:
        next(line for line in process.stdout if b'"RECORD"' in line)
        time.sleep(1.5)  # the unread output blocks the copy for longer than the timeouts
        assert sum(b'"RECORD"' in line for line in process.stdout) == 3999
        assert process.wait() == 0


def test_the_state_of_an_earlier_release_resumes_without_a_new_copy(source, replica):
    source.execute(f"{KEYED}; INSERT INTO item VALUES (1, 1), (2, 2)")
    replica.sync()
    saved = replica.state[0]["global"]
    saved["shared_state"] = {"lsn": saved["shared_state"]["lsn"]}
    for stream in saved["stream_states"]:
        stream["stream_state"] = {name: stream["stream_state"][name] for name in ("lsn", "snapshot")}
    source.execute("DELETE FROM item WHERE id = 1; UPDATE item SET n = 3")
    source.execute("ALTER TABLE item RENAME id TO item_id; ALTER TABLE item DROP n, ADD size int")
    replica.choose_all()
    records = [record["data"] for record in replica.sync().all("RECORD")]
    assert [(data["item_id"], data.get("n"), data.get("size")) for data in records] == [(1, None, None), (2, 3, None)]
    assert "fingerprint" in replica.state[0]["global"]["stream_states"][0]["stream_state"]


@pytest.fixture(scope="module")
def own_server():
    server = postgres.Server()
    server.start()
    yield server
    server.remove()


def promote(server):
    """Starts the stopped server on a new timeline."""
    (server.directory / "data/standby.signal").touch()
    server.start()
    with server.connect("postgres") as connection:
        connection.execute("SELECT pg_promote()")


@pytest.mark.parametrize("rows_after, is_promoted", variants([(3000, False), (1, False), (3000, True)]))
def test_a_restored_database_is_detected(own_server, rows_after, is_promoted):
    server, database = own_server, own_server.create_database()
    replica, data, backup = Replica(server, database), server.directory / "data", server.directory / "backup"

    def execute(statement):
        with server.connect(database) as connection:
            connection.execute(statement)

    execute(ITEM)
    replica.sync()
    execute("INSERT INTO item VALUES (0)")
    replica.sync()
    server.stop()
    subprocess.run(["cp", "-a", data, backup], check=True)
    server.start()
    execute("INSERT INTO item SELECT generate_series(1, 500)")
    replica.sync()  # a restart is not a restore
    server.stop("immediate")
    shutil.rmtree(data)
    backup.rename(data)
    promote(server) if is_promoted else server.start()
    execute(f"INSERT INTO item SELECT generate_series(1, {rows_after})")
    assert "restored" in config_error(replica)
    replica.state, replica.rows = None, {}
    replica.sync()
    server.stop()
    promote(server)  # a failover that loses nothing
    execute("INSERT INTO item VALUES (-1)")
    replica.sync()
    assert len(replica.table("item")) == rows_after + 2


def test_a_large_value_is_looked_up_only_after_its_transaction_is_visible(own_server):
    server, database = own_server, own_server.create_database()
    replica = Replica(server, database, fills=True)
    with server.connect(database) as source, server.connect(database) as writer:
        source.execute(f"{ITEM}; ALTER TABLE item ADD body text, ALTER body SET STORAGE EXTERNAL")
        replica.sync()
        source.execute("ALTER SYSTEM SET synchronous_standby_names = 'absent'")
        source.execute("SELECT pg_reload_conf()")
        while writer.execute("SHOW synchronous_standby_names").fetchone() != ("absent",):
            time.sleep(0.01)
        source.execute("CHECKPOINT")  # commits wait only after the checkpointer has loaded the setting too
        commit = threading.Thread(
            target=writer.execute, args=[f"INSERT INTO item VALUES (1, 1, {LARGE}); UPDATE item SET n = 2"])
        commit.start()

        def wait_for(condition):
            query = f"SELECT count(*) FROM pg_stat_activity WHERE {condition}"
            until(lambda: source.execute(query).fetchone()[0], query, seconds=60, interval=0.01, error=AssertionError)

        try:
            wait_for("wait_event = 'SyncRep'")
            process = host.start("source-postgres", "read", **replica.files())
            wait_for("application_name = 'source-postgres' AND query LIKE '%txid_current_snapshot%'")
        finally:
            source.execute("ALTER SYSTEM RESET synchronous_standby_names")
            source.execute("SELECT pg_reload_conf()")
            commit.join()
        for line in process.communicate()[0].splitlines():
            replica.take(json.loads(line))
        assert replica.table("item") == table(source, "item")
