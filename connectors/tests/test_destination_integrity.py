"""A destination's table equals its input, or the run reports why not and names a repair that works."""
import hashlib
import sqlite3

import pytest
from destination_rows import DELETED, ROWS, numbered, only_sqlite
from millrace_connectors import destination_sqlite, destination_store, protocol
from millrace_connectors.destination import Stream

import destinations
from destinations import complete, confirm, lines, record, stream

DEDUP = [stream("append_dedup")]


@pytest.fixture(params=destinations.KINDS)
def target(request):
    return destinations.open_target(request.param, request)


def null_record(key):
    return record({"key": key, "value": None}, key=key)


def test_concurrent_servers_with_equal_ids_and_timestamps_keep_all_rows(target):
    with target.start([stream(origin="north")]) as north:
        for n in (1, 2):
            confirm(north, *numbered(1, n))
            target.write(*numbered(1, n), streams=[stream(origin="south")])
    assert north.returncode == 0
    assert target.rows(ROWS) == [(1, 1), (1, 1), (2, 2), (2, 2)]


def create_earlier_table(target, key, *rows):
    """Creates the table without a companion table, and with a column that the user added."""
    is_sqlite = target.connector == "destination-sqlite"
    name, time, number = (("orders",), "text", "") if is_sqlite else (("public", "orders"), "timestamptz", "numeric")
    target.connection.execute(
        f"CREATE TABLE orders (_airbyte_raw_id text, _airbyte_extracted_at {time}, _airbyte_meta jsonb,"
        f" _airbyte_generation_id bigint, id {number}, n {number}, review text DEFAULT 'pending')")
    suffix = hashlib.sha256(f'{name} "{key}"'.encode()).hexdigest()[:16]
    target.connection.execute(f"CREATE UNIQUE INDEX _airbyte_key_{suffix} ON orders ({key})")
    for id, n in rows:
        target.connection.execute(
            f"INSERT INTO orders VALUES ('1-{n}', '1970-01-01 00:00:0{n}.000+00:00', NULL, 1, {id}, {n}, 'approved')")


@pytest.mark.parametrize("target", ["postgres", "sqlite"], indirect=True)
def test_records_that_an_earlier_release_stored_are_deduplicated(target):
    create_earlier_table(target, "_airbyte_raw_id", (1, 1), (2, 2))
    target.write(*numbered(1, 3), streams=[stream(origin="north", confirmed_at=1000)])
    target.write(*numbered(2, 4), streams=[stream(origin="south")])
    assert target.rows("SELECT id, review FROM orders ORDER BY id") == [
        (1, "approved"), (2, "approved"), (3, "pending"), (4, "pending")]


@only_sqlite
def test_an_update_merges_the_duplicates_that_an_earlier_release_stored_for_a_null_key(target):
    create_earlier_table(target, "id", ("NULL", 1), ("NULL", 2))
    target.write(record({"id": None}), streams=DEDUP)
    assert target.rows("SELECT id, n, review FROM orders") == [(None, None, "approved")]


def test_a_column_of_the_user_survives_updates_and_a_refresh(target):
    query = "SELECT id, n, review FROM orders ORDER BY id"
    target.write(*numbered(1), streams=DEDUP)
    target.connection.execute("ALTER TABLE orders ADD review varchar(20) NOT NULL DEFAULT 'pending'")
    target.connection.execute("UPDATE orders SET review = 'approved'")
    target.write(record({"id": 1}), record({"id": 2}), streams=DEDUP)
    assert target.rows(query) == [(1, None, "approved"), (2, None, "pending")]
    target.write(*numbered(1, 3), complete(), streams=[stream("append_dedup", generation=2, generation_min=2)])
    assert target.rows(query) == [(1, 1, "approved"), (3, 3, "pending")]


def test_a_mistyped_key_fails_and_leaves_no_column_behind(target):
    for key in (["ID"], ["id", "N"]):
        assert f"'{key[-1]}'" in target.config_error(*numbered(1, 2), streams=[stream("append_dedup", key=key)])
    target.write(*numbered(1, 2), streams=DEDUP)
    renamed = [stream("append_dedup", key=["code"])]
    assert "lack a field" in target.config_error(record({"code": 1}), streams=renamed)
    assert target.rows(ROWS) == [(1, 1), (2, 2)]


def test_timestamps_order_versions_between_shards_but_not_within_one(target):
    target.write(*numbered(5, 6, 7), record({"id": 8, **DELETED}, id="1-8", emitted_at=8000), streams=DEDUP)
    late = [("2-0", {"id": 5, "n": 0}), ("2-1", {"id": 6, **DELETED}), ("2-2", {"id": 8}), ("1-9", {"id": 7, "n": 9})]
    target.write(*[record(data, id=id, emitted_at=1000) for id, data in late], streams=DEDUP)
    assert target.rows(ROWS) == [(5, 5), (6, 6), (7, 9)]


def test_a_delete_does_not_change_the_type_of_a_column(target):
    target.write(*numbered(1, 2), record({"id": "x", **DELETED}), record({"id": 2.0, "n": "", **DELETED}),
                 streams=DEDUP)
    assert target.rows("SELECT id, n FROM orders WHERE id = 1 OR n = 2") == [(1, 1)]


@only_sqlite
@pytest.mark.parametrize("rows, deleted, left", [
    ({"5": 5, '"5"': "5"}, "5", "5"), ({"5": 5, '"5"': "5"}, '"5"', 5), ({"5": "5", "a": "a"}, "5", "a"),
    ({"5": "5", "6": 6}, "6", "5"), ({"null": None, "a": "a"}, "null", "a")])
def test_a_null_record_deletes_the_row_of_its_record_key(target, rows, deleted, left):
    target.write(*[record({"id": id}, key=key) for key, id in rows.items()], streams=DEDUP)
    target.write(null_record(deleted), streams=DEDUP)
    assert target.rows("SELECT id FROM orders") == [(left,)]


@only_sqlite
def test_a_null_record_fails_if_record_keys_are_not_the_primary_key(target):
    target.write(record({"id": 1, "n": 1}, key="2"), record({"id": 2, "n": 2}, key="1"), streams=DEDUP)
    assert "record key '1'" in target.config_error(null_record("1"), streams=DEDUP)
    assert target.rows(ROWS) == [(1, 1), (2, 2)]


def test_overwrite_replaces_the_table_after_a_reset_but_not_after_a_lost_checkpoint(target):
    for numbers, confirmed_at in (([1, 2], None), ([2, 3], None), ([3], 2000)):
        target.write(*numbered(*numbers), complete(),
                     streams=[stream("overwrite", generation_min=1, confirmed_at=confirmed_at)])
    assert target.rows(ROWS) == [(2, 2), (3, 3)]


def test_a_changed_table_is_written_and_reported_until_the_connector_is_reset(target):
    target.write(*numbered(1, 2))
    for change, finding in (("DELETE FROM orders WHERE id = 1", "1 rows instead of 2"),
                            ("ALTER TABLE orders DROP n", "lost the column"), ("DROP TABLE orders", "dropped"),
                            ("ALTER TABLE orders RENAME TO away", "renamed")):
        target.connection.execute(change)
        [gap] = target.write(*numbered(3), streams=[stream(confirmed_at=2000)]).gaps
        assert finding in gap["message"] and (3, 3) in target.rows(ROWS)
        assert target.write(streams=[stream(confirmed_at=3000)]).gaps == [gap]
        assert not target.write(*numbered(1, 2, 3), streams=[stream(confirmed_at=None)]).gaps
        assert target.rows(ROWS) == [(1, 1), (2, 2), (3, 3)]
    [gap] = target.write(streams=[stream(confirmed_at=4000)]).gaps
    assert "restored from a backup" in gap["message"]
    assert target.write(streams=[stream(confirmed_at=4000)]).gaps == [gap]
    other_host = target.write()
    assert not other_host.gaps and gap["message"] in other_host.all("LOG")[0]["message"]


def test_a_replacement_can_change_the_mode_and_key_or_be_empty(target):
    target.write(*numbered(7), record({"id": 7}))
    runs = [("append_dedup", "id", [1, 2]), ("append_dedup", "n", []), ("append", "id", [3]), ("append", "id", [])]
    for generation, (mode, key, numbers) in enumerate(runs, 2 ** 62 - len(runs)):
        settings = {"mode": mode, "key": [key], "generation": generation}
        target.write(*numbered(*numbers), complete(),
                     streams=[stream(**settings, generation_min=generation, confirmed_at=None)])
        assert not target.write(*numbered(4), streams=[stream(**settings, confirmed_at=1000)]).gaps
        assert target.rows(ROWS) == [(n, n) for n in [*numbers, 4]]


def test_a_replacement_survives_a_dropped_table_and_is_reported_if_abandoned(target):
    target.write(*numbered(1))
    target.write(*numbered(2), streams=[stream(generation=2, generation_min=2, confirmed_at=None)])
    target.connection.execute("DROP TABLE orders")
    target.write(*numbered(3), complete(), streams=[stream(generation=2, generation_min=2, confirmed_at=2000)])
    assert target.rows(ROWS) == [(2, 2), (3, 3)]
    target.write(*numbered(4), streams=[stream(generation=3, generation_min=3, confirmed_at=None)])
    assert "not completed" in target.write(streams=[stream(generation=3, confirmed_at=4000)]).gaps[0]["message"]


def test_deletes_before_the_first_row_create_no_columns(target):
    target.write(*[record({"id": id, **DELETED}, id="2-0", emitted_at=5000) for id in ("x", None, 1)], streams=DEDUP)
    columns = target.connection.execute("SELECT * FROM orders").description
    assert all(column[0].startswith("_airbyte_") for column in columns)
    assert not target.write(*numbered(1, 2), streams=[stream("append_dedup", confirmed_at=5000)]).gaps
    assert target.rows(ROWS) == [(2, 2)]


@pytest.mark.parametrize("target", ["postgres"], indirect=True)
def test_a_delete_whose_key_does_not_fit_the_users_type_is_skipped(target):
    target.write(*numbered(1, 2), streams=DEDUP)
    target.connection.execute("ALTER TABLE orders ALTER id TYPE integer")
    target.write(record({"id": "x", **DELETED}), record({"id": 1, **DELETED}), streams=DEDUP)
    assert target.rows(ROWS) == [(2, 2)]


def test_changes_of_a_view_replace_initial_rows_that_have_a_later_timestamp(target):
    initial = [record({"id": n, "n": 0}, id=f"1-r{n}f", key=str(n), emitted_at=9000) for n in (1, 2)]
    target.write(*initial, streams=[stream("append_dedup", shards=1, confirmed_at=None)])
    delete = record({"key": "2", "value": None}, id="1-2", key="2", emitted_at=2000)
    assert not target.write(*numbered(1), delete, streams=[stream("append_dedup", shards=1, confirmed_at=9000)]).gaps
    assert target.rows(ROWS) == [(1, 1)]


@only_sqlite
def test_a_run_without_verification_accepts_deleted_rows(target):
    target.write(*numbered(1, 2))
    target.connection.execute("DELETE FROM orders WHERE id = 1")
    for verifies in (False, True):
        target.config["verify_table"] = verifies
        assert not target.write(*numbered(3)).all("LOG")
    assert target.rows(ROWS) == [(2, 2), (3, 3)]


@only_sqlite
def test_an_idle_run_detects_an_emptied_table(target):
    with target.start() as process:
        confirm(process, *numbered(1))
        target.connection.execute("DELETE FROM orders")
        assert b"has 0 rows instead of 1" in process.stdout.readline()
        confirm(process, *numbered(2))
    assert target.rows(ROWS) == [(2, 2)]


@only_sqlite
def test_a_database_file_that_is_deleted_during_a_run_is_detected(target, tmp_path):
    with target.start() as process:
        confirm(process, *numbered(1))
        (tmp_path / "test.db").unlink()
        assert b"already confirmed" in process.communicate(lines(numbered(2)), timeout=300)[0]


def test_a_database_that_stays_unavailable_fails_the_batch(tmp_path, monkeypatch):
    for module in (destination_store, destination_sqlite):
        monkeypatch.setattr(module, "WAIT_SECONDS_MAX", 0)
    orders, path = Stream.of(stream()), str(tmp_path / "test.db")
    store = destination_sqlite.SQLiteStore({"path": path, "verify_table": True}, [orders], None)
    other = sqlite3.connect(path)
    other.execute("BEGIN IMMEDIATE")
    with pytest.raises(protocol.TransientError, match="locked"):
        store.save({}, [orders])
    other.close()


def test_a_record_that_cannot_be_stored_is_named_or_dead_lettered(target):
    target.write(*numbered(1), streams=DEDUP)
    target.connection.execute("CREATE UNIQUE INDEX distinct_n ON orders (n)")
    conflict = record({"id": 9, "n": 1}, id="1-9", emitted_at=9000)
    assert 'Record 1-9 with the key {"id":9}' in target.config_error(*numbered(2), conflict, streams=DEDUP)
    result = target.write(*numbered(2), record({"n": 3}, id="1-3", emitted_at=3000), *numbered(4), conflict,
                          streams=[stream("append_dedup", rejects=True)])
    assert [(trace["rejected"]["id"], trace["rejected"]["data"]) for trace in result.all("TRACE")] == [
        ("1-3", {"n": 3}), ("1-9", {"id": 9, "n": 1})]
    target.write(streams=[stream("append_dedup", confirmed_at=9000)])
    assert target.rows(ROWS) == [(1, 1), (2, 2), (4, 4)]
