"""Third-party connectors get what Airbyte's platform gives them: ordered versions, current catalogs and retries.

SEED repeats the versions and faults of the model tests.
"""

import json
import os
import pathlib
import random
import re
import sys

import pytest

from support import directed_connector
from support.cli import Cli
from support.connectors import ConnectorServer
from support.polling import until
from support.scripted_source import record, state

SEED = int(os.environ.get("SEED", "1"))
TYPES = {
    "source-api": {}, "source-slot": {"releases": True, "reads_confirmations": True},
    "destination-warehouse": {"supported_destination_sync_modes": ["append", "append_dedup"]}}
ROWS = {"name": "rows", "supported_sync_modes": ["incremental"], "source_defined_cursor": True,
        "default_cursor_field": ["updated"], "source_defined_primary_key": [["id"]], "json_schema": {}}
FORBIDDEN = {"type": "TRACE", "trace": {"type": "ERROR", "error": {"message": "403", "failure_type": "config_error"}}}
CURSORS = {
    "number": lambda tick: tick * 7,
    "digits": lambda tick: str(tick * 7),
    "microseconds": lambda tick: f"2026-01-05 09:00:00.{tick:06}",
    "zones": lambda tick: f"2026-01-05T{10 - tick % 3:02}:{tick // 60:02}:{tick % 60:02}-0{tick % 3}00"}


class Program:
    """The plan of one connector, and what its program has received."""

    def __init__(self, server, tmp_path):
        self.server, self.file = server, tmp_path / "plan"
        self.config = {"file": str(self.file)}
        self.plan()

    def plan(self, *lines, **more):
        self.file.with_suffix(".new").write_text(json.dumps({"streams": [ROWS], "lines": lines, **more}))
        self.file.with_suffix(".new").replace(self.file)

    def received(self, suffix):
        path = pathlib.Path(f"{self.file}.{suffix}")
        return [json.loads(line) for line in path.read_text().split("\n")[:-1]] if path.exists() else []

    def calls(self, command):
        return [call for call in self.received("calls") if call["command"] == command]

    def connect(self, kind="source-api", schedule="once", **route):
        self.server.connect("c", kind, self.config, schedule=schedule,
                            streams=[{"name": "rows", "stream": "s", **route}])

    def run(self, *lines, **more):
        """Waits for the end of a run that has started with this plan."""
        self.plan(*lines, **more)
        # One run can have read the previous plan before it noted its call.
        runs = len(self.calls("read")) + 2
        until(lambda: len(self.calls("read")) > runs)


@pytest.fixture
def server(tmp_path):
    with ConnectorServer(tmp_path / "server", kinds=()) as running:
        for kind, specification in TYPES.items():
            command = [sys.executable, "-S", directed_connector.__file__, json.dumps(specification)]
            (running.directory / f"types/{kind}.json").write_text(json.dumps({"command": command}))
        until(lambda: len(running.get("/v1/connector_types").json["items"]) == len(TYPES))
        yield running


@pytest.fixture
def program(server, tmp_path):
    return Program(server, tmp_path)


def values(server):
    return [one["value"] for one in server.read_all("s")]


@pytest.mark.parametrize("cursor", CURSORS)
def test_a_stream_gets_each_version_once_and_in_order(server, program, cursor):
    chance, history = random.Random(f"{SEED}-{cursor}"), []
    server.create("s", {"table": True, "shards": chance.choice([1, 3])})
    program.connect(schedule="every 1s")
    for _ in range(3):
        lookback = max(0, len(history) - chance.randrange(40))
        history += [{"id": chance.randrange(8), "updated": CURSORS[cursor](tick), "tick": tick}
                    for tick in range(len(history), len(history) + 20)]
        window = chance.choice([history[lookback:][::-1], chance.sample(history[lookback:], len(history) - lookback)])
        if chance.random() < 0.5:
            program.plan(*map(record, window), code=1)
            server.act("c", "restart")
            server.wait_for("c", "backoff")
        program.plan(*map(record, window), state(len(history)))
        if chance.random() < 0.5:
            server.kill()
            server.start()
        server.act("c", "restart")
        until(lambda history=history: len(values(server)) >= len(history))
    program.run(*map(record, history), state(0))
    for key in range(8):
        assert [one for one in values(server) if one["id"] == key] == [one for one in history if one["id"] == key]
    latest = {str(one["id"]): one for one in history}
    assert {row["key"]: row["value"] for row in server.get("/v1/views/s/rows").json["items"]} == latest
    assert int(server.connector("c")["filtered_records"]) >= len(history)


def test_only_a_known_order_or_an_equal_record_leaves_a_record_out(server, program):
    first = [{"id": 1, "updated": "Tue"}, {"id": 2, "updated": 5}, {"id": 3, "updated": 5}, {"id": 4}, {"updated": 1}]
    second = [{"id": 1, "updated": "Fri"}, {"id": 2, "updated": 5, "n": 1}, {"id": 4}, {"updated": 1}]
    program.plan(*map(record, first), state(1), *map(record, [*second, {"id": 3, "updated": 4}]), state(2))
    program.connect()
    server.wait_for("c", "completed")
    assert sorted(map(json.dumps, values(server))) == sorted(map(json.dumps, first + second))


def test_versions_with_equal_cursors_are_not_repeated(server, program):
    versions = [{"id": 1, "updated": 5, "n": n} for n in range(2)]
    program.plan(*map(record, versions), state(1), *map(record, versions), state(2))
    program.connect()
    server.wait_for("c", "completed")
    assert values(server) == versions


def test_a_reset_accepts_the_older_and_unchanged_rows_of_a_restored_source(server, program):
    server.create("s", {"table": True})
    program.plan(*(record({"id": key, "updated": 9}) for key in range(3)), state())
    program.connect()
    server.wait_for("c", "completed")
    restored = [{"id": 0, "updated": 1}, {"id": 1, "updated": 9}]
    program.plan(state(2), code=1)
    server.act("c", "reset")
    server.wait_for("c", "backoff")
    program.plan(*map(record, restored), state(3))
    until(lambda: [row["value"] for row in server.get("/v1/views/s/rows").json["items"]] == restored)


def test_the_record_of_a_client_hides_no_version_of_the_source(server, program):
    program.plan(record({"id": 1, "updated": 1}), state())
    program.connect()
    server.wait_for("c", "completed")
    server.append("s", {"id": 1, "updated": 99}, headers={"Record-Key": "1"})
    program.plan(record({"id": 1, "updated": 2}), state(2))
    server.act("c", "restart")
    until(lambda: [one["updated"] for one in values(server)] == [1, 99, 2])


def test_a_new_column_is_discovered(server, program):
    program.connect(schedule="every 1s")
    until(lambda: program.calls("read"))
    program.plan(streams=[{**ROWS, "json_schema": {"properties": {"email": {}}}}])
    until(lambda: program.calls("read")[-1]["catalog"]["streams"][0]["stream"]["json_schema"], seconds=120)


def test_a_stream_that_cannot_be_added_stops_no_other(server, program):
    program.plan(record({"id": 1}), state())
    program.connect()
    server.wait_for("c", "completed")
    program.plan(record({"id": 2}), state(2))
    streams = [{"name": "later", "stream": "t"}, {"name": "rows", "stream": "s"}]
    assert server.request("PATCH", "/v1/connectors/c?create=true", {"streams": streams}).status == 200
    until(lambda: "no stream later" in server.get("/v1/problems").body.decode() and len(values(server)) == 2)
    program.plan(record({"id": 3}, "later"), streams=[ROWS, {**ROWS, "name": "later"}])
    server.act("c", "restart")
    until(lambda: "no stream later" not in server.get("/v1/problems").body.decode() and server.read_all("t"))
    program.plan(streams=[{**ROWS, "name": "later"}])
    server.act("c", "restart")
    assert "no stream rows" in server.wait_for("c", "failed")["last_error"]["message"]


def test_only_a_source_that_has_worked_is_retried_after_a_configuration_error(server, program):
    program.plan(FORBIDDEN, code=1)
    program.connect()
    server.wait_for("c", "failed")
    program.plan(state(), FORBIDDEN, code=1)
    server.act("c", "restart")
    assert server.wait_for("c", "backoff")["last_error"]["type"] == "config_error"
    program.plan(record({"id": 1}), state(2))
    server.wait_for("c", "completed")


def test_a_nulled_field_is_a_problem(server, program):
    changes = [{"field": "notes", "change": "NULLED", "reason": "SOURCE_FIELD_SIZE_LIMITATION"}]
    program.plan(record({"id": 1, "notes": None}, meta={"changes": changes}), record({"id": 2}, meta={"changes": []}))
    program.connect()
    assert server.wait_for("c", "completed")["repaired_records"] == "1"
    [problem] = until(
        lambda: [one for one in server.get("/v1/problems").json["items"] if one["kind"] == "copy_differs"])
    assert "nulled the field notes in records of rows" in problem["message"]


def test_an_export_has_a_cursor_that_always_increases(server, program):
    server.create("s")
    sent = [{"id": 1, "n": 1}, {"id": 1, "n": 2, "_millrace_cursor": 0}, {}]
    server.append("s", None, {"Record-Key": "2"})
    server.append_lines("s", sent)
    settings = {"stream": "s", "mode": "append_dedup", "primary_key": [["id"]]}

    def exported():
        return [line["record"]["data"] for line in program.received("input") if line["type"] == "RECORD"]

    for count in (3, 6):
        server.connect("c", "destination-warehouse", program.config, **settings)
        until(lambda count=count: len(exported()) >= count)
        server.disconnect("c")
    cursors = [one["_millrace_cursor"] for one in exported()]
    assert cursors == sorted(set(cursors)) and cursors[-1] < 2**53
    assert exported() == [{**one, "_millrace_cursor": cursor} for one, cursor in zip(sent * 2, cursors, strict=True)]
    [stream] = program.calls("write")[0]["catalog"]["streams"]
    assert stream["cursor_field"] == ["_millrace_cursor"]
    assert {"id", "n", "_millrace_cursor"} == set(stream["stream"]["json_schema"]["properties"])


def test_an_unsupported_mode_is_rejected(server, program):
    server.create("s")
    settings = {"type": "destination-warehouse", "config": program.config, "stream": "s", "mode": "overwrite"}
    refused = server.request("PUT", "/v1/connectors/c", settings)
    assert refused.status == 400 and "Use append or append_dedup" in refused.json["detail"]
    server.connect("c", "destination-warehouse", program.config, stream="s")
    assert server.request("PATCH", "/v1/connectors/c", {"mode": "overwrite"}).status == 400
    assert server.request("PATCH", "/v1/connectors/c", {"mode": "append_dedup", "primary_key": [["id"]]}).status == 200
    assert "cannot overwrite" in server.request("POST", "/v1/connectors/c:reset?replace=true").json["detail"]


def test_a_source_creates_its_streams_and_tables_on_request(server, program, tmp_path):
    program.plan(record({"id": 1, "updated": 1}), state())
    cli = Cli(tmp_path, server)
    create = ("connectors", "create", "c", "--type", "source-api", "--config", json.dumps(program.config))
    assert "Add --create" in cli.run(*create, "--read", "rows=s", code=3).error
    settings = {"type": "source-missing", "streams": [{"name": "rows", "stream": "s"}]}
    assert server.request("PUT", "/v1/connectors/c?create=true", settings).status == 404
    assert server.get("/v1/streams/s").status == 404
    cli.run(*create, "--read", "rows=s", "--table")
    until(lambda: server.get("/v1/views/s/rows").json["items"])
    cli.run("connectors", "change", "c", "--read", "rows=plain", "--create")
    assert "table" not in server.get("/v1/streams/plain").json
    refused = server.request("PATCH", "/v1/connectors/c?table=true", {"streams": [{"name": "rows", "stream": "plain"}]})
    assert refused.status == 400 and "is not a table" in refused.json["detail"]


def test_a_source_learns_of_durable_states_and_is_released_before_its_deletion(server, program):
    lines = record({"id": 1}), state(1), state(2)
    program.plan(*lines, listens=True, release={"status": "FAILED", "message": "Drop the slot by hand"})
    program.connect("source-slot")
    until(lambda: program.received("input")[-1:] == [{"type": "CONFIRMED", "states": 2}])
    refused = server.request("DELETE", "/v1/connectors/c")
    assert (refused.status, refused.json["code"]) == (409, "force_required") and "by hand" in refused.json["detail"]
    assert program.calls("release")[0]["state"] == [state(2)["state"]]
    until(lambda: len(program.calls("read")) == 2)
    assert server.request("DELETE", "/v1/connectors/c?force=true").status == 204
    assert len(program.calls("release")) == 2


def test_a_rehearsal_releases_nothing(server, program):
    program.plan(state())
    program.connect("source-slot")
    server.wait_for("c", "completed")
    server.stop()
    server.arguments.append("--rehearse")
    server.start()
    server.disconnect("c")
    assert program.calls("release") == []


@pytest.mark.parametrize("shards", [1, 3])
def test_a_large_state_is_stored_as_patches_and_survives_kills(server, program, shards):
    chance, padding = random.Random(SEED + shards), "é" * 20_000
    server.create("s", {"shards": shards})

    def large(count):
        return state([padding, f"count-{count}-", padding])

    program.connect("source-slot")
    server.wait_for("c", "completed")
    for _ in range(2):
        count, more = len(values(server)), chance.randrange(5, 10)
        # A state without records is journaled after five seconds, and becomes the base of the patches.
        commits = [line for step in range(count, count + 2 * more, 2)
                   for line in (record({"id": step}), record({"id": step + 1}), large(step + 2))]
        program.plan(large(count + 1), "await", *commits, listens=True, pause=0.02)
        server.act("c", "restart")
        until(lambda end=count + 2 * more: len(values(server)) == end)
        program.plan()
        runs = len(program.calls("read"))
        server.kill()
        stored = {int(number) for path in server.directory.rglob("*") if path.is_file()
                  for number in re.findall(rb"count-(\d+)-", path.read_bytes())}
        assert count + 1 in stored and len(stored & set(range(count + 2, count + 2 * more))) <= 2
        server.start()
        until(lambda runs=runs: len(program.calls("read")) > runs)
        assert program.calls("read")[-1]["state"] == [large(count + 2 * more)["state"]]
        server.wait_for("c", "completed")
