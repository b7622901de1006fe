"""The column types, limits, privileges and reconnection of destination-mysql."""
import json
from decimal import Decimal

import host
import pytest
from destination_rows import raw

import destinations
from destinations import complete, confirm, record, stream

DEDUP = [stream("append_dedup")]


@pytest.fixture
def target(request):
    return destinations.open_target("mysql", request)


def test_a_number_column_widens_without_losing_a_digit(target):
    steps = [("-9223372036854775808", int), ("18446744073709551615", Decimal), ("12.50", Decimal),
             ("1.2345678901234567890123e-7", Decimal), ("9" * 35 + "." + "9" * 30, Decimal), ("5e-324", str)]
    with target.start() as process:
        for index, (number, kind) in enumerate(steps):
            confirm(process, raw(f'{{"n":{number}}}', id=str(index)))
            found = [n for n, in target.rows("SELECT n FROM orders ORDER BY _airbyte_raw_id")]
            assert list(map(Decimal, found)) == [Decimal(number) for number, _ in steps[:index + 1]]
            assert type(found[0]) is kind


def test_strings_are_exact_as_values_as_keys_and_after_conversion_to_json(target):
    texts = ["", " ", "a", "A", "a ", "á", "\\", "\\'", "'", '"', "%s", "\0\x1a\n", "😀", "😁", "NULL", "0000-00-00",
             "\\x00ff", "x" * 70_000, "x" * 70_001]
    records = [record({"id": text, "n": n, "flag": n % 2 == 0}) for n, text in enumerate(texts)]
    target.write(*records, streams=DEDUP)
    assert [id for id, in target.rows("SELECT id FROM orders ORDER BY n")] == texts
    target.write(records[2], record({"id": 1, "n": 99, "flag": [10 ** 40]}), streams=DEDUP)
    assert [tuple(map(json.loads, row)) for row in target.rows("SELECT id, flag FROM orders ORDER BY n")] == [
        *((text, n % 2 == 0) for n, text in enumerate(texts)), (1, [10 ** 40])]


def test_values_that_mysql_cannot_hold_are_kept_in_the_metadata(target):
    target.write(record({"text": "a\ud800", "n": -0.0}))
    [(text, n, meta)] = target.rows("SELECT text, n, _airbyte_meta FROM orders")
    assert (text, n) == ("a\ufffd", 0)
    assert [change["original"] for change in json.loads(meta)["changes"]] == ['"a\\ud800"', "-0.0"]


def test_a_type_that_the_user_chose_rejects_values_that_it_would_change(target):
    target.write(record({"id": 1, "price": 1, "n": 1, "code": "a"}), streams=DEDUP)
    target.connection.execute("ALTER TABLE orders MODIFY id int, MODIFY price decimal(5,2), MODIFY n int,"
                              " MODIFY code varchar(2)")
    bad = [{"id": 1, **change} for change in ({"id": "1"}, {"price": 1.234}, {"n": 1.5}, {"code": "abc"})]
    result = target.write(record({"id": 1, "price": 1.25, "n": 2, "code": "ab"}), *map(record, bad[:1]),
                          streams=[stream("append_dedup", rejects=True)])
    assert [trace["rejected"]["data"] for trace in result.all("TRACE")] == bad[:1]
    for data in bad[1:]:
        assert '{"id":1}' in target.config_error(record(data), streams=DEDUP)
    assert target.rows("SELECT id, price, n, code FROM orders") == [(1, 1.25, 2, "ab")]


def test_another_key_requires_a_refresh(target):
    target.write(record({"id": 1, "n": 1}))
    assert "without a primary key" in target.config_error(record({"id": 1, "n": 2}), streams=DEDUP)
    target.write(record({"id": 1}), complete(), streams=[stream("append_dedup", generation=2, generation_min=2)])
    target.write(record({"id": 1, "n": 3}), streams=DEDUP)
    assert target.rows("SELECT id, n FROM orders") == [(1, 3)]


def test_batches_fit_max_allowed_packet_and_an_oversized_row_is_named(target):
    [(original,)] = target.rows("SELECT @@global.max_allowed_packet")
    target.connection.execute("SET GLOBAL max_allowed_packet = 131072")
    try:
        target.write(*[record({"id": id, "text": "€" * 20_000}) for id in range(9)], streams=DEDUP)
        message = target.config_error(record({"id": 9, "text": "€" * 50_000}), streams=DEDUP)
    finally:
        target.connection.execute(f"SET GLOBAL max_allowed_packet = {original}")
    assert '{"id":9}' in message and "max_allowed_packet is 131072" in message
    assert target.rows("SELECT sum(char_length(text)) FROM orders") == [(180_000,)]


def test_check_names_the_missing_privileges_and_they_suffice(target, mysql_database):
    target.connection.execute(f"CREATE USER {mysql_database} IDENTIFIED BY 'hunter2'")
    target.connection.execute(f"GRANT SELECT ON {mysql_database}.* TO {mysql_database}")
    target.config.update(username=mysql_database, password="hunter2")
    [status] = host.run(target.connector, "check", config=target.config).all("CONNECTION_STATUS")
    assert status["status"] == "FAILED" and "GRANT CREATE, INSERT, UPDATE, DELETE, ALTER, DROP ON" in status["message"]
    target.connection.execute(status["message"].split("run: ")[1])
    for id in ("a", 2):
        target.write(record({"id": id}), streams=[stream("overwrite", generation=None)])
    assert target.rows("SELECT id FROM orders") == [("2",)]


def test_a_lost_connection_is_reopened(target):
    with target.start() as process:
        confirm(process, record({"id": 1}))
        [(session,)] = target.rows(
            "SELECT id FROM information_schema.processlist WHERE db = database() AND id <> connection_id()")
        target.connection.execute(f"KILL {session}")
        confirm(process, record({"id": 2}))
    assert target.rows("SELECT id FROM orders ORDER BY id") == [(1,), (2,)]
