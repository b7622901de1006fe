"""Every kind of reader skips erased records, including those that it had already cached."""

import contextlib
import json
import pathlib
import random
import urllib.parse
from collections.abc import Iterable, Iterator
from typing import Any

import pytest

from support.cli import Cli
from support.connectors import ConnectorServer
from support.consumers import ack, pull, settle, status, subscribe, take, waiting
from support.durable import Durable
from support.polling import until
from support.query_api import append, create, rows, wait_for
from support.receiver import Hook
from support.server import Answer, EventReader, Server, drawn_seed

pytestmark = pytest.mark.single
GONE = "gone"
RAW = {"Accept": "application/octet-stream"}
NDJSON = {"Accept": "application/x-ndjson"}
SUBSCRIPTIONS = [{"ordering": "none"}, {"ordering": "key"}, {"ordering": "shard"}, {"select": "n"}]
History = tuple[str, list[int], int]


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with ConnectorServer(arguments=["--webhook-allow", "127.0.0.0/8"]) as running:
        yield running
        assert running.alive, running.log_text()


def erase(server: Server, stream: str, key: str = GONE) -> None:
    response = server.request("POST", f"/v1/streams/{stream}:erase", {"key": key, "cascade": False})
    assert response.status == 200, response


def fill(server: Server, stream: str, keys: Iterable[str], start: int = 0, pad: int = 0) -> None:
    append(server, stream, [{"n": n, "k": key, "pad": "x" * pad} for n, key in enumerate(keys, start)], key="k")


def get(server: Server, path: str, headers: dict[str, str] | None = None, **query: object) -> Answer:
    response = server.get(f"{path}?{urllib.parse.urlencode(query)}", headers=headers)
    assert response.status == 200, response
    return response


def numbers(items: Iterable[Any]) -> list[int]:
    """Returns `n` of each message, record or value."""
    records = [item.get("record", item) for item in items]
    return [record.get("value", record)["n"] for record in records]


def lines(body: bytes) -> list[Any]:
    return [json.loads(line) for line in body.splitlines() if line]


def drain(server: Server, name: str, count: int = 1000) -> list[int]:
    taken = []

    def is_empty() -> bool:
        response = pull(server, name, max_messages=count, wait="20ms")
        if response["messages"]:
            ack(server, name, response["messages"])
        taken.extend(numbers(response["messages"]))
        return response["backlog"]["records"] == "0" and not status(server, name).get("replays")

    until(is_empty)
    return sorted(taken)


@pytest.fixture(scope="module")
def history(server: Server) -> History:
    """A stream, its remaining offsets and its tail. Erased runs at the start, middle and end exceed one read."""
    rng, keys = random.Random(drawn_seed()), []
    server.create("history")
    for index in range(21):
        is_run = index % 10 == 0
        mixed = ["a", *rng.choices(["a", "b", GONE], k=rng.randrange(12))]
        batch = [GONE] * 300 if is_run else rng.sample(mixed, len(mixed))
        fill(server, "history", batch, len(keys), pad=4000 if is_run else 0)
        keys += batch
    erase(server, "history")
    return "/v1/streams/history/records", [n for n, key in enumerate(keys) if key != GONE], len(keys)


@pytest.mark.parametrize("headers", [{}, NDJSON, RAW], ids=["json", "ndjson", "raw"])
@pytest.mark.parametrize("query", [{}, {"where": "n >= 0", "select": "n"}], ids=["all", "filtered"])
def test_pages_are_full_and_reach_the_tail(
        server: Server, history: History, headers: dict[str, str], query: dict[str, str]) -> None:
    path, kept, _ = history
    start = {"from": "earliest"}
    for index in range(0, len(kept) + 1, 17):
        page = get(server, path, headers, limit=17, **start, **query)
        assert numbers(lines(page.body) if headers else page.json["records"]) == kept[index:index + 17]
        start = {"cursor": page.headers["millrace-cursor"] if headers else page.json["cursor"]}
    assert page.headers["millrace-up-to-date"] == "true" if headers else page.json["up_to_date"]
    if headers:
        assert numbers(lines(get(server, path, headers, **query, **{"from": "earliest"}).body)) == kept


def test_ranges_match_the_model(server: Server, history: History) -> None:
    (path, kept, tail), rng = history, random.Random(drawn_seed())
    for _ in range(8):
        start, end = sorted(rng.sample([0, 5, *kept[::5], tail - 5, tail], 2))
        expected, query = [n for n in kept if start <= n < end], {"from": start, "until": end}
        assert numbers(get(server, path, limit=1000, **query).json["records"]) == expected
        assert numbers(lines(get(server, path, RAW, **query).body)) == expected
        assert numbers(lines(get(server, path, NDJSON, live="ndjson", **query).body)) == expected


def test_reads_by_key_and_from_the_end(server: Server, history: History) -> None:
    path, kept, tail = history
    assert get(server, path, key=GONE, **{"from": "earliest"}).json["records"] == []
    assert server.get(f"/v1/streams/history/keys/{GONE}").status == 404
    assert get(server, "/v1/streams/history/keys/a").json["key"] == "a"
    assert numbers(get(server, path, **{"from": -320}).json["records"]) == [n for n in kept if n >= tail - 320]


@pytest.mark.parametrize(("direction", "edge", "step"), [("forward", "newer", 1), ("backward", "older", -1)])
def test_browsing(server: Server, history: History, direction: str, edge: str, step: int) -> None:
    path, kept, _ = history
    pages = [get(server, f"{path}:browse", direction=direction, limit=17).json]
    while pages[-1][f"has_{edge}"]:
        pages.append(get(server, f"{path}:browse", direction=direction, limit=17, cursor=pages[-1][edge]).json)
    assert [n for page in pages for n in numbers(page["records"])] == kept[::step]


def test_csv_and_sql(server: Server, history: History) -> None:
    path, kept, _ = history
    table = get(server, path, format="csv", limit=15, **{"from": "earliest"}).body.splitlines()
    assert [int(row.split(b",")[0]) for row in table[1:]] == kept[:15]
    for clause, expected in [
            ("", kept), (f"WHERE _key = '{GONE}'", []), ("ORDER BY _offset DESC LIMIT 3", kept[:-4:-1]),
            ("ORDER BY _offset DESC LIMIT 500", kept[::-1])]:
        response = server.request("POST", "/v1/sql", {"sql": f"SELECT n FROM history {clause}"}, NDJSON)
        assert numbers(lines(response.body)) == expected, clause


def test_durable_reads_and_forks_keep_offsets(server: Server, history: History) -> None:
    _, kept, tail = history
    source, fork = (Durable(server, name, "application/json") for name in ("history", "fork"))
    assert numbers(source.read()[0]) == kept
    with contextlib.closing(EventReader(server, f"{source.path}?offset=-1&live=sse")) as events:
        values = []
        while (event := events.next())[0] == "data" or not event[1].get("upToDate"):
            values += event[1] if event[0] == "data" else []
    assert numbers(values) == kept
    fork.create(json.dumps({"n": tail}), {"Stream-Forked-From": source.path})
    assert [(int(r["offset"]), r["value"]["n"]) for r in server.read_all("fork")] == [(n, n) for n in [*kept, tail]]


def test_copy(server: Server, history: History, tmp_path: pathlib.Path, name: str) -> None:
    assert "warning" not in Cli(tmp_path, server).run("streams", "copy", "history", name).error
    assert numbers(server.read_all(name)) == history[1]


def test_queries_and_views(server: Server, history: History) -> None:
    create(server, "views", "totals", "SELECT pad, sum(n) AS n FROM history GROUP BY pad")
    assert numbers(rows(server, "totals").values()) == [sum(history[1])]
    create(server, "queries", "copied", "SELECT * FROM history", into="copied", start="earliest")
    wait_for(server, "/v1/queries/copied", lambda query: query.get("lag") == "0")
    until(lambda: numbers(server.read_all("copied")) == history[1])


@pytest.mark.parametrize("fields", [{}, {"where": "n >= 0"}], ids=["all", "filtered"])
def test_sinks(
        server: ConnectorServer, history: History, tmp_path: pathlib.Path, name: str, fields: dict[str, str]) -> None:
    file = tmp_path / "lines"
    server.connect(name, "destination-odd", {"behaviour": "prompt", "path": str(file)}, stream="history", **fields)
    server.wait_for(name, lambda connector: file.exists() and connector.get("lag") == "0")
    assert numbers(lines(file.read_bytes())) == history[1]
    server.disconnect(name)


@pytest.mark.parametrize("fields", [*SUBSCRIPTIONS, {"delay": "1s"}], ids=str)
def test_subscriptions_and_replays(server: Server, history: History, name: str, fields: dict[str, str]) -> None:
    subscribe(server, name, "history", **fields)
    assert drain(server, name, 20) == history[1]
    assert server.request("POST", f"/v1/subscriptions/{name}:replay", {"from": "earliest", "only": "all"}).status < 300
    assert drain(server, name) == history[1]


def test_subscriptions_that_share_a_filter_index(server: Server, history: History, name: str) -> None:
    with contextlib.ExitStack() as stack:
        for index, n in enumerate(history[1][-12:]):
            subscribe(server, f"{name}-{index}", "history", where=f"n IN (7, {n})")
            events = EventReader(server, f"/v1/subscriptions/{name}-{index}/messages")
            stack.callback(events.close)
            assert numbers(events.take(1, "message")) == [n]


@pytest.mark.parametrize("path", [
    "/v1/streams/{}/records?", "/v1/streams/{}/records?where=n&", "/v1/streams/{}/records?limit=9&",
    "/v1/records?streams={}&"])
def test_a_live_read_passes_an_erased_tail(server: Server, stream: str, path: str) -> None:
    fill(server, stream, [GONE, "a", GONE])
    erase(server, stream)
    with contextlib.closing(EventReader(server, path.format(stream) + "from=earliest")) as events:
        assert numbers(events.take(1)) == [1]
        for n in (3, 4):
            fill(server, stream, [GONE], n)
            assert numbers(events.take(1)) == [n]
            erase(server, stream)


def test_cached_pages_and_their_tags_are_outdated(server: Server, stream: str) -> None:
    fill(server, stream, ["a", GONE, "a", GONE, "a"])
    paths = [f"/v1/streams/{stream}/records?from=0&until=3", f"/v1/stream/{stream}?offset=-1"]
    with contextlib.closing(server.connection()) as connection:
        tags = [server.get(path, connection=connection).headers["etag"] for path in paths]
        erase(server, stream)
        assert numbers(server.get(f"/v1/streams/{stream}/records?from=3", connection=connection).json["records"]) == [4]
    for path, tag in zip(paths, tags, strict=True):
        response = server.get(path, headers={"If-None-Match": tag})
        assert response.status == 200 and b'"gone"' not in response.body
        assert server.get(path, headers={"If-None-Match": response.headers["etag"]}).status == 304


def test_an_erased_binary_value_does_not_prevent_reading_lines(server: Server, stream: str) -> None:
    server.append(
        stream, b"\x00\n", {"Content-Type": "image/png", "Record-Key": GONE, "Record-Header-A": "b"}, raw=True)
    fill(server, stream, ["a"], 1)
    erase(server, stream)
    assert numbers(lines(get(server, f"/v1/streams/{stream}/records", RAW, **{"from": 0}).body)) == [1]


@pytest.mark.parametrize("fields", SUBSCRIPTIONS, ids=str)
def test_erasures_between_pulls_match_a_model(server: Server, stream: str, name: str, fields: dict[str, str]) -> None:
    rng = random.Random(drawn_seed())
    keys = rng.choices("abcdefgh", k=600)
    fill(server, stream, keys)
    subscribe(server, name, stream, **fields)
    unsettled = set(range(len(keys)))
    for key in rng.sample("abcdef", 6):
        messages = pull(server, name, max_messages=rng.randint(1, 90))["messages"]
        assert set(numbers(messages)) <= unsettled
        erase(server, stream, key)
        cut = rng.randint(0, len(messages))
        if messages:
            settle(server, name, ack=[m["ack_id"] for m in messages[:cut]],
                   nak=[{"ack_id": m["ack_id"], "delay": "0s"} for m in messages[cut:]])
        unsettled -= {*numbers(messages[:cut]), *(n for n in unsettled if keys[n] == key)}
    assert drain(server, name, 10) == sorted(unsettled)


def test_a_consumer_continues_within_a_live_batch_after_an_erasure(server: Server, stream: str, name: str) -> None:
    subscribe(server, name, stream, max_in_flight=10)
    with contextlib.closing(EventReader(server, f"/v1/subscriptions/{name}/messages")) as events:
        until(lambda: waiting(server, name))
        fill(server, stream, [*[GONE] * 2000, "a"])
        held = events.take(10, "message")
        erase(server, stream)
        ack(server, name, held)
        assert numbers(events.take(1, "message")) == [2000]


def test_an_erased_record_is_not_dead_lettered(server: Server, stream: str, name: str) -> None:
    fill(server, stream, [GONE, "a", GONE, "b"])
    server.create(f"{name}-dead")
    subscribe(server, name, stream, dead_letter={"stream": f"{name}-dead"}, ordering="none")
    messages = take(server, name, 4)
    erase(server, stream)
    settle(server, name, term=[{"ack_id": message["ack_id"]} for message in messages])
    assert drain(server, name) == []
    assert numbers(server.read_all(f"{name}-dead")) == [1, 3]


@pytest.mark.parametrize("restarts", [False, True])
def test_a_webhook_batch_is_retried_without_its_erased_records(server: Server, name: str, restarts: bool) -> None:
    hook = Hook(server, name, lambda post: (500 if b'"gone"' in post.body else 200, {}, post.body),
                format="batch", retry=["1h"])
    with contextlib.closing(hook):
        fill(server, name, [GONE, "a", GONE])
        [failed] = until(lambda: hook.attempts()["items"])
        assert '"gone"' in failed["answer"]
        erase(server, name)
        if restarts:
            assert server.stop() == 0
            server.start()
        hook.post(":retry")
        [post] = hook.receiver.wait_accepted(1)
        assert [event["data"]["n"] for event in post.json] == [1]
        until(lambda: hook.show()["status"]["backlog"]["records"] == "0")
        newest, oldest = hook.attempts()["items"]
        assert newest["answer"] == post.body.decode() and oldest["answer_withheld"] and "answer" not in oldest
        attempt = f"/attempts/{failed['id']}"
        assert get(server, f"{hook.path}{attempt}/request").json["body"] == post.body.decode()
        assert hook.post(f"{attempt}:resend")["answer"] == post.body.decode()
        erase(server, name, "a")
        assert "erased" in hook.post(f"{attempt}:resend", status=404)["detail"]
