"""Any SELECT can be a view, and its rows equal those that plain SQLite computes from the same inputs."""

import contextlib
import random
import shutil
import statistics

import pytest

from ageing.clock import HOUR, FastClock
from random_statements import COLUMNS, STREAMS, TABLES, StatementGenerator, own_field, random_row
from reference_database import ReferenceDatabase
from sql_results import canonical_rows, replay
from support.polling import until
from support.query_api import rows
from support.server import LONG, drawn_seed


class Median(list):
    def step(self, value):
        if value is not None:
            self.append(value)

    def finalize(self):
        return statistics.median(self) if self else None


@contextlib.contextmanager
def open_reference(server):
    tables, streams = ({name: (*COLUMNS, own_field(name)) for name in names} for names in (TABLES, STREAMS))
    with contextlib.closing(ReferenceDatabase(server, tables, streams)) as reference:
        reference.connection.create_aggregate("median", 1, Median)
        yield reference


@pytest.fixture
def reference(fresh):
    with open_reference(fresh().start()) as reference:
        yield reference


def change_at_random(rng, reference, name, deletes=0.3):
    keys = rng.choices(range(6), k=rng.randint(1, 5))
    if name in STREAMS:
        reference.append(name, [random_row(rng, name, key) for key in keys[:2]])
    else:
        reference.change(name, [(key, None if rng.random() < deletes else random_row(rng, name, key)) for key in keys])


def comparable(values):
    """A field that `*` omits because the record lacks it equals NULL."""
    present = (sorted(item for item in row.items() if item[1] is not None) for row in values)
    return canonical_rows([part for item in row for part in item] for row in present)


def create_view(reference, name, sql, is_incremental):
    response = reference.create_view(name, sql)
    if not is_incremental:
        assert response.status == 422 and "`refresh`" in response.json["detail"], (sql, response)
        response = reference.create_view(name, sql, refresh="1s")
    assert response.status == 201, (sql, response)
    assert reference.server.get(f"/v1/views/{name}").json["incremental"] is is_incremental, sql


@pytest.mark.parametrize("number", range(40 if LONG else 2))
def test_random_statements_equal_sqlite(reference, number):
    rng, server, views = random.Random(drawn_seed() + number), reference.server, {}
    for name in TABLES + STREAMS:
        change_at_random(rng, reference, name, deletes=0)
    for step in range(12):
        for is_incremental in (True, True, True, False) if step in (0, 1, 2, 5) else ():
            generator, name = StatementGenerator(rng, size=rng.randint(1, 5)), f"v{len(views)}"
            views[name] = generator.incremental() if is_incremental else generator.refresh_only()
            create_view(reference, name, views[name], is_incremental)
        for name in rng.choices(TABLES * 2 + STREAMS, k=4):
            change_at_random(rng, reference, name)
        if step == 7:
            reference.change(rng.choice(TABLES), [(key, None) for key in range(6)])
        if step in (4, 9):
            server.kill()
            if (step == 4) == (number % 2 == 0):
                shutil.rmtree(server.directory / "data/sql-state")
            server.start()
        for name, sql in views.items():
            assert comparable(rows(server, name).values()) == comparable(reference.rows(sql)), sql
    for name, sql in views.items():
        assert rows(server, name) == replay(server, name), sql
        assert server.get(f"/v1/views/{name}").json["records_rejected"] == "0", sql


def test_booleans_and_nested_values_keep_their_types_between_stages(reference):
    row = {"id": 1, "ok": True, "s": "[1]", "v": {"tags": ["x", False]}, "ref": 2**70}
    assert reference.server.append("p", row).status == 200
    for index, sql in enumerate([
        "SELECT * FROM (SELECT * FROM p) WHERE id IN (SELECT id FROM p)",
        "WITH w AS (SELECT id, ok, s, v, ref FROM p) SELECT * FROM w UNION ALL SELECT * FROM w WHERE NOT ok",
        "SELECT DISTINCT id, ok, s, v, ref FROM p",
        "SELECT id, ok, s, v, ref FROM (SELECT *, row_number() OVER (ORDER BY id) AS rn FROM p) WHERE rn <= 1",
    ]):
        create_view(reference, f"v{index}", sql, is_incremental=True)
        [found] = rows(reference.server, f"v{index}").values()
        assert found == row and found["ok"] is True, sql


def test_a_join_of_plain_streams_is_refreshed_without_a_fresh_read(reference):
    sql = "SELECT p.ref, count(*) AS n FROM p JOIN q ON q.id = p.id GROUP BY p.ref"
    create_view(reference, "v", sql, is_incremental=False)
    reference.append("p", [{"id": 1, "ref": 7}, {"id": 2, "ref": 8}])
    reference.append("q", [{"id": 1}, {"id": 2}])
    expected = {"7": {"ref": 7, "n": 1}, "8": {"ref": 8, "n": 1}}
    until(lambda: replay(reference.server, "v"), accept=lambda found: found == expected)
    published = len(reference.server.read_all("v"))
    reference.append("q", [{"id": 2}, {"id": 3}])
    until(lambda: replay(reference.server, "v")["8"]["n"] == 2)
    assert [record["key"] for record in reference.server.read_all("v")[published:]] == ["8"]


def test_rows_enter_and_leave_as_time_passes(fresh, tmp_path):
    rng, clock = random.Random(drawn_seed()), FastClock(tmp_path)
    server, start = fresh(environment=clock.environment).start(), int(clock.now)
    statements = {
        "SELECT id, v FROM a WHERE v > now() - ms('3h')": True,
        "SELECT ref, count(*) AS n FROM p WHERE v >= now() - ms('2h') GROUP BY ref": True,
        "SELECT count(*) AS n, max(id) AS id FROM a WHERE v <= now()": True,
        "SELECT id FROM p WHERE v BETWEEN now() - ms('1h') AND now() + ms('2h')": True,
        "SELECT id FROM a WHERE now() - ms('1h') > v OR ok": True,
        "SELECT a.id FROM a WHERE NOT EXISTS (SELECT 1 FROM p WHERE p.ref = a.id AND p.v > now() - ms('1h'))": True,
        "SELECT id, (now() - v + ms('100h')) / ms('1h') AS age FROM a": False,
    }

    def timed_row(name, key):
        # Every boundary is half an hour away from the times at which the test compares.
        milliseconds = (start + clock.offset_seconds + rng.randint(-3, 3) * HOUR + HOUR // 2) * 1000
        return random_row(rng, name, key) | {"v": milliseconds if rng.random() < 0.9 else None}

    def check(read):
        for index, sql in enumerate(statements):
            expected = comparable(reference.rows(sql))
            until(lambda index=index: comparable(read(server, f"v{index}").values()), f"{sql} to give {expected}",
                  accept=expected.__eq__)

    with open_reference(server) as reference:
        reference.connection.create_function("now", 0, lambda: int(clock.now * 1000))
        reference.connection.create_function("ms", 1, lambda hours: int(hours.removesuffix("h")) * HOUR * 1000)
        for index, (sql, is_incremental) in enumerate(statements.items()):
            create_view(reference, f"v{index}", sql, is_incremental)
        for hour in range(9):
            if hour in (0, 1, 3):
                reference.change("a", [(key, timed_row("a", key)) for key in rng.sample(range(8), 5)])
                reference.change("a", [(rng.randrange(8), None)])
                reference.append("p", [timed_row("p", key) for key in range(5)])
            check(rows)
            if hour in (2, 4):
                server.kill()
                if hour == 4:
                    shutil.rmtree(server.directory / "data/sql-state")
                clock.leap(HOUR)
                server.start()
            else:
                clock.wait_until_idle([server.process.pid])
                clock.leap(HOUR)
            # Reading the stream of changes does not wake the view.
            check(replay)
