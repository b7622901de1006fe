"""A copy has no stale rows after a change of its key, a reset, a restore or an upgrade, or a problem says so."""

import re
import shutil
import struct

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
    trim,
    update,
    wait_for_no_problems,
    wait_for_problem,
)
from support.data_files import crc32c
from support.polling import until
from support.query_api import append, create, rows, wait_for_records
from support.scripted_source import record


@pytest.fixture
def server(tmp_path):
    kinds = ("source-scripted", "source-postgres", "destination-sqlite", "destination-odd")
    server = ConnectorServer(tmp_path / "server", kinds, ["--connector-key", str(tmp_path / "key")])
    (server.directory / "types/source-postgres.json").rename(server.directory / "types/source-shop.json")
    with server:
        server.create("items", {"shards": 2})
        yield server


@pytest.fixture
def export(server, tmp_path):
    return lambda stream="items", **settings: Copy(
        server, Database.sqlite(tmp_path / "copied.db"), "copied", stream, **settings)


def change(server, *pairs):
    values = [{"id": key, "n": n, "updated_at": n, "_ab_cdc_lsn": n, "_ab_cdc_deleted_at": None} for key, n in pairs]
    append(server, "items", values, key="id")


def difference(server, name="copied"):
    return wait_for_problem(server, name, "copy_differs")


def restore(server, directory, backup):
    server.kill()
    shutil.rmtree(server.directory / "data")
    Cli(directory).run("restore", backup, "--data", server.directory / "data")
    server.start()


def repair(copy, *expected):
    copy.repair("copy_differs")
    copy.expect(*expected)
    wait_for_no_problems(copy.server, copy.name)


@pytest.mark.parametrize("settings", [{}, {"where": "n > 0", "select": "id, n"}])
def test_a_copy_of_a_change_stream_can_have_another_unique_key(server, export, settings):
    change(server, *((key, key) for key in range(1, 6)))
    copy = export(primary_key=[["n"]], **settings)
    copy.expect(*((key, key) for key in range(1, 6)))
    crash(server)
    append(server, "items", [{"id": 4, **DELETED}], key="id")
    copy.expect((1, 1), (2, 2), (3, 3), (5, 5))
    change(server, (1, 2), (2, 1), (3, 0), (5, 9))
    delete(server, 5)
    copy.expect((1, 2), (2, 1), *[(3, 0)] * (not settings))
    assert not problems_of(server, "copied")


def test_a_copy_of_a_mirror_can_have_another_unique_key(server, export):
    lines = [record({"id": 1, "n": 5}), record({"id": 2, "n": 6})]
    server.connect("file", "source-scripted", {"lines": lines}, schedule="once", streams=[MIRRORED])
    copy = export(primary_key=[["n"]])
    copy.expect((1, 5), (2, 6))
    update(server, "file", config={"lines": [record({"id": 1, "n": 7})]})
    copy.expect((1, 7))


@pytest.mark.parametrize("field", ["_ab_cdc_lsn", "updated_at"])
def test_a_history_key_keeps_every_version(server, export, field):
    change(server, (1, 5), (1, 6), (2, 7))
    append(server, "items", [{"id": 1, "_ab_cdc_lsn": 8, **DELETED}], key="id")
    delete(server, 2)
    export(primary_key=[["id"], [field]]).expect((1, 5), (1, 6), (2, 7))
    assert not problems_of(server, "copied")


def test_a_key_that_may_be_a_history_key_keeps_its_versions_and_is_listed(server, export):
    change(server, (1, 5), (1, 6), (2, 7))
    delete(server, 2)
    export(primary_key=[["n"], ["id"]]).expect((1, 5), (1, 6))
    assert "several versions" in difference(server)["message"]


def test_a_scheduled_run_lists_a_key_that_is_not_unique(server, export):
    change(server, (1, 5), (2, 5))
    export(primary_key=[["n"]], schedule="once")
    assert "not unique" in difference(server)["message"]


def test_another_destination_is_listed_if_its_key_differs(server, tmp_path):
    change(server, (1, 5))
    for field in ("id", "n"):
        server.connect(field, "destination-odd", {"behaviour": "prompt", "path": str(tmp_path / field)},
                       stream="items", mode="append_dedup", primary_key=[[field]], schedule="once")
        server.wait_for(field, "completed")
    assert "primary key differs" in difference(server, "n")["message"]
    assert not problems_of(server, "id")


def test_a_plain_stream_keeps_a_row_per_computed_key_and_rejects_a_null(server, export):
    put(server, (1, 1), (1, 2))
    copy = export(select="id * 10 + n AS id, n")
    copy.expect((11, 1), (12, 2))
    delete(server, 1)
    problem = wait_for_problem(server, "copied", "connector_failed")
    assert "record key '1'" in problem["message"] and "export a view" in problem["message"]
    assert problem["action"]["name"] == "skip"


@pytest.mark.parametrize("runs_before_reset", [False, True])
def test_changed_settings_stay_listed_until_the_table_is_replaced(server, export, runs_before_reset):
    put(server, (1, 1))
    copy = export()
    copy.expect((1, 1))
    if runs_before_reset:
        update(server, "copied", select="id + 10 AS id, n")
        difference(server)
    with copy.paused():
        update(server, "copied", select="id + 10 AS id, n")
        server.act("copied", "reset")
        server.act("copied", "reset")
        crash(server)
        if runs_before_reset:
            difference(server)
    copy.expect((1, 1), (11, 1))
    repair(copy, (11, 1))


def test_a_reset_that_cancels_a_replacement_lists_the_same_difference_again(server, export):
    put(server, (1, 1), (2, 2))
    copy = export()
    copy.expect((1, 1), (2, 2))
    update(server, copy.name, where="n > 1")
    problem = difference(server)
    with copy.paused():
        perform_action(server, problem)
        wait_for_no_problems(server, copy.name)
        server.act(copy.name, "reset")
    assert difference(server) == problem
    repair(copy, (2, 2))


def test_a_reset_into_an_empty_table_resolves_changed_settings(server, export):
    put(server, (1, 1))
    copy = export()
    copy.expect((1, 1))
    update(server, "copied", target="moved")
    difference(server)
    server.act("copied", "reset")
    until(lambda: copy.database.rows("moved", ["n"]) == {(1,): 1})
    wait_for_no_problems(server, "copied")


def test_a_reset_does_not_hide_the_trimmed_deletes_of_a_view(server, export):
    put(server, (1, 1), (2, 2))
    create(server, "views", "current", "SELECT * FROM items", tables=["items"])
    copy = export("current")
    copy.expect((1, 1), (2, 2))
    with copy.paused():
        delete(server, 1)
        rows(server, "current")
        trim(server, "current", force=True)
        server.act("copied", "reset")
    copy.repair("records_missed")
    copy.expect((2, 2))


@pytest.mark.parametrize("settings", [{}, {"mode": "append"}])
def test_an_update_by_another_client_is_listed_and_repaired(server, export, settings):
    put(server, (1, 1), (2, 2))
    copy = export(**settings)
    copy.expect((1, 1), (2, 2))
    copy.database.execute("UPDATE copied SET id = 9, _airbyte_raw_id = 'other' WHERE id = 1")
    assert "updated" in difference(server)["message"]
    server.act("copied", "reset?force=true" if settings else "reset")
    copy.expect((1, 1), (2, 2), (9, 1))
    repair(copy, (1, 1), (2, 2))


@pytest.mark.parametrize("has_connector", [False, True])
def test_a_restore_from_before_the_first_checkpoint_is_listed(server, export, tmp_path, has_connector):
    database = Database.sqlite(tmp_path / "later" / "copied.db")
    if has_connector:
        Copy(server, database, "copied", "items")
        server.wait_for("copied", lambda connector: connector["last_error"])
    Cli(tmp_path, server).run("backup", "backup.tar")
    server.request("DELETE", "/v1/connectors/copied")
    (tmp_path / "later").mkdir()
    put(server, (1, 1))
    copy = Copy(server, database, "copied", "items")
    copy.expect((1, 1))
    restore(server, tmp_path, "backup.tar")
    if not has_connector:
        Copy(server, database, "copied", "items")
    assert "restored" in difference(server)["message"]
    repair(copy)


def test_a_dismissed_difference_does_not_hide_a_later_restore(server, export, tmp_path):
    Cli(tmp_path, server).run("backup", "first.tar")
    put(server, (1, 1))
    export().expect((1, 1))
    restore(server, tmp_path, "first.tar")
    # The program saves this difference in the database, and reports it again in every run.
    copy = export()
    assert "the server lost" in difference(server)["message"]
    server.act("copied", "dismiss")
    wait_for_no_problems(server, "copied")
    put(server, (2, 2))
    copy.expect((1, 1), (2, 2))
    Cli(tmp_path, server).run("backup", "second.tar")
    put(server, (3, 3))
    copy.expect((1, 1), (2, 2), (3, 3))
    restore(server, tmp_path, "second.tar")
    put(server, (4, 4))
    copy.expect((1, 1), (2, 2), (3, 3), (4, 4))
    assert "restored or copied" in difference(server)["message"]
    repair(copy, (2, 2), (4, 4))


def test_overwrite_of_a_change_stream_is_listed_until_it_is_dismissed_or_repaired(server, export):
    change(server, (1, 1), (1, 2))
    copy = export(mode="overwrite", schedule="once", primary_key=[["id"]])
    copy.expect((1, 1), (1, 2))
    problem = difference(server)
    assert "every version" in problem["message"]
    server.act("copied", "dismiss")
    change(server, (1, 3))
    server.act("copied", "restart")
    copy.expect((1, 1), (1, 2), (1, 3))
    wait_for_no_problems(server, "copied")
    perform_action(server, problem)
    copy.expect((1, 3))


def test_a_renamed_database_source_offers_a_refresh_and_dates_each_kind_of_gap(server, export, postgres):
    source = Database.create("postgres", postgres)
    source.execute("CREATE TABLE items (id int PRIMARY KEY, n int, note text)", "INSERT INTO items VALUES (1, 1)")
    config = {**source.config, "follow": True, "row_bytes_max": 1024, "on_oversized_row": "skip", "on_gap": "continue",
              "replication": {"method": "cdc", "slot": source.config["database"]}}
    server.connect("shop", "source-shop", config, streams=[{"name": "items", "stream": "items"}])
    copy = export()
    copy.expect((1, 1))
    trim(server, "items")
    copy.database.execute("UPDATE copied SET n = 2")
    reset = {"method": "POST", "path": "/v1/connectors/shop:reset?force=true"}
    assert reset in difference(server)["action"]["requests"]
    source.execute("TRUNCATE items")
    truncated = difference(server, "shop")["message"].removeprefix("The copy differs from its input. ")
    server.act("shop", "dismiss")
    wait_for_no_problems(server, "shop")
    source.execute("INSERT INTO items VALUES (2, 2, repeat('x', 2000))")
    message = difference(server, "shop")["message"]
    assert "skipped" in message and truncated not in message
    source.execute("TRUNCATE items")
    until(lambda: all(text in difference(server, "shop")["message"] for text in (truncated, "skipped")))
    update(server, "shop", config={"on_gap": "fail"})
    assert wait_for_problem(server, "shop", "connector_failed")["action"]["name"] == "reset"


def test_the_text_of_an_error_does_not_select_the_action(server):
    error = {"failure_type": "config_error", "message": "The endpoint /password:reset is forbidden."}
    lines = [{"type": "TRACE", "trace": {"type": "ERROR", "error": error}}]
    server.connect("api", "source-scripted", {"lines": lines, "code": 1}, streams=[{"name": "rows", "stream": "items"}])
    assert wait_for_problem(server, "api", "connector_failed")["action"]["name"] == "restart"


def downgrade_checkpoints(data):
    """Blanks the members that version 0.2.0 did not write. docs/dev/formats.md describes the frames."""
    members = re.compile(rb',"(confirmed_at|removes_unmatched|history|fingerprint)":[^,}]+')
    for path in data.glob("shards/*/*/*.seg"):
        frames, start = bytearray(members.sub(lambda found: b" " * len(found[0]), path.read_bytes())), 0
        while frames.startswith(b"MRF1", start):
            length, extras = struct.unpack_from("<4xI48xH", frames, start)
            payload = start + 72 + extras
            struct.pack_into("<I", frames, start + 12, crc32c(frames[payload:start + length]))
            struct.pack_into("<I", frames, start + 8, crc32c(frames[start + 12:payload]))
            start += length
        path.write_bytes(frames)


def test_a_checkpoint_of_version_0_2_removes_only_unmatched_change_records_until_a_reset(server, export):
    put(server, (1, 1), (2, 2), (3, 3))
    copy = export(where="n > 0")
    copy.expect((1, 1), (2, 2), (3, 3))
    server.stop()
    downgrade_checkpoints(server.directory / "data")
    server.start()
    assert b"removes_unmatched" not in server.get("/v1/connectors/copied/state").body
    put(server, (1, 0))
    change(server, (2, 0))
    delete(server, 3)
    copy.expect((1, 1))
    server.act("copied", "reset")
    copy.expect()


def test_the_command_line_sets_keep_unmatched_and_a_dead_letter_stream(server, export, tmp_path):
    cli, copy = Cli(tmp_path, server), export(where="n > 0")
    server.create("dead")
    with copy.paused():
        cli.run("connectors", "change", "copied", "--keep-unmatched", "--dead-letter", "dead")
        cli.run("connectors", "change", "copied", "--where", "n > 1")
    append(server, "items", [{"id": 1, "n": 2}, {"id": 1, "n": 0}, {"n": 3}], shard=0)
    copy.expect((1, 2))
    assert wait_for_records(server, "dead", 1)[0]["value"] == {"n": 3}
