"""source-postgres by change data capture: a replica made from its records equals the source, whatever happens."""
import json
import random
import threading
import time

import host
import postgres
import psycopg
import pytest
from postgres_replica import LONG, SMALL, Replica, config_error, table

TRANSACTIONS = 300 if LONG else 150


@pytest.fixture
def source(server, database):
    with server.connect(database) as connection:
        yield connection


@pytest.fixture
def replica(server, database):
    replica = Replica(server, database)
    yield replica
    with server.connect(database) as connection:
        connection.execute("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots"
                           " WHERE database = current_database() AND NOT active")


def test_inserts_updates_and_deletes_arrive_after_the_snapshot(source, replica):
    source.execute(SMALL)
    source.execute("INSERT INTO item VALUES (1, 'one', 1.10), (2, 'two', 2), (3, 'three', 3)")
    replica.sync()
    assert replica.table("item") == table(source, "item")
    with source.transaction():
        source.execute("UPDATE item SET name = 'zwei' WHERE id = 2")
        source.execute("UPDATE item SET id = 30 WHERE id = 3")
        source.execute("DELETE FROM item WHERE id = 1")
        source.execute("INSERT INTO item VALUES (4, NULL, 'NaN')")
    result = replica.sync()
    changes = [(record["data"]["id"], record["data"]["_ab_cdc_deleted_at"] is not None)
               for record in result.all("RECORD")]
    assert changes == [(2, False), (3, True), (30, False), (1, True), (4, False)]
    assert replica.table("item") == table(source, "item")
    assert replica.sync().all("RECORD") == []


def test_a_transaction_that_is_open_during_a_run_comes_whole_later(server, database, source, replica):
    source.execute(SMALL)
    replica.sync()
    with server.connect(database) as other:
        with other.transaction():
            other.execute("INSERT INTO item VALUES (1)")
            source.execute("INSERT INTO item VALUES (2)")
            for _ in range(2):
                source.execute("CHECKPOINT")
                replica.sync()
            assert [row["id"] for row in replica.table("item")] == [2]
            other.execute("INSERT INTO item VALUES (3)")
    replica.sync()
    assert [row["id"] for row in replica.table("item")] == [1, 2, 3]


class Writer(threading.Thread):
    """Changes random rows of `item`, several in a transaction, some rolled back."""

    def __init__(self, server, database, seed, ids):
        super().__init__()
        self.connection = server.connect(database)
        self.random = random.Random(seed)
        self.ids = ids

    def run(self):
        for _ in range(TRANSACTIONS):
            with self.connection.transaction() as transaction:
                for _ in range(self.random.randint(1, 20)):
                    self.change()
                if self.random.random() < 0.1:
                    raise psycopg.Rollback(transaction)

    def change(self):
        one, other = self.random.randrange(self.ids), self.random.randrange(self.ids)
        self.connection.execute(self.random.choice([
            "DELETE FROM item WHERE id = %(one)s",
            "UPDATE item SET price = price + 1 WHERE id = %(one)s",
            "UPDATE item SET id = %(other)s WHERE id = %(one)s AND NOT EXISTS (SELECT FROM item WHERE id = %(other)s)",
            "INSERT INTO item VALUES (%(one)s, 'new', %(other)s) ON CONFLICT (id) DO UPDATE SET name = 'again'",
        ]), {"one": one, "other": other})


@pytest.mark.parametrize("seed", [1, 2] if LONG else [1])
def test_nothing_is_missing_after_kills_at_random_during_writes(server, database, source, replica, seed):
    chance = random.Random(seed)
    source.execute(SMALL)
    source.execute("INSERT INTO item SELECT i, 'name ' || i, i FROM generate_series(1, 20000) i")
    writer = Writer(server, database, seed, 25000)
    writer.start()
    for _ in range(3):
        run = host.start("source-postgres", "read", **replica.files())
        lines_max = chance.randrange(15000)
        for count, line in enumerate(run.stdout):
            if count > lines_max or not line.endswith(b"\n"):
                break
            replica.take(json.loads(line))
        run.kill()
        run.communicate()
    writer.join()
    replica.sync()
    assert replica.table("item") == table(source, "item")


def test_a_table_without_key_has_each_change_once(server, database, source, replica):
    source.execute("CREATE TABLE event (kind text, body json)")
    source.execute("ALTER TABLE event REPLICA IDENTITY FULL")
    source.execute("""INSERT INTO event VALUES ('old', '{"a":\n 1}'), ('old', NULL)""")
    source.execute("CREATE TABLE a_table_that_is_copied_before (id int PRIMARY KEY)")
    source.execute("INSERT INTO a_table_that_is_copied_before SELECT generate_series(1, 30000)")
    replica.choose_all()
    run = host.start("source-postgres", "read", **replica.files())
    written = 0
    for line in run.stdout:
        if written < 300 and b'"RECORD"' in line:
            source.execute("INSERT INTO event VALUES (%s)", [str(written)])
            written += 1
        replica.take(json.loads(line))
    run.communicate()
    replica.sync()
    source.execute("UPDATE event SET kind = 'newer' WHERE kind = '0'")
    source.execute("DELETE FROM event WHERE kind = '1'")
    replica.sync()
    seen = [(record["kind"], record["_ab_cdc_deleted_at"] is not None)
            for record in replica.records if "kind" in record]
    assert seen == [("old", False)] * 2 + [(str(number), False) for number in range(written)] + [
        ("0", True), ("newer", False), ("1", True)]


def test_a_large_value_that_an_update_left_alone_is_in_its_record(source, replica):
    replica.fills = True
    source.execute('CREATE TABLE page ("id%s" int PRIMARY KEY, visits int, body text, tags text[], gone text)')
    source.execute("ALTER TABLE page ALTER body SET STORAGE EXTERNAL, ALTER tags SET STORAGE EXTERNAL,"
                   " ALTER gone SET STORAGE EXTERNAL")
    source.execute("CREATE TABLE page_full (LIKE page INCLUDING ALL)")
    source.execute("ALTER TABLE page_full REPLICA IDENTITY FULL")
    replica.sync()
    for name in ("page", "page_full"):
        source.execute(f"INSERT INTO {name} SELECT i, 0, repeat('x', 9000), array[repeat('y', 9000)],"
                       " repeat('z', 9000)"
                       " FROM generate_series(1, 3) i")
        source.execute(f"UPDATE {name} SET visits = 1")
        source.execute(f'UPDATE {name} SET "id%s" = 20 WHERE "id%s" = 2')
        source.execute(f'DELETE FROM {name} WHERE "id%s" = 3')
        source.execute(f"ALTER TABLE {name} DROP gone")
        source.execute(f"UPDATE {name} SET visits = 2")
    replica.sync()
    assert replica.table("page") == table(source, "page")
    assert replica.table("page_full") == table(source, "page_full")
    assert len(replica.table("page")[0]["body"]) == 9000


def test_columns_may_come_and_go(source, replica):
    source.execute(SMALL)
    source.execute("INSERT INTO item VALUES (1, 'one', 1)")
    replica.sync()
    source.execute("INSERT INTO item VALUES (2, 'two', 2)")
    source.execute("ALTER TABLE item ADD size int, ADD double int GENERATED ALWAYS AS (id * 2) STORED")
    source.execute("INSERT INTO item VALUES (3, 'three', 3, 33)")
    source.execute("ALTER TABLE item DROP name")
    source.execute("INSERT INTO item VALUES (4, 4, 44)")
    replica.sync()
    assert [{name: value for name, value in record.items() if name[0] != "_"} for record in replica.records] == [
        {"id": 1, "name": "one", "price": 1}, {"id": 2, "name": "two", "price": 2},
        {"id": 3, "name": "three", "price": 3, "size": 33}, {"id": 4, "price": 4, "size": 44}]


def test_partitioned_tables_and_other_schemas(server, database, source):
    source.execute("CREATE SCHEMA \"Über\"")
    source.execute("CREATE TABLE \"Über\".\"a.b%\" (at date, id int, PRIMARY KEY (id, at)) PARTITION BY RANGE (at)")
    for year in (2024, 2025):
        source.execute(f"CREATE TABLE \"Über\".y{year} PARTITION OF \"Über\".\"a.b%\" FOR VALUES"
                       f" FROM ('{year}-01-01') TO ('{year + 1}-01-01')")
    source.execute(SMALL)
    source.execute("INSERT INTO \"Über\".\"a.b%\" SELECT '2024-12-28'::date + i, i FROM generate_series(1, 8) i")
    replica = Replica(server, database, schemas=["Über", "public"])
    replica.sync()
    assert {stream["stream"]["name"] for stream in replica.catalog["streams"]} == {"a.b%", "item"}
    source.execute("UPDATE \"Über\".\"a.b%\" SET at = '2025-06-01' WHERE id = 2")
    source.execute("DELETE FROM \"Über\".\"a.b%\" WHERE id = 7")
    source.execute("INSERT INTO item VALUES (1, 'one', 1)")
    replica.sync()
    assert replica.table("a.b%", "Über") == table(source, '"Über"."a.b%"')
    assert replica.table("item") == table(source, "item")


def test_a_stream_that_is_added_later_gets_its_own_snapshot(source, replica):
    source.execute(SMALL)
    replica.sync()
    source.execute("CREATE TABLE late (id int PRIMARY KEY)")
    source.execute("INSERT INTO late VALUES (1), (2)")
    source.execute("INSERT INTO item VALUES (1, 'one', 1)")
    replica.choose_all()
    replica.sync()
    source.execute("DELETE FROM late WHERE id = 1")
    replica.sync()
    assert replica.table("late") == [{"id": 2}]
    assert replica.table("item") == table(source, "item")


def test_a_truncate_is_reported(source, replica):
    source.execute(SMALL)
    source.execute("INSERT INTO item VALUES (1, 'one', 1)")
    replica.sync()
    source.execute("TRUNCATE item")
    source.execute("INSERT INTO item VALUES (2, 'two', 2)")
    result = replica.sync()
    assert any("item" in log["message"] and "truncated" in log["message"] for log in result.all("LOG"))


def slot_lsns(source, database):
    return source.execute("SELECT confirmed_flush_lsn - '0/0', restart_lsn - '0/0' FROM pg_replication_slots"
                          " WHERE slot_name = %s", [database]).fetchone()


def test_the_slot_moves_only_to_what_the_host_hands_back(source, database, replica):
    source.execute(SMALL)
    replica.sync()
    confirmed, kept = slot_lsns(source, database)
    source.execute("INSERT INTO item SELECT i FROM generate_series(1, 1000) i")
    state, replica.state = replica.state, replica.sync() and replica.state
    assert slot_lsns(source, database)[0] == lsn_of(state)
    for _ in range(2):
        source.execute("CHECKPOINT")
        replica.sync()
    assert slot_lsns(source, database)[0] > confirmed
    assert slot_lsns(source, database)[1] > kept
    replica.state = state
    assert "has already advanced" in config_error(replica)
    postgres.drop_slot(source, database)
    assert "no longer exists" in config_error(replica)


def lsn_of(state):
    high, low = state[0]["global"]["shared_state"]["lsn"].split("/")
    return (int(high, 16) << 32) + int(low, 16)


def test_following_is_fast_and_ends_well_when_the_server_keeps_much(server, database, source):
    replica = Replica(server, database, follow=True, follow_megabytes_max=2)
    source.execute(SMALL)
    run = host.start("source-postgres", "read", **replica.files())
    lines = iter(run.stdout)
    while "complete" not in json.dumps(replica.state):
        replica.take(json.loads(next(lines)))
    delays = []
    for id in range(10):
        source.execute("INSERT INTO item VALUES (%s)", [id])
        began, replica.state = time.monotonic(), None
        while not replica.state or len(replica.table("item")) <= id:
            replica.take(json.loads(next(lines)))
        delays.append(time.monotonic() - began)
    # What waits for a clock does so each time; a busy machine is late now and then.
    assert min(delays) < 1, delays
    source.execute("INSERT INTO item SELECT i, repeat('x', 1000) FROM generate_series(1001, 4000) i")
    for line in lines:
        replica.take(json.loads(line))
    assert run.wait() == 0
    run.communicate()
    assert lsn_of(replica.state) >= slot_lsns(source, database)[0] + (2 << 20)
    replica.config["follow"] = False
    replica.sync()  # the end may have come before the last commit
    assert replica.table("item") == table(source, "item")


def test_a_table_may_have_columns_named_as_a_query_names_its_rows(source, replica):
    source.execute("CREATE TABLE colours (id int PRIMARY KEY, r int, t text, g int)")
    source.execute("INSERT INTO colours VALUES (1, 0, repeat('long', 9999), 128)")
    source.execute("ALTER TABLE colours ALTER t SET STORAGE EXTERNAL")
    source.execute("UPDATE colours SET t = repeat('long', 9999)")
    replica.sync()
    assert replica.table("colours") == table(source, "colours")
    source.execute("UPDATE colours SET r = 255")  # the log leaves the long text out
    source.execute("ALTER TABLE colours REPLICA IDENTITY FULL")
    replica.sync()
    assert replica.table("colours") == table(source, "colours")


@pytest.mark.parametrize("published", [False, True])
def test_another_table_under_the_name_is_copied_with_a_warning(source, replica, published):
    """As `pg_repack` and nightly loads do it: the new table is filled, then the names are swapped."""
    source.execute(SMALL)
    source.execute("INSERT INTO item VALUES (1, 'old'), (2, 'old')")
    source.execute("CREATE TABLE item_new (LIKE item INCLUDING ALL)")
    if published:
        replica.sync()
    else:
        replica.choose_all()
        replica.catalog["streams"] = [one for one in replica.catalog["streams"] if one["stream"]["name"] == "item"]
        replica.sync()
    source.execute("INSERT INTO item_new VALUES (2, 'new'), (3, 'new')")
    with source.transaction():
        source.execute("ALTER TABLE item RENAME TO item_old")
        source.execute("ALTER TABLE item_new RENAME TO item")
    replica.catalog["streams"] = [one for one in replica.catalog["streams"] if one["stream"]["name"] == "item"]
    source.execute("INSERT INTO item VALUES (4, 'newer')")
    result = replica.sync()
    assert [log["message"] for log in result.all("LOG") if log["level"] == "WARN" and "was replaced" in log["message"]]
    assert {row["id"]: row["name"] for row in replica.table("item")} == {1: "old", 2: "new", 3: "new", 4: "newer"}
    assert replica.sync().all("RECORD") == []


def test_a_table_that_is_swapped_while_its_changes_are_read_is_copied_by_the_next_run(source, replica):
    source.execute(SMALL)
    source.execute("CREATE TABLE item_new (LIKE item INCLUDING ALL)")
    replica.config["follow"] = True
    replica.choose_all()
    with host.start("source-postgres", "read", **replica.files()) as process:
        source.execute("INSERT INTO item VALUES (1, 'old')")
        for line in process.stdout:
            message = json.loads(line)
            replica.take(message)
            if message["type"] == "RECORD":
                break
        source.execute("INSERT INTO item_new VALUES (2, 'new')")
        with source.transaction():
            source.execute("ALTER TABLE item RENAME TO item_old")
            source.execute("ALTER TABLE item_new RENAME TO item")
        source.execute("INSERT INTO item VALUES (3, 'newer')")
        for line in process.stdout:
            replica.take(json.loads(line))
        assert process.wait() == 1
    replica.config["follow"] = False
    replica.catalog["streams"] = [one for one in replica.catalog["streams"] if one["stream"]["name"] == "item"]
    replica.sync()
    assert {row["id"]: row["name"] for row in replica.table("item")} == {1: "old", 2: "new", 3: "newer"}
