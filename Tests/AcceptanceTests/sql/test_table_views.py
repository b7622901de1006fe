"""A view over tables equals its statement over their current rows, which plain SQLite computes."""

import contextlib
import random
import shutil
import statistics

import pytest

import sqlite_dialect
from sql_results import canonical_rows, replay
from support.query_api import append, change, create, rows, wait_for, wait_for_records
from support.server import LONG, drawn_seed

TABLES = ("a", "b", "c")
MARKER = "_ab_cdc_deleted_at"
AGGREGATES = ("count(*)", "count({}.v)", "sum({}.v)", "total({}.v)", "avg({}.v)", "min({}.v)", "max({}.v)", "max({}.s)",
              "count(DISTINCT {}.s)", "sum(DISTINCT {}.v)", "count(*) FILTER (WHERE {}.v > 0)")
CONDITIONS = ("{0}.id = {1}.ref", "{0}.ref = {1}.id", "{0}.ref = {1}.ref", "{0}._key = CAST({1}.ref AS TEXT)",
              "lower({0}.s) = lower({1}.s)", "{0}.ref = {1}.id AND {0}.v > 0", "{0}.id = coalesce({1}.ref, 1)",
              "{0}.ref < {1}.v", "{0}.ref IS {1}.ref")


@pytest.fixture
def server(fresh):
    server = fresh().start()
    for shards, table in enumerate(TABLES, 1):
        assert server.request("PUT", f"/v1/streams/{table}", {"shards": shards}).status == 201
    return server


def random_view(rng, views):
    """Returns the settings of a view with the columns id, ref, v and s, and the statement for SQLite."""
    inputs = [rng.choice([*TABLES, *views[-2:]]), *rng.choices(TABLES, k=rng.randrange(3))]
    aliases = [f"t{index}" for index in range(len(inputs))]
    source = f"{inputs[0]} t0"
    for index in range(1, len(inputs)):
        condition = rng.choice(CONDITIONS).format(aliases[index], rng.choice(aliases[:index]))
        source += f" {rng.choice(['', 'LEFT'])} JOIN {inputs[index]} {aliases[index]} ON {condition}"

    def pick(*templates):
        return rng.choice(templates).format(rng.choice(aliases))

    source += pick("", "", " WHERE {}.v <> 1", " WHERE {}.s IS NULL")
    if inputs[0] in views or rng.random() < 0.7:
        term = pick("{}.ref", "{}.id", "count(*)")
        numeric = [text for text in AGGREGATES if text != "max({}.s)" and (inputs[0] in views or "avg" not in text)]
        columns = [term, pick("min({}.ref)", "count({}.id)"), f"round(4 * {pick(*numeric)})", pick("max({}.s)")]
        source += "" if term == "count(*)" else " GROUP BY 1" + pick("", " HAVING count({}.v) <> 2")
    else:
        columns = [pick("{}." + name) for name in ("id", "ref", "v", "s")]
    sql = "SELECT {} AS id, {} AS ref, {} AS v, {} AS s FROM ".format(*columns) + source
    settings = {"sql": sql, "tables": sorted(set(inputs) & set(TABLES))}
    if rng.random() < 0.4:
        order, limit = pick("v DESC", "v", "s DESC NULLS FIRST") + ", id, ref DESC, s, v", rng.randint(1, 3)
        settings |= {"sql": f"{sql} ORDER BY {order} LIMIT {limit}", "per": rng.choice([[], ["ref"]])}
        window = f"{'PARTITION BY ref' if settings['per'] else ''} ORDER BY {order}"
        sql = f"SELECT id, ref, v, s FROM (SELECT *, row_number() OVER ({window}) AS n FROM ({sql})) WHERE n <= {limit}"
    return settings, sql


def change_at_random(rng, server, reference, table):
    pairs = []
    for key in rng.choices(range(6), k=rng.randint(1, 5)):
        reference.execute(f"DELETE FROM {table} WHERE id = ?", [key])
        if rng.random() < 0.3:
            pairs.append((key, rng.choice([None, {"id": key, MARKER: "2026-01-01T00:00:00Z"}])))
            continue
        row = {"id": key, "ref": rng.choice([None, 0, 1, 2, 3]), "v": rng.choice([None, -3, 1, 2, 0.25, 7.5]),
               "s": rng.choice([None, "x", "X", "xy", ""])}
        reference.execute(f"INSERT INTO {table} VALUES (?, ?, ?, ?, ?)", [key, *row.values()])
        pairs.append((key, {**row, MARKER: None}))
    change(server, table, pairs)


@pytest.mark.parametrize("number", range(30 if LONG else 2))
def test_random_views_equal_their_statements(server, number):
    rng = random.Random(drawn_seed() + number)
    with contextlib.closing(sqlite_dialect.connect()) as reference:
        for table in TABLES:
            reference.execute(f"CREATE TABLE {table}(_key TEXT, id, ref, v, s)")
        views = {}
        for step in range(24):
            if step < 16:
                views[f"v{step}"] = random_view(rng, list(views))
                create(server, "views", f"v{step}", **views[f"v{step}"][0])
                reference.execute(f"CREATE TABLE v{step}(id, ref, v, s)")
            for table in rng.choices(TABLES, k=3):
                change_at_random(rng, server, reference, table)
            if step % 9 == 8:
                server.kill()
                if rng.random() < 0.5:
                    shutil.rmtree(server.directory / "data/sql-state", ignore_errors=True)
                server.start()
            for name, (settings, sql) in views.items():
                select = sqlite_dialect.with_nulls_greatest(sql)
                reference.executescript(f"DELETE FROM {name}; INSERT INTO {name} {select}")
                found = canonical_rows(row.values() for row in rows(server, name).values())
                assert found == canonical_rows(reference.execute(f"SELECT * FROM {name}")), settings
    for name, (settings, _) in views.items():
        status = server.get(f"/v1/views/{name}").json
        assert rows(server, name) == replay(server, name), settings
        assert (status["records_rejected"], int(status["state_rows"])) == ("0", len(rows(server, name))), status
        if not any(part in settings["sql"] for part in (" < ", "coalesce", " IS t")):
            assert "whole table" not in str(status["warnings"]), settings


def test_a_removed_value_leaves_no_trace(server):
    create(server, "views", "v", "SELECT sum(v) AS total, variance(v) AS spread, first(v) AS first, last(v) AS last, "
           "max_by(id, v) AS highest, min_by(id, v) AS lowest FROM a", tables=["a"])
    change(server, "a", [(key, {"id": key, "v": v}) for key, v in enumerate([1e100, 0.5, 0.25, 4.25, -1e60])])
    assert rows(server, "v")["[]"]["highest"] == 0
    change(server, "a", [(0, None), (4, None)])
    assert rows(server, "v")["[]"] == {"total": 5.0, "spread": pytest.approx(statistics.variance([0.5, 0.25, 4.25])),
                                       "first": 0.5, "last": 4.25, "highest": 3, "lowest": 2}


def test_a_row_that_fails_for_one_joined_row_fails_reads_until_it_is_corrected(server):
    change(server, "a", [(key, {"v": value}) for key, value in enumerate([1, 2, -2**63 + 1])])
    change(server, "b", [(1, {"v": 0})])
    create(server, "views", "v", "SELECT count(*) AS n, min(abs(a.v - b.v)) AS least FROM a, b", tables=["a", "b"],
           dead_letter={"stream": "dead"})
    assert rows(server, "v") == {"[]": {"n": 3, "least": 1}}
    change(server, "b", [(1, {"v": 1}), (2, {"v": 1})])
    append(server, "a", [{"v": 0}])
    failed = server.get("/v1/views/v/rows")
    assert failed.status == 409 and "2 rows" in failed.json["detail"] and "fresh=false" in failed.json["detail"]
    assert server.get("/v1/views/v/rows?fresh=false").json["items"][0]["value"] == {"n": 0, "least": None}
    assert len(server.read_all("dead")) == 3
    change(server, "b", [(1, None), (2, {"v": 0})])
    assert rows(server, "v") == {"[]": {"n": 3, "least": 1}}


def test_a_group_that_cannot_be_computed_fails_reads_until_it_changes(server):
    create(server, "views", "v", "SELECT k, sum(x) / sum(y) AS ratio FROM a GROUP BY k", tables=["a"])
    change(server, "a", [(1, {"k": "p", "x": 6, "y": 0}), (2, {"k": "q", "x": 6, "y": 0}), (3, {"k": "r", "y": 0})])
    for step in range(2):
        assert "2 rows" in server.get("/v1/views/v/rows").json["detail"]
        if step == 0:
            server.kill()
            server.start()
    change(server, "a", [(1, {"k": "p", "x": 6, "y": 2}), (2, None)])
    assert rows(server, "v") == {"p": {"k": "p", "ratio": 3}, "r": {"k": "r", "ratio": None}}


def test_top_lists_of_records_and_of_running_totals(server):
    rng, records = random.Random(drawn_seed()), []
    create(server, "views", "bids", "SELECT * FROM c ORDER BY price DESC LIMIT 2", per="item")
    create(server, "views", "items", "SELECT item, sum(price) AS n FROM c GROUP BY 1 ORDER BY sum(price), 1 LIMIT 3")
    for _ in range(10):
        batch = [{"item": rng.randrange(6), "price": rng.randint(-50, 50)} for _ in range(rng.randint(1, 9))]
        append(server, "c", batch)
        records += batch
        prices = {item: sorted(r["price"] for r in records if r["item"] == item) for item in range(6)}
        assert sorted((row["item"], row["price"]) for row in rows(server, "bids").values()) == [
            (item, price) for item in prices for price in prices[item][-2:]]
        assert sorted((row["n"], row["item"]) for row in rows(server, "items").values()) == sorted(
            (sum(prices[item]), item) for item in prices if prices[item])[:3]


def test_queries_pass_deletes_on(server):
    change(server, "a", [(1, {"v": 1}), (2, {"v": 2}), (3, {"v": 3}), (1, None), (2, {"v": 0})])
    create(server, "queries", "copy", "SELECT * FROM a", into="copied")
    create(server, "queries", "some", "SELECT v * 2 AS v FROM a WHERE v > 0", into="doubled", tables=["a"])
    for stream, expected in [("copied", {"2": {"v": 0}, "3": {"v": 3}}), ("doubled", {"3": {"v": 6}})]:
        wait_for_records(server, stream, 5)
        assert replay(server, stream) == expected


def test_change_data_without_a_table_causes_a_warning(server):
    change(server, "a", [(1, {"v": 1, MARKER: None})])
    change(server, "b", [(1, {"v": 1}), (1, None)])
    create(server, "views", "current", "SELECT * FROM b GROUP BY _key")
    create(server, "queries", "copy", "SELECT * FROM current", into="c")
    for table in TABLES:
        create(server, "views", f"sum-{table}", f"SELECT sum(v) FROM {table}")
        rows(server, f"sum-{table}")
        assert f'"tables":["{table}"]' in " ".join(server.get(f"/v1/views/sum-{table}").json["warnings"])


def test_statements_that_cannot_follow_tables_are_rejected(server):
    for settings, advice in [
        ({"sql": "SELECT count(*) FROM a JOIN b ON a.id = b.id", "tables": ["a"]}, "List b in `tables`"),
        ({"sql": "SELECT count(*) FROM a LEFT JOIN (b JOIN b c) ON a.id = b.id", "tables": ["a", "b"]}, "`refresh`"),
        ({"sql": "SELECT count(*) FROM a t", "tables": ["t"]}, "not its alias"),
        ({"sql": "SELECT v FROM a GROUP BY v", "tables": ["a"], "keep": "1h"}, "no `keep`"),
        ({"sql": "SELECT v FROM a ORDER BY v LIMIT 1", "per": "id"}, "`per` names id"),
    ]:
        response = server.request("PUT", "/v1/views/v", settings)
        assert response.status == 422 and advice in response.json["detail"], response


def test_rows_of_any_size_take_less_than_three_times_their_bytes(server):
    create(server, "views", "v", "SELECT * FROM a GROUP BY _key")
    for size in (1100, 400, 2100, 4200):
        change(server, "a", [(key, {"s": "x" * size}) for key in range(500)])
        assert rows(server, "v") == {str(key): {"s": "x" * size} for key in range(500)}
        assert int(server.get("/v1/views/v").json["state_bytes"]) < 3 * 500 * size


def test_a_lookup_by_the_group_column_reads_one_row(server):
    append(server, "a", [{"k": value} for value in [*range(50), "5", "u"]])
    create(server, "views", "v", "SELECT k AS user, count(*) AS n FROM a GROUP BY k")
    rows(server, "v")
    for value, expected in [("5.0", [[5]]), ("'5'", [["5"]]), (":user", [["u"]]), ("'absent'", [])]:
        body = {"sql": f"SELECT user FROM v WHERE user = {value}", "params": {"user": "u"}}
        result = server.request("POST", "/v1/sql", body).json
        assert (result["rows"], result["scanned"]["records"]) == (expected, str(len(expected)))
    result = server.request("POST", "/v1/sql", {"sql": "SELECT user FROM v WHERE user = '7'"}).json
    assert "user is a number" in result["detail"]


def test_a_change_that_a_bad_partner_row_blocks_applies_once_that_row_is_corrected(server):
    create(server, "views", "v", "SELECT sum(abs(coalesce(b.v, a.v))) AS n FROM a LEFT JOIN b ON a.id = b.id",
           tables=["a", "b"])
    bad = -2**63
    for table, key, value in [("b", 1, bad), ("a", 1, 5), ("b", 2, 70), ("a", 2, bad), ("b", 2, None)]:
        change(server, table, [(key, value and {"id": key, "v": value})])
        assert server.get("/v1/views/v/rows").status == (200 if (table, key) == ("b", 1) else 409)
    server.kill()
    server.start()
    change(server, "b", [(1, {"id": 1, "v": 3})])
    change(server, "a", [(2, {"id": 2, "v": 10})])
    assert rows(server, "v") == {"[]": {"n": 13}}


def test_a_reset_brings_the_readers_of_a_view_its_deletes(server):
    change(server, "a", [(1, {"v": 1}), (2, {"v": 2})])
    create(server, "views", "v", "SELECT v FROM a", tables=["a"])
    create(server, "queries", "copy", "SELECT v FROM v", tables=["v"], into="b")
    create(server, "views", "copied", "SELECT sum(v) AS n FROM b", tables=["b"])
    create(server, "views", "total", "SELECT sum(v) AS n FROM v")
    assert rows(server, "copied") == rows(server, "total") == {"[]": {"n": 3}}
    for path in ("queries/copy", "views/total"):
        server.request("POST", f"/v1/{path}:pause")
    change(server, "a", [(1, None)])
    rows(server, "v")
    for action in ("reset?force=true", "resume"):
        assert server.request("POST", f"/v1/queries/copy:{action}").status == 200
    assert rows(server, "copied") == {"[]": {"n": 2}}
    for stream in "av":
        assert server.request("POST", f"/v1/streams/{stream}:trim?force=true", {"before": "tail"}).status == 200
    server.request("POST", "/v1/views/total:resume")
    [problem] = wait_for(server, "/v1/problems", lambda page: page["items"])["items"]
    server.request("POST", problem["action"]["requests"][0]["path"])
    assert rows(server, "total") == {"[]": {"n": 2}}
    create(server, "views", "late", "SELECT v FROM a", tables=["a"])
    wait_for(server, "/v1/views/late", lambda status: "were trimmed" in str(status.get("warnings")))
