"""`where` and `select` on every kind of read, in tickets and on the command line."""

import base64
import concurrent.futures
import contextlib
import http.client
import json
import random
import re
import socket
import struct
import urllib.parse

import pytest

from support.cli import Cli
from support.every_node import EveryNode
from support.server import LONG, EventReader, Server, drawn_seed
from support.tokens import bearer

NDJSON = {"Accept": "application/x-ndjson"}
RAW = {"Accept": "application/octet-stream;framing=newline"}
LENGTHS = {"Accept": "application/octet-stream;framing=length"}
ENVELOPE = "application/vnd.millrace.records+json"
# abs() of this integer overflows, which is how these tests make one record raise an error.
POISON = -(2**63)


@pytest.fixture(scope="module")
def server():
    with Server(arguments=["--heartbeat", "1s"]) as running:
        yield running
        assert running.alive, running.log_text()


def url(stream, shard=None, **parameters):
    query = urllib.parse.urlencode({name.rstrip("_"): value for name, value in parameters.items() if value is not None})
    return f"/v1/streams/{stream}{'' if shard is None else f'/shards/{shard}'}/records?{query}"


def events(server, path, headers=None):
    return contextlib.closing(EventReader(server, path, headers))


def lines(body):
    return [json.loads(line) for line in body.splitlines() if line]


def values(records):
    return [record["value"] for record in records]


def numbers(server, stream, items):
    assert server.append_lines(stream, [{"n": n} for n in items]).status == 200


class Model:
    """A stream of random records, and what a filtered read of it must return."""

    CONDITIONS = {
        "abs(n) % 3 = 0": lambda n: n % 3 == 0, "abs(n) > 95": lambda n: n > 95, "abs(n) < 0": lambda n: False,
        "abs(n) >= 0": lambda n: True}

    def __init__(self, server, stream, chance):
        self.server, self.stream, self.chance = server, stream, chance
        self.shards = [[] for _ in range(chance.choice([1, 2, 4]))]
        server.create(stream, {"shards": len(self.shards)})

    def grow(self, batches):
        for _ in range(batches):
            shard, key = self.chance.randrange(len(self.shards)), self.chance.choice("ab")
            padding = "x" * self.chance.choice([0, 0, 3000])
            batch = [
                {"n": POISON if self.chance.random() < 0.02 else self.chance.randrange(100), "padding": padding}
                for _ in range(self.chance.randint(1, 40))]
            path = f"/v1/streams/{self.stream}/shards/{shard}/records"
            envelope = json.dumps({"records": [{"key": key, "value": value} for value in batch]})
            response = self.server.request("POST", path, envelope, {"Content-Type": ENVELOPE})
            assert response.status == 200, response
            self.shards[shard] += [(key, value) for value in batch]

    def draw_query(self):
        shard = self.chance.choice([None, self.chance.randrange(len(self.shards))])
        query = {
            "shard": shard, "where": self.chance.choice(list(self.CONDITIONS)),
            "select": self.chance.choice([None, "n + 1 AS next"]), "key": self.chance.choice([None, None, "a"])}
        if shard is not None:
            query["from_"] = self.chance.randint(0, len(self.shards[shard]) // 2)
        return query

    def expected(self, query):
        """Returns (shard, offset, value) for each match, with the value None for a record that raises an error."""
        found = []
        for shard, records in enumerate(self.shards):
            for offset, (key, value) in enumerate(records):
                if query["shard"] not in (None, shard) or query["key"] not in (None, key):
                    continue
                if not query.get("from_", 0) <= offset < query.get("until", len(records)):
                    continue
                if value["n"] == POISON:
                    found.append((shard, offset, None))
                elif self.CONDITIONS[query["where"]](value["n"]):
                    found.append((shard, offset, {"next": value["n"] + 1} if query["select"] else value))
        return found


def entry(item):
    item = item.get("skipped", item)
    return item["shard"], int(item["offset"]), item.get("value")


def by_shard(entries):
    """The sort is stable, so it keeps the order in which each shard's records arrived."""
    return sorted(entries, key=lambda one: one[0])


def read_pages(model, query, headers):
    found, cursor = [], None
    while True:
        limit, size = model.chance.choice([7, 50, 1000]), model.chance.choice([None, 30_000])
        page = model.server.get(url(model.stream, cursor=cursor, limit=limit, max_bytes=size, **query), headers=headers)
        assert page.status == 200, page
        if headers:
            items, cursor = [entry(line) for line in lines(page.body)], page.headers["millrace-cursor"]
            is_last = page.headers["millrace-up-to-date"] == "true"
        else:
            document = page.json
            items = sorted(map(entry, document["records"] + document.get("skipped", [])), key=lambda one: one[:2])
            cursor, is_last = document["cursor"], document["up_to_date"]
        assert sum(item[2] is not None for item in items) <= limit
        found += items
        if is_last:
            return found


def follow(model, query):
    """Reads SSE while the stream grows, and reconnects at random events and after random limits."""
    found, last_id, appends = [], None, 4
    while appends or len(found) < len(model.expected(query)):
        path = url(model.stream, batch=model.chance.choice([None, "true"]), limit=model.chance.choice([None, 10_000]),
                   **query)
        with events(model.server, path, {"Last-Event-ID": last_id} if last_id else {}) as reader:
            assert reader.next()[0] == "open"
            for _ in range(model.chance.randint(1, 150)):
                if appends and (len(found) == len(model.expected(query)) or model.chance.random() < 0.02):
                    appends -= 1
                    model.grow(2)
                    continue
                if len(found) >= len(model.expected(query)):
                    break
                name, data = reader.next()
                assert name in ("record", "batch", "skipped", "checkpoint"), data
                found += [] if name == "checkpoint" else map(entry, data if name == "batch" else [data])
            last_id = reader.last_id
    return found


RAW_HELD_BYTES = 1 << 20
"""A value-only response sends its headers after this many bytes, and is aborted if a later record fails."""


def bytes_before_last_error(entries):
    values = [value for _, _, value in entries]
    last = max((index for index, value in enumerate(values) if value is None), default=0)
    return sum(len(json.dumps(value)) + 1 for value in values[:last] if value is not None)


def check_against_model(server, stream, seed, rounds):
    model = Model(server, stream, random.Random(seed))
    model.grow(25)
    for _ in range(rounds):
        query = model.draw_query()
        assert by_shard(follow(model, query)) == model.expected(query), (seed, query)
        if query["shard"] is not None and model.chance.random() < 0.5:
            query["until"] = model.chance.randint(query["from_"], len(model.shards[query["shard"]]))
        expected = model.expected(query)
        assert by_shard(read_pages(model, query, {})) == expected, (seed, query)
        assert by_shard(read_pages(model, query, NDJSON)) == expected, (seed, query)
        assert by_shard(map(entry, lines(server.get(url(stream, **query), headers=NDJSON).body))) == expected, seed
        matches = [one for one in expected if one[2] is not None]
        if matches:
            live = map(entry, lines(server.get(url(stream, live="ndjson", limit=len(matches), **query)).body))
            assert by_shard(one for one in live if one[2] is not None) == matches, (seed, query)
        if query["shard"] is not None:
            try:
                raw = server.get(url(stream, **query), headers=RAW)
            except http.client.IncompleteRead:
                assert bytes_before_last_error(expected) > RAW_HELD_BYTES, (seed, query)
                continue
            assert lines(raw.body) == [one[2] for one in matches], (seed, query)
            assert int(raw.headers.get("millrace-skipped-count", 0)) == len(expected) - len(matches), (seed, query)


@pytest.mark.parametrize("run", range(30 if LONG else 2))
def test_every_format_agrees_with_a_model(server, name, run):
    check_against_model(server, name, drawn_seed() + run, rounds=4)


def test_any_node_of_a_cluster_filters_and_resumes():
    with EveryNode("--heartbeat", "1s") as cluster:
        check_against_model(cluster, "orders", drawn_seed(), rounds=3)


@pytest.mark.parametrize("headers, live", [({}, None), (NDJSON, None), (RAW, None), ({}, "sse"), ({}, "ndjson")])
def test_invalid_sql_is_rejected_before_the_response_starts(server, stream, headers, live):
    for clause, text in [("where", "n > > 1"), ("select", "n , , m")]:
        response = server.get(url(stream, live=live, **{clause: text}), headers=headers)
        assert response.status == 422, response
        assert [response.json[name] for name in ("code", "clause", "position")] == ["invalid_sql", clause, "4"]
        assert f"{text[:4]}[here]{text[4:]}" in response.json["detail"]
        assert server.request("HEAD", url(stream, live=live, **{clause: text}), headers=headers).status == 422
    assert server.get(url(stream, live=live, where=" "), headers=headers).json["code"] == "bad_parameter"


def test_select_keeps_the_metadata_and_replaces_an_opaque_value(server, stream):
    server.append(stream, b"a\nb", {"Content-Type": "text/plain", "Record-Key": "k"}, raw=True)
    plain, = server.read(stream).json["records"]
    projected, = server.read(stream, select="_key AS k").json["records"]
    assert projected == {name: plain[name] for name in ("shard", "offset", "timestamp", "key")} | {"value": {"k": "k"}}
    assert server.get(url(stream, select="_key AS k"), headers=RAW).body == b'{"k":"k"}\n'
    assert server.get(url(stream, where="_key = 'k'"), headers=RAW).json["code"] == "opaque_values"
    assert server.get(url(stream, where="_key = 'k'"), headers=LENGTHS).body == struct.pack(">I", 3) + b"a\nb"


def test_warnings_and_skipped_records_reach_every_format(server, stream):
    server.append_lines(stream, [{"total": 1}, {"total": POISON}, {"total": 3}])
    where = "abs(total) > 0 OR totál = 1"
    page = server.read(stream, where=where).json
    (warning,), (skipped,) = page["warnings"], page["skipped"]
    assert "totál" in warning and skipped["offset"] == "1" and "overflow" in skipped["message"]
    for options in ({}, {"limit": 10}, {"live": "ndjson", "until": 3}):
        reports = lines(server.get(url(stream, where=where, **options), headers=NDJSON).body)
        assert [line for line in reports if "offset" not in line] == [
            {"skipped": skipped}, {"warning": {"message": warning}}]
    for limit in (None, 10):
        raw = server.get(url(stream, where=where, limit=limit), headers=RAW)
        assert json.loads(raw.headers["millrace-skipped"]) == [skipped]
        assert json.loads(raw.headers["millrace-warnings"]) == [warning]
    with events(server, url(stream, where=where)) as old, events(server, url(stream, where=where, from_="tail")) as new:
        assert old.take(1, "skipped") == [skipped]
        assert old.take(1, "warning") == [{"message": warning}]
        server.append(stream, {"total": 4})
        assert new.take(1, "warning") == [{"message": warning}]
        assert next(event for event in iter(old.next, None) if event[0] != "checkpoint")[0] == "record"


def test_streamed_raw_values_are_aborted_by_an_error_that_the_headers_cannot_report(server, stream):
    for _ in range(3):
        server.append_lines(stream, [{"n": 1, "padding": "x" * 100_000}] * 10)
    numbers(server, stream, [POISON])
    with pytest.raises(http.client.IncompleteRead):
        server.get(url(stream, where="abs(n) > 0"), headers=RAW)


def test_heartbeats_advance_the_cursor_over_skipped_records(server, stream):
    with events(server, url(stream, where="n > 100")) as reader:
        assert reader.next()[0] == "open"
        numbers(server, stream, [1, 101, 2, 3])
        assert values(reader.take(1)) == [{"n": 101}]
        reader.take(1, "checkpoint")
        assert server.read(stream, cursor=reader.last_id).json["records"] == []


def test_a_long_poll_waits_while_nothing_matches(server, stream):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        poll = pool.submit(server.read, stream, where="n = 20", wait="30s")
        for n in range(21):
            numbers(server, stream, [n])
        assert values(poll.result().json["records"]) == [{"n": 20}]
    page = server.read(stream, where="n < 0", wait="100ms").json
    assert page["records"] == [] and page["up_to_date"]
    assert server.read(stream, cursor=page["cursor"]).json["records"] == []


def test_a_negative_start_counts_all_records(server, stream):
    numbers(server, stream, range(10))
    assert values(server.read(stream, from_=-4, where="n % 2 = 0").json["records"]) == [{"n": 6}, {"n": 8}]


def test_the_etag_includes_the_filter(server, stream):
    numbers(server, stream, range(10))
    filters = [{}, {"where": "n"}, {"select": "n"}, {"where": "n >= 0"}, {"where": "n >= 0", "select": "n"}]
    tags = [server.read(stream, until=5, **one).headers["etag"] for one in filters]
    assert len(set(tags)) == len(filters)
    for tag, status in [(tags[1], 304), (tags[0], 200)]:
        assert server.get(url(stream, until=5, where="n"), headers={"If-None-Match": tag}).status == status


def test_a_page_stops_scanning_and_says_that_it_is_not_the_end(server, stream):
    batch = json.dumps({"n": 0, "padding": "x" * (1 << 19)}) + "\n"
    for _ in range(22):
        assert server.append(stream, batch * 6, {"Content-Type": "application/x-ndjson"}, raw=True).status == 200
    numbers(server, stream, [1])
    first = server.read(stream, where="n = 1").json
    assert first["records"] == [] and not first["up_to_date"]
    second = server.read(stream, where="n = 1", cursor=first["cursor"]).json
    assert values(second["records"]) == [{"n": 1}] and second["up_to_date"]


def test_a_slow_reader_misses_nothing_and_does_not_delay_a_fast_one(server, stream):
    path = url(stream, where="n % 2 = 0")
    with events(server, path) as slow, events(server, path) as fast:
        slow.connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        for start in range(0, 200, 10):
            server.append_lines(stream, [{"n": n, "padding": "x" * 100_000} for n in range(start, start + 10)])
            assert [value["n"] for value in values(fast.take(5))] == list(range(start, start + 10, 2))
        assert [value["n"] for value in values(slow.take(100))] == list(range(0, 200, 2))


class Secured:
    """A server that requires tokens, with the orders of two users."""

    def __init__(self, server):
        self.server = server
        server.create("orders")
        server.append_lines("orders", [
            {"user": "ada", "n": 1}, {"user": "bob", "n": POISON, "secret": "text"}, {"user": "ada", "n": 2}])
        self.admin = bearer(server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"])

    def issue(self, where, path="/v1/streams/orders/records"):
        return self.server.request("POST", "/v1/tickets", {"path": path, "where": where}, self.admin)

    def url(self, pinned="user = 'ada'", **parameters):
        return f"{self.issue(pinned).json['url']}&{urllib.parse.urlencode(parameters)}"


@pytest.fixture(scope="module")
def secured():
    with Server() as running:
        yield Secured(running)


def test_a_pinned_condition_applies_to_every_format_and_is_not_cached(secured):
    server, own = secured.server, [{"user": "ada", "n": 1}, {"user": "ada", "n": 2}]
    incarnation = server.get("/v1/streams/orders", headers=secured.admin).json["incarnation"]
    immutable = {"incarnation": incarnation, "from": 0, "until": 3}
    for options in ({}, {"wait": "1s"}, {"where": "1 OR user = 'bob'"}, immutable):
        page = server.get(secured.url(**options))
        assert values(page.json["records"]) == own and "no-store" in page.headers["cache-control"]
    for options, headers in [({}, NDJSON), ({"live": "ndjson", "limit": 2}, {})]:
        response = server.get(secured.url(**options), headers=headers)
        assert values(lines(response.body)) == own and "no-store" in response.headers["cache-control"]
    assert lines(server.get(secured.issue("user = 'ada'", "/v1/streams/orders/shards/0/records").json["url"],
                            headers=RAW).body) == own


def test_errors_and_warnings_reveal_nothing_outside_the_pinned_condition(secured):
    page = secured.server.get(secured.url(where="abs(n) > 0 OR secret > 1")).json
    assert len(page["records"]) == 2 and "skipped" not in page
    assert ["does not occur" in warning for warning in page["warnings"]] == [True]
    assert "skipped" not in secured.server.get(secured.url("abs(n) = 1")).json


def test_an_error_in_a_tickets_condition_is_reported_to_the_operator(secured):
    def errors():
        text = secured.server.get("/metrics", headers=secured.admin).body.decode()
        return int(re.findall(r"^millrace_filter_ticket_errors_total (\d+)", text, re.MULTILINE)[0])

    before = errors()
    for condition in ("user = 'ada'", "abs(n) = 1", "abs(n) = 2"):
        assert secured.server.get(secured.url(condition)).status == 200
    assert errors() - before == 2
    assert "the condition of a ticket raised an error" in secured.server.log_text()


def test_a_browser_reconnects_only_with_its_own_condition(secured):
    path = secured.url()
    with events(secured.server, path) as first:
        first.take(1)
    with events(secured.server, path, {"Last-Event-ID": first.last_id}) as second:
        assert values(second.take(1)) == [{"user": "ada", "n": 2}]
    assert secured.server.get(secured.url("user = 'bob'"), headers={"Last-Event-ID": first.last_id}).status == 401


def test_the_condition_of_a_ticket_is_signed(secured):
    ticket = base64.urlsafe_b64decode(secured.issue("user = 'ada'").json["ticket"] + "==")
    # The purpose is 3 with a condition, and 1 without.
    assert ticket[16] == 3
    removed = ticket[:16] + b"\1" + ticket[17:].replace(b"\0\x0cuser = 'ada'", b"")
    for changed, status in [(ticket.replace(b"'ada'", b"'bob'"), 401), (removed, 401), (ticket, 200)]:
        assert secured.server.read("orders", ticket=base64.urlsafe_b64encode(changed).rstrip(b"=")).status == status


def test_a_ticket_with_an_unusable_condition_is_not_issued(secured, server):
    invalid = secured.issue("user = = 1")
    assert (invalid.status, invalid.json["clause"], invalid.json["position"]) == (422, "ticket", "7")
    assert [secured.issue(where).status for where in ("", None, "1" + " " * 2048)] == [400] * 3
    assert secured.server.get(secured.url("1" + " " * 2047)).status == 200
    unauthenticated = server.request("POST", "/v1/tickets", {"path": "/v1/streams/orders/records", "where": "1"})
    assert unauthenticated.status == 400 and "authentication is off" in unauthenticated.json["detail"]


@pytest.mark.parametrize("headers", [{}, NDJSON])
def test_scanned_bytes_count_against_the_byte_rate(secured, name, headers):
    server = secured.server
    assert server.request("PUT", f"/v1/streams/{name}", {}, secured.admin).status == 201
    assert server.append(name, {"n": 1, "padding": "x" * 50_000}, secured.admin).status == 200
    token = {"scopes": ["streams:read:*"], "limits": {"bytes_per_second": "1000"}}
    limited = bearer(server.request("PUT", f"/v1/tokens/{name}", token, secured.admin).json["secret"])
    assert server.get(url(name, where="n = 0"), headers=limited | headers).status == 200
    assert server.get(url(name, where="n = 0"), headers=limited).json["code"] == "rate_limited"


def test_the_command_line_filters_and_reports_on_standard_error(server, stream, tmp_path):
    numbers(server, stream, [5, POISON, 6, 7, *[0] * 2000])
    cli = Cli(tmp_path, server)
    done = cli.run("read", stream, "--where", "abs(n) > 5 OR nn", "--select", "n * 2 AS twice", "--values")
    assert lines(done.output) == [{"twice": 12}, {"twice": 14}]
    assert "skipped offset 1 of shard 0" in done.error and done.error.count("does not occur") == 1
    done = cli.run("tail", stream, "--where", "n > 0", "-n", 2, "--limit", 2, "--values")
    assert lines(done.output) == [{"n": 6}, {"n": 7}]
    for command in ("read", "tail"):
        done = cli.run(command, stream, "--where", "'é' > > 1", code=1)
        assert "--where: " in done.error and "\n  'é' > > 1\n        ^\n" in done.error, done
