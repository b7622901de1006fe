"""A live read ends less than an hour after its ticket expires."""

import contextlib

from ageing.clock import HOUR, MINUTE, FastClock
from support.server import EventReader
from support.tokens import bearer


def test_a_live_read_outlasts_its_ticket_by_less_than_an_hour(fresh, tmp_path):
    clock = FastClock(tmp_path)
    server = fresh(environment=clock.environment).start()
    server.create("orders")
    root = bearer(server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"])
    ticket = server.request("POST", "/v1/tickets", {"path": "/v1/streams/orders/records", "ttl": "10m"}, root)
    url = f"{ticket.json['url']}&live=sse&from=earliest"

    def connect(last_id=None):
        return contextlib.closing(EventReader(server, url, {"Last-Event-ID": last_id} if last_id else {}))

    def receive(events, value):
        assert server.append("orders", value, root).status == 200
        assert events.take(1)[0]["value"] == value

    def leap(seconds):
        clock.wait_until_idle([server.process.pid])
        clock.leap(seconds)

    with connect() as first:
        receive(first, "valid")
    leap(HOUR)
    with connect(first.last_id) as second:
        receive(second, "expired for 50 minutes")
        leap(10 * MINUTE)
        while second.next():
            pass
    with connect(second.last_id) as third:
        assert third.status == 401
