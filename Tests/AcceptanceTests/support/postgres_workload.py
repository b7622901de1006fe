"""A seeded random workload for the pipeline PostgreSQL → source-postgres → streams → destination-postgres → PostgreSQL.

Each round applies random DML, harmless DDL, kills, and one disruption. A disruption states what the connector must
report. All tables must become equal without an operator, unless a key was renamed. Any failed application statement
fails the test. The seed determines the statements, but not their timing.
"""

import contextlib
import json
import os
import random
import signal
from typing import NamedTuple

import psycopg

from support.connectors import program
from support.polling import until
from support.server import ROOT

KINDS = ("source-postgres", "destination-postgres")
PARTITION_WIDTH = 100
SCHEMA = f"""
CREATE TABLE plain (id int PRIMARY KEY, n int, body text);
CREATE TABLE heir () INHERITS (plain);
CREATE TABLE long_key (id text PRIMARY KEY, n int, body text);
CREATE TABLE parted (id int PRIMARY KEY, n int, body text) PARTITION BY RANGE (id);
ALTER TABLE plain ALTER body SET STORAGE EXTERNAL;
ALTER TABLE long_key ALTER id SET STORAGE EXTERNAL, ALTER body SET STORAGE EXTERNAL;
ALTER TABLE parted ALTER body SET STORAGE EXTERNAL;
CREATE TABLE part_0 PARTITION OF parted FOR VALUES FROM (MINVALUE) TO ({PARTITION_WIDTH});
INSERT INTO heir VALUES (1, 1)"""
TABLES = ("plain", "long_key", "parted")
DIGEST = """
SELECT count(*), sum(hashtextextended(concat_ws(':', id, n, body), 0)) FROM bulk"""


class Expectation(NamedTuple):
    """The connector must report `cause` for `table`."""

    table: str
    cause: str


def write_types(directory, kinds=KINDS):
    """Registers the connectors so that they run the code of this checkout."""
    directory.mkdir(parents=True, exist_ok=True)
    for kind in kinds:
        (directory / f"{kind}.json").write_text(json.dumps(
            {"command": program(kind), "environment": {"PYTHONPATH": str(ROOT / "connectors/src")}}))


class Workload:
    """`server` is a ConnectorServer. `crash_server` kills and restarts it, or one of its nodes."""

    def __init__(self, server, crash_server, postgres, seed, bulk_rows=0):
        self.server, self.crash_server, self.postgres, self.bulk_rows = server, crash_server, postgres, bulk_rows
        self.random = random.Random(seed)
        self.source_database, self.target_database = postgres.create_database(), postgres.create_database()
        self.columns = {table: {"id": "id", "n": "n", "body": "body"} for table in TABLES}
        self.partitions = [0]
        self.counter = self.generation = 0
        self.log_start = 0
        self.needs_refresh = False
        self.open_connections()

    def open_connections(self):
        self.source = self.postgres.connect(self.source_database)
        self.target = self.postgres.connect(self.target_database)

    def run(self, rounds):
        self.execute(SCHEMA)
        self.target.execute("CREATE PUBLICATION everything FOR ALL TABLES")
        self.change_rows(30)
        self.connect()
        if self.bulk_rows:
            self.execute("CREATE TABLE bulk (id int PRIMARY KEY, n int, body text);"
                         f"INSERT INTO bulk SELECT i, 0, md5(i::text) FROM generate_series(1, {self.bulk_rows}) i")
            self.connect_tables("bulk", {"bulk": "id"}, "bulk", "public")
        self.verify(None)
        disruptions = [self.publication_gap, self.omitted_operations, self.attach, self.reattach, self.drop_partition,
                       self.truncate, self.rename_column, self.rename_key, self.add_default, self.remove_identity]
        kills = [self.kill_source, self.kill_destination, self.kill_server, self.crash_postgres]
        self.random.shuffle(disruptions)
        self.random.shuffle(kills)
        for number in range(rounds):
            if self.needs_refresh:
                self.refresh()
            self.log_start = len(self.log())
            self.change_rows(15)
            self.harmless_ddl()
            self.change_rows(15)
            kill = kills[number % len(kills)]
            print(kill.__name__)
            kill()
            # Half of the disruptions happen between runs, and the others while the source follows the WAL.
            is_paused = self.random.random() < 0.5
            if is_paused:
                self.server.act(self.name, "pause")
                self.server.wait_for(self.name, "paused")
            else:
                self.wait_until_delivered()
            self.change_rows(15)
            expectation = disruptions[number % len(disruptions)]()
            self.change_rows(15)
            self.server.act(self.name, "resume")
            self.verify(expectation)
        if self.bulk_rows:
            expected = self.source.execute(DIGEST).fetchone()
            until(lambda: self.bulk_digest() == expected, seconds=1800,
                  description=lambda: (expected, self.bulk_digest(), self.status("bulk"), self.status("bulk-bulk")))

    # The pipeline

    @property
    def name(self):
        return f"copy{self.generation}"

    def connect_tables(self, name, keys, publication, namespace):
        replication = {"method": "cdc", "slot": f"{self.source_database}_{name}", "publication": publication}
        config = {**self.postgres.config(self.source_database), "follow": True, "replication": replication,
                  "allow_partial_tables": True}
        for table in keys:  # only a table fills in the large values that an update omits
            self.server.create(f"{name}.{table}", {"table": True})
        self.server.connect(name, "source-postgres", config,
                            streams=[{"name": table, "stream": f"{name}.{table}"} for table in keys])
        for table, key in keys.items():
            self.server.connect(f"{name}-{table}", "destination-postgres", self.postgres.config(self.target_database),
                                stream=f"{name}.{table}", mode="append_dedup", target=table, namespace=namespace,
                                primary_key=[[key]])

    def connect(self):
        self.connect_tables(self.name, {table: self.columns[table]["id"] for table in TABLES}, "millrace", self.name)

    def refresh(self):
        """Copies all tables again, into new streams and a new schema."""
        print("refresh")
        for name in (self.name, *(f"{self.name}-{table}" for table in TABLES)):
            self.server.disconnect(name)
        self.generation += 1
        self.log_start = 0
        self.connect()
        self.verify(None)

    def log(self):
        messages = []
        while records := self.server.get(
                f"/v1/connectors/{self.name}/logs?from={len(messages)}&limit=1000").json.get("records"):
            messages += [record["value"]["message"] for record in records]
        return messages

    def status(self, name):
        document = self.server.connector(name)
        return name, document["state"], document["last_error"], self.server.log_lines(name)[-8:]

    def diagnosis(self):
        return [self.status(name) for name in (self.name, *(f"{self.name}-{table}" for table in TABLES))]

    def skip_backoff(self):
        for name in (self.name, *(f"{self.name}-{table}" for table in TABLES)):
            state = self.server.connector(name)["state"]
            assert state != "failed", self.status(name)
            if state == "backoff":
                self.server.act(name, "restart")

    # Verification

    def rows(self, connection, table):
        """The rows by their JSON text, without metadata and nulls."""
        query = f"SELECT jsonb_strip_nulls(to_jsonb(t.*)) FROM {table} t"
        return {json.dumps({name: value for name, value in row.items() if not name.startswith(("_ab", "_airbyte"))},
                           sort_keys=True) for row, in connection.execute(query)}

    def bulk_digest(self):
        with contextlib.suppress(psycopg.errors.UndefinedTable, psycopg.errors.UndefinedColumn):
            self.target.execute("SELECT pg_sleep(0.5)")  # the digest scans the whole table
            return self.target.execute(DIGEST).fetchone()

    def wait_until_delivered(self):
        """Writes a marker to each table and waits for it. Streams are ordered, so earlier changes have arrived too."""
        self.counter += 1
        for table in TABLES:
            key, n, _ = self.columns[table].values()
            self.source.execute(f"INSERT INTO {table} ({key}, {n}) VALUES ('-{self.counter}', -{self.counter})")

        def has_marker(table):
            self.skip_backoff()
            with contextlib.suppress(psycopg.errors.UndefinedTable, psycopg.errors.UndefinedColumn):
                return self.target.execute(
                    f"SELECT pg_sleep(0.05), count(*) FROM {self.name}.{table}"
                    f" WHERE {self.columns[table]['n']}::text = '-{self.counter}'").fetchone()[1]

        for table in TABLES:
            until(lambda table=table: has_marker(table), self.diagnosis)

    def verify(self, expectation):
        if expectation:
            until(lambda: any(expectation.cause in line and f'"{expectation.table}"' in line
                             for line in self.log()[self.log_start:]), lambda: (expectation, self.diagnosis()))
            if expectation.cause == "The key of":
                return self.verify_missing_key(expectation.table)
        self.wait_until_delivered()

        def differences():
            self.skip_backoff()
            return {table: sorted(row[-150:] for row in rows) for table in TABLES if (
                rows := self.rows(self.source, table if table == "parted" else f"ONLY {table}")
                ^ self.rows(self.target, f"{self.name}.{table}"))}

        until(differences, self.diagnosis, accept=lambda found: not found, interval=0.1)
        self.needs_refresh = False

    def verify_missing_key(self, table):
        """The destination must fail at the first record that has the renamed key."""
        self.counter += 1
        self.source.execute(f"INSERT INTO {table} ({self.columns[table]['id']}) VALUES ('-{self.counter}')")
        assert "'primary_key'" in self.server.wait_for(f"{self.name}-{table}", "failed")["last_error"]["message"]
        self.needs_refresh = True

    # The application

    def execute(self, statement):
        print(statement)
        self.source.execute(statement)

    def key(self, table):
        number = self.random.randrange(12)
        if table == "parted":
            return str(self.random.choice(self.partitions) * PARTITION_WIDTH + number)
        return f"repeat('{number:02}', 1100)" if table == "long_key" else str(number)

    def statement(self, table):
        key, n, body = self.columns[table].values()
        one, other, number = self.key(table), self.key(table), self.random.randrange(1000)
        text = self.random.choice(["NULL", f"'short {number}'", f"repeat('{number:03}', 2000)"])
        upsert = (f"INSERT INTO {table} ({key}, {n}, {body}) VALUES ({one}, {number}, {text})"
                  f" ON CONFLICT ({key}) DO UPDATE SET {body} = excluded.{body}")
        return self.random.choice([
            upsert, upsert, f"UPDATE {table} SET {n} = {number} WHERE {key} >= {one}",
            f"DELETE FROM {table} WHERE {key} = {one}",
            f"UPDATE {table} SET {key} = {other} WHERE {key} = {one}"
            f" AND NOT EXISTS (SELECT FROM {table} WHERE {key} = {other})"])

    def change_rows(self, count, table=None):
        for _ in range(count):
            statements = [self.statement(table or self.random.choice(TABLES)) for _ in range(self.random.randint(1, 3))]
            self.execute(f"BEGIN; {'; '.join(statements)}; {'ROLLBACK' if self.random.random() < 0.1 else 'COMMIT'}")
        if self.bulk_rows and self.counter:
            first = self.random.randrange(self.bulk_rows)
            self.execute(f"UPDATE bulk SET n = n + 1 WHERE id BETWEEN {first} AND {first + 500};"
                         f"DELETE FROM bulk WHERE id BETWEEN {first + 400} AND {first + 600}")

    def new_partition(self):
        self.counter += 1
        self.partitions.append(self.counter)
        return f"part_{self.counter}", self.bounds(self.counter)

    def bounds(self, number):
        return f"FOR VALUES FROM ({number * PARTITION_WIDTH}) TO ({(number + 1) * PARTITION_WIDTH})"

    def create_partition(self):
        name, bounds = self.new_partition()
        self.execute(f"CREATE TABLE {name} PARTITION OF parted {bounds}")
        self.change_rows(10, "parted")
        return name, bounds

    def harmless_ddl(self):
        table = self.random.choice(TABLES)
        self.counter += 1
        choice = self.random.choice([
            f"ALTER TABLE {table} ADD unused_{self.counter} int",
            f"ALTER TABLE {table} REPLICA IDENTITY {self.random.choice(['FULL', 'DEFAULT'])}",
            f"CREATE TABLE heir_{self.counter} () INHERITS (plain)",
            f"ALTER TABLE {table} RENAME TO away; UPDATE away SET {self.columns[table]['n']} = 7;"
            f" ALTER TABLE away RENAME TO {table}",
            "VACUUM FULL long_key", None])
        self.execute(choice) if choice else self.create_partition()

    # Disruptions

    def publication_gap(self):
        table = self.random.choice(TABLES)
        with self.source.transaction():
            self.execute(f"ALTER PUBLICATION millrace DROP TABLE ONLY {table}")
            for _ in range(10):
                self.execute(self.statement(table))
            self.execute(f"ALTER PUBLICATION millrace ADD TABLE ONLY {table}")
        return Expectation(table, "again, because")

    def omitted_operations(self):
        with self.source.transaction():
            self.execute("ALTER PUBLICATION millrace SET (publish = 'insert')")
            for _ in range(10):
                self.execute(self.statement("plain"))
            self.execute("ALTER PUBLICATION millrace SET (publish = 'insert, update, delete, truncate')")
        return Expectation("plain", "again, because")

    def attach(self):
        name, bounds = self.new_partition()
        self.execute(f"CREATE TABLE {name} (LIKE parted INCLUDING STORAGE); INSERT INTO {name}"
                     f" SELECT {self.counter * PARTITION_WIDTH} + i, i, repeat('a', 5000) FROM generate_series(0, 9) i")
        self.execute(f"ALTER TABLE parted ATTACH PARTITION {name} {bounds}")
        return Expectation("parted", "attached")

    def reattach(self):
        name, bounds = self.create_partition()
        self.execute(f"ALTER TABLE parted DETACH PARTITION {name}; UPDATE {name} SET {self.columns['parted']['n']} = 3;"
                     f"ALTER TABLE parted ATTACH PARTITION {name} {bounds}")
        return Expectation("parted", "attached")

    def drop_partition(self):
        name, _ = self.create_partition()
        self.execute(f"INSERT INTO {name} VALUES ({self.partitions.pop() * PARTITION_WIDTH + 50})")
        self.execute(f"DROP TABLE {name}")
        return Expectation("parted", "dropped")

    def truncate(self):
        table = self.random.choice(TABLES)
        self.execute(f"TRUNCATE {'part_0' if table == 'parted' else table}")
        return Expectation(table, "truncated")

    def rename(self, column):
        table = self.random.choice(TABLES)
        self.counter += 1
        self.execute(f"ALTER TABLE {table} RENAME {self.columns[table][column]} TO {column}_{self.counter}")
        self.columns[table][column] = f"{column}_{self.counter}"
        return table

    def rename_column(self):
        return Expectation(self.rename("body"), "renamed")

    def rename_key(self):
        return Expectation(self.rename("id"), "The key of")

    def add_default(self):
        table = self.random.choice(TABLES)
        self.counter += 1
        self.execute(f"ALTER TABLE {table} ADD filled_{self.counter} int DEFAULT 5")
        return Expectation(table, f"filled_{self.counter}")

    def remove_identity(self):
        """The application's own DDL blocks its writes. The SQL in the connector's error must unblock them."""
        table = self.random.choice(["plain", "part_0"])
        self.execute(f"ALTER TABLE {table} REPLICA IDENTITY NOTHING")
        self.server.act(self.name, "resume")
        message = self.server.wait_for(self.name, "failed")["last_error"]["message"]
        assert f'"{table}"' in message
        self.execute(message.split("run: ")[1])
        self.server.act(self.name, "restart")
        self.server.wait_for(self.name, "running")

    # Kills

    def kill(self, kind):
        for pid in until(lambda: self.server.programs(kind), self.diagnosis):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def kill_source(self):
        self.kill("source-postgres")

    def kill_destination(self):
        self.kill("destination-postgres")

    def kill_server(self):
        self.crash_server()

    def crash_postgres(self):
        self.close()
        self.postgres.restart("immediate")
        self.open_connections()

    def close(self):
        self.source.close()
        self.target.close()
