"""source-mysql through a real server. SEED repeats a run, and MYSQL_BIN selects MySQL instead of MariaDB."""

import collections
import concurrent.futures
import contextlib
import os
import random
import signal
import threading

import pytest

from support.connectors import ConnectorServer
from support.polling import until
from support.server import PATIENCE, drawn_seed

TABLES = ("keyed", "keyless")


@pytest.fixture
def database(mysql):
    name = mysql.create_database()
    mysql.execute(name, "CREATE TABLE keyed (id bigint PRIMARY KEY, n int, note longtext)",
                  "CREATE TABLE keyless (id bigint, n int, note text CHARSET latin1)")
    return name


@pytest.fixture
def millrace(tmp_path):
    with ConnectorServer(tmp_path / "server", kinds=("source-mysql", "destination-mysql")) as server:
        yield server


def start_source(millrace, config):
    millrace.connect("in", "source-mysql", {**config, "follow": True},
                     streams=[{"name": table, "stream": table} for table in TABLES])


def copied_rows(millrace, table):
    """Replays a stream into a multiset of rows. Without a key, any lost or repeated record changes the result."""
    latest, counts = {}, collections.Counter()
    for value in (record["value"] for record in millrace.read_all(table)):
        row = tuple(item for name, item in value.items() if not name.startswith("_ab_cdc_"))
        latest[value["id"]] = None if value["_ab_cdc_deleted_at"] else row
        counts[row] += -1 if value["_ab_cdc_deleted_at"] else 1
    return collections.Counter(filter(None, latest.values())) if table == "keyed" else counts


def write_randomly(mysql, database, chance, stop):
    """Runs at least 50 transactions, and continues until `stop` is set."""
    with mysql.connect(database) as connection, connection.cursor() as cursor:
        for count in range(2000):
            if count >= 50 and stop.wait(0.005):
                return
            cursor.execute("BEGIN")
            for _ in range(chance.randint(1, 5)):
                table, key, n = chance.choice(TABLES), chance.randrange(60) * 100, chance.randrange(3)
                cursor.execute(chance.choice([
                    f"REPLACE INTO {table} (id, n, note) VALUES ({key}, {n}, 'é€'), ({key + 1}, NULL, '')",
                    f"UPDATE {table} SET n = {n} WHERE id BETWEEN {key} AND {key + 5}",
                    f"UPDATE IGNORE {table} SET id = {chance.randrange(60) * 100} WHERE id = {key}",
                    f"DELETE FROM {table} WHERE id BETWEEN {key} AND {key + n}"]))
            cursor.execute("ROLLBACK" if chance.random() < 0.1 else "COMMIT")
            if chance.random() < 0.01:
                cursor.execute("FLUSH BINARY LOGS")


@pytest.mark.parametrize("cycles", [1, pytest.param(5, marks=pytest.mark.long)])
def test_streams_equal_their_tables_after_random_changes_and_kills(mysql, database, millrace, cycles):
    chance = random.Random(drawn_seed() + cycles)
    mysql.execute(database, "INSERT INTO keyed VALUES " + ", ".join(f"({key}, 0, '{key:40}')" for key in range(7000)))

    def kill_connector():
        with contextlib.suppress(ProcessLookupError):
            os.kill(millrace.wait_program("source-mysql"), signal.SIGKILL)

    def kill_server():
        millrace.kill()
        millrace.start()

    def alter_table():
        mysql.execute(database, f"ALTER TABLE keyed ADD c{chance.getrandbits(64)} int DEFAULT 3 AFTER id")

    def wait_for_progress():
        before = millrace.connector("in")["records"]
        mysql.execute(database, "INSERT INTO keyless (id) VALUES (-1)")
        millrace.wait_for("in", lambda connector: connector["records"] != before, 3 * PATIENCE)

    def rows_of(table):
        return mysql.execute(database, f"SELECT id, n, note FROM {table} ORDER BY id")

    def are_equal():
        connector = millrace.connector("in")
        assert connector["state"] != "failed", connector
        return all(copied_rows(millrace, one) == collections.Counter(mysql.execute(database, f"SELECT * FROM {one}"))
                   for one in TABLES)

    for cycle in range(cycles):
        stop = threading.Event()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            writer = pool.submit(write_randomly, mysql, database, random.Random(chance.random()), stop)
            try:
                if cycle == 0:
                    start_source(millrace, mysql.config(database))
                    millrace.connect("out", "destination-mysql", mysql.config(database), stream="keyed",
                                     target="copied", mode="append_dedup", primary_key=[["id"]])
                for fault in chance.sample([kill_connector, kill_server, alter_table], 3):
                    wait_for_progress()
                    fault()
            finally:
                stop.set()
            writer.result()
        mysql.restart("immediate")
        mysql.execute(database, f"DELETE FROM keyed WHERE id = {6999 - cycle}")
        until(are_equal, seconds=3 * PATIENCE,
              description=lambda: (millrace.connector("in"), millrace.log_lines("in")[-20:]))
        millrace.wait_for("out", lambda connector: connector.get("lag") in (0, "0"), 3 * PATIENCE)
        until(lambda: rows_of("copied") == rows_of("keyed"), lambda: millrace.connector("out"))


def test_an_oversized_row_and_a_truncation_are_listed_as_problems(mysql, database, millrace):
    def wait_for_problem(text):
        until(lambda: text in str(millrace.get("/v1/problems").json["items"]), lambda: millrace.connector("in"))

    mysql.execute(database, "INSERT INTO keyed VALUES (1, 1, REPEAT('x', 32 << 20)), (2, 2, '')")
    config = {**mysql.config(database), "follow": True, "on_gap": "fail"}
    start_source(millrace, config)
    wait_for_problem('{"id":1}')
    response = millrace.request("PATCH", "/v1/connectors/in", {"config": {**config, "on_oversized_row": "skip"}})
    assert response.status == 200, response
    until(lambda: millrace.ids("keyed") == [2])
    mysql.execute(database, "TRUNCATE keyed", "INSERT INTO keyed VALUES (3, 3, '')")
    wait_for_problem("truncated")
    millrace.wait_for("in", "failed")
    assert "keyed a second time" in millrace.request("POST", "/v1/connectors/in:reset").json["detail"]
    millrace.act("in", "reset?force=true")
    until(lambda: {one["key"]: bool(one["value"]) for one in millrace.read_all("keyed")} == {"2": False, "3": True},
          lambda: millrace.connector("in"))
