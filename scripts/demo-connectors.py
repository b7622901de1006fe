#!/usr/bin/env python3
"""Loads a stream from Airbyte's source-faker, writes it to a PostgreSQL table, and verifies the table.

It starts a server and a PostgreSQL of its own, shows how far each of them is, and compares the table with the stream:
for every person the newest record, and nobody missing. With --kill the server is killed in the middle (kill -9) and
started again. A view then follows a changing table (demo_totals.py).
Ends with 0 if it holds, with 1 if not, and leaves nothing behind.
"""
import argparse
import hashlib
import http.client
import json
import os
import pathlib
import sys
import tempfile
import time

import demo_totals
from demo import ROOT, Fault, Server, say

sys.path.insert(0, str(ROOT / "connectors/tests"))
import postgres  # noqa: E402

PROGRAMS = {
    "source-faker": ROOT / ".connectors/airbyte-source-faker/bin/source-faker",
    "source-postgres": ROOT / ".connectors/millrace-connectors/bin/source-postgres",
    "destination-postgres": ROOT / ".connectors/millrace-connectors/bin/destination-postgres",
}
PATIENCE = 120
"""Seconds without a step forward before it gives up."""


def register(types):
    """A file for each type that the server may run: that is all it takes."""
    for name, program in PROGRAMS.items():
        if not program.exists():
            sys.exit(f"demo: {program} is not installed; run: make demo-connectors")
        pathlib.Path(types, f"{name}.json").write_text(json.dumps({"command": [str(program)]}))


def call(server, method, path, document=None):
    body = None if document is None else json.dumps(document)
    status, answer = server.call(method, path, body, {"Content-Type": "application/json"})
    if status not in (200, 201):
        raise Fault(f"{method} {path} failed with status {status}: {answer.decode()}")
    return json.loads(answer)


def connect(server, people, config):
    """The stream, what fills it, and what empties it."""
    call(server, "PUT", "/v1/streams/people", {})
    call(server, "PUT", "/v1/connectors/faker", {
        "type": "source-faker", "config": {"count": people, "seed": 42}, "schedule": "once",
        "streams": [{"name": "users", "stream": "people"}]})
    call(server, "PUT", "/v1/connectors/warehouse", {
        "type": "destination-postgres", "config": config,
        "stream": "people", "mode": "append_dedup", "primary_key": [["id"]],
        "schema": {"type": "object", "properties": {"id": {"type": "integer"}}}})


def count(database):
    """The table's rows; the destination makes it with the first of them."""
    if database.execute("SELECT to_regclass('people')").fetchone()[0] is None:
        return 0
    return database.execute("SELECT count(*) FROM people").fetchone()[0]


def rows(database):
    """How many people are in the table, and a hash of them."""
    found = database.execute("SELECT id, email, updated_at FROM people ORDER BY id").fetchall()
    return len(found), digest(found)


def digest(people):
    return hashlib.sha256("".join(f"{key} {email} {at}\n" for key, email, at in people).encode()).hexdigest()


def newest(server):
    """The same of the stream, by each person's newest record."""
    found, cursor = {}, "from=earliest"
    while True:
        page = call(server, "GET", f"/v1/streams/people/records?limit=10000&max_bytes=16777216&{cursor}")
        for record in page["records"]:
            value = record["value"]
            found[value["id"]] = (value["id"], value["email"], value["updated_at"])
        if page["up_to_date"]:
            return len(found), digest(sorted(found.values()))
        cursor = f"cursor={page['cursor']}"


def watch(server, database, people, kills):
    """Shows both ends until the source is done and the table has everything."""
    started = moved = time.monotonic()
    before = None
    while True:
        source, sink = (call(server, "GET", f"/v1/connectors/{name}") for name in ("faker", "warehouse"))
        stream = int(call(server, "GET", "/v1/streams/people/shards")["items"][0]["tail"])
        there = count(database)
        now = (source["state"], stream, sink["state"], there)
        if now != before:
            before, moved = now, time.monotonic()
            say(f"  {moved - started:5.1f} s   source {source['state']:<9}  stream {stream:>7,}   "
                f"destination {sink['state']:<9}  table {there:>7,}")
        if "failed" in (source["state"], sink["state"]) or time.monotonic() - moved > PATIENCE:
            raise Fault(f"a connector failed or stalled: {source['last_error'] or sink['last_error']}")
        if kills and there > people // 3:
            kills = False
            say("\n  Killing the server with kill -9 and restarting it with the same data directory")
            server.process.kill()
            server.process.wait()
            server.start()
            server.wait_until_ready()
            say("  source-faker always restarts from the beginning; the destination deduplicates by primary key\n")
        elif source["state"] == "completed" and sink["lag"] == "0":
            return stream
        time.sleep(2)


def prove(server, database, people, kills):
    """Moves everything; gives what does not hold."""
    records = watch(server, database, people, kills)
    stream, table = newest(server), rows(database)
    say("\nComparing the table with the stream")
    say(f"  requested   {people:>7,} people")
    say(f"  stream      {stream[0]:>7,} people  sha256 {stream[1][:32]}…  ({records:,} records)")
    say(f"  table       {table[0]:>7,} rows    sha256 {table[1][:32]}…")
    faults = [] if stream[0] == people else [f"the stream has {stream[0]} people, not {people}"]
    return faults + ([] if table == stream else ["the table does not match the stream"])


def run(arguments):
    with tempfile.TemporaryDirectory(prefix="millrace-types-") as types:
        register(types)
        warehouse = postgres.Server()
        server = None
        try:
            warehouse.start()
            name = warehouse.create_database()
            server = Server(arguments.binary, None, "--connectors", types)
            server.wait_until_ready()
            say(f"Source      source-faker: {arguments.people:,} generated people\n"
                f"Stream      {server.url}/v1/streams/people\n"
                f"Table       people, in a temporary PostgreSQL server on port {warehouse.port}\n")
            connect(server, arguments.people, warehouse.config(name))
            with warehouse.connect(name) as database:
                faults = prove(server, database, arguments.people, arguments.kill)
                demo_totals.run(server, database, warehouse.config(name), kills=arguments.kill)
        except (Fault, OSError, http.client.HTTPException) as fault:
            faults = [str(fault)]
        finally:
            code = server.stop() if server else 0
            warehouse.remove()
    if code != 0:
        faults.append(f"the server exited with code {code}")
    if faults:
        say("FAILED: " + "; ".join(faults))
        return 1
    say("\nPASSED: the table has one row per person, with the latest values, and the view equals PostgreSQL.\n"
        "All temporary data was deleted.")
    return 0


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--binary", default=str(ROOT / ".build/release/millrace"))
    parser.add_argument("--people", type=int, default=20_000, help="number of people to generate (default: 20000)")
    parser.add_argument("--kill", action="store_true", help="kill and restart the server during each part")
    arguments = parser.parse_args()
    if not os.access(arguments.binary, os.X_OK):
        sys.exit(f"demo: {arguments.binary} does not exist or is not executable; run: make build")
    if postgres.binaries() is None:
        sys.exit("demo: the PostgreSQL server is not installed; run: make demo-connectors")
    try:
        sys.exit(run(arguments))
    except KeyboardInterrupt:
        sys.exit("\ndemo: interrupted; all processes were stopped and their data was deleted")


if __name__ == "__main__":
    main()
