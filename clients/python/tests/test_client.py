"""What a program sees of the client, over a real server."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import hmac
import inspect
import os
import pathlib
import pickle
import signal
import subprocess
import sys
import time
import types
import typing

import pytest
from proxy import Proxy, Trouble
from support.polling import until
from support.server import Server

import millrace
from millrace.records import encode

PATIENCE = 120


def values(url: str, stream: str) -> list[typing.Any]:
    with millrace.Client(url) as client:
        return [record.value for record in client.read(stream)]


@pytest.mark.parametrize("value", [
    {"a": [1, None]}, None, 0, "", "é\u2028", [], b"", b"\0\xff", 2**70, {"n": 1.5}], ids=repr)
def test_a_value_comes_back_as_it_went(url: str, stream: str, value: typing.Any) -> None:
    with millrace.Client(url) as client:
        where = client.append(stream, value, "ada", headers={"trace": "a"})
        with client.new_producer(stream) as producer:
            producer.append(value, "ada", headers={"trace": "a"})
        first, second = client.read(stream)
    assert (where.shard, where.offset, where.appended) == (0, 0, 1)
    for record in (first, second):
        assert (record.value, record.key, record.headers) == (value, "ada", {"trace": "a"})
        assert type(record.value) is type(value)


@pytest.mark.parametrize(
    "value", [float("nan"), object(), "\ud800", {"a": {1, 2}}], ids=["nan", "object", "surrogate", "set"])
def test_what_is_no_json_is_refused_where_it_is_appended(url: str, stream: str, value: typing.Any) -> None:
    with millrace.Client(url) as client, client.new_producer(stream) as producer:
        good = producer.append(1)
        for append in (producer.append, lambda one: client.append(stream, one)):
            with pytest.raises((ValueError, TypeError)):
                append(value)
        assert good.result(PATIENCE).appended == 1
    assert values(url, stream) == [1]


@pytest.mark.parametrize("url", ["", "ftp://localhost", "localhost:84a0", "localhost:99999", "localhost:8420?a=b"])
def test_what_is_no_address_is_refused_before_the_first_call(url: str) -> None:
    with pytest.raises(ValueError, match="use a URL such as http://localhost:8420"):
        millrace.Client(url)


def test_encoders_of_others_make_the_same() -> None:
    import json

    for arguments in ((1, None, None, None), ({"a": "é"}, "k", {"h": "1"}, None), (b"a", "k", None, "text/plain")):
        assert json.loads(encode(*arguments)) == json.loads(encode(*arguments, lambda one: json.dumps(one).encode()))


def test_problems_are_exceptions_with_their_facts(url: str, stream: str) -> None:
    with millrace.Client(url) as client:
        with pytest.raises(millrace.NotFound) as found:
            client.append("is-not-there", 1)
        assert (found.value.code, found.value.status, found.value.applied) == ("stream_not_found", 404, "no")
        assert found.value.request_id in str(found.value)
        again = pickle.loads(pickle.dumps(found.value))
        assert type(again) is millrace.NotFound and again.document == found.value.document
        client.create_stream(stream)
        with pytest.raises(millrace.Conflict) as conflict:
            client.create_stream(stream, shards=9)
        assert conflict.value.document["fields"]
        with pytest.raises(millrace.BadRequest):
            client.create_stream("new", sharks=1)
        assert client.append_many(stream, []).appended == 0


def test_a_repeated_call_with_a_key_of_ones_own_counts_once(url: str, stream: str) -> None:
    with millrace.Client(url) as client:
        first, second = (client.append(stream, 1, idempotency_key="order-1") for _ in range(2))
    assert (first.duplicate, second.duplicate, second.offset) == (False, True, 0)


def test_flush_and_close_say_what_is_not_stored(url: str) -> None:
    with millrace.Client(url) as client:
        producer = client.new_producer("is-not-there")
        delivery = producer.append(1)
        with pytest.raises(millrace.NotFound):
            producer.flush()
        with pytest.raises(millrace.NotFound):
            delivery.result()
        producer.close()
        with pytest.raises(millrace.Closed):
            producer.append(2)
        # The stream may be made later: what was refused does not hold up the rest.
        later = client.new_producer("made-later")
        later.append(1)
        with pytest.raises(millrace.NotFound):
            later.flush()
        client.create_stream("made-later")
        later.append(2)
        later.close()
    assert values(url, "made-later") == [2]


def test_a_producer_pipelines_batches_to_a_stream_without_columns(running: Server, stream: str) -> None:
    with contextlib.closing(Proxy(running.port, 1)) as proxy, millrace.Client(proxy.url, timeout=3600) as client:
        proxy.change(Trouble(delay=0.01))
        producer = client.new_producer(stream, batch_records=1)
        for number in range(100):
            producer.append(number)
        producer.flush(PATIENCE)
        proxy.change(Trouble(silent=True))
        requests_before = proxy.requests
        for number in range(5):
            producer.append(number)
        try:
            until(lambda: proxy.requests == requests_before + 5)
        finally:
            with pytest.raises(millrace.Unreachable):
                producer.close(0.01)


def test_a_producer_stops_pipelining_after_a_mismatch_with_columns_declared_later(running: Server, stream: str) -> None:
    with millrace.Client(running.url) as client:
        producer = client.new_producer(stream, batch_records=10, linger=60, on_error=lambda record, error: None)
        for number in range(100, 400):
            producer.append({"n": number})
        producer.flush(PATIENCE)
        assert running.request("PATCH", f"/v1/streams/{stream}", {"columns": {"n": "integer"}}).status == 200
        producer.append({"n": "a"})
        with pytest.raises(millrace.BadRequest):
            producer.flush(PATIENCE)
        for number in range(400, 700):
            producer.append({"n": number if number % 77 else "a"})
        with pytest.raises(millrace.BadRequest):
            producer.close(PATIENCE)
    assert values(running.url, stream) == [{"n": number} for number in range(100, 700) if number < 400 or number % 77]


def test_the_newest_producer_of_a_name_takes_over(url: str, stream: str) -> None:
    with millrace.Client(url) as client:
        old = client.new_producer(stream, producer_id="till-7", epoch=1)
        old.append(1).result(PATIENCE)
        new = client.new_producer(stream, producer_id="till-7")
        new.append(2).result(PATIENCE)
        with pytest.raises(millrace.StaleProducer):
            old.append(3).result(PATIENCE)
        with pytest.raises(millrace.Closed):
            old.append(4)
        with pytest.raises(millrace.StaleProducer):
            old.close()
        new.close()
    assert values(url, stream) == [1, 2]


def test_while_the_server_is_away_the_buffer_holds_what_it_may_and_close_ends(own: Server) -> None:
    own.create("s")

    async def main() -> int:
        async with millrace.AsyncClient(own.url, retry_for=1) as client:
            producer = client.new_producer("s", batch_bytes=1000, buffer_bytes=10_000)
            await (await producer.append(0))
            own.kill()
            taken = 0
            with pytest.raises(asyncio.TimeoutError):
                while True:
                    await asyncio.wait_for(producer.append("x" * 100), 0.5)
                    taken += 1
            with pytest.raises(millrace.Unreachable) as failure:
                await producer.close(timeout=0.5)
            assert failure.value.applied == "maybe"
            with pytest.raises(millrace.Unreachable) as failure:
                await client.append("s", 1)
            assert failure.value.applied == "no", "no server got it"
            return taken

    assert 30 < asyncio.run(main()) < 100


def test_a_server_that_says_when_is_asked_then(own: Server) -> None:
    own.create("s")
    proxy = Proxy(own.port, 1)
    try:
        proxy.change(Trouble(refuse=1, status=429, retry_after=30))
        with millrace.Client(proxy.url, retry_for=5) as client:
            began = time.monotonic()
            with pytest.raises(millrace.RateLimited) as failure:
                client.append("s", 1)
            assert failure.value.retry_after == 30 and proxy.requests == 1
            assert time.monotonic() - began < 25, "it does not wait for what comes too late"
    finally:
        proxy.close()


def test_a_token_may_come_from_a_function(own: Server) -> None:
    own.create("s")
    with millrace.Client(own.url) as client:
        secret = client.create_token("a", ["admin"])["secret"]
        with pytest.raises(millrace.Unauthenticated):
            client.append("s", 1)

    async def token() -> str:
        return secret

    with millrace.Client(own.url, token=token) as client:
        client.append("s", 1)
        assert client.create_ticket("s").startswith(own.url)
        reader = millrace.Client(own.url, token=client.create_token("b", ["streams:read:s"])["secret"])
        with reader, pytest.raises(millrace.Forbidden) as failure:
            reader.append("s", 1)
        assert failure.value.document["scopes"]


@pytest.mark.parametrize("stop", range(0, 60, 7))
def test_a_reader_goes_on_after_any_record(url: str, stop: int) -> None:
    with millrace.Client(url) as client:
        name = f"cursors-{stop}"
        client.create_stream(name, shards=3)
        client.append_many(name, [millrace.New(n, f"k{n % 7}") for n in range(60)])
        reader = client.read(name, page=20)
        first = [next(reader).value for _ in range(stop)]
        middle = client.read(name, cursor=reader.cursor, page=7)
        second = [next(middle).value for _ in range(min(5, 60 - stop))]
        rest = [record.value for record in client.read(name, cursor=middle.cursor)]
    assert sorted(first + second + rest) == list(range(60))


def test_a_tail_sees_what_comes(url: str, stream: str) -> None:
    async def main() -> None:
        async with millrace.AsyncClient(url) as client:
            await client.append(stream, "before")
            tail = client.tail(stream)
            waiting = asyncio.ensure_future(tail.__anext__())
            found = None
            for number in range(1000):
                await client.append(stream, number)
                found, _ = await asyncio.wait({waiting}, timeout=0.05)
                if found:
                    break
            record = await waiting
            assert record.value != "before"
            assert [one.value async for one in client.read(stream, from_=-1)] == [number]

    asyncio.run(main())


def test_a_client_may_be_used_by_one_loop_after_another(url: str, stream: str) -> None:
    client = millrace.AsyncClient(url)
    for number in range(3):
        asyncio.run(client.append(stream, number))
    assert values(url, stream) == [0, 1, 2]


def test_settling_in_every_way(url: str, stream: str) -> None:
    with millrace.Client(url) as client:
        client.create_stream(f"{stream}.dead")
        client.create_subscription(stream, stream, dead_letter={"stream": f"{stream}.dead"}, backoff=["0s"])
        client.append_many(stream, ["ack", "nak", "term"])
        seen = []
        with client.new_consumer(stream) as consumer:
            for message in consumer:
                seen.append((message.value, message.delivery))
                if message.value == "nak" and message.delivery == 1:
                    assert message.nak(0).result(PATIENCE)
                elif message.value == "term":
                    assert message.term("no such job").result(PATIENCE)
                else:
                    assert message.ack().result(PATIENCE)
                    assert not message.ack().result(PATIENCE), "it is over"
                if len(seen) == 4:
                    break
        assert sorted(seen) == [("ack", 1), ("nak", 1), ("nak", 2), ("term", 1)]
        assert next(client.tail(f"{stream}.dead", from_="earliest")).value == "term"


def test_webhooks_are_verified() -> None:
    key, body = b"0123456789abcdef01234567", '{"a":"é"}'.encode()
    secret = "whsec_" + base64.b64encode(key).decode()
    sent = str(int(time.time()))
    signature = base64.b64encode(hmac.digest(key, f"msg_1.{sent}.".encode() + body, "sha256")).decode()
    headers = {"Webhook-Id": "msg_1", "Webhook-Timestamp": sent, "Webhook-Signature": f"v1,AAAA v1,{signature}",
               "Millrace-Key": "%C3%A9", "Millrace-Offset": "7"}
    found = millrace.verify_webhook(secret, headers, body)
    assert (found.id, found.json(), found.key, found.offset) == ("msg_1", {"a": "é"}, "é", 7)
    assert millrace.verify_webhook(["whsec_AAAA", secret], headers, body.decode()).id == "msg_1"
    for changed, sent_body in (
            ({}, body + b" "), ({"Webhook-Timestamp": "1"}, body), ({"Webhook-Timestamp": "x"}, body),
            ({"Webhook-Signature": "v1,é"}, body), ({"Webhook-Signature": ""}, body)):
        with pytest.raises(millrace.WebhookVerificationError):
            millrace.verify_webhook(secret, {**headers, **changed}, sent_body)


def test_a_5xx_status_is_a_server_error() -> None:
    assert type(millrace.errors.problem({"status": 503})) is millrace.ServerError


def test_the_plain_face_has_all_that_the_other_has() -> None:
    for name, method in inspect.getmembers(millrace.AsyncClient, inspect.isfunction):
        if not name.startswith("_"):
            assert inspect.signature(getattr(millrace.Client, name)) == inspect.signature(method), name


def test_spans_go_with_the_records(url: str, stream: str) -> None:
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    spans = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(spans))
    trace.set_tracer_provider(provider)
    with millrace.Client(url, tracing=True) as client:
        client.create_subscription(stream, stream)
        with trace.get_tracer("test").start_as_current_span("order"), client.new_producer(stream) as producer:
            producer.append(1)
        consumer = client.new_consumer(stream)
        consumer.run(lambda message: consumer.stop())
        consumer.close()
    by_name = {span.name: span for span in spans.get_finished_spans()}
    assert by_name[f"process {stream}"].context.trace_id == by_name["order"].context.trace_id
    assert by_name[f"send {stream}"].attributes["messaging.batch.message_count"] == 1


def script(tmp_path: pathlib.Path, text: str, *arguments: str) -> subprocess.Popen[str]:
    (tmp_path / "program.py").write_text(text, encoding="utf-8")
    return subprocess.Popen(
        [sys.executable, "program.py", *arguments], cwd=tmp_path, text=True, stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT)


def test_a_child_process_has_connections_of_its_own(url: str, stream: str, tmp_path: pathlib.Path) -> None:
    program = script(tmp_path, """
import os, sys, warnings, millrace
warnings.simplefilter("ignore")  # of newer Pythons: there is a thread
client = millrace.Client(sys.argv[1])
client.append(sys.argv[2], "parent")
producer = client.new_producer(sys.argv[2])
producer.append("parent").result(60)
child = os.fork()
client.append(sys.argv[2], "child" if child == 0 else "parent")
if child == 0:
    try:
        producer.append("never")
    except millrace.Closed:
        os._exit(7)
    os._exit(1)
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
producer.append("parent").result(60)
client.close()
""", url, stream)
    assert (program.communicate(timeout=PATIENCE)[0], program.returncode) == ("", 0)
    assert sorted(values(url, stream)) == ["child"] + ["parent"] * 4


def test_the_end_of_a_program_stores_what_was_appended(url: str, stream: str, tmp_path: pathlib.Path) -> None:
    program = script(tmp_path, """
import sys, millrace
producer = millrace.Client(sys.argv[1]).new_producer(sys.argv[2], linger=60)
for number in range(10):
    producer.append(number)
""", url, stream)
    assert (program.communicate(timeout=PATIENCE)[0], program.returncode) == ("", 0)
    assert values(url, stream) == list(range(10))


def test_after_ctrl_c_begun_work_ends_and_is_acknowledged(url: str, stream: str, tmp_path: pathlib.Path) -> None:
    with millrace.Client(url) as client:
        client.create_subscription(stream, stream, ack_deadline="10m", backoff=["0s"])
        client.append_many(stream, [millrace.New(number, "k") for number in range(3)])
        program = script(tmp_path, """
import sys, time, millrace
def work(message):
    print("begun", flush=True)
    time.sleep(1)
    print("done", message.value, flush=True)
with millrace.Client(sys.argv[1]) as client, client.new_consumer(sys.argv[2]) as consumer:
    try:
        consumer.run(work)
    except KeyboardInterrupt:
        print("ended")
""", url, stream)
        assert program.stdout and program.stdout.readline() == "begun\n"
        program.send_signal(signal.SIGINT)
        assert program.communicate(timeout=PATIENCE)[0] == "done 0\nended\n"
        with client.new_consumer(stream) as consumer:
            assert next(consumer).value == 1, "the rest was given back at once, long before its deadline"


def test_it_installs_from_the_repository_and_is_typed(tmp_path: pathlib.Path) -> None:
    """A wheel is built on the way."""
    root = pathlib.Path(__file__).resolve().parents[3]
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check"]
    made = subprocess.run(
        [*pip, "wheel", "--no-deps", "--wheel-dir", tmp_path, f"git+file://{root}#subdirectory=clients/python"],
        capture_output=True, text=True)
    assert made.returncode == 0, made.stdout + made.stderr
    (wheel,) = tmp_path.glob("millrace-*.whl")
    subprocess.run([*pip, "install", "--quiet", "--no-deps", "--target", tmp_path / "there", wheel], check=True)
    assert (tmp_path / "there/millrace/py.typed").exists()
    said = subprocess.run(
        [sys.executable, "-c", "import sys, millrace; print(millrace.__file__)"],
        env={**os.environ, "PYTHONPATH": str(tmp_path / "there")}, capture_output=True, text=True, check=True).stdout
    assert said.startswith(str(tmp_path))


@pytest.mark.parametrize(("hours", "applied"), [(22, None), (24, "maybe")])
def test_a_producer_outlasts_an_outage_but_does_not_repeat_a_request_that_the_server_may_have_forgotten(
    running: Server, stream: str, monkeypatch: pytest.MonkeyPatch, hours: int, applied: str | None
) -> None:
    with contextlib.closing(Proxy(running.port, 1)) as proxy, millrace.Client(proxy.url) as client:
        proxy.change(Trouble(lose=1))
        producer = client.new_producer(stream, batch_records=1)
        sent, queued = producer.append("sent"), producer.append("queued")
        until(lambda: proxy.requests >= 2)
        later = types.SimpleNamespace(
            time=lambda: time.time() + hours * 3600, monotonic=lambda: time.monotonic() + hours * 3600)
        for module in ("producer", "transport"):
            monkeypatch.setattr(f"millrace.{module}.time", later)
        proxy.change(Trouble())
        queued.result(PATIENCE)
        assert getattr(sent.exception(), "applied", None) == applied
        producer.append("next")  # The application has received the error, so this call succeeds.
    assert values(running.url, stream) == ["sent", "queued", "next"]
