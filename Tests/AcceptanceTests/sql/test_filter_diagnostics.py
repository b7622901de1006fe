"""Mistakes in filters are reported, and filtered responses that have nothing to send stay alive."""

import contextlib
import http.client
import json
import urllib.parse

import pytest

from support.cli import Cli
from support.connectors import ConnectorServer
from support.consumers import pull, status, subscribe
from support.polling import until
from support.server import EventReader, Server
from support.tokens import bearer

# abs() of this integer overflows, which is how these tests make one record raise an error.
POISON = -(2**63)


@pytest.fixture(scope="module")
def server():
    with ConnectorServer() as running:
        yield running
        assert running.alive, running.log_text()


@pytest.fixture(scope="module")
def secured():
    """A server with frequent heartbeats, and the headers of its admin token."""
    with Server(arguments=["--heartbeat", "1s"]) as running:
        yield running, bearer(running.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"])


def url(stream, **parameters):
    return f"/v1/streams/{stream}/records?{urllib.parse.urlencode(parameters)}"


def skip_all(server, name):
    until(lambda: pull(server, name, wait="20ms")["backlog"]["records"] == "0")


@pytest.mark.parametrize("delete", [None, {"id": 1, "_ab_cdc_deleted_at": "2020-01-01T00:00:00Z"}])
def test_a_field_that_only_deletes_lack_is_not_reported(server, stream, name, delete):
    subscribe(server, name, stream, where="total > 1 OR address->>'city' = 'Oslo'")
    assert server.append(stream, delete, {"Millrace-Key": "1"}).status == 200
    skip_all(server, name)
    assert "warnings" not in status(server, name)
    server.append(stream, {"id": 2})
    skip_all(server, name)
    assert "total does not occur" in str(status(server, name)["warnings"])


def test_a_subscription_reports_mistakes_until_its_filter_is_corrected(server, stream, name):
    def listed():
        items = server.get("/v1/problems").json["items"]
        return {one["resource"]["name"]: one["message"] for one in items if one["kind"] == "filter_matches_nothing"}

    server.append_lines(stream, [{"total": 5}, {"total": 6}])
    conditions = {f"{name}-rare": "panic = 1", f"{name}-type": "total = '5'", name: "totl > 1"}
    for subscription, condition in conditions.items():
        subscribe(server, subscription, stream, where=condition)
        skip_all(server, subscription)
    assert "Did you mean total?" in status(server, name)["warnings"][0]
    assert "panic does not occur" in status(server, f"{name}-rare")["warnings"][0]
    until(lambda: listed().keys() == {name, f"{name}-type"})
    assert "Did you mean total?" in listed()[name]
    assert server.request("PATCH", f"/v1/subscriptions/{name}", {"where": "total > 1"}).status == 200
    until(lambda: "warnings" not in status(server, name) and name not in listed())


@pytest.mark.parametrize("mode", [["--values", "--ack"], ["--exec", "cat"]])
def test_consume_prints_warnings_and_filter_errors(server, stream, name, tmp_path, mode):
    server.append_lines(stream, [{"total": 5}, {"total": POISON}])
    done = Cli(tmp_path, server).run(
        "consume", name, "--stream", stream, "--until-empty", "--where", "abs(total) > 1 OR totl", *mode)
    assert json.loads(done.output) == {"total": 5}
    assert done.error.count("totl does not occur") == 1 and "offset 1 of shard 0: Integer overflow" in done.error


def test_a_sink_logs_warnings(server, stream, name, tmp_path):
    server.append_lines(stream, [{"total": 5}])
    server.connect(name, "destination-odd", {"path": str(tmp_path / "lines")}, stream=stream, where="totl > 1")
    until(lambda: any("Did you mean total?" in line for line in server.log_lines(name)))


@pytest.mark.parametrize("command", [["read"], ["tail"], ["consume"], ["subscriptions", "change"]])
@pytest.mark.parametrize("flag", ["--where", "--select"])
def test_a_repeated_flag_is_rejected(tmp_path, command, flag):
    assert f"{flag} can be used only once" in Cli(tmp_path).run(*command, "x", flag, "a", flag, "b", code=64).error


@pytest.mark.parametrize(("query", "advice"), [
    ("where=n>1", "--data-urlencode"), ("where=n = 1", "Percent-encode spaces"), ("where=a+LIKE+'x%'", "%25"),
    ("where=a=1&b=2", "join conditions with AND")])
def test_an_unencoded_filter_gets_advice(server, stream, query, advice):
    request = f"GET /v1/streams/{stream}/records?{query} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    response = server.raw(request.encode())
    assert response.startswith(b"HTTP/1.1 400") and advice.encode() in response


def throttled_token(secured, name):
    """Creates a stream, and returns a token that must wait for 15 minutes after it has scanned one large record."""
    server, admin = secured
    assert server.request("PUT", f"/v1/streams/{name}", {}, admin).status == 201
    token = {"scopes": ["streams:read:*"], "limits": {"bytes_per_second": "1000"}}
    return bearer(server.request("PUT", f"/v1/tokens/{name}", token, admin).json["secret"])


def append_large(secured, stream, count):
    server, admin = secured
    for _ in range(count):
        assert server.append(stream, {"n": 0, "padding": "x" * 900_000}, admin).status == 200


@pytest.mark.parametrize("is_catching_up", [True, False])
def test_a_throttled_event_stream_gets_checkpoints(secured, name, is_catching_up):
    limited = throttled_token(secured, name)
    append_large(secured, name, 3 if is_catching_up else 0)
    with contextlib.closing(EventReader(secured[0], url(name, where="n = 1"), limited)) as reader:
        reader.take(1, "open")
        start = reader.last_id
        append_large(secured, name, 1)
        reader.take(1, "checkpoint")
        assert reader.last_id != start


@pytest.mark.parametrize("live", [{}, {"live": "ndjson"}])
def test_throttled_ndjson_gets_heartbeats(secured, name, live):
    limited = throttled_token(secured, name)
    append_large(secured, name, 3)
    with contextlib.closing(secured[0].connection()) as connection:
        headers = limited | {"Accept": "application/x-ndjson"}
        connection.request("GET", url(name, where="n = 1", **live), headers=headers)
        assert connection.getresponse().readline() == b"\n"


def test_live_ndjson_reports_that_a_trim_overtook_it(secured, name):
    server, admin = secured
    assert server.request("PUT", f"/v1/streams/{name}", {}, admin).status == 201
    # This is more than the server and the sockets buffer for a client that does not read.
    append_large(secured, name, 32)
    with contextlib.closing(server.connection()) as connection:
        connection.request("GET", url(name, where="n = 0", live="ndjson", limit=32), headers=admin)
        response = connection.getresponse()
        assert server.request("POST", f"/v1/streams/{name}/shards/0:trim", {"before": "32"}, admin).status == 200
        with pytest.raises(http.client.IncompleteRead) as aborted:
            response.read()
    problem = json.loads(aborted.value.partial.splitlines()[-1])["problem"]
    assert (problem["code"], problem["earliest"]) == ("trimmed", "32")
