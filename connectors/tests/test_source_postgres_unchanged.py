"""source-postgres sends only rows that existed, although the WAL omits large values that an update did not change."""
import json
import math
import random
import subprocess
import sys
import threading
import time

import host
import postgres
import pytest
from postgres_replica import LONG, Replica, config_error, fix, table

COLUMNS = "(id numeric PRIMARY KEY, owner int, body text, notes text)"
EXTERNAL = "ALTER TABLE item ALTER body SET STORAGE EXTERNAL, ALTER notes SET STORAGE EXTERNAL"
PLAIN = f"CREATE TABLE item {COLUMNS}; {EXTERNAL}"
PARTITIONED = (f"CREATE TABLE item {COLUMNS} PARTITION BY RANGE (id); {EXTERNAL};"
               "CREATE TABLE item_1 PARTITION OF item DEFAULT")
FIRST_ROW = "INSERT INTO item VALUES (1.10, 1, repeat('a', 2500))"
TRANSFER = ["UPDATE item SET notes = 'final'", "UPDATE item SET owner = 2", "UPDATE item SET body = repeat('b', 2500)"]
UNPUBLISHED = ("ALTER PUBLICATION millrace DROP TABLE item; UPDATE item SET body = repeat('b', 2500);"
               "ALTER PUBLICATION millrace ADD TABLE item")
HISTORY = """
CREATE SCHEMA audit; CREATE TABLE audit.versions (version json);
CREATE FUNCTION audit.keep() RETURNS trigger LANGUAGE plpgsql AS
    'BEGIN INSERT INTO audit.versions VALUES (row_to_json(NEW)); RETURN NULL; END';
CREATE TRIGGER keep AFTER INSERT OR UPDATE ON item FOR EACH ROW EXECUTE FUNCTION audit.keep()"""
SLOW_COPY = """
import sys, time, millrace_connectors.source_postgres as source
source.snapshot.CHUNK_ROWS_FIRST = source.snapshot.CHUNK_ROWS_MAX = 4
sys.modules[source.__name__ + ".capture"].SLICE_SECONDS = 0
copy_rows = source.snapshot.copy_rows
source.snapshot.copy_rows = lambda *arguments: time.sleep(0.1) or copy_rows(*arguments)
source.main()"""


@pytest.fixture
def source(server, database):
    with server.connect(database) as connection:
        yield connection
        postgres.drop_slot(connection, database)


def versions(replica):
    """The owner and the first letter of the body of each record that is not a delete."""
    return [(data["owner"], data["body"][0]) for data in replica.records if not data["_ab_cdc_deleted_at"]]


@pytest.mark.parametrize("schema", [PLAIN, PARTITIONED], ids=["plain", "partitioned"])
def test_the_host_fills_in_each_version_including_across_a_change_of_key(server, database, source, schema):
    source.execute(f"{schema}; {FIRST_ROW}")
    replica = Replica(server, database, fills=True)
    replica.sync()
    for statement in ["UPDATE item SET id = 2", *TRANSFER]:
        source.execute(statement)
    assert b'"key":{"id":1.10},"columns":["body"]' in replica.sync().stdout
    assert versions(replica) == [(1, "a"), (1, "a"), (1, "a"), (2, "a"), (2, "b")]
    assert replica.table("item") == table(source, "item")


@pytest.mark.parametrize("schema", [PLAIN, PARTITIONED], ids=["plain", "partitioned"])
def test_a_host_that_does_not_fill_recovers_with_the_statement_in_the_error(server, database, source, schema):
    source.execute(f"{schema}; {FIRST_ROW}")
    replica = Replica(server, database)
    replica.sync()
    for statement in TRANSFER:
        source.execute(statement)
    message = config_error(replica)
    assert '"body"' in message and fix(message).endswith("REPLICA IDENTITY FULL")
    source.execute(fix(message))
    source.execute("UPDATE item SET owner = 3")
    replica.sync()
    assert (1, "b") not in versions(replica) and replica.table("item") == table(source, "item")


@pytest.mark.parametrize("fills", [False, True])
def test_a_row_that_enters_a_filter_is_sent_whole_and_keeps_its_column_list(server, database, source, fills):
    source.execute(f"{PLAIN}; {FIRST_ROW}; CREATE PUBLICATION millrace FOR TABLE item (id, owner, body) WHERE (id > 5)")
    replica = Replica(server, database, fills=fills)
    replica.sync()
    source.execute("UPDATE item SET id = 6")
    replica.sync()
    assert replica.table("item") == [{"id": 6, "owner": 1, "body": "a" * 2500}]


@pytest.mark.parametrize("cause", ["earlier release", "skipped row", "unpublished update"])
def test_a_row_that_the_host_may_have_in_another_version_is_sent_whole(server, database, source, cause):
    source.execute(f"{PLAIN}; {FIRST_ROW}")
    replica = Replica(server, database, fills=True, on_gap="continue", on_oversized_row="skip", row_bytes_max=4000)
    replica.sync()
    if cause == "earlier release":
        del replica.state[0]["global"]["shared_state"]["ahead"]
    elif cause == "skipped row":
        source.execute("UPDATE item SET body = repeat('b', 2500), notes = repeat('n', 2500)")
    else:
        source.execute(UNPUBLISHED)
    source.execute("UPDATE item SET owner = 2, notes = NULL")
    assert b"UNCHANGED" not in replica.sync().stdout
    assert replica.table("item") == table(source, "item")


def write(connection, chance, stop):
    """Changes a few rows until `stop` is set. Each written value is new, so a mix of two versions never existed."""
    for number in range(10 ** 9):
        one, other, text = chance.randrange(12), chance.randrange(12), f"repeat('{number:010}', 250)"
        update = f"UPDATE item SET owner = {number}"
        connection.execute(chance.choices([
            f"{update} WHERE id = {one}",
            f"{update}, body = {text} WHERE id = {one}",
            f"{update}, notes = {text} WHERE id = {one}; UPDATE item SET owner = -owner WHERE id = {one}",
            f"{update}, id = {other} WHERE id = {one} AND NOT EXISTS (SELECT FROM item WHERE id = {other})",
            f"INSERT INTO item VALUES ({one}, {number}, {text}, {text}) ON CONFLICT DO NOTHING",
            f"DELETE FROM item WHERE id = {one}",
        ], [30, 20, 20, 10, 10, 1])[0])
        # The writes slow down, because a source on a busy machine might otherwise never catch up with them.
        if stop.wait(0.002 * (1 + number / 200)):
            return


@pytest.mark.parametrize("seed", range(8 if LONG else 1))
def test_every_row_existed_despite_snapshots_repairs_and_kills_during_writes(server, database, source, seed):
    chance, stop = random.Random(seed), threading.Event()
    source.execute(f"{PLAIN}; {HISTORY}; CREATE PUBLICATION millrace FOR TABLE item;"
                   "INSERT INTO item SELECT i, 0, repeat('a', 2500), repeat('n', 2500) FROM generate_series(0, 9) i")
    replica = Replica(server, database, fills=True, follow=True, follow_minutes_max=1)

    def follow_until(condition, gap_at=math.inf):
        """Kills the source when the condition is true. Causes a gap at `gap_at` fills after a snapshot."""
        _, *arguments = host.command("source-postgres", "read", **replica.files())
        with subprocess.Popen([sys.executable, "-c", SLOW_COPY, *arguments], stdout=subprocess.PIPE) as process:
            try:
                pending = []  # a kill loses the messages after the last state
                for count, line in enumerate(process.stdout):
                    pending.append(json.loads(line))
                    while pending and pending[-1]["type"] == "STATE":
                        replica.take(pending.pop(0))
                    if replica.completed and replica.filled >= gap_at:
                        gap_at = math.inf
                        source.execute(f"LOCK item; {UNPUBLISHED}")  # the lock prevents a deadlock with the writer
                    if count % 20 == 0 and count < 200:
                        time.sleep(0.02)  # the source falls behind the writer
                    if condition(count):
                        return
                raise AssertionError(pending)
            finally:
                process.kill()

    with server.connect(database) as connection:
        writer = threading.Thread(target=write, args=[connection, random.Random(seed), stop])
        writer.start()
        try:
            for lines in (chance.randrange(10, 30), chance.randrange(30, 60)):
                follow_until(lambda count, lines=lines: count > lines)
            # Snapshots must complete, and fills must resume, while the writes continue.
            follow_until(lambda _: replica.completed > 1 and replica.filled > 50, gap_at=50)
            follow_until(lambda count: count > 100)
        finally:
            stop.set()
            writer.join()
    replica.config["follow"] = False
    replica.sync()
    assert replica.table("item") == table(source, "item")
    existed = {tuple(version.values()) for version, in source.execute("SELECT version FROM audit.versions")}
    assert {tuple(data[name] for name in ("id", "owner", "body", "notes"))
            for data in replica.records if not data["_ab_cdc_deleted_at"]} <= existed
