"""What destination-postgres alone promises: column types and how they widen, and a server that goes and comes."""
import json
from decimal import Decimal

import host
import postgres
import pytest
from destination_rows import raw

import destinations
from destinations import complete, lines, record, state, stream


@pytest.fixture
def target(server, database):
    target = destinations.postgres_target(server, database)
    yield target
    target.connection.close()


def types(target):
    return dict(target.rows("SELECT attname, atttypid::regtype::text FROM pg_attribute"
                            " WHERE attrelid = 'orders'::regclass AND attnum > 0 AND attname !~ '^_airbyte'"))


def test_columns_have_the_types_of_the_schema(target):
    properties = {"id": {"type": "integer"}, "price": {"type": ["null", "number"]}, "name": {"type": "string"},
                  "paid": {"type": "boolean"}, "lines": {"type": "array"}, "buyer": {"type": ["object", "null"]}}
    target.write(record({"id": 1, "price": 1.5, "name": "x", "paid": True, "lines": [1], "buyer": {"a": None}},
                        id="a"), streams=[stream(properties=properties)])
    assert types(target) == {"id": "numeric", "price": "numeric", "name": "text", "paid": "boolean", "lines": "jsonb",
                             "buyer": "jsonb"}
    assert target.rows("SELECT id, price, name, paid, lines, buyer, _airbyte_raw_id, _airbyte_generation_id,"
                       " extract(epoch FROM _airbyte_extracted_at), _airbyte_meta FROM orders") == [
        (1, Decimal("1.5"), "x", True, [1], {"a": None}, "a", 1, Decimal("1700000000.123"), None)]


def test_numbers_lose_no_digit(target):
    numbers = ["0", "1", "-1", "9223372036854775808", "123456789012345678901234567890.123456789012345678901234567890",
               "5e-324", "1.7976931348623157E+308", "1e400", "-0.5", "0.10", "1" * 5000, "-1.5e-7", "1e-16000"]
    target.write(*[raw(f'{{"n":{number},"j":[{number}]}}', id=f"{place:03d}") for place, number in enumerate(numbers)])
    found = target.rows("SELECT n::text, (j->0)::text FROM orders ORDER BY _airbyte_raw_id")
    for number, texts in zip(numbers, found):
        assert [Decimal(text) for text in texts] == [Decimal(number)] * 2
    assert target.rows("SELECT count(_airbyte_meta) FROM orders") == [(0,)]


def test_what_postgres_cannot_hold_is_kept_in_the_metadata(target):
    cases = {
        "text": [('"a\\u0000b"', "a\ufffdb"), ('"\\ud800"', "\ufffd")],
        "number": [("-0.0", Decimal(0)), ("-0", Decimal(0)), ("0e200000", Decimal(0)), ("1e200000", None),
                   ("1e-17000", None), ("1e99999999999999999999", None)],
        "object": [('{"a\\u0000":["\\u0000",-0.0,1e200000]}', {"a\ufffd": ["\ufffd", 0, None]})],
    }
    target.write(*[raw(f'{{"{member}":{original}}}', id=original)
                   for member, values in cases.items() for original, _ in values], raw('{"text":"held"}', id="held"))
    for member, values in cases.items():
        for original, held in values:
            (value, meta), = target.connection.execute(
                f"SELECT {member}, _airbyte_meta FROM orders WHERE _airbyte_meta->'changes'->0->>'original' = %s",
                [original]).fetchall()
            assert value == held
            assert meta == {"sync_id": 7, "changes": [{"field": member, "change": "TRUNCATED", "original": original,
                                                       "reason": "DESTINATION_FIELD_SIZE_LIMITATION"}]}
    assert target.rows("SELECT text FROM orders WHERE _airbyte_meta IS NULL") == [("held",)]


def test_text_comes_back_as_it_went(target):
    texts = ["", "\\N", "\\.", "\\", "\t\n\r\b", "N", "a\\tb", '"', "ü😀\u2028", "x" * 114_000, "null", "\x7f\x01"]
    target.write(*[record({"text": text, "list": [text]}, id=f"{place:03d}{text[:5]}")
                   for place, text in enumerate(texts)])
    assert target.rows('SELECT text, list->>0 FROM orders ORDER BY _airbyte_raw_id COLLATE "C"') == [
        (text, text) for text in texts]


def test_a_column_with_values_of_several_types_becomes_jsonb(target):
    target.write(record({"id": 1, "v": 1}, id="a"), state(1))
    target.write(record({"id": 2, "v": "x"}, id="b"), record({"id": 3, "v": True}, id="c"), record({"id": "4"}, id="d"))
    assert types(target) == {"id": "jsonb", "v": "jsonb"}
    assert target.rows("SELECT id, v FROM orders ORDER BY _airbyte_raw_id") == [
        (1, 1), (2, "x"), (3, True), ("4", None)]


def test_a_column_without_values_takes_the_type_of_the_first_ones(target):
    streams = [stream("append_dedup", key=("id", "shop"), properties={"paid": {"type": "boolean"}})]
    target.write(record({"id": None, "shop": None}), streams=streams)
    assert types(target) == {"id": "text", "shop": "text", "paid": "boolean"}
    target.write(record({"id": 7, "shop": "x", "paid": "no"}), streams=streams)
    assert types(target) == {"id": "numeric", "shop": "text", "paid": "text"}
    # The values of an older generation count as long as they are visible.
    streams = [stream("append_dedup", key=("id", "shop"), generation=2, generation_min=2)]
    target.write(record({"id": 7, "shop": 1}), streams=streams)
    assert types(target) == {"id": "numeric", "shop": "jsonb", "paid": "text"}


def test_not_a_number_is_a_number(target):
    target.write(record({"n": 1, "m": "NaN"}), streams=[stream(properties={"n": {"type": "number"}})])
    target.write(record({"n": "NaN", "m": "x"}), record({"n": "-Infinity"}), record({"n": None}))
    assert types(target) == {"n": "numeric", "m": "text"}
    assert target.rows("SELECT n::text FROM orders ORDER BY n") == [("-Infinity",), ("1",), ("NaN",), (None,)]


def test_a_type_that_the_user_chose_stays_while_values_fit(target):
    target.write(record({"id": 1, "at": "2024-01-02T03:04:05Z"}, id="a"))
    target.connection.execute("ALTER TABLE orders ALTER at TYPE timestamptz USING at::timestamptz,"
                              " ADD serial bigint GENERATED ALWAYS AS IDENTITY")
    target.write(record({"id": 2, "at": "2024-01-02T03:04:06Z"}, id="b"))
    assert types(target)["at"] == "timestamp with time zone"
    result = target.write(record({"id": 3, "at": "soon"}, id="c"), state(1))
    assert result.all("LOG")[0]["level"] == "WARN"
    assert target.rows("SELECT at FROM orders WHERE id = 3") == [("soon",)]
    assert types(target)["id"] == "numeric"


def test_a_member_beyond_the_last_possible_column_is_kept_in_the_metadata(target):
    target.write()
    columns = ", ".join(f"ADD m{number} numeric" for number in range(1490))  # one by one they take seconds
    target.connection.execute(f"ALTER TABLE orders {columns}")
    target.write(record({f"m{number}": number for number in range(1600)}))
    (meta,), = target.rows("SELECT _airbyte_meta FROM orders")
    assert len(meta["changes"]) == 100 and meta["changes"][-1]["original"] == "1599"


def test_views_and_grants_outlive_an_overwrite(target):
    target.write(record({"id": 1}), complete(), streams=[stream("overwrite", generation_min=1)])
    target.connection.execute("CREATE VIEW ids AS SELECT id FROM orders")
    target.write(record({"id": 2}), complete(), streams=[stream("overwrite", generation=2, generation_min=2)])
    assert target.rows("SELECT id FROM ids") == [(2,)]
    result = target.write(record({"id": "x"}), streams=[stream(generation=2)], code=1)
    assert "view" in result.errors[0]["message"] and result.errors[0]["failure_type"] == "config_error"


def test_a_table_that_changes_under_a_running_sync_is_looked_at_again(target):
    target.config["verify_table"] = False
    process = target.start()
    process.stdin.write(lines([record({"id": 1, "n": 1})]))
    process.stdin.flush()
    target.wait_for("SELECT id FROM orders", [(1,)])
    target.connection.execute("ALTER TABLE orders DROP n")
    result, _ = process.communicate(lines([record({"id": 2, "n": 2}), state(1)]))
    assert process.returncode == 0 and result.endswith(lines([state(1)]))
    assert target.rows("SELECT id, n FROM orders ORDER BY id") == [(1, None), (2, 2)]


@pytest.mark.parametrize("mode", ["fast", "immediate"])
def test_a_server_that_restarts_is_waited_for(server, target, mode):
    process = target.start()
    process.stdin.write(lines([record({"id": 1}), state(1)]))
    process.stdin.flush()
    assert json.loads(process.stdout.readline()) == state(1)
    server.stop(mode)
    process.stdin.write(lines([record({"id": 2}), state(2)]))
    process.stdin.flush()
    assert json.loads(process.stdout.readline())["log"]["level"] == "WARN"
    server.start()
    output, _ = process.communicate()
    assert process.returncode == 0 and output.endswith(lines([state(2)]))
    with server.connect(target.config["database"]) as connection:
        assert connection.execute("SELECT id FROM orders ORDER BY id").fetchall() == [(1,), (2,)]


def test_errors_say_who_can_mend_them(target):
    def failure(**changes):
        result = host.run("destination-postgres", "write", config={**target.config, **changes},
                          catalog={"streams": [stream()]})
        assert result.code == 1
        return result.errors[0]["failure_type"]

    assert failure(password="wrong") == "config_error"
    assert failure(database="missing") == "config_error"
    with postgres.deaf_port() as port:
        assert failure(port=port) == "transient_error"


def test_a_socket_directory_is_a_host(server, target):
    config = {**target.config, "host": str(server.directory), "schema": "New one"}
    assert host.run("destination-postgres", "check", config=config).all("CONNECTION_STATUS") == [
        {"status": "SUCCEEDED"}]
    assert host.run("destination-postgres", "write", stdin=lines([record({"id": 1})]), config=config,
                    catalog={"streams": [stream()]}).code == 0
    assert target.rows('SELECT id FROM "New one".orders') == [(1,)]
