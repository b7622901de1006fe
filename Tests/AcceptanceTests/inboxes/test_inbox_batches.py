"""Inboxes that split accept NDJSON, large backlogs and the batches of Segment's libraries."""

import base64
import gzip
import json
import random

import pytest
import zstandard

from support.inboxes import FORM, Inbox, reason
from support.server import drawn_seed

NDJSON = {"Content-Type": "application/x-ndjson"}
GZIP = {"Content-Encoding": "gzip"}


def lines_of(values, end="\n"):
    return "".join(json.dumps(value) + end for value in values).encode()


@pytest.mark.parametrize("identity", ["none", "request", "event"])
def test_random_lines_match_a_model(server, name, identity):
    settings = {"delivery_id": {"pointer": "/n"}} if identity == "event" else {}
    inbox = Inbox(server, name, "url", shards=3, split="/events", key_pointer="/key", **settings)
    seed = drawn_seed()
    chance, expected = random.Random(seed), []

    def event():
        expected.append({"n": len(expected), "key": chance.choice("abcde"), "text": "é\n" * chance.randrange(3)})
        return expected[-1]

    for request in range(15):
        known = len(expected)
        documents = [event() if chance.random() < 0.7 else {"events": [event() for _ in range(chance.randint(1, 3))]}
                     for _ in range(chance.choice([1, 2, 20]))]
        body = chance.choice([b"", b"\xef\xbb\xbf"]) + lines_of(documents, chance.choice(["\n", "\r\n", " \n\n"]))
        body = chance.choice([body, body.rstrip()])
        kind = chance.choice([*NDJSON.values(), *FORM.values(), "application/json", "text/plain", "application/jsonl"])
        encoding, compress = chance.choice([("identity", bytes), ("gzip", gzip.compress), ("zstd", zstandard.compress)])
        headers = {"Content-Type": kind, "Content-Encoding": encoding}
        headers |= {"Idempotency-Key": str(request)} if identity == "request" else {}
        for attempt in range(1 if identity == "none" else 2):
            response = inbox.post(compress(body), headers).json
            assert (response["appended"], response["duplicate"]) == (len(expected) - known, attempt == 1), seed
    records = sorted(inbox.records(), key=lambda record: record["key"])
    assert [record["value"] for record in records] == sorted(expected, key=lambda value: value["key"]), seed
    assert inbox.report()["accepted"] == len(expected), seed


def test_an_invalid_line_is_stored_as_bytes_beside_the_others(server, name):
    inbox = Inbox(server, name, "url", split="")
    assert inbox.post(b'{"n":1}\n{"n":\n\r\n\xff\n 2\r\n', NDJSON).json["appended"] == 4
    assert [record["value"] if "value" in record else record.get("value_text") or record["value_base64"]
            for record in inbox.records()] in ([{"n": 1}, text, "/w==", 2] for text in ('{"n":', "eyJuIjo="))


def test_bodies_that_are_not_valid_lines(server, name):
    inbox = Inbox(server, name, "url", split="")
    assert inbox.post(b"\n \n", NDJSON).json["code"] == "empty_body"
    assert inbox.records() == []
    for body, headers in [(b"[1,\n2]", NDJSON), (b'3\n{"a":\r"\\ud83d"}', NDJSON),
                          (b'{"n":1}\nplain text', {"Content-Type": "text/plain"})]:
        assert inbox.post(body, headers).status == 200
    *values, repaired, text = inbox.records()
    assert [record["value"] for record in values] == [1, 2, 3]
    assert (repaired["value"], repaired["headers"]) == ({"a": "\ufffd"}, {"replaced-surrogates": "1"})
    assert text["value_text"] == '{"n":1}\nplain text'


def test_every_line_needs_a_token_that_is_in_the_body(server, name):
    signature = {"algorithm": "token", "from": {"pointer": "/token"}}
    inbox = Inbox(server, name, "custom", signature=signature, split="")
    genuine = {"token": inbox.secret, "n": 1}
    for forged in [genuine, {"n": 2}], [{"token": "wrong"}, genuine], [genuine, [genuine, {}]]:
        assert inbox.post(lines_of(forged), NDJSON).status == 401
    assert inbox.post(lines_of([genuine, [genuine]]), NDJSON).status == 200
    assert [record["value"] for record in inbox.records()] == [{"n": 1}] * 2


def test_a_line_can_exceed_the_record_limit(server, name):
    inbox, values = Inbox(server, name, "url", split=""), [1, "x" * (1 << 20)]
    assert inbox.post(lines_of(values), NDJSON).status == 200
    assert [record["value"] for record in inbox.records()] == values


def test_a_compressed_backlog_is_stored_in_order_and_has_a_limit(server, name):
    inbox = Inbox(server, name, "url", shards=2, split="", key_pointer="/key")
    body = lines_of({"n": n, "key": n % 3, "text": "x" * 220} for n in range(20_000))
    response = inbox.post(gzip.compress(body, 1), NDJSON | GZIP).json
    assert response["appended"] == sum(int(part["end"]) - int(part["start"]) for part in response["ranges"]) == 20_000
    values = sorted((record["value"] for record in inbox.records()), key=lambda value: value["key"])
    assert [value["n"] for value in values] == sorted(range(20_000), key=lambda n: n % 3)
    assert inbox.post(gzip.compress(body * 6, 1), NDJSON | GZIP).json["code"] == "body_too_large"
    assert server.request("PATCH", inbox.path, {"limits": {"body_bytes": "1KiB"}}).status == 200
    assert inbox.post(gzip.compress(body[:2000]), NDJSON | GZIP).json["code"] == "body_too_large"


def basic(credentials):
    return {"Authorization": "Basic " + base64.b64encode(credentials.encode()).decode()}


def test_segment_accepts_the_write_key_in_the_header_or_the_body(server, name):
    inbox = Inbox(server, name, "segment", shards=2)
    inbox.url += "/v1/batch"
    key, events = inbox.secret, [{"type": "track", "messageId": f"m{n}"} for n in range(4)]
    assert reason(inbox.post({"batch": events})) == "missing_signature"
    for headers in basic("wrong:"), basic(f":{key}"), {"Authorization": f"Bearer {key}"}, {"Authorization": "Basic !"}:
        assert reason(inbox.post({"batch": events}, headers)) == "invalid_signature"
    assert reason(inbox.post({"batch": events, "writeKey": "wrong"})) == "invalid_signature"
    assert inbox.post({"batch": events[:2], "sentAt": "first"}, basic(f"{key}:")).json["repeated"] == 0
    retry = {"batch": [event | {"writeKey": key} for event in events], "writeKey": key, "sentAt": "second"}
    assert inbox.post(gzip.compress(json.dumps(retry).encode()), GZIP).json["repeated"] == 2
    records = sorted(inbox.records(), key=lambda record: record["headers"]["delivery-id"])
    assert [record["value"] for record in records] == events
    assert json.loads(records[3]["headers"]["event-envelope"]) == {"batch": [], "sentAt": "second"}
    # The body is parsed before the sender is verified, so it keeps the smaller limit.
    problem = inbox.post({"batch": events, "padding": "x" * (1 << 20)}, basic(f"{key}:")).json
    assert "limits.body_bytes" in problem["detail"]
    assert server.request("POST", f"{inbox.path}/secrets:rotate", {"secret": "a:b"}).json["code"] == "bad_value"
