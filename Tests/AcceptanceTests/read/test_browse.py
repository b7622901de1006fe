"""Browsing a stream backward and forward, and dry runs of trims and seeks."""

import json
import random
import urllib.parse

import pytest

from support.consumers import ack, status, subscribe, take
from support.monitoring import conforming
from support.polling import until
from support.server import EventReader
from support.tokens import Tokens

NDJSON = {"Content-Type": "application/x-ndjson"}
# abs() of the smallest integer overflows, so this condition raises an error for the key c and matches the key a.
FAILS_FOR_C = "abs(-9223372036854775807 - (k = 'c')) > 0 AND k <> 'b'"


def browse(server, stream, query=""):
    answer = server.get(f"/v1/streams/{stream}/records:browse?{query}")
    assert answer.status == 200, answer
    return answer.json


def walk(server, stream, direction, query, start="", member="records"):
    edge = "older" if direction == "backward" else "newer"
    records = []
    while True:
        page = browse(server, stream, f"direction={direction}&{query}&{start}")
        records += page.get(member, [])
        if not page[f"has_{edge}"]:
            return records
        start = f"cursor={page[edge]}"


@pytest.mark.parametrize("shards", [1, 5])
def test_pages_in_both_directions_agree_with_a_model(server, name, shards):
    draw = random.Random(shards)
    server.create(name, {"shards": shards})
    for number in range(60):
        # A few large records make the estimated window too big for one read.
        values = [{"k": draw.choice("abc"), "pad": "x" * (300_000 if number % 20 == 7 and index < 2 else 5)}
                  for index in range(draw.randrange(1, 9))]
        lines = "".join(json.dumps(value) + "\n" for value in values)
        answer = server.append(name, lines, NDJSON, shard=draw.randrange(shards), raw=True, query="?key_pointer=/k")
        assert answer.status == 200, answer
    assert server.request("POST", f"/v1/streams/{name}/shards/0:trim", {"before": "3"}).status == 200
    model = sorted(server.read_all(name), key=lambda r: (r["timestamp"], r["shard"], int(r["offset"])))
    newest = conforming(browse(server, name, "limit=9"), "/v1/streams/{stream}/records:browse")
    assert newest["records"] == model[:-10:-1]
    for _ in range(8):
        key, shard = draw.choice((None, None, "a", "absent")), draw.choice((None, None, draw.randrange(shards)))
        query = f"limit={draw.choice((7, 50, 1000))}" + (f"&key={key}" if key else "")
        query += "" if shard is None else f"&shard={shard}"
        expected = [r for r in model if key in (None, r["key"]) and shard in (None, r["shard"])]
        assert walk(server, name, "forward", query) == expected, query
        assert walk(server, name, "backward", query) == expected[::-1], query
        time = draw.choice(model)["timestamp"]
        before, after = (walk(server, name, way, query, f"from=@{time}") for way in ("backward", "forward"))
        assert before[::-1] + after == expected and all(r["timestamp"] < time for r in before), query
    for _ in range(6):
        where, matching, failing = draw.choice(((None, "abc", ""), ("k = 'b'", "b", ""), (FAILS_FOR_C, "a", "c")))
        # The large projection makes an evaluation end early at its output limit.
        select, project = draw.choice((
            ("k, length(pad) AS size", lambda value: {"k": value["k"], "size": len(value["pad"])}),
            ("printf('%.*c', 30000, k) AS wide", lambda value: {"wide": value["k"] * 30000}),
            (None, lambda value: value)))
        key, shard = draw.choice((None, None, "a")), draw.choice((None, None, draw.randrange(shards)))
        given = {"limit": draw.choice((7, 1000)), "key": key, "shard": shard, "where": where, "select": select}
        query = urllib.parse.urlencode({name: value for name, value in given.items() if value is not None})
        chosen = [r for r in model if key in (None, r["key"]) and shard in (None, r["shard"])]
        expected = [r | {"value": project(r["value"])} for r in chosen if r["key"] in matching]
        for direction, step in ("forward", 1), ("backward", -1):
            assert walk(server, name, direction, query) == expected[::step], query
            if failing:
                skipped = [(r["shard"], r["offset"]) for r in walk(server, name, direction, query, member="skipped")]
                assert skipped == [(r["shard"], r["offset"]) for r in chosen if r["key"] in failing][::step], query


@pytest.mark.parametrize("direction", ["backward", "forward"])
def test_a_filtered_page_reports_its_progress_warnings_and_skipped_records(server, stream, direction):
    server.append_lines(stream, [{"k": "c"}] * 1500)
    query = urllib.parse.urlencode({"direction": direction, "where": FAILS_FOR_C, "select": "missing"})
    page = conforming(browse(server, stream, query), "/v1/streams/{stream}/records:browse")
    assert (page["records"], len(page["skipped"])) == ([], 1000) and "overflow" in page["skipped"][0]["message"]
    assert (page["scanned_records"], page["remaining_records"]) == ("1000", "500")
    page = browse(server, stream, f"direction={direction}&where=missing")
    assert (page["scanned_records"], page["remaining_records"]) == ("1500", "0")
    assert "missing does not occur" in page["warnings"][0] and "skipped" not in page


def test_scanned_bytes_count_against_the_byte_rate(fresh, tmp_path):
    server = fresh().start()
    server.create("large")
    server.append_lines("large", [{"pad": "x" * 1000}] * 1000)
    tokens = Tokens(server.port, tmp_path)
    secret = tokens.make("slow", ["streams:read:large"], limits={"bytes_per_second": "10KiB"})
    first, second = (tokens.ask("GET", "/v1/streams/large/records:browse?where=0", secret=secret) for _ in range(2))
    assert (first[0], first[2]["has_older"], second[0]) == (200, True, 429)


def test_a_live_read_continues_after_the_newest_page(server, name):
    server.create(name, {"shards": 3})
    empty = browse(server, name)
    assert (empty["records"], empty["has_older"], empty["has_newer"]) == ([], False, False)
    server.append(name, "old")
    page = browse(server, name)
    server.append(name, "new")
    live = EventReader(server, f"/v1/streams/{name}/records?cursor={page['newer']}")
    assert [record["value"] for record in page["records"] + live.take(1)] == ["old", "new"]
    live.close()


def test_invalid_browse_requests_are_rejected(server, name):
    server.create(name, {"shards": 65})
    for query, code in [
            ("", "too_many_shards"), ("shard=65", "bad_parameter"), ("shard=1&direction=up", "bad_parameter"),
            ("shard=1&limit=1001", "bad_parameter"), ("shard=1&from=5", "beyond_tail"),
            ("shard=1&where=", "bad_parameter"), ("shard=1&where=(", "invalid_sql"),
            ("shard=1&select=(", "invalid_sql"),
            (f"shard=1&cursor={browse(server, name, 'shard=2')['older']}", "bad_cursor")]:
        assert server.get(f"/v1/streams/{name}/records:browse?{query}").json["code"] == code, query


def test_a_dry_run_of_a_trim_reports_its_effect_and_deletes_nothing(server, name):
    server.create(name, {"shards": 2})
    server.append_lines(name, range(10), shard=0)
    server.request("POST", f"/v1/streams/{name}/shards/0:trim", {"before": "2"})
    for before, earliest, deleted in ("6", "6", "4"), ("1", "2", "0"):
        assert server.request("POST", f"/v1/streams/{name}/shards/0:trim?dry_run=true", {"before": before}).json == {
            "shard": 0, "earliest": earliest, "deleted": deleted, "remaining": str(8 - int(deleted))}
    whole = server.request("POST", f"/v1/streams/{name}:trim?dry_run=true", {"before": "tail"}).json
    assert [item["deleted"] for item in conforming(whole, "/v1/streams/{stream}:trim", "post")["items"]] == ["8", "0"]
    assert len(server.read_all(name)) == 8


def test_a_dry_run_of_a_seek_reports_its_effect_and_moves_nothing(server, stream):
    server.append_lines(stream, range(10))
    subscribe(server, stream, stream, ordering="none")
    messages = sorted(take(server, stream, 10), key=lambda message: message["record"]["value"])
    ack(server, stream, messages[:3] + messages[6:8])

    def preview(to):
        answer = server.request("POST", f"/v1/subscriptions/{stream}:seek?dry_run=true", {"to": to}).json
        [item] = conforming(answer, "/v1/subscriptions/{subscription}:seek", "post")["items"]
        return [int(item[field]) for field in ("offset", "skipped", "redelivered", "backlog")], item["exact"]

    assert preview("earliest") == ([0, 0, 5, 10], True)
    assert preview("tail") == ([10, 5, 0, 0], True)
    assert preview({"0": "5"}) == ([5, 2, 2, 5], False)
    assert status(server, stream)["backlog"]["records"] == "5"
    ack(server, stream, messages[3:6])


def test_the_audit_log_marks_dry_runs(fresh, tmp_path):
    tokens = Tokens(fresh().start().port, tmp_path)
    auditor = tokens.make("auditor", ["streams:read:_audit"])
    for query in ("?dry_run=true", "?dry_run=false"):
        assert tokens.ask("POST", f"/v1/streams/orders:trim{query}", {"before": "tail"})[0] == 200

    def trims():
        records = tokens.ask("GET", "/v1/streams/_audit/records:browse", secret=auditor)[2]["records"]
        return [r["value"].get("dry_run") for r in records if r["value"]["operation"] == "trimStream"]

    until(lambda: trims() == [None, True])
    assert tokens.ask("GET", "/v1/streams/_audit/records:browse")[0] == 403
