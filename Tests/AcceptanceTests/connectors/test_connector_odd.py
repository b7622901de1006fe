"""Sources that misbehave in every way that was thought of: each does what it can, and harms nobody else."""

import json
import pathlib
import re
import signal
import time

import pytest

from support.connectors import ConnectorServer, is_running, strictly
from support.odd_connector import LOST, SPECIAL, record
from support.polling import poll, until
from support.server import LONG

MEGABYTES = 1 << 20


@pytest.fixture(scope="module")
def server():
    with ConnectorServer() as running:
        yield running
        assert running.alive, running.log_text()


def ignores_terminate(pid):
    ignored = re.search(r"SigIgn:\s*(\w+)", pathlib.Path(f"/proc/{pid}/status").read_text())[1]
    return int(ignored, 16) >> signal.SIGTERM - 1 & 1


@pytest.fixture
def source(server, request):
    """A name for the test's own connector, which is gone afterwards."""
    name = request.node.name.removeprefix("test_").replace("[", ".").replace("]", "")
    yield name
    server.disconnect(name)
    assert poll(lambda: not server.descendants()), "a process is left"


def test_records_are_found_among_rubbish(server, source):
    server.odd(source, "rubbish")
    document = server.wait_for(source, "completed")
    assert server.ids(source) == list(range(10))
    # Thirteen lines before each record, of which an unknown type and an empty line may be no fault.
    assert 10 * 11 <= int(document["bad_lines"]) <= 10 * 13, document
    assert document["records"] == "10"


def test_every_value_is_as_its_source_wrote_it(server, source):
    """Numbers are compared as text."""
    server.odd(source, "special")
    server.wait_for(source, "completed")
    assert [strictly(value) for value in server.values(source)] == [strictly(value) for value in SPECIAL]


def test_the_nearest_is_stored_of_what_json_does_not_allow(server, source):
    server.odd(source, "loose")
    server.wait_for(source, "completed")
    assert [json.loads(value) for value in server.values(source)] == [
        {"id": 0, "score": None}, {"id": 1, "title": "cut \ufffd"}, {"id": 2, "name": "Jürgen"}, {"id": 3, "tab": "\t"},
        {"id": 4, "text": "a\nb"}, {"id": 5}, {"id": 6}, {"id": 7}]


@pytest.mark.parametrize("how", LOST)
def test_no_state_is_kept_behind_a_record_that_is_lost(server, source, how):
    server.odd(source, "loose", lost=how)
    document = server.wait_for(source, lambda document: document["last_error"] is not None)
    # Eight records, of which one takes two lines and one as many as it has when it is printed for people.
    line = 9 + 1 + json.dumps(record(7), indent=1).count("\n")
    assert f"Line {line} of" in document["last_error"]["message"], document
    assert "cannot be parsed" in document["last_error"]["message"], document
    assert server.get(f"/v1/connectors/{source}/state").json["checkpoint"] is None


def test_a_line_of_100_megabytes_ends_its_source_and_costs_no_memory(server, source):
    before = server.resident_bytes
    server.odd(source, "long_line", count=100 * MEGABYTES)
    document = server.wait_for(source, lambda document: document["last_error"] is not None)
    assert "line" in document["last_error"]["message"], document
    assert server.ids(source) == [0]
    assert server.resident_bytes < before + 100 * MEGABYTES


def test_half_a_line_at_the_end_is_no_record(server, source):
    server.odd(source, "half_line")
    assert server.wait_for(source, "completed")["bad_lines"] == "1"
    assert server.ids(source) == [0, 1, 2]


def test_a_last_line_needs_no_line_break(server, source):
    server.odd(source, "last_line_unended")
    server.wait_for(source, "completed")
    assert server.ids(source) == [0, 1, 2]


def test_a_source_that_says_nothing_and_ends_well_is_done(server, source):
    server.odd(source, "nothing")
    assert server.wait_for(source, "completed")["records"] == "0"


def test_a_source_that_says_nothing_and_ends_badly_is_started_again(server, source):
    server.odd(source, "nothing", code=3)
    document = server.wait_for(source, lambda document: document["restarts"] >= 2)
    assert document["last_error"]["type"] != "config_error", document
    assert document["last_error"]["message"], document
    assert server.wait_for(source, "backoff")["next_run_at"]


@pytest.mark.long
def test_a_source_that_never_speaks_can_be_paused(server, source):
    server.odd(source, "silence")
    pid = server.wait_program("odd_connector.py")
    until(lambda: ignores_terminate(pid))
    asked = time.monotonic()
    server.act(source, "pause")
    server.wait_for(source, "paused")
    assert poll(lambda: not is_running(pid))
    # It is killed ten seconds after it was asked to end.
    assert time.monotonic() - asked > 9


def test_logs_without_end_cost_no_memory(server, source):
    before = server.resident_bytes
    # Either way more than it may cost.
    much = {"count": 1_000_000} if LONG else {"count": 120_000, "pad": 1000}
    server.odd(source, "chatter", **much)
    server.wait_for(source, "completed", 300)
    assert server.ids(source) == list(range(10))
    assert server.resident_bytes < before + 100 * MEGABYTES
    assert server.log_lines(source)


@pytest.mark.parametrize("code", [0, 1])
def test_without_a_state_the_exit_code_tells_whether_records_count(server, source, code):
    server.odd(source, "stateless", count=100, code=code)
    if code == 0:
        server.wait_for(source, "completed")
        assert server.ids(source) == list(range(100))
    else:
        server.wait_for(source, lambda document: document["restarts"] >= 1)
        assert server.ids(source) == []


def test_a_grandchild_that_holds_the_output_is_ended(server, source):
    server.odd(source, "parent")
    server.wait_for(source, "completed")
    [pid] = server.ids(source)
    assert not is_running(pid)


def test_an_unknown_behaviour_is_a_matter_of_configuration(server):
    answer = server.request("POST", "/v1/connector_types/source-odd:check", {"config": {"behaviour": "saintly"}})
    assert answer.json == {"status": "failed", "message": "no such behaviour"}
    answer = server.request("POST", "/v1/connector_types/source-odd:check", {"config": {"behaviour": "count"}})
    assert answer.json == {"status": "succeeded", "message": None}
