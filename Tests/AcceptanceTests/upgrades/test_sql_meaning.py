"""Views and filters that 0.4.0 has stored keep their state and their meaning."""

from support.earlier_release import BEFORE, needs_earlier_release
from support.query_api import change, create, rows

STATEMENTS = {
    "cities": "SELECT lower(city) AS city, sum(price) AS total FROM t WHERE code LIKE 'ab%' GROUP BY 1",
    "cheapest": "SELECT code FROM t WHERE code IN (SELECT code FROM t) ORDER BY price, code LIMIT 1",
    "whole": "SELECT sum(CAST(price AS INTEGER)) AS n, count(1 / divisor) AS zero FROM t",
}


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
