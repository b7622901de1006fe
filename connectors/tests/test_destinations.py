"""What every destination promises, through its command line and a real database."""
import json
import signal

import destinations
import host
import pytest
from destinations import complete, lines, record, state, stream

COUNT = "SELECT count(*) FROM orders"
IDS = 'SELECT id FROM orders ORDER BY "id"'


@pytest.fixture(params=destinations.KINDS)
def target(request):
    return destinations.open_target(request.param, request)


def test_spec_and_check(target):
    spec = host.run(target.connector, "spec").all("SPEC")[0]
    assert spec["supported_destination_sync_modes"] == ["append", "append_dedup", "overwrite"]
    [status] = host.run(target.connector, "check", config=target.config).all("CONNECTION_STATUS")
    if target.connector == "destination-mysql":  # the test server does not flush its log
        assert "innodb_flush_log_at_trx_commit is 2" in status.pop("message")
    assert status == {"status": "SUCCEEDED"}
    failed = host.run(target.connector, "check", config={})
    assert failed.code == 0 and failed.all("CONNECTION_STATUS")[0]["status"] == "FAILED"


def test_declared_columns_and_null_fields_get_columns(target):
    def streams(**types):
        columns = {name: {"type": ["null", *kinds], "millrace": {"scale": 2}} for name, kinds in types.items()}
        return [stream("append_dedup", columns=columns)]

    target.write(state(1), streams=streams(id=["integer"], price=["number"], tags=["object", "string"]))
    assert target.rows("SELECT id + 1, price + 1, tags FROM orders") == []
    target.write(record({"id": 1, "price": 1.25, "later": None}), state(2), streams=streams(price=["string"]))
    assert target.rows("SELECT id, price * 4 FROM orders WHERE later IS NULL") == [(1, 5)]
    result = target.write(record({"id": 2, "later": 7}), state(3), streams=streams())
    assert target.rows("SELECT later + 1 FROM orders WHERE id = 2") == [(8,)] and not result.gaps


def test_a_record_that_is_sent_again_is_there_once(target):
    target.write(record({"id": 1}, id="a"), record({"id": 2}, id="b"), state(1))
    target.write(record({"id": 2}, id="b"), record({"id": 3}, id="c"), record({"id": 3}, id="c"), state(2))
    target.write(record({"id": 4}, id="d"), state(3))
    assert target.rows("SELECT id, _airbyte_raw_id FROM orders ORDER BY id") == [(1, "a"), (2, "b"), (3, "c"), (4, "d")]


def test_a_record_that_reuses_an_id_does_not_replace_the_earlier_record(target):
    """A log that was cut after damage gives its last offsets, and so the identifiers, to new records."""
    target.write(record({"id": 1}, id="a"), record({"id": 2}, id="b"), state(1))
    target.write(record({"id": 3}, id="b", emitted_at=2000), record({"id": 4}, id="c", emitted_at=2000), state(2))
    assert target.rows("SELECT id, _airbyte_raw_id FROM orders ORDER BY id") == [(1, "a"), (2, "b"), (3, "b"), (4, "c")]


def test_equal_records_without_an_identifier_are_all_kept(target):
    target.write(*[record({"id": 1})] * 3)
    target.write(record({"id": 1}))
    assert target.rows("SELECT count(*), count(DISTINCT _airbyte_raw_id) FROM orders") == [(4, 4)]


def test_states_come_back_byte_for_byte_after_their_records(target):
    odd = b'{ "type":"STATE", "state": {"type":"LEGACY","data":{"n":1.50e3, "u":"\\u00fc"}}, "more": [1] }\n'
    result = target.write(odd, record({"id": 1}), state(1), record({"id": 2}))
    assert result.stdout.splitlines(keepends=True) == [odd, lines([state(1)])]
    assert target.rows(COUNT) == [(2,)]


def test_append_dedup_keeps_the_last_row_of_each_key(target):
    streams = [stream("append_dedup", key=("shop", "id"))]
    target.write(record({"shop": "x", "id": 1, "n": 1, "gone": True}), record({"shop": "x", "id": 1.0, "n": 2}),
                 record({"shop": "y", "id": 1, "n": 3}), streams=streams)
    assert target.rows("SELECT shop, n, gone FROM orders ORDER BY shop") == [("x", 2, None), ("y", 3, None)]
    target.write(record({"shop": "y", "id": 1, "n": 4}), record({"shop": "z", "id": 1, "n": 5}), streams=streams)
    assert target.rows("SELECT shop, n FROM orders ORDER BY shop") == [("x", 2), ("y", 4), ("z", 5)]


def test_append_dedup_deletes_what_was_deleted_at_the_source(target):
    streams = [stream("append_dedup")]
    gone = {"_ab_cdc_deleted_at": "2024-01-01T00:00:00Z"}
    target.write(*[record({"id": id, "_ab_cdc_deleted_at": None}) for id in range(5)], streams=streams)
    target.write(record({"id": 1, **gone}), record({"id": 2, **gone}), record({"id": 2}), record({"id": 9, **gone}),
                 record({"id": 3, "n": 1}), record({"id": 3, **gone}), streams=streams)
    assert target.rows(IDS) == [(0,), (2,), (4,)]


def test_a_key_that_no_schema_describes_has_the_type_of_its_values(target):
    streams = [stream("append_dedup")]
    target.write(record({"id": 7, "n": 1}), record({"id": 8, "n": 1}), streams=streams)
    target.write(record({"id": 7, "n": 2}), streams=streams)
    assert target.rows("SELECT n FROM orders WHERE id = 7") == [(2,)]
    # 7 and "7" are two keys.
    target.write(record({"id": "7", "n": 3}), record({"id": 7, "n": 4}), streams=streams)
    target.write(record({"id": "7", "n": 5}), record({"id": 8.0, "n": 6}), streams=streams)
    decode = json.loads if target.connector == "destination-mysql" else lambda value: value
    assert sorted((n, decode(id)) for n, id in target.rows("SELECT n, id FROM orders")) == [(4, 7), (5, "7"), (6, 8)]


def test_append_dedup_without_a_key_is_a_config_error(target):
    result = target.write(streams=[stream("append_dedup", key=())], code=1)
    assert result.errors[0]["failure_type"] == "config_error"


def test_a_new_generation_replaces_the_old_one_when_it_is_complete(target):
    def overwrite(generation):
        return [stream("overwrite", generation=generation, generation_min=generation)]

    target.write(record({"id": 1}), record({"id": 2}), complete(), streams=overwrite(1))
    target.write(record({"id": 3, "new": "x"}, id="c"), state(1), streams=overwrite(2))
    assert target.rows(IDS) == [(1,), (2,)]
    # The same generation goes on after the interruption, and another one begins afresh.
    target.write(record({"id": 3}, id="c"), record({"id": 4}, id="d"), complete(), streams=overwrite(2))
    assert target.rows("SELECT id, new, _airbyte_generation_id FROM orders ORDER BY id") == [(3, "x", 2), (4, None, 2)]
    target.write(record({"id": 5}), streams=overwrite(3))
    target.write(record({"id": 6}), complete(), record({"id": 7}), streams=overwrite(4))
    assert target.rows(IDS) == [(6,), (7,)]
    target.write(complete(), streams=overwrite(5))
    assert target.rows(IDS) == []
    target.write(record({"id": 8}), complete(), streams=overwrite(6))
    target.write(record({"id": 9}), complete(), streams=overwrite(1))  # by a host that counts afresh
    assert target.rows(IDS) == [(9,)]


def test_overwrite_by_a_host_without_generations_replaces_at_the_end_of_the_input(target):
    streams = [stream("overwrite", generation=None)]
    target.write(record({"id": 1}), streams=streams)
    target.write(record({"id": 2}), streams=streams)
    assert target.rows(IDS) == [(2,)]


def test_a_refresh_of_append_dedup_replaces_all_rows(target):
    target.write(record({"id": 1}), record({"id": 2}), streams=[stream("append_dedup")])
    streams = [stream("append_dedup", generation=2, generation_min=2)]
    target.write(record({"id": 2, "n": 1}), record({"id": 2, "n": 2}), complete(), streams=streams)
    target.write(record({"id": 2, "n": 3}), complete(), streams=streams)
    assert target.rows("SELECT id, n FROM orders") == [(2, 3)]


@pytest.mark.parametrize("target", ["postgres", "sqlite"], indirect=True)
def test_another_mode_or_key_goes_on_with_the_same_table(target):
    target.write(record({"id": 1, "n": 1}), record({"id": 2, "n": 2}))
    target.write(record({"id": 1, "n": 3}), streams=[stream("append_dedup")])
    target.write(record({"id": 3, "n": 3}), streams=[stream("append_dedup", key=("n",))])
    target.write(record({"id": 3, "n": 3}))
    assert target.rows("SELECT id, n FROM orders ORDER BY id, n") == [(2, 2), (3, 3), (3, 3)]
    result = target.write(streams=[stream("append_dedup")], code=1)
    assert result.errors[0]["failure_type"] == "config_error"


def test_columns_are_added_as_they_turn_up(target):
    target.write(streams=[stream(properties={"id": {"type": ["null", "integer"]}, "late": {}})])
    assert target.rows("SELECT id FROM orders") == []
    target.write(record({"id": 1}), state(1), record({"id": 2, "late": "x", "empty": None}))
    target.write(record({"id": 3, "later": {"a": [1]}}))
    assert target.rows("SELECT id, late FROM orders ORDER BY id") == [(1, None), (2, "x"), (3, None)]
    with pytest.raises(Exception):
        target.rows("SELECT orders.empty FROM orders")


def test_members_with_any_name_have_columns_of_their_own(target):
    names = ["id", "ID", "Id", "", " ", 'a"b', "a'b%s", "ü" * 60, "ü" * 61, "x" * 64, "x" * 65, "ctid", "rowid", "a\0",
             "_airbyte_raw_id", "_airbyte_meta", "select", "a.b", "\ud800", "{", "?", "😀", "é", "e", "a`b", "a\\",
             "_airbyte_key", "DB_ROW_ID"]
    for _ in range(2):
        target.write(record({name: f"value {number}" for number, name in enumerate(names)}))
    rows = target.rows("SELECT * FROM orders")
    assert len(rows) == 2
    for row in rows:
        assert sorted(row[-len(names):]) == sorted(f"value {number}" for number in range(len(names)))


def test_streams_with_any_name_have_tables_of_their_own(target):
    names = ["a", "A", "", "x" * 64, "x" * 65, "sqlite_x", 'q"', "_airbyte_next_a"]
    streams = [stream(name=name) for name in names] + [stream(name="a", namespace="other")]
    messages = [record({"id": 1}, stream=name) for name in names] + [record({"id": 1}, stream="a", namespace="other")]
    for _ in range(2):
        target.write(*messages, streams=streams)
    tables = {"destination-sqlite":
              "SELECT '\"' || replace(name, '\"', '\"\"') || '\"' FROM sqlite_master WHERE type = 'table'",
              "destination-postgres": "SELECT relid::regclass::text FROM pg_stat_user_tables",
              "destination-mysql": "SELECT concat(table_schema, '.`', table_name, '`') FROM information_schema.tables"
                                   " WHERE table_schema IN (database(), 'other')"}[target.connector]
    tables = [table for table, in target.rows(tables) if "_airbyte_state_" not in table]
    assert [target.rows(f"SELECT count(*) FROM {table}") for table in tables] == [[(2,)]] * 9


def test_a_killed_run_is_continued(target):
    records = [record({"id": id}, id=f"r{id:06d}") for id in range(15_000)]
    acknowledged = 0
    for kill_after in (1, 3, 2):
        process = target.start()
        rest = records[acknowledged:]
        chunks = [lines([*rest[begin:begin + 250], state(acknowledged + begin + 250)])
                  for begin in range(0, len(rest), 250)]
        seen = 0
        for chunk in chunks[:20]:
            process.stdin.write(chunk)
        process.stdin.flush()
        while seen < kill_after:
            acknowledged = int(json.loads(process.stdout.readline())["state"]["global"]["shared_state"]["offset"])
            seen += 1
        process.send_signal(signal.SIGKILL)
        process.communicate()
        assert target.rows(COUNT)[0][0] >= acknowledged
    target.write(*records[acknowledged:])
    assert target.rows("SELECT count(*), count(DISTINCT id), max(id) FROM orders") == [(15_000, 15_000, 14_999)]


@pytest.mark.parametrize("target", ["postgres", "sqlite"], indirect=True)
def test_a_trickle_is_visible_at_once(target):
    process = target.start()
    process.stdin.write(lines([record({"id": 1})]))
    process.stdin.flush()
    target.wait_for(COUNT, [(1,)])
    delays = []
    for id in range(2, 5):
        process.stdin.write(lines([record({"id": id})]))
        process.stdin.flush()
        delays.append(target.wait_for(COUNT, [(id,)]))
    # What waits for more, or for a clock, does so each time; a busy machine is late now and then.
    assert min(delays) < 2, delays
    process.stdin.write(lines([state(4)]))
    process.stdin.flush()
    assert json.loads(process.stdout.readline()) == state(4)
    process.communicate()
    assert process.returncode == 0


def test_input_that_cannot_be_stored_ends_with_a_reason(target):
    unknown = target.write(record({"id": 1}, stream="nobody"), code=1)
    assert unknown.errors[0]["failure_type"] == "config_error" and "nobody" in unknown.errors[0]["message"]
    broken = target.write(record({"id": 1}), b'{"type":"RECORD","record":\n', state(1), code=1)
    assert not broken.all("STATE")


def test_lines_of_megabytes_pass(target):
    text = "ü€😀\n\t\\" * 80_000
    target.write(record({"id": 1, "text": text, "list": [text]}), record({"id": 2}))
    assert target.rows("SELECT text FROM orders WHERE id = 1") == [(text,)]


def test_no_secret_is_in_any_output(target, tmp_path):
    config = {**target.config, "password": "hunter2\"'ü", "path": str(tmp_path)}
    for name, catalog in (("check", None), ("write", {"streams": [stream()]})):
        result = host.run(target.connector, name, config=config, catalog=catalog)
        assert result.messages
        assert b"hunter2" not in result.stdout + result.stderr
