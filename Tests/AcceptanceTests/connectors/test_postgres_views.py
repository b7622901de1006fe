"""Views over the records of source-postgres equal the same SQL in PostgreSQL, under random DML and kills.

SEED repeats the statements of a run, but not their timing.
"""

import collections
import contextlib
import os
import random
import shutil
import signal

import pytest

from support.connectors import ConnectorServer, PostgreSQL
from support.polling import until
from support.postgres_workload import write_types
from support.query_api import create, rows
from support.server import drawn_seed

SCHEMA = """
CREATE TABLE customers (id int PRIMARY KEY, region text, referrer int);
CREATE TABLE orders (id int PRIMARY KEY, customer int, status text, amount int, note text);
CREATE TABLE items (id int PRIMARY KEY, order_id int, quantity int, price float8);
ALTER TABLE orders ALTER note SET STORAGE EXTERNAL, REPLICA IDENTITY FULL"""
# Sums of multiples of 0.25 are exact in any order. A long note is stored out of line, so only the old row has it.
VALUES = {
    "customers": {"id": range(10), "region": ["'north'", "'south'", "'west'"], "referrer": range(10)},
    "orders": {"id": range(40), "customer": range(10), "status": ["'open'", "'paid'"], "amount": range(-5, 30),
               "note": ["'short'", "repeat('long', 2000)"]},
    "items": {"id": range(80), "order_id": range(40), "quantity": range(1, 5), "price": [0.25, 1.5, 7, 19.75]}}
VIEWS = {
    "totals": "SELECT count(*) AS n, sum(amount) AS total, min(amount) AS low, max(amount) AS high FROM orders",
    "statuses": """SELECT status, count(DISTINCT customer) AS buyers, sum(DISTINCT amount) AS amounts,
        sum(length(note)) AS letters, count(*) FILTER (WHERE amount > 10) AS large FROM orders GROUP BY status""",
    "paid": """SELECT o.id, o.amount, c.region FROM orders o LEFT JOIN customers c ON c.id = o.customer
        WHERE o.status = 'paid'""",
    "revenue": """SELECT c.region, sum(i.quantity * i.price) AS total, avg(i.price) AS mean, count(DISTINCT o.id) AS n
        FROM items i JOIN orders o ON o.id = i.order_id JOIN customers c ON c.id = o.customer GROUP BY c.region""",
    "empty_orders": "SELECT o.id FROM orders o LEFT JOIN items i ON i.order_id = o.id WHERE i.id IS NULL",
    "referrals": """SELECT a.region, count(*) AS n FROM customers a JOIN customers b ON b.referrer = a.id
        GROUP BY a.region HAVING count(*) > 1""",
    "spend": """SELECT c.id, count(o.id) AS n, coalesce(sum(o.amount), 0) AS spent
        FROM customers c LEFT JOIN orders o ON o.customer = c.id GROUP BY c.id""",
    "best": "SELECT id, spent FROM spend ORDER BY spent DESC, id LIMIT 3",
    "best_regions": """SELECT c.region, sum(b.spent) AS spent FROM best b JOIN customers c ON c.id = b.id
        GROUP BY c.region"""}


def random_statement(rng):
    table = rng.choice(list(VALUES))
    row = {name: "NULL" if name != "id" and rng.random() < 0.1 else str(rng.choice(values))
           for name, values in VALUES[table].items()}
    key, other, column = row["id"], rng.choice(VALUES[table]["id"]), rng.choice(list(row)[1:])
    upsert = (f"INSERT INTO {table} VALUES ({', '.join(row.values())})"
              f" ON CONFLICT (id) DO UPDATE SET {column} = excluded.{column}")
    return rng.choice([
        *[upsert] * 5, f"UPDATE {table} SET {column} = {row[column]} WHERE id BETWEEN {key} AND {key} + 4",
        f"DELETE FROM {table} WHERE id IN ({key}, {other})",
        f"UPDATE {table} SET id = {other} WHERE id = {key} AND NOT EXISTS (SELECT FROM {table} WHERE id = {other})"])


class Shop:
    """A PostgreSQL database, and a server that follows its tables."""

    def __init__(self, server, postgres, rng):
        self.server, self.postgres, self.rng = server, postgres, rng
        self.database = postgres.create_database()
        self.views, self.marker = [], 0
        self.execute(SCHEMA)

    def execute(self, *statements):
        with self.postgres.connect(self.database) as connection:
            for statement in statements:
                connection.execute(statement)

    def connect(self):
        for shards, table in enumerate(VALUES, 1):
            self.server.create(table, {"shards": shards})
        config = {**self.postgres.config(self.database), "follow": True, "replication": {"method": "cdc"}}
        self.server.connect("shop", "source-postgres", config, streams=[{"name": t, "stream": t} for t in VALUES])

    def add_view(self, name):
        self.execute(f"CREATE VIEW {name} AS {VIEWS[name]}")
        create(self.server, "views", name, VIEWS[name], tables=[t for t in VALUES if t in VIEWS[name].split()])
        self.views.append(name)

    def change_rows(self, transactions):
        self.execute(*(
            "; ".join(["BEGIN", *(random_statement(self.rng) for _ in range(self.rng.randint(1, 4))),
                       "ROLLBACK" if self.rng.random() < 0.1 else "COMMIT"])
            for _ in range(transactions)))

    def skip_backoff(self):
        connector = self.server.connector("shop")
        assert connector["state"] != "failed", connector
        if connector["state"] == "backoff":
            self.server.act("shop", "restart")

    def verify(self):
        """Waits until the streams have PostgreSQL's rows. From then on, a fresh read of each view must be correct."""
        self.wait_for_markers()
        # The first markers can overtake records of other shards in the same batch, but the next batch cannot.
        self.wait_for_markers()
        with self.postgres.connect(self.database) as connection:
            for name in self.views:
                found = collections.Counter(tuple(row.values()) for row in rows(self.server, name).values())
                assert found == collections.Counter(connection.execute(f"SELECT * FROM {name}")), name
                assert self.server.get(f"/v1/views/{name}").json["records_rejected"] == "0"

    def wait_for_markers(self):
        self.marker -= 1
        self.execute(*(f"INSERT INTO {table} (id) VALUES ({self.marker})" for table in VALUES))

        def have_arrived():
            self.skip_backoff()
            return all(self.marker in self.server.ids(table) for table in VALUES)

        until(have_arrived, lambda: self.server.log_lines("shop")[-10:])

    def kill_children(self):
        """Kills the connector and the SQL workers."""
        self.kill(self.server.descendants())

    def kill_connector(self):
        self.kill(self.server.programs("source-postgres"))

    def kill(self, pids):
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def kill_server(self):
        self.server.kill()
        self.server.start()

    def lose_state_files(self):
        self.server.kill()
        shutil.rmtree(self.server.directory / "data/sql-state", ignore_errors=True)
        self.server.start()

    def crash_postgres(self):
        self.postgres.restart("immediate")


@pytest.mark.long
@pytest.mark.parametrize("offset", range(3))
def test_views_equal_the_same_statements_in_postgres(tmp_path, offset):
    rng = random.Random(drawn_seed() + offset)
    server = ConnectorServer(tmp_path / "server", kinds=())
    write_types(server.directory / "types")
    with contextlib.closing(PostgreSQL()) as postgres, server:
        shop = Shop(server, postgres, rng)
        shop.change_rows(100)
        shop.connect()
        kills = [shop.kill_connector, shop.kill_children, shop.kill_server, shop.lose_state_files, shop.crash_postgres]
        for number, kill in enumerate(rng.sample(kills * 4, 20)):
            print(f"round {number}: {kill.__name__}")
            # Later views start with a history of changes.
            for name in list(VIEWS)[3 * number:3 * number + 3]:
                shop.add_view(name)
            shop.change_rows(rng.randint(10, 80))
            kill()
            shop.change_rows(20)
            shop.verify()
