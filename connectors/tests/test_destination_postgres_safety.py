"""destination-postgres in a database that has publications, and its handling of permanent errors."""
import random

import pytest

import destinations
from destinations import complete, lines, record, stream

PUBLISH = "CREATE PUBLICATION everything FOR ALL TABLES"
DEDUP = [stream("append_dedup")]


@pytest.fixture
def target(server, database):
    target = destinations.postgres_target(server, database)
    yield target
    target.connection.close()


def test_updates_deletes_and_overwrites_work_when_all_tables_are_published(target):
    target.connection.execute(PUBLISH)
    target.write(record({"id": 1, "n": 1}), record({"id": 2, "n": 1}), streams=DEDUP)
    target.write(record({"id": 1, "n": 2}), record({"id": 2, "_ab_cdc_deleted_at": "now"}), streams=DEDUP)
    assert target.rows("SELECT id, n FROM orders") == [(1, 2)]
    target.write(record({"id": 3}), complete(), streams=[stream("overwrite", generation=2, generation_min=2)])
    assert target.rows("SELECT id FROM orders") == [(3,)]


def test_a_publication_may_be_created_during_a_run(target):
    process = target.start(DEDUP)
    process.stdin.write(lines([record({"id": 1, "n": 1})]))
    process.stdin.flush()
    target.wait_for("SELECT n FROM orders", [(1,)])
    target.connection.execute(PUBLISH)
    process.communicate(lines([record({"id": 1, "n": 2})]), timeout=60)
    assert target.rows("SELECT n FROM orders") == [(2,)]


@pytest.mark.parametrize("state, failure_type", [
    ("55000", "config_error"), ("23514", "config_error"), ("XX000", "system_error")])
def test_a_permanent_error_ends_the_run(target, state, failure_type):
    target.write(record({"id": 1}))
    target.connection.execute(
        f"CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE SQLSTATE '{state}'; END$$;"
        "CREATE TRIGGER fail BEFORE INSERT ON orders EXECUTE FUNCTION fail()")
    result = target.write(record({"id": 2}), code=1)
    assert result.errors[0]["failure_type"] == failure_type
    assert len(result.all("LOG")) == 1


def test_a_schema_that_another_session_creates_at_the_same_time_is_a_transient_error(server, database, target):
    with server.connect(database) as other, other.transaction():
        other.execute("CREATE SCHEMA shop")
        process = target.start([stream(namespace="shop")])
        target.wait_for("SELECT count(*) FROM pg_locks WHERE NOT granted", [(1,)])
    assert b'"transient_error"' in process.communicate(timeout=60)[0]


def test_a_value_that_does_not_fit_changes_only_its_own_column(target):
    target.write(record({"id": 1, "day": "2026-01-01", "n": 1, "m": 1}), streams=DEDUP)
    target.connection.execute("ALTER TABLE orders ALTER id TYPE bigint, ALTER day TYPE date USING day::date,"
                              " ALTER n TYPE int, ALTER m TYPE int, ADD reviewed date")
    target.write(record({"id": 1, "day": "", "n": 1.5, "m": 2}), streams=DEDUP)
    assert '{"id":"x"}' in target.config_error(record({"id": "x"}), streams=DEDUP)
    assert target.rows("SELECT id, day, n, m FROM orders") == [(1, "", 1.5, 2)]
    types = ", ".join(f"pg_typeof({name})::text" for name in ("id", "day", "n", "m", "reviewed"))
    assert target.rows(f"SELECT {types} FROM orders") == [("bigint", "text", "numeric", "integer", "date")]


def test_a_numeric_key_that_the_user_changed_to_text_still_identifies_its_rows(target):
    target.write(record({"id": 1, "n": 1}), streams=DEDUP)
    target.connection.execute("ALTER TABLE orders ALTER id TYPE text")
    target.write(record({"id": "1", "n": 2}), record({"id": 1, "n": 3}), streams=DEDUP)
    assert target.rows("SELECT id, n FROM orders") == [("1", 3)]


def test_an_oversized_key_is_named_with_its_table(target):
    key = random.Random(1).randbytes(5000).hex()
    message = target.config_error(record({"id": "a"}), record({"id": key}), streams=DEDUP)
    assert key[:100] in message and '"orders"' in message
