"""Helpers for tests of streams that close and expire, on one server or a cluster."""

import datetime
import time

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
