"""The scheme `custom`, split arrays and query strings, compared with simple models."""

import base64
import concurrent.futures
import hmac
import json
import random
import time
from urllib.parse import urlencode

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa

from support.cli import Cli
from support.inboxes import FORM, Inbox, github_headers
from support.server import drawn_seed

PUBLIC = "https://hooks.example/in"
HEADER = {"from": {"header": "x-s"}}
ORACLE = {"when": {"pointer": "/a"}, "text": "{hmac:/a}"}


def signer(algorithm, chance):
    """Returns an inbox's secret, and the function with which its sender signs."""
    if algorithm.startswith("hmac"):
        secret = chance.randbytes(chance.randrange(8, 100)).hex()
        return secret, lambda text: hmac.digest(secret.encode(), text, algorithm[5:])
    if algorithm == "ed25519":
        key, options = ed25519.Ed25519PrivateKey.from_private_bytes(chance.randbytes(32)), []
    elif algorithm == "ecdsa":
        curve, digest = chance.choice(
            [(ec.SECP256R1, hashes.SHA256), (ec.SECP384R1, hashes.SHA384), (ec.SECP521R1, hashes.SHA512)])
        key, options = ec.derive_private_key(chance.getrandbits(200), curve()), [ec.ECDSA(digest())]
    else:
        key, options = rsa.generate_private_key(65537, 2048), [padding.PKCS1v15(), hashes.SHA256()]
    pem = key.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    secret = chance.choice([pem, b"".join(pem.splitlines()[1:-1])]).decode()
    return secret, lambda text: key.sign(text, *options)


def signed_text(parts, request):
    values = {"{body}": urlencode(request["form"]), "{timestamp}": str(request["time"]),
              "{form}": "".join(name + value for name, value in sorted(set(request["form"]))),
              "{url}": f"{PUBLIC}?{urlencode({'p': request['parameter']})}", "{parameter:p}": request["parameter"],
              "{header:X-Id}": request["header"], "{pointer:/id}": dict(request["form"])["id"]}
    return "".join(values.get(part, part) for part in parts).encode()


@pytest.mark.parametrize("algorithm", ["hmac_sha1", "hmac_sha256", "hmac_sha512", "ed25519", "ecdsa", "rsa_sha256"])
def test_a_request_is_accepted_exactly_if_its_signed_content_is_intact(server, name, algorithm):
    seed = drawn_seed()
    chance = random.Random(seed)
    for number in range(4):
        secret, sign = signer(algorithm, chance)
        parts = chance.sample(["{timestamp}", "{url}", "{header:X-Id}", "{parameter:p}", ":", "é"], chance.randrange(7))
        parts.insert(chance.randrange(len(parts) + 1), chance.choice(["{body}", "{form}", "{pointer:/id}"]))
        prefix, separator, encoding = map(chance.choice, (["", "v1="], ",; |", ["hex", "base64"]))
        signature = HEADER | {"algorithm": algorithm, "prefix": prefix, "separators": separator, "encoding": encoding,
                              "signed_content": "".join(parts)}
        if "{timestamp}" in parts:
            signature["timestamp"] = chance.choice([{"header": "x-t"}, {"header": "x-s", "prefix": "t="}])
        inbox = Inbox(server, f"{name}-{number}", "custom", secret=secret, signature=signature, public_url=PUBLIC)
        expected = []
        for index in range(20):
            form = [("id", str(index)), *((chance.choice("aBé"), chance.choice(["", "& =", "😀"])) for _ in range(3))]
            age = chance.choice([0] * 6 + [1000, -1000])
            original = {"form": form, "time": int(time.time()) - age, "parameter": "a &é", "header": "h"}
            sent = original | chance.choice([{}, {}, {"form": form[::-1]}, {"form": [("id", "x")]}, {"header": "x"},
                                             {"parameter": "x"}, {"time": original["time"] + 1}])
            genuine = sign(signed_text(parts, original))
            flipped = bytearray(genuine)
            flipped[chance.randrange(len(flipped))] ^= 1 << chance.randrange(8)
            offered = chance.sample([genuine, flipped, genuine[:chance.randrange(len(genuine))]], chance.randint(1, 3))
            items = [prefix + (item.hex() if encoding == "hex" else base64.b64encode(item).decode())
                     for item in offered]
            items.insert(chance.randrange(len(items) + 1), f"t={sent['time']}")
            headers = FORM | {"x-s": separator.join(items), "x-t": str(sent["time"]), "x-id": sent["header"]}
            url = f"{inbox.url}?{urlencode({'p': sent['parameter']})}"
            response = server.request("POST", url, urlencode(sent["form"]), headers)
            is_valid = (genuine in offered and signed_text(parts, sent) == signed_text(parts, original)
                        and not (age and "timestamp" in signature))
            assert response.status == (200 if is_valid else 401), (seed, signature, sent, response)
            expected += [str(index)] * is_valid
        assert [record["value"]["id"] for record in inbox.records()] == expected, seed


def test_token_in_a_chosen_header_or_parameter(server, name):
    signature = {"algorithm": "token", "from": {"header": "Authorization"}, "prefix": "Bearer "}
    inbox = Inbox(server, name, "custom", signature=signature, secret="a b,c", raw=True)
    for text, status in ("Bearer a b,c", 200), ("a b,c", 401), ("Bearer a", 401):
        assert inbox.post("{}", {"Authorization": text}).status == status
    patch = {"signature": {"algorithm": "hmac_sha256"}}
    assert server.request("PATCH", inbox.path, patch).json["code"] == "fixed_field"
    other = Inbox(server, f"{name}-url", "custom", signature={"algorithm": "token", "from": {"parameter": "code"}})
    assert (other.post("{}").status, server.get(other.url).status) == (200, 200)
    assert [record.get("headers") for record in inbox.records() + other.records()] == [None, None]


@pytest.mark.parametrize("prefix, separator", [("v1=", ","), ("", ", "), ("v1,", " "), ("HMAC ", "; "), ("", "\n")])
def test_hmac_accepts_any_of_several_signatures(server, name, prefix, separator):
    inbox = Inbox(server, name, "hmac", hmac={"header": "x-s", "prefix": prefix}, secret="right")
    right, wrong = (prefix + hmac.digest(key, b"{}", "sha256").hex() for key in (b"right", b"wrong"))
    for items in (right, wrong), (wrong, right), (wrong, wrong):
        headers = zip(["x-s", "X-S"], separator.join(items).split("\n"), strict=False)
        assert inbox.post("{}", headers).status == (200 if right in items else 401)


def test_query_is_stored_without_credentials(server, name):
    inbox = Inbox(server, name, "url")
    cases = {"": None, "&a=1&a=%ff+&b": "a=1&a=%ff+&b", "?order=7&next=/a?b=c": "order=7&next=/a?b=c",
             "&%73ecret=old&SECRET=old": None, f"&copy={inbox.secret}&{inbox.secret}": "copy=REDACTED&REDACTED",
             "&" + urlencode({"self": inbox.url}): "self=REDACTED",
             "&access_token=t&Api-Key=k&n=1": "access_token=REDACTED&Api-Key=REDACTED&n=1"}
    assert {server.request("POST", inbox.url + query, {}).status for query in cases} == {200}
    assert [record.get("headers", {}).get("query-string") for record in inbox.records()] == list(cases.values())


def test_overlapping_arrays_store_each_event_once_and_in_order_across_restarts(fresh):
    server, seed = fresh().start(), drawn_seed()
    inbox = Inbox(server, "events", "url", shards=3, split="", key_pointer="/key", delivery_id={"pointer": "/id"})
    chance, seen = random.Random(seed), {}
    for size, stop in (0, None), (1, None), (600, server.kill), (30, None), (300, server.stop), (600, None):
        ids, known = chance.choices(range(900), k=size), len(seen)
        response = inbox.post([{"id": number, "key": number % 7 or None} for number in ids]).json
        seen |= dict.fromkeys(ids)
        assert (response["appended"], response["repeated"]) == (size, size - len(seen) + known), seed
        assert sum(int(part["end"]) - int(part["start"]) for part in response["ranges"]) == len(set(ids)), seed
        if stop:
            stop()
            server.start()
    records = inbox.records()
    assert sorted(record["value"]["id"] for record in records) == sorted(seen), seed
    for key in range(1, 7):
        stored = [record["value"]["id"] for record in records if record.get("key") == str(key)]
        assert stored == [number for number in seen if number % 7 == key], seed


def test_split_keeps_the_envelope_and_numbers_a_request_id(server, name):
    inbox = Inbox(server, name, "url", split="/items", event_type={"pointer": "/type"})
    body = {"type": "outer", "items": [1, 1, {"type": "inner"}]}
    assert [inbox.post(body, {"Idempotency-Key": "k"}).json["duplicate"] for _ in range(2)] == [False, True]
    assert inbox.post({"type": "ping"}).status == 200
    for excessive in {"items": [0] * 500_001}, {"items": [0] * 450, "padding": "x" * 500_000}:
        assert inbox.post(excessive).status == 413
    records = inbox.records()
    assert [record["value"] for record in records] == [*body["items"], {"type": "ping"}]
    assert [record["headers"]["event-type"] for record in records] == ["outer", "outer", "inner", "ping"]
    assert json.loads(records[0]["headers"]["event-envelope"]) == body | {"items": []}


def test_a_partly_stored_array_fails_and_a_full_stream_still_acknowledges_retries(fresh):
    server = fresh("--delivery-ids-max", "3").start()
    inbox = Inbox(server, "events", "url", split="", delivery_id={"pointer": "/id"})
    events = [{"id": number} for number in range(5)]
    problem = inbox.post(events).json
    assert (problem["code"], problem["applied"]) == ("idempotency_full", "maybe")
    assert server.request("PATCH", "/v1/streams/events", {"limits": {"stored_bytes": "1"}}).status == 200
    assert inbox.post(events[:3]).json["duplicate"] is True
    assert inbox.post([events[0], {}]).json["code"] == "quota_full"
    assert [record["value"] for record in inbox.records()] == events[:3]


def test_large_genuine_events_from_a_new_address_are_accepted_even_after_forgeries(fresh):
    server, body = fresh().start(), json.dumps("x" * 1_000_000)
    for forgeries in 0, 16:
        inbox = Inbox(server, f"after-{forgeries}", "github")
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            forged = pool.map(inbox.post, [body] * forgeries, [github_headers("wrong", body, "0")] * forgeries)
            assert {response.status for response in forged} <= {401, 429}
            assert {response.status for response in pool.map(inbox.github, [body] * 8, "abcdefgh")} == {200}


@pytest.mark.parametrize("fields, pointer", [
    ({"signature": HEADER | {"signed_content": "{url}"}}, "/signature/signed_content"),
    ({"signature": HEADER | {"signed_content": "{body}{bdy}"}}, "/signature/signed_content"),
    ({"signature": HEADER | {"signed_content": "{body}{body}"}}, "/signature/signed_content"),
    ({"signature": HEADER | {"signed_content": "{body}", "timestamp": {"header": "t"}}}, "/signature/timestamp"),
    ({"signature": HEADER | {"signed_content": "{url}", "body_hash": {"header": "h"}}}, "/signature/body_hash"),
    ({"signature": {"from": {"pointer": "/s"}}}, "/signature/from"),
    ({"signature": [HEADER | {"when": {"header": "a"}}, HEADER | {"algorithm": "ed25519"}]}, "/signature"),
    ({"signature": HEADER | {"algorithm": "token"}, "headers": ["X-S"]}, "/headers"),
    ({"scheme": "zoom", "challenges": [ORACLE | {"signed": False}]}, "/challenges/0"),
    ({"scheme": "mailgun", "challenges": [ORACLE]}, "/challenges/0"),
    ({"scheme": "zoom", "responses": [ORACLE]}, "/responses/0/text"),
    ({"scheme": "sendgrid", "secret": "ab" * 32}, "/secret"), ({"scheme": "discord", "secret": "token"}, "/secret"),
    ({"scheme": "microsoft_graph", "raw": True}, "/raw"), ({"scheme": "microsoft_graph", "split": False}, "/split"),
    ({"scheme": "url", "delivery_id": {"parameter": "secret"}}, "/delivery_id"),
    ({"scheme": "url", "split": "", "raw": True}, "/raw"), ({"scheme": "url", "verify_token": "t"}, "/verify_token"),
    ({"scheme": "twilio", "public_url": "hooks.example"}, "/public_url")])
def test_unsafe_settings_are_rejected(server, stream, name, fields, pointer):
    problem = server.request("PUT", f"/v1/inboxes/{name}", {"stream": stream, "scheme": "custom", **fields}).json
    assert (problem["code"], problem["pointer"]) == ("bad_value", pointer)
    assert server.get(f"/v1/inboxes/{name}").status == 404


def test_command_line(server, stream, name, tmp_path):
    options = ["--stream", stream, "--scheme", "custom", "--split", "", "--public-url", PUBLIC]
    Cli(tmp_path, server).run("inboxes", "create", name, *options, "--settings", json.dumps({"signature": HEADER}))
    inbox = server.get(f"/v1/inboxes/{name}").json
    assert (inbox["split"], inbox["public_url"], inbox["signature"]) == ("", PUBLIC, HEADER)


def test_equal_events_in_different_envelopes_are_not_duplicates(server, name):
    inbox = Inbox(server, name, "url", split="/events", delivery_id={"content": True, "ignore": ["attempt"]})
    for attempt, account in enumerate("aba"):
        assert inbox.post(json.dumps({"account": account, "attempt": attempt, "events": [{"n": 1}]})).status == 200
    assert [json.loads(record["headers"]["event-envelope"])["account"] for record in inbox.records()] == ["a", "b"]
