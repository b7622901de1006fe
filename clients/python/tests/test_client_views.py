"""Continuous queries and views through the client, against a real server."""

from __future__ import annotations

import random

import pytest
from support.server import drawn_seed

import millrace


@pytest.fixture
def client(url):
    with millrace.Client(url) as client:
        yield client


def test_a_query_is_created_paused_resumed_reset_and_deleted(client, stream):
    name = f"{stream}.double"
    client.append(stream, {"n": 2})
    client.create_query(name, f'SELECT n * 2 AS n FROM "{stream}"', into=name)
    output = client.tail(name, from_="earliest")
    assert next(output).value == {"n": 4}
    assert client.pause_query(name)["desired_state"] == "paused"
    assert client.resume_query(name)["desired_state"] == "running"
    with pytest.raises(millrace.Conflict) as rejection:
        client.reset_query(name)
    assert rejection.value.code == "force_required"
    client.reset_query(name, force=True)
    assert next(output).value == {"n": 4}
    assert [query["name"] for query in client.list_queries(name)] == [name]
    client.delete_query(name)
    with pytest.raises(millrace.NotFound):
        client.get_query(name)


def test_rows_are_read_by_key_and_in_pages(client, stream):
    name, keys = f"{stream}.counts", ["..", "a/b ?%+", "é", 5]
    client.append_many(stream, [{"k": key} for key in keys])
    client.create_view(name, f'SELECT k, count(*) AS n FROM "{stream}" GROUP BY k')
    assert [client.get_row(name, key, fresh=True) for key in keys] == [{"k": key, "n": 1} for key in keys]
    assert client.get_row(name, "absent") is None
    assert [row.key for row in client.rows(name, page=3)] == sorted(map(str, keys))
    client.create_view(f"{name}.pairs", f'SELECT count(*) AS n FROM "{stream}" GROUP BY k, 1 + 1')
    assert client.get_row(f"{name}.pairs", ("é", 2), fresh=True) == {"n": 1}
    client.delete_view(name)
    with pytest.raises(millrace.NotFound):
        client.get_row(name, "absent")


def test_a_follower_equals_the_view_across_changes_resumption_and_trimming(client, stream):
    chance, name = random.Random(drawn_seed()), f"{stream}.current"
    client.create_view(name, f'SELECT * FROM "{stream}" GROUP BY _key')
    model, copy = {}, {}

    def change(count):
        for _ in range(count):
            key, value = f"k{chance.randrange(20)}", chance.choice([None, *[{"n": chance.random()}] * 3])
            client.append(stream, value, key)
            if value:
                model[key] = value
            else:
                model.pop(key, None)
        client.get_row(name, "k0", fresh=True)

    def until_ready(events, changes=0):
        kinds = []
        for event in events:
            event.apply(copy)
            kinds.append(event.kind)
            if event.kind == "ready":
                assert copy == model
                return kinds.count("snapshot"), event.cursor
            if len(kinds) <= changes:
                change(2)
        raise AssertionError("the events ended")

    change(30)
    events = client.follow_view(name, page=3)
    assert until_ready(events, changes=5)[0] == 1
    change(5)
    while copy != model:
        next(events).apply(copy)
    _, cursor = until_ready(client.follow_view(name))
    change(10)
    snapshots, cursor = until_ready(client.follow_view(name, cursor=cursor))
    assert snapshots == 0
    change(10)
    client.call("POST", f"/v1/streams/{name}:trim", {"before": "tail"})
    assert until_ready(client.follow_view(name, cursor=cursor))[0] == 1


def test_rows_are_filtered_and_a_row_that_stops_matching_is_removed(client, stream):
    name = f"{stream}.filtered"
    client.append_many(stream, [{"k": "a"}, {"k": "b"}, {"k": "c"}, {"k": "c"}])
    client.create_view(name, f'SELECT k, count(*) AS n FROM "{stream}" GROUP BY k')
    options = {"where": "n < :limit", "select": "n", "params": {"limit": 2}}
    assert list(client.rows(name, fresh=True, page=1, **options)) == [("a", {"n": 1}), ("b", {"n": 1})]
    events = client.follow_view(name, **options)
    assert [next(events).kind for _ in range(4)] == ["snapshot", "row", "row", "ready"]
    client.append_many(stream, [{"k": "c"}, {"k": "a"}])
    removal = next(events)
    assert (removal.key, removal.value) == ("a", None)
    resumed = client.follow_view(name, cursor=removal.cursor, **options)
    assert next(resumed).kind == "ready"
    client.delete_view(name)
    with pytest.raises(millrace.NotFound):
        next(resumed)


def test_reading_a_paused_view_returns_its_rows_and_warns_once(client, stream, caplog):
    name = f"{stream}.paused"
    client.append(stream, {"k": "a"})
    client.create_view(name, f'SELECT count(*) AS n FROM "{stream}" GROUP BY k')
    assert client.get_row(name, "a", fresh=True) == {"n": 1}
    assert caplog.messages == []
    client.pause_view(name)
    warning = f"the view {name} has the state paused, so its rows may be stale"
    assert client.get_row(name, "a") == {"n": 1}
    assert caplog.messages == [warning]
    assert list(client.rows(name)) == [("a", {"n": 1})]
    assert caplog.messages == [warning]
    events = client.follow_view(name)
    assert [next(events).kind for _ in range(3)] == ["snapshot", "row", "ready"]
    assert caplog.messages == [warning] * 2


def test_only_fresh_false_and_a_follower_read_a_paused_view_that_is_behind(client, stream):
    name = f"{stream}.behind"
    statement = f'SELECT n FROM "{name}"'
    client.create_view(name, f'SELECT count(*) AS n FROM "{stream}" GROUP BY k')
    client.append(stream, {"k": "a"})
    assert client.get_row(name, "a") == {"n": 1}
    client.pause_view(name)
    client.append(stream, {"k": "a"})
    for read, expected in [
        (lambda **options: client.get_row(name, "a", **options), {"n": 1}),
        (lambda **options: list(client.rows(name, **options)), [("a", {"n": 1})]),
        (lambda **options: client.sql(statement, **options).rows, [[1]]),
        (lambda **options: list(client.stream_sql(statement, **options)), [[1]]),
    ]:
        with pytest.raises(millrace.Conflict, match="fresh=false"):
            read()
        assert read(fresh=False) == expected
    events = client.follow_view(name)
    assert [next(events).kind for _ in range(3)] == ["snapshot", "row", "ready"]


def test_a_view_of_a_trimmed_stream_is_reset_or_rebuilt_only_with_force(client, stream):
    name = f"{stream}.forced"
    client.append_many(stream, [{"n": 5}, {"n": 7}])
    client.create_view(name, f'SELECT count(*) AS n FROM "{stream}"')
    assert client.get_row(name, ()) == {"n": 2}
    client.call("POST", f"/v1/streams/{stream}/shards/0:trim?force=true", {"before": "1"})
    total = f'SELECT sum(n) AS n FROM "{stream}"'
    with pytest.raises(millrace.Conflict, match="force"):
        client.reset_view(name)
    with pytest.raises(millrace.Conflict, match="force"):
        client.update_view(name, rebuild=True, sql=total)
    client.pause_view(name)
    assert client.update_view(name, rebuild=True, force=True, sql=total)["replacement"]["sql"] == total
    client.reset_view(name, force=True)
    client.resume_view(name)
    assert client.get_row(name, ()) == {"n": 7}


def test_settings_are_updated_and_removed(client, stream):
    name, sql = f"{stream}.updated", f'SELECT count(*) AS n FROM "{stream}" GROUP BY k'
    client.create_query(name, sql, into=f"{name}.days", window={"size": "1d", "zone": "Europe/Berlin"})
    query = client.update_query(name, lateness="1m", idle=None)
    assert (query["lateness"], query["idle"]) == ("1m", None)
    client.create_view(name, sql)
    assert client.update_view(name, keep="30d")["keep"] == "30d"
    assert "keep" not in client.update_view(name, keep=None)


def test_a_follower_receives_the_rows_of_a_replaced_statement(client, stream):
    name, top = f"{stream}.replaced", f'SELECT n FROM "{stream}" ORDER BY n DESC LIMIT 1'
    for key, n in [("a", 9), ("b", 2), ("a", 1)]:
        client.append(stream, {"n": n}, key)
    client.create_view(name, f'SELECT sum(n) AS n FROM "{stream}"', tables=[stream])
    assert client.get_row(name, (), fresh=True) == {"n": 3}
    events = client.follow_view(name)
    assert [next(events).kind for _ in range(3)] == ["snapshot", "row", "ready"]
    client.pause_view(name)
    assert client.update_view(name, rebuild=True, sql=top)["replacement"]["sql"] == top
    assert "replacement" not in client.update_view(name, rebuild=True)
    client.resume_view(name)
    client.update_view(name, rebuild=True, sql=top)
    assert {event.key: event.value for event in (next(events), next(events))} == {"[]": None, "b": {"n": 2}}


def test_fresh_reads_warn_once_for_each_pause_of_an_upstream_query(client, stream, caplog):
    copy, name = f"{stream}.copy", f"{stream}.downstream"
    client.create_query(copy, f'SELECT * FROM "{stream}"', into=copy)
    client.create_view(name, f'SELECT count(*) AS n FROM "{copy}"')
    reads = [lambda: client.get_row(name, (), fresh=True), lambda: list(client.rows(name, fresh=True))]
    for count, read in enumerate(reads, 1):
        read()
        client.pause_query(copy)
        read()
        read()
        assert ["feeds the view" in message for message in caplog.messages] == [True] * count
        client.resume_query(copy)


def test_a_table_is_read_and_followed_with_its_warnings(client, stream, caplog):
    client.append(stream, {"n": 0}, key="trimmed")
    client.call("POST", f"/v1/streams/{stream}:trim", {"before": "tail"})
    client.call("PATCH", f"/v1/streams/{stream}", {"table": True})
    client.append(stream, {"n": 1}, key="a")
    assert client.get_row(stream, "a", fresh=True) == {"n": 1}
    assert list(client.rows(stream, fresh=False)) == [("a", {"n": 1})]
    events = iter(client.follow_view(stream))
    assert [next(events).kind for _ in range(3)] == ["snapshot", "row", "ready"]
    assert ["had been trimmed" in message for message in caplog.messages] == [True] * 3
    client.append(stream, {"_ab_cdc_deleted_at": "2026-01-01T00:00:00Z"}, key="a")
    assert next(events)[:3] == ("row", "a", None)
    assert client.create_stream(f"{stream}.table", table=True)["table"] is True


def test_a_token_has_a_query_limit_and_its_resources_are_listed(own):
    own.create("s")
    with millrace.Client(own.url) as client:
        root = client.create_token("root", ["admin"])["secret"]
    with millrace.Client(own.url, token=root) as admin:
        secret = admin.create_token("app", ["queries:manage:*", "streams:read:*", "streams:append:*"],
                                    limits={"queries": 1})["secret"]
        with millrace.Client(own.url, token=secret, retry_for=0) as client:
            assert client.create_view("v", "SELECT count(*) FROM s")["created_by"] == "app"
            with pytest.raises(millrace.RateLimited, match="quota_full"):
                client.create_view("w", "SELECT count(*) FROM s")
        admin.delete_token("app")
        assert {"type": "view", "name": "v"} in list(admin.list_token_resources("app"))
        assert list(admin.list_stream_resources("s")) == [
            {"type": "view", "name": "v", "access": ["read"], "created_by": "app"}]
