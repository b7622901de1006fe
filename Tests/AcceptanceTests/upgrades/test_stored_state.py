"""Tokens, deduplication state, dead letters and webhooks that 0.2.0-pre stored still work (stores/README.md)."""

import datetime
import os
import subprocess
import urllib.parse

import pytest

from support.consumers import take
from support.offline import require_loopback_only
from support.receiver import Receiver
from support.stored import Stored
from support.tokens import bearer

NDJSON = {"Content-Type": "application/x-ndjson"}


@pytest.fixture(params=["2cacb39-whole", pytest.param("2cacb39-backup", marks=pytest.mark.long)])
def store(request, stored):
    return stored(request.param)


@pytest.fixture
def opened(store):
    return store.server("--webhook-allow", "127.0.0.0/8").start()


def contains(actual, expected) -> bool:
    """Compares JSON values, allowing objects in `actual` to have additional fields."""
    if isinstance(expected, dict):
        return isinstance(actual, dict) and all(
            name in actual and contains(actual[name], value) for name, value in expected.items())
    if isinstance(expected, list):
        return isinstance(actual, list) and len(actual) == len(expected) and all(map(contains, actual, expected))
    return actual == expected


def test_resources_and_dead_letters_are_unchanged(store, opened):
    for path, expected in store.want["new"]["documents"].items():
        actual = opened.get(path).json
        assert contains(actual, expected), (path, actual, expected)
    dead_letters = opened.get("/v1/subscriptions/jobs/dead_letters").json["items"]
    assert [item["offset"] for item in dead_letters] == store.want["new"]["buried"]


def test_tokens_keep_their_scopes_and_revoked_secrets_are_rejected(store, opened):
    for secret in store.want["new"]["tokens"].values():
        assert opened.get("/v1/streams/text/records", headers=bearer(secret)).status == 200
        assert opened.get("/v1/streams/orders/records", headers=bearer(secret)).status == 403
    for secret in store.want["new"]["refused"]:
        assert opened.get("/v1/streams/text/records", headers=bearer(secret)).status == 401


def test_repeated_uploads_and_producer_requests_are_deduplicated(store, opened):
    for upload in store.want["new"]["uploads"]:
        response = opened.request("PUT", upload["path"], upload["body"], {**NDJSON, "Idempotency-Key": upload["key"]})
        assert response.status == 200 and response.json["repeated"] == upload["lines"], response
    for append in store.want["new"]["producers"]:
        response = opened.request("POST", append["path"], append["body"], append["headers"])
        assert response.status == 200 and response.json["duplicate"], response
    store.check(opened)


def test_only_unsettled_records_are_delivered(store, opened):
    expected = store.want["new"]["waiting"]
    assert [message["record"]["value"] for message in take(opened, "jobs", len(expected))] == expected


def test_a_resumed_webhook_signs_its_pending_records_with_the_stored_secret(store, opened):
    webhook = store.want["new"]["webhook"]
    receiver = Receiver(secrets=[webhook["secret"]])
    # The stored port is free because the test has its own network namespace.
    receiver.port = urllib.parse.urlsplit(store.want["hook"]).port
    # The server's clock is set back to the day of the store, so the receiver must not check the age of a signature.
    with receiver, pytest.MonkeyPatch.context() as patch:
        patch.setattr("standardwebhooks.webhooks.Webhook._Webhook__verify_timestamp", stored_time)
        resumed = opened.request("POST", "/v1/subscriptions/billing:resume")
        assert resumed.status == 200, resumed
        receiver.wait(lambda _: len(receiver.accepted) >= len(webhook["waiting"]))
    assert [post.json for post in sorted(receiver.accepted, key=lambda post: post.place)] == webhook["waiting"]
    assert not receiver.unsigned
    assert all(post.headers["x-env"] == "prod" for post in receiver.accepted)


def stored_time(_, header: str) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(int(header), datetime.UTC)


def test_a_server_with_an_active_external_webhook_has_only_loopback(stored):
    server = stored("d647a56-whole").server().start()
    assert os.readlink(f"/proc/{server.process.pid}/ns/net") == os.readlink("/proc/thread-self/ns/net")
    require_loopback_only()


def test_a_store_is_not_unpacked_where_another_interface_is_up(stored, shims, tmp_path):
    subprocess.run(["ip", "link", "add", "near", "up", "type", "veth", "peer", "name", "far"], check=True)
    with pytest.raises(RuntimeError, match="only loopback"):
        Stored("d647a56-whole", tmp_path, shims)
    assert not list(tmp_path.iterdir())
