"""Every record from a source is appended, is counted as ignored, or fails the run before a state covers it."""

import json

import pytest

from support.connectors import ConnectorServer
from support.polling import until
from support.scripted_source import record, register, state

SHOP, CRM = {"name": "rows", "namespace": "shop"}, {"name": "rows", "namespace": "crm"}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    running = ConnectorServer(kinds=())
    running.arguments = register(tmp_path_factory.mktemp("scripted") / "types")
    with running:
        yield running


@pytest.fixture
def name(server, request):
    name = request.node.name.removeprefix("test_")[-60:].replace("[", ".").replace("]", "").strip("_")
    yield name
    server.disconnect(name)


def run(server, name, lines, read=({"name": "rows"},), **config):
    """Runs a source once, and returns its status. Its first stream goes to `name`, and the second to `name`-1."""
    streams = [{**one, "stream": f"{name}-{index}" if index else name} for index, one in enumerate(read)]
    server.connect(name, "source-scripted", {"lines": lines, **config}, schedule="once", streams=streams)
    return server.wait_for(name, lambda status: status["state"] == "completed" or status["last_error"])


def values(server, stream):
    return [one["value"] for one in server.read_all(stream)]


def checkpoint(server, name):
    return server.get(f"/v1/connectors/{name}/state").json["checkpoint"]


@pytest.mark.parametrize(("in_catalog", "in_record", "in_state"), [
    ("shop", None, "shop"), ("shop", "shop", None), ("shop", "", ""), (None, "shop", "shop")])
def test_a_unique_name_matches(server, name, in_catalog, in_record, in_state):
    # The run fails at its end, so the record arrives only if the state is matched too.
    lines = [record(1, namespace=in_record), state(namespace=in_state)]
    status = run(server, name, lines, streams=[{"name": "rows", "namespace": in_catalog}], code=1)
    assert (values(server, name), status["ignored_records"]) == ([1], "0")


def test_a_full_refresh_forgets_a_state_without_namespace(server, name):
    read = [{"name": "rows", "sync_mode": "full_refresh"}, {"name": "others"}]
    run(server, name, [record(1), state()], read, streams=[SHOP, {"name": "others"}])
    server.act(name, "restart")
    until(lambda: values(server, name) == [1, 1])


@pytest.mark.parametrize("namespace", [None, "unknown"])
def test_an_ambiguous_record_fails_the_run(server, name, namespace):
    lines = [record(1, namespace=namespace), state(namespace="shop")]
    status = run(server, name, lines, [SHOP, CRM], streams=[SHOP, CRM])
    assert status["last_error"]["type"] == "config_error"
    assert checkpoint(server, name) is None


def test_ignored_and_repaired_records_are_counted(server, name):
    lines = [
        record(1, namespace="crm"), record(2, "others"), {"type": "RECORD", "record": {"stream": "rows"}},
        json.dumps(record(float("nan"))), "INFO " + json.dumps(record(3)), state()]
    status = run(server, name, lines, [SHOP], streams=[SHOP, CRM])
    assert (status["state"], status["ignored_records"], status["repaired_records"]) == ("completed", "3", "1")
    assert values(server, name) == [None, 3]
    logs = f"/v1/connectors/{name}/logs?from=-1000"
    until(lambda: [one["value"]["level"] for one in server.get(logs).json["records"]].count("warn") == 4)
    metrics = server.get("/metrics").body
    assert b"\nmillrace_connector_ignored_records_total 3\n" in metrics
    assert b"\nmillrace_connector_repaired_records_total 1\n" in metrics


INCOMPLETE = {"type": "TRACE", "trace": {
    "type": "STREAM_STATUS", "stream_status": {"stream_descriptor": {"name": "rows"}, "status": "INCOMPLETE"}}}


def test_an_incomplete_stream_fails_the_run(server, name):
    status = run(server, name, [record(1), INCOMPLETE])
    assert status["last_error"]["type"] == "system_error"
    assert values(server, name) == []


def test_an_incomplete_stream_keeps_the_error_of_the_source(server, name):
    error = {"type": "TRACE", "trace": {"type": "ERROR", "error": {"message": "no", "failure_type": "config_error"}}}
    status = run(server, name, [INCOMPLETE, error], code=1)
    assert (status["last_error"]["type"], status["last_error"]["message"]) == ("config_error", "no")


def control(config):
    return {"type": "CONTROL", "control": {"type": "CONNECTOR_CONFIG", "connectorConfig": {"config": config}}}


@pytest.mark.parametrize("during", ["read", "check"])
def test_a_partial_update_is_merged(server, name, during):
    updates = [control({"login": {"token": "new"}}), control({"added": None}), control("not an object")]
    config = {"lines": ["config"], "region": "eu", "login": {"token": "old", "user": "ada"}}
    if during == "check":
        config["check_lines"] = updates
        assert server.request("POST", "/v1/connector_types/source-scripted:check", {"config": config}).status == 200
    else:
        config["lines"] += updates
    run(server, name, **config)
    server.act(name, "restart")
    until(lambda: len(values(server, name)) == 2)
    assert values(server, name)[1] == {**config, "login": {"token": "new", "user": "ada"}, "added": None}
