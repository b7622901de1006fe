"""Times in SQL, compared with Python's time zones, with SQLite's date functions and with DuckDB."""

import datetime
import json
import random
import re
import sqlite3
import time
import zoneinfo

import pytest

from ageing.clock import FastClock
from sql_results import error, rows, run
from support import query_api
from support.server import drawn_seed

UTC = datetime.UTC
ZONES = ["Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "Asia/Kolkata", "America/Santiago",
         "Europe/Dublin"]


@pytest.fixture
def rng():
    return random.Random(drawn_seed())


def spelled(rng, moment):
    local = moment.astimezone(datetime.timezone(datetime.timedelta(minutes=rng.choice([0, 60, -300, 330]))))
    return rng.choice([
        local.isoformat(), local.isoformat(" ", "microseconds"), moment.strftime("%Y-%m-%dT%H:%M:%SZ"),
        moment.strftime("%Y-%m-%d %H:%M:%S+00"), moment.strftime("%Y/%m/%d %H:%M:%S"),
        moment.strftime("%Y%m%dT%H%M%SZ"), local.strftime("%a, %d %b %Y %H:%M:%S %z"),
        local.strftime("%d/%b/%Y:%H:%M:%S %z"), moment.strftime("%B %d, %Y %I:%M:%S %p"),
        moment.strftime("%Y-%m-%d %H:%M:%S UTC")])


def test_times_in_any_spelling_agree_with_duckdb(server, stream, rng):
    import duckdb

    start = datetime.datetime(2026, 3, 5, tzinfo=UTC)

    def moment():
        return start + datetime.timedelta(hours=rng.randrange(60), seconds=rng.choice([0, 0, 1799]))

    records = [(n, rng.randrange(4), moment(), moment()) for n in range(80)]
    server.append_lines(stream, [{"id": n, "g": g, "a": spelled(rng, a), "b": spelled(rng, b)} for n, g, a,
                                 b in records])
    database = duckdb.connect(config={"threads": 1, "autoload_known_extensions": False})
    database.execute(
        "CREATE TABLE s(id INTEGER, g INTEGER, a TIMESTAMP, b TIMESTAMP); CREATE MACRO ms(x) AS epoch_ms(x)")
    database.executemany("INSERT INTO s VALUES (?, ?, ?, ?)",
                         [(n, g, a.replace(tzinfo=None), b.replace(tzinfo=None)) for n, g, a, b in records])
    for _ in range(60):
        bound, op = moment(), rng.choice(["<", "<=", ">", ">="])
        template = rng.choice([
            f"SELECT id FROM {{s}} WHERE (a) {rng.choice([op, '=', '<>'])} ({{t}}) ORDER BY id",
            f"SELECT id FROM {{s}} WHERE a {op} b ORDER BY id",
            f"SELECT id FROM {{s}} WHERE {{ms}} {op} coalesce(b, a) ORDER BY id",
            "SELECT id FROM {s} WHERE a BETWEEN {t} AND b ORDER BY id",
            "SELECT id FROM {s} ORDER BY a DESC, id",
            f"SELECT id FROM {{s}} WHERE (a, id) {op} ({{t}}, 40) ORDER BY id",
            "SELECT x.id, y.id FROM {s} x LEFT JOIN {s} y ON y.a = date_trunc('hour', x.b) ORDER BY 1, 2",
            "SELECT x.id, n FROM {s} x JOIN (SELECT date_trunc('hour', b) AS h, count(*) AS n FROM {s} GROUP BY 1) y "
            "ON y.h = x.a ORDER BY 1",
            "SELECT id, rank() OVER (PARTITION BY g ORDER BY a) FROM {s} ORDER BY id",
            "SELECT g, ms(min(a)), ms(max(b)), ms(max_by(a, a)) FROM {s} GROUP BY g ORDER BY g",
            "SELECT {difference} FROM {s} ORDER BY id",
            f"SELECT x.id, count(*) FROM {{s}} x JOIN {{s}} y ON y.g = x.g AND y.a {op} x.b GROUP BY 1 ORDER BY 1",
            f"SELECT ms(date_trunc('{rng.choice(['hour', 'day', 'week', 'month'])}', a)) FROM {{s}} ORDER BY id",
        ])
        text, typed = f"'{spelled(rng, bound)}'", f"TIMESTAMP '{bound.replace(tzinfo=None)}'"
        expected = database.execute(template.format(s="s", t=typed, ms=typed, difference="ms(a) - ms(b)")).fetchall()
        sql = template.format(s=f'"{stream}"', t=text, ms=f"ms({text})", difference="a - b")
        assert rows(server, sql) == [list(row) for row in expected], sql
    database.close()


def test_buckets_and_local_times_agree_with_python(server, stream, rng):
    def moment():
        # Most changes of daylight saving time are in these months. The later years follow a rule instead of a table.
        month = datetime.datetime(rng.choice([2026, 2045]), rng.choice([3, 4, 9, 10, 11]), 1, tzinfo=UTC)
        return month + datetime.timedelta(minutes=30 * rng.randrange(31 * 48))

    cases = [(moment(), rng.choice(ZONES)) for _ in range(3000)]
    server.append_lines(stream, [{"t": int(at.timestamp() * 1000), "z": zone} for at, zone in cases])
    found = rows(server, "SELECT iso(t, z), datetime(t, z), tumble(t, '1d', z), ms(date_trunc('week', t, z)), "
                         f"tumble(t, '1mo', z), ms(datetime(t, z), z) FROM \"{stream}\" ORDER BY _offset")
    for (at, zone), row in zip(cases, found, strict=True):
        local = at.astimezone(zoneinfo.ZoneInfo(zone))
        day = local.replace(hour=0, minute=0, fold=0)
        starts = [day, day - datetime.timedelta(days=day.weekday()), day.replace(day=1), local.replace(fold=0)]
        assert row == [local.isoformat(timespec="milliseconds").replace("+00:00", "Z"),
                       local.strftime("%Y-%m-%d %H:%M:%S"), *(start.timestamp() * 1000 for start in starts)], (at, zone)
    unknown = server.request("POST", "/v1/sql", {"sql": "SELECT iso(0, 'Europe/Berlim')"})
    assert (unknown.status, unknown.json["position"]) == (422, "14")


def test_the_date_functions_agree_with_sqlite_where_it_has_a_result(server, rng):
    modifiers = ["'+1 day'", "'-36 hours'", "'+1.5 minutes'", "'+1 month'", "'-13 months'", "'+2 years'", "'+01:30'",
                 "'start of month'", "'start of year'", "'start of day'", "'weekday 3'", "'-7 seconds'"]
    calls = []
    for _ in range(400):
        moment = datetime.datetime(1990, 1, 1) + datetime.timedelta(seconds=rng.randrange(10**9))
        time = rng.choice([f"'{moment}'", f"'{moment.date()}'", f"'{moment.isoformat()}.250+02:00'",
                           f"'{moment.time()}'",
                           f"{rng.randrange(10**9)}, 'unixepoch'", f"{rng.randrange(2440000, 2470000)}.25"])
        function = rng.choice(["date(", "time(", "datetime(", "julianday(", "unixepoch(",
                               "strftime('%j %w %W %f %s %%', "])
        calls.append(function + ", ".join([time, *rng.sample(modifiers, rng.randrange(3))]) + ")")
    sql = "SELECT " + ", ".join(calls)
    expected = sqlite3.connect(":memory:").execute(sql).fetchone()
    assert dict(zip(calls, rows(server, sql)[0], strict=True)) == dict(zip(calls, expected, strict=True))


def test_what_is_not_clearly_a_time_causes_an_error_or_a_warning(server, stream):
    server.append_lines(stream, [{"us": "03/05/2026", "at": "2026-03-05T10:00:00Z", "seconds": 1772712000,
                                  "n": 20260305}])
    for expression, warning in [
        ("us > '2026-01-01'", "ambiguous"), ("at > '03/05/2026'", "ambiguous"),
        ("date(at, 'localtime')", "Name a zone"), ("_time - seconds", "seconds"),
    ]:
        assert warning in " ".join(run(server, f'SELECT {expression} FROM "{stream}"')["warnings"]), expression
    for expression, message in [
        ("date(us)", "ambiguous"), ("date(n)", "not a time"), ("date(at, '1 fortnight')", "modifier"),
        ("strftime('YYYY-MM', at)", "format"), ("strftime('%Q', at)", "format"), ("at + 3600", "ms(at)"),
        ("_time > 1772712000", "seconds"), ("strftime('%H', at) > 9", "CAST"), ("_time < 2099-03-05", "subtraction"),
    ]:
        assert message in error(server, f'SELECT {expression} FROM "{stream}"'), expression
    units = "(SELECT value FROM json_each('[1772712000, 1772712000000, 1772712000000000, 1772712000000000000]'))"
    assert rows(server, f"SELECT DISTINCT iso(value), value > ms('2026-03-05') FROM {units}") == [
        ["2026-03-05T12:00:00.000Z", 1]]
    sql = ("SELECT date(seconds), date(seconds * 1000), date(at) - '2026-03-01', at + ms('1s') - ms(at) "
           f'FROM "{stream}"')
    assert rows(server, sql) == [["2026-03-05", "2026-03-05", 4, 1000]]


def test_one_instant_is_equal_in_every_spelling(server, stream):
    utc = "2026-03-05T07:00:00Z"
    server.append(stream, {"at": "2026-03-05T12:00:00+05:00", "utc": utc, "millis": 1772694000000})
    table = f'"{stream}"'
    for condition in [
        "at = utc", f"at = (SELECT max(utc) FROM {table})", f"at IN (SELECT utc FROM {table})",
        f"at IN (VALUES ('{utc}'))", "utc BETWEEN at AND at + ms('1h')", "at + ms('1h') > '2026-03-05 07:59'",
        "at < unixepoch('2026-03-06')", "date('2026-03-05', 'America/New_York') = '2026-03-05'",
        "at = 'Thu Mar 05 2026 08:00:00 GMT+0100 (Central European Standard Time)'",
        f"EXISTS (SELECT 1 FROM {table} a JOIN {table} b ON a.millis = b.millis AND b.utc < a.at + ms('1s'))",
    ]:
        assert rows(server, f"SELECT count(*) FROM {table} WHERE {condition}") == [[1]], condition
    for parameter in ["?", "?1", "$1", ":at"]:
        body = {"sql": f"SELECT count(*) FROM {table} WHERE at = {parameter}", "params": [utc]}
        assert server.request("POST", "/v1/sql", body).json["rows"] == [[1]], parameter
    later = "2026-03-05T08:00:00Z"
    assert rows(server, f"SELECT at FROM {table} UNION SELECT '{later}' ORDER BY at DESC LIMIT 1") == [[later]]
    assert "spell times differently" in error(server, f"SELECT 1 FROM {table} a JOIN {table} b ON a.at = b.utc")
    assert "seconds" in error(server, f"SELECT millis > unixepoch('2030-01-01') - 60 FROM {table}")


def test_the_newest_records_come_from_the_tail_in_reverse_order(server, name, rng):
    server.create(name, {"shards": 3})
    for batch in range(12):
        lines = "".join(json.dumps({"n": batch * 1000 + n}) + "\n" for n in range(rng.choice([1, 100, 900])))
        server.append(name, lines, {"Content-Type": "application/x-ndjson"}, rng.randrange(3), raw=True)
    records = rows(server, f'SELECT _time, _offset, n FROM "{name}"')
    for _ in range(40):
        limit, skipped, step = rng.choice([1, 3, 70, 500]), rng.choice([0, 0, 90]), rng.choice([1, 1, 7, 400])
        before = rng.choice([2**60, rng.choice(records)[0]])
        order, key = rng.choice([
            ("_time DESC", lambda row: (-row[0], -row[1])), ("1 DESC, n", lambda row: (-row[0], row[2])),
            ("_offset DESC, n", lambda row: (-row[1], row[2]))])
        sql = (f'SELECT _time, _offset, n FROM "{name}" WHERE n % {step} = 0 AND _time <= {before} '
               f"ORDER BY {order} LIMIT :limit OFFSET {skipped}")
        expected = sorted((row for row in records if row[2] % step == 0 and row[0] <= before), key=key)
        assert list(map(key, rows(server, sql, {"limit": limit}))) == list(map(key, expected[skipped:][:limit])), sql
    assert int(run(server, f'SELECT * FROM "{name}" ORDER BY _time DESC LIMIT 3')["scanned"]["records"]) <= 3 * 64


def test_the_records_of_one_request_keep_their_order(server, stream):
    server.append_lines(stream, [{"id": 1, "n": n} for n in range(5)])
    for sql, expected in [
        ("SELECT max_by(n, _time), min_by(n, (_time)) FROM S GROUP BY id", [[4, 0]]),
        ("SELECT n FROM (SELECT *, max(_time) FROM S GROUP BY id)", [[4]]),
        ("SELECT max_by(n, t) FROM (SELECT n, iso(_time) AS t FROM S)", [[4]]),
        ("SELECT n FROM (SELECT n, row_number() OVER (PARTITION BY id ORDER BY _time DESC) r FROM S) WHERE r = 1",
         [[4]]),
        ("WITH c AS (SELECT n, _time AS t FROM S) SELECT n FROM c ORDER BY t DESC LIMIT 2", [[4], [3]]),
        ("SELECT n FROM (SELECT n, _time FROM S ORDER BY _time DESC LIMIT 2) ORDER BY _time", [[3], [4]]),
        ("SELECT DISTINCT rank() OVER (ORDER BY _time DESC) FROM S", [[1]]),
    ]:
        assert rows(server, sql.replace("FROM S", f'FROM "{stream}"')) == expected, sql


def test_views_compute_with_times_like_statements(server, stream):
    server.append_lines(stream, [{"at": "2026-03-28T23:30:00Z", "status": "paid", "price": 19.9}] * 500)
    sql = (
        "SELECT date_trunc('day', at, 'Europe/Berlin') AS day, max_by(status, _time) AS status, sum(price) AS total, "
           f"max(at) - min(at) AS span, round(stddev(price), 6) AS spread FROM \"{stream}\" "
           "WHERE at > datetime('2026-03-28 23:00:00') GROUP BY day HAVING max(_time) > '2020-01-01'")
    query_api.create(server, "views", f"{stream}-days", sql=sql)
    server.append_lines(stream, [{"at": "2026-03-28 22:00:00-05", "status": status, "price": 19.9}
                                 for status in ["paid"] * 499 + ["shipped"]])
    expected = [["2026-03-29T00:00:00.000+01:00", "shipped", 19900, 12_600_000, 0]]
    assert rows(server, sql) == expected
    assert server.request("POST", "/v1/sql?fresh=true",
                          {"sql": f'SELECT * FROM "{stream}-days"'}).json["rows"] == expected
    server.request("DELETE", f"/v1/views/{stream}-days")


def test_first_and_last_follow_append_order_across_shards(server, name):
    server.create(name, {"shards": 4})
    sql = f'SELECT first(n) AS f, last(n) AS l FROM "{name}"'
    for number, shard in enumerate([3, 0, 2, 1, 0]):
        server.append(name, {"n": number or None}, shard=shard)
        time.sleep(0.003)
    query_api.create(server, "views", f"{name}-span", sql)
    assert rows(server, sql) == rows(server, f'SELECT * FROM "{name}-span"') == [[1, 4]]
    server.request("DELETE", f"/v1/views/{name}-span")


def test_views_follow_the_start_of_the_day_and_of_the_month(fresh, tmp_path, rng):
    clock, day = FastClock(tmp_path), datetime.timedelta(days=1)
    server = fresh(environment=clock.environment).start()
    server.create("s")
    conditions = [
        "at >= date_trunc('month', now())", "at::date = current_date", "at < current_date - 3",
        "at >= date_trunc('month', now()) - interval '1 month' AND at < date_trunc('month', current_date)",
        "at > tumble(now(), '1w', 'Europe/Berlin')", "at > current_timestamp - interval '5 days'"]
    # No boundary is near the hour at which the test compares.
    clock.leap((6 * 3600 - int(clock.now)) % 86_400)
    today = datetime.datetime.fromtimestamp(clock.now, UTC).replace(hour=12, minute=0, second=0, microsecond=0)
    query_api.append(server, "s", [{"at": (today + n * day).isoformat()} for n in range(-70, 70)])
    statements = [f"SELECT count(*), min(at), max(at) FROM s WHERE {condition}" for condition in conditions]
    for index, sql in enumerate(statements):
        query_api.create(server, "views", f"v{index}", sql)
    for _ in range(10):
        # A statement's worker has the real clock.
        now = f"timestamptz '{datetime.datetime.fromtimestamp(clock.now, UTC)}'"
        for index, sql in enumerate(statements):
            fixed = re.sub(r"now\(\)|current_timestamp", now, sql).replace("current_date", f"({now})::date")
            found = query_api.rows(server, f"v{index}")
            assert [list(row.values()) for row in found.values()] == rows(server, fixed), sql
        server.kill()
        clock.leap(rng.choice([1, 1, 6, 13]) * 86_400)
        server.start()
