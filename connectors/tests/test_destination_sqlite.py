"""What destination-sqlite alone promises: how values are held, and how it shares the file."""
import json
import sqlite3

import destinations
import host
import pytest
from destinations import record, stream


@pytest.fixture
def target(tmp_path):
    target = destinations.sqlite_target(tmp_path / "test.db")
    yield target
    target.connection.close()


@pytest.mark.parametrize("text, held", [
    ("1", 1), ("-9223372036854775807", -9223372036854775807), ("9223372036854775808", "9223372036854775808"),
    ("1.5", 1.5), ("0.1", 0.1), ("1e3", 1000.0), ("5e-324", 5e-324), ("1.7976931348623157e308", 1.7976931348623157e308),
    ("-0.0", "-0.0"), ("-0", "-0"), ("1e400", "1e400"), ("1e-400", "1e-400"), ("0e5", 0.0),
    ("0.12345678901234567890", "0.12345678901234567890"), ("1" * 5000, "1" * 5000), ("true", 1), ("null", None),
    ('"5"', "5"), ('"a\\u0000b"', "a\0b"), ('[1.50,{"a":-0.0,"ü":"\\u0000"}]', '[1.50,{"a":-0.0,"ü":"\\u0000"}]'),
    ('["\\ud800"]', '["\\ud800"]'),
])
def test_values_are_held_exactly(text, held):
    from millrace_connectors.destination_sqlite.table import SQLiteTable
    from millrace_connectors.values import decode
    value = decode(text)
    encoded, changed = SQLiteTable.encode(None, [value], "", {type(value)} - {type(None)})
    (found, kind), = sqlite3.connect(":memory:").execute("SELECT ?1, typeof(?1)", encoded)
    assert (found, type(found), changed) == (held, int if held is True else type(held), [])


def test_half_a_surrogate_pair_is_replaced_and_noted(target):
    target.write(record({"id": 1, "text": "a\ud800b"}), record({"id": 2, "text": "😀"}), record({"id": 3, "text": 3}))
    rows = target.rows("SELECT text, _airbyte_meta FROM orders ORDER BY id")
    assert [text for text, _ in rows] == ["a\ufffdb", "😀", 3]
    change, = json.loads(rows[0][1])["changes"]
    assert change["field"] == "text" and json.loads(change["original"]) == "a\ud800b"
    assert rows[1][1] is None


def test_a_reader_does_not_stop_the_writer(target):
    target.write(record({"id": 1}))
    target.connection.execute("BEGIN")
    assert target.rows("SELECT count(*) FROM orders") == [(1,)]
    target.write(record({"id": 2}))
    assert target.rows("SELECT count(*) FROM orders") == [(1,)]
    target.connection.execute("COMMIT")
    assert target.rows("SELECT count(*) FROM orders") == [(2,)]


def test_a_file_that_is_no_database_is_a_config_error(tmp_path):
    path = tmp_path / "text"
    path.write_text("no database " * 1000)
    for wrong in (path, tmp_path / "missing" / "x.db"):
        result = host.run("destination-sqlite", "write", config={"path": str(wrong)}, catalog={"streams": [stream()]})
        assert result.code == 1 and result.errors[0]["failure_type"] == "config_error"


def test_a_relative_path_is_a_config_error(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for path in ("orders.db", "./orders.db", ":memory:", ""):
        config = {"path": path}
        status, = host.run("destination-sqlite", "check", config=config).all("CONNECTION_STATUS")
        assert status["status"] == "FAILED" and "must be an absolute path" in status["message"]
        result = host.run("destination-sqlite", "write", config=config, catalog={"streams": [stream()]})
        assert result.code == 1 and result.errors[0]["failure_type"] == "config_error"
        assert "must be an absolute path" in result.errors[0]["message"]
    assert list(tmp_path.iterdir()) == []


def test_a_table_of_someone_else_is_left_alone(target):
    target.connection.execute("CREATE TABLE orders (id)")
    result = target.write(record({"id": 1}), code=1)
    assert result.errors[0]["failure_type"] == "config_error"
    assert target.rows("SELECT * FROM orders") == []
