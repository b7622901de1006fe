"""What Airbyte's platform does around its connectors, which rely on it: states, configurations and schemas."""

import datetime
import json

import pytest

from support.connectors import ConnectorServer
from support.polling import until

WHOLE = {"sync_mode": "full_refresh"}


@pytest.fixture(scope="module")
def server():
    with ConnectorServer() as running:
        yield running
        assert running.alive, running.log_text()


def lines(path):
    """Those that are whole."""
    return [json.loads(line) for line in path.read_bytes().split(b"\n")[:-1]] if path.exists() else []


def run_again(server, name):
    """Waits for the run that follows a completed one."""
    before = server.connector(name)["checkpoint"]["at"]
    server.act(name, "restart")
    return server.wait_for(
        name, lambda document: document["state"] == "completed" and document["checkpoint"]["at"] != before)


def rest(document):
    """Seconds from the end of a run to the next."""
    next_run, ended = (datetime.datetime.fromisoformat(time.replace("Z", "+00:00"))
                       for time in (document["next_run_at"], document["checkpoint"]["at"]))
    return (next_run - ended).total_seconds()


def test_a_whole_stream_is_read_anew_by_each_run(server):
    server.connect("anew", "source-odd", {"behaviour": "whole", "count": 3}, schedule="once",
                   streams=[{"name": "numbers", "stream": "anew", **WHOLE}])
    server.wait_for("anew", "completed")
    assert server.ids("anew") == [0, 1, 2]
    run_again(server, "anew")
    assert server.ids("anew") == [0, 0, 1, 1, 2, 2]
    server.disconnect("anew")


def test_after_a_run_that_failed_a_whole_stream_that_was_done_is_not_read_again(server, tmp_path):
    (tmp_path / "broken").touch()
    server.connect(
        "half", "source-odd", {"behaviour": "whole", "count": 3, "broken": str(tmp_path / "broken")}, schedule="once",
        streams=[{"name": name, "stream": f"half.{name}", **WHOLE} for name in ("numbers", "others")])
    assert server.wait_for("half", "completed")["restarts"] == 1
    assert server.ids("half.numbers") == server.ids("half.others") == [0, 1, 2]
    server.disconnect("half")


def test_without_a_schedule_whole_streams_come_every_hour_and_others_every_ten_seconds(tmp_path):
    with ConnectorServer(tmp_path) as server:
        for name, fields in (("whole", WHOLE), ("whole.and.new", WHOLE), ("new", {})):
            streams = [{"name": "numbers", "stream": name, **fields}]
            if name == "whole.and.new":
                streams.append({"name": "others", "stream": name})
            server.connect(name, "source-odd", {"behaviour": "whole", "count": 3}, streams=streams)
        # Another life of the server knows it still.
        for _ in range(2):
            assert 3500 < rest(server.wait_for("whole", "completed")) < 3700
            assert 3500 < rest(server.wait_for("whole.and.new", "completed")) < 3700
            assert rest(server.wait_for("new", "completed")) < 60
            assert [server.connector(name)["pause_between_runs"] for name in ("whole", "new")] == ["1h", "10s"]
            server.stop()
            server.start()


def test_a_state_of_the_old_kind_ends_with_the_first_of_a_stream(server):
    server.odd("upgraded", "upgraded")
    server.wait_for("upgraded", "completed")
    run_again(server, "upgraded")
    run_again(server, "upgraded")
    assert server.ids("upgraded") == [0, 1, 2]
    server.disconnect("upgraded")


def test_a_state_that_is_no_strict_json_is_given_back(server):
    """And of two in a row the newer one, which is also the one that is shown."""
    server.odd("state", "loose_state")
    server.wait_for("state", "completed")
    for number in (1, 2):
        assert server.ids("state") == list(range(number))
        [kept] = server.get("/v1/connectors/state/state").json["checkpoint"]
        assert kept["stream"]["stream_state"] == {"next": number, "rate": None, "cut": "\ufffd", "name": "Jürgen"}
        run_again(server, "state")
    server.disconnect("state")


def test_a_file_that_is_called_almost_like_a_type_is_named_in_the_log(tmp_path):
    server = ConnectorServer(tmp_path)
    for name in ("source-y.json.txt", "source-z.yaml", "run.py"):
        (server.directory / "types" / name).write_text("{}")
    with server:
        until(lambda: all(text in server.log_text() for text in ("source-y.json.txt", "source-z.yaml", "NAME.json")))
        assert "run.py" not in server.log_text()


def test_a_catalog_may_hold_numbers_beyond_64_bits(server):
    server.odd("large", "count", count=3, maximum=str(1 << 64))
    server.wait_for("large", "completed")
    assert server.ids("large") == [0, 1, 2]
    server.disconnect("large")


def test_a_token_that_works_once_does_not_lock_its_connector_out(server, tmp_path):
    """Whoever tries a configuration first gives the same one when the connector is made: that token is spent."""
    service = tmp_path / "service"
    service.write_text("once-only-token")
    config = {"behaviour": "count", "count": 3, "service": str(service), "token": "once-only-token"}
    answer = server.request("POST", "/v1/connector_types/source-odd:check", {"config": config}, timeout=60)
    assert answer.json == {"status": "succeeded", "message": None}
    answer = server.request("POST", "/v1/connector_types/source-odd:discover", {"config": config}, timeout=60)
    assert answer.status == 200, answer
    connector = {"schedule": "once", "streams": [{"name": "numbers", "stream": "renewed"}]}
    server.connect("renewed", "source-odd", config, **connector)
    assert server.wait_for("renewed", "completed")["last_error"] is None
    assert server.ids("renewed") == [0, 1, 2]
    # Checked by two clients' questions, then by the connector's own two, then read: each time with another token.
    assert service.read_text() == "once-only-token+++++"
    server.act("renewed", "restart")
    until(lambda: service.read_text() == "once-only-token++++++++")
    assert server.wait_for("renewed", "completed")["last_error"] is None
    assert server.connector("renewed")["config"]["token"] == "****"
    assert not any("once-only-token" in line for line in server.log_lines("renewed"))
    server.disconnect("renewed")


@pytest.mark.parametrize("mode", ["append", "overwrite"])
def test_a_destination_that_goes_by_the_schema_gets_a_column_for_every_member(server, tmp_path, mode):
    """Nobody gave a schema: it is made from the records, and grows with them."""
    name, file = f"columns.{mode}", tmp_path / "lines"
    server.create(name)
    records = [{"id": 1}, {"id": 2, "name": "two"}, {"id": 2.5, "tags": ["a"], "none": None}, {"id": "three"}]
    assert server.append_lines(name, records).status == 200
    server.connect(name, "destination-odd", {"behaviour": "prompt", "path": str(file), "strict": True}, stream=name,
                   mode=mode, **({"schedule": "once"} if mode == "overwrite" else {}))
    wanted = [{key: value for key, value in record.items() if value is not None} for record in records]
    until(lambda: lines(file) == wanted, lambda: f"{lines(file)}, {server.log_lines(name)}")
    if mode == "append":
        # They come one by one while the program runs; what is new to it is nothing that it may drop.
        for record in ({"id": 4, "later": True}, {"id": 5, "later": {"a": 1}}, {"id": 6}):
            server.append(name, record)
            wanted.append(record)
            until(lambda: lines(file) == wanted, lambda: f"{lines(file)}, {server.log_lines(name)}")
        # Only records that come again could be there twice, and none does.
        server.wait_for(name, lambda document: document["lag"] == "0")
        assert server.connector(name)["last_error"] is None
    server.disconnect(name)
