"""The second part of `make demo-connectors`: a view that stays equal to a total of a changing PostgreSQL table."""

from __future__ import annotations

import json
import random
import time
from typing import Any

import psycopg

from demo import Fault, Server, say

TOTALS = "SELECT count(*) AS orders, sum(cents) AS cents, max(cents) AS largest FROM orders"
ROUNDS = 9
CATCH_UP_SECONDS = 120


def create(server: Server, path: str, settings: dict[str, Any]) -> None:
    status, body = server.call("PUT", path, json.dumps(settings), {"Content-Type": "application/json"})
    if status != 201:
        raise Fault(f"PUT {path} failed with status {status}: {body.decode()}")


def change(database: psycopg.Connection[Any], number: int) -> str:
    """Inserts, updates or deletes rows in turn. Deleting the largest orders makes the view retract its maximum."""
    statement = [
        "INSERT INTO orders (cents) SELECT 1 + random() * 50000 FROM generate_series(1, 3 * %s)",
        "UPDATE orders SET cents = cents + 500 WHERE id IN (SELECT id FROM orders ORDER BY random() LIMIT %s)",
        "DELETE FROM orders WHERE id IN (SELECT id FROM orders ORDER BY cents DESC LIMIT %s)",
    ][number % 3]
    count = database.execute(statement, [random.randint(100, 300)]).rowcount
    return f"{statement.split()[0]} {count} rows"


def wait_for_row(server: Server, expected: tuple[int, ...]) -> tuple[int, ...]:
    """Polls until the view has the expected row, because a fresh read does not wait for a connector."""
    deadline = time.monotonic() + CATCH_UP_SECONDS
    while True:
        status, body = server.call("GET", "/v1/views/sales/rows/%5B%5D")
        if status == 200 and (row := tuple(json.loads(body).values())) == expected:
            return row
        if time.monotonic() > deadline:
            error = json.loads(server.call("GET", "/v1/connectors/shop")[1]).get("last_error")
            raise Fault(f"the view has {body.decode()}, but PostgreSQL has {expected} (connector error: {error})")
        time.sleep(0.05)


def columns(row: tuple[int, ...]) -> str:
    return "{:>6,} {:>11,} {:>7,}".format(*row)


def run(server: Server, database: psycopg.Connection[Any], config: dict[str, Any], *, kills: bool) -> None:
    """Prints both results after each change, and raises `Fault` if the view does not reach that of PostgreSQL."""
    database.execute("CREATE TABLE orders (id serial PRIMARY KEY, cents integer NOT NULL)")
    create(server, "/v1/streams/orders", {})
    create(server, "/v1/views/sales", {"sql": TOTALS, "tables": ["orders"]})
    create(server, "/v1/connectors/shop", {
        "type": "source-postgres", "config": {**config, "follow": True},
        "streams": [{"name": "orders", "stream": "orders"}]})
    say(f"\nFollowing the PostgreSQL table orders with a view\n  {TOTALS}\n"
        f"  {server.url}/v1/views/sales/rows?live=sse\n")
    say(f"  {'':<15}  {'PostgreSQL':>26}   {'view':>26}")
    for number in range(ROUNDS):
        description = change(database, number)
        started = time.monotonic()
        if kills and number == ROUNDS // 2:
            say("  Killing the server with kill -9 and restarting it")
            server.process.kill()
            server.process.wait()
            server.start()
            server.wait_until_ready()
        expected = database.execute(TOTALS).fetchall()[0]
        row = wait_for_row(server, expected)
        say(f"  {description:<15}  {columns(expected)}   {columns(row)}   after {time.monotonic() - started:.1f} s")
        time.sleep(1)
