"""Closing a stream: later appends are rejected, and every kind of reader learns that the end is final."""

import concurrent.futures
import contextlib
import json
import random

import pytest

from support import scripted_source
from support.backups import take as take_backup
from support.connectors import ConnectorServer
from support.consumers import ack, pull, settle, status, subscribe, take
from support.data_files import data, tool
from support.lifecycle import CLOSE, check_states, close, code, producer, values, write_states
from support.polling import until
from support.server import EventReader, drawn_seed

NDJSON = {"Accept": "application/x-ndjson"}


def test_a_closed_stream_accepts_only_retries(server, stream):
    key = {"Idempotency-Key": "first"}
    assert "closed" not in server.append(stream, 0, key).json
    assert server.append(stream, 1, producer(0)).status == 200
    last = server.append(stream, 2, {**producer(1), **CLOSE}).json
    assert last["closed"] is True
    for headers in ({}, CLOSE, producer(2), producer(9), {"Idempotency-Key": "second"}):
        rejected = server.append(stream, 3, headers)
        assert (code(rejected), rejected.json["tail"], rejected.json["applied"]) == ((409, "stream_closed"), "3", "no")
    assert code(server.request("PUT", f"/v1/streams/{stream}/records", "{}\n")) == (409, "stream_closed")
    assert server.append(stream, 0, key).json["duplicate"]
    assert server.append(stream, 1, producer(0)).json["duplicate"]
    assert server.append(stream, 2, {**producer(1), **CLOSE}).json == {**last, "duplicate": True}
    assert close(server, stream) == {"closed": True, "shards": [{"shard": 0, "tail": "3"}]}
    assert values(server, stream) == [0, 1, 2]


def test_a_rejected_request_closes_nothing(server, name):
    server.create(name, {"shards": 3})
    assert code(server.append(name, "{", CLOSE, raw=True)) == (400, "bad_json")
    assert code(server.append(name, 1, {"Stream-Closed": "yes"})) == (400, "bad_header")
    assert code(server.append(name, 1, {**CLOSE, "If-Match": '"7"'}, shard=1)) == (412, "tail_moved")
    assert server.request("POST", f"/v1/streams/{name}:close", {"last": 1}).status == 400
    upload = server.request(
        "PUT", f"/v1/streams/{name}/records", "{}\n{\n", {**CLOSE, "Content-Type": "application/x-ndjson"})
    assert code(upload) == (400, "bad_json")
    assert [server.append(name, 1, shard=shard).status for shard in range(3)] == [200] * 3


@pytest.mark.parametrize("method, path", [("POST", "/records"), ("POST", "/shards/2/records"), ("PUT", "/records")])
def test_a_last_append_closes_all_shards(server, name, method, path):
    server.create(name, {"shards": 4})
    tag = server.get(f"/v1/streams/{name}").headers["etag"]
    response = server.request(method, f"/v1/streams/{name}{path}", '{"n":1}', CLOSE)
    assert (response.status, response.json["closed"]) == (200, True)
    assert server.get(f"/v1/streams/{name}", headers={"If-None-Match": tag}).json["closed"] is True
    assert [shard["closed"] for shard in server.get(f"/v1/streams/{name}/shards").json["items"]] == [True] * 4
    assert {code(server.append(name, 2, shard=shard)) for shard in range(4)} == {(409, "stream_closed")}
    assert values(server, name) == [{"n": 1}]


def test_only_the_last_page_is_closed(server, stream):
    server.append_lines(stream, [1, 2, 3])
    before = server.read(stream, limit=2)
    assert "closed" not in server.read(stream).json
    close(server, stream)
    first = server.read(stream, limit=2)
    assert (first.body, first.headers["etag"]) == (before.body, before.headers["etag"])
    last = server.read(stream, cursor=first.json["cursor"]).json
    assert (len(last["records"]), last["closed"]) == (1, True)
    assert server.get(f"/v1/streams/{stream}/records?cursor={last['cursor']}&wait=60s", timeout=30).json["closed"]
    for query, header in (("", "true"), ("?limit=3", "true"), ("?live=ndjson", "true"), ("?limit=1", None)):
        response = server.get(f"/v1/streams/{stream}/records{query}", headers=NDJSON)
        assert response.headers.get("millrace-closed") == header, query


def test_waiting_readers_end_at_the_close(server, name):
    server.create(name, {"shards": 2})
    path = f"/v1/streams/{name}/records"
    with concurrent.futures.ThreadPoolExecutor() as pool, contextlib.closing(server.connection()) as connection:
        poll = pool.submit(server.get, f"{path}?key=absent&wait=60s", timeout=30)
        readers = [EventReader(server, f"{path}?from=earliest{query}") for query in ("", "&key=k", "&where=n%3E0")]
        connection.request("GET", f"{path}?from=earliest&live=ndjson")
        lines = connection.getresponse()
        server.append(name, {"n": 1}, {"Record-Key": "k"})
        for reader in readers:
            assert reader.take(1)[0]["value"] == {"n": 1}
        close(server, name)
        assert (poll.result().json["records"], poll.result().json["closed"]) == ([], True)
        assert [json.loads(line)["value"] for line in lines.read().splitlines() if line] == [{"n": 1}]
    for reader in readers:
        assert (reader.take(1, "end"), reader.next()) == ([{"reason": "closed"}], None)
        reader.close()
        assert server.get(path, headers={"Accept": "text/event-stream", "Last-Event-ID": reader.last_id}).status == 204


def test_readers_get_exactly_the_appends_that_won_against_the_close(server, name):
    chance = random.Random(drawn_seed())

    def write(stream, writer):
        stored = []
        while (response := server.append(stream, [writer, len(stored)])).status == 200:
            stored.append([writer, len(stored)])
        assert code(response) == (409, "stream_closed")
        return stored

    for stream in (f"{name}-{number}" for number in range(4)):
        server.create(stream, {"shards": chance.randint(1, 3)})
        early = EventReader(server, f"/v1/streams/{stream}/records?from=earliest")
        with concurrent.futures.ThreadPoolExecutor() as pool:
            writers = [pool.submit(write, stream, writer) for writer in range(3)]
            seen = early.take(chance.randint(1, 15))
            late = EventReader(server, f"/v1/streams/{stream}/records?from=earliest")
            close(server, stream)
        stored = sorted(value for writer in writers for value in writer.result())
        for reader, records in ((early, seen), (late, [])):
            events = list(iter(reader.next, None))
            reader.close()
            records += [event for kind, event in events if kind == "record"]
            assert sorted(record["value"] for record in records) == stored
            assert events[-1] == ("end", {"reason": "closed"})


def test_a_subscription_ends_once_all_records_are_settled(server, stream):
    subscribe(server, stream, stream, start="earliest")
    server.append(stream, 1, CLOSE)
    messages = take(server, stream, 1)
    path = f"/v1/subscriptions/{stream}"
    assert "closed" not in pull(server, stream)
    assert "closed" not in server.get(path).json["status"]
    with contextlib.closing(EventReader(server, f"{path}/messages")) as events:
        ack(server, stream, messages)
        assert events.take(1, "end") == [{"reason": "closed"}]
    assert server.request("POST", f"{path}:pull", {"wait": "60s"}, timeout=30).json["closed"] is True
    assert server.get(path).json["status"]["closed"] is True
    assert server.get(f"{path}/messages", headers={"Accept": "text/event-stream"}).status == 204
    assert server.request("POST", f"{path}:seek", {"to": "earliest"}).status == 200
    assert [message["record"]["value"] for message in take(server, stream, 1)] == [1]


def test_a_close_ends_a_waiting_pull(server, stream):
    subscribe(server, stream, stream)
    path = f"/v1/subscriptions/{stream}"
    with concurrent.futures.ThreadPoolExecutor() as pool:
        waiting = pool.submit(server.request, "POST", f"{path}:pull", {"wait": "60s"}, timeout=30)
        until(lambda: any(consumer["waiting"] for consumer in server.get(f"{path}/consumers").json["items"]))
        close(server, stream)
        assert waiting.result().json["closed"] is True


@pytest.mark.single
def test_a_destination_finishes_at_the_close(tmp_path):
    """This program writes only when its input ends, which the server otherwise discovers after 20 seconds."""
    with ConnectorServer(kinds=("destination-odd",)) as server:
        server.connect("sink", "destination-odd", {"behaviour": "batch", "path": str(tmp_path / "out")}, stream="job")
        assert server.append("job", {"id": 1}, CLOSE).status == 200
        assert server.wait_for("sink", lambda document: document.get("closed"))["lag"] == "0"
        assert [json.loads(line)["id"] for line in (tmp_path / "out").read_text().splitlines()] == [1]
        assert "The stream is closed" in str(server.log_lines("sink"))


def test_a_source_whose_stream_is_closed_fails_without_retries(fresh, tmp_path):
    server = fresh(*scripted_source.register(tmp_path / "types")).start()
    server.append("job", 0, CLOSE, query="?create=true")
    config = {"lines": [scripted_source.record({"id": 1}), scripted_source.state()]}
    fields = {"type": "source-scripted", "config": config, "streams": [{"name": "rows", "stream": "job"}]}
    assert server.request("PUT", "/v1/connectors/source", fields).status == 201
    error = until(lambda: server.get("/v1/connectors/source").json["last_error"])
    assert error["type"] == "config_error" and "is closed" in error["message"]


def test_dead_letters_wait_until_a_closed_dead_letter_stream_is_replaced(server, stream, name):
    server.create(f"{name}.open")
    server.append(name, 0, CLOSE, query="?create=true")
    server.append(stream, 1)
    subscribe(server, name, stream, dead_letter={"stream": name})
    settle(server, name, term=[{"ack_id": take(server, name, 1)[0]["ack_id"]}])
    assert f"dead-letter stream {name} is closed" in until(lambda: status(server, name)["blocked_by"])["detail"]
    server.request("PATCH", f"/v1/subscriptions/{name}", {"dead_letter": {"stream": f"{name}.open"}})
    assert until(lambda: values(server, f"{name}.open")) == [1]


def test_a_delayed_subscription_delivers_the_last_record_before_it_ends(server, stream):
    subscribe(server, stream, stream, delay="1h")
    server.append(stream, 1, CLOSE)
    waiting = pull(server, stream)
    assert (waiting["messages"], waiting.get("closed")) == ([], None)
    server.request("PATCH", f"/v1/subscriptions/{stream}", {"delay": None})
    ack(server, stream, take(server, stream, 1))
    until(lambda: pull(server, stream).get("closed"))


def test_stream_seq_must_grow_bytewise(server, stream, name):
    statuses = [server.append(stream, text, {"Stream-Seq": text}).status for text in ("09", "10", "10", "1", "2", "19")]
    assert statuses == [200, 200, 409, 409, 200, 409]
    retried = {**producer(0), "Stream-Seq": "3"}
    assert [server.append(stream, "3", retried).json["duplicate"] for _ in range(2)] == [False, True]
    assert values(server, stream) == ["09", "10", "2", "3"]
    assert code(server.append(stream, 1, {"Stream-Seq": "z" * 256})) == (400, "bad_header")
    server.create(name, {"shards": 2})
    assert code(server.append(name, 1, {"Stream-Seq": "1"})) == (400, "bad_header")


def test_closes_survive_a_crash_a_checkpoint_and_a_restore(fresh, tmp_path):
    server = fresh("--loops", "2").start()
    write_states(server)
    server.kill()
    assert tool("verify", data(server)).returncode == 0
    check_states(server.start())
    take_backup(server, tmp_path / "backup.tar")
    assert server.stop() == 0
    assert (tool("verify", data(server)).returncode, tool("inspect", data(server)).returncode) == (0, 0)
    server.arguments = ["--loops", "1"]
    check_states(server.start())
    restored = fresh()
    assert tool("restore", tmp_path / "backup.tar", "--data", data(restored)).returncode == 0
    check_states(restored.start())
