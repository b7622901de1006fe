"""Each preset accepts its provider's events and challenges, and rejects forgeries."""

import base64
import hashlib
import hmac
import json
import time
from urllib.parse import quote, urlencode

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from support.inboxes import FORM, Inbox, github_headers, reason

SECRET = "issued-by-the-provider"
PUBLIC = "https://hooks.example/in"


def mac(text, algorithm="sha256", encoding="hex"):
    digest = hmac.digest(SECRET.encode(), text.encode(), algorithm)
    return digest.hex() if encoding == "hex" else base64.b64encode(digest).decode()


def now(age=0):
    return str(int(time.time()) - age)


def twilio_signature(url, fields, algorithm="sha1"):
    return mac(url + "".join(name + value for name, value in sorted(set(fields))), algorithm, "base64")


def square_headers(body, url=PUBLIC):
    return {"X-Square-HmacSha256-Signature": mac(url + body, encoding="base64")}


def hubspot_headers(body, url=PUBLIC):
    stamp = now() + "000"
    signature = mac(f"POST{url}{body}{stamp}", encoding="base64")
    return {"X-HubSpot-Signature-v3": signature, "X-HubSpot-Request-Timestamp": stamp}


def zoom_headers(body):
    stamp = now()
    return {"x-zm-signature": "v0=" + mac(f"v0:{stamp}:{body}"), "x-zm-request-timestamp": stamp}


def paddle_headers(body):
    from paddle_billing.Notifications import PaddleSignature

    stamp = now()
    signature = PaddleSignature.calculate_hmac(SECRET, f"{stamp}:{body}".encode()).hexdigest()
    return {"Paddle-Signature": f"ts={stamp};h1={'0' * 64};h1={signature}"}


@pytest.mark.parametrize("scheme, event, sign, delivery", [
    ("zoom", {"event": "t"}, zoom_headers, None),
    ("meta", {"object": "t", "entry": []}, lambda body: {"X-Hub-Signature-256": f"sha256={mac(body)}"}, None),
    ("paddle", {"event_id": "1", "event_type": "t"}, paddle_headers, "1"),
    ("square", {"event_id": "1", "type": "t"}, square_headers, "1"),
    ("pagerduty", {"event": {"id": "1", "event_type": "t"}},
     lambda body: {"X-PagerDuty-Signature": f"v1={'0' * 64}, v1={mac(body)}"}, "1"),
    ("linear", {"type": "t"}, lambda body: {"Linear-Signature": mac(body), "Linear-Delivery": "1"}, "1")])
def test_signed_event_is_stored_once(server, name, scheme, event, sign, delivery):
    inbox = Inbox(server, name, scheme, shards=3, secret=SECRET, public_url=PUBLIC)
    body = json.dumps(event | {"webhookTimestamp": int(now()) * 1000, "text": "zoë"}, ensure_ascii=False)
    assert reason(inbox.post(body)) == "missing_signature"
    assert reason(inbox.post(body + " ", sign(body))) == "invalid_signature"
    assert [inbox.post(body, sign(body)).json["duplicate"] for _ in range(2)] == [False, True]
    [record] = inbox.records()
    assert record["value"] == json.loads(body)
    assert (record["headers"].get("delivery-id"), record["headers"]["event-type"]) == (delivery, "t")
    stale = json.dumps(event | {"webhookTimestamp": int(now(400)) * 1000})
    assert inbox.post(stale, sign(stale)).status == (401 if scheme == "linear" else 200)


def test_signed_url_comes_from_public_url_or_the_proxy(server, name):
    inbox = Inbox(server, name, "square", secret=SECRET)
    signed = square_headers("{}", f"https://hooks.example{inbox.url}")
    assert "public_url" in inbox.post("{}", signed).json["detail"]
    for header in "Host", "X-Forwarded-Host":
        proxied = signed | {header: "hooks.example", "X-Forwarded-Proto": "https"}
        assert inbox.post("{}", proxied).status == 200
    assert server.request("PATCH", inbox.path, {"public_url": PUBLIC}).json["public_url"] == PUBLIC
    assert [inbox.post("{}", headers).status for headers in (proxied, square_headers("{}"))] == [401, 200]
    inbox.url += "?added=1"
    assert inbox.post("{}", square_headers("{}")).status == 401


@pytest.mark.parametrize("algorithm", ["sha1", "sha256"])
def test_twilio_forms_and_json(server, name, algorithm):
    inbox = Inbox(server, name, "twilio", secret=SECRET, public_url=PUBLIC)
    common = {"I-Twilio-Idempotency-Token": "1"}
    if algorithm == "sha256":
        common["X-Twilio-Webhooks-Signature-Settings"] = "key=k,algorithm=HMAC_SHA256"
    fields = [("To", "+1 2"), ("ToCity", ""), ("a", "é"), ("a", "b"), ("a", "b"), ("MessageStatus", "sent")]
    for url in PUBLIC, "https://hooks.example:443/in":
        headers = FORM | common | {"X-Twilio-Signature": twilio_signature(url, fields, algorithm)}
        response = inbox.post(urlencode(fields), headers)
        assert (response.body, response.headers["content-type"]) == (b"<Response/>", "text/xml")
        assert reason(inbox.post(urlencode(fields[1:]), headers)) == "invalid_signature"
    assert inbox.post("[1]", common | {"X-Twilio-Signature": twilio_signature(PUBLIC, [], algorithm)}).status == 401
    query = "?bodySHA256=" + hashlib.sha256(b"[1]").hexdigest()
    inbox.url += query
    headers = common | {"X-Twilio-Signature": twilio_signature(PUBLIC + query, [], algorithm)}
    assert [inbox.post(body, headers).status for body in ("[2]", "[1]")] == [401, 200]
    assert [record["value"] for record in inbox.records()] == [dict(fields) | {"a": ["é", "b", "b"]}, [1]]


def test_hubspot_events_can_share_an_id_and_retries_change_the_attempt(server, name):
    inbox = Inbox(server, name, "hubspot", secret=SECRET, public_url=PUBLIC)
    inbox.url += "?to=a%40b%20c"
    for attempt, objects in enumerate([(1, 2), (2, 3)]):
        body = json.dumps([{"eventId": 7, "attemptNumber": attempt, "objectId": number} for number in objects])
        assert inbox.post(body, hubspot_headers(body + " ", PUBLIC + "?to=a@b%20c")).status == 401
        assert inbox.post(body, hubspot_headers(body, PUBLIC + "?to=a@b%20c")).json["repeated"] == attempt
    assert [record["value"]["objectId"] for record in inbox.records()] == [1, 2, 3]


def test_zoom_signs_a_challenge_only_for_a_verified_sender_and_with_its_secret(server, name):
    inbox = Inbox(server, name, "zoom", secret=SECRET)
    assert server.request("POST", f"{inbox.path}/secrets:rotate", {"secret": "newer"}).status == 200
    body = json.dumps({"event": "endpoint.url_validation", "payload": {"plainToken": 'a"b'}})
    assert [inbox.post(body, headers).status for headers in ({}, zoom_headers("{}"))] == [401, 401]
    assert inbox.post(body, zoom_headers(body)).json == {"plainToken": 'a"b', "encryptedToken": mac('a"b')}
    assert inbox.records() == []


def assert_plain_text(response, text):
    assert (response.status, response.body.decode()) == (200, text)
    assert response.headers["content-type"].startswith("text/plain")
    assert response.headers["x-content-type-options"] == "nosniff"


def test_meta_challenge_requires_the_verification_token(server, stream, name):
    path, fields = f"/v1/inboxes/{name}", {"stream": stream, "scheme": "meta", "secret": SECRET}
    token = server.request("PUT", path, fields).json["verify_token"]
    url = f"/hooks/{name}?hub.mode=subscribe&hub.challenge=%3Cb%3E&hub.verify_token="
    assert_plain_text(server.request("GET", url + token), "<b>")
    repeats = [{}, {"verify_token": token}, {"verify_token": "other"}]
    assert [server.request("PUT", path, fields | more).status for more in repeats] == [200, 200, 409]
    assert server.request("PATCH", path, {"verify_token": None}).json["code"] == "missing_field"
    for patch in {"verify_token": "chosen"}, {"headers": ["x-a"]}:
        assert "verify_token" not in server.request("PATCH", path, patch).json
    assert [server.request("GET", url + text).status for text in (token, "", SECRET, "chosen")] == [401] * 3 + [200]
    query = "?hub.verify_token=chosen&a=chosen"
    assert server.request("POST", f"/hooks/{name}{query}", "{}", github_headers(SECRET, "{}", "1")).status == 200
    assert [record["headers"] for record in server.read_all(stream)] == [{"query-string": "a=REDACTED"}]


def test_microsoft_graph_checks_and_removes_every_client_state(server, name):
    inbox = Inbox(server, name, "microsoft_graph")
    url, text = inbox.url + "?validationToken=", "Validation: <script>é+"
    assert_plain_text(server.request("POST", url + quote(text)), text)
    assert server.request("POST", url + "x" * 5000).status == 400
    events = [{"id": "1", "changeType": "created"}, {"changeType": "updated"}]
    genuine = [event | {"clientState": inbox.secret} for event in events]
    for forged in [], [*genuine, {"clientState": "wrong"}], [{}, *genuine], [*genuine, 1]:
        assert inbox.post({"value": forged, "clientState": inbox.secret}).status == 401
    assert [inbox.post({"value": genuine, "validationTokens": ["jwt"]}).json["repeated"] for _ in range(2)] == [0, 1]
    assert [record["value"] for record in inbox.records()] == [*events, events[1]]
    assert inbox.records()[0]["headers"] == {"delivery-id": "1", "event-type": "created"}


def test_discord_pings_events_and_interactions(server, name):
    from discord_interactions import verify_key

    key = ed25519.Ed25519PrivateKey.generate()
    inbox = Inbox(server, name, "discord", secret=key.public_key().public_bytes_raw().hex())
    webhook_event = {"type": 1, "event": {"type": "ENTITLEMENT_CREATE"}}
    for event, expected in [({"type": 0}, b""), ({"type": 1}, b'{"type":1}'), *[(webhook_event, b"")] * 2,
                            ({"type": 2, "id": "1"}, b'{"type":5}'), ({"type": 3, "id": "2"}, b'{"type":6}')]:
        body, stamp = json.dumps(event), now()
        signature = key.sign((stamp + body).encode()).hex()
        assert verify_key(body.encode(), signature, stamp, inbox.secret)
        headers = {"X-Signature-Ed25519": signature, "X-Signature-Timestamp": stamp}
        assert reason(inbox.post(body + " ", headers)) == "invalid_signature"
        response = inbox.post(body, headers)
        assert (response.status, response.body) == (200 if expected else 204, expected)
        assert event["type"] != 0 or "content-type" in response.headers
    assert [record["headers"]["event-type"] for record in inbox.records()] == ["ENTITLEMENT_CREATE", "2", "3"]


def test_sendgrid_batches(server, name):
    from sendgrid.helpers.eventwebhook import EventWebhook, EventWebhookHeader

    key = ec.generate_private_key(ec.SECP256R1())
    public = key.public_key().public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    inbox = Inbox(server, name, "sendgrid", secret=base64.b64encode(public).decode(), key_pointer="/email")
    for ids in "ab", "bc":
        body, stamp = json.dumps([{"sg_event_id": text, "email": text} for text in ids], indent=1) + "\r\n", now()
        signature = base64.b64encode(key.sign((stamp + body).encode(), ec.ECDSA(hashes.SHA256()))).decode()
        assert EventWebhook(inbox.secret).verify_signature(body, signature, stamp)
        headers = {EventWebhookHeader.SIGNATURE: signature, EventWebhookHeader.TIMESTAMP: stamp}
        assert [inbox.post(text, headers).status for text in (body.strip(), body)] == [401, 200]
    assert [record["key"] for record in inbox.records()] == list("abc")
    assert server.request("PATCH", inbox.path, {"raw": True}).json["code"] == "fixed_field"


def test_mailgun_signature_is_not_stored_and_not_reusable(server, name):
    inbox = Inbox(server, name, "mailgun", secret=SECRET)

    def signed(token, age=0, member="signature"):
        stamp = now(age)
        return {"timestamp": stamp, "token": token, "signature": "00", member: mac(stamp + token)}

    event, first = {"event-data": {"id": "1", "event": "opened"}}, signed("a")
    attempts = first, first, signed("b", member="parent-signature")
    assert [inbox.post(event | {"signature": proof}).json["duplicate"] for proof in attempts] == [False, True, True]
    for proof in first, first | {"token": "c"}, signed("d", age=1000):
        assert inbox.post({"event-data": {"id": "2"}, "signature": proof}).status == 401
    assert inbox.post(urlencode(signed("e") | {"subject": "hello"}), FORM).status == 200
    stored, form = (record["value"] for record in inbox.records())
    assert (stored, set(form)) == (event, {"timestamp", "token", "subject"})


def test_telegram(server, name):
    inbox = Inbox(server, name, "telegram", raw=True)
    for token, status in ("wrong", 401), (inbox.secret, 200), (inbox.secret, 200):
        assert inbox.post({"update_id": 5}, {"X-Telegram-Bot-Api-Secret-Token": token}).status == status
    assert [record["headers"] for record in inbox.records()] == [{"delivery-id": "5"}]


def test_slack_certificate_check_needs_no_signature(server, name):
    inbox = Inbox(server, name, "slack", secret=SECRET)
    check = b"token=t&ssl_check=1"
    for response in inbox.post(check, FORM), inbox.post(iter([check]), FORM), server.get(inbox.url + "?ssl_check=1"):
        assert (response.status, response.body) == (200, b"")
    assert reason(inbox.post("text=ssl_check=1", FORM)) == "missing_signature"
    assert (inbox.records(), inbox.report()["rejected"]) == ([], {"missing_signature": 1})


def test_raw_github_record_has_all_that_a_handler_needs(server, name):
    inbox = Inbox(server, name, "github", raw=True, headers=["X-GitHub-Event", "X-GitHub-Delivery"])
    for index, (body, kind) in enumerate([('{ "a":\n1 }\n', "application/json"), ("payload=%7B%7D", *FORM.values())]):
        assert inbox.github(body, str(index), {"Content-Type": kind}).status == 200
        record = inbox.records()[index]
        assert (base64.b64decode(record["value_base64"]).decode(), record["content_type"]) == (body, kind)
        for header, value in github_headers(inbox.secret, body, str(index)).items():
            assert record["headers"][header.lower()] == value
