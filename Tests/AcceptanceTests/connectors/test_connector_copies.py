"""A destination equals its input, or a problem says why not and offers an action."""

import concurrent.futures
import itertools
import json
import os
import random
import shutil
import signal
import threading

import pytest

from support.cli import Cli
from support.connectors import ConnectorServer
from support.copies import (
    DELETED,
    MIRRORED,
    Copy,
    Database,
    crash,
    delete,
    perform_action,
    problems_of,
    put,
    refresh_of,
    trim,
    update,
    wait_for_no_problems,
    wait_for_problem,
)
from support.polling import until
from support.query_api import append, create, rows, wait_for_records
from support.server import PATIENCE, drawn_seed
from support.tokens import bearer


@pytest.fixture
def server(tmp_path):
    kinds = ("source-scripted", "destination-sqlite", "destination-odd")
    with ConnectorServer(tmp_path / "server", kinds, ["--connector-key", str(tmp_path / "key")]) as running:
        running.create("items", {"shards": 2})
        yield running


@pytest.fixture
def export(server, tmp_path):
    def start(stream="items", name="copied", **settings):
        return Copy(server, Database.sqlite(tmp_path / f"{name}.db"), name, stream, **settings)

    return start


def deleted_keys(server):
    return sorted(one["key"] for one in server.read_all("items") if one["value"] is None)


@pytest.mark.parametrize("keep_unmatched", [False, True])
def test_deletes_pass_through_a_filter_and_unmatched_rows_leave_unless_kept(server, export, keep_unmatched):
    put(server, (1, 1), (2, 2), (3, 3), (4, 4), (5, 0))
    copy = export(where="n > 0", select="id, n * 10 AS n", keep_unmatched=keep_unmatched)
    copy.expect((1, 10), (2, 20), (3, 30), (4, 40))
    delete(server, 1)
    append(server, "items", [{"id": 2, **DELETED}], key="id")
    put(server, (3, 0), (5, 5))
    copy.expect((4, 40), (5, 50), *[(3, 30)] * keep_unmatched)
    assert not problems_of(server, "copied")


def test_deletes_find_a_key_that_select_renames(server, export):
    append(server, "items", [{"sku": sku, "n": 1} for sku in "abcd"], key="sku")
    copy = export(where="n > 0", select="sku AS id, n")
    copy.expect(*((sku, 1) for sku in "abcd"))
    delete(server, "a")
    append(server, "items", [{"sku": "b", **DELETED}, {"sku": "c", "n": 0}], key="sku")
    copy.expect(("d", 1))


def test_another_destination_gets_no_synthetic_deletes_and_is_listed(server, tmp_path):
    file = tmp_path / "lines"
    put(server, (1, 1))
    server.connect("other", "destination-odd", {"behaviour": "prompt", "path": str(file)}, stream="items",
                   mode="append_dedup", primary_key=[["id"]], where="n > 0")
    server.wait_for("other", lambda connector: connector["lag"] == "0")
    put(server, (1, 0))
    delete(server, 1)
    assert wait_for_problem(server, "other", "copy_differs")["action"]
    for row in map(json.loads, file.read_text().splitlines()):
        assert row.pop("_millrace_cursor") and row == {"id": 1, "n": 1}


def test_a_destination_of_a_view_starts_with_its_rows(server, export):
    create(server, "views", "positive", "SELECT id, sum(n) AS n FROM items WHERE n > 0 GROUP BY id", tables=["items"])
    for pairs in ([(1, 1), (2, 2), (3, 3)], [(1, 5), (3, 0)]):
        put(server, *pairs)
        rows(server, "positive")
    export("positive", "overwritten", mode="overwrite", schedule="once").expect((1, 5), (2, 2))
    trim(server, "positive")
    export("positive", "appended", mode="append", schedule="once").expect((1, 5), (2, 2))
    copy = export("positive")
    copy.expect((1, 5), (2, 2))
    put(server, (2, 0), (4, 4))
    copy.expect((1, 5), (4, 4))
    assert not problems_of(server, "copied", "appended", "overwritten")


def test_an_overwrite_ends_although_its_view_changes_meanwhile(server, export):
    # The sink and the view's stream then share an event loop, on which callbacks run inline.
    server.stop()
    server.arguments += ["--loops", "1"]
    server.start()
    create(server, "views", "latest", "SELECT id, max(n) AS n FROM items GROUP BY id", tables=["items"])
    put(server, *((key, 0) for key in range(200)))
    rows(server, "latest")
    versions = itertools.count(1)

    def change_until(is_done):
        while not is_done.is_set():
            put(server, (0, next(versions)))

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        writer = pool.submit(change_until, is_done := threading.Event())
        try:
            copy = export("latest", mode="overwrite", schedule="once", where="id > 0")
            copy.expect(*((key, 0) for key in range(1, 200)))
        finally:
            is_done.set()
        writer.result()


def test_overwrite_replaces_the_table_after_a_reset_a_new_filter_and_without_records(server, export):
    put(server, (1, 1))
    copy = export(mode="overwrite", schedule="once")
    copy.expect((1, 1))
    trim(server, "items")
    put(server, (2, 2), (3, 3))
    server.act("copied", "reset")
    copy.expect((2, 2), (3, 3))
    update(server, "copied", where="n > 2")
    server.act("copied", "restart")
    copy.expect((3, 3))
    trim(server, "items")
    server.act("copied", "restart")
    copy.expect()


@pytest.mark.parametrize("settings", [{}, pytest.param({"mode": "append"}, marks=pytest.mark.long)])
def test_only_a_replacing_reset_removes_rows_that_the_input_lacks(server, export, tmp_path, settings):
    put(server, (1, 1))
    copy = export(**settings)
    copy.expect((1, 1))
    trim(server, "items")
    server.act("copied", "reset?force=true" if settings else "reset")
    put(server, (2, 2))
    copy.expect((1, 1), (2, 2))
    cli = Cli(tmp_path, server)
    assert "would lose their rows" in cli.run("connectors", "reset", "copied", "--replace", code=1).error
    cli.run("connectors", "reset", "copied", "--replace", "--force")
    crash(server)
    copy.expect((2, 2))
    # Later runs must not replace the table again.
    trim(server, "items")
    crash(server)
    put(server, (3, 3))
    copy.expect((2, 2), (3, 3))


@pytest.mark.parametrize("damage", [
    "DELETE FROM copied", pytest.param("DROP TABLE copied", marks=pytest.mark.long),
    pytest.param("ALTER TABLE copied DROP COLUMN n", marks=pytest.mark.long)])
def test_a_damaged_table_is_listed_keeps_receiving_records_and_is_repaired(server, export, damage):
    put(server, (1, 1))
    copy = export()
    copy.expect((1, 1))
    copy.database.execute(damage)
    put(server, (2, 2))
    wait_for_problem(server, "copied", "copy_differs")
    until(lambda: (2, 2) in (copy.rows() or ()))
    copy.repair("copy_differs")
    copy.expect((1, 1), (2, 2))
    wait_for_no_problems(server, "copied")


@pytest.mark.long
def test_a_changed_filter_key_or_target_is_listed_and_repaired(server, export):
    put(server, (1, 1), (2, 2), (2, 3))
    copy = export()
    copy.expect((1, 1), (2, 3))
    for change, expected in (({"where": "n > 1"}, [(2, 3)]), ({"primary_key": [["n"]]}, [(2, 2), (2, 3)])):
        update(server, "copied", **change)
        copy.repair("copy_differs")
        copy.expect(*expected)
        wait_for_no_problems(server, "copied")
    update(server, "copied", target="moved")
    copy.repair("copy_differs")
    until(lambda: copy.database.rows("moved", ["n"]) == {(2,): 1, (3,): 1})


def test_rows_that_a_restored_server_has_lost_are_listed_and_removed(server, export, tmp_path):
    put(server, (1, 1))
    copy = export()
    copy.expect((1, 1))
    Cli(tmp_path, server).run("backup", "backup.tar")
    put(server, (1, 5), (2, 2))
    copy.expect((1, 5), (2, 2))
    server.kill()
    shutil.rmtree(server.directory / "data")
    Cli(tmp_path).run("restore", "backup.tar", "--data", server.directory / "data")
    server.start()
    copy.repair("copy_differs")
    copy.expect((1, 1))
    wait_for_no_problems(server, "copied")


def test_missed_records_stay_listed_until_they_are_dismissed(server, export, tmp_path):
    def miss(key):
        with copy.paused():
            put(server, (key, 0))
            trim(server, "items", force=True)
            put(server, (1, key))
        copy.expect((1, key))

    put(server, (1, 1))
    copy = export()
    copy.expect((1, 1))
    miss(2)
    wait_for_problem(server, "copied", "records_missed")
    crash(server)
    problem = wait_for_problem(server, "copied", "records_missed")
    assert problem["action"]["requests"] == [{"method": "POST", "path": "/v1/connectors/copied:dismiss"}]
    Cli(tmp_path, server).run("connectors", "dismiss", "copied")
    crash(server)
    copy.expect((1, 2))
    wait_for_no_problems(server, "copied")
    miss(3)
    wait_for_problem(server, "copied", "records_missed")


def test_filter_errors_and_rejected_records_are_dead_lettered_unchanged(server, export):
    server.create("dead")
    values = [{"id": 1, "n": 1, "text": "1"}, {"id": 2, "n": 2, "text": "{"}, {"n": 3, "text": "1"}]
    append(server, "items", values, shard=1)
    copy = export(where="json(text) IS NOT NULL", dead_letter={"stream": "dead"})
    copy.expect((1, 1))
    letters = wait_for_records(server, "dead", 2)
    assert {one["headers"]["millrace-offset"]: one["value"] for one in letters} == {"1": values[1], "2": values[2]}
    origin = {"millrace-connector": "copied", "millrace-stream": "items", "millrace-shard": "1"}
    assert all(one["headers"].items() >= origin.items() and one["headers"]["millrace-reason"] for one in letters)
    assert wait_for_problem(server, "copied", "records_dropped")["action"]
    assert server.request("DELETE", "/v1/streams/dead").json["code"] == "stream_in_use"
    assert not update(server, "copied", dead_letter=None).get("dead_letter")
    assert server.request("DELETE", "/v1/streams/dead").status == 204


def test_a_dead_letter_stream_must_exist_and_requires_append_access(server, tmp_path):
    def send(stream, headers=None):
        body = {"type": "destination-sqlite", "config": {"path": str(tmp_path / "db")}, "stream": "items",
                "dead_letter": {"stream": stream}}
        return server.request("PUT", "/v1/connectors/copied", body, headers).status

    assert (send("dead"), send("items")) == (404, 400)
    server.create("dead")
    server.create("private")
    root = bearer(server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"])
    scopes = ["connectors:admin", "streams:read:*", "streams:append:dead"]
    loader = bearer(server.request("PUT", "/v1/tokens/loader", {"scopes": scopes}, root).json["secret"])
    assert (send("private", loader), send("dead", loader)) == (403, 201)
    change = {"dead_letter": {"stream": "private"}}
    assert server.request("PATCH", "/v1/connectors/copied", change, loader).status == 403


def test_a_mirror_deletes_vanished_rows_only_after_a_complete_refresh(server, export):
    source = server.connect("file", "source-scripted", refresh_of(1, 2, 3), schedule="once", streams=[MIRRORED])
    assert source["streams"][0]["mirror"] is True
    create(server, "views", "total", "SELECT count(*) AS n FROM items", tables=["items"])
    copy = export()
    copy.expect((1, 1), (2, 1), (3, 1))
    update(server, "file", config=refresh_of(1, code=1))
    server.wait_for("file", lambda connector: connector["last_error"])
    assert deleted_keys(server) == []
    update(server, "file", config=refresh_of(2.0, 4))
    copy.expect((2, 1), (4, 1))
    assert list(rows(server, "total").values()) == [{"n": 2}]
    crash(server)
    update(server, "file", config=refresh_of())
    copy.expect()
    assert deleted_keys(server) == ["1", "2", "3", "4"]
    assert "mirror" not in update(server, "file", streams=[{**MIRRORED, "mirror": False}])["streams"][0]


def test_a_mirror_whose_previous_refresh_was_trimmed_is_listed(server):
    server.connect("file", "source-scripted", refresh_of(1, 2), schedule="once", streams=[MIRRORED])
    server.wait_for("file", "completed")
    trim(server, "items")
    update(server, "file", config=refresh_of(1))
    perform_action(server, wait_for_problem(server, "file", "copy_differs"))
    wait_for_no_problems(server, "file")


def test_a_reset_that_would_duplicate_records_needs_force(server, export):
    server.connect("file", "source-scripted", refresh_of(1), schedule="once", streams=[{**MIRRORED, "mirror": False}])
    server.wait_for("file", "completed")
    copy = export(mode="append")
    copy.expect((1, 1))
    for name in ("file", "copied"):
        refusal = server.request("POST", f"/v1/connectors/{name}:reset")
        assert refusal.json["code"] == "force_required" and "a second time" in refusal.json["detail"], refusal
    assert server.ids("items") == [1]
    server.act("copied", "reset?replace=true")
    server.act("file", "reset?force=true")
    copy.expect((1, 1), (1, 1))


def test_a_mirror_requires_a_key_and_a_stream_of_its_own(server):
    server.connect("file", "source-scripted", refresh_of(1), streams=[{**MIRRORED, "primary_key": None}])
    error = server.wait_for("file", "failed")["last_error"]
    assert "key" in error["message"]
    assert server.request("POST", "/v1/connectors/file:reset?replace=true").status == 400
    server.connect("second", "source-scripted", refresh_of(2), schedule="once", streams=[{**MIRRORED, "mirror": False}])
    server.wait_for("second", "completed")
    update(server, "file", streams=[MIRRORED])
    server.wait_for("file", lambda connector: connector["state"] == "failed" and connector["last_error"] != error)
    assert deleted_keys(server) == []


@pytest.mark.long
def test_a_destination_that_confirms_nothing_for_a_minute_is_listed(server, export, tmp_path):
    put(server, (1, 1))
    export().expect((1, 1))
    server.connect("stuck", "destination-odd", {"behaviour": "prompt", "path": str(tmp_path / "lines")}, stream="items")
    server.wait_for("stuck", lambda connector: connector["lag"] == "0")
    pid = server.wait_program("odd_connector")
    os.kill(pid, signal.SIGSTOP)
    try:
        put(server, (2, 2))
        wait_for_problem(server, "stuck", "connector_lagging", 60 + PATIENCE)
        assert not problems_of(server, "copied")
    finally:
        os.kill(pid, signal.SIGCONT)
    wait_for_no_problems(server, "stuck")


def test_a_copy_of_a_join_can_have_any_unique_key(server, export):
    rng = random.Random(drawn_seed())
    create(server, "views", "joined", "SELECT a.id * 10 + a.n % 2 AS id, coalesce(b.n, 9) AS n FROM items a "
           "LEFT JOIN items b ON b.id = a.n", tables=["items"])
    put(server, (7, 8))
    copy = export("joined", where="n <> 3")
    for round_number in range(4):
        for key in rng.choices(range(6), k=12):
            put(server, (key, rng.randrange(6))) if rng.random() < 0.7 else delete(server, key)
        if round_number == 2:
            crash(server)
        copy.expect(*((row["id"], row["n"]) for row in rows(server, "joined").values() if row["n"] != 3))


def test_a_key_that_is_not_unique_in_a_view_and_a_misspelled_filter_are_listed(server, export):
    put(server, (1, 1), (1, 2))
    create(server, "views", "pairs", "SELECT id, n FROM items GROUP BY id, n")
    export("pairs")
    export(name="misspelled", where="nn > 0")
    assert "nn" in wait_for_problem(server, "misspelled", "filter_matches_nothing")["message"]
    assert "not unique" in wait_for_problem(server, "copied", "copy_differs")["message"]


def test_a_recreated_destination_of_a_view_reports_the_rows_that_it_found(server, export):
    put(server, (1, 1), (2, 2))
    create(server, "views", "current", "SELECT * FROM items", tables=["items"])
    export("current").expect((1, 1), (2, 2))
    assert server.request("DELETE", "/v1/connectors/copied").status == 204
    delete(server, 1)
    rows(server, "current")
    copy = export("current")
    copy.repair("copy_differs")
    copy.expect((2, 2))


def test_a_rejected_record_can_be_set_aside_and_a_retyped_key_replaces_its_row(server, export):
    append(server, "items", [{"id": key, "n": n, "_ab_cdc_deleted_at": None} for key, n in ((1, 1), ("1", 2))],
           key="id")
    append(server, "items", [{"n": 3}])
    copy = export()
    copy.repair("connector_failed")
    copy.expect(("1", 2))
    assert wait_for_records(server, "copied.dead", 1)[0]["value"] == {"n": 3}


def test_a_connector_whose_rows_another_one_replaced_loads_them_again(server, export):
    put(server, (1, 1))
    server.create("others")
    append(server, "others", [{"id": 2, "n": 2}])
    copy = export()
    copy.expect((1, 1))
    server.connect("second", "destination-sqlite", copy.database.config, stream="others", target="copied",
                   mode="append_dedup", primary_key=[["id"]])
    copy.expect((1, 1), (2, 2))
    assert server.request("POST", "/v1/connectors/second:reset?replace=true").status == 200
    copy.repair("copy_differs")
    copy.expect((1, 1), (2, 2))
