"""Settings are rejected if the retention would delete records before they could take effect."""

from support.connectors import ConnectorServer
from support.consumers import subscribe
from support.responses import problem


def check_rejected(server, method, path, fields, pointer):
    before = server.get(path)
    assert problem(server.request(method, path, fields), 400, "bad_value")["pointer"] == pointer
    after = server.get(path)
    assert (after.status, after.headers.get("etag")) == (before.status, before.headers.get("etag"))


def test_the_local_tier_cannot_outlast_the_retention(fresh, bucket):
    server, path = fresh(*bucket.serve_flags()).start(), "/v1/streams/s"
    check_rejected(server, "PUT", path, {"tier": {"local": "30d"}, "retention": {"age": "7d"}}, "/tier/local")
    check_rejected(server, "PUT", path, {"tier": {"local": "30d"}, "table": True}, "/tier/local")
    assert server.create("s", {"tier": {"local": "30d"}})["retention"]["age"] is None
    check_rejected(server, "PATCH", path, {"retention": {"age": "29d"}}, "/tier/local")
    assert server.request("PATCH", path, {"retention": {"age": "30d"}}).status == 200
    check_rejected(server, "PATCH", path, {"tier": {"local": "31d"}}, "/tier/local")
    assert server.request("PATCH", path, {"tier": {"local": "1d"}, "retention": {"age": "2d"}}).status == 200


def test_a_delay_must_be_shorter_than_the_retention(server, name):
    stream, subscription = f"/v1/streams/{name}", f"/v1/subscriptions/{name}"
    server.create(name, {"retention": {"age": "2h"}})
    check_rejected(server, "PUT", subscription, {"stream": name, "delay": "2h"}, "/delay")
    subscribe(server, name, name, delay="1h")
    check_rejected(server, "PATCH", subscription, {"delay": "3h"}, "/delay")
    check_rejected(server, "PATCH", stream, {"retention": {"age": "1h"}}, "/retention/age")
    assert server.request("PATCH", stream, {"retention": {"age": None}}).status == 200
    assert server.request("PATCH", subscription, {"delay": "30d"}).status == 200


def test_a_delay_can_exceed_the_default_age_of_a_table_but_not_a_chosen_one(server, name):
    assert server.create(name, {"table": True})["default_retention"] is True
    subscribe(server, name, name, delay="30d")
    check_rejected(server, "PATCH", f"/v1/streams/{name}", {"retention": {"age": "7d"}}, "/retention/age")


def test_a_destination_must_run_before_its_records_are_deleted():
    with ConnectorServer() as server:
        server.create("s", {"retention": {"age": "2h"}})
        path, config = "/v1/connectors/sink", {"behaviour": "prompt", "path": "/dev/null"}
        fields = {"type": "destination-odd", "config": config, "stream": "s"}
        check_rejected(server, "PUT", path, {**fields, "schedule": "every 3h"}, "/schedule")
        assert server.request("PUT", path, {**fields, "schedule": "every 1h"}).status == 201
        check_rejected(server, "PATCH", path, {"schedule": "every 3h"}, "/schedule")
