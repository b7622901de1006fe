"""The column types that destination-postgres and destination-mysql give to declared times, intervals and UUIDs."""
from __future__ import annotations

from typing import Any

import host
import pytest

from destinations import Target, complete, open_target, record, stream

UUID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
NOON = "2026-01-02T12:00:00+00:00"
SOURCE_VALUES = {
    "timestamp with time zone": ["2026-01-02 03:04:05.123456+05:45", "infinity", "-infinity", "1800-01-01 00:00+00",
                                 "0044-03-15 12:00:00.5+00 BC", "294276-12-31 23:59:59.999999+00"],
    "timestamp without time zone": ["2026-01-02 03:04:05.000001", "infinity", "4713-01-01 00:00 BC", "0001-02-03"],
    "date": ["2024-02-29", "-infinity", "0001-02-29 BC", "5874897-12-31", "0001-02-03"],
    "time without time zone": ["00:00", "23:59:59.999999", "24:00"],
    "interval": ["0", "-1 year -2 mons +3 days -04:05:06.000007", "-00:00:00.5", "178000000 years", "99999:00:00"],
    "uuid": [UUID],
}
# The declared type, a value that fits, and values that PostgreSQL and MySQL would change or reject.
MISFITS = [
    ("timestamptz", "2026-01-02T03:04:00.12+00:00",
     ["now", "2026-01-02T03:04:05", "2026-01-02T03:04:05.1234567+00:00", "2016-12-31T23:59:60+00:00"]),
    ("timestamp", "2026-01-02T03:04:00", ["2026-01-02T03:04:05+02:00", "0000-00-00 00:00:00"]),
    ("date", "2026-01-10", ["2026-01-02T03:04:05", "2026-02-30", ""]),
    ("time", "10:00:00", ["10:00:00+02", "839:00:00"]),
    ("interval", "P1DT-0.5S", ["PT0.0000001S", "P9999999999Y"]),
    ("uuid", UUID, [UUID.replace("-", "")]),
]


def declared(name: str, **formats: str) -> dict[str, Any]:
    return {"type": ["null", "string"], **formats, "millrace": {"type": name}}


def table(key: str = "id", rejects: bool = False, **columns: dict[str, Any]) -> list[dict[str, Any]]:
    return [stream("append_dedup", key=[key], columns=columns, rejects=rejects)]


def types(target: Target) -> dict[str, str]:
    schema = "current_schema()" if target.connector == "destination-postgres" else "database()"
    return dict(target.rows("SELECT column_name, data_type FROM information_schema.columns"
                            f" WHERE table_name = 'orders' AND table_schema = {schema}"))


@pytest.fixture
def postgres(request: pytest.FixtureRequest) -> Target:
    """A database whose settings differ from those with which the sources write values."""
    target: Target = open_target("postgres", request)
    for setting in ("TimeZone = 'Asia/Kathmandu'", "IntervalStyle = sql_standard", "DateStyle = 'SQL, DMY'"):
        target.connection.execute(f'ALTER DATABASE "{target.config["database"]}" SET {setting}')
    return target


@pytest.fixture(params=["postgres", "mysql"])
def target(request: pytest.FixtureRequest) -> Target:
    found: Target = open_target("mysql", request) if request.param == "mysql" else request.getfixturevalue("postgres")
    return found


def test_a_postgres_table_keeps_its_types_and_values(postgres: Target) -> None:
    names = {f"c{index}": name for index, name in enumerate(SOURCE_VALUES)}
    execute = postgres.connection.execute
    execute("CREATE SCHEMA shop; CREATE DOMAIN moment AS timestamptz(3); CREATE TABLE shop.orders (at moment,"
            f" span interval day to second(3), days date[], {', '.join(map(' '.join, names.items()))})")
    for column, name in names.items():
        for value in SOURCE_VALUES[name]:
            execute(f"INSERT INTO shop.orders ({column}) VALUES ('{value}')")
    config = {**postgres.config, "schemas": ["shop"]}
    [offered] = host.run("source-postgres", "discover", config=config).all("CATALOG")[0]["streams"]
    read = host.run("source-postgres", "read", config=config,
                    catalog={"streams": [{"stream": offered, "sync_mode": "full_refresh"}]})
    rows = [message["data"] for message in read.all("RECORD")]
    streams = [stream(columns=offered["json_schema"]["properties"])]

    postgres.write(*(record(row, id=f"{index:02}") for index, row in enumerate(rows)), streams=streams)
    expected = {**names, "at": "timestamp with time zone", "span": "interval", "days": "jsonb"}
    assert types(postgres).items() >= expected.items()
    select = f"SELECT ROW({', '.join(names)})::text FROM"
    assert sorted(postgres.rows(f"{select} orders")) == sorted(postgres.rows(f"{select} shop.orders"))

    assert not postgres.write(record(dict.fromkeys(names, "unknown"), id="99"), streams=streams).gaps
    assert postgres.rows(f"SELECT {', '.join(names)} FROM orders ORDER BY _airbyte_raw_id") == [
        *(tuple(row[column] for column in names) for row in rows), ("unknown",) * len(names)]


def test_mysql_has_temporal_columns_until_a_value_is_out_of_their_range(request: pytest.FixtureRequest) -> None:
    target = open_target("mysql", request)
    streams = table(at=declared("timestamp(6)", format="date-time", airbyte_type="timestamp_with_timezone"),
                    wall=declared("timestamp"), day=declared("date"), span=declared("time(6)"), ref=declared("uuid"))
    row = {"at": "9999-12-31T23:59:59.999999+00:00", "wall": "0001-01-01T00:00:00", "day": "2024-02-29",
           "span": "-837:00:00.000001", "ref": UUID}
    target.write(record({"id": 1, **row}), streams=streams)
    assert [types(target)[name] for name in row] == ["datetime", "datetime", "date", "time", "longtext"]
    assert target.rows("SELECT CAST(at AS CHAR) FROM orders") == [("9999-12-31 23:59:59.999999",)]

    target.connection.execute("CREATE INDEX by_day ON orders (day)")
    beyond = {**row, "at": "infinity", "wall": "10000-01-01T00:00:00", "day": "0044-03-15 BC", "span": "839:00:00"}
    assert "an index uses it" in target.config_error(record({"id": 2, **beyond}), streams=streams)
    target.connection.execute("DROP INDEX by_day ON orders")
    assert not target.write(record({"id": 2, **beyond}), streams=streams).gaps
    assert target.rows(f"SELECT {', '.join(row)} FROM orders ORDER BY id") == [(*row.values(),), (*beyond.values(),)]


def test_a_value_that_does_not_fit_changes_only_its_column_to_text(target: Target) -> None:
    cases = [(name, fitting, misfit) for name, fitting, misfits in MISFITS for misfit in misfits]
    columns = {f"c{index}": declared(name) for index, (name, _, _) in enumerate(cases)}
    streams = table("id", False, at=declared("timestamptz"), **columns)
    rows = [tuple(fitting for _, fitting, _ in cases), tuple(misfit for _, _, misfit in cases)]
    for number, row in enumerate(rows):
        assert not target.write(record({"id": number, "at": NOON, **dict(zip(columns, row))}), streams=streams).gaps
    assert target.rows(f"SELECT {', '.join(columns)} FROM orders ORDER BY id") == rows
    assert types(target)["at"] in ("timestamp with time zone", "datetime")
    assert not target.write(streams=streams).gaps


def test_a_value_of_another_json_type_changes_the_column_to_json(target: Target) -> None:
    streams = table(at=declared("timestamptz"))
    target.write(record({"id": 1, "at": NOON}), streams=streams)
    target.write(record({"id": 2, "at": 20260102}), streams=streams)
    assert target.rows("SELECT concat(at) FROM orders ORDER BY id") == [(f'"{NOON}"',), ("20260102",)]


def test_existing_text_columns_stay_text(target: Target) -> None:
    target.write(record({"id": NOON, "day": None}), streams=table(id={"type": "string"}, day={"type": "string"}))
    before, columns = types(target), {"id": declared("timestamptz"), "day": declared("date")}
    assert not target.write(record({"id": NOON, "day": "2026-01-02"}), streams=table("id", False, **columns)).gaps
    target.write(record({"id": NOON, "day": "2026-01-03"}), complete(),
                 streams=[stream("append_dedup", generation=2, generation_min=2, columns=columns)])
    assert (types(target), target.rows("SELECT id, day FROM orders")) == (before, [(NOON, "2026-01-03")])


def test_a_column_changes_to_text_during_a_replacement(target: Target) -> None:
    target.write(record({"id": 1, "at": NOON}), streams=table(at=declared("timestamptz")))
    streams = [stream("append_dedup", generation=2, generation_min=2, columns={"at": declared("timestamptz")})]
    target.write(record({"id": 2, "at": NOON}), streams=streams)
    target.write(record({"id": 3, "at": "soon"}), complete(), streams=streams)
    assert target.rows("SELECT id, at FROM orders ORDER BY id") == [(2, NOON), (3, "soon")]


@pytest.mark.parametrize("name, first, second", [("timestamptz", NOON, "2027-01-01T00:00:00.5+00:00"),
                                                 ("uuid", UUID, UUID.replace("a", "b"))])
def test_a_declared_key_identifies_rows_for_updates_and_deletes(target: Target, name: str, first: str,
                                                                second: str) -> None:
    streams = table(id=declared(name))
    target.write(record({"id": first, "n": 1}), record({"id": second, "n": 2}), streams=streams)
    before = types(target)
    deletes = [record({"id": key, "_ab_cdc_deleted_at": NOON}) for key in (second, "now", 7)]
    assert not target.write(record({"id": first, "n": 3}), *deletes, streams=streams).gaps
    assert (types(target), target.rows("SELECT n FROM orders")) == (before, [(3,)])


def test_a_postgres_key_is_compared_by_value_and_rejected_if_it_does_not_fit(postgres: Target) -> None:
    streams = table(id=declared("timestamptz"))
    postgres.write(record({"id": NOON, "n": 1}), record({"id": "2026-01-02T12:00:00Z", "n": 2}), streams=streams)
    assert "change the column to text" in postgres.config_error(record({"id": "now"}), streams=streams)
    result = postgres.write(record({"id": "now"}), streams=table(rejects=True, id=declared("timestamptz")))
    assert [trace["rejected"]["data"] for trace in result.all("TRACE")] == [{"id": "now"}]
    assert postgres.rows("SELECT n FROM orders") == [(2,)]
