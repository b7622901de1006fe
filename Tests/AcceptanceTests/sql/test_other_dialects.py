"""SQL that users of other databases write either works as they expect, or gets an error or a warning with advice."""

import pytest

EVENTS = [
    {"id": n, "at": "2020-01-02T03:04:05Z", "tags": ["a", "b"], "user-agent": "curl",
     "payload": {"size": n, "ref": str(n), "5m": 1, "merged": True, "head": {"number": n}}}
    for n in range(3)]


@pytest.fixture
def run(server, stream):
    """Runs a statement in which EVENTS stands for a stream of three records."""
    server.append_lines(stream, EVENTS)
    return lambda sql, **fields: server.request(
        "POST", "/v1/sql", {"sql": sql.replace("EVENTS", f'"{stream}"'), **fields}).json


def test_a_time_can_be_compared_with_a_date_in_text(run, server, stream):
    for condition, count in [
        ("_time > '2020-01-01'", 3), ("_time < '2020-01-01'", 0), ("'2020-01-01' < e._time", 3),
        ("_time BETWEEN'2020-01-01'AND'9000-01-01 12:00'", 3), ("_time NOT BETWEEN ms('1h') + 1 AND '9000-01-01'", 0),
        ("_time > datetime('now', '-1 day')", 3), ("date('now', '-2 days') > _time", 0), ("ms(at) < current_date", 3),
        ("_time >= :since", 3), ("_time >= :number", 3), ("_time >= iso(_time)", 3),
        ("at < now() - ms('1h')", 3), ("_time >= coalesce(:since, 0)", 3), ("_time > ('2020' || '-01-01')", 3),
        ("ms(at) = '2020-01-02T04:04:05+01:00'", 3), ("tumble(at, '1d') = '2020-01-02'", 3),
    ]:
        result = run(f"SELECT count(*) FROM EVENTS e WHERE {condition}", params={"since": "2020-01-01", "number": 0.5})
        assert (result.get("rows"), result.get("warnings")) == ([[count]], []), (condition, result)
    assert run("SELECT id FROM EVENTS WHERE _time > '9000-01-01'")["scanned"]["records"] == "0"
    for sql in [
        "SELECT count(*) FROM EVENTS e HAVING max(e._time) > '2020-01-01'",
        "SELECT count(*), max(_time) AS _time FROM EVENTS WHERE _time > '2020-01-01'",
        "SELECT count(*), tumble(at, '1d') AS day FROM EVENTS GROUP BY day HAVING day = '2020-01-02'",
        "SELECT count(*) FROM (SELECT _time t FROM EVENTS) WHERE t > '2020-01-01'",
        # These names refer to text, which is compared as text.
        "SELECT count(*), ms(at) AS at FROM EVENTS WHERE at < '2021-01-01'",
        "SELECT count(*) FROM (SELECT at AS _time FROM EVENTS) WHERE _time < '2021-01-01'",
    ]:
        assert [row[0] for row in run(sql)["rows"]] == [3], sql
    assert len(server.read(stream, where="_time > '2020-01-01'").json["records"]) == 3


def test_numbered_parameters_are_bound_by_their_number(run):
    assert run("SELECT $2, $1, $2", params=["a", "b"])["rows"] == [["b", "a", "b"]]
    assert "$3 has no value" in run("SELECT $1, $3", params=["a", "b"])["detail"]


def test_an_array_parameter_is_not_silently_compared_as_one_value(run):
    sql = "SELECT count(*) FROM EVENTS WHERE id IN ({})"
    advice = "SELECT value FROM json_each(:ids)"
    assert advice in run(sql.format(":ids"), params={"ids": [1, 2]})["detail"]
    assert run(sql.format(advice), params={"ids": [1, 2]})["rows"] == [[2]]
    assert "is an array" in run("SELECT id FROM EVENTS WHERE _key = ?", params=[[97, 98]])["warnings"][0]


def test_a_field_that_a_star_over_several_streams_would_lose_is_an_error(run, server, name, stream):
    server.create(f"{name}.users")
    server.append(f"{name}.users", {"user": 1, "nick": "ann"})
    for columns in ["e.*, u.*", "*"]:
        joined = f'(SELECT {columns} FROM EVENTS e JOIN "{name}.users" u ON u.user = e.id)'
        result = run(f"SELECT id FROM {joined}")
        assert (result["rows"], result["warnings"]) == ([[1]], []), result
        assert "several streams" in run(f"SELECT nick FROM {joined}")["detail"]
        view = {"sql": f"SELECT nick FROM {joined}".replace("EVENTS", f'"{stream}"'), "refresh": "1s"}
        assert "several streams" in server.request("PUT", f"/v1/views/{name}.view", view).json["detail"]


def test_a_form_that_sqlite_would_misread_or_does_not_know_gets_advice(run):
    for sql, advice in [
        ("SELECT 1 FROM EVENTS a JOIN EVENTS b USING (id) JOIN EVENTS c USING (at)", "ON b.at = c.at"),
        ("SELECT 1 FROM EVENTS a, EVENTS b JOIN EVENTS c USING (id)", "ambiguous"),
        ("SELECT CAST(at AS STRING(5)) FROM EVENTS", "Use text"), ("SELECT interval '1 fortnight'", "'90 minutes'"),
        ("SELECT tags[0] FROM EVENTS", "items->>0"), ("SELECT payload['size'] FROM EVENTS", "items->>0"),
        ("SELECT ms('now') - '1h'", "ms('1h')"), ("SELECT current_timestamp - 1", "interval '1 day'"),
        ("SELECT 1 FROM EVENTS WHERE 'a' IN tags", "json_each(tags)"), ("SELECT ‘a’", "typographic"),
        ("SELECT now() - INTERVAL 1 hour", "interval '1 hour'"), ("SHOW TABLES", "/v1/streams"),
        ("SELECT * FROM EVENTS EMIT CHANGES", "live=sse"), ("SELECT TOP 5 id FROM EVENTS", "LIMIT"),
        ("SELECT id FROM EVENTS WHERE id = NULL", "IS NULL"), ('SELECT id, FROM "orders"', "comma"),
        ("SELECT sum(id ORDER BY id) FROM EVENTS", "string_agg"), ("SELECT * FORM EVENTS", "FROM instead"),
        ("SELECT @timestamp FROM EVENTS", '"@timestamp"'),
    ]:
        result = run(sql)
        assert result.get("code") == "invalid_sql" and "position" in result, (sql, result)
        assert advice in result["detail"], (sql, result)


def test_an_error_points_into_the_text_that_the_user_wrote(run):
    for sql, marker in [("SELECT 1::int, 'é' ILIKE 'É', nope(1)", "nope"), ("SELECT 1::int + ) 2", ")"),
                        ("SELECT lower('A') = 'a' AND 1::int = NULL", "= NULL")]:
        assert int(run(sql)["position"]) == sql.index(marker), sql


def test_a_comparison_that_cannot_work_fails_or_causes_a_warning(run):
    for condition, warning in [
        ("json_extract(payload, '$.ref') IN (-1, -2)", "contains text"), ("payload->>'head' = 1", "objects"),
        ("user-agent = 'curl'", None),
    ]:
        result = run(f"SELECT id FROM EVENTS e WHERE {condition}")
        assert warning in " ".join(result["warnings"]) if warning else "Text is compared" in result["detail"], condition
    for condition, message in [
        ("payload->>'size' = '1'", "'size' is a number"), ("'1' = payload->'head'->>'number'", "is a number"),
        ("json_extract(payload, '$.ref') IN (1, 2)", "is text"),
        ("payload->>'merged' = 'true'", "a boolean"), ("at IN (SELECT _time FROM EVENTS)", "ms(at)"),
        ("(e.payload->>'$.ref') > 1", "is text"), ("id > date('now')", "id is a number"),
        ("_time > unixepoch() - 60", "seconds"), ("_time > '1h'", "interval '1 hour'"),
    ]:
        assert message in run(f"SELECT id FROM EVENTS e WHERE {condition}")["detail"], condition


def test_similar_valid_forms_cause_neither_errors_nor_warnings(run):
    for sql in [
        "SELECT 1 FROM EVENTS a JOIN EVENTS b USING (id, at) JOIN EVENTS c USING (id)",
        "SELECT 1 FROM EVENTS a, json_each(a.tags) JOIN EVENTS c USING (id)",
        "SELECT * FROM (SELECT *, sum(id) OVER (PARTITION BY at ORDER BY id ROWS BETWEEN UNBOUNDED PRECEDING AND "
        "CURRENT ROW), count(*) OVER (ROWS 1 PRECEDING) FROM EVENTS)",
        "SELECT CAST(id AS DECIMAL(10, 2)) AS date, CAST(id AS double precision), (SELECT 1 AS json) FROM EVENTS",
        "SELECT[id] [n], date(iso(_time)), datetime(_time / 1000, 'unixepoch'), payload->>'5m' - 1 FROM EVENTS",
        "SELECT id FROM EVENTS WHERE CAST(payload->>'ref' AS REAL) > 0 AND length(payload->>'ref') = 1 "
        "AND payload->>'ref' + 0 > 0 AND payload->>'size' > 0 AND _time > unixepoch('2020-01-01') * 1000",
        "WITH ids AS (SELECT 1) SELECT id FROM EVENTS WHERE id IN ids",
    ]:
        result = run(sql)
        assert result.get("rows") and result["warnings"] == [], (sql, result)
