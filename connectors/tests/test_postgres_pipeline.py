"""Ordinary schemas and mistakes with the PostgreSQL connectors: every row arrives, or the cause is named."""
import contextlib

import host
import postgres
import pytest
from postgres_replica import ITEM, Replica, config_error, fix, warnings

import destinations
from destinations import lines, record, stream


@pytest.fixture
def source(server, database):
    with server.connect(database) as connection:
        yield connection
        for slot, in connection.execute("SELECT slot_name FROM pg_replication_slots WHERE database = %s", [database]):
            postgres.drop_slot(connection, slot)


@pytest.fixture
def replica(server, database, source):
    return Replica(server, database)


@pytest.fixture
def target(server, database):
    target = destinations.postgres_target(server, database)
    with contextlib.closing(target.connection):
        yield target


def test_rows_that_temporarily_share_a_deferrable_key_arrive(source, replica, target):
    source.execute("CREATE TABLE item (id int PRIMARY KEY DEFERRABLE INITIALLY DEFERRED, n int);"
                   "ALTER TABLE item REPLICA IDENTITY FULL; INSERT INTO item VALUES (1, 1), (2, 2), (3, 3)")
    replica.sync()
    for transaction in [
            "UPDATE item SET id = id + 1",
            "INSERT INTO item VALUES (2, 9); DELETE FROM item WHERE n = 9",
            "INSERT INTO item VALUES (3, 2), (4, 8); DELETE FROM item WHERE n = 3; UPDATE item SET n = 7 WHERE n = 8;"
            "DELETE FROM item WHERE ctid = (SELECT min(ctid) FROM item WHERE id = 3)",
            "INSERT INTO item VALUES (5, 5); SET CONSTRAINTS ALL IMMEDIATE; ALTER TABLE item ADD extra int;"
            "DELETE FROM item WHERE id = 5"]:
        source.execute(transaction)
    replica.sync()
    target.write(*map(record, replica.records), streams=[stream("append_dedup")])
    assert target.rows("SELECT id, n FROM orders ORDER BY id") == [(2, 1), (3, 2), (4, 7)]


def test_a_replica_identity_other_than_the_primary_key_is_reported_once(source, replica):
    source.execute(f"{ITEM}; ALTER TABLE item ADD code int NOT NULL UNIQUE;"
                   "ALTER TABLE item REPLICA IDENTITY USING INDEX item_code_key")
    assert '"code"' in warnings(replica.sync())
    assert not warnings(replica.sync())


def test_a_missing_select_privilege_is_reported_with_the_grant(source, replica, database):
    source.execute(f"{ITEM}; CREATE TABLE other (id int PRIMARY KEY);"
                   f"CREATE ROLE {database} LOGIN REPLICATION PASSWORD 'hunter2'")
    replica.config.update(username=database, password="hunter2")
    [error] = host.run("source-postgres", "discover", config=replica.config).errors
    assert error["failure_type"] == "config_error" and '"item"' in error["message"]
    source.execute(f"GRANT SELECT ON other TO {database}")
    message = warnings(host.run("source-postgres", "discover", config=replica.config))
    assert '"item"' in message and '"other"' not in message
    source.execute(fix(message).replace("<table>", "item"))
    assert len(replica.files()["catalog"]["streams"]) == 2


def test_text_that_is_not_utf8_is_a_config_error_and_the_advice_works(server, database, source):
    name = f"{database}_ascii"
    source.execute(f"CREATE DATABASE {name} ENCODING 'SQL_ASCII' LOCALE 'C' TEMPLATE template0")
    replica = Replica(server, name)
    corrupt, correct = r"UPDATE item SET name = E'caf\xe9'", "UPDATE item SET name = 'cafe'"
    with server.connect(name) as legacy:
        legacy.execute(f"CREATE TABLE item (id int PRIMARY KEY, name text); INSERT INTO item VALUES (1); {corrupt}")
        assert '"item"' in config_error(replica)
        legacy.execute(correct)
        replica.sync()
        legacy.execute(f"{corrupt}; {correct}")
        config_error(replica)
        replica.state = None
        replica.sync()
        assert replica.table("item") == [{"id": 1, "name": "cafe"}]
        postgres.drop_slot(legacy, name)


def test_a_destination_table_that_is_dropped_during_a_run_is_reported(target):
    process = target.start()
    process.stdin.write(lines([record({"id": 1})]))
    process.stdin.flush()
    target.wait_for("SELECT id FROM orders", [(1,)])
    target.connection.execute("DROP TABLE orders")
    output, errors = process.communicate(lines([record({"id": 2})]), timeout=60)
    warning = host.Result(process.returncode, output, errors).all("LOG")[-1]
    assert '"public"."orders" was dropped' in warning["message"]
    assert target.rows("SELECT id FROM orders") == [(2,)]


def test_a_view_that_blocks_a_type_change_is_named_with_its_table(target):
    target.write(record({"id": 1}))
    target.connection.execute("CREATE VIEW report AS SELECT id FROM orders")
    [error] = target.write(record({"id": "a"}), code=1).errors
    assert error["failure_type"] == "config_error" and "report" in error["message"] and '"orders"' in error["message"]
