"""A stream that is declared as a table keeps the latest record of each key for every reader."""

import json
import random
import shutil

import pytest

from support.backups import take as take_backup
from support.consumers import ack, pull, take
from support.copies import perform_action, problems_of
from support.data_files import data, tool
from support.monitoring import kinds, problems
from support.polling import until
from support.query_api import Replica, append, create, rows, wait_for, wait_for_records
from support.server import drawn_seed

ENVELOPE = {"Content-Type": "application/vnd.millrace.records+json"}
MARKER = "_ab_cdc_deleted_at"


def change(server, table, pairs):
    records = {"records": [{"key": str(key), "value": value} for key, value in pairs]}
    response = server.request("POST", f"/v1/streams/{table}/records", json.dumps(records), ENVELOPE)
    assert response.status == 200, response


def sql(server, text, **fields):
    response = server.request("POST", "/v1/sql", {"sql": text, **fields})
    assert response.status == 200, response
    return response.json


def trim(server, stream, query=""):
    response = server.request("POST", f"/v1/streams/{stream}:trim{query}", {"before": "tail"})
    assert response.status == 200, response


def test_every_reader_gets_the_rows_whose_records_were_trimmed(server, name):
    server.create(name, {"table": True, "shards": 3})
    assert server.get(f"/v1/streams/{name}").json["table"] is True
    change(server, name, [(n, {"id": n, "v": n}) for n in range(6)] + [(0, None), (1, {"id": 1, MARKER: "now"})])
    assert sql(server, f'SELECT count(*) FROM "{name}$history"')["rows"] == [[8]]
    trim(server, name)
    change(server, name, [(2, {"id": 2, "v": 20})])

    result = sql(server, f'SELECT count(*), sum(v) FROM "{name}"')
    assert (result["rows"], result["warnings"]) == ([[4, 32]], [])
    assert sql(server, f'SELECT v FROM "{name}" WHERE _key = \'3\'')["rows"] == [[3]]
    assert "$history" in sql(server, f'SELECT max(_time) FROM "{name}"')["warnings"][0]
    assert server.get(f"/v1/views/{name}/rows/2").json == {"id": 2, "v": 20}
    assert server.get(f"/v1/views/{name}/rows?format=csv").body.split() == (
        b'_key,id,v "2",2,20 "3",3,3 "4",4,4 "5",5,5'.split())
    create(server, "views", f"{name}.sum", f'SELECT sum(v) AS v FROM "{name}"')
    assert rows(server, f"{name}.sum") == {"[]": {"v": 32}}
    assert "warnings" not in server.get(f"/v1/views/{name}.sum/rows").json
    create(server, "views", f"{name}.changes", f'SELECT count(*) AS n FROM "{name}$history"')
    assert rows(server, f"{name}.changes") == {"[]": {"n": 1}}

    server.create(f"{name}.events")
    create(server, "queries", name, f'SELECT t.v FROM "{name}.events" e LEFT JOIN "{name}" t ON t.id = e.id',
           join={name: {"latest": True}}, into=f"{name}.out")
    change(server, name, [(4, {"id": 4, "v": 4, MARKER: "now"})])
    append(server, f"{name}.events", [{"id": 3}, {"id": 4}])
    assert [record["value"] for record in wait_for_records(server, f"{name}.out", 2)] == [{"v": 3}, {"v": None}]
    status = wait_for(server, f"/v1/streams/{name}/table", lambda table: table["rows"] == "3")
    assert (status["state"], status["complete"], status["warnings"]) == ("running", True, [])


@pytest.mark.parametrize("body, headers, path, advice", [
    ("{}", {}, "records", "needs a key"),
    ('{"id":1}\n{"id":2}\n', {"Content-Type": "application/x-ndjson"}, "records", "needs a key"),
    ("text", {"Content-Type": "text/plain", "Record-Key": "k"}, "records", "must be JSON")])
def test_a_record_that_cannot_be_a_row_is_rejected(server, name, body, headers, path, advice):
    server.create(name, {"table": True})
    response = server.request(
        "POST", f"/v1/streams/{name}/{path}", body, {"Content-Type": "application/json", **headers})
    assert response.status == 400 and advice in response.json["detail"], response
    assert server.read_all(name) == []


def test_an_existing_stream_becomes_a_table_and_says_what_it_lacks(server, name):
    path = f"/v1/streams/{name}"
    server.create(name)
    change(server, name, [("lost", {"v": 1})])
    create(server, "views", f"{name}.events", f'SELECT count(*) AS n FROM "{name}"')
    assert rows(server, f"{name}.events") == {"[]": {"n": 1}}
    trim(server, name)
    append(server, name, [{"v": "without a key"}])
    change(server, name, [("a", {"v": 1}), ("a", {"v": 2})])
    assert server.get(f"/v1/views/{name}/rows").status == 404
    assert server.request("PUT", path, {"table": True}).status == 409
    assert server.request("PATCH", path, {"table": True}).json["table"] is True

    assert rows(server, name) == {"a": {"v": 2}}
    assert rows(server, f"{name}.events") == {"[]": {"n": 4}}
    create(server, "views", f"{name}.rows", f'SELECT count(*) AS n FROM "{name}"')
    for view in name, f"{name}.rows":
        assert "had been trimmed" in server.get(f"/v1/views/{view}/rows?fresh=true").json["warnings"][0]
    status = server.get(f"{path}/table").json
    assert (status["complete"], status["records_rejected"]) == (False, "1")
    assert server.request("PATCH", path, {"table": False}).status == 400
    assert server.request("PATCH", f"{path}.rows", {"table": True}).status == 400
    assert server.request("DELETE", f"{path}?force=true").status == 204
    assert server.get(f"/v1/views/{name}/rows").status == 404


def test_a_subscription_starts_with_the_rows_and_owns_the_view_of_them(server, name):
    path, settings = f"/v1/subscriptions/{name}", {"stream": name, "start": "rows"}
    server.create(name)
    assert "declare" in server.request("PUT", path, settings).json["detail"]
    assert server.request("PATCH", f"/v1/streams/{name}", {"table": True}).status == 200
    values = [{"id": 2**63 + 1, "a": {"b": [1.5, None, True]}, "c": None, "d": False}, {}, [1, "x"], "text", 7]
    change(server, name, [("gone", 1), *enumerate(values), ("gone", None)])
    trim(server, name)
    assert server.request("PUT", path, {**settings, "dead_letter": {"stream": "missing"}}).status >= 400
    assert server.get(f"/v1/views/{name}.rows").status == 404

    created = server.request("PUT", path, settings)
    assert created.status == 201, created
    assert [created.json[field] for field in ("stream", "start", "rows_of")] == [f"{name}.rows", "rows", name]
    for start, status in ("rows", 200), ("tail", 409):
        assert server.request("PUT", path, {**settings, "start": start}).status == status
    assert [message["record"]["value"] for message in take(server, name, len(values))] == [
        value if isinstance(value, dict) else {"_value": value} for value in values]
    assert server.request("DELETE", path).status == 204
    assert server.get(f"/v1/views/{name}.rows").status == 404

    server.create(f"{name}.rows")
    assert "another name" in server.request("PUT", path, settings).json["detail"]


def test_a_view_that_lost_its_input_continues_only_with_a_reset(server, name):
    view, path = f"{name}.sum", f"/v1/views/{name}.sum"
    server.create(name, {"table": True})
    create(server, "views", view, f'SELECT sum(v) AS v FROM "{name}"')
    rows(server, view)
    assert server.request("POST", f"{path}:pause").status == 200
    wait_for(server, path, lambda status: status["state"] == "paused")
    change(server, name, [(1, {"v": 5})])
    trim(server, name, "?force=true")
    for action in ("resume", "resume?skip=true"):
        assert server.request("POST", f"{path}:{action}").status == 200
        wait_for(server, path, lambda status: status["state"] == "failed")
    assert server.request("POST", f"{path}:reset").status == 200
    assert rows(server, view) == {"[]": {"v": 5}}

    assert server.request("DELETE", f"/v1/streams/{name}?force=true").status == 204
    [problem] = until(lambda: [one for one in problems_of(server, view) if "--table" in one["next_step"]], interval=0.2)
    perform_action(server, problem)
    assert server.get(f"/v1/streams/{name}").json["table"] is True


def test_one_row_that_a_view_rejects_is_a_problem(server, name):
    server.create(name, {"table": True})
    change(server, name, [(n, {"v": 1}) for n in range(300)] + [("k" * 5000, {"v": 1})])
    create(server, "views", f"{name}.all", f'SELECT * FROM "{name}"')
    [problem] = until(lambda: problems_of(server, f"{name}.all"), interval=0.2)
    assert problem["kind"] == "query_rejecting" and "rejected 1 record." in problem["message"]


def test_a_key_is_erased_only_after_its_row_is_deleted(server, name):
    server.create(name, {"table": True})
    change(server, name, [("ada", {"name": "Ada"})])
    body = {"key": "ada", "cascade": False}
    refused = server.request("POST", f"/v1/streams/{name}:erase", body)
    assert refused.status == 403 and "ada" not in refused.body.decode().lower()
    change(server, name, [("ada", None)])
    copies = server.request("POST", f"/v1/streams/{name}:erase?dry_run=true", body).json["copies"]
    assert copies[0]["type"] == "table"


def test_retention_waits_for_a_table_that_cannot_store_its_rows(fresh):
    server = fresh("--query-state-bytes-max", "1MiB").start()
    server.create("t", {"table": True})
    for start in range(0, 3000, 500):
        change(server, "t", [(n, {"text": "x" * 1000}) for n in range(start, start + 500)])
        if start == 0:
            # The first rows fit only if their step does not include later ones.
            assert len(rows(server, "t")) == 500
    assert server.request("PATCH", "/v1/streams/t", {"retention": {"age": "1s"}}).status == 200
    until(lambda: ("query_retrying", "t") in kinds(problems(server)), interval=0.2)
    assert server.request("POST", "/v1/streams/t:trim", {"before": "tail"}).status == 503
    assert server.request("POST", "/v1/streams/t/shards/0:trim", {"before": "100"}).status == 200
    refusal = server.request("POST", "/v1/sql", "SELECT count(*) FROM t")
    # The status depends on whether the table is waiting for its next attempt or making one.
    assert refusal.status in (409, 503) and "fresh=false" in refusal.json["detail"], refusal
    [[count]] = server.request("POST", "/v1/sql?fresh=false", "SELECT count(*) FROM t").json["rows"]
    assert 500 <= count < 3000
    assert server.stop() == 0
    server.arguments = ()
    assert len(rows(server.start(), "t")) == 3000
    until(lambda: server.get("/v1/streams/t/shards").json["items"][0]["earliest"] == "3000", interval=0.2)


def test_the_rows_equal_a_model_despite_trims_kills_and_a_restore(fresh, tmp_path):
    rng, model = random.Random(drawn_seed()), {}
    server = fresh().start()
    server.create("t", {"table": True, "shards": rng.choice([1, 4])})
    replica, views, subscribed = Replica(server, "/v1/views/t/rows?live=sse"), [], {}
    subscription_turn = rng.randrange(12)
    replica.step()
    # The first turn writes more than the 256 KiB of one page of a live snapshot. The rows are few and large, because
    # SQL workers have a low priority and get little CPU time beside other tests.
    padding = {"pad": "x" * 900}
    for turn in range(12):
        pairs = [(str(rng.randrange(1500)), rng.choice([None, {MARKER: 1}, *[{"v": rng.randrange(9), **padding}] * 8]))
                 for _ in range(rng.choice([1, 20, 100]) if turn else 600)]
        change(server, "t", pairs)
        model = {key: value for key, value in {**model, **dict(pairs)}.items() if value and "v" in value}
        if turn == subscription_turn:
            assert server.request("PUT", "/v1/subscriptions/s", {"stream": "t", "start": "rows"}).status == 201
        action = rng.choice(["trim", "kill", "view", "reader", "nothing"])
        if action == "view":
            views.append(create(server, "views", f"v{turn}", "SELECT count(*) AS n, total(v) AS v FROM t")["name"])
        elif action == "reader":
            replica.close()
            replica = Replica(server, "/v1/views/t/rows?live=sse")
            replica.step()
            continue
        elif action == "kill":
            server.kill()
            if rng.random() < 0.5:
                shutil.rmtree(data(server) / "sql-state")
            replica.reconnect(server.start())
        totals = {"n": len(model), "v": sum(value["v"] for value in model.values())}
        assert [rows(server, view) for view in views] == [{"[]": totals}] * len(views)
        if action == "trim":
            assert turn < subscription_turn or rows(server, "s.rows") == model
            trim(server, "t")
        assert sql(server, "SELECT count(*), total(v) FROM t")["rows"] == [list(totals.values())]
        replica.follow_until(model)
    replica.close()

    def consume():
        messages = pull(server, "s", wait="100ms", max_messages=1000)["messages"]
        subscribed.update((message["record"]["key"], message["record"]["value"]) for message in messages)
        if messages:
            ack(server, "s", messages)
        return {key: value for key, value in subscribed.items() if value} == model

    until(consume)
    assert rows(server, "s.rows") == model
    for view in views:
        assert rows(server, view)["[]"]["n"] == len(model)
    trim(server, "t")
    take_backup(server, tmp_path / "backup.tar")
    restored = fresh()
    assert tool("restore", tmp_path / "backup.tar", "--data", data(restored)).returncode == 0
    assert tool("verify", data(restored)).returncode == 0
    assert rows(restored.start(), "t") == model


def test_a_view_that_missed_changes_of_another_view_continues_only_with_a_reset(server, name):
    source, view, path = f"{name}.latest", f"{name}.sum", f"/v1/views/{name}.sum"
    server.create(name)
    create(server, "views", source, f'SELECT k, max(v) AS v FROM "{name}" GROUP BY k')
    create(server, "views", view, f'SELECT sum(v) AS v FROM "{source}"')
    rows(server, view)
    assert server.request("POST", f"{path}:pause").status == 200
    wait_for(server, path, lambda status: status["state"] == "paused")
    append(server, name, [{"k": 1, "v": 5}])
    rows(server, source)
    trim(server, source, "?force=true")
    for action in ("resume", "resume?skip=true"):
        assert server.request("POST", f"{path}:{action}").status == 200
        wait_for(server, path, lambda status: status["state"] == "failed")
    assert server.request("POST", f"{path}:reset").status == 200
    assert rows(server, view) == {"[]": {"v": 5}}
