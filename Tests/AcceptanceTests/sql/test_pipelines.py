"""Windows and joins lose no ordered record, also behind other queries."""

import random
import time

import pytest

from sql_results import canonical_rows
from support.query_api import append, create, rows, wait_for, wait_for_records
from support.server import LONG, drawn_seed

COUNT = "SELECT :start AS start, count(*) AS n FROM {}"


@pytest.fixture
def server(fresh):
    server = fresh().start()
    for name, shards in (("a", 1), ("b", 1), ("wide", 2)):
        assert server.request("PUT", f"/v1/streams/{name}", {"shards": shards}).status == 201
    return server


def post(server, path):
    assert server.request("POST", f"/v1/{path}").status == 200


def settle(server, *queries):
    for query in queries:
        status = wait_for(server, f"/v1/queries/{query}", lambda s: (s["state"], s["lag"]) == ("running", "0"))
    return status


def results(server, stream, count):
    return [list(record["value"].values()) for record in wait_for_records(server, stream, count)]


def test_a_window_waits_for_a_shard_that_an_upstream_query_merges(server):
    create(server, "queries", "rename", "SELECT at AS ts FROM wide", into="a")
    create(server, "queries", "copy", "SELECT * FROM a", into="b")
    create(server, "queries", "count", COUNT.format("b"), into="out", window={"size": "1m"}, time="ts", idle=None,
           lateness="2s")
    for shard, minute in [(0, 0), (1, 0), (0, 1), (0, 2), (0, 3), (1, 1), (1, 2), (1, 3)]:
        append(server, "wide", [{"at": minute * 60_000 + 30_000}], shard=shard)
        settle(server, "rename", "copy", "count")
        time.sleep(0.25)
    assert results(server, "out", 3) == [[0, 2], [60_000, 2], [120_000, 2]]


def test_a_paused_upstream_query_holds_the_watermark(server):
    create(server, "queries", "copy", "SELECT * FROM a", into="b")
    append(server, "a", [{"ts": 1}])
    wait_for_records(server, "b", 1)
    post(server, "queries/copy:pause")
    wait_for(server, "/v1/queries/copy", lambda status: status["state"] == "paused")
    append(server, "a", [{"ts": 2}])
    create(server, "queries", "count", COUNT.format("b"), into="out", window={"size": "10ms"}, time="ts", idle="10ms",
           lateness="0s")
    create(server, "views", "total", "SELECT count(*) AS n FROM b")
    for response in (server.get("/v1/views/total/rows"), server.request("POST", "/v1/sql", "SELECT * FROM total")):
        assert response.json["code"] == "view_stopped" and "fresh=false" in response.json["detail"], response
    settle(server, "count")
    time.sleep(0.5)
    post(server, "queries/copy:resume")
    assert rows(server, "total") == {"[]": {"n": 2}}
    assert results(server, "out", 1) == [[0, 2]]


def test_a_window_waits_for_the_open_windows_of_an_upstream_query(server):
    append(server, "a", [{"ts": 1}, {"ts": 11}])
    create(server, "queries", "short", COUNT.format("a"), into="b", window={"size": "10ms"}, time="ts", idle=None,
           lateness="0s")
    create(server, "queries", "long", "SELECT sum(n) FROM b", into="out", window={"size": "100ms"}, time="start",
           idle="10ms", lateness="0s")
    wait_for_records(server, "b", 1)
    settle(server, "long")
    time.sleep(0.5)
    append(server, "a", [{"ts": 500}])
    assert results(server, "out", 1) == [[2]]


def test_a_record_counts_while_its_session_or_interval_is_open(server):
    timing = {"time": "ts", "idle": None, "lateness": "0s"}
    create(server, "queries", "sessions", "SELECT :start, count(*) FROM a", into="out",
           window={"gap": "100ms", "where": "id > 0"}, **timing)
    create(server, "queries", "unpaid", "SELECT a.id FROM a WHERE NOT EXISTS (SELECT 1 FROM b WHERE b.id = a.id)",
           into="unpaid", join={"b": {"before": "0s", "after": "1s"}}, **timing)
    for stream, number, ts in [("b", 4, 20), ("a", 1, 0), ("a", 2, 90), ("a", 3, 180), ("b", 0, 300), ("a", 4, 10),
                               ("b", 1, 5), ("a", 0, 270), ("a", 5, 360)]:
        append(server, stream, [{"id": number, "ts": ts}])
        settle(server, "sessions", "unpaid")
    post(server, "streams/a:close")
    post(server, "streams/b:close")
    assert results(server, "out", 2) == [[0, 4], [360, 1]]
    assert results(server, "unpaid", 3) == [[2], [3], [5]]


def test_an_immediate_join_writes_each_match_once_without_a_watermark(server):
    rng, sent = random.Random(drawn_seed()), {"a": [], "b": []}
    create(server, "queries", "join", "SELECT a.n, b.n AS m FROM a JOIN b ON a.k = b.k", into="out", time="ts",
           lateness="1h", join={"b": {"before": "2ms", "after": "5ms", "immediate": True}})
    for number in range(60):
        stream, record = rng.choice("ab"), {"n": number, "k": rng.randrange(3), "ts": rng.randrange(12)}
        append(server, stream, [record], key="n")
        sent[stream].append(record)
    expected = [[a["n"], b["n"]] for a in sent["a"] for b in sent["b"]
                if a["k"] == b["k"] and -2 <= b["ts"] - a["ts"] <= 5]
    settle(server, "join")
    assert sorted(results(server, "out", len(expected))) == expected
    assert all(record["key"] == str(record["value"]["n"]) for record in server.read_all("out"))


@pytest.mark.parametrize("size, expected", [
    ("1d", [["2025-03-28T23", 24, 1], ["2025-03-29T23", 23, 2], ["2025-03-31T22", 24, 1]]),
    ("1w", [["2025-03-23T23", 167, 3], ["2025-03-30T22", 168, 1]]),
    ("1mo", [["2025-02-28T23", 743, 3], ["2025-03-31T22", 720, 1]])])
def test_windows_follow_the_local_calendar(server, size, expected):
    append(server, "a", [{"ts": f"2025-03-{day}:30:00Z"} for day in ("29T22", "29T23", "30T21", "31T22")])
    post(server, "streams/a:close")
    create(server, "queries", "q", "SELECT substr(iso(:start), 1, 13), (:end - :start) / 3600000, count(*) FROM a",
           into="out", window={"size": size, "zone": "Europe/Berlin"}, time="ts", lateness="2s")
    assert results(server, "out", len(expected)) == expected


def test_partial_aggregates_give_the_same_results_as_stored_records(server):
    """A subquery makes a window store its records."""
    rng = random.Random(drawn_seed())
    append(server, "a", [{"ts": rng.randrange(300), "k": rng.choice([None, "x", 2, [1]]), "flag": rng.random() < 0.5,
                          "v": rng.choice([None, -1, 3, 0.5]), "n": number} for number in range(80)])
    calls = ["count(*)", "sum(v)", "avg(v)", "total(v)", "min(v)", "max(k)", "first(v)", "last(k)", "min_by(v, n)",
             "max_by(n, v)", "max_by(n, _time)", "count(DISTINCT k)", "avg(DISTINCT v)", "sum(n) FILTER (WHERE flag)"]
    for _ in range(300 if LONG else 30):
        terms = rng.sample(["k", "flag", "n % 3"], rng.randrange(3))
        columns = ", ".join([*terms, *rng.sample(calls, 3), ":start", "sum(n * n) AS rank"])
        clauses = (rng.choice(["", " WHERE v > 1"]) + (" GROUP BY " + ", ".join(terms) if terms else "")
                   + rng.choice(["", " HAVING count(v) > 1", " ORDER BY rank DESC, min(n) LIMIT 2"]))
        window = rng.choice([{"size": "20ms"}, {"size": "50ms", "every": "20ms"}, {"gap": "9ms", "by": "flag"}])
        found = [server.request("POST", "/v1/sql", {"sql": f"SELECT {columns}, {one} FROM a{clauses}", "time": "ts",
                                                    "window": window}).json["rows"]
                 for one in ("1", "(SELECT 1)")]
        assert canonical_rows(found[0]) == canonical_rows(found[1]), (columns, clauses, window)
    create(server, "queries", "q", "SELECT flag FROM a GROUP BY flag", into="out", window={"size": "1d"}, time="ts",
           lateness="2s")
    assert settle(server, "q")["state_rows"] == "2"
    post(server, "streams/a:close")
    assert str(results(server, "out", 2)) == "[[False], [True]]"


def test_a_large_result_is_written_in_parts_across_a_crash(server):
    append(server, "a", [{"n": number, "ts": 0} for number in range(700)])
    post(server, "streams/a:close")
    create(server, "queries", "q", "SELECT n, printf('%100000d', n) FROM a", into="b", window={"size": "1d"}, time="ts",
           lateness="2s")
    wait_for(server, "/v1/queries/q", lambda status: status["records_out"] != "0")
    server.kill()
    server.start()
    wait_for(server, "/v1/queries/q", lambda status: int(status["records_out"]) >= 700)
    assert server.request("POST", "/v1/sql", "SELECT count(*), sum(n = _offset) FROM b").json["rows"] == [[700, 700]]


STRICT = {"time": "ts", "idle": None, "lateness": "0s"}


def send_slowly(server, queries, events):
    """Gives a watermark that is too eager the time to advance after each event."""
    for stream, record in events:
        append(server, stream, [record])
        settle(server, *queries)
        time.sleep(0.25)


def count_seconds(server):
    create(server, "queries", "count", COUNT.format("middle"), into="out", window={"size": "1s"}, **STRICT)


@pytest.mark.parametrize("side, immediate", [("a", True), ("b", False)])
def test_a_window_waits_for_the_earlier_results_of_a_join(server, side, immediate):
    create(server, "queries", "join", f"SELECT {side}.ts FROM a JOIN b ON a.k = b.k", into="middle",
           join={"b": {"before": "10s", "after": "10s", "immediate": immediate}}, **STRICT)
    count_seconds(server)
    other = "b" if side == "a" else "a"
    events = [(side, 1, 0), (side, 2, 2000), (other, 2, 3000), (other, 1, 9000), (side, 3, 14_000), (other, 4, 14_000),
              (side, 5, 50_000), (other, 5, 50_000), (side, 6, 90_000), (other, 7, 90_000)]
    send_slowly(server, ["join", "count"], [(stream, {"k": k, "ts": ts}) for stream, k, ts in events])
    assert results(server, "out", 2) == [[0, 1], [2000, 1]]


@pytest.mark.parametrize("bound, expected", [("start", [[0, 1], [2000, 1]]), ("end", [[5000, 1], [15_000, 1]])])
def test_a_window_waits_for_a_long_session(server, bound, expected):
    create(server, "queries", "visits", f"SELECT :{bound} AS ts, count(*) FROM a", into="middle",
           window={"gap": "3s", "by": "k"}, **STRICT)
    count_seconds(server)
    events = [(1, 0), (2, 2), *((1, second) for second in range(2, 13, 2)), (3, 50), (4, 90)]
    send_slowly(server, ["visits", "count"], [("a", {"k": k, "ts": second * 1000}) for k, second in events])
    assert results(server, "out", 2) == expected


def test_a_window_waits_for_the_slower_of_two_writers_but_not_for_a_filter(server):
    for name in "ab":
        create(server, "queries", name, f"SELECT ts FROM {name} WHERE ts < 9000", into="middle")
    count_seconds(server)
    events = [("a", 0), ("b", 0), ("a", 1000), ("a", 5000), ("b", 1000), ("b", 9000)]
    send_slowly(server, ["a", "b", "count"], [(stream, {"ts": ts}) for stream, ts in events])
    assert results(server, "out", 2) == [[0, 2], [1000, 2]]
    post(server, "queries/a:pause")
    [problem] = wait_for(server, "/v1/problems", lambda page: page["items"])["items"]
    assert problem["action"]["requests"][0]["path"] == "/v1/queries/a:resume"


def test_keep_waits_for_a_paused_upstream_query(server):
    create(server, "queries", "copy", "SELECT * FROM a", into="b")
    create(server, "views", "v", "SELECT k, count(*) AS n FROM b GROUP BY k", keep="1h")
    append(server, "a", [{"k": 1}])
    rows(server, "v")
    post(server, "queries/copy:pause")
    wait_for(server, "/v1/queries/copy", lambda status: status["state"] == "paused")
    append(server, "a", [{"k": 1}])
    assert server.request("PATCH", "/v1/views/v", {"keep": "1ms"}).status == 200
    time.sleep(0.6)
    post(server, "queries/copy:resume")
    assert [record["value"] and record["value"]["n"] for record in wait_for_records(server, "v", 3)] == [1, 2, None]


def test_many_views_of_one_stream_catch_up_without_a_reader(server):
    for number in range(12):
        create(server, "views", f"v{number}", "SELECT count(*) AS n FROM a")
    for _ in range(30):
        append(server, "a", [{}])
    assert rows(server, "v0") == {"[]": {"n": 30}}
    wait_for(server, "/v1/views/v1", lambda status: status["records_in"] == "30")
    assert server.read_all("v1")[-1]["value"] == {"n": 30}
