"""Inboxes verify webhooks as the providers sign them, and store each event once."""

import base64
import concurrent.futures
import gzip
import hashlib
import hmac
import json
import random
import re
import struct
import time
import urllib.parse

import pytest
from standardwebhooks.webhooks import Webhook

from support.cli import Cli
from support.data_files import data, tool
from support.inboxes import FORM, JSON, Inbox, github_headers, reason, standard_headers
from support.receiver import SECRET
from support.server import drawn_seed
from support.shims import compiled
from support.tokens import bearer

DAY = 86400


@pytest.fixture
def clocked(fresh, tmp_path):
    """A server that is not started yet, and a function that sets the offset of that process's clock in seconds."""
    with open(tmp_path / "offset", "wb", buffering=0) as file:

        def set_offset(seconds):
            file.seek(0)
            file.write(struct.pack("q", int(seconds)))

        set_offset(0)
        environment = {"LD_PRELOAD": str(compiled("stepped_clock", tmp_path)), "STEPPED_CLOCK_FILE": file.name}
        yield fresh(environment=environment), set_offset


@pytest.mark.parametrize("scheme", ["standard_webhooks", "svix"])
def test_standard_webhooks_and_svix(server, name, scheme):
    options = {}
    if scheme == "svix":
        import svix.webhooks

        options = {"signer": svix.webhooks.Webhook, "prefix": "svix"}
    inbox = Inbox(server, name, scheme, secret=SECRET, key_pointer="/user", headers=["User-Agent"])
    body = '{\n "type": "user.created", "user": "zoë"\n}'
    headers = standard_headers(body, "msg_1", **options) | {"User-Agent": "sender"}
    assert reason(inbox.post(body + " ", headers)) == "invalid_signature"
    assert reason(inbox.post(body)) == "missing_signature"
    for age in 400, -400:
        assert reason(inbox.post(body, standard_headers(body, "msg_1", age=age, **options))) == "invalid_timestamp"
    signature = next(header for header in headers if header.endswith("signature"))
    headers[signature] = f"v1,AAAA v1a,other {headers[signature]}"
    assert [inbox.post(body, headers).json["duplicate"] for _ in range(2)] == [False, True]
    assert inbox.post(body, headers | {"webhook-id": "replayed"}).status == 401
    [record] = inbox.records()
    assert (record["value"], record["key"]) == (json.loads(body), "zoë")
    assert record["headers"] == {"delivery-id": "msg_1", "event-type": "user.created", "user-agent": "sender"}
    report = inbox.report()
    assert (report["accepted"], report["duplicates"], len(report["items"])) == (1, 1, 5)
    assert report["rejected"] == {"invalid_signature": 2, "missing_signature": 1, "invalid_timestamp": 2}


def test_stripe_retry_with_a_changed_body_is_a_duplicate(server, name):
    import stripe

    inbox = Inbox(server, name, "stripe", shards=4, secret="whsec_stripe")
    for pending in 2, 1:
        body, now = json.dumps({"id": "evt_1", "type": "charge.failed", "pending_webhooks": pending}), int(time.time())
        signature = stripe.WebhookSignature._compute_signature(f"{now}.{body}", inbox.secret)
        assert reason(inbox.post(body, {"Stripe-Signature": f"t={now},v0={signature}"})) == "invalid_signature"
        headers = {"Stripe-Signature": f"t={now},v1={'0' * 64},v1={signature}"}
        assert inbox.post(body, headers).json["duplicate"] == (pending == 1)
    [record] = inbox.records()
    assert record["headers"] == {"delivery-id": "evt_1", "event-type": "charge.failed"}


def test_slack_challenge_events_commands_and_interactions(server, name):
    from slack_sdk.signature import SignatureVerifier

    inbox = Inbox(server, name, "slack", secret="slack-secret")

    def post(body, headers=JSON):
        now = str(int(time.time()))
        signature = SignatureVerifier(inbox.secret).generate_signature(timestamp=now, body=body)
        return inbox.post(body, {**headers, "X-Slack-Request-Timestamp": now, "X-Slack-Signature": signature})

    challenge = json.dumps({"type": "url_verification", "challenge": 'a"b'})
    assert reason(inbox.post(challenge)) == "missing_signature"
    assert post(challenge).json == {"challenge": 'a"b'}
    event = json.dumps({"type": "event_callback", "event_id": "Ev1", "event": {"type": "app_mention"}})
    interaction = urllib.parse.urlencode({"payload": json.dumps({"type": "block_actions", "trigger_id": "2"})})
    for response in post(event), post(event), post("command=%2Fship&text=a+b", FORM), post(interaction, FORM):
        assert (response.status, response.body) == (200, b"")
    records = inbox.records()
    assert [record["headers"]["event-type"] for record in records] == ["app_mention", "/ship", "block_actions"]
    assert records[1]["value"] == {"command": "/ship", "text": "a b"}


def test_published_vectors(clocked):
    server, set_offset = clocked
    set_offset(1614265330 - time.time())
    server.start()
    headers = {"webhook-id": "msg_p5jXN8AQM9LWM0D4loKWxJek", "webhook-timestamp": "1614265330",
               "webhook-signature": "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="}
    assert Inbox(server, "svix", "svix", secret=SECRET).post('{"test": 2432232314}', headers).status == 200
    headers = {"Content-Type": "text/plain",
               "X-Hub-Signature-256": "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17"}
    github = Inbox(server, "github", "github", secret="It's a Secret to Everybody")
    assert github.post("Hello, World!", headers).status == 200


def test_shopify_and_gitlab(server, name):
    shop = Inbox(server, name, "shopify", secret="shop")
    signature = base64.b64encode(hmac.digest(b"shop", b"{}", "sha256")).decode()
    for delivery, topic, is_duplicate in ("1", "orders/paid", False), ("2", "orders/paid", True), ("3", "x/y", False):
        headers = {"X-Shopify-Hmac-Sha256": signature, "X-Shopify-Event-Id": "e", "X-Shopify-Webhook-Id": delivery,
                   "X-Shopify-Topic": topic}
        assert shop.post("{}", headers).json["duplicate"] == is_duplicate
    lab = Inbox(server, f"{name}-lab", "gitlab", raw=True)
    headers = {"X-Gitlab-Token": lab.secret, "X-Gitlab-Event": "Push Hook", "Idempotency-Key": "k"}
    assert reason(lab.post("{}", headers | {"X-Gitlab-Token": "wrong"})) == "invalid_signature"
    assert [lab.post("{}", headers).json["duplicate"] for _ in range(2)] == [False, True]
    assert [record["headers"] for record in lab.records()] == [{"delivery-id": "k", "event-type": "Push Hook"}]


@pytest.mark.parametrize("algorithm, encoding", [("sha1", "hex"), ("sha256", "base64"), ("sha512", "hex")])
def test_general_hmac(server, name, algorithm, encoding):
    settings = {"header": "X-Sig", "algorithm": algorithm, "encoding": encoding, "prefix": "s=",
                "secret_encoding": "hex", "timestamp_header": "X-Time", "signed_content": "v1:{timestamp}:{body}"}
    inbox = Inbox(server, name, "hmac", hmac=settings, tolerance="1m", delivery_id={"pointer": "/n"})

    def post(now):
        digest = hmac.digest(bytes.fromhex(inbox.secret), f'v1:{now}:{{"n":7}}'.encode(), algorithm)
        text = digest.hex().upper() if encoding == "hex" else base64.b64encode(digest).decode()
        return inbox.post('{"n":7}', {"X-Sig": f"s={text}", "X-Time": str(now)})

    assert reason(post(int(time.time()) - 100)) == "invalid_timestamp"
    assert [post(int(time.time() * scale)).json["duplicate"] for scale in (1, 1000)] == [False, True]


def test_bodies_become_json_or_keep_their_bytes(server, name):
    inbox = Inbox(server, name, "url")
    seed = drawn_seed()
    chance, expected = random.Random(seed), []
    for _ in range(30):
        pairs = [tuple("".join(chance.choices('a&=+% "\\\né😀', k=chance.randrange(3))) for _ in range(2))
                 for _ in range(chance.randrange(1, 6))]
        assert inbox.post(urllib.parse.urlencode(pairs), FORM).status == 200, seed
        groups = {key: [value for other, value in pairs if other == key] for key, _ in pairs}
        expected.append({key: values[0] if len(values) == 1 else values for key, values in groups.items()})
    large = {"text": "x" * 200_000}
    assert inbox.post(gzip.compress(json.dumps(large).encode()), {"Content-Encoding": "gzip"}).status == 200
    assert [inbox.post(*bad).status for bad in [("{",), ("",), ("a=%ff", FORM)]] == [400] * 3
    assert [record["value"] for record in inbox.records()] == [*expected, large], seed

    raw = Inbox(server, f"{name}-raw", "standard_webhooks", raw=True, key_pointer="/a")
    body = '{ "a":\r\n 1.0 }\n'
    assert raw.post(body, standard_headers(body, "m", raw.secret)).status == 200
    [record] = raw.records()
    assert Webhook(raw.secret).verify(base64.b64decode(record["value_base64"]), record["headers"]) == {"a": 1.0}
    assert record["key"] == "1.0"


def test_url_tests_succeed_and_store_nothing(server, name):
    signed, unsigned = Inbox(server, f"{name}-signed", "github"), Inbox(server, name, "url")
    for method in "GET", "HEAD":
        for url, status in [(signed.url, 200), (unsigned.url, 200), (unsigned.url + "x", 401), (f"/hooks/{name}", 401),
                            (unsigned.url + "&event=paid", 400), (f"/hooks/{name}-absent", 404)]:
            assert server.request(method, url, headers={"Host": "hooks.example"}).status == status, (method, url)
    assert server.request("GET", unsigned.url, {"event": "paid"}).status == 400
    assert unsigned.report()["rejected"] == {"invalid_signature": 2, "missing_signature": 2, "invalid_body": 3}
    assert signed.records() == unsigned.records() == []


def test_trailing_slash_and_appended_parameters(server, name):
    inbox = Inbox(server, name, "url")
    urls = [inbox.url.replace("?", "/?"), inbox.url + "?a=1", inbox.url + "&a=1", inbox.url.replace("?", "//?")]
    assert [server.request("POST", url, {"n": 1}).status for url in urls] == [200, 200, 200, 404]
    assert server.get(inbox.path + "/").status == 404


def test_unpaired_surrogates_are_replaced_and_counted(server, name):
    inbox = Inbox(server, name, "url")
    seed = drawn_seed()
    chance, expected = random.Random(seed), []
    for _ in range(30):
        body = json.dumps(["".join(chance.choices(["\ud83d", "\ude00", "\\", "ud83d", '"', "é"], k=6))])
        form = urllib.parse.urlencode({"payload": body})
        request = chance.choice([(body,), (body, {"Content-Type": "text/plain"}), (form, FORM)])
        assert inbox.post(*request).status == 200, seed
        text, count = re.subn("[\ud800-\udfff]", "\ufffd", json.loads(body)[0])
        expected.append(([text], {"replaced-surrogates": str(count)} if count else {}))
    assert [inbox.post(body).status for body in ('["\\ud83d', '"\\', '"\\ud8')] == [400] * 3
    assert [(record["value"], record.get("headers", {})) for record in inbox.records()] == expected, seed

    raw = Inbox(server, f"{name}-raw", "url", raw=True, delivery_id={"pointer": "/id"})
    body = b'{"id":"1","text":"\\ud83d"}'
    assert [raw.post(body).json["duplicate"] for _ in range(2)] == [False, True]
    [record] = raw.records()
    assert (base64.b64decode(record["value_base64"]), record["headers"]) == (body, {"delivery-id": "1"})


def test_errors_name_the_next_step(server, name):
    inbox = Inbox(server, name, "url")
    assert server.request("PATCH", inbox.path, {"limits": {"body_bytes": "1MiB"}}).status == 200
    detail = inbox.post(json.dumps("x" * (1 << 20))).json["detail"]
    assert "limits.body_bytes" in detail and "-bytes-max" not in detail
    assert "Configure the sender" in inbox.post("").json["detail"]
    assert "secrets:rotate" in server.request("PATCH", inbox.path, {"secret": "s" * 24}).json["detail"]


def test_concurrent_retries_all_succeed_and_store_one_record(server, name):
    inbox = Inbox(server, name, "github", shards=3)
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        responses = list(pool.map(lambda n: inbox.github(f'{{"n":{n // 8}}}', str(n // 8)), range(48)))
    assert {response.status for response in responses} == {200}
    assert sorted(record["value"]["n"] for record in inbox.records()) == list(range(6))


def test_delivery_ids_last_three_days_across_restarts(clocked):
    server, set_offset = clocked
    inbox = Inbox(server.start(), "events", "github", shards=2)
    assert inbox.github("{}", "first").json["duplicate"] is False
    for days, stop in (1, server.kill), (2, server.stop), (3, server.stop):
        stop()
        set_offset(days * DAY)
        server.start()
        assert inbox.github("{}", f"day-{days}").json["duplicate"] is False
        assert inbox.github("{}", "first").json["duplicate"] is True
    set_offset(3.1 * DAY)
    assert [inbox.github("{}", delivery).json["duplicate"] for delivery in ("first", "day-1")] == [False, True]
    server.stop()
    assert tool("verify", data(server)).returncode == 0


def test_a_verified_address_has_no_limit_on_large_events(fresh):
    inbox = Inbox(fresh().start(), "events", "github")
    assert inbox.github("{}", "small").status == 200
    large = json.dumps("x" * 1_000_000)
    assert {inbox.post(large, github_headers("wrong", large, "junk")).status for _ in range(20)} == {401}
    assert inbox.github(large, "large").status == 200


def test_limits_reject_openly_and_junk_does_not_use_them_up(fresh):
    server = fresh("--delivery-ids-max", "2").start()
    inbox = Inbox(server, "events", "github", limits={"requests_per_second": 1, "body_bytes": "200000"})
    for _ in range(25):
        assert reason(inbox.post("{}", github_headers("wrong", "{}", "junk"))) == "invalid_signature"
    large = json.dumps("x" * 100_000)
    assert reason(inbox.post(large, github_headers("wrong", large, "junk"))) == "invalid_signature"
    assert inbox.github(large, "a").status == 200
    assert 429 in [inbox.github("{}", "a").status for _ in range(20)]
    limits = {"requests_per_second": None, "body_bytes": "9"}
    assert server.request("PATCH", inbox.path, {"limits": limits}).status == 200
    assert inbox.github('"12345678"', "b").json["code"] == "body_too_large"
    assert [inbox.github("{}", delivery).status for delivery in "bca"] == [200, 429, 200]
    assert server.append("events", 1, {"Idempotency-Key": "a"}).json["duplicate"] is False
    assert server.request("DELETE", "/v1/streams/events").status == 204
    assert inbox.github("{}", "d").json["code"] == "stream_not_found"
    server.create("events")
    assert inbox.github("{}", "d").status == 200
    report = inbox.report()
    assert set(report["rejected"]) == {
        "invalid_signature", "rate_limited", "too_large", "deduplication_full", "stream_not_found"}
    assert [item["reason"] for item in report["items"]].count("invalid_signature") == 20
    assert b'millrace_inbox_rejections_total{reason="invalid_signature"} 26' in server.get("/metrics").body


@pytest.mark.parametrize("fields, code", [
    ({"scheme": "stripe"}, "missing_field"), ({"scheme": "hmac"}, "missing_field"), ({"scheme": "x"}, "bad_value"),
    ({"scheme": "url", "secret": "short"}, "bad_value"), ({"scheme": "svix", "secret": "whsec_!"}, "bad_value"),
    ({"scheme": "github", "tolerance": "1m"}, "bad_value"), ({"scheme": "github", "secret": ""}, "bad_value"),
    ({"scheme": "gitlab", "headers": ["X-Gitlab-Token"]}, "bad_value"), ({"scheme": "url", "x": 1}, "unknown_field"),
    ({"scheme": "stripe", "secret": "sk_test_1"}, "bad_value"), ({"scheme": "slack", "secret": "xoxb-1"}, "bad_value"),
    ({"scheme": "url", "stream": "absent"}, "stream_not_found")])
def test_invalid_settings_create_nothing(server, stream, name, fields, code):
    assert server.request("PUT", f"/v1/inboxes/{name}", {"stream": stream, **fields}).json["code"] == code
    assert server.get(f"/v1/inboxes/{name}").json["code"] == "inbox_not_found"


def test_rights_quotas_rotation_and_secrecy(fresh):
    server = fresh("--log-level", "debug").start()
    server.create("events")
    scopes = ["admin", "streams:read:_audit"]
    root = bearer(server.request("PUT", "/v1/tokens/root", {"scopes": scopes}).json["secret"])
    owner, other, outsider = (
        bearer(server.request("PUT", f"/v1/tokens/{name}", {"scopes": [f"streams:append:{on}"]}, root).json["secret"])
        for name, on in [("owner", "events"), ("other", "events"), ("outsider", "else")])
    path, fields = "/v1/inboxes/in", {"stream": "events", "scheme": "url"}
    assert server.request("PUT", path, fields, outsider).status == 403
    first = server.request("PUT", path, fields, owner).json
    assert "secret" not in server.request("PUT", path, fields, owner).json
    assert server.request("PUT", path, fields | {"raw": True}, owner).json["fields"] == ["raw"]
    assert server.request("PATCH", path, {"scheme": "github"}, owner).json["code"] == "fixed_field"
    assert [server.get("/v1/inboxes", headers=who).json["items"] == [] for who in (other, outsider)] == [False, True]
    hidden = server.get(path, headers=outsider)
    assert hidden.status == 403 and b"events" not in hidden.body
    for method, suffix in ("DELETE", ""), ("PATCH", ""), ("POST", "/secrets:rotate"):
        assert server.request(method, path + suffix, headers=other).status == 403

    def statuses(*inboxes):
        return [server.request("POST", inbox["path"], {"n": 1}).status for inbox in inboxes]

    second = server.request("POST", f"{path}/secrets:rotate", headers=owner).json
    assert statuses(first, second, {"path": "/hooks/in"}) == [200, 200, 401]
    third = server.request("POST", f"{path}/secrets:rotate", {"expire_after": "0s"}, owner).json
    assert statuses(first, second, third) == [401, 401, 200]
    assert server.request("PATCH", "/v1/tokens/owner", {"limits": {"stored_bytes": "1"}}, root).status == 200
    assert server.request("POST", third["path"], {"n": 1}).json["code"] == "quota_full"
    assert server.request("DELETE", "/v1/tokens/owner", headers=root).status == 204
    assert statuses(third) == [200]
    shown = "".join(server.get(page, headers=root).body.decode()
                    for page in (path, f"{path}/rejections", "/v1/streams/_audit/records", "/metrics"))
    assert server.request("DELETE", path, headers=root).status == 204
    assert statuses(third) == [404]
    server.stop()
    assert "rotateInboxSecret" in shown
    assert not any(inbox["secret"] in shown + server.log_text() for inbox in (first, second, third))


def test_command_line(server, stream, name, tmp_path):
    cli = Cli(tmp_path, server)
    secret = hashlib.sha256(name.encode()).hexdigest()
    options = ["--stream", stream, "--scheme", "github", "--secret-file", "-"]
    created = cli.run("inboxes", "create", name, *options, given=f"{secret}\n").output
    assert f"/hooks/{name}" in created and secret not in created
    cli.run("inboxes", "change", name, "--keep-header", "user-agent")
    assert "secret" in json.loads(cli.run("inboxes", "rotate", name, "--json").output)
    assert server.request("POST", f"/hooks/{name}", "{}", github_headers(secret, "{}", "1")).status == 200
    assert server.request("POST", f"/hooks/{name}", "{}").status == 401
    assert "missing_signature" in cli.run("inboxes", "rejections", name).output
    assert name in cli.run("inboxes", "list", "--stream", stream).output
    cli.run("inboxes", "delete", name, "--yes")
    assert server.get(f"/v1/inboxes/{name}").status == 404
