"""Captured tables equal their database under transactions, migrations, gaps, trims and kills.

An operator is needed only when a trim overtakes a view, because a trim waits for the table but not for its readers.
SEED repeats the statements of a run, but not their timing. MYSQL_BIN selects MySQL instead of MariaDB.
"""

import collections
import contextlib
import decimal
import itertools
import os
import random
import signal
import time

import pytest

from support.connectors import ConnectorServer
from support.copies import Database, describe, problems_of
from support.polling import until
from support.query_api import create
from support.server import PATIENCE, drawn_seed

IDS = range(12)
TOTAL = 2424
SCHEMA = [
    "CREATE TABLE slots (id int PRIMARY KEY)",
    "CREATE TABLE owners (id int PRIMARY KEY)",
    """CREATE TABLE checking (id int PRIMARY KEY, balance decimal(12,2), owner int, adviser int, closed_at date,
        FOREIGN KEY (owner) REFERENCES owners (id) ON DELETE CASCADE ON UPDATE CASCADE,
        FOREIGN KEY (adviser) REFERENCES owners (id) ON DELETE SET NULL ON UPDATE SET NULL)""",
    "CREATE TABLE savings (id int PRIMARY KEY, balance decimal(12,2))",
    "CREATE TABLE checksums (db varchar(64), tbl varchar(64))",
    *(f"INSERT INTO {table} VALUES ({key})" for table in ("slots", "owners") for key in IDS),
    *(f"INSERT INTO checking VALUES ({key}, 101.10, {key}, {key // 2}, NULL)" for key in IDS),
    *(f"INSERT INTO savings VALUES ({key}, 100.90)" for key in IDS)]
TABLES = ("slots", "owners", "checking", "savings")
TOTAL_SQL = """SELECT sum(coalesce(c.balance, 0) + coalesce(s.balance, 0)) AS total
    FROM slots t LEFT JOIN checking c ON c.id = t.id LEFT JOIN savings s ON s.id = t.id"""
STATEMENTS = [
    TOTAL_SQL,
    "SELECT id, balance FROM savings",
    "SELECT adviser, count(*) AS n, sum(balance) AS total FROM checking GROUP BY adviser",
    "SELECT c.id, c.owner, c.balance - s.balance AS difference FROM checking c JOIN savings s ON s.id = c.id"]


def number(value):
    return None if value is None else round(decimal.Decimal(str(value)), 2)


def multiset(rows):
    return collections.Counter(tuple(map(number, row)) for row in rows)


class Bank:
    """Changes a database so that every commit has the same total. Account 0 and its owner are never deleted."""

    def __init__(self, database, rng):
        self.database, self.rng, self.is_mysql = database, rng, database.kind == "mysql"
        self.next_number = 100
        self.extra_columns = []
        database.execute(*SCHEMA)

    def number(self):
        self.next_number += 1
        return self.next_number

    def commit(self, *statements):
        self.database.execute("BEGIN", *statements, "COMMIT")

    def transfer(self, count):
        statements = []
        for _ in range(count):
            amount = decimal.Decimal(self.rng.randint(-999, 999)) / 100
            statements += [
                "BEGIN", f"UPDATE checking SET balance = balance - ({amount}) WHERE id = {self.rng.choice(IDS)}",
                f"UPDATE savings SET balance = balance + ({amount}) WHERE id = {self.rng.choice(IDS)}",
                "ROLLBACK" if self.rng.random() < 0.1 else "COMMIT"]
        self.database.execute(*statements)

    def random_account(self):
        return self.database.execute(f"SELECT * FROM checking WHERE id = {self.rng.choice(IDS[1:])}")[0]

    def cascade_delete(self):
        account, owner = self.random_account(), self.number()
        self.commit(f"UPDATE checking SET balance = balance + ({account['balance']}) WHERE id = 0",
                    f"DELETE FROM owners WHERE id = {account['owner']}")
        self.commit(f"INSERT INTO owners VALUES ({owner})",
                    f"INSERT INTO checking (id, balance, owner, adviser) VALUES ({account['id']}, 0, {owner}, 0)")

    def cascade_update(self):
        self.commit(f"UPDATE owners SET id = {self.number()} WHERE id = {self.random_account()['owner']}")

    def truncate(self):
        collect = "UPDATE checking SET balance = balance + (SELECT sum(balance) FROM savings) WHERE id = 0"
        refill = "INSERT INTO savings (id, balance) SELECT id, 0 FROM slots"
        if self.is_mysql:  # TRUNCATE commits
            self.commit(collect, "UPDATE savings SET balance = 0")
            self.database.execute("TRUNCATE savings", refill)
        else:
            self.commit(collect, "TRUNCATE savings", refill)

    def migrate(self):
        name = f"c{self.number()}"
        if not self.extra_columns:
            self.extra_columns.append(name)
            clause = f"ADD {name} int DEFAULT 7"
        elif self.rng.random() < 0.5:
            clause = f"DROP COLUMN {self.extra_columns.pop()}"
        else:
            clause = f"RENAME COLUMN {self.extra_columns.pop()} TO {name}"
            self.extra_columns.append(name)
        self.database.execute(f"ALTER TABLE savings {clause}")

    def swap_tables(self):
        self.database.execute("CREATE TABLE ghost LIKE savings", "INSERT INTO ghost SELECT * FROM savings",
                              "RENAME TABLE savings TO retired, ghost TO savings", "DROP TABLE retired")

    def write_statement(self):
        self.database.execute("SET binlog_format = STATEMENT", "INSERT INTO checksums VALUES ('bank', 'savings')")

    def events(self):
        common = [self.cascade_delete, self.cascade_update, self.truncate, self.migrate]
        return common + ([self.swap_tables, self.write_statement] if self.is_mysql else [])


class Capture:
    """A server with a table for each of the bank's, views over them, and a destination."""

    def __init__(self, server, bank, copy):
        self.server, self.bank, self.copy, self.rng = server, bank, copy, bank.rng
        self.views = {}
        self.has_trimmed, self.reset_views = False, set()
        for shards, table in enumerate(TABLES, 1):
            server.create(table, {"table": True, "shards": shards})
        config = {**bank.database.config, "follow": True}
        if not bank.is_mysql:
            config["replication"] = {"method": "cdc", "slot": config["database"]}
        server.connect("in", f"source-{bank.database.kind}", config, streams=[{"name": t, "stream": t} for t in TABLES])
        self.add_view(TOTAL_SQL)
        self.expect_views()
        server.connect("out", f"destination-{copy.kind}", copy.config, stream="checking", mode="append_dedup",
                       primary_key=[["id"]])

    def add_view(self, sql=None):
        name = f"view{len(self.views)}"
        self.views[name] = sql or self.rng.choice(STATEMENTS)
        create(self.server, "views", name, self.views[name])

    def trim(self):
        self.has_trimmed = True
        for table in TABLES:
            path = f"/v1/streams/{table}:trim?force=true"
            self.wait(lambda path=path: self.server.request("POST", path, {"before": "tail"}),
                      f"a trim of {table}, which is rejected during a snapshot", lambda answer: answer.status == 200)

    def kill_source(self):
        for pid in self.server.programs("source-"):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def kill_server(self):
        self.server.kill()
        self.server.start()

    def reset_source(self):
        self.server.act("in", "pause")
        self.server.wait_for("in", "paused")
        self.bank.cascade_delete()
        self.server.act("in", "reset")
        self.server.act("in", "resume")

    def events(self):
        return [self.add_view, self.trim, self.kill_source, self.kill_server, self.reset_source]

    def wait(self, read, goal, accept):
        def probe():
            state = self.server.connector("in")["state"]
            assert state != "failed", describe(self.server, "in")
            if state == "backoff":
                self.server.request("POST", "/v1/connectors/in:restart")
            return read()

        until(probe, lambda: f"{goal}\n{describe(self.server, 'in')}", seconds=PATIENCE, interval=0.1, accept=accept)

    def expect(self, sql, read):
        expected = multiset(row.values() for row in self.bank.database.execute(sql))
        self.wait(read, f"{sql}: {expected}", lambda rows: rows is not None and multiset(rows) == expected)

    def reset_if_overtaken(self, view):
        status = self.server.get(f"/v1/views/{view}").json
        if status["state"] == "failed":
            assert self.has_trimmed and "trimmed before they were read" in status["last_error"]["message"], status
            assert self.server.request("POST", f"/v1/views/{view}:reset").status == 200
            self.reset_views.add(view)

    def expect_views(self):
        def read(view):
            self.reset_if_overtaken(view)
            items = self.server.get(f"/v1/views/{view}/rows?fresh=false").json.get("items")
            return items and [item["value"].values() for item in items]

        for name, sql in self.views.items():
            self.expect(sql, lambda view=name: read(view))

    def verify(self):
        # Every account gets a new balance, so that an outdated view cannot equal the database.
        self.bank.commit("UPDATE checking SET balance = balance - 50", "UPDATE savings SET balance = balance + 50")
        self.expect_views()
        for sql in [*STATEMENTS, f"SELECT {', '.join(['id', *self.bank.extra_columns])} FROM savings"]:
            self.expect(sql, lambda sql=sql: self.server.request("POST", "/v1/sql", {"sql": sql}).json.get("rows"))
        columns = ("id", "balance", "owner", "adviser")
        self.expect(f"SELECT {', '.join(columns)} FROM checking",
                    lambda: (self.copy.rows("checking", columns) or collections.Counter()).elements())
        assert len(self.copy.execute("SELECT id FROM checking WHERE closed_at IS NULL")) == len(IDS)
        for name in (name for name, sql in self.views.items() if sql == TOTAL_SQL):
            totals = [number((record["value"] or {}).get("total")) for record in self.server.read_all(name)]
            # The first view can be older than the first snapshot.
            later = itertools.dropwhile(lambda total: total is None, totals) if name == "view0" else totals
            # A reset deletes the view's row.
            assert set(later) - ({None} if name in self.reset_views else set()) == {TOTAL}, (name, totals)


@pytest.fixture(params=["postgres", "mysql"])
def databases(request):
    """The source's database and the destination's."""
    return [Database.create(request.param, request.getfixturevalue(request.param)) for _ in range(2)]


@pytest.fixture
def millrace(tmp_path, databases):
    kind = databases[0].kind
    with ConnectorServer(tmp_path / "server", kinds=(f"source-{kind}", f"destination-{kind}")) as server:
        yield server


@pytest.mark.parametrize("rounds", [1, pytest.param(6, marks=pytest.mark.long)])
def test_tables_views_and_destinations_equal_the_database(millrace, databases, rounds):
    rng = random.Random(drawn_seed() + rounds)
    bank = Bank(databases[0], rng)
    capture = Capture(millrace, bank, databases[1])
    for _ in range(rounds):
        for events in (bank.events() + [capture.add_view], bank.events() + capture.events()):
            for event in rng.sample(events, len(events)):
                print(event.__name__)
                bank.transfer(rng.randint(1, 15))
                event()
                bank.transfer(rng.randint(1, 15))
                time.sleep(rng.choice([0, 0, 0.1, 0.3]))
            capture.verify()
    assert [problem for problem in problems_of(millrace, "in") if problem["kind"] == "copy_differs"] == []


@pytest.mark.parametrize("databases", ["mysql"], indirect=True)
def test_a_view_publishes_while_cascades_continue(millrace, databases):
    bank = Bank(databases[0], random.Random(drawn_seed()))
    capture = Capture(millrace, bank, databases[1])
    capture.add_view("SELECT max(owner) AS newest FROM checking")

    def newest_owner():
        bank.cascade_delete()
        items = millrace.get("/v1/views/view1/rows?fresh=false").json.get("items")
        return items[0]["value"]["newest"] if items else 0

    for _ in range(2):
        until(newest_owner, lambda: describe(millrace, "in"), accept=lambda seen, n=bank.next_number: seen > n + 1)
    capture.verify()


@pytest.mark.parametrize("databases", ["mysql"], indirect=True)
def test_a_reset_does_not_publish_an_unfinished_repair(millrace, databases):
    database = databases[0]
    capture = Capture(millrace, Bank(database, random.Random(drawn_seed())), databases[1])
    count = len(millrace.read_all("checking"))
    # The locks delay the snapshot that would repair the cascade, so the stream has the balance of account 5 twice.
    database.execute(
        "SET autocommit = 0", "LOCK TABLES checking WRITE, owners WRITE",
        "UPDATE checking SET balance = balance + 101.10 WHERE id = 0", "DELETE FROM owners WHERE id = 5", "COMMIT")
    until(lambda: len(millrace.read_all("checking")) > count)
    millrace.act("in", "pause")
    millrace.wait_for("in", "paused")
    millrace.act("in", "reset")
    time.sleep(1)  # A view that holds back changes asks its source for a commit several times per second.
    database.execute("UNLOCK TABLES", "SET autocommit = 1", "INSERT INTO owners VALUES (99)",
                     "INSERT INTO checking (id, balance, owner, adviser) VALUES (5, 0, 99, 0)")
    millrace.act("in", "resume")
    capture.verify()
