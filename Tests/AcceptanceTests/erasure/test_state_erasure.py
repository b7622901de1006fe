"""Erased keys leave the state of tables, views and queries, and all other rows stay."""

import collections
import concurrent.futures
import json
import random
import re
import threading

import pytest

from support import erased_stream
from support.cli import Cli
from support.erased_stream import AT_ONCE, file_contents
from support.monitoring import conforming
from support.polling import until
from support.query_api import append, change, create, rows, wait_for, wait_for_records
from support.server import LONG, drawn_seed
from support.tokens import Tokens, bearer

CITIES = ["Oslo", "Rome", "Lima"]
MARKERS = [re.compile(rb"tag-\d+\."), re.compile(rb"once-\d+\.")]
DAY = {"time": "at", "lateness": "2s", "idle": None}


def grouped(records, key):
    groups = collections.defaultdict(list)
    for record in records:
        groups[key(record)].append(record)
    return groups


def totals(events, least=1, key=lambda event: event["who"]):
    return [
        {"who": group[0]["who"], "n": len(group), "tag": max(event["tag"] for event in group)}
        for group in grouped(events, key).values() if len(group) >= least]


def city_counts(records):
    return [{"city": city, "n": len(group)} for city, group in grouped(records, lambda one: one["city"]).items()]


def above_average(records, others):
    return [record for record in records if others and record["at"] * len(others) >= sum(one["at"] for one in others)]


RECENT = "events WHERE _time > now() - ms('7d')"
TOTALS = "SELECT _key AS who, count(DISTINCT tag) AS n, max(tag) AS tag FROM events"
CITY_COUNTS = "SELECT city, count(*) AS n FROM {} GROUP BY city"
# Each view has its statement, its settings, and a function from the model to its rows.
EVENT_VIEWS = {
    "totals": (f"{TOTALS} GROUP BY _key", {"keep": "30d"}, lambda model: totals(model.events)),
    "pairs": (f"{TOTALS} GROUP BY city, _key HAVING count(*) > 1", {}, lambda model: totals(
        model.events, 2, lambda event: (event["city"], event["who"]))),
    "top": (f"{TOTALS} GROUP BY _key ORDER BY tag DESC LIMIT 3", {}, lambda model: sorted(
        totals(model.events), key=lambda row: row["tag"])[-3:]),
    "current": ("SELECT * FROM events GROUP BY _key", {}, lambda model: list(
        {event["who"]: event for event in model.events}.values())),
    "refreshed": (CITY_COUNTS.format("events WHERE tag > ''"), {"refresh": "1h"}, lambda model: city_counts(
        model.events)),
    "recent": (CITY_COUNTS.format(RECENT), {}, lambda model: city_counts(model.events)),
    "recent-tags": (f"SELECT _key AS who, tag FROM {RECENT}", {}, lambda model: [
        {"who": event["who"], "tag": event["tag"]} for event in model.events]),
    "top-sum": (f"SELECT sum(n) AS n FROM ({TOTALS} GROUP BY _key ORDER BY tag DESC LIMIT 3)", {}, lambda model: [
        {"n": sum(row["n"] for row in sorted(totals(model.events), key=lambda row: row["tag"])[-3:])}]),
}
VIEWS = {
    **EVENT_VIEWS,
    "untraced": (CITY_COUNTS.format("events"), {}, lambda model: city_counts(model.history)),
    "joined": ("SELECT o.user, u.tag FROM orders o LEFT JOIN users u ON u._key = o.user", {}, lambda model: [
        {"user": user, "tag": model.users.get(user, {}).get("tag")} for user in model.orders.values()]),
    "residents": (CITY_COUNTS.format("users"), {}, lambda model: city_counts(model.users.values())),
    "staged": (CITY_COUNTS.format("users WHERE tag > '' AND at >= (SELECT avg(at) FROM users)"), {}, lambda model: (
        city_counts(above_average(model.users.values(), model.users.values())))),
    # The average keeps the erased records, but the compared rows do not.
    "partly-traced": (CITY_COUNTS.format("events WHERE at >= (SELECT avg(at) FROM events)"), {}, lambda model: (
        city_counts(above_average(model.events, model.history)))),
    "stream-join": (CITY_COUNTS.format("(SELECT u.city FROM events e JOIN users u ON u._key = e.who)"), {},
                    lambda model: city_counts(model.users[e["who"]] for e in model.events if e["who"] in model.users)),
}
# The windows stay open until their input is closed.
QUERIES = {
    "panes": (f"{TOTALS} GROUP BY _key", {"window": {"size": "1d"}, "key": "who", **DAY}),
    "stored": (f"{TOTALS} GROUP BY _key HAVING median(at) >= 0", {"window": {"size": "1d"}, **DAY}),
    "sessions": (f"{TOTALS} GROUP BY _key", {"window": {"gap": "1d", "by": "_key"}, **DAY}),
}


def ordered(values):
    return sorted(values, key=lambda value: json.dumps(value, sort_keys=True))


def traces(server, markers):
    """Returns the markers that each file still has."""
    found = {
        name: markers & {match.decode() for pattern in MARKERS for match in pattern.findall(data)}
        for name, data in file_contents(server.directory / "data")}
    return {name: left for name, left in found.items() if left}


def erase(server, path, body, query=""):
    response = until(
        lambda: server.request("POST", f"{path}:erase{query}", body), accept=lambda answer: answer.status != 503)
    assert response.status == 200, response
    return response.json


def wait_done(server, path, result):
    erased_stream.wait_done(server, f"{path}/erasures/{result['erasure']['id']}")


class Pipeline:
    def __init__(self, server, views):
        self.server, self.views = server, views
        self.events, self.history, self.users, self.orders = [], [], {}, {}
        self.tags, self.erased, self.count = collections.defaultdict(set), set(), 0
        server.create("events", {"shards": 2})
        server.create("users", {"table": True, "shards": 2})
        server.create("orders", {"table": True})
        for name, (sql, settings, _) in views.items():
            create(server, "views", name, sql, **settings)
        for name, (sql, settings) in QUERIES.items():
            create(server, "queries", name, sql, into=f"{name}.out", **settings)

    def record(self, stream, who, city):
        self.count += 1
        tag = f"tag-{self.count:06}."
        self.tags[stream, who].add(tag)
        return {"who": who, "tag": tag, "city": city, "at": self.count}

    def add_events(self, people):
        events = [self.record("events", who, city) for who, city in people]
        append(self.server, "events", events, key="who")
        self.events += events
        self.history += events

    def check(self):
        for name, (_, _, expected) in self.views.items():
            found = rows(self.server, name)
            assert ordered(found.values()) == ordered(expected(self)), name
            mirror = {record["key"]: record["value"] for record in self.server.read_all(name)}
            assert {key: value for key, value in mirror.items() if value is not None} == found, name
        assert rows(self.server, "users") == self.users
        for name in QUERIES:
            wait_for(self.server, f"/v1/queries/{name}", lambda status: status["lag"] == "0")

    def check_windows(self):
        assert self.server.request("POST", "/v1/streams/events:close").status == 200
        expected = totals(self.events)
        for name in QUERIES:
            found = wait_for_records(self.server, f"{name}.out", len(expected))
            assert ordered(record["value"] for record in found) == ordered(expected), name


def test_random_erasures_leave_the_rows_of_a_model_and_no_bytes(fresh):
    draw = random.Random(drawn_seed())
    server = fresh(*AT_ONCE).start()
    model = Pipeline(server, VIEWS)
    people = ["ann", "7", 'a"b', '"q"', "[1]", "null", "é,]"]
    for turn in range(12 if LONG else 3):
        once = f"once-{turn}."
        model.add_events((who, draw.choice(CITIES)) for who in draw.choices(people, k=30) + [once] * 4)
        users = {who: model.record("users", who, draw.choice(CITIES)) for who in draw.sample(people, 5)}
        orders = {f"o{draw.randrange(20)}": draw.choice(people) for _ in range(8)}
        change(server, "users", users.items())
        change(server, "orders", [(key, {"user": user}) for key, user in orders.items()])
        model.users |= users
        model.orders |= orders
        model.check()
        if draw.random() < 0.5:
            for stream in ("events", "users"):
                assert server.request("POST", f"/v1/streams/{stream}:trim", {"before": "tail"}).status == 200
        paused = [f"views/{name}" for name in draw.sample(list(VIEWS), 3)] + [f"queries/{draw.choice(list(QUERIES))}"]
        for path in paused:
            assert server.request("POST", f"/v1/{path}:pause").status == 200
        results = {}
        for stream, keys in [("events", [once, draw.choice(people)]), ("users", draw.sample(people, 2))]:
            results[stream] = erase(server, f"/v1/streams/{stream}", {"keys": keys, "cascade": True})
            model.erased.update({once}, *(model.tags.pop((stream, key), ()) for key in keys))
            if stream == "users":
                model.users = {key: user for key, user in model.users.items() if key not in keys}
            else:
                model.events = [event for event in model.events if event["who"] not in keys]
                model.add_events([(keys[1], "Oslo")])
        if draw.random() < 0.6:
            draw.choice([server.kill, server.stop])()
            server.start()
        for stream, result in results.items():
            wait_done(server, f"/v1/streams/{stream}", result)
        assert traces(server, model.erased) == {}
        for path in paused:
            assert server.request("POST", f"/v1/{path}:resume").status == 200
        model.check()
    model.check_windows()


def test_records_that_are_appended_during_an_erasure_are_kept(fresh):
    server = fresh(*AT_ONCE).start()
    model = Pipeline(server, EVENT_VIEWS)
    model.add_events([("ann", "Oslo"), ("bob", "Rome")])
    is_done = threading.Event()

    def write():
        # On a busy machine, the low-priority workers need minutes to process and retract a larger backlog.
        while not is_done.is_set() and model.count < 150:
            model.add_events([("ann", "Oslo")])

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            erase(server, "/v1/streams/events", {"key": "ann", "cascade": True})
        finally:
            is_done.set()
        writer.result()
    model.events = [record["value"] for record in server.read_all("events")]
    model.check()
    model.check_windows()


@pytest.mark.parametrize("sql, key, left", [
    ("SELECT count(DISTINCT tag) AS n FROM events GROUP BY mail", "once-1.", [{"n": 1}]),
    ("SELECT count(*) AS n, max(tag) AS tag FROM events", "[]", [{"n": 0, "tag": None}]),
    ("SELECT mail, tag FROM events ORDER BY tag LIMIT 2", "[0,0]", [{"mail": "bob", "tag": "tag-2."}]),
    ("SELECT count(*) AS n FROM (SELECT mail FROM events UNION ALL SELECT mail FROM events) GROUP BY mail", "once-1.",
     [{"n": 2}]),
], ids=["grouped", "total", "top-records", "staged"])
def test_a_row_is_erased_by_its_own_key_with_its_history(fresh, sql, key, left):
    server = fresh(*AT_ONCE).start()
    server.create("events")
    create(server, "views", "v", sql)
    append(server, "events", [{"mail": "once-1.", "tag": "tag-1."}, {"mail": "bob", "tag": "tag-2."}], key="mail")
    before = rows(server, "v")
    preview = conforming(erase(server, "/v1/views/v", {"key": key}, "?dry_run=true"), "/v1/views/{view}:erase", "post")
    assert (preview["rows"], "erasure" in preview, rows(server, "v")) == ("1", False, before)
    source = erase(server, "/v1/streams/events", {"key": "once-1."})
    result = conforming(erase(server, "/v1/views/v", {"key": key}), "/v1/views/{view}:erase", "post")
    assert list(rows(server, "v").values()) == left
    server.kill()
    server.start()
    wait_done(server, "/v1/views/v", result)
    wait_done(server, "/v1/streams/events", source)
    assert traces(server, {"once-1.", "tag-1."}) == {}
    assert list(rows(server, "v").values()) == left
    assert [record["value"] for record in server.read_all("v")] == left


def test_a_cascade_retracts_retimed_and_deferred_records_and_names_what_stages_keep(fresh):
    server = fresh(*AT_ONCE).start()
    server.create("events")
    server.create("users", {"table": True})
    views = {
        "aged": "SELECT count(*) AS n FROM events WHERE _time < now() - 200",
        "deferred": "SELECT json(u.doc) AS doc, e.tag FROM events e JOIN users u ON u._key = e.who",
        "union": "SELECT count(*) AS n FROM (SELECT who FROM events UNION ALL SELECT who FROM events)",
    }
    for name, sql in views.items():
        create(server, "views", name, sql)
    change(server, "users", [("once-1.", {"doc": "{"}), ("bob", {"doc": "{"})])
    assert rows(server, "deferred") == {}
    append(server, "events", [{"who": "once-1.", "tag": "tag-1."}, {"who": "bob", "tag": "tag-2."}], key="who")
    until(lambda: list(rows(server, "aged").values()) == [{"n": 2}])
    assert (rows(server, "deferred"), list(rows(server, "union").values())) == ({}, [{"n": 4}])
    result = erase(server, "/v1/streams/events", {"key": "once-1.", "cascade": True})
    reasons = {copy.get("name"): json.dumps(copy) for copy in result["copies"]}
    assert "aged" not in reasons and "cannot be traced" in reasons["union"]
    change(server, "users", [("once-1.", {"doc": "1"}), ("bob", {"doc": "2"})])
    assert [row["tag"] for row in rows(server, "deferred").values()] == ["tag-2."]
    assert [list(rows(server, name).values()) for name in ("aged", "union")] == [[{"n": 1}], [{"n": 4}]]


def test_a_failed_view_erases_a_row_and_a_later_record_starts_it_again(fresh):
    server = fresh().start()
    server.create("events")
    create(server, "views", "v", "SELECT count(*) AS n FROM events GROUP BY mail", dead_letter={"stream": "dead"})
    append(server, "events", [{"mail": "7"}, {"mail": "7"}, {"mail": "bob"}])
    assert rows(server, "v") == {'"7"': {"n": 2}, "bob": {"n": 1}}
    assert server.request("DELETE", "/v1/streams/dead?force=true").status == 204
    wait_for(server, "/v1/views/v", lambda status: status["state"] == "failed")
    erasure = erase(server, "/v1/views/v", {"key": "7"})["erasure"]
    status = conforming(server.get(f"/v1/views/v/erasures/{erasure['id']}").json, "/v1/views/{view}/erasures/{erasure}")
    assert status["state"] == "removing" and "--erase-interval" in status["waiting_for"][0]
    assert server.get("/v1/views/v/erasures/1").json["code"] == "erasure_not_found"
    assert [item["key"] for item in server.get("/v1/views/v/rows?fresh=false").json["items"]] == ["bob"]
    server.create("dead")
    append(server, "events", [{"mail": "7"}])
    assert server.request("POST", "/v1/views/v:resume").status == 200
    assert rows(server, "v")['"7"'] == {"n": 1}
    server.kill()
    server.start()
    assert rows(server, "v") == {'"7"': {"n": 1}, "bob": {"n": 1}}


def test_a_query_at_its_quota_finishes_an_erasure(fresh):
    server = fresh(*AT_ONCE).start()
    server.create("events")
    server.create("users")
    server.create("out", {"limits": {"stored_bytes": "100"}})
    change(server, "users", [("once-1.", {"tag": "tag-1."}), ("bob", {"tag": "tag-2."})])
    create(server, "queries", "q", "SELECT u.tag FROM events e JOIN users u ON u._key = e.who", into="out",
           join={"users": {"latest": True}})
    wait_for(server, "/v1/queries/q", lambda status: status["state_rows"] == "2")
    append(server, "events", [{"who": "bob"}] * 50)
    wait_for(server, "/v1/queries/q", lambda status: status["state"] == "failed")
    wait_done(server, "/v1/streams/users", erase(server, "/v1/streams/users", {"key": "once-1.", "cascade": True}))
    assert traces(server, {"once-1.", "tag-1."}) == {}
    assert server.request("PATCH", "/v1/streams/out", {"limits": {"stored_bytes": None}}).status == 200
    assert [record["value"] for record in wait_for_records(server, "out", 50)] == [{"tag": "tag-2."}] * 50


def test_a_view_whose_owner_is_at_its_quota_finishes_erasures(fresh, tmp_path):
    server = fresh(*AT_ONCE).start()
    server.create("events")
    tokens = Tokens(server.port, tmp_path / "foreign")
    owner = tokens.make("owner", ["queries:manage:*", "streams:read:*", "streams:append:v"])
    admin = tokens.make("operator", ["admin"])
    request = server.request
    assert request("PUT", "/v1/views/v", {"sql": f"{TOTALS} GROUP BY _key"}, bearer(owner)).status == 201
    server.request = lambda method, path, body=None, headers=None, **options: request(
        method, path, body, {**(headers or {}), **bearer(admin)}, **options)
    append(server, "events", [{"who": f"once-{n}.", "tag": f"tag-{n}."} for n in range(9)], key="who")
    assert len(rows(server, "v")) == 9
    assert server.request("PATCH", "/v1/tokens/owner", {"limits": {"stored_bytes": "1"}}).status == 200
    server.stop()
    server.start()
    append(server, "events", [{"who": "bob", "tag": "b"}], key="who")
    wait_for(server, "/v1/views/v", lambda status: status["state"] == "failed")
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        responses = list(pool.map(
            lambda n: server.request("POST", "/v1/streams/events:erase", {"key": f"once-{n}.", "cascade": True}),
            range(8)))
    for response in responses:
        assert response.status == 200, response
        wait_done(server, "/v1/streams/events", response.json)
    assert traces(server, {f"{word}-{n}." for word in ("once", "tag") for n in range(8)}) == {}
    assert [item["key"] for item in server.get("/v1/views/v/rows?fresh=false").json["items"]] == ["once-8."]


def test_a_quota_does_not_stop_a_partly_written_window_that_an_erasure_waits_for(fresh):
    server = fresh(*AT_ONCE).start()
    server.create("events")
    # The result has 42 MB, of which the first step writes 32 MiB.
    server.create("out", {"limits": {"stored_bytes": "38000000"}})
    pad = " || ".join(["max(pad)"] * 16)
    create(server, "queries", "q", f"SELECT _key AS who, count(*) AS n, {pad} AS pad FROM events "
           "GROUP BY _key", into="out", key="who", window={"size": "1d"}, **DAY)
    for n in range(130):
        append(server, "events", [{"who": f"once-{n}.", "at": n, "pad": "x" * 20_000}], key="who")
    assert server.request("POST", "/v1/streams/events:close").status == 200
    status = wait_for(server, "/v1/queries/q", lambda status: status["state"] == "failed")
    assert 0 < int(status["records_out"]) < 129
    response = server.request("POST", "/v1/streams/events:erase", {"key": "once-1.", "cascade": True})
    assert response.status == 200, response
    wait_done(server, "/v1/streams/events", response.json)
    assert len(server.read_all("out")) == 129 and traces(server, {"once-1."}) == {}


def test_the_header_of_a_cascade_has_no_effect_when_a_client_sends_or_copies_it(server, name, tmp_path):
    server.create(name)
    append(server, name, [{"who": "ann"}] * 2, key="who")
    marked = {"Record-Key": "ann", "Record-Header-Millrace-Erasure": "true"}
    assert server.append(name, "null", marked, raw=True).status == 200
    erase(server, f"/v1/streams/{name}", {"key": "bob", "cascade": True})
    Cli(tmp_path, server).run("streams", "copy", name, f"{name}.copy")
    for stream in (name, f"{name}.copy"):
        assert "millrace-erasure" in str(server.read_all(stream)[2]["headers"])
        create(server, "views", f"{stream}.v", f'SELECT count(*) AS n FROM "{stream}"')
        assert list(rows(server, f"{stream}.v").values()) == [{"n": 3}]


def next_step(result, name):
    return next(copy["next_step"] for copy in result["copies"] if copy.get("name") == name)


def rebuild(server, view, sql):
    assert server.request("PATCH", f"/v1/views/{view}?rebuild=true", {"sql": sql}).status == 200
    wait_for(server, f"/v1/views/{view}", lambda status: status["sql"] == sql and not status.get("replacement"))


def test_a_view_that_was_rebuilt_over_another_input_is_named_as_a_copy(fresh):
    server = fresh(*AT_ONCE).start()
    for stream, who in [("events", "once-1."), ("others", "bob")]:
        server.create(stream)
        append(server, stream, [{"who": who}], key="who")
    create(server, "views", "v", "SELECT count(*) AS n FROM events GROUP BY _key")
    assert list(rows(server, "v")) == ["once-1."]
    rebuild(server, "v", "SELECT count(*) AS n FROM others GROUP BY _key")
    server.stop()
    server.start()
    result = erase(server, "/v1/streams/events", {"key": "once-1.", "cascade": True})
    assert "/v1/views/v:erase" in next_step(result, "v")
    assert result["erasure"]["copies"] == [{"type": "view", "name": "v"}]
    wait_done(server, "/v1/streams/events", result)
    wait_done(server, "/v1/views/v", erase(server, "/v1/views/v", {"key": "once-1."}))
    assert traces(server, {"once-1."}) == {} and rows(server, "v") == {"bob": {"n": 1}}


def test_distinct_keys_are_forgotten_and_their_totals_stay(fresh):
    server = fresh(*AT_ONCE).start()
    server.create("events")
    single = "SELECT count(DISTINCT _key) AS n, count(DISTINCT friend) AS friends FROM events GROUP BY city"
    shared = single.replace(" FROM", ", count(DISTINCT _key) FILTER (WHERE city > '') AS m FROM")
    views = {"single": single, "shared": shared, "staged": f"SELECT sum(n) AS n FROM ({shared})"}
    for view, sql in views.items():
        create(server, "views", view, sql, **({"keep": "30d"} if view == "shared" else {}))
    # The values of Oslo fit into the group's list, and those of Rome do not.
    events = [{"who": f"once-{n}.", "city": city, "friend": "ann"}
              for city, count in [("Oslo", 3), ("Rome", 200)] for n in range(count)]
    append(server, "events", events, key="who")
    before = {view: rows(server, view) for view in views}
    result = erase(server, "/v1/streams/events", {"keys": ["once-1.", "ann"], "cascade": True})
    wait_done(server, "/v1/streams/events", result)
    assert traces(server, {"once-1."}) == {}
    append(server, "events", [event for event in events if event["who"] != "once-1."], key="who")
    assert {view: rows(server, view) for view in views} == before
    append(server, "events", events, key="who")
    assert rows(server, "shared")["Oslo"] == {"n": 4, "friends": 1, "m": 4}


def test_the_step_for_untraced_results_keeps_those_of_other_keys(fresh):
    server = fresh(*AT_ONCE).start()
    server.create("events")
    distinct = "SELECT count(DISTINCT tag) AS n FROM events GROUP BY city"
    views = {"distinct": distinct, "staged": f"SELECT sum(n) AS n FROM ({distinct})"}
    for view, sql in views.items():
        create(server, "views", view, sql)
    create(server, "queries", "q", "SELECT count(*) AS n FROM events", into="out", window={"size": "1d"})
    append(server, "events", [{"who": f"once-{n}.", "tag": f"tag-{n}.", "city": "Oslo"} for n in range(3)], key="who")
    assert [list(rows(server, view).values()) for view in views] == [[{"n": 3}]] * 2
    body = {"key": "once-1.", "cascade": True}
    result = erase(server, "/v1/streams/events", body)
    assert "cannot be erased by itself" in next_step(result, "out")
    for view, sql in views.items():
        assert "?rebuild=true" in next_step(result, view)
        rebuild(server, view, f"{sql} -- again")
        assert list(rows(server, view).values()) == [{"n": 2}]
    wait_done(server, "/v1/streams/events", erase(server, "/v1/streams/events", body))
    assert traces(server, {"tag-1."}) == {}
    assert server.request("POST", "/v1/streams/events:trim?force=true", {"before": "tail"}).status == 200
    assert "No request removes" in next_step(erase(server, "/v1/streams/events", body, "?dry_run=true"), "distinct")


def test_a_row_that_would_be_computed_again_names_the_input_to_erase(server, name):
    server.create(name, {"table": True})
    create(server, "views", f"{name}.v", f'SELECT count(*) AS n FROM "{name}" GROUP BY mail')
    change(server, name, [("u1", {"mail": "ann@example.com"})])
    problem = server.request("POST", f"/v1/views/{name}.v:erase", {"key": "ann@example.com"}).json
    assert (problem["status"], problem["code"], problem["streams"]) == (409, "row_recomputed", [name])
    assert "ann@" not in json.dumps(problem)
    assert server.request("POST", f"/v1/views/{name}:erase", {"key": "u1"}).json["code"] == "view_not_found"
    change(server, name, [("u1", None)])
    assert erase(server, f"/v1/views/{name}.v", {"key": "ann@example.com"})["rows"] == "0"
    assert server.read_all(f"{name}.v") == []


def test_the_command_erases_a_row_and_waits_and_the_route_needs_its_scope(fresh, tmp_path):
    server = fresh(*AT_ONCE).start()
    server.create("events")
    create(server, "views", "v", "SELECT count(*) AS n FROM events GROUP BY mail")
    append(server, "events", [{"mail": "ann"}, {"mail": "bob"}])
    cli = Cli(tmp_path, server)
    assert "Would erase 1 row " in cli.run("views", "erase", "v", "--key", "ann", "--dry-run").output
    result = json.loads(cli.run("views", "erase", "v", "--key", "ann", "--wait", "--json").output)
    assert (result["erasure"]["state"], list(rows(server, "v"))) == ("done", ["bob"])
    tokens = Tokens(server.port, tmp_path / "foreign")
    manager = tokens.make("manager", ["queries:manage:*", "streams:read:*"])
    assert tokens.ask("POST", "/v1/views/v:erase", {"key": "bob"}, manager)[2]["scopes"] == ["streams:erase:v"]
    eraser = tokens.make("eraser", ["streams:erase:v"])
    assert server.request("POST", "/v1/views/v:erase", {"key": "bob"}, bearer(eraser)).json["rows"] == "1"
