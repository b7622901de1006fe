"""Filters and SQL statements through the client, against a real server."""

from __future__ import annotations

import asyncio
import decimal
import itertools
import json
import pickle
import random
import urllib.request

import pytest
from support.server import Server, drawn_seed

import millrace

OVERFLOW = -2**63
"""`abs` raises an error for this number."""
NUMBERS = "WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers)"


@pytest.fixture
def client(url):
    with millrace.Client(url) as client:
        yield client


def test_resuming_a_filtered_read_neither_repeats_nor_misses_a_match(client):
    generator = random.Random(drawn_seed())
    client.create_stream("resumed", shards=3)
    numbers = [generator.choice([OVERFLOW, 1, 1, 1, 2]) for _ in range(150)]
    client.append_many("resumed", [millrace.New({"id": id, "n": n}, key=str(id)) for id, n in enumerate(numbers)])
    seen, skipped, cursor = [], set(), None
    while True:
        reader = client.read(
            "resumed", where="abs(n) + 0 = 2", select="id", cursor=cursor, page=generator.randint(1, 9),
            on_skipped=skipped.add)
        values = [record.value for record in itertools.islice(reader, generator.randint(1, 5))]
        if not values:
            break
        seen, cursor = seen + values, reader.cursor
    assert sorted(seen, key=lambda value: value["id"]) == [{"id": id} for id, n in enumerate(numbers) if n == 2]
    assert len(skipped) == numbers.count(OVERFLOW)


def test_an_empty_page_does_not_end_a_read_and_its_reports_are_logged(client, running, stream, caplog):
    client.append_many(stream, [{"n": OVERFLOW}] * 1001 + [{"n": 1}])
    where = "abs(n) = 1 OR typo = 1"
    first = running.read(stream, where=where)
    assert (first.json["records"], first.json["up_to_date"]) == ([], False)
    assert [record.offset for record in client.read(stream, where=where)] == [1001]
    assert "skipped 1000 record(s)" in caplog.text
    assert "skipped 1 record(s)" in caplog.text
    assert "typo" in caplog.text


def test_a_failing_callback_does_not_move_the_reader(client, stream):
    client.append_many(stream, [{"n": OVERFLOW}, {"n": 1}, {"n": 1}])
    skipped, warnings = [], []

    def fail_once(record):
        skipped.append(record[:2])
        if len(skipped) == 1:
            raise KeyError("once")

    reader = client.tail(
        stream, from_="earliest", where="abs(n) = 1 AND typo IS NULL", page=1, on_skipped=fail_once,
        on_warning=warnings.append)
    with pytest.raises(KeyError):
        next(reader)
    assert [next(reader).offset, next(reader).offset] == [1, 2]
    client.append_many(stream, [{"n": 2}, {"n": -1}])
    assert next(reader).offset == 4
    assert skipped == [(0, 0), (0, 0)]
    assert ["typo" in warning for warning in warnings] == [True]


def test_errors_have_their_position(client, stream):
    with pytest.raises(millrace.BadRequest) as raised:
        next(client.read(stream, where="'é' > > 1"))
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.code, error.clause, error.position) == ("invalid_sql", "where", 6)
    for run in (client.sql, lambda text: next(client.stream_sql(text))):
        with pytest.raises(millrace.BadRequest) as raised:
            run("SELECT 1 FROM FROM")
        assert (raised.value.clause, raised.value.position) == ("sql", 14)
    with pytest.raises(millrace.BadRequest):
        next(client.read(stream, where=""))
    with pytest.raises(TypeError, match="params"):
        client.sql("SELECT ?", "a")


def test_a_consumer_requires_the_filter_that_it_was_given(client, stream):
    client.append_many(stream, [{"n": 1}, {"n": 2, "other": 0}])
    client.create_subscription(stream, stream, where="n > 1", select="n")
    with client.new_consumer(stream, where="n > 2") as consumer, pytest.raises(millrace.FilterMismatch):
        next(consumer)
    with client.new_consumer(stream, where="n > 1", select="n") as consumer:
        assert next(consumer).value == {"n": 2}


def test_a_statement_returns_exact_rows_and_warnings(client, running, stream):
    values = [2**63 - 1, 0.1, "é\n\n'", None]
    client.append_many(stream, [{"n": value} for value in values])
    statement = f'SELECT n, typo FROM "{stream}" WHERE _offset >= :first ORDER BY _offset'
    result = client.sql(statement, {"first": 0})
    assert (result.columns, result.rows) == (["n", "typo"], [[value, None] for value in values])
    assert any("typo" in warning for warning in result.warnings)
    assert result.scanned_records == 4
    with client.stream_sql(statement, {"first": 0}) as rows:
        assert (rows.columns, list(rows), rows.warnings) == (result.columns, result.rows, result.warnings)
    assert client.sql("SELECT ? AS n", (2**53 + 1,)).dicts() == [{"n": 2**53 + 1}]
    running.append(stream, '{"n":[1e999]}', raw=True)
    assert client.sql(f'SELECT * FROM "{stream}" WHERE _offset = 4').rows == [[[decimal.Decimal("1e999")]]]


def test_a_long_result_is_streamed_and_a_late_error_is_raised(url):
    async def main():
        async with millrace.AsyncClient(url) as client:
            statement = f"{NUMBERS} SELECT n FROM numbers LIMIT 10001"
            assert [row[0] async for row in client.stream_sql(statement)] == list(range(1, 10002))
            rows = client.stream_sql(f"{NUMBERS} SELECT abs(-9223372036854755808 - n) FROM numbers")
            await rows.__anext__()
            for _ in range(2):
                with pytest.raises(millrace.BadRequest, match="overflow"):
                    async for _ in rows:
                        pass

    asyncio.run(main())


def test_an_abandoned_statement_is_cancelled_and_a_broken_one_raises():
    endless = f"{NUMBERS} SELECT printf('%2000s', n) FROM numbers"
    with Server(arguments=["--sql-statements-max", "1"]) as server, millrace.Client(server.url) as client:
        # Each statement can start only after the one before it has been cancelled.
        next(client.stream_sql(endless))
        with client.stream_sql(endless) as closed:
            next(closed)
        with pytest.raises(millrace.Closed):
            list(closed)
        rows = client.stream_sql(endless)
        next(rows)
        server.kill()
        with pytest.raises(millrace.IncompleteResult):
            list(rows)


def test_a_ticket_pins_a_condition(own):
    with millrace.Client(own.url) as client:
        secret = client.create_token("root", ["admin"])["secret"]
    with millrace.Client(own.url, token=secret) as client:
        client.create_stream("s")
        client.append_many("s", [{"user": "ada"}, {"user": "bob"}])
        with urllib.request.urlopen(client.create_ticket("s", where="user = 'bob'")) as response:
            assert [record["value"] for record in json.load(response)["records"]] == [{"user": "bob"}]
