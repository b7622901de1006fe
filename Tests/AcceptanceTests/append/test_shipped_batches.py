"""Appends from senders that only have a URL: backlogs, other labels, wrapped batches and dead letters."""

import concurrent.futures
import json
import random

import pytest
import zstandard

from support.metrics import families, value
from support.responses import problem
from support.server import drawn_seed
from support.shipped_batches import FORM, Model
from support.tokens import bearer

NDJSON = {"Content-Type": "application/x-ndjson"}


def post(server, stream, query, body, headers=NDJSON):
    return server.request("POST", f"/v1/streams/{stream}/records?{query}", body, headers)


def values(server, stream):
    return [record.get("value", record.get("value_text")) for record in server.read_all(stream)]


@pytest.mark.parametrize("shards", [1, 3])
def test_every_record_is_stored_once_in_the_stream_or_as_a_dead_letter(server, name, shards):
    rng = random.Random(drawn_seed())
    model = Model(server, name).create(shards)
    for _ in range(25):
        model.send_random(rng, rng.choice([0, 1, 2, 30]), rng.choice([0, 5000]))
    if shards == 1:
        model.send_random(rng, 1000, 10_000)
    model.check()


def test_a_backlog_of_short_lines_is_one_batch(server, stream):
    body = zstandard.compress(b'{"n":1}\n' * 100_000) * 2
    response = post(server, stream, "", body, {**NDJSON, "Content-Encoding": "zstd"})
    assert response.json["ranges"] == [{"shard": 0, "start": "0", "end": "200000"}]


def test_a_retry_during_the_first_attempt_gets_a_status_that_shippers_retry(server, name):
    server.create(name, {"shards": 4})
    for attempt in range(5):
        body = b"".join(b'{"k":%d,"at":%d}\n' % (n, attempt) for n in range(20))
        with concurrent.futures.ThreadPoolExecutor(16) as pool:
            futures = [pool.submit(post, server, name, "deduplicate=body&key_pointer=/k", body) for _ in range(16)]
        assert {future.result().status for future in futures} <= {200, 429}
    assert len(server.read_all(name)) == 100


def test_invalid_and_excessive_zstd_is_rejected(server, stream):
    headers, body = {**NDJSON, "Content-Encoding": "zstd"}, zstandard.compress(b"1\n" * 1000)
    for invalid in body[:-1], body + b"x", b"1\n", b"":
        problem(post(server, stream, "", invalid, headers), 400, "bad_encoding")
    problem(post(server, stream, "", zstandard.compress(b" " * (1 << 20)) * 4000, headers), 413, "body_too_large")
    assert problem(post(server, stream, "stream=true", body, headers), 415, "unsupported_encoding")
    assert values(server, stream) == []


def test_headers_cannot_multiply_the_size_of_a_batch_without_limit(server, stream):
    body = json.dumps({"padding": "x" * 50_000, "items": [0] * 10_000})
    assert problem(post(server, stream, "split=/items&format=json", body), 413, "batch_too_large")


def test_lines_of_text_and_keys_in_the_url(server, stream):
    form = {"Content-Type": FORM}
    assert "format=ndjson" in problem(post(server, stream, "", b"1\n", form), 415, "unsupported_media_type")["detail"]
    foreign = {**form, "Sec-Fetch-Site": "cross-site"}
    problem(post(server, stream, "format=text", b"a=1", foreign), 415, "unsupported_media_type")
    assert post(server, stream, "format=text", b"a b\r\n\n{c", form).json["appended"] == 2
    latin = post(server, stream, "", b"1", {"Content-Type": "application/json", "Record-Key": "José"})
    assert "?key=" in problem(latin, 400, "bad_header")["detail"]
    assert post(server, stream, "format=json&key=Jos%C3%A9", b"[1]", form).json["appended"] == 1
    assert values(server, stream) == ["a b", "{c", [1]]
    assert server.read_all(stream)[-1]["key"] == "José"


def test_an_element_without_the_inner_array_is_not_lost(server, stream):
    body = {"*": [{"items": [1, 2]}, {"other": 3}, {"items": []}]}
    assert post(server, stream, "split=/*/*/items", body, {}).json["appended"] == 3
    assert values(server, stream) == [1, 2, {"other": 3}]
    problem(post(server, stream, "split=/*/*/itmes", body, {}), 400, "wrong_type")


def test_a_kafka_rest_proxy_batch_gets_a_hint_that_works(server, stream):
    body, kafka = {"records": [{"key": "a", "value": 1}]}, {"Content-Type": "application/vnd.kafka.json.v2+json"}
    hint = post(server, stream, "", body, kafka).json["hint"]
    assert "split=/records" in hint and "application/vnd.millrace.records+json" in hint
    assert "hint" not in post(server, stream, "split=/records", body, kafka).json
    post(server, stream, "", body, {"Content-Type": "application/vnd.millrace.records+json"})
    assert values(server, stream) == [body, body["records"][0], 1]


@pytest.mark.parametrize(("query", "headers"), [
    ("format=csv", {}), ("split=items", {}), ("key=a", {}), ("deduplicate=true", {}),
    ("deduplicate=body", {"Idempotency-Key": "a"}), ("format=text&key_pointer=/a", {}), ("dead_letter=_audit", {}),
    ("dead_letter={stream}", {}), ("dead_letter=other", {"Stream-Closed": "true"}),
    ("dead_letter=other", {"Content-Type": "image/png"})])
def test_invalid_options_are_rejected(server, stream, query, headers):
    problem(post(server, stream, query.format(stream=stream), b"1\n", {**NDJSON, **headers}), 400, "bad_parameter")


def test_a_single_invalid_record_becomes_a_dead_letter_with_its_key(server, stream):
    query, headers = f"dead_letter={stream}-dead", {"Content-Type": "application/json", "Record-Header-Host": "a"}
    assert f"{stream}-dead" in problem(post(server, stream, query, b"1", headers), 404, "stream_not_found")["detail"]
    response = post(server, stream, f"{query}&create=true&key=k", b'{"a":', headers)
    assert response.json == {"appended": 0, "duplicate": False, "ranges": [], "dead_lettered": 1}
    [letter] = server.read_all(f"{stream}-dead")
    assert (letter["value_text"], letter["headers"]["millrace-key"], letter["headers"]["host"]) == ('{"a":', "k", "a")
    assert values(server, stream) == []


def test_a_sender_whose_records_become_dead_letters_is_a_problem(fresh):
    server = fresh().start()
    for stream, valid in ("rare", 10), ("often", 9):
        for _ in range(5):
            assert post(server, stream, "dead_letter=dead&create=true", b"1\n" * valid + b"x").status == 200
    [item] = server.get("/v1/problems").json["items"]
    assert (item["kind"], item["resource"]["name"]) == ("stream_rejecting", "often")
    assert '1 of 10 records went to the dead-letter stream "dead"' in item["message"]


def test_objects_labelled_as_text_are_parsed_where_bytes_would_be_rejected(server, stream, name):
    text = {"Content-Type": "text/plain;charset=UTF-8"}
    server.create(name, {"table": True})
    assert post(server, name, "key=a", b'{"n":1}', text).status == 200
    assert post(server, stream, "key_pointer=/n", b'{"n":\n2}', text).status == 200
    response = post(server, stream, f"dead_letter={stream}-dead&create=true", b'{"n":3}\n{', text)
    assert response.json["dead_lettered"] == 1
    assert (values(server, name), values(server, stream)) == ([{"n": 1}], [{"n": 2}, {"n": 3}])
    problem(post(server, stream, "key_pointer=/n", b"plain", text), 400, "bad_parameter")


def test_a_producer_continues_after_a_batch_of_only_dead_letters(server, stream):
    server.create(f"{stream}-dead")
    for sequence, body in [(0, b"1\nx"), (0, b"1\nx"), (1, b"y"), (1, b"y"), (2, b"2")]:
        producer = {**NDJSON, "Producer-Id": "p", "Producer-Epoch": "1", "Producer-Seq": str(sequence)}
        assert post(server, stream, f"dead_letter={stream}-dead", body, producer).status == 200
    problem(post(server, stream, f"dead_letter={stream}-dead", b"3\nz", producer), 422, "sequence_reused")
    assert (values(server, stream), values(server, f"{stream}-dead")) == ([1, 2], ["x", "y"])


def test_scopes_and_quotas_of_both_streams_are_checked_before_anything_is_stored(fresh):
    server = fresh().start()
    server.create("logs")
    server.create("dead", {"limits": {"stored_bytes": "2000"}})

    def token(name, scopes, headers=None, **fields):
        response = server.request("PUT", f"/v1/tokens/{name}", {"scopes": scopes, **fields}, headers)
        return {**NDJSON, **bearer(response.json["secret"])}

    assert post(server, "logs", "dead_letter=dead&deduplicate=body", b"1\n" + b"x" * 1200).status == 200
    assert post(server, "logs", "dead_letter=dead&deduplicate=body", b"1\n" + b"x" * 1200).json["duplicate"]
    for query in "dead_letter=dead", "dead_letter=dead&deduplicate=body":
        problem(post(server, "logs", query, b"2\n" + b"x" * 3000), 429, "quota_full")
    assert values(server, "logs") == [1]
    assert value(families(server), "millrace_append_dead_letters", "_total") == 1
    admin = {"Authorization": token("admin", ["admin"])["Authorization"]}
    narrow = token("narrow", ["streams:append:logs"], admin)
    problem(post(server, "logs", "dead_letter=dead", b"3\n", narrow), 403, "forbidden")
    # A batch may exceed the burst of a rate limit, because the token goes into debt.
    slow = token("slow", ["streams:append:logs", "streams:append:dead"], admin, limits={"bytes_per_second": "1000"})
    assert post(server, "logs", "dead_letter=dead", b"4\n" * 50_000, slow).json["ranges"][0]["start"] == "1"


def test_a_request_whose_dead_letters_fail_is_not_acknowledged_and_a_retry_completes_it(fresh):
    server = fresh("--idempotency-keys-max", "1").start()
    server.create("logs")
    server.create("dead")
    assert server.append("dead", 0, {"Idempotency-Key": "fills-the-table"}).status == 200
    query = "dead_letter=dead&deduplicate=body"
    assert problem(post(server, "logs", query, b"1\nx"), 503, "partly_applied")["applied"] == "maybe"
    server.kill()
    server.arguments = []
    result = post(server.start(), "logs", query, b"1\nx").json
    assert (result["appended"], result["dead_lettered"], result["duplicate"]) == (1, 1, False)
    assert (values(server, "logs"), values(server, "dead")) == ([1], [0, "x"])


def test_concurrent_compressed_backlogs_use_bounded_memory(fresh):
    server = fresh().start()
    server.create("logs")
    before, bomb = server.resident_bytes, zstandard.compress(b" " * (26 << 20))
    with concurrent.futures.ThreadPoolExecutor(40) as pool:
        statuses = pool.map(
            lambda _: post(server, "logs", "", bomb, {**NDJSON, "Content-Encoding": "zstd"}).status, range(40))
        assert set(statuses) == {413}
    assert server.resident_bytes - before < 400 << 20
