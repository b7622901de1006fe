"""POST /v1/sql: request forms, result formats, index use, scopes and cancellation."""

import csv
import http.client
import io
import json
import random
import subprocess
import time

import pytest

from support.polling import until
from support.server import PATIENCE, drawn_seed
from support.tokens import bearer

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"
COUNTING = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {}) SELECT {} FROM n"


def run(server, sql, query="", headers=None, **fields):
    return server.request("POST", f"/v1/sql{query}", {"sql": sql, **fields}, headers)


def result(server, sql, **fields):
    response = run(server, sql, **fields)
    assert response.status == 200, response
    return response.json


def curl(server, *arguments):
    done = subprocess.run(
        ["curl", "-sS", f"{server.url}/v1/sql", *arguments], capture_output=True, timeout=PATIENCE, check=True)
    return json.loads(done.stdout)


def events(body):
    blocks = [block.split("\n") for block in body.decode().split("\n\n") if block]
    return [(name.removeprefix("event: "), json.loads(data.removeprefix("data: "))) for name, data in blocks]


def test_every_way_of_sending_a_statement_with_curl_works(server, tmp_path):
    sql = "SELECT 1 + 2 AS n, '50% & more' AS t"
    for arguments in (
        ["-d", sql], ["--data-urlencode", f"sql={sql}"], ["--json", json.dumps({"sql": sql})],
        ["-d", json.dumps({"sql": sql})], ["-H", "Content-Type: application/sql", "--data-binary", sql + ";\n"],
    ):
        document = curl(server, *arguments)
        assert (document["rows"], document["warnings"]) == ([[3, "50% & more"]], []), arguments
    assert curl(server, "-d", f"sql={sql}")["code"] == "invalid_sql"
    file = tmp_path / "report.sql"
    file.write_text("SELECT 1 -- the first\n+ 1")
    assert "--data-binary" in curl(server, "-d", f"@{file}")["warnings"][0]
    assert curl(server, "--data-binary", f"@{file}")["rows"] == [[2]]


@pytest.mark.parametrize(("body", "headers", "code"), [
    (b"", {}, "invalid_sql"), (b"SELECT '\xff'", {}, "invalid_sql"), (b'{"sql":', {}, "bad_json"),
    (b'{"query":"SELECT 1"}', {}, "unknown_field"), (b'{"sql":1}', {}, "wrong_type"),
    (b'{"sql":"SELECT 1","params":1}', {}, "wrong_type"), (b"SELECT 1" + b" " * 300_000, {}, "body_too_large"),
    (b"SELECT 1", {"Accept": "image/png"}, "not_acceptable"),
    (b"SELECT 1", {"Content-Type": "multipart/form-data"}, "unsupported_media_type"),
    (b"SELECT 1", {"Content-Type": "application/x-www-form-urlencoded", "Origin": "https://other.example"},
     "foreign_origin"),
], ids=lambda value: value if isinstance(value, str) else "")
def test_a_bad_request_is_rejected(server, body, headers, code):
    assert server.request("POST", "/v1/sql", body, headers).json["code"] == code


def test_all_formats_have_the_same_rows(server, stream):
    values = [{"n": n, "text": f'line {n}\n"é",' + "x" * 100} for n in range(4000)]
    server.append_lines(stream, values)
    sql = f'SELECT n, text FROM "{stream}" ORDER BY n'
    rows = [[value["n"], value["text"]] for value in values]
    document = result(server, sql)
    assert (document["columns"], document["rows"], document["row_count"]) == (["n", "text"], rows, 4000)
    assert document["scanned"]["records"] == "4000"
    lines = run(server, sql, headers={"Accept": "application/x-ndjson"}).body.splitlines()
    assert [json.loads(line) for line in lines] == values
    table = csv.reader(io.StringIO(run(server, sql, headers={"Accept": "text/csv"}).body.decode(), newline=""))
    assert list(table) == [["n", "text"], *([str(n), text] for n, text in rows)]
    received = events(run(server, sql, "?format=events").body)
    assert [row for name, data in received if name == "rows" for row in data] == rows
    assert received[0] == ("columns", ["n", "text"]) and received[-1][1]["row_count"] == 4000


def test_numbers_stay_exact_and_formulas_stay_text(server, stream):
    server.append(stream, '{"big":123456789012345678901234567890,"n":-9007199254740993,"t":"=1+1"}', raw=True)
    sql = f'SELECT big, n, t FROM "{stream}" WHERE n = :n AND nope IS NULL'
    assert result(server, sql, params={"n": -9007199254740993})["rows"] == [
        [123456789012345678901234567890, -9007199254740993, "=1+1"]]
    response = run(server, sql, "?format=csv", params={"n": -9007199254740993})
    assert list(csv.reader(response.body.decode().splitlines()))[1][1:] == ["-9007199254740993", "'=1+1"]
    assert "nope" in json.loads(response.headers["millrace-warnings"])[0]


def test_an_incomplete_result_is_never_reported_as_complete(server):
    assert run(server, COUNTING.format(10_001, "i")).json["code"] == "sql_limit_exceeded"
    assert result(server, COUNTING.format(10_000, "i"))["row_count"] == 10_000
    failing = COUNTING.format(20_000, "abs(-9223372036854775807 - (i = 20000)), printf('%40d', i)")
    for format_ in ("ndjson", "csv"):
        with pytest.raises((http.client.IncompleteRead, ConnectionResetError)):
            run(server, failing, f"?format={format_}")
    name, problem = events(run(server, failing, "?format=events").body)[-1]
    assert (name, problem["code"]) == ("problem", "sql_failed")


@pytest.mark.parametrize("format_", ["csv", "ndjson", "events"])
def test_a_trim_during_a_streamed_result_is_reported(server, stream, format_):
    for _ in range(40):
        server.append_lines(stream, [{"text": "x" * 100_000}] * 8)
    connection = server.connection()
    connection.request("POST", f"/v1/sql?format={format_}", f'SELECT text FROM "{stream}"')
    response = connection.getresponse()
    response.read(300_000)
    assert server.request("POST", f"/v1/streams/{stream}/shards/0:trim", {"before": "320"}).status == 200
    if format_ == "events":
        assert b"records were trimmed" in response.read()[-1000:]
    else:
        with pytest.raises((http.client.IncompleteRead, ConnectionResetError)):
            response.read()


def test_index_conditions_read_less_and_lose_nothing(server, name):
    seed = drawn_seed()
    rng = random.Random(seed)
    server.create(name, {"shards": 3})
    for batch in range(12):
        lines = "".join(json.dumps({"k": f"k{rng.randrange(6)}", "b": batch}) + "\n" for _ in range(20))
        headers = {"Content-Type": "application/x-ndjson"}
        assert server.append(name, lines, headers, raw=True, query="?key_pointer=/k").status == 200
        time.sleep(0.002)
    select = f'SELECT _shard, _offset, _time, _key FROM "{name}"'
    rows = result(server, select)["rows"]
    assert len(rows) == 240
    operators = {"=": "__eq__", "<": "__lt__", "<=": "__le__", ">": "__gt__", ">=": "__ge__"}
    for _ in range(60):
        conditions, expected = [], rows
        for column in rng.choices(range(4), k=rng.randint(1, 3)):
            operator, value = rng.choice(list(operators)), rng.choice(rows)[column]
            if column < 3:
                value = rng.choice([value, value, value + 1, value - 1, -1, 0, 2**63 - 1])
            conditions.append(f"{['_shard', '_offset', '_time', '_key'][column]} {operator} {value!r}")
            expected = [row for row in expected if getattr(row[column], operators[operator])(value)]
        sql = f"{select} WHERE {' AND '.join(conditions)}"
        assert sorted(result(server, sql)["rows"]) == sorted(expected), (seed, sql)
    newest = max(row[2] for row in rows)
    for condition in (f"_time >= {newest}", "_shard = 1 AND _offset < 5"):
        assert int(result(server, f"{select} WHERE {condition}")["scanned"]["records"]) < 240, condition


def test_a_key_condition_uses_the_index_of_checkpointed_records(fresh):
    server = fresh().start()
    server.create("events")
    for key in range(20):
        lines = (json.dumps({"k": f"k{key}", "text": "x" * 1000}) + "\n") * 200
        headers = {"Content-Type": "application/x-ndjson"}
        assert server.append("events", lines, headers, raw=True, query="?key_pointer=/k").status == 200
    server.stop()
    document = result(server.start(), "SELECT count(*) FROM events WHERE _key = 'k7'")
    assert document["rows"] == [[200]] and int(document["scanned"]["records"]) < 2000


def test_a_misspelled_stream_gets_a_position_and_a_suggestion(server, stream):
    problem = run(server, f'SELECT * FROM "{stream.replace("stream", "steram")}"').json
    assert (problem["code"], problem["position"]) == ("sql_unknown_stream", "14")
    assert "Did you mean" in problem["detail"]


def test_a_statement_needs_the_sql_scope_and_reads_only_permitted_streams(fresh):
    server = fresh().start()
    for stream in ("orders", "secrets"):
        server.create(stream)
        server.append(stream, {"n": 1})
    root = bearer(server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"])

    def token(name, *scopes):
        return bearer(server.request("PUT", f"/v1/tokens/{name}", {"scopes": scopes}, root).json["secret"])

    analyst = token("analyst", "sql:run", "streams:read:orders")
    assert run(server, "SELECT n FROM orders", headers=token("reader", "streams:read:*")).status == 403
    assert run(server, "SELECT n FROM orders", headers=analyst).json["rows"] == [[1]]
    for sql in ("SELECT n FROM secrets", "SELECT (SELECT n FROM secrets) FROM orders", "SELECT n FROM secret"):
        response = run(server, sql, headers=analyst)
        assert response.status == 403 and "Did you mean" not in response.json["detail"], sql
    assert 'Did you mean "orders"?' in run(server, "SELECT n FROM ordres", headers=analyst).json["detail"]
    assert run(server, "SELECT * FROM _audit", headers=root).status == 403
    auditor = token("auditor", "sql:run", "streams:read:_audit")
    assert b"runSQL" not in run(server, "SELECT * FROM _audit", headers=auditor).body

    connection = server.connection()
    connection.request("POST", "/v1/sql?format=events", ENDLESS, analyst)
    response = connection.getresponse()
    assert server.request("DELETE", "/v1/tokens/analyst", headers=root).status == 204
    assert events(response.read())[-1][1]["code"] == "unauthenticated"


@pytest.mark.parametrize("format_", ["json", "events"])
def test_a_statement_stops_when_its_client_disconnects(fresh, format_):
    server = fresh("--sql-statements-max", "1", "--sql-timeout", "1h").start()

    def wait_for(status):
        until(lambda: run(server, "SELECT 1").status == status)

    connection = server.connection()
    connection.request("POST", f"/v1/sql?format={format_}", ENDLESS)
    time.sleep(0.2)
    wait_for(429)
    connection.close()
    wait_for(200)
