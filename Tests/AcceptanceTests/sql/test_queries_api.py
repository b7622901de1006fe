"""The routes of continuous queries, previews, live statements, and the commands for queries and views."""

import contextlib
import json
import time

import pytest

from support.cli import Cli
from support.query_api import append, create, rows, wait_for, wait_for_records
from support.server import PATIENCE, TimedOut

HOT = 'SELECT iso(:start) AS minute, page, count(*) AS n FROM "{}" GROUP BY page ORDER BY n DESC LIMIT 1'
CLICKS = [{"ts": ts, "page": page} for ts, page in [(0, "a"), (1, "b"), (2, "b"), (60_000, "c")]]


def values(server, stream, count):
    return [record["value"] for record in wait_for_records(server, stream, count)]


@contextlib.contextmanager
def live(server, body):
    """Yields a function that returns the next line of a live statement."""
    with contextlib.closing(server.connection()) as connection:
        connection.request("POST", "/v1/sql?live=ndjson", json.dumps(body))
        with connection.getresponse() as response:
            assert response.status == 200, response.read()
            lines = (json.loads(line) for line in response if line.strip())
            yield lambda: next(line for line in lines if "warning" not in line)


def test_a_lookup_keeps_keys_and_a_reset_repeats_the_output(server, stream, name):
    server.create(users := f"{name}.users")
    append(server, users, [{"id": "u1", "name": "Ada"}], key="id")
    append(server, stream, [{"id": 1, "user": "u1"}, {"id": 2, "user": "u2"}], key="user")
    query = create(
        server, "queries", name, f'SELECT o.id, u.name FROM "{stream}" o LEFT JOIN "{users}" u ON u.id = o.user',
        join={users: {"latest": True}}, into=f"{name}.out")
    assert (query["inputs"], query["into"]) == ([stream, users], f"{name}.out")
    expected = [("u1", {"id": 1, "name": "Ada"}), ("u2", {"id": 2, "name": None})]
    assert sorted((one["key"], one["value"]) for one in wait_for_records(server, f"{name}.out", 2)) == expected
    assert server.request("POST", f"/v1/queries/{name}:reset?force=true").status == 200
    assert len(wait_for_records(server, f"{name}.out", 4)) == 4
    assert server.request("DELETE", f"/v1/queries/{name}").status == 204
    assert len(server.read_all(f"{name}.out")) == 4


def test_a_query_whose_input_was_trimmed_is_a_problem_until_it_skips_the_gap(server, stream, name):
    path = f"/v1/queries/{name}"
    create(server, "queries", name, f'SELECT n FROM "{stream}"', into=f"{name}.out")
    append(server, stream, [{"n": 0}])
    values(server, f"{name}.out", 1)
    assert server.request("POST", f"{path}:pause").status == 200
    wait_for(server, path, lambda status: status["state"] == "paused")
    append(server, stream, [{"n": 1}, {"n": 2}])
    assert server.request("POST", f"/v1/streams/{stream}/shards/0:trim?force=true", {"before": "2"}).status == 200
    assert server.request("POST", f"{path}:resume").status == 200
    assert "trimmed" in wait_for(server, path, lambda status: status["state"] == "failed")["last_error"]["message"]

    def kinds(page):
        return [one["kind"] for one in page["items"] if one["resource"] == {"type": "query", "name": name}]

    wait_for(server, "/v1/problems", lambda page: kinds(page) == ["query_failed"])
    assert server.request("POST", f"{path}:resume?skip=true").status == 200
    assert values(server, f"{name}.out", 2) == [{"n": 0}, {"n": 2}]
    wait_for(server, "/v1/problems", lambda page: kinds(page) == [])


@pytest.mark.parametrize("fields, pointer", [
    ({"into": None}, "/into"), ({"keep": "1d"}, "/keep"), ({"window": {}}, "/window"),
    ({"window": {"size": "1m", "gap": "1m"}}, "/window"), ({"window": {"size": 60}}, "/window/size"),
    ({"join": {"a.b": {"newest": True}}}, "/join/a.b/newest"), ({"start": "yesterday"}, "/start"),
    ({"dead_letter": "late"}, "/dead_letter"),
])
def test_an_invalid_field_is_named(server, stream, name, fields, pointer):
    body = {"sql": f'SELECT n FROM "{stream}"', "into": f"{name}.out", **fields}
    response = server.request("PUT", f"/v1/queries/{name}", body)
    assert response.status == 400 and response.json["pointer"].startswith(pointer), response
    assert server.get(f"/v1/streams/{name}.out").status == 404


def test_a_preview_closes_all_windows_reports_rejections_and_writes_nothing(server, stream, name):
    append(server, stream, [*CLICKS, {"page": "no time"}])
    body = {"sql": HOT.format(stream), "window": {"size": "1m"}, "time": "ts", "into": name}
    result = server.request("POST", "/v1/sql", body).json
    assert result["columns"] == ["minute", "page", "n"], result
    assert [row[1:] for row in result["rows"]] == [["b", 2], ["c", 1]]
    assert result["scanned"]["records"] == "5" and "missing_time" in " ".join(result["warnings"])
    assert server.request("POST", "/v1/sql?format=csv", body).body.startswith(b"minute,page,n\r\n1970-01-01T00:00:00")
    empty = server.request("POST", "/v1/sql", {**body, "start": "tail"}).json
    assert (empty["columns"], empty["rows"]) == (result["columns"], [])
    assert server.get(f"/v1/streams/{name}").status == 404
    body = {"sql": f'SELECT page, count(*) AS n FROM "{stream}" WHERE ts < 9 GROUP BY page', "keep": "1d"}
    assert server.request("POST", "/v1/sql", body).json["rows"] == [["a", 1], ["b", 2]]


def test_live_statements_emit_changes_and_close_the_windows_of_a_quiet_stream(server, stream):
    append(server, stream, CLICKS[:2])
    with live(server, {"sql": f'SELECT count(*) AS n FROM "{stream}"'}) as line:
        assert list(iter(line, {"ready": {}}))[-1] == {"key": "[]", "value": {"n": 2}}
        append(server, stream, CLICKS[2:])
        assert line()["value"] == {"n": 4}
    body = {
        "sql": f'SELECT count(*) AS n FROM "{stream}"', "window": {"size": "100ms"}, "start": "tail",
        "lateness": "0s", "idle": "100ms"}
    with live(server, body) as line:
        assert line() == {"ready": {}}
        append(server, stream, [{}])
        assert line()["value"] == {"n": 1}


def test_a_live_statement_with_the_clock_binds_each_of_its_parameters(server, stream):
    append(server, stream, [{"k": "a"}, {"k": "b"}, {"k": "a"}])
    sql = f'SELECT count(*) + ? AS n FROM "{stream}" WHERE _time > now() - ? AND k = ?'
    with live(server, {"sql": sql, "params": [10, 3_600_000, "a"]}) as line:
        assert list(iter(line, {"ready": {}}))[-1]["value"] == {"n": 12}
        append(server, stream, [{"k": "b"}, {"k": "a"}])
        assert line()["value"] == {"n": 13}


def test_live_statements_are_limited_and_release_their_slot(fresh):
    server = fresh().start()
    server.create("s")
    body = {"sql": "SELECT n FROM s"}
    with contextlib.ExitStack() as stack:
        for _ in range(16):
            assert stack.enter_context(live(server, body))() == {"ready": {}}
        assert server.request("POST", "/v1/sql?live=sse", body).json["code"] == "sql_busy"
    deadline = time.monotonic() + PATIENCE
    while 'millrace_live_readers{form="sql"} 0' not in server.get("/metrics").body.decode():
        if time.monotonic() > deadline:
            raise TimedOut("the condition was not met in time")
        time.sleep(0.02)
    with live(server, body) as line:
        assert line() == {"ready": {}}


def test_the_commands_create_read_follow_and_preview(server, stream, name, tmp_path):
    cli = Cli(tmp_path, server)
    append(server, stream, CLICKS)
    counts = f'SELECT page, count(*) AS n FROM "{stream}" GROUP BY page'
    cli.run("views", "create", name, "-", "--keep", "1w", given=counts)
    assert json.loads(cli.run("views", "get", name, "b", "--fresh").output) == {"page": "b", "n": 2}
    assert cli.run("views", "rows", name, "--csv").output.split() == ["page,n", "a,1", "b,2", "c,1"]
    assert "running" in cli.run("views", "list", "--prefix", name).output
    assert "^" in cli.run("views", "create", "bad", "SELECT FROM", code=1).error
    assert "millrace queries list" in cli.run("queries", "show", name, code=None).error
    window = ["--window", "1m", "--time", "ts"]
    assert len(cli.run("sql", HOT.format(stream), *window).output.splitlines()) == 2
    cli.run("queries", "create", f"{name}.hot", HOT.format(stream), *window, "--lateness=0s", f"--into={name}.out")
    assert values(server, f"{name}.out", 1)[0]["page"] == "b"
    for action in (["pause"], ["resume", "--skip"], ["reset", "--yes", "--force"], ["delete", "--yes"]):
        cli.run("queries", *action, f"{name}.hot")

    with cli.start("sql", "--follow", counts) as sql, cli.start("views", "rows", name, "--follow") as follower:
        try:
            for process in (sql, follower):
                assert all(process.stdout.readline() for _ in range(3))
            append(server, stream, [{"page": "a"}])
            assert json.loads(sql.stdout.readline()) == rows(server, name)["a"] == {"page": "a", "n": 2}
            assert json.loads(follower.stdout.readline()) == {"key": "a", "value": {"page": "a", "n": 2}}
            cli.run("views", "delete", name, "--yes")
            assert follower.wait(60) == 0
        finally:
            sql.kill()
            follower.kill()
