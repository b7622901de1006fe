"""Changes webhooks, reads their events, and checks that a host name is local."""

import socket

from support.api_description import STRICT

EVENTS = "_webhook_events"
EVENT = {"$ref": "#/components/schemas/WebhookEvent", "components": STRICT["components"]}


def patch(one, status=200, **delivery):
    response = one.server.request("PATCH", one.path, {"delivery": delivery})
    assert response.status == status, response
    assert b"hunter2" not in response.body and b"PRIVATE KEY-" not in response.body
    return response.json


def events(server):
    exists = server.get(f"/v1/streams/{EVENTS}").status == 200
    return [record["value"] for record in server.read_all(EVENTS)] if exists else []


def is_own(name):
    """Returns whether the host name resolves only to 127.0.0.1 or ::1."""
    try:
        found = {info[4][0] for info in socket.getaddrinfo(name, 80)}
    except OSError:
        return False
    return found <= {"127.0.0.1", "::1"}
