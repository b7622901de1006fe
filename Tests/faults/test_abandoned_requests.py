"""A paused node does not apply, when it resumes, the changes that their clients have given up on."""

import http.client
import json
import socket
import time
from concurrent.futures import ThreadPoolExecutor

from support.peer import END_HEADERS, END_STREAM, HEADERS, PREFACE, RST_STREAM, SETTINGS, frame, request_fields
from support.polling import until

SUBSCRIPTIONS = 30
"""Each of three nodes almost certainly owns some of them."""


def call(node, method, path, body=None):
    """Returns the document of a successful request, which is repeated only while it had no effect."""
    def attempt():
        status, text = node.call(method, path, body, timeout=60)
        document = json.loads(text) if text else {}
        if status == 503 and document["applied"] == "no":
            return None
        assert status < 300, (method, path, document)
        return [document]

    return until(attempt, f"{method} {path}")[0]


def send(node, method, path, body=None):
    """Sends a request, and returns its connection without reading the response."""
    connection = http.client.HTTPConnection(node.place.host, node.port, timeout=60)
    connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"} if body else {})
    return connection


def wake(node, subscriptions):
    """Resumes the node, and waits until it has handled its backlog and serves its subscriptions again."""
    node.wake()
    for path in subscriptions:
        call(node, "GET", path)
    # Nothing signals that a request has been dropped, so a late change gets time to appear.
    time.sleep(1)


def test_forwarded_changes_that_ended_with_maybe_do_not_undo_later_ones(cluster):
    first, _, paused = cluster.nodes
    call(first, "PUT", "/v1/streams/forwarded")
    paths = [f"/v1/subscriptions/forwarded-{number}" for number in range(2 * SUBSCRIPTIONS)]
    for path in paths:
        call(first, "PUT", path, {"stream": "forwarded"})

    # The pause interrupts the handling of the first half, and the second half waits in the node's sockets.
    waiting = [send(first, "PATCH", path, {"max_in_flight": 5}) for path in paths[:SUBSCRIPTIONS]]
    paused.pause()
    for number, path in enumerate(paths[SUBSCRIPTIONS:]):
        request = [("PATCH", path, {"max_in_flight": 5}), ("DELETE", path), ("POST", f"{path}:pause")][number % 3]
        waiting.append(send(first, *request))
    outcomes = [json.loads(connection.getresponse().read() or "{}").get("applied") for connection in waiting]
    for connection in waiting:
        connection.close()
    assert "maybe" in outcomes[SUBSCRIPTIONS:]

    def replace(path):
        until(lambda: first.call("DELETE", path, timeout=60)[0] in (204, 404), f"the deletion of {path}")
        call(first, "PUT", path, {"stream": "forwarded", "max_in_flight": 12})

    with ThreadPoolExecutor(len(paths)) as pool:
        list(pool.map(replace, paths))
    expected = [call(first, "GET", path) for path in paths]
    wake(paused, paths)
    for path, before in zip(paths, expected, strict=True):
        after = call(first, "GET", path)
        assert (after["max_in_flight"], after["state"], after["created_at"]) == (12, "active", before["created_at"])


def test_only_the_changes_of_disconnected_clients_are_rejected(cluster):
    first, _, paused = cluster.nodes
    for name in ("direct-patched", "direct-deleted", "direct-awaited"):
        call(first, "PUT", f"/v1/streams/{name}")
    paths = [f"/v1/subscriptions/direct-{number}" for number in range(SUBSCRIPTIONS)]
    for path in paths:
        call(first, "PUT", path, {"stream": "direct-awaited"})

    paused.pause()
    send(paused, "PATCH", "/v1/streams/direct-patched", {"labels": {"request": "abandoned"}}).close()
    send(paused, "DELETE", "/v1/streams/direct-deleted").close()
    half_closed = send(paused, "DELETE", paths[0])
    half_closed.sock.shutdown(socket.SHUT_WR)
    awaited = send(paused, "PATCH", "/v1/streams/direct-awaited", {"labels": {"request": "awaited"}})
    # An HTTP/2 client resets the streams that it gives up on, and keeps its connection.
    with socket.create_connection((paused.place.host, paused.port), timeout=60) as http2:
        frames = [PREFACE, frame(SETTINGS)]
        for number, path in enumerate(paths):
            fields, stream = request_fields(path, "DELETE", authority=paused.place.host), 2 * number + 1
            frames += [frame(HEADERS, END_HEADERS | END_STREAM, stream, fields),
                       frame(RST_STREAM, 0, stream, (8).to_bytes(4, "big"))]
        http2.sendall(b"".join(frames))
        call(first, "PATCH", "/v1/streams/direct-patched", {"labels": {"request": "later"}})
        time.sleep(2)
        wake(paused, paths)

    problem = json.loads(half_closed.getresponse().read())
    assert (problem["status"], problem["code"], problem["applied"]) == (503, "catalog_failed", "no")
    assert awaited.getresponse().status == 200
    half_closed.close()
    awaited.close()
    assert call(first, "GET", "/v1/streams/direct-awaited")["labels"] == {"request": "awaited"}
    assert call(first, "GET", "/v1/streams/direct-patched")["labels"] == {"request": "later"}
    for path in ["/v1/streams/direct-deleted", *paths]:
        call(first, "GET", path)


def test_abandoned_appends_are_dropped_but_abandoned_inbox_events_are_stored(cluster):
    first, _, paused = cluster.nodes
    streams = [f"/v1/streams/appended-{number}" for number in range(12)]
    for path in [*streams, "/v1/streams/awaited", "/v1/streams/events"]:
        call(first, "PUT", path)
        call(paused, "POST", f"{path}/records", {"plan": "first"})
    hook = call(paused, "PUT", "/v1/inboxes/events", {"stream": "events", "scheme": "url"})["path"]

    def plans(path):
        return [record["value"]["plan"] for record in call(first, "GET", f"{path}/records")["records"]]

    paused.pause()
    for number, path in enumerate(streams):
        target = ["records", "shards/0/records", "records?key=ada"][number % 3]
        send(paused, "POST", f"{path}/{target}", {"plan": "abandoned"}).close()
    send(paused, "POST", hook, {"plan": "abandoned"}).close()
    awaited = send(paused, "POST", "/v1/streams/awaited/records", {"plan": "awaited"})
    for path in [*streams, "/v1/streams/events", "/v1/streams/awaited"]:
        retry = "POST", f"{path}/records", {"plan": "later"}, {"Idempotency-Key": "later"}
        until(lambda retry=retry: first.call(*retry, timeout=60)[0] == 200, f"an append to {path}")
    time.sleep(2)
    wake(paused, [f"{path}/records" for path in streams])

    assert awaited.getresponse().status == 200
    awaited.close()
    assert [plans(path) for path in streams] == [["first", "later"]] * len(streams)
    assert plans("/v1/streams/awaited") == ["first", "later", "awaited"]
    until(lambda: plans("/v1/streams/events") == ["first", "later", "abandoned"], "the event is stored")
