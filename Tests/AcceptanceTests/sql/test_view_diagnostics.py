"""A view binds unqualified names, warns about growing state, and recovers from a failed refresh."""

import pytest

from sql_results import run
from support.query_api import append, change, create, rows, wait_for


@pytest.fixture
def server(fresh):
    server = fresh().start()
    for name in ("accounts", "payments", "events"):
        server.create(name)
    change(server, "accounts", [(1, {"id": 1, "name": "Ada"}), (2, {"id": 2, "name": "Bob"})])
    append(server, "payments", [{"account": 1, "amount": amount, "at": 0, "paid": True} for amount in (5, 7)])
    return server


def test_unqualified_names_can_belong_to_a_subquery_without_a_name(server):
    sql = ("SELECT name, total FROM accounts a JOIN (SELECT account, sum(amount) total FROM payments GROUP BY 1) "
           "ON account = a.id")
    create(server, "views", "v", sql, tables=["accounts"])
    assert list(rows(server, "v").values()) == [{"name": "Ada", "total": 12}]
    assert run(server, sql)["rows"] == [["Ada", 12]]


def test_a_name_that_an_empty_input_could_have_is_rejected(server):
    sql = "SELECT name FROM accounts WHERE NOT EXISTS (SELECT 1 FROM events WHERE account = id)"
    response = server.request("PUT", "/v1/views/v", {"sql": sql, "tables": ["accounts"]})
    assert response.status == 422 and "ambiguous" in response.json["detail"], response
    append(server, "events", [{"account": 1}])
    create(server, "views", "v", sql, tables=["accounts"])
    assert list(rows(server, "v").values()) == [{"name": "Bob"}]


@pytest.mark.parametrize(("sql", "cause"), [
    ("SELECT amount * 2 AS paid, count(*) FROM payments WHERE paid > 5 GROUP BY 1", "both a result column and a field"),
    ("SELECT amount % 2 AS paid, count(*) AS n FROM payments GROUP BY paid", "both a result column and a field"),
    ("SELECT max(n) FROM (SELECT amount % 2 AS paid, count(*) AS n FROM payments GROUP BY paid) s", "ambiguous"),
    ("SELECT date_trunc('fortnight', at) AS at, count(*) FROM payments GROUP BY 1", "'quarter' or 'year'")])
def test_a_view_that_could_not_give_the_right_rows_is_rejected(server, sql, cause):
    response = server.request("PUT", "/v1/views/v", {"sql": sql})
    assert response.status == 422 and cause in response.json["detail"], response


def test_readers_see_how_many_records_a_view_has_rejected(server):
    append(server, "payments", [{"amount": "many"}, {"amount": 1}, {"amount": "1,000"}])
    create(server, "views", "v", "SELECT sum(amount) AS total FROM payments")
    for page in server.get("/v1/views/v/rows?fresh=true").json, run(server, "SELECT total FROM v"):
        assert "rejected 2 of its input records" in str(page["warnings"]), page


def test_a_with_query_can_be_unused(server):
    server.create("plans", {"table": True})
    create(server, "views", "v", "WITH p AS (SELECT * FROM plans) SELECT sum(amount) AS total FROM payments")
    assert list(rows(server, "v").values()) == [{"total": 12}]


def test_a_view_warns_unless_the_clock_limits_the_records_that_it_stores(server):
    for index, (condition, grows) in enumerate([
        ("at < now()", True), ("NOT (at < now() - ms('1d')) OR paid", True), ("at > now() - ms('1d')", False),
    ]):
        create(server, "views", f"v{index}", f"SELECT count(*) AS n FROM payments WHERE {condition}")
        rows(server, f"v{index}")
        assert ("permanently" in str(server.get(f"/v1/views/v{index}").json["warnings"])) == grows, condition


def test_a_plain_stream_can_be_joined_with_a_declared_table(server):
    assert server.request("PUT", "/v1/streams/people", {"table": True}).status == 201
    change(server, "people", [(1, {"id": 1, "country": "de"})])
    view = create(server, "views", "v", "SELECT p.country, sum(m.amount) AS total FROM payments m "
                  "JOIN people p ON p.id = m.account GROUP BY 1")
    assert rows(server, "v") == {"de": {"country": "de", "total": 12}}, view
    server.kill()
    server.start()
    change(server, "people", [(1, {"id": 1, "country": "fr"})])
    assert rows(server, "v") == {"fr": {"country": "fr", "total": 12}}
    assert "payments permanently" in str(server.get("/v1/views/v").json["warnings"])


def test_in_warns_if_both_sides_mix_spellings_of_times(server):
    append(server, "events", [{"t": "2026-01-01T01:20:00Z"}, {"t": "2026-01-01T03:20:00+02:00"}])
    create(server, "views", "v", "SELECT count(*) FROM events e WHERE e.t IN (SELECT f.t FROM events f)")
    wait_for(server, "/v1/views/v", lambda status: "spell times differently" in str(status["warnings"]))


def test_a_failed_refresh_cannot_be_skipped_and_succeeds_once_the_row_is_corrected(server):
    create(server, "views", "v", "SELECT median(abs(id)) AS middle FROM accounts", tables=["accounts"], refresh="1s")
    before = rows(server, "v")
    change(server, "accounts", [(3, {"id": -2**63})])
    failure = wait_for(server, "/v1/views/v", lambda status: status["state"] == "failed")["last_error"]
    assert "overflow" in failure["message"] and "skip=true" not in failure["message"]
    server.request("POST", "/v1/views/v:resume?skip=true")
    wait_for(server, "/v1/views/v", lambda status: status["state"] == "failed" and status["last_error"] != failure)
    assert {item["key"]: item["value"] for item in server.get("/v1/views/v/rows?fresh=false").json["items"]} == before
    change(server, "accounts", [(3, {"id": 3})])
    assert server.request("POST", "/v1/views/v:resume").status == 200
    assert list(rows(server, "v").values()) == [{"middle": 2}]


def test_a_long_chain_of_common_tables_is_rejected_with_the_limit(server):
    chain = ", ".join(f"c{n + 1} AS (SELECT id FROM c{n} GROUP BY id)" for n in range(2000))
    sql = f"WITH c0 AS (SELECT id FROM accounts), {chain} SELECT id FROM c2000"
    response = server.request("PUT", "/v1/views/v", {"sql": sql, "tables": ["accounts"]}, timeout=150)
    assert response.status == 422 and "more than 200" in response.json["detail"], response
