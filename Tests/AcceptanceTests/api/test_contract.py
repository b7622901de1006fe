"""openapi.yaml against the running server: requests made up from it, good and bad, and what it says of the answers."""

import json
import subprocess
import sys

import pytest

from support import query_api
from support.monitoring import conforming, wait_for_kinds
from support.server import BINARY, LONG, ROOT
from support.tokens import Tokens


# The long suite runs in parallel parts. Otherwise one part is cheaper, because each part loads the whole description.
@pytest.mark.parametrize("tags", [
    "streams,records", "subscriptions,consuming", "connectors",
    "^streams,records,subscriptions,consuming,connectors",
] if LONG else [""])
def test_every_operation_keeps_to_its_description(tags):
    done = subprocess.run(
        [sys.executable, ROOT / "scripts/contract.py", "--binary", BINARY, "--tags", tags,
         *(["--examples", "15"] if LONG else ["--examples", "2", "--phases", "examples,fuzzing"])],
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=1800)
    assert done.returncode == 0, done.stdout[-8000:]


def test_the_contract_test_stops_reading_a_live_statement(fresh, monkeypatch):
    # Only the CI level installs Schemathesis.
    monkeypatch.syspath_prepend(ROOT / "Tests")
    import contract_hooks
    import requests

    monkeypatch.setattr(contract_hooks, "LIVE_SECONDS", 5)
    server = fresh().start()
    server.create("orders")
    server.append("orders", {"n": 1})
    response = requests.post(
        f"http://127.0.0.1:{server.port}/v1/sql?live=ndjson", json={"sql": "SELECT n FROM orders"}, stream=True,
        timeout=60, hooks={"response": contract_hooks.limit_live_response})
    assert response.raw.closed
    assert json.loads(response.content.splitlines()[0])["value"] == {"n": 1}


def test_owners_stale_rows_and_problem_actions_match_their_description(fresh, tmp_path):
    """Generated requests rarely reach these states."""
    tokens = Tokens(fresh().start().port, tmp_path)

    def get(template, **names):
        status, _, document = tokens.ask("GET", template.format(**names))
        assert status == 200, document
        return conforming(document, template)

    assert tokens.ask("PATCH", "/v1/tokens/root", {"limits": {"queries": 5}})[0] == 200
    assert tokens.ask("PUT", "/v1/views/total", {"sql": "SELECT count(*) FROM orders"})[0] == 201
    assert tokens.ask("GET", "/v1/views/total/rows?fresh=true")[0] == 200
    assert tokens.ask("POST", "/v1/views/total:pause")[0] == 200
    assert get("/v1/views/{view}/rows", view="total")["view_state"] == "paused"
    assert get("/v1/views/{view}", view="total")["created_by"] == "root"
    assert get("/v1/subscriptions/{subscription}", subscription="billing")["created_by"] == "root"
    assert len(get("/v1/streams/{stream}/resources", stream="orders")["items"]) == 3
    created = get("/v1/tokens/{token}/resources", token="root")["items"]
    assert get("/v1/tokens/{token}", token="root")["resources"] == created
    assert get("/v1/cluster/nodes")["items"][0]["queries"] == 1

    assert tokens.ask("POST", "/v1/views/total:resume")[0] == 200
    assert tokens.ask("DELETE", "/v1/streams/orders?force=true")[0] == 204
    expected = {
        ("query_failed", "total"), ("inbox_stream_unusable", "intake"), ("subscription_stream_deleted", "billing")}
    found = wait_for_kinds(lambda: get("/v1/problems"), expected)
    assert found["inbox_stream_unusable"]["action"]["name"] == "create_stream"


def test_replacements_calendar_windows_and_row_warnings_match_their_description(fresh):
    server = fresh().start()
    server.create("orders")
    window = {"size": "1mo", "zone": "Europe/Berlin", "where": "total > 0"}
    query_api.create(server, "queries", "monthly", "SELECT count(*) AS n FROM orders", into="months", window=window)
    query_api.create(server, "views", "top", "SELECT n FROM months ORDER BY n LIMIT 1", tables="months", per="n")
    paused = server.request("POST", "/v1/queries/monthly:pause").json
    assert conforming(paused, "/v1/queries/{query}")["window"] == window
    assert conforming(server.get("/v1/views/top/rows?fresh=true").json, "/v1/views/{view}/rows")["warnings"]
    assert server.request("POST", "/v1/views/top:pause").status == 200
    view = server.request("PATCH", "/v1/views/top?rebuild=true", {"per": None}).json
    assert conforming(view, "/v1/views/{view}")["replacement"]["tables"] == ["months"]
