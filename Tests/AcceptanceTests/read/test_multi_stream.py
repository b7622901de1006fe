"""Reading a list of streams or a prefix on one connection."""

import contextlib

import pytest

from support.backups import by_command
from support.backups import take as take_backup
from support.multistream import check_random_history, close, delete, follow, lines, take
from support.responses import problem
from support.server import EventReader, drawn_seed
from support.tokens import Tokens, bearer


@pytest.mark.parametrize("is_list", [False, True])
def test_random_histories_match_the_model(server, name, is_list):
    check_random_history(drawn_seed(), [server], f"{name}.", is_list, rounds=40)


def test_a_list_waits_for_its_streams_and_ends_when_all_are_closed(server, name):
    first, second = f"{name}.a", f"{name}.b"
    query = f"streams={first},{second}"
    with follow(server, query) as reader:
        assert server.append(first, 1, {"Stream-Closed": "true"}, query="?create=true").status == 200
        assert take(reader, 3) == [("stream", first), (first, 1), ("closed", first)]
        delete(server, first)
        assert take(reader, 1) == [("removed", first)]
        server.create(second)
        close(server, second)
        assert take(reader, 3) == [("stream", second), ("closed", second), ("end", None)]
        assert reader.next() is None
    with follow(server, query, reader.last_id) as again:
        assert again.status == 204
    assert server.get(f"/v1/records?streams={second}&wait=30s").json["closed"] is True


def test_every_ndjson_line_has_a_cursor_that_resumes_after_it(server, stream):
    server.append_lines(stream, [1, 2])
    close(server, stream)
    path = f"/v1/records?streams={stream}&live=ndjson"
    events = lines(server.get(path))
    assert [event["event"] for event in events] == ["open", "stream", "record", "record", "closed", "end"]
    assert lines(server.get(f"{path}&cursor={events[2]['cursor']}"))[1:] == events[3:]


def test_from_applies_only_to_existing_streams_and_trims_are_reported(server, name):
    old, new = f"{name}.old", f"{name}.new"
    server.create(old)
    server.append(old, "before")
    with follow(server, f"prefix={name}.&from=tail") as reader:
        assert take(reader, 1) == [("stream", old)]
    server.append_lines(old, ["trimmed", "kept"])
    assert server.request("POST", f"/v1/streams/{old}/shards/0:trim", {"before": "2"}).status == 200
    server.append(new, "first", query="?create=true")
    with follow(server, f"prefix={name}.&from=tail", reader.last_id) as reader:
        assert sorted(take(reader, 4)) == sorted([("gap", old), (old, "kept"), ("stream", new), (new, "first")])


def test_a_backlog_larger_than_the_buffers_arrives_completely(server, stream):
    values = [f"{number:0500}" for number in range(3000)]
    server.append_lines(stream, values)
    with follow(server, f"streams={stream}") as reader:
        assert [record["value"] for record in reader.take(len(values))] == values


def test_a_prefix_reader_sees_its_streams_expire(server, name):
    server.create(f"{name}.a")
    with follow(server, f"prefix={name}.") as reader:
        assert take(reader, 1) == [("stream", f"{name}.a")]
        server.request("PATCH", f"/v1/streams/{name}.a", {"idle_ttl": "100ms"})
        assert take(reader, 1) == [("removed", f"{name}.a")]


def test_the_limit_is_500_shards(server, name):
    for number in range(10):
        server.create(f"{name}.{number}", {"shards": 50})
    with follow(server, f"prefix={name}.") as reader:
        assert len(reader.take(10, "stream")) == 10 and len(reader.last_id) < 8000
        server.create(f"{name}.extra")
        assert reader.take(1, "problem")[0]["shards_max"] == 500
    problem(server.get(f"/v1/records?prefix={name}."), 400, "too_many_shards")
    for suffix in [*range(10), "extra"]:
        delete(server, f"{name}.{suffix}")


def test_invalid_requests_are_rejected(server, stream):
    for query in ("", "streams=", "streams=a,,b", "streams=a&prefix=a", "prefix=a*", "prefix=a&from=3",
                  "prefix=a&live=sse&limit=1"):
        problem(server.get(f"/v1/records?{query}"), 400, "bad_parameter")
    for query in ("prefix=chat/", "streams=chat/1"):
        assert 'write "~" in place of each "/"' in server.get(f"/v1/records?{query}").json["detail"]
    cursor = server.get(f"/v1/records?streams={stream}").json["cursor"]
    for query in (f"prefix={stream}&cursor={cursor}", f"streams={stream}&cursor={cursor[:-2]}", "prefix=a&cursor=",
                  f"streams={stream}&cursor={server.read(stream).json['cursor']}"):
        problem(server.get(f"/v1/records?{query}"), 400, "bad_cursor")


def test_authorization_and_tickets_apply_per_stream(fresh, tmp_path):
    server = fresh().start()
    tokens = Tokens(server.port, tmp_path)
    for name in ("u.ada.1", "u.ada.2", "u.bob.1"):
        assert tokens.ask("POST", f"/v1/streams/{name}/records?create=true", name)[0] == 200
    secret = tokens.make("ada", ["streams:read:u.ada.*"])
    page = tokens.ask("GET", "/v1/records?prefix=", secret=secret)[2]
    assert {event["stream"] for event in page["events"]} == {"u.ada.1", "u.ada.2"}
    for path in ("/v1/records?streams=u.ada.1,u.bob.1", "/v1/records?prefix=u.bob.", "/v1/records?streams=_audit"):
        assert tokens.ask("GET", path, secret=secret)[0] == 403
        assert tokens.ask("POST", "/v1/tickets", {"path": path}, secret)[0] == 403
    assert tokens.ask("POST", "/v1/tickets", {"path": "/v1/records?prefix=u.", "where": "1"})[0] == 400

    ticket = tokens.ask("POST", "/v1/tickets", {"path": "/v1/records?prefix=u.bob."})[2]
    for query in ("prefix=u.", "streams=u.ada.1", "prefix=u.bob.&%73treams=u.ada.1"):
        assert server.get(f"/v1/records?{query}&ticket={ticket['ticket']}").status == 401
    with contextlib.closing(EventReader(server, ticket["url"])) as reader:
        assert take(reader, 1) == [("stream", "u.bob.1")]
    assert server.get(ticket["url"]).status == 401
    with contextlib.closing(EventReader(server, ticket["url"], {"Last-Event-ID": reader.last_id})) as reader:
        assert take(reader, 1) == [("u.bob.1", "u.bob.1")]

    with follow(server, "prefix=u.", headers=bearer(secret)) as reader:
        reader.take(2)
        assert tokens.ask("PATCH", "/v1/tokens/ada", {"scopes": ["streams:read:u.ada.1"]})[0] == 200
        assert take(reader, 1) == [("removed", "u.ada.2")]


def test_a_cursor_survives_a_crash_and_reports_a_restore(fresh, tmp_path):
    server = fresh().start()
    server.append("s", "kept", query="?create=true")
    take_backup(server, tmp_path / "backup.tar")
    server.append("s", "lost")
    cursor = server.get("/v1/records?prefix=s").json["cursor"]
    server.kill()
    assert server.start().get(f"/v1/records?prefix=s&cursor={cursor}").json["events"] == []
    server = by_command(fresh, tmp_path / "backup.tar").start()
    server.append_lines("s", ["new 1", "new 2"])
    with follow(server, "prefix=s", cursor) as reader:
        assert take(reader, 2) == [("restored", "s"), ("s", "new 1")]
    with follow(server, "prefix=s", reader.last_id) as reader:
        assert take(reader, 1) == [("s", "new 2")]
        server.stop()
        assert reader.take(1, "problem")[0]["code"] == "stopping"
