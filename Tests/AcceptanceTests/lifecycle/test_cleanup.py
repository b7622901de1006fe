"""Expiry with pending work, `delete_with_stream`, `close_after`, and the retention of streams with a TTL."""

import contextlib
import sqlite3

from support.cli import Cli
from support.connectors import OURS, ConnectorServer
from support.consumers import subscribe
from support.durable import Durable
from support.lifecycle import (
    change,
    check_close_after,
    check_leases_and_losses,
    code,
    exists,
    in_seconds,
    losses,
    wait_for_sweep,
)
from support.polling import until
from support.receiver import Receiver


def test_a_lease_postpones_expiry_and_losses_are_reported(fresh):
    server = fresh().start()
    check_leases_and_losses(server, ["job"])
    until(lambda: b"millrace_records_expired_unsettled_total 2" in server.get("/metrics").body)


def test_a_webhook_retry_keeps_an_idle_stream_across_a_crash_until_a_fixed_expiry(fresh):
    server = fresh("--webhook-allow", "127.0.0.0/8").start()
    with contextlib.ExitStack() as stack:
        receiver = stack.enter_context(Receiver(lambda post: 503))
        server.append("job", 1, query="?create=true")
        subscribe(server, "notify", "job", delivery={"type": "webhook", "url": receiver.url, "retry": ["1h", "1h"]})
        until(lambda: receiver.posts)
        change(server, "job", idle_ttl="100ms")
        server.kill()
        wait_for_sweep(server.start(), "job", "1s")
        assert exists(server, "job")
        until(lambda: server.request("PATCH", "/v1/streams/job", {"expires_at": in_seconds(0.5)}).status == 200)
        until(lambda: "expired before subscription notify had settled up to 1 " in server.log_text())
    server.kill()
    assert server.start().get("/v1/subscriptions/notify").json["expired_records"] == "1"


def test_a_subscription_is_deleted_with_its_source_but_not_with_its_dead_letter_stream(server, stream, tmp_path):
    server.create(f"{stream}.dead")
    subscribe(server, stream, stream, dead_letter={"stream": f"{stream}.dead"})
    assert code(server.request("DELETE", f"/v1/streams/{stream}")) == (409, "stream_in_use")
    Cli(tmp_path, server).run("subscriptions", "change", stream, "--delete-with-stream")
    assert code(server.request("DELETE", f"/v1/streams/{stream}.dead")) == (409, "stream_in_use")
    assert server.request("DELETE", f"/v1/streams/{stream}.dead?force=true").status == 204
    assert server.get(f"/v1/subscriptions/{stream}").json["delete_with_stream"] is True
    assert server.request("DELETE", f"/v1/streams/{stream}").status == 204
    assert server.get(f"/v1/subscriptions/{stream}").status == 404


def test_a_silent_stream_is_closed(server, name):
    check_close_after(server, name)


def test_close_after_survives_a_crash_and_ends_a_waiting_reader(fresh, tmp_path):
    server = fresh().start()
    Cli(tmp_path, server).run("append", "job", "--value", "1", "--create", "--close-after", "1h")
    stream = Durable(server, "chat")
    assert code(stream.request("PUT", None, {"Stream-Close-After": "0"})) == (400, "bad_header")
    assert server.request("PATCH", "/v1/streams/job", {"close_after": "0s"}).status == 400
    stream.create(b"Hel", {"Stream-Close-After": "1"})
    server.kill()
    assert server.start().get("/v1/streams/job").json["close_after"] == "1h"
    with stream.events() as events:
        assert "streamClosed" in list(events)[-1][1]


def test_a_ttl_does_not_change_the_retention(server, name):
    cases = [
        ({"idle_ttl": "90d"}, None), ({"idle_ttl": "1h"}, None), ({"expires_at": in_seconds(29.5 * 86400)}, None),
        ({"idle_ttl": "90d", "retention": {"age": "2d"}}, "2d")]
    for number, (fields, age) in enumerate(cases):
        assert server.create(f"{name}.{number}", fields)["retention"]["age"] == age
        assert server.request("PUT", f"/v1/streams/{name}.{number}", fields).status == 200


def test_a_rate_limited_writer_is_not_silent(server, name):
    server.create(name, {"close_after": "1h", "limits": {"bytes_per_second": "100"}})
    until(lambda: server.append(name, "x" * 50_000).status == 429)
    change(server, name, close_after="100ms")
    wait_for_sweep(server, name, "1s")
    assert not server.read(name).json.get("closed")


def test_a_working_destination_keeps_its_stream_and_paused_readers_report_their_loss():
    with ConnectorServer(kinds=OURS) as server:
        for name in "working", "paused":
            server.connect(name, "destination-sqlite", {"path": str(server.directory / name)}, stream="job", target="t")
        server.act("paused", "pause")
        for name in "current", "behind":
            sql = "SELECT n, count(*) AS c FROM job GROUP BY n"
            assert server.request("PUT", f"/v1/views/{name}", {"sql": sql}).status == 201
        assert server.request("POST", "/v1/views/behind:pause").status == 200
        with contextlib.closing(sqlite3.connect(server.directory / "working", timeout=60)) as database:
            database.execute("BEGIN EXCLUSIVE")
            server.append("job", {"n": 7})
            change(server, "job", idle_ttl="100ms")
            wait_for_sweep(server, "job", "1s")
            assert exists(server, "job")
            database.rollback()
            until(lambda: losses(server) == {"paused", "behind"})
            assert database.execute("SELECT n FROM t").fetchall() == [(7,)]


def test_dropped_records_stay_reported_after_their_subscription_is_deleted(hook):
    one = hook(lambda post: 400, retry=[])
    assert one.server.request("PATCH", one.path, {"delete_with_stream": True}).status == 200
    one.append(1)
    change(one.server, one.name, idle_ttl="100ms")
    until(lambda: one.server.get(one.path).status == 404 and one.name in losses(one.server))
