"""Views and filters that 0.4.0 has stored keep their state and their meaning."""

import shutil

from support.earlier_release import BEFORE, needs_earlier_release
from support.query_api import change, create, rows

STATEMENTS = {
    "cities": "SELECT lower(city) AS city, sum(price) AS total FROM t WHERE code LIKE 'ab%' GROUP BY 1",
    "cheapest": "SELECT code FROM t WHERE code IN (SELECT code FROM t) ORDER BY price, code LIMIT 1",
    "whole": "SELECT sum(CAST(price AS INTEGER)) AS n, count(1 / divisor) AS zero FROM t",
}
NUMBERS = ["x / nullif(y, 0)", "x % y", "x * 1.1 + p", "round(p, 1)", "CAST(p AS INTEGER)", "CAST(s AS REAL)", "ms(t)",
           "s > 3", "CAST(p AS NUMERIC(10, 2))", "s LIKE 'A%'", "length(upper(s) || x)", "tumble(t, '1h')"]


@needs_earlier_release
def test_stored_sql_keeps_its_meaning(fresh):
    server = fresh()
    command = server.command
    server.command = lambda: [BEFORE, *command()[1:]]
    server.start()
    server.request("PUT", "/v1/streams/t", {"table": True})
    change(server, "t", [(1, {"code": "AB1", "city": "Évry", "price": 10.9, "divisor": 0}), (2, {"code": "x"}),
                         (3, {"code": "ab3", "city": "Metz", "price": 1e9 + 0.1})])
    for name, sql in STATEMENTS.items():
        create(server, "views", name, sql)
        rows(server, name)
    assert server.request("PUT", "/v1/subscriptions/s", {"stream": "t", "start": "earliest",
                                                         "where": "code LIKE 'ab%'"}).status == 201
    server.stop()
    server.command = command
    server.start()
    change(server, "t", [(1, None), (3, {"code": "Ab3", "city": "Metz", "price": 2.75, "divisor": 0})])
    expected = [[{"city": "metz", "total": 2.75}], [{"code": "x"}], [{"n": 2, "zero": 0}]]
    for is_reset in False, True:
        assert [list(rows(server, name).values()) for name in STATEMENTS] == expected
        for name, sql in STATEMENTS.items() if not is_reset else ():
            assert server.request("PUT", f"/v1/views/{name}", {"sql": sql}).status == 200
            assert server.request("POST", f"/v1/views/{name}:reset?force=true").status == 200
    assert "code ILIKE 'ab%'" in server.get("/v1/views/cities").json["sql"]
    assert server.get("/v1/subscriptions/s").json["where"] == "code ILIKE 'ab%'"


@needs_earlier_release
def test_stored_views_continue_as_in_the_release_that_created_them(fresh):
    def write(first):
        for stream in "table", "events":
            change(server, stream, [(key, {"x": first + key, "y": key % 3, "p": (first + key) * 0.1,
                                           "s": ["Ab", "é", "3"][key % 3], "t": f"2024-01-0{1 + key % 5}T10:00:00Z"})
                                    for key in range(first, 12)])

    server = fresh()
    current = server.command
    earlier = server.command = lambda: [BEFORE, *current()[1:]]
    server.start()
    for stream in "table", "events":
        server.request("PUT", f"/v1/streams/{stream}", {"table": stream == "table"})
    write(0)
    totals = ", ".join(f"sum({term}) s{n}, count(DISTINCT {term}) d{n}" for n, term in enumerate(NUMBERS))
    terms = ", ".join(f"{term} t{n}" for n, term in enumerate(NUMBERS))
    views = {
        "events-totals": f"SELECT y, {totals} FROM events GROUP BY y",
        "table-totals": f'SELECT y, {totals} FROM "table" GROUP BY y',
        "terms": f'SELECT {terms} FROM "table"',
        "join": 'SELECT a.y, avg(a.p * b.p) r FROM "table" a JOIN "table" b ON a.y = b.x % nullif(b.y, 0) GROUP BY 1',
        "stages": 'SELECT x FROM "table" WHERE p > (SELECT avg(p) / nullif(max(y), 0) FROM "table")',
    }
    for name, sql in views.items():
        create(server, "views", name, sql)
        rows(server, name)
    server.stop()
    data = server.directory / "data"
    copy = shutil.copytree(data, server.directory / "copy")
    results = []
    for command in earlier, current:
        server.command = command
        shutil.rmtree(data)
        shutil.copytree(copy, data)
        server.start()
        write(5)
        results.append({name: rows(server, name) for name in views})
        server.stop()
    assert results[0] == results[1] and all(results[0].values())
