"""source-mysql: a copy that is built from its records equals the table, or the connector reports why not."""
import concurrent.futures
import contextlib
import subprocess
import threading
import time

import host
import postgres
import pytest
from millrace_connectors.source_mysql.statements import NO_BACKSLASH_ESCAPES, Statement
from mysql_replica import Replica, columns, long

NUMBERS = ("(WITH RECURSIVE s (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM s WHERE i < 119)"
           " SELECT a.i * 120 + b.i AS i FROM s a, s b) numbers")
XA_PREPARE = ["XA START 'x'", "UPDATE item SET n = 7", "XA END 'x'", "XA PREPARE 'x'"]


@pytest.fixture
def unsynced(mysql, mysql_database):
    replica = Replica(mysql, mysql_database)
    replica.execute("CREATE TABLE item (id int PRIMARY KEY, n int)", "INSERT INTO item VALUES (1, 1), (2, 2), (3, 3)")
    return replica


@pytest.fixture
def replica(unsynced):
    unsynced.sync()
    return unsynced


@contextlib.contextmanager
def settings(mysql, **values):
    def assign(values):
        mysql.execute(None, *(f"SET GLOBAL {name} = {value!r}" for name, value in values.items()))

    before = {name: mysql.execute(None, f"SELECT @@global.{name}")[0][0] for name in values}
    assign(values)
    try:
        yield
    finally:
        assign(before)


def test_discover_and_full_refresh(unsynced):
    [stream] = host.run("source-mysql", "discover", config=unsynced.config).all("CATALOG")[0]["streams"]
    assert (stream["name"], stream["source_defined_primary_key"]) == ("item", [["id"]])
    assert list(stream["json_schema"]["properties"]) == list(unsynced.sync()[0])
    records = host.run("source-mysql", "read", **unsynced.files("full_refresh")).all("RECORD")
    assert [record["data"] for record in records] == [{"id": key, "n": key} for key in (1, 2, 3)]


def test_committed_changes_are_sent_once_with_increasing_positions(replica):
    replica.execute("UPDATE item SET id = id - 1", "FLUSH BINARY LOGS", "BEGIN", "DELETE FROM item", "ROLLBACK",
                    "CREATE TABLE other AS SELECT * FROM item", "TRUNCATE other", *XA_PREPARE, "XA COMMIT 'x'",
                    "XA START 'y'", "DELETE FROM item WHERE id = 0", "XA END 'y'", "XA COMMIT 'y' ONE PHASE")
    records = replica.sync()
    assert [columns(data) for data in records[:2]] == [{"id": 1}, {"id": 0, "n": 1}]
    positions = [data["_ab_cdc_lsn"] for data in records]
    assert positions == sorted(set(positions)) and len(positions) == 10
    replica.assert_equal()
    assert replica.sync() == []


def test_server_defaults_and_log_encodings_do_not_affect_records(mysql, replica):
    compression = {"log_bin_compress": 1, "log_bin_compress_min_len": 10} if mysql.is_mariadb else {}
    with settings(mysql, binlog_checksum="NONE", sql_mode="ANSI", sql_select_limit=1, **compression):
        replica.execute("DELETE FROM item WHERE id > 1", 'ALTER TABLE "item" ADD m int DEFAULT 4')
        replica.sync()
        replica.execute("INSERT INTO item VALUES (8, 8, 8), (9, 9, 9)", "UPDATE item SET n = 0 WHERE id = 8")
    replica.execute("DELETE FROM item WHERE id = 9")
    replica.sync()
    replica.assert_equal()


def test_a_stream_that_is_added_later_gets_no_changes_from_before_its_snapshot(replica):
    replica.execute("CREATE TABLE late (id int)", "TRUNCATE late", "INSERT INTO late VALUES (7), (7)",
                    "DELETE FROM item WHERE id = 1")
    replica.tables.append("late")
    assert [data["id"] for data in replica.sync()] == [7, 7, 1]


def test_the_snapshot_is_consistent_and_does_not_block_writers(mysql, unsynced):
    unsynced.execute(f"CREATE TABLE large AS SELECT i AS id FROM {NUMBERS}")
    unsynced.tables = ["large", "item"]
    with host.start("source-mysql", "read", **unsynced.files()) as process:
        unsynced.store(process.stdout, until=lambda state: True)  # the connector now blocks on the full pipe
        unsynced.execute("UPDATE item SET n = 9", "INSERT INTO large VALUES (-1)")
        unsynced.store(process.stdout)
    item = [one["data"]["n"] for one in unsynced.records if one["stream"] == "item"]
    assert item == ([1, 2, 3, 9, 9, 9] if mysql.is_mariadb else [9, 9, 9])  # MySQL has one snapshot per table
    assert len(unsynced.records) - len(item) == 14_401


@long
def test_overlapping_writers_do_not_starve_the_snapshot(unsynced):
    stop = threading.Event()

    def write(key):
        while not stop.is_set():
            unsynced.execute("BEGIN", f"UPDATE item SET n = n + 1 WHERE id = {key}", f"DO SLEEP(0.{key}7)", "COMMIT")

    with concurrent.futures.ThreadPoolExecutor() as pool:
        writers = pool.map(write, (1, 2, 3))
        try:
            assert any(host.run("source-mysql", "read", **unsynced.files()).code == 0 for _ in range(5))
        finally:
            stop.set()
        list(writers)  # raises if a writer failed


@pytest.mark.parametrize("kind, value, resumes", [
    ("varchar(9) CHARSET latin1 COLLATE latin1_german1_ci", "ELT(i % 4 + 1, 'a', 'É', 'f''', 'Z')", True),
    ("bigint unsigned", "18446744073709551610 + i % 4", True),
    ("enum('z','m','b','a')", "i % 4 + 1", False),
    pytest.param("binary(2)", "CHAR(250 + i % 4)", True, marks=long),
    pytest.param("timestamp(3)", "FROM_UNIXTIME(1000000 + i % 4 / 10)", True, marks=long),
], ids=["text", "integer", "enum", "binary", "timestamp"])
def test_an_interrupted_snapshot_misses_no_row(mysql, mysql_database, kind, value, resumes):
    replica = Replica(mysql, mysql_database)
    replica.execute(f"CREATE TABLE item (id int, part {kind}, pad char(20), PRIMARY KEY (part, id))",
                    f"INSERT INTO item SELECT i, {value}, REPEAT('x', 20) FROM {NUMBERS}")
    first = replica.sync(until=lambda state: state["last_key"])
    assert 0 < len(first) < 14_400
    replica.execute("DELETE FROM item WHERE id = 0")
    assert len(replica.sync()) == (14_401 - len(first) if resumes else 14_400)
    assert [row[0] for row in replica.rows()] == list(range(1, 14_400))


def test_ddl_that_rewrites_rows_copies_the_table_again(replica):
    for key, clause in enumerate(["ADD m int DEFAULT 5 AFTER id", "MODIFY n varchar(9), MODIFY id bigint", "DROP m"]):
        replica.execute(f"INSERT INTO item (id, n) VALUES ({key + 10}, 0)", f"ALTER TABLE item {clause}",
                        f"DELETE FROM item WHERE id = {key}")
        replica.sync()
        replica.assert_equal()
    replica.execute("ALTER TABLE item ADD j json, ADD INDEX (n)", "UPDATE item SET j = '[]' WHERE id = 3")
    assert [columns(data) for data in replica.sync()] == [{"id": 3, "n": "3", "j": []}]


@pytest.mark.parametrize("statements, cause", [
    (["TRUNCATE item"], "truncated"),
    (["CREATE TABLE new LIKE item", "RENAME TABLE item TO old, new TO item"], "replaced"),
    (["DROP TABLE item", "CREATE TABLE item (id int PRIMARY KEY, n int)"], "dropped"),
    (["ALTER TABLE item PARTITION BY HASH (id) PARTITIONS 2", "ALTER TABLE item TRUNCATE PARTITION p0"], "removed"),
    (["ALTER TABLE item DROP PRIMARY KEY, ADD PRIMARY KEY (n)"], "key"),
    (["SET binlog_format = STATEMENT", "DELETE FROM item"], "binlog_format"),
    (["SET binlog_row_image = MINIMAL", "UPDATE item SET n = 0"], "binlog_row_image"),
    (["SET GLOBAL binlog_row_metadata = MINIMAL", "DELETE FROM item", "SET GLOBAL binlog_row_metadata = FULL"],
     "binlog_row_metadata"),
    ([*XA_PREPARE, "XA ROLLBACK 'x'"], "rolled back"),
])
def test_a_gap_fails_every_run_until_it_is_accepted(replica, statements, cause):
    replica.execute(*statements)
    replica.execute("INSERT INTO item VALUES (99, 99)")
    message = replica.failure()
    assert cause in message and "`item`" in message
    assert replica.failure() == message
    replica.config["on_gap"] = "continue"
    replica.sync()
    assert (99, 99) in replica.rows()


def test_rows_that_are_rolled_back_to_a_savepoint_are_omitted_or_reported(mysql, replica):
    replica.execute("BEGIN", "UPDATE item SET n = n + 5", "SAVEPOINT s", "DELETE FROM item", "ROLLBACK TO s", "COMMIT")
    replica.sync()
    replica.assert_equal()
    irreversible = "INSERT INTO plain VALUES (1)" if mysql.is_mariadb else "CREATE TEMPORARY TABLE scratch (n int)"
    replica.execute("CREATE TABLE plain (n int) ENGINE = MyISAM", "BEGIN", "UPDATE item SET n = n + 5", "SAVEPOINT s",
                    "DELETE FROM item", irreversible, "ROLLBACK TO s", "COMMIT")
    replica.config["on_gap"] = "continue"
    replica.sync()
    if "rolled back" not in str(replica.state):
        replica.assert_equal()


def test_compressed_and_partial_changes_of_a_mysql_client_are_gaps(mysql, unsynced):
    if mysql.is_mariadb:
        pytest.skip("runs only in `make test-long`")
    unsynced.execute("ALTER TABLE item ADD j json", "UPDATE item SET j = JSON_ARRAY(1, REPEAT('x', 999))")
    for name, value in [("binlog_transaction_compression", "ON"), ("binlog_row_value_options", "PARTIAL_JSON")]:
        unsynced.state = None
        unsynced.sync()
        unsynced.execute(f"SET {name} = {value}", f"UPDATE item SET j = JSON_SET(j, '$[0]', {len(name)})")
        assert name in unsynced.failure()


@pytest.mark.parametrize("statement", ["DELETE FROM root", "UPDATE parent SET id = 9 WHERE id = 1"])
def test_a_cascade_is_sent_or_reported(unsynced, statement):
    replica = unsynced
    replica.execute("CREATE TABLE root (id int PRIMARY KEY)", "INSERT INTO root VALUES (1)",
                    "CREATE TABLE parent (id int PRIMARY KEY, r int, n int,"
                    " FOREIGN KEY (r) REFERENCES root (id) ON DELETE CASCADE)",
                    "INSERT INTO parent SELECT id, 1, 0 FROM item",
                    "ALTER TABLE item ADD FOREIGN KEY (n) REFERENCES parent (id) ON DELETE SET NULL ON UPDATE CASCADE")
    replica.sync()
    replica.execute("UPDATE parent SET n = 1")
    assert replica.sync() == []
    replica.execute(statement)
    if replica.execute("SHOW VARIABLES LIKE 'innodb_native_foreign_keys'"):
        replica.sync()
        replica.assert_equal()
    else:
        assert "cascade" in replica.failure() and "cascade" in replica.check()["message"]


def test_a_cascade_through_an_unreadable_table_causes_a_warning(unsynced):
    if unsynced.execute("SHOW VARIABLES LIKE 'innodb_native_foreign_keys'"):
        pytest.skip("this server logs cascades")
    user = unsynced.config["database"]
    unsynced.execute("CREATE TABLE root (id int PRIMARY KEY)", "INSERT INTO root SELECT id FROM item",
                     "CREATE TABLE parent (id int PRIMARY KEY,"
                     " FOREIGN KEY (id) REFERENCES root (id) ON DELETE CASCADE)",
                     "INSERT INTO parent SELECT id FROM item",
                     "ALTER TABLE item ADD FOREIGN KEY (id) REFERENCES parent (id) ON DELETE CASCADE",
                     f"CREATE USER {user} IDENTIFIED BY 'xyzzy'", f"GRANT SELECT ON item TO {user}",
                     f"GRANT REPLICATION CLIENT, REPLICATION SLAVE, LOCK TABLES ON *.* TO {user}")
    unsynced.config.update(username=user, password="xyzzy")
    assert "cascade through it" in unsynced.check()["message"]
    unsynced.sync()
    unsynced.execute("DELETE FROM root")
    assert "cascade through it" in str(host.run("source-mysql", "read", **unsynced.files()).all("LOG"))
    unsynced.execute(f"GRANT SELECT ON parent TO {user}", f"GRANT SELECT ON root TO {user}")
    assert "cascade through it" not in unsynced.check()["message"]


def test_a_purged_log_is_an_error_even_if_gaps_are_accepted(replica):
    replica.config["on_gap"] = "continue"
    replica.execute("DELETE FROM item WHERE id = 1", "FLUSH BINARY LOGS")
    while len(logs := replica.execute("SHOW BINARY LOGS")) > 1:  # the server keeps a file while it is in use
        replica.execute("FLUSH ENGINE LOGS", f"PURGE BINARY LOGS TO '{logs[-1][0]}'")
        time.sleep(0.05)
    assert "purged" in replica.failure()
    replica.state, replica.records = None, []
    replica.sync()
    replica.assert_equal()


@long
def test_another_log_with_the_same_name_is_an_error(mysql, unsynced):
    try:
        for server_id in (2, 3):
            mysql.stop()
            for file in (mysql.directory / "data").glob("other.*"):
                file.unlink()
            mysql.start("--log-bin=other", f"--server-id={server_id}")
            if not unsynced.state:
                unsynced.sync()
        unsynced.execute(*["UPDATE item SET n = n + 1"] * 5)
        assert "restored or replaced" in unsynced.failure()
    finally:
        mysql.restart()


def test_check_names_every_wrong_setting_and_missing_privilege(mysql, unsynced):
    user = unsynced.database
    unsynced.execute(f"CREATE USER {user} IDENTIFIED BY 'xyzzy'", f"GRANT INSERT ON item TO {user}",
                     "ALTER TABLE item ADD j json", "UPDATE item SET j = '[]'")
    unsynced.config.update(username=user, password="xyzzy")
    wrong = {"binlog_format": "MIXED", "binlog_row_image": "MINIMAL", "binlog_row_metadata": "MINIMAL"}
    grants = ["REPLICATION CLIENT ON *.*", "REPLICATION SLAVE ON *.*", f"SELECT ON `{user}`.`item`"]
    grants += [] if mysql.is_mariadb else [f"LOCK TABLES ON `{user}`.*"]
    with settings(mysql, **wrong):
        status = unsynced.check()
    assert status["status"] == "FAILED"
    assert [part for part in [*wrong, *grants] if part not in status["message"]] == []
    unsynced.execute(*(f"GRANT {grant} TO {user}" for grant in grants), f"REVOKE INSERT ON item FROM {user}")
    assert unsynced.check() == {"status": "SUCCEEDED"}
    unsynced.sync()
    unsynced.execute("DELETE FROM item WHERE id > 1")
    assert [columns(data) for data in unsynced.sync()] == [{"id": 2}, {"id": 3}]
    assert unsynced.rows() == [(1, 1, [])]


def test_check_explains_connection_errors(unsynced):
    assert "'password'" in unsynced.check(password="xyzzy")["message"]
    assert "'database'" in unsynced.check(database="absent")["message"]
    with postgres.deaf_port() as port:
        assert "Cannot connect" in unsynced.check(port=port)["message"]


@long
def test_tls_modes_and_startup_options(mysql, unsynced):
    certificate, key = mysql.directory / "certificate.pem", mysql.directory / "key.pem"
    subprocess.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=db.example.com",
                    "-out", certificate, "-keyout", key], check=True, capture_output=True)
    for file in (certificate, key):
        file.chmod(0o644)
    try:
        mysql.stop()
        mysql.start("--skip-log-bin", "--skip-ssl" if mysql.is_mariadb else "--tls-version=")
        assert "log_bin" in unsynced.check()["message"]
        assert "'ssl_mode'" in unsynced.check(ssl_mode="require")["message"]
        mysql.stop()
        mysql.start(f"--ssl-cert={certificate}", f"--ssl-key={key}", "--binlog-ignore-db=sys")
        assert "binlog_ignore_db" in unsynced.check(ssl_mode="require", database="sys")["message"]
        assert "rejected" in unsynced.check(ssl_mode="verify-full")["message"]
        unsynced.config.update(ssl_mode="verify-ca", ssl_root_certificate=str(certificate))
        assert "mismatch" in unsynced.check(ssl_mode="verify-full")["message"]
        assert len(unsynced.sync()) == 3
    finally:
        mysql.restart()


def test_a_table_that_cannot_be_captured_is_rejected(mysql, unsynced):
    cases = {"ENGINE = MyISAM": "MyISAM"}
    if mysql.is_mariadb:
        cases |= {"ADD t text COMPRESSED": "COMPRESSED", "ADD SYSTEM VERSIONING": "VERSIONED"}
    for clause, cause in cases.items():
        unsynced.execute(f"ALTER TABLE item {clause}")
        assert cause in unsynced.check()["message"] and cause in unsynced.failure()
    unsynced.execute("DROP TABLE item")
    assert "does not exist" in unsynced.failure()


def test_an_oversized_row_is_named_and_can_be_skipped(unsynced):
    unsynced.execute("ALTER TABLE item ADD t text")
    for key, expected in ((1, [2, 3]), (2, [])):  # in the snapshot, and then in the log
        unsynced.execute(f"UPDATE item SET t = REPEAT('é', 1500) WHERE id = {key}")
        unsynced.config.update(row_bytes_max=2000, on_oversized_row="fail")
        assert f'{{"id":{key}}} of `{unsynced.database}`.`item`' in unsynced.failure()
        unsynced.config["on_oversized_row"] = "skip"
        assert [data["id"] for data in unsynced.sync()] == expected


@pytest.mark.parametrize("text, expected", [
    ("/* TRUNCATE x */ truncate -- y\n table `a``b` . \"t\"", "TRUNCATES a`b.t"),
    ("SET STATEMENT lock_wait_timeout = 1 FOR /*!50000 TRUNCATE t*/", "TRUNCATES d.t"),
    ("DROP TABLE IF EXISTS a, e.b", "REPLACES_ROWS d.a REPLACES_ROWS e.b"),
    ("DROP /*!40005 TEMPORARY */ TABLE t", ""),
    ("DROP DATABASE IF EXISTS e", "REPLACES_ROWS e.None"),
    ("CREATE OR REPLACE TABLE t (a int, b int)", "REPLACES_ROWS d.t"),
    ("ALTER TABLE a RENAME TO t", "REPLACES_ROWS d.t REPLACES_ROWS d.a"),
    ("ALTER TABLE a EXCHANGE PARTITION p WITH TABLE t", "REPLACES_ROWS d.t REPLACES_ROWS d.a"),
    ("ALTER IGNORE TABLE t ADD UNIQUE (n)", "REPLACES_ROWS d.t"),
    ("ALTER TABLE t NOWAIT ADD c decimal(5, 2) DEFAULT NULL COMMENT ', DROP n', DROP KEY k", "KEEPS_ROWS d.t"),
    ("ALTER TABLE t ADD (a int, b int NOT NULL)", "REWRITES_ROWS d.t"),
    ("ALTER TABLE t COMMENT '\\', RENAME COLUMN a TO b, COMMENT ''", "REWRITES_ROWS d.t"),
    ("ALTER TABLE t DROP INDEX `PRIMARY`", "REWRITES_ROWS d.t"),
    ("DROP INDEX `PRIMARY` ON t", "REWRITES_ROWS d.t"),
    ("CREATE TRIGGER g AFTER INSERT ON a FOR EACH ROW DELETE FROM t", ""),
])
def test_statements_are_classified_by_their_effect(text, expected):
    targets = Statement(text, "d", NO_BACKSLASH_ESCAPES).targets()
    assert " ".join(f"{effect.name} {schema}.{name}" for effect, schema, name in targets) == expected


def test_a_refresh_ends_despite_follow(unsynced):
    files = unsynced.files()
    files["config"]["follow"] = True
    files["catalog"]["streams"][0]["millrace"] = {"refresh": True}
    assert len(host.run("source-mysql", "read", **files).all("RECORD")) == 3
