"""Views, windows and interval joins over HTTP, compared with plain SQLite on seeded random statements and records."""

import collections
import contextlib
import itertools
import math
import random
import sqlite3

import pytest

from support.query_api import Replica, append, create, rows, wait_for, wait_for_records
from support.server import LONG, drawn_seed

ROUNDS = range(40 if LONG else 3)
FIELDS = ["id", "ts", "a", "b", "x", "y", "raw", "watermark"]
# Sums of multiples of 0.25 are exact in any order.
AGGREGATES = [
    "count(*)", "count(x)", "count(DISTINCT x)", "count(DISTINCT a)", "sum(x)", "sum(y)", "avg(y)", "min(x)", "max(y)",
    "min(a)", "max(b)", "sum(x) FILTER (WHERE y > 0)", "count(*) FILTER (WHERE a = 'p')", "max(x) - min(x)",
    "coalesce(sum(x * 2), 0) + count(y)"]
GROUPS = ["a", "b", "x % 3", "upper(a)", "y > 1"]
CONDITIONS = ["1", "x > -5", "a IS NOT NULL", "b <> 2 OR y < 0"]
HAVING = ["count(*) % 3 <> 0", "sum(x) > 0", "max(y) < 9"]
# This overflows for a record whose `raw` is the lowest 64-bit integer.
POISON = "abs(coalesce(raw, 0)) >= 0"


def make_records(generator, count, disorder=0, first_id=0):
    records = []
    for number in range(count):
        delay = generator.choice([0, 0, generator.randint(0, disorder), generator.randint(0, disorder // 5)])
        record = {
            "a": generator.choice(["p", "q", "P", "é", "1", None]), "b": generator.choice([1, 2, 3, "1", None]),
            "x": generator.randint(-9, 9), "y": generator.randint(-40, 40) / 4}
        record = {name: value for name, value in record.items() if generator.random() > 0.1}
        records.append({"id": first_id + number, "ts": 100_000 + number * 100 - delay, **record})
    return records


def make_statement(generator, source, extra_columns=(), condition="1"):
    groups = generator.sample(GROUPS, generator.randint(0, 2))
    columns = [*extra_columns, *groups, *generator.sample(AGGREGATES, generator.randint(1, 4))]
    sql = "SELECT " + ", ".join(f"{column} AS c{index}" for index, column in enumerate(columns))
    sql += f' FROM "{source}" WHERE {condition}'
    if groups:
        sql += " GROUP BY " + ", ".join(groups)
        if generator.random() < 0.4:
            sql += " HAVING " + generator.choice(HAVING)
    print(sql)
    return sql


def evaluate(sql, tables, parameters=()):
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        # SQLite's own function converts only ASCII letters.
        database.create_function("upper", 1, lambda text: text and text.upper())
        for name, records in tables.items():
            database.execute(f'CREATE TABLE "{name}" ({", ".join(FIELDS)})')
            database.executemany(
                f'INSERT INTO "{name}" VALUES ({", ".join("?" * len(FIELDS))})',
                [[record.get(field) for field in FIELDS] for record in records])
        return collections.Counter(database.execute(sql, parameters))


def as_tuples(objects):
    return collections.Counter(tuple(value.values()) for value in objects)


def batches(generator, records):
    while records:
        size = generator.choice([1, 2, 7, 40])
        yield records[:size]
        records = records[size:]


def feed(server, generator, path, inputs, shards, lateness):
    """Appends the inputs in random batches, and adds to each record the `watermark` at which the query reads it.

    A batch with a record behind the watermark gets a step of its own, because its results depend on that watermark.
    Other batches can share a step.
    """
    pending = {stream: list(batches(generator, records)) for stream, records in inputs.items()}
    highest = {(stream, shard): -math.inf for stream in inputs for shard in range(shards)}
    count = 0

    def catch_up():
        return wait_for(server, path, lambda status: status.get("records_in") == str(count))

    while streams := [stream for stream, left in pending.items() if left]:
        stream, shard = generator.choice(streams), generator.randrange(shards)
        batch = pending[stream].pop(0)
        times = [record["ts"] for record in batch if "ts" in record]
        watermark = min(highest.values()) - lateness
        # Other shards could advance the watermark up to this shard's own before the query reads the batch.
        can_be_behind = any(time < highest[stream, shard] - lateness for time in times)
        if can_be_behind:
            catch_up()
        append(server, stream, batch, shard=shard)
        count += len(batch)
        if can_be_behind or generator.random() < 0.3:
            catch_up()
        highest[stream, shard] = max([highest[stream, shard], *times])
        for record in batch:
            record["watermark"] = watermark
    # A record far ahead in each shard closes everything before it, and stays open itself.
    for stream in inputs:
        for shard in range(shards):
            append(server, stream, [{"id": -1, "ts": 10**9}], shard=shard)
            count += 1
    return catch_up()


def dead_letter_settings(generator, name):
    """Half of the queries rely on the stream that the server creates for their first rejected record."""
    return generator.choice([{}, {"dead_letter": {"stream": f"{name}.dead"}}])


def dead_letter_ids(server, path, status):
    if status["records_rejected"] == "0":
        return set()
    settings = wait_for(server, path, lambda document: {"dead_letter", "rejected_stream"} & document.keys())
    stream = settings.get("rejected_stream") or settings["dead_letter"]["stream"]
    ids = [record["value"]["id"] for record in wait_for_records(server, stream, int(status["records_rejected"]))]
    assert len(ids) == len(set(ids)) == int(status["records_rejected"])
    return set(ids)


@pytest.mark.parametrize("round_", ROUNDS)
def test_a_view_equals_its_statement_over_the_accepted_records(server, name, round_):
    generator = random.Random(drawn_seed() + round_)
    source, shards = f"{name}.in", generator.randint(1, 3)
    server.create(source, {"shards": shards})
    records = make_records(generator, 150)
    for record in generator.sample(records, 4):
        record["raw"] = -2**63
    statements = {
        f"{name}.{number}": make_statement(
            generator, source, condition=f"CASE WHEN {POISON} THEN {generator.choice(CONDITIONS)} END")
        for number in range(4)}
    for view, sql in statements.items():
        create(server, "views", view, sql, dead_letter={"stream": f"{view}.dead"})
    accepted, replicas = [], {}
    with contextlib.ExitStack() as stack:
        for batch in batches(generator, records):
            append(server, source, batch, shard=generator.randrange(shards))
            accepted += [record for record in batch if "raw" not in record]
            view = generator.choice(list(statements))
            if accepted:
                assert as_tuples(rows(server, view, 5).values()) == evaluate(statements[view], {source: accepted})
            if view not in replicas:
                replicas[view] = stack.enter_context(contextlib.closing(Replica(server, f"/v1/views/{view}/rows")))
        for view, sql in statements.items():
            found = rows(server, view)
            assert as_tuples(found.values()) == evaluate(sql, {source: accepted}), sql
            folded = {record["key"]: record["value"] for record in server.read_all(view)}
            assert {key: value for key, value in folded.items() if value is not None} == found
            if view in replicas:
                replicas[view].follow_until(found)
            status = wait_for(server, f"/v1/views/{view}", lambda status: status["records_in"] == str(len(records)))
            rejected = dead_letter_ids(server, f"/v1/views/{view}", status)
            assert sorted([*rejected, *(record["id"] for record in accepted)]) == list(range(len(records)))
            assert server.request("DELETE", f"/v1/views/{view}").status == 204


def fixed_windows(records, size, every):
    """Returns the windows, and the IDs of the records that missed at least one of theirs."""
    windows, missed = collections.defaultdict(list), set()
    for record in records:
        for start in range(record["ts"] // every * every, record["ts"] - size, -every):
            if start + size > record["watermark"]:
                windows[start].append(record)
            else:
                missed.add(record["id"])
    return windows.items(), missed


def sessions(records, gap):
    """A record merges the open sessions that it overlaps. It is late if the result would already have closed.

    Returns the sessions, the IDs of the records that are late or overlap a closed session, and the IDs of those that
    the server can suspect of that, because it forgets closed sessions.
    """
    found, missed, suspected, doubtful_before = [], set(), set(), float("-inf")
    for record in records:
        time, watermark = record["ts"], record["watermark"]
        near = [
            session for session in found if session[0].get("a") == record.get("a")
            and session[0]["ts"] < time + gap and session[-1]["ts"] + gap > time]
        overlapping = [session for session in near if session[-1]["ts"] + gap > watermark]
        if overlapping != near or not overlapping and time + gap <= watermark:
            missed.add(record["id"])
        is_outside = time < watermark and not any(first["ts"] <= time for first, *_ in overlapping)
        if is_outside and (overlapping or time + gap > watermark):
            doubtful_before = watermark
        if is_outside or time < doubtful_before:
            suspected.add(record["id"])
        if overlapping or time + gap > watermark:
            found = [session for session in found if session not in overlapping]
            found.append(sorted(itertools.chain([record], *overlapping), key=lambda member: member["ts"]))
    return [(session[0]["ts"], session) for session in found], missed, suspected


@pytest.mark.parametrize("stores", ["panes", "records"])
@pytest.mark.parametrize("kind", ["tumbling", "hopping", "session"])
@pytest.mark.parametrize("round_", ROUNDS[::2])
def test_windows_equal_an_independent_slicing_of_the_accepted_records(server, name, kind, stores, round_):
    generator = random.Random(drawn_seed() + round_)
    source, shards, lateness = f"{name}.in", generator.randint(1, 3), generator.choice([0, 300, 1500])
    server.create(source, {"shards": shards})
    every = generator.choice([300, 1000])
    size = every * (generator.randint(2, 4) if kind == "hopping" else 1)
    window = {"gap": f"{size}ms", "by": "a"} if kind == "session" else {"size": f"{size}ms", "every": f"{every}ms"}
    disorder = 5000 if round_ % 4 else lateness
    records = make_records(generator, 150, disorder)
    untimed = {record["id"] for record in generator.sample(records, 2) if record.pop("ts")}
    # A statement with a subquery needs the window's records.
    columns = [":start"] if stores == "panes" else [":start", f'(SELECT max(id) FROM "{source}")']
    sql = make_statement(generator, source, columns, generator.choice(CONDITIONS))
    fields = {"window": window, "time": "ts", "lateness": f"{lateness}ms", "idle": None}
    create(server, "queries", name, sql, **fields, into=f"{name}.out", **dead_letter_settings(generator, name))
    status = feed(server, generator, f"/v1/queries/{name}", {source: records}, shards, lateness)
    rejected = dead_letter_ids(server, f"/v1/queries/{name}", status)
    assert untimed <= rejected and len(rejected - untimed) == int(status["records_late"])
    timed = [record for record in records if "ts" in record]
    if kind == "session":
        windows, missed, suspected = sessions(timed, size)
        assert missed <= rejected - untimed <= suspected
    else:
        windows, missed = fixed_windows(timed, size, every)
        assert rejected - untimed == missed

    expected = collections.Counter()
    for start, members in windows:
        expected += evaluate(sql, {source: members}, {"start": start})
    output = wait_for_records(server, f"{name}.out", expected.total())
    assert as_tuples(record["value"] for record in output) == expected
    if disorder == lateness and kind == "hopping":
        preview = server.request("POST", "/v1/sql", {"sql": sql, **fields}).json
        assert collections.Counter(tuple(row) for row in preview["rows"] if row[0] < 10**8) == expected
    assert server.request("DELETE", f"/v1/queries/{name}").status == 204


@pytest.mark.parametrize("round_", ROUNDS)
def test_an_interval_join_equals_a_range_join_of_the_accepted_records(server, name, round_):
    generator = random.Random(drawn_seed() + round_)
    left, right, shards = f"{name}.l", f"{name}.r", generator.randint(1, 2)
    inputs = {left: make_records(generator, 80, 3000), right: make_records(generator, 80, 3000, first_id=1000)}
    for stream, records in inputs.items():
        server.create(stream, {"shards": shards})
        # A join rejects a record whose value differs from another only in its type.
        for record in records:
            if record.get("b") == "1":
                record["b"] = "one"
    before, after = generator.choice([0, 200, 900]), generator.choice([0, 300, 1000])
    template = generator.choice([
        'SELECT l.id, r.id AS other FROM "{left}" l JOIN "{right}" r ON r.a = l.a AND {near}',
        'SELECT l.id, r.id AS other FROM "{left}" l LEFT JOIN "{right}" r ON r.b = l.b AND {near}',
        'SELECT l.id FROM "{left}" l WHERE NOT EXISTS (SELECT 1 FROM "{right}" r WHERE r.a = l.a AND {near})'])
    print(template, before, after)
    create(
        server, "queries", name, template.format(left=left, right=right, near="1"), time="ts", lateness="500ms",
        idle=None, join={right: {"before": f"{before}ms", "after": f"{after}ms"}}, into=f"{name}.out",
        **dead_letter_settings(generator, name))
    status = feed(server, generator, f"/v1/queries/{name}", inputs, shards, lateness=500)
    rejected = dead_letter_ids(server, f"/v1/queries/{name}", status)
    # The earliest interval that can contain a joined record ends at that record's time.
    assert rejected == {
        record["id"] for stream, reach in [(left, after), (right, 0)] for record in inputs[stream]
        if record["ts"] + reach < record["watermark"]}
    # A joined record counts for the intervals that were still open when it arrived.
    near = f"r.ts BETWEEN l.ts - {before} AND l.ts + {after} AND l.ts + {after} >= r.watermark"
    accepted = [record for record in inputs[left] if record["id"] not in rejected]
    expected = evaluate(template.format(left=left, right=right, near=near), {**inputs, left: accepted})
    output = wait_for_records(server, f"{name}.out", expected.total())
    assert as_tuples(record["value"] for record in output) == expected
    assert server.request("DELETE", f"/v1/queries/{name}").status == 204
