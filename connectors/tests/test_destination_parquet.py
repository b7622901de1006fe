"""The Parquet destination's types and deduplication, checked with DuckDB. SEED repeats a run."""
import datetime
import json
import random
import subprocess
from decimal import Decimal

import duckdb
import host
import pytest
from millrace_connectors.destination import Stream
from millrace_connectors.destination_parquet.dataset import Dataset
from millrace_connectors.destination_parquet.folders import LocalFolder, folder_name
from millrace_connectors.protocol import Output
from millrace_connectors.values import decode

from support.server import drawn_seed


class UnlockedFolder(LocalFolder):
    """Like a bucket, this folder admits several writers."""

    def lock(self):
        pass


class Traces(Output):
    def __init__(self):
        self.gaps = []

    def gap(self, message, at_ms, cause=None):
        self.gaps.append(message)

    def log(self, *_):
        pass

    warn_once = log


def configured(name="rows", mode="append", generation=1, replaces=False, **extensions):
    return {"stream": {"name": name}, "destination_sync_mode": mode, "generation_id": generation,
            "minimum_generation_id": generation if replaces else 0, "millrace": {"origin": "1", **extensions}}


def dataset(path, traces=None, **options):
    return Dataset(UnlockedFolder(path), Stream.of(configured(**options)), traces or Traces())


def record(record_id, data, time_ms=1000):
    return {"id": record_id, "emitted_at": str(time_ms), "data": decode(data)}


def write(path, *files, **options):
    """Writes each list of JSON objects in a run of its own, and returns the gaps."""
    traces = Traces()
    for rows in files:
        one = dataset(path, traces, **options)
        one.add([record("unique", row) for row in rows])
        one.flush()
    return traces.gaps


def query(path, columns):
    return duckdb.sql(f"SELECT {columns} FROM read_parquet('{path}/*.parquet', union_by_name = true)").fetchall()


def column(kind, database_type="", scale=None, **schema):
    return {"type": ["null", kind], **schema,
            "millrace": {"type": database_type, **({} if scale is None else {"scale": scale})}}


TYPES = [
    # The schema, DuckDB's type, a value as JSON and in DuckDB, and values that do not fit.
    (column("boolean"), "BOOLEAN", "false", False, ["0", '"true"']),
    (column("integer"), "BIGINT", str(-1 << 63), -1 << 63, [str(1 << 63), "1.5", "true", '"1"', "1e999999999"]),
    (column("integer", "bigint(20) unsigned"), "UBIGINT", str((1 << 64) - 1), (1 << 64) - 1, ["-1"]),
    (column("number"), "DOUBLE", "0.10000000000000001", 0.1, ["9007199254740993", "1e400", "1e-400", "[]"]),
    (column("number", "real"), "DOUBLE", '"-Infinity"', float("-inf"), ['"1"']),
    (column("number", "numeric(10,2)", 2), "DECIMAL(10,2)", "-12345678.9", Decimal("-12345678.90"),
     ["0.001", "1e8", '"NaN"']),
    (column("number", "decimal(65,30)", 30), "DECIMAL(38,30)", "1e-30", Decimal("1e-30"), ["123456789"]),
    ({"type": "number", "millrace": {"type": "numeric", "any_scale": True}}, "DECIMAL(38,18)", "1.5", 1.5, ["1e-19"]),
    (column("string"), "VARCHAR", r'"\u0000é"', "\0é", ["1", r'"\ud800"']),
    (column("string", "bytea"), "BLOB", r'"\\x00ff"', b"\0\xff", ['"00"']),
    (column("string", format="date"), "DATE", '"2026-02-28"', datetime.date(2026, 2, 28),
     ['"infinity"', '"0000-00-00"']),
    (column("string", format="time", airbyte_type="time_without_timezone"), "TIME", '"01:02:03.5"',
     datetime.time(1, 2, 3, 500000), ['"01:02:03+01:00"']),
    (column("string", format="date-time", airbyte_type="timestamp_without_timezone"), "TIMESTAMP",
     '"2026-01-02T03:04:05.123456000"', datetime.datetime(2026, 1, 2, 3, 4, 5, 123456),
     ['"2026-01-02T03:04:05.1234567"', '"2026-01-02T03:04:05Z"']),
    (column("string", format="date-time"), "TIMESTAMP WITH TIME ZONE", '"1970-01-01T01:00:01+01:00"', 1000,
     ['"2026-01-02T03:04:05"']),
    (column("array", "numeric(4,1)[]", 1, items={"type": "number"}), "DECIMAL(4,1)[]", "[1.5,null]", [1.5, None],
     ["[[1]]"]),
    (column("object"), "JSON", '{"a":1.10}', '{"a":1.10}', []),
]


@pytest.mark.parametrize("schema, kind, text, value, misfits", TYPES, ids=[case[1] for case in TYPES])
def test_a_declared_column_has_its_type_and_keeps_other_values_in_the_metadata(tmp_path, schema, kind, text, value,
                                                                               misfits):
    gaps = write(tmp_path, [f'{{"c":{one}}}' for one in (text, "null", *misfits)], columns={"c": schema})
    shown = "epoch_ms(c)" if "ZONE" in kind else "c"
    assert query(tmp_path, f"typeof(c), {shown}, _airbyte_meta->>'$.changes[0].original'") == [
        (kind, value, None), (kind, None, None), *[(kind, None, misfit) for misfit in misfits]]
    assert len(gaps) == bool(misfits)


def test_inferred_types_last_across_runs_and_integers_become_doubles(tmp_path):
    gaps = write(tmp_path, ['{"n":1,"s":"a","m":1,"later":null}', '{"m":"1"}'], ['{"n":1.5,"s":2,"m":2,"later":true}'])
    assert query(tmp_path, "n, s, m, later") == [(1, "a", "1", None), (None, None, '"1"', None), (1.5, None, "2", True)]
    assert len(gaps) == 1 and "'s'" in gaps[0]


def test_fields_with_conflicting_names_get_columns_of_their_own(tmp_path):
    write(tmp_path, [r'{"a":1,"A":2,"":3,"_airbyte_raw_id":4,"\ud800":5}'], ['{"A":6}'])
    assert query(tmp_path, "* EXCLUDE (_airbyte_raw_id, _airbyte_extracted_at, _airbyte_meta)") == [
        (1, 2, 3, 4, 5), (None, 6, None, None, None)]


def test_a_stream_name_cannot_leave_the_folder():
    names = [folder_name(Stream.of(configured(name))) for name in ("..", "../a", "/a", "")]
    assert names == ["%2E%2E", "..%2Fa", "%2Fa", "%"]


@pytest.mark.parametrize("number", range(4))
def test_each_record_is_written_once_after_crashes_resets_restores_and_replacements(tmp_path, number):
    chance = random.Random(drawn_seed() + number)
    shards = [[], [], []]
    initial_rows = [record(f"0-r{key}", f'{{"n":{-key}}}') for key in range(1, 9)]
    expected, confirmed, count, generation = set(), None, 0, 1
    for clock in range(1, 16):
        event = chance.choice(["crash"] * 4 + ["reset", "restore", "replace"])
        if event == "restore" and confirmed:
            confirmed = [chance.randint(0, offset) for offset in confirmed]
            shards = [shard[:chance.randint(confirmed[index], len(shard))] for index, shard in enumerate(shards)]
        for _ in range(chance.randrange(12)):
            index, count = chance.randrange(3), count + 1
            time_ms = clock * 1000 - chance.randrange(500)  # the clock steps back between appends
            shards[index].append(record(f"{index}-{len(shards[index])}", f'{{"n":{count}}}', time_ms))
        if event in ("reset", "replace"):
            confirmed = None
        if event == "replace":
            expected, generation = set(), generation + 1
        is_complete = False
        while not is_complete:
            run = dataset(tmp_path, generation=generation, replaces=event == "replace", confirmed_at=confirmed and 1)
            if not confirmed:
                run.add(initial_rows[:chance.randrange(9)])
                run.flush()
                run = dataset(tmp_path, generation=generation, replaces=event == "replace", confirmed_at=None)
                run.add(initial_rows)
            offsets = list(confirmed or [0, 0, 0])
            while chance.random() < 0.9 and not is_complete:
                index = chance.randrange(3)
                some = shards[index][offsets[index]:][:chance.randint(1, 9)]
                run.add(some)
                offsets[index] += len(some)
                is_complete = offsets == list(map(len, shards))
                if is_complete or chance.random() < 0.3:
                    run.flush()
                    confirmed = list(offsets) if is_complete or chance.random() < 0.5 else confirmed
        run.complete()
        expected |= {int(one["data"]["n"]) for records in (initial_rows, *shards) for one in records}
        assert sorted(n for n, in query(tmp_path, "n")) == sorted(expected), event


def test_two_writers_in_one_bucket_are_reported(tmp_path):
    for one in [dataset(tmp_path), dataset(tmp_path)]:
        one.add([record("0-0", '{"n":1}')])
        one.flush()
    assert "Two connectors" in write(tmp_path, [])[0]


def test_states_wait_for_their_file_and_a_second_writer_is_rejected(tmp_path):
    def send(offset):
        message = {"type": "RECORD", "record": {"stream": "rows", "id": f"0-{offset}", "emitted_at": 1, "data": {}}}
        process.stdin.write(json.dumps(message).encode() + b"\n" + state)
        process.stdin.flush()

    state = b'{"type":"STATE","state":{}}\n'
    files = {"config": {"path": str(tmp_path), "flush_seconds": 50}, "catalog": {"streams": [configured()]}}
    with host.start("destination-parquet", "write", **files) as process:
        send(0)
        assert process.stdout.readline() == state
        assert query(tmp_path / "rows", "count(*)") == [(1,)]
        send(1)
        assert "another connector is writing" in failure(**files)
        send(2)
        assert process.communicate()[0] == state * 2
    assert query(tmp_path / "rows", "count(*), count(DISTINCT filename)") == [(3, 2)]


def failure(**files):
    done = subprocess.run(host.command("destination-parquet", "write", **files), input=b"", capture_output=True)
    return host.Result(done.returncode, done.stdout, done.stderr).errors[0]["message"]


@pytest.mark.parametrize("path, mode, message", [
    ("lake", "append", "absolute path"), ("s3://lake", "append", "access_key_id"),
    ("lake", "overwrite", "mode append")])
def test_unusable_settings_are_rejected(path, mode, message):
    assert message in failure(config={"path": path}, catalog={"streams": [configured(mode=mode)]})
