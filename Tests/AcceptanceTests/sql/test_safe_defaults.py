"""The defaults of views and queries: `force`, dead letters for late records, fresh reads and keys in exports."""

import concurrent.futures
import json

import pytest

from support.cli import Cli
from support.copies import problems_of
from support.every_node import EveryNode
from support.polling import until
from support.query_api import append, change, create, rows, wait_for, wait_for_records
from support.responses import problem

COUNT = 'SELECT count(*) AS n FROM "{}"'
STRICT = {"time": "ts", "lateness": "0s", "idle": None}


@pytest.fixture(scope="module", params=["single", "cluster"])
def target(request):
    """A single server, or a cluster in which each request goes to a random node."""
    if request.param == "single":
        yield request.getfixturevalue("server")
        return
    with EveryNode() as cluster:
        yield cluster


def post(server, path, body=None):
    response = server.request("POST", f"/v1/{path}", body)
    assert response.status == 200, response


def refusal(server, method, path, body=None):
    """Returns the consequences that the request has to accept."""
    detail = problem(server.request(method, f"/v1/{path}", body), 409, "force_required")["detail"]
    assert "force=true" in detail
    return detail


def pause(server, path):
    post(server, f"{path}:pause")
    wait_for(server, f"/v1/{path}", lambda status: status["state"] == "paused")


def values(server, stream, count):
    return [record["value"] for record in wait_for_records(server, stream, count)]


def test_a_reset_or_rebuild_needs_force_once_the_state_is_the_only_copy(target, name):
    source, view, query = f"{name}.in", f"views/{name}", f"queries/{name}.copy"
    target.create(source)
    target.create(f"{name}.backup")
    append(target, source, [{"n": 1}, {"n": 2}])
    append(target, f"{name}.backup", [{"n": 2}])
    create(target, "views", name, COUNT.format(source))
    create(target, "queries", f"{name}.copy", f'SELECT n FROM "{source}"', into=f"{name}.out")
    wait_for(target, f"/v1/{query}", lambda status: status["records_in"] == "2")
    post(target, f"{view}:reset")
    assert rows(target, name) == {"[]": {"n": 2}}
    detail = refusal(target, "POST", f"{query}:reset")
    assert "a second time" in detail and "deleted" not in detail

    post(target, f"streams/{source}/shards/0:trim", {"before": "1"})
    detail = refusal(target, "POST", f"{query}:reset")
    assert "a second time" in detail and f"deleted from {source}" in detail
    assert source in refusal(target, "POST", f"{view}:reset")
    over_backup = {"sql": COUNT.format(f"{name}.backup")}
    for body in (over_backup, {"sql": COUNT.format(source) + " WHERE n > 0", "start": "earliest"}):
        assert source in refusal(target, "PATCH", f"{view}?rebuild=true", body)
    assert "replacement" not in target.get(f"/v1/{view}").json
    assert rows(target, name) == {"[]": {"n": 2}} and len(target.read_all(f"{name}.out")) == 2

    post(target, f"{query}:reset?force=true")
    assert values(target, f"{name}.out", 3) == [{"n": 1}, {"n": 2}, {"n": 2}]
    assert target.request("PATCH", f"/v1/{view}?rebuild=true&force=true", over_backup).status == 200
    until(lambda: rows(target, name) == {"[]": {"n": 1}})


def test_a_start_at_the_tail_needs_force_and_earlier_trims_do_not(server, stream, name):
    append(server, stream, [{}, {}])
    post(server, f"streams/{stream}/shards/0:trim", {"before": "1"})
    create(server, "views", name, COUNT.format(stream))
    assert rows(server, name) == {"[]": {"n": 1}}
    post(server, f"views/{name}:reset")
    assert "tail" in refusal(server, "PATCH", f"views/{name}?rebuild=true", {"start": "tail"})
    create(server, "views", f"{name}.new", COUNT.format(stream), start="tail")
    assert "tail" in refusal(server, "POST", f"views/{name}.new:reset")


def test_only_a_stored_query_with_a_time_field_must_state_its_lateness(server, stream, name):
    body = {"sql": COUNT.format(stream), "window": {"size": "1m"}, "into": f"{name}.out"}
    response = server.request("PUT", f"/v1/queries/{name}", {**body, "time": "ts"})
    assert problem(response, 400, "missing_field")["pointer"] == "/lateness"
    assert server.get(f"/v1/streams/{name}.out").status == 404
    assert server.request("POST", "/v1/sql", {**body, "time": "ts"}).status == 200
    assert server.request("PUT", f"/v1/queries/{name}", body).json["lateness"] == "2s"
    # Queries of earlier releases have this lateness, and their owners repeat a request that lacks it.
    create(server, "queries", f"{name}.old", **body, time="ts", lateness="2s")
    assert server.request("PUT", f"/v1/queries/{name}.old", {**body, "time": "ts"}).status == 200


def test_one_late_record_gets_a_dead_letter_stream_and_is_a_problem_until_it_is_dismissed(target, name):
    source, query, dead = f"{name}.in", f"{name}.count", f"{name}.rejected.count"
    path = f"/v1/queries/{query}"
    target.create(source)
    create(target, "queries", query, f'SELECT :start AS start, count(*) AS n FROM "{source}"', into=f"{name}.out",
           window={"size": "2s", "every": "1s"}, **STRICT)
    append(target, source, [{"ts": 2000}] * 100)
    assert "rejected_stream" not in wait_for(target, path, lambda status: status["records_in"] == "100")
    assert target.get(f"/v1/streams/{dead}").status == 404

    append(target, source, [{"ts": 1500}])
    status = wait_for(target, path, lambda status: status["records_late"] == "1" and "rejected_stream" in status)
    assert status["rejected_stream"] == dead and "dead_letter" not in status
    [listed] = until(lambda: problems_of(target, query), interval=0.2)
    assert listed["kind"] == "query_rejecting" and dead in listed["message"]
    assert target.request("POST", listed["action"]["requests"][0]["path"]).status == 204
    until(lambda: not problems_of(target, query), interval=0.2)

    post(target, f"streams/{source}:close")
    assert values(target, f"{name}.out", 2) == [{"start": 1000, "n": 101}, {"start": 2000, "n": 100}]
    assert target.request("DELETE", path).status == 204
    [letter] = target.read_all(dead)
    assert letter["value"] == {"ts": 1500} and "still open" in str(letter["headers"])
    assert target.get(f"/v1/streams/{dead}").json["retention"] == {"age": None, "bytes": None}


def test_dead_letters_never_go_to_an_existing_stream_and_survive_a_crash(fresh):
    server = fresh().start()
    server.create("events")
    server.create("rejected.q")
    create(server, "queries", "q", COUNT.format("events"), into="out", window={"size": "1s"}, **STRICT)
    append(server, "events", [{"ts": 5000}])
    wait_for(server, "/v1/queries/q", lambda status: status["records_in"] == "1")
    append(server, "events", [{"ts": 1}])
    dead = wait_for(server, "/v1/queries/q", lambda status: status["records_late"] == "1")["rejected_stream"]
    server.kill()
    append(server.start(), "events", [{"ts": 2}])
    assert values(server, dead, 2) == [{"ts": 1}, {"ts": 2}]
    assert dead.startswith("rejected.q-") and server.read_all("rejected.q") == []


def test_every_record_that_misses_a_closed_session_is_a_dead_letter(server, stream, name):
    create(server, "queries", name, COUNT.format(stream), into=f"{name}.out", window={"gap": "100ms", "by": "k"},
           dead_letter={"stream": f"{name}.dead"}, **STRICT)
    # The second record closes the session of the first one. The third opens another, which contains the fourth.
    for count, (key, time) in enumerate([("a", 0), ("b", 100), ("a", 50), ("a", 60)], 1):
        append(server, stream, [{"k": key, "ts": time}])
        wait_for(server, f"/v1/queries/{name}", lambda status, count=count: status["records_in"] == str(count))
    assert [record["value"]["ts"] for record in server.read_all(f"{name}.dead")] == [50, 60]


def test_every_read_of_rows_includes_the_previous_write(target, name):
    target.create(name, {"table": True, "shards": 2})
    for view, settings in ((f"{name}.max", {}), (f"{name}.hourly", {"refresh": "1h"})):
        create(target, "views", view, f'SELECT k, max(n) AS n FROM "{name}" GROUP BY k', **settings)
    reads = [
        lambda view: target.get(f"/v1/views/{view}/rows/a").json,
        lambda view: target.get(f"/v1/views/{view}/rows").json["items"][0]["value"],
        lambda view: target.get(f"/v1/views/{view}/rows?format=ndjson").json,
        lambda view: target.request("POST", "/v1/sql?format=ndjson", f'SELECT n FROM "{view}"').json,
        lambda view: target.get(f"/v1/sql?format=ndjson&sql=SELECT+n+FROM+%22{view}%22").json]
    for number, view in enumerate([name, f"{name}.max", f"{name}.hourly"] * len(reads)):
        change(target, name, [("a", {"k": "a", "n": number})])
        assert reads[number // 3](view).get("n") == number, (view, number // 3)


def test_a_view_that_cannot_catch_up_is_read_only_with_fresh_false(target, name):
    source, outer = f"{name}.in", f"{name}.outer"
    target.create(source)
    append(target, source, [{"k": "a"}, {"k": "b"}])
    create(target, "views", name, f'SELECT k, count(*) AS n FROM "{source}" GROUP BY k')
    create(target, "views", outer, f'SELECT k, max(n) AS n FROM "{name}" GROUP BY k')
    assert len(rows(target, outer)) == 2
    token = target.get(f"/v1/views/{name}/rows?page_size=1").json["next_page_token"]
    pause(target, f"views/{name}")
    assert len(rows(target, outer)) == len(rows(target, name)) == 2
    append(target, source, [{"k": "c"}])
    for view in (name, outer):
        for path in (f"views/{view}/rows/a?", f"views/{view}/rows?page_size=9&", f"views/{view}/rows?format=ndjson&",
                     f"sql?format=ndjson&sql=SELECT+*+FROM+%22{view}%22&"):
            assert "fresh=false" in problem(target.get(f"/v1/{path[:-1]}"), 409, "view_stopped")["detail"]
            stored = target.get(f"/v1/{path}fresh=false")
            assert stored.status == 200 and b'{"k":"a","n":1}' in stored.body and b'"c"' not in stored.body, stored
    assert [item["key"] for item in target.get(f"/v1/views/{name}/rows?page_token={token}").json["items"]] == ["b"]


def test_the_commands_name_force_and_no_fresh(server, stream, name, tmp_path):
    cli = Cli(tmp_path, server)
    append(server, stream, [{}])
    create(server, "views", name, COUNT.format(stream))
    rows(server, name)
    post(server, f"streams/{stream}:trim", {"before": "tail"})
    pause(server, f"views/{name}")
    append(server, stream, [{}, {}])
    for command in (("views", "rows", name), ("views", "get", name, "[]"), ("sql", f'SELECT n FROM "{name}"')):
        assert "--no-fresh" in cli.run(*command, code=1).error
        assert json.loads(cli.run(*command, "--no-fresh").output) == {"n": 1}
    assert "--force" in cli.run("views", "reset", name, "--yes", code=1).error
    cli.run("views", "reset", name, "--yes", "--force")
    post(server, f"views/{name}:resume")
    assert rows(server, name) == {"[]": {"n": 2}}


@pytest.mark.parametrize("sql, header", [
    ("SELECT a, b, count(*) AS n FROM {} GROUP BY a, b", "a,b,n"),
    ("SELECT upper(a) AS u FROM {} GROUP BY upper(a)", "u"),
    ("SELECT count(*) AS n FROM {}", "n"),
    ("SELECT a, count(*) AS n FROM {} GROUP BY a, b", "_key,a,n"),
    ("SELECT * FROM {} GROUP BY _key", "_key,a,b")])
def test_an_export_has_the_keys_unless_its_columns_identify_the_rows(server, stream, name, sql, header):
    change(server, stream, [("k1", {"a": "x", "b": 1}), ("k2", {"a": "x", "b": 2})])
    create(server, "views", name, sql.format(f'"{stream}"'))
    bare = header.removeprefix("_key,")
    for query, expected in (("", header), ("&include_key=true", f"_key,{bare}"), ("&include_key=false", bare)):
        csv, ndjson = (server.get(f"/v1/views/{name}/rows?format={form}{query}").body for form in ("csv", "ndjson"))
        assert csv.decode().split()[0] == ",".join(json.loads(ndjson.splitlines()[0])) == expected


def test_a_filtered_read_during_a_reset_has_the_acknowledged_row(fresh):
    server = fresh().start()
    server.create("s")
    create(server, "views", "v", "SELECT k, count(*) AS n FROM s GROUP BY k")
    server.append("s", {"k": "a"})
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        resets = pool.submit(lambda: [server.request("POST", "/v1/views/v:reset").status for _ in range(15)])
        while not resets.done():
            response = server.get("/v1/views/v/rows?where=k%3D'a'")
            body = response.json
            assert len(body["items"]) == 1 if response.status == 200 else "fresh=false" in body["detail"]
    assert set(resets.result()) == {200}


def test_a_view_behind_a_deleted_input_is_read_only_with_fresh_false(fresh):
    server = fresh().start()
    server.create("s")
    create(server, "views", "first", "SELECT k, count(*) AS n FROM s GROUP BY k")
    create(server, "views", "second", "SELECT count(*) AS n FROM first")
    assert server.get("/v1/views/second/rows").status == 200
    assert server.request("DELETE", "/v1/streams/s?force=true").status < 300
    response = server.get("/v1/views/second/rows")
    assert response.status == 409 and "fresh=false" in response.json["detail"]
    assert server.get("/v1/views/second/rows?fresh=false").status == 200
