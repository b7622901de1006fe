"""Helpers for tests of streams that close and expire, on one server or a cluster."""

import datetime
import time

from support.consumers import ack, subscribe, take
from support.polling import until

CLOSE = {"Stream-Closed": "true"}


def producer(sequence):
    return {"Producer-Id": "writer", "Producer-Epoch": "1", "Producer-Seq": str(sequence)}


def close(server, stream):
    response = server.request("POST", f"/v1/streams/{stream}:close")
    assert response.status == 200, response
    return response.json


def code(response):
    return response.status, response.json.get("code")


def values(server, stream):
    return [record["value"] for record in server.read_all(stream)]


def exists(server, stream):
    """Does not count as a use of the stream."""
    status = server.get(f"/v1/streams/{stream}").status
    assert status in (200, 404)
    return status == 200


def in_seconds(seconds):
    moment = datetime.datetime.fromtimestamp(time.time() + seconds, datetime.UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def write_states(server, prefix=""):
    """Creates a stream for each way in which a shard can hold a close or a Stream-Seq."""
    for name in ("last", "bare", "empty", "trimmed", "sequenced"):
        server.create(prefix + name, {"content_type": "application/json", "idle_ttl": "1h"})
    for name in ("last", "trimmed"):
        assert server.append(prefix + name, 1, {**CLOSE, **producer(0)}).status == 200
    assert server.append(prefix + "bare", 1).status == 200
    close(server, prefix + "bare")
    close(server, prefix + "empty")
    assert server.append(prefix + "sequenced", 1, {"Stream-Seq": "m"}).status == 200
    for name in ("trimmed", "sequenced"):
        assert server.request("POST", f"/v1/streams/{prefix}{name}:trim", {"before": "tail"}).status == 200


def check_states(server, prefix=""):
    """Checks the streams of `write_states` without changing them."""
    for name, records in (("last", [1]), ("bare", [1]), ("empty", []), ("trimmed", [])):
        page = server.read(prefix + name).json
        assert ([record["value"] for record in page["records"]], page.get("closed")) == (records, True), name
        assert code(server.append(prefix + name, 2)) == (409, "stream_closed"), name
        document = server.get(f"/v1/streams/{prefix}{name}").json
        assert (document["content_type"], document["idle_ttl"], document["closed"]) == ("application/json", "1h", True)
    for name in ("last", "trimmed"):
        assert server.append(prefix + name, 1, {**CLOSE, **producer(0)}).json["duplicate"], name
    assert code(server.append(prefix + "sequenced", 2, {"Stream-Seq": "m"})) == (409, "stale_stream_seq")
    assert "closed" not in server.read(prefix + "sequenced").json


def change(server, stream, **fields):
    response = server.request("PATCH", f"/v1/streams/{stream}", fields)
    assert response.status == 200, response


def losses(server):
    return {problem["resource"]["name"] for problem in server.get("/v1/problems").json["items"]
            if "expired with up to 1 record " in problem["message"]}


def check_leases_and_losses(server, names):
    """A lease keeps each idle stream. When it expires later, the other subscriptions report their loss."""
    leases = {}
    for name in names:
        server.append(name, 1, query="?create=true")
        subscribe(server, f"{name}.worker", name, ack_deadline="1h", delete_with_stream=True)
        subscribe(server, f"{name}.kept", name)
        subscribe(server, f"{name}.deleted", name, delete_with_stream=True)
        leases[name] = take(server, f"{name}.worker", 1)
        change(server, name, idle_ttl="100ms")
    server.create("timer", {"idle_ttl": "1s"})
    until(lambda: not exists(server, "timer"))
    for name in names:
        assert exists(server, name)
        ack(server, f"{name}.worker", leases[name])
    until(lambda: losses(server) == {f"{name}.{suffix}" for name in names for suffix in ("kept", "deleted")})
    until(lambda: all(server.get(f"/v1/subscriptions/{name}.worker").status == 404 for name in names))
    for name in names:
        assert server.get(f"/v1/subscriptions/{name}.kept").json["expired_records"] == "1"
        assert server.request("DELETE", f"/v1/subscriptions/{name}.kept").status == 204
        assert server.request("POST", f"/v1/problems:dismiss?type=subscription&name={name}.deleted").status == 204
    until(lambda: not losses(server))


def check_close_after(server, name):
    """The stream closes no earlier than `close_after` after its last record, whichever shard has that."""
    server.create(name, {"shards": 4, "close_after": "1h", "idle_ttl": "1h"})
    server.append(name, "first")
    change(server, name, close_after="1s")
    for shard in [1, 2, 3] * 3:
        time.sleep(0.15)
        assert server.append(name, shard, shard=shard).status in (200, 409)
    until(lambda: server.read(name).json.get("closed"))
    assert max(record["timestamp"] for record in server.read_all(name)) <= in_seconds(-1)
    assert code(server.append(name, "late")) == (409, "stream_closed")


def wait_for_sweep(server, name, ttl="200ms"):
    """Returns once a new stream with this idle TTL has expired."""
    server.create(f"{name}-timer", {"idle_ttl": ttl})
    until(lambda: not exists(server, f"{name}-timer"))
