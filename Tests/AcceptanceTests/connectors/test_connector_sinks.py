"""Destinations: how soon a record is there, slow ones, ones that answer only at the end, and kills on the whole way."""

import json
import os
import random
import signal
import sqlite3
import statistics
import time

import pytest

from support.connectors import OURS, ConnectorServer
from support.polling import until
from support.query_api import create
from support.server import LONG

# A program that is silent for 20 s is taken for one that answers only at the end.
VISIBLE_SECONDS = 5 if LONG else 15
PAUSED = 60_000 if LONG else 12_000


@pytest.fixture
def server():
    with ConnectorServer(kinds=("source-odd", "destination-odd", *OURS)) as running:
        yield running
        assert running.alive, running.log_text()


def count(path):
    """How many lines a file has."""
    return path.read_bytes().count(b"\n") if path.exists() else 0


def lines(path):
    """Those that are whole: the last one may be half written."""
    return [json.loads(line) for line in path.read_bytes().split(b"\n")[:-1]] if path.exists() else []


def rows(connection, query):
    """What a query gives, nothing while the table is not there."""
    try:
        return [tuple(row) for row in connection.execute(query).fetchall()]
    except Exception:  # each database has its own
        return []


def test_a_view_keeps_the_types_of_its_input_in_postgres(server, postgres):
    database = postgres.create_database()
    server.create("sales", {"table": True, "columns": {
        "id": {"type": "bigint", "key": True}, "sold": "timestamptz", "day": "date", "price": "numeric(10,2)",
        "paid": "boolean"}})
    server.append("sales", {"id": 1, "sold": "2026-01-02T04:04:05+01:00", "day": "2026-01-02", "price": 9.5,
                            "paid": True})
    create(server, "views", "report", "SELECT id, sold, day, price, paid, price * 3 AS triple FROM sales")
    server.connect("out", "destination-postgres", postgres.config(database), stream="report", target="report",
                   mode="append_dedup", primary_key=[["id"]])
    types = ", ".join(f"pg_typeof({name})::text" for name in ("sold", "day", "price", "paid", "triple"))
    with postgres.connect(database) as connection:
        assert until(lambda: rows(connection, f"SELECT {types} FROM report")) == [
            ("timestamp with time zone", "date", "numeric", "boolean", "numeric")]
        assert rows(connection, "SELECT extract(epoch FROM sold), day::text, price, paid, triple FROM report") == [
            (1767323045, "2026-01-02", 9.5, True, 28.5)]


def test_a_record_is_soon_in_each_destination(server, postgres, tmp_path):
    database = postgres.create_database()
    file = tmp_path / "sink.db"
    server.connect("to-postgres", "destination-postgres", postgres.config(database), stream="prompt", target="prompt")
    server.connect("to-sqlite", "destination-sqlite", {"path": str(file)}, stream="prompt", target="prompt")
    server.connect("to-file", "destination-odd", {"behaviour": "prompt", "path": str(tmp_path / "lines")},
                   stream="prompt")
    with postgres.connect(database) as far, sqlite3.connect(file, timeout=10) as near:
        seconds = []
        for number in range(4):
            server.append("prompt", {"id": number})
            appended = time.monotonic()
            wanted = [(number,)]
            for found in (
                    lambda: rows(far, "SELECT max(id)::int FROM prompt"),
                    lambda: rows(near, "SELECT max(id) FROM prompt"),
                    lambda: [(line["id"],) for line in lines(tmp_path / "lines")[-1:]]):
                until(lambda found=found, wanted=wanted: found() == wanted, f"{number} does not come")
            # The first one waits for the programs to start, too.
            if number:
                seconds.append(time.monotonic() - appended)
    print("seconds until a record is in all three:", [round(second, 2) for second in seconds])
    # What waits for more records, or for the end of a batch, does so each time; a busy machine is late now and then.
    assert min(seconds) <= VISIBLE_SECONDS
    for name in ("to-postgres", "to-sqlite", "to-file"):
        document = server.wait_for(name, lambda document: document["lag"] == "0")
        assert document["state"] == "running" and document["checkpoint"], document
        server.disconnect(name)


def test_a_destination_receives_the_fields_of_objects_that_are_labelled_as_text(server, tmp_path):
    server.create("beacons")
    for body in '{"id":1,\n"cents":5}\n', "{ }", "{text":
        assert server.append("beacons", body, {"Content-Type": "text/plain"}, raw=True).status == 200
    server.connect("to-sqlite", "destination-sqlite", {"path": str(tmp_path / "sink.db")}, stream="beacons",
                   target="beacons")
    with sqlite3.connect(tmp_path / "sink.db", timeout=10) as database:
        until(lambda: rows(database, "SELECT count(value_base64), sum(id), sum(cents) FROM beacons") == [(3, 1, 5)])


def test_a_sink_that_is_paused_at_work_passes_over_nothing(server, tmp_path):
    """What was being read for it when its input was closed is read again."""
    server.create("paused")
    for first in range(0, PAUSED, 3000):
        body = [{"id": number, "pad": "x" * 300} for number in range(first, first + 3000)]
        assert server.append_lines("paused", body).status == 200
    file = tmp_path / "paused"
    server.connect("stopped", "destination-odd", {"behaviour": "prompt", "path": str(file)}, stream="paused")
    for share in range(1, 6):
        until(lambda share=share: count(file) > share * PAUSED // 12)
        server.act("stopped", "pause")
        server.wait_for("stopped", "paused")
        server.act("stopped", "resume")
    server.wait_for("stopped", lambda document: document["lag"] == "0")
    assert {line["id"] for line in lines(file)} == set(range(PAUSED))
    server.disconnect("stopped")


def test_a_slow_sink_costs_no_memory_and_slows_nobody(server, tmp_path):
    """100 MB wait for a sink that takes a millisecond and more for each record."""
    server.create("much")
    body = (json.dumps({"pad": "x" * 1000}) + "\n") * 3500
    for _ in range(30):
        assert server.append("much", body, {"Content-Type": "application/x-ndjson"}, raw=True).status == 200
    before = server.resident_bytes
    server.connect("slow", "destination-odd", {
        "behaviour": "prompt", "path": str(tmp_path / "slow"), "pause": 0.001}, stream="much")
    until(lambda: count(tmp_path / "slow") > 100)
    server.connect("quick", "destination-odd", {
        "behaviour": "prompt", "path": str(tmp_path / "quick")}, stream="other")
    seconds = []
    for number in range(300):
        asked = time.monotonic()
        assert server.append("other", {"id": number}).status == 200
        seconds.append(time.monotonic() - asked)
    until(lambda: count(tmp_path / "quick") == 300)
    # Whoever waited for the slow one would have come after all that it has to take.
    assert int(server.connector("slow")["lag"]) > 0
    grown = server.resident_bytes - before
    print(f"memory grew by {grown / 1e6:.0f} MB; an append beside it takes {statistics.median(seconds) * 1e3:.1f} ms")
    assert grown < 50e6
    assert statistics.median(seconds) < (0.1 if LONG else 1)
    server.disconnect("slow")
    server.disconnect("quick")


@pytest.mark.long
def test_a_destination_that_answers_only_at_the_end_is_fed_in_batches(server, tmp_path):
    server.connect("batches", "destination-odd", {"behaviour": "batch", "path": str(tmp_path / "batch")},
                   stream="batches")
    for number in range(3):
        server.append("batches", {"id": number})
        until(lambda number=number: {"id": number} in lines(tmp_path / "batch"), seconds=60,
              description="it never comes")
        server.wait_for("batches", lambda document: document["lag"] == "0", 60)
    assert {line["id"] for line in lines(tmp_path / "batch")} == set(range(3))
    server.disconnect("batches")


def test_a_sink_goes_on_from_the_end_of_a_stream_that_lost_its_last_records(tmp_path):
    """The destination had them when the disk lost them; what is appended next gets their offsets, and comes all the
    same."""
    file = tmp_path / "lines"
    # Three loops: the stream, the connector's journal and its log are each in a write-ahead log of their own.
    with ConnectorServer(tmp_path / "cut", kinds=["destination-odd"], arguments=["--loops", "3"]) as server:
        server.connect("sink", "destination-odd", {"behaviour": "prompt", "path": str(file)}, stream="cut")

        def confirmed():
            return (server.get("/v1/connectors/sink/state").json["checkpoint"] or {}).get("offsets")

        assert server.append_lines("cut", [{"id": number} for number in range(3)]).status == 200
        until(lambda: confirmed() == ["3"])
        assert server.append_lines("cut", [{"lost": number} for number in range(5)]).status == 200
        until(lambda: confirmed() == ["8"])
        server.kill()
        # With its value: the connector's journal has the name alone.
        damage(server.directory / "data", b'"lost": 4')
        server.start()
        assert server.ids("cut") == [0, 1, 2]
        until(lambda: confirmed() == ["3"], lambda: told(server, "sink"))
        assert server.append_lines("cut", [{"id": number} for number in range(3, 6)]).status == 200
        until(lambda: {"id": 5} in lines(file), lambda: told(server, "sink"))
        assert [line["id"] for line in lines(file) if "id" in line] == list(range(6))
        assert any("lost its most recent records" in line for line in server.log_lines("sink"))


def damage(data, text):
    """Changes the last place in the write-ahead logs where this stands."""
    places = [(log, log.read_bytes().rfind(text)) for log in data.glob("lanes/*/wal-*.log")]
    [(log, place)] = [(log, place) for log, place in places if place >= 0]
    with open(log, "r+b") as file:
        file.seek(place)
        file.write(b"#")


def test_from_table_to_table_with_kills_on_the_way(postgres, tmp_path):
    """source-postgres → stream → destination-postgres; rows change, and the server and both programs are killed."""
    chance = random.Random(11)
    database = postgres.create_database()
    server = ConnectorServer(tmp_path / "killed", kinds=OURS)
    with postgres.connect(database) as rows_of:
        rows_of.execute("CREATE SCHEMA copied")
        rows_of.execute("CREATE TABLE item (id bigint PRIMARY KEY, value text)")
        rows_of.execute("INSERT INTO item SELECT n, 'first ' || n FROM generate_series(1, 2000) n")
        try:
            server.start()
            config = postgres.config(database)
            server.connect("from", "source-postgres", {**config, "follow": True}, streams=[
                {"name": "item", "namespace": "public", "stream": "item", "sync_mode": "incremental",
                 "primary_key": [["id"]]}])
            server.connect("to", "destination-postgres", config, stream="item", mode="append_dedup", target="item",
                           namespace="copied", primary_key=[["id"]])
            for turn in range(12 if LONG else 3):
                change(rows_of, turn)
                until(lambda: rows(rows_of, "SELECT 1 FROM copied.item LIMIT 1"), lambda: told(server))
                victim = ("server", "source-postgres", "destination-postgres")[turn % 3]
                time.sleep(chance.uniform(0, 0.5))
                if victim == "server":
                    server.kill()
                    server.start()
                else:
                    os.kill(server.wait_program(victim), signal.SIGKILL)
            change(rows_of, 99)
            until(lambda: difference(rows_of) == 0, lambda: f"{difference(rows_of)} rows differ: {told(server)}")
            assert rows(rows_of, "SELECT count(*) FROM copied.item") == rows(rows_of, "SELECT count(*) FROM item")
        finally:
            server.close()


def told(server, *names):
    return [(server.connector(name), server.log_lines(name)[-20:]) for name in names or ("from", "to")]


def change(connection, turn):
    """Inserts, updates and deletes."""
    first = 10_000 * (turn + 1)
    connection.execute(f"INSERT INTO item SELECT n, 'later' FROM generate_series({first}, {first + 500}) n")
    connection.execute(f"UPDATE item SET value = 'changed {turn}' WHERE id % 7 = {turn % 7}")
    connection.execute(f"DELETE FROM item WHERE id % 31 = {turn % 31}")


def difference(connection):
    """How many rows only one of the tables has."""
    first, second = "SELECT id, value FROM item", "SELECT id::bigint, value FROM copied.item"
    found = rows(connection, f"SELECT count(*) FROM (({first} EXCEPT {second}) UNION ALL ({second} EXCEPT {first})) d")
    return found[0][0] if found else None
