"""Under random DML, DDL and kills, each copy of a table equals it, or the actions of the listed problems make it so.

SEED repeats the statements and faults of a run, but not their timing.
"""

import collections
import contextlib
import itertools
import os
import random
import signal
import time

import pytest

from support.connectors import OURS, ConnectorServer
from support.copies import DATABASE_ERRORS, Copy, Database, describe, perform_action, problems_of, trim, update
from support.polling import until
from support.query_api import create, rows
from support.server import LONG, PATIENCE, drawn_seed

VIEW = "SELECT id % 7 AS bucket, count(*) AS members, max(n) AS n FROM items WHERE n IS NOT NULL GROUP BY id % 7"
ROUTES = {
    "direct": {"stream": "items"},
    "filtered": {"stream": "items", "where": "n > 3", "select": "id, n + 1 AS n, note"},
    "rekeyed": {"stream": "items", "select": "id * 1000 + coalesce(n, 99) AS code, n", "primary_key": [["code"]]},
    "viewed": {"stream": "buckets", "where": "n > 5", "primary_key": [["bucket"]]}}
ACTIONS_PER_CONNECTOR_MAX = 6
"""A round causes at most four differences, so more actions than this do not converge."""


class Pipeline:
    """A source table, its stream, a view of the stream, and their copies."""

    def __init__(self, server, source, rng):
        self.server, self.source, self.rng = server, source, rng
        self.copies, self.added_columns, self.handled = {}, [], []
        self.numbers = itertools.count(100)
        source.execute("CREATE TABLE items (id int PRIMARY KEY, n int, note varchar(20))")
        self.change_rows()
        server.create("items", {"shards": rng.randint(1, 3)})
        config = {**source.config, "follow": True, "on_gap": rng.choice(["fail", "continue"])}
        if source.kind == "postgres":
            config["replication"] = {"method": "cdc", "slot": config["database"]}
        server.connect("source", f"source-{source.kind}", config, streams=[{"name": "items", "stream": "items"}])
        create(server, "views", "buckets", VIEW, tables=["items"])

    def add_copy(self, route, database):
        copy = Copy(self.server, database, f"{route}_{database.kind}", **ROUTES[route])
        self.copies[copy] = dict(ROUTES[route])

    def pick_copy(self, stream=None):
        copy = self.rng.choice([copy for copy in self.copies if stream in (None, copy.stream)])
        print(f"  {copy.name}")
        return copy

    def change_rows(self):
        statements = []
        for _ in range(self.rng.randint(10, 40)):
            key, other = self.rng.sample(range(30), 2)
            n, note = self.rng.choice([*range(10), "NULL"]), self.rng.choice(["'é€'", "''", "'7'", "NULL"])
            remove = f"DELETE FROM items WHERE id = {key}"
            change = self.rng.choice([
                *[[remove, f"INSERT INTO items (id, n, note) VALUES ({key}, {n}, {note})"]] * 3, [remove],
                [remove, f"UPDATE items SET id = {key} WHERE id = {other}"],
                [f"UPDATE items SET n = {n} WHERE id BETWEEN {key} AND {key + 4}"]])
            statements += ["BEGIN", *change, "ROLLBACK" if self.rng.random() < 0.1 else "COMMIT"]
        self.source.execute(*statements)

    def truncate_source(self):
        self.source.execute("TRUNCATE items")

    def alter_source(self):
        new = f"c{next(self.numbers)}"
        changes = [f"ADD {new} int", f"ADD {new} int DEFAULT 3"]
        if self.added_columns:
            old = self.added_columns.pop()
            changes += [f"RENAME COLUMN {old} TO {new}", f"DROP {old}, ADD {new} varchar(5) DEFAULT 'x'"]
        self.added_columns.append(new)
        print(f"  {(change := self.rng.choice(changes))}")
        self.source.execute(f"ALTER TABLE items {change}")

    def damage_copy(self):
        copy = self.pick_copy()
        statement = self.rng.choice([
            "DELETE FROM {}", "DELETE FROM {} WHERE n > 7", "DROP TABLE {}", "ALTER TABLE {} DROP COLUMN n",
            "UPDATE {} SET n = n + 1 WHERE n > 5", "UPDATE {} SET {key} = {key} + 1000000 WHERE n > 7"])
        [[key]] = self.copies[copy].get("primary_key", [["id"]])
        print(f"  {statement}")
        # The statement can lose a deadlock against the connector.
        with contextlib.suppress(*DATABASE_ERRORS):
            copy.database.execute(statement.format(copy.name, key=key))

    def change_filter(self):
        copy = self.pick_copy()
        self.copies[copy]["where"] = where = f"n > {self.rng.randrange(8)}"
        update(self.server, copy.name, where=where)

    def change_key_and_reset(self):
        copy = self.pick_copy("items")
        [[key]] = self.copies[copy].get("primary_key", [["id"]])
        self.copies[copy]["select"] = select = f"id + {next(self.numbers)} AS {key}, n"
        update(self.server, copy.name, select=select)
        self.server.act(copy.name, "reset")

    def trim_view(self):
        with self.pick_copy("buckets").paused():
            self.change_rows()
            rows(self.server, "buckets")
            trim(self.server, "buckets", force=True)

    def kill_programs(self, word):
        for pid in self.server.programs(word):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def kill_source(self):
        self.kill_programs("bin/source-")

    def kill_destinations(self):
        self.kill_programs("bin/destination-")

    def kill_server(self):
        self.server.kill()
        self.server.start()

    def expected_rows(self, settings):
        table = "items" if settings["stream"] == "items" else f"({VIEW}) AS buckets"
        select, where = settings.get("select", "*"), settings.get("where", "true")
        return self.source.execute(f"SELECT {select} FROM {table} WHERE {where}")

    def problems(self):
        return problems_of(self.server, "source", "buckets", *(copy.name for copy in self.copies))

    def follow_actions(self, counts):
        """Performs each new action once. Returns the listed problems."""
        problems = self.problems()
        for problem in problems:
            if problem in self.handled:
                continue
            self.handled.append(problem)
            name = problem["resource"]["name"]
            print(f"  {problem['kind']} of {name}: {problem['message']} {problem.get('action')}")
            if problem["kind"] == "connector_retrying":
                self.server.act(name, "restart")  # Skips the backoff, which doubles with each kill.
            elif "action" in problem and problem["kind"] != "connector_lagging":
                counts[name] += 1
                assert counts[name] <= ACTIONS_PER_CONNECTOR_MAX, describe(self.server, name)
                perform_action(self.server, problem)
        return problems

    def verify(self):
        # This row passes every filter and changes the view, so a copy that is merely behind cannot be equal.
        marker = next(self.numbers)
        self.source.execute("DELETE FROM items WHERE id < 0", f"INSERT INTO items (id, n) VALUES (-1, {marker})")
        expected = {copy: self.expected_rows(settings) for copy, settings in self.copies.items()}
        action_counts = collections.Counter()
        # A reset can cancel the previous round's replacement, and the same problem is then listed again.
        self.handled.clear()

        def differences():
            for copy, table in expected.items():
                wanted = collections.Counter(tuple(row.values()) for row in table)
                found = copy.database.rows(copy.name, list(table[0])) or collections.Counter()
                if found != wanted:
                    yield copy.name, f"lacks {list(wanted - found)} and has {list(found - wanted)}"

        def has_settled():
            time.sleep(0.2)
            return not self.follow_actions(action_counts) and not any(differences())

        until(has_settled, seconds=2 * PATIENCE, description=lambda: f"{self.problems()}\n" + "\n".join(
            f"{name} {text}\n{describe(self.server, name)}" for name, text in [("source", ""), *differences()]))


@pytest.mark.parametrize("kind", ["postgres", "mysql"])
def test_every_copy_equals_its_source_or_is_repaired_by_an_action(tmp_path, postgres, mysql, kind):
    rng = random.Random(f"{drawn_seed()} {kind}")
    servers = {"postgres": postgres, "mysql": mysql}
    targets = [Database.sqlite(tmp_path / "copies.db"), *itertools.starmap(Database.create, servers.items())]
    rng.shuffle(targets)
    pairs = zip(ROUTES, itertools.cycle(targets))
    with ConnectorServer(tmp_path / "server", OURS) as server:
        pipeline = Pipeline(server, Database.create(kind, servers[kind]), rng)
        for route, target in itertools.product(ROUTES, targets) if LONG else pairs:
            pipeline.add_copy(route, target)
        pipeline.verify()
        stages = [
            [pipeline.truncate_source, pipeline.alter_source, pipeline.alter_source],
            [pipeline.damage_copy],
            [pipeline.change_filter, pipeline.change_key_and_reset, pipeline.trim_view],
            [pipeline.kill_source, pipeline.kill_destinations, pipeline.kill_server]]
        for _ in range(15 if LONG else 1):
            for stage in rng.sample(stages, len(stages)):
                event = rng.choice(stage)
                print(event.__name__)
                pipeline.change_rows()
                event()
            pipeline.verify()
