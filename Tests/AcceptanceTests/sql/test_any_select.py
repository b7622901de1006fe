"""Any SELECT can be a view, and its rows equal those that plain SQLite computes from the same inputs."""

import contextlib
import random
import shutil

import pytest

from ageing.clock import HOUR, FastClock
from random_statements import COLUMNS, STREAMS, TABLES, StatementGenerator, own_field, random_row
from reference_database import ReferenceDatabase
from sql_results import canonical_rows, replay
from support.polling import until
from support.query_api import rows
from support.server import LONG, drawn_seed

# Forms that the generator does not produce, for which the planner has a case of its own.
SPECIAL_STATEMENTS = (
    "SELECT ref, s FROM a EXCEPT SELECT ref, s FROM p WHERE ok UNION SELECT id, s FROM b",
    "SELECT ref FROM a INTERSECT SELECT ref FROM b EXCEPT SELECT id FROM c",
    "SELECT a.id, (SELECT count(*) FROM b WHERE b.ref = a.id LIMIT 1) AS n FROM a",
    "SELECT a.id, (SELECT count(*) FROM b WHERE b.ref = a.id GROUP BY b.ref) AS n FROM a",
    "SELECT a.id, (SELECT max(b.v) IS NULL FROM b WHERE b.ref = a.id AND a.ok) AS n FROM a",
    "SELECT a.id, (SELECT count(*) FROM b HAVING count(*) > 3) AS n FROM a",
    "SELECT a.id, (SELECT count(*) FROM (SELECT * FROM b WHERE b.ref = a.id)) AS n FROM a",
    "SELECT a.id, (SELECT b.s FROM b WHERE b.ref = a.ref GROUP BY b.s ORDER BY count(*) DESC, b.s LIMIT 1) AS n FROM a",
    "SELECT (SELECT count(*) FROM a) AS x, (SELECT sum(v) FROM p) AS y",
    "SELECT 'a' AS k, count(*) AS n FROM a UNION ALL SELECT 'p', count(*) FROM p",
    "SELECT a.id FROM a WHERE a.id BETWEEN (SELECT min(b.id) + 1 FROM b) AND (SELECT avg(p.id) FROM p)",
    "SELECT a.id FROM a LEFT JOIN b ON a.id = b.id WHERE coalesce(b.id, 9) > (SELECT avg(p.id) FROM p)",
    "SELECT id FROM (SELECT id, v > (SELECT avg(b.v) FROM b) AS unused FROM a)",
    "SELECT count(*) AS n FROM (SELECT v > (SELECT avg(b.v) FROM b) AS unused, ref > (SELECT avg(c.ref) FROM c) AS x "
    "FROM p) WHERE x",
    "SELECT DISTINCT 1 AS x FROM a WHERE v > 1",
    "SELECT DISTINCT ref FROM a ORDER BY ref DESC LIMIT 2",
    "SELECT id, v FROM a UNION ALL SELECT id, v FROM p ORDER BY v DESC, 1 LIMIT 3",
    "SELECT * FROM a UNION ALL SELECT * FROM a WHERE ok",
    "SELECT ok FROM a UNION SELECT ref FROM b",
    "SELECT a.id FROM a WHERE EXISTS (SELECT 1 FROM b WHERE b.ref = a.ref GROUP BY b.ok HAVING count(*) > 1)",
    "SELECT a.id FROM a WHERE EXISTS (SELECT count(*) FROM b WHERE b.v > 100)",
    "SELECT a.id, a.id NOT IN (SELECT b.ref FROM b WHERE b.ok = a.ok ORDER BY b.id LIMIT 2) AS x FROM a",
    "SELECT a.id, NULL IN (SELECT b.ref FROM b WHERE b.v > 1) AS x, 2 IN (SELECT b.ref FROM b) AS y FROM a",
    "SELECT a.id FROM a WHERE (a.id, a.ok) IN (SELECT b.ref, b.ok FROM b)",
    "SELECT a.id, b.id AS bid FROM a LEFT JOIN b ON b.id = (SELECT max(c.id) FROM c WHERE c.ref = a.ref)",
    "SELECT a.id, x.one FROM a LEFT JOIN (SELECT 1 AS one, ref FROM b) x ON x.ref = a.id",
    "SELECT a.id FROM a LEFT JOIN (SELECT ref, count(*) AS n FROM b GROUP BY ref) g ON g.ref = a.id "
    "WHERE coalesce(g.n, 0) = a.ref",
    "SELECT id, b.v, c.s FROM a LEFT JOIN b USING (id) LEFT JOIN c USING (id)",
    "SELECT id, rn FROM (SELECT id, row_number() OVER (ORDER BY v, id) AS rn FROM a) WHERE rn BETWEEN 2 AND 3",
    "SELECT count(*) AS n, min(t.ref) AS ref FROM (SELECT row_number() OVER (ORDER BY id, ref) AS id, ref FROM q) t "
    "JOIN c ON c.ref = t.ref WHERE t.id BETWEEN 1 AND 4",
    "SELECT ref, n, rn FROM (SELECT ref, count(*) AS n, row_number() OVER (ORDER BY count(*) DESC, ref) "
    "AS rn FROM p GROUP BY ref) WHERE rn <= 2",
    "SELECT a.id IN (SELECT b.ref FROM b) AS k, count(*) AS n FROM a GROUP BY k",
    "SELECT a.id FROM a ORDER BY (SELECT count(*) FROM b WHERE b.ref = a.id) DESC, a.id LIMIT 2",
    "SELECT x.id, j.value FROM (SELECT DISTINCT id, json_array(ref, v) AS l FROM a) x, json_each(x.l) j",
    "SELECT id, typeof(m) AS t, m / 4 AS x FROM (SELECT id, avg(ref) AS m FROM a GROUP BY id)",
    "SELECT a.id, (WITH w AS (SELECT b.v FROM b WHERE b.ref = a.id) SELECT sum(v) FROM w) AS n FROM a",
    "SELECT a.id, x.v FROM a LEFT JOIN (SELECT ref, v, row_number() OVER (PARTITION BY ref ORDER BY v "
    "DESC) AS rn FROM b) x ON x.ref = a.ref AND x.rn = 1",
)


@contextlib.contextmanager
def open_reference(server):
    tables, streams = ({name: (*COLUMNS, own_field(name)) for name in names} for names in (TABLES, STREAMS))
    with contextlib.closing(ReferenceDatabase(server, tables, streams)) as reference:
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
    # A short run uses fixed seeds, because the statements decide how long it takes.
    rng, server, views = random.Random((drawn_seed() if LONG else 0) + number), reference.server, {}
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


def test_special_statements_equal_sqlite(reference):
    rng = random.Random(drawn_seed())
    for step in range(12 if LONG else 4):
        for name in TABLES + STREAMS:
            change_at_random(rng, reference, name, deletes=0.3 if step else 0)
        for index, sql in enumerate(SPECIAL_STATEMENTS):
            if step == 0:
                create_view(reference, f"v{index}", sql, is_incremental=True)
            assert comparable(rows(reference.server, f"v{index}").values()) == comparable(reference.rows(sql)), sql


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
        "SELECT id FROM (SELECT id, v > now() AS unused FROM a)": True,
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
