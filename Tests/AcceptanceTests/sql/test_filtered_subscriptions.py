"""`where` and `select` on subscriptions, webhooks and sink connectors."""

import contextlib
import json
import os
import pathlib
import random
import resource
import signal

import pytest

from support.cli import Cli
from support.connectors import ConnectorServer
from support.consumers import ack, pull, settle, status, subscribe, take, waiting
from support.every_node import EveryNode
from support.polling import until
from support.receiver import Hook, Receiver
from support.server import LONG, EventReader, drawn_seed

# abs() of this integer overflows, which is how these tests make one record raise an error.
POISON = -(2**63)


@pytest.fixture(scope="module")
def server():
    with ConnectorServer(arguments=["--webhook-allow", "127.0.0.0/8"]) as running:
        yield running
        assert running.alive, running.log_text()


def numbers(messages):
    return [message["record"]["value"]["n"] for message in messages]


def append_numbers(server, stream, values):
    assert server.append_lines(stream, [{"n": n} for n in values]).status == 200


def change(server, name, **fields):
    response = server.request("PATCH", f"/v1/subscriptions/{name}", fields)
    assert response.status == 200, response
    return response.json


def drain(server, name):
    """Acknowledges messages until the backlog is empty, and returns them."""
    taken = []

    def is_empty():
        response = pull(server, name, max_messages=1000, wait="20ms")
        if response["messages"]:
            ack(server, name, response["messages"])
        taken.extend(response["messages"])
        return response["backlog"]["records"] == "0"

    until(is_empty)
    return taken


def signal_workers(server, number):
    """Signals the SQL workers of this server."""
    for path in pathlib.Path(f"/proc/{server.process.pid}/task").glob("*/children"):
        with contextlib.suppress(OSError):
            for pid in path.read_text().split():
                if b"sql-worker" in pathlib.Path(f"/proc/{pid}/cmdline").read_bytes():
                    os.kill(int(pid), number)


def test_a_pull_returns_projected_matches_with_their_metadata(server, stream, name):
    for n in range(6):
        server.append(stream, {"n": n, "secret": "s"}, {"Record-Key": f"k{n}", "Record-Header-Trace": str(n)})
    server.append(stream, b"\x00\n", {"Content-Type": "application/octet-stream"}, raw=True)
    created = subscribe(server, name, stream, where="n IN (1, 2, 4)", select="n, n * 2 AS twice")
    assert (created["where"], created["select"]) == ("n IN (1, 2, 4)", "n, n * 2 AS twice")
    stored = server.read_all(stream)
    messages = pull(server, name, max_messages=10)["messages"]
    assert [one["record"] for one in messages] == [{**stored[n], "value": {"n": n, "twice": 2 * n}} for n in (1, 2, 4)]
    ack(server, name, messages)
    shown = status(server, name)
    assert (shown["backlog"]["records"], shown["counts"]["acked"], shown["counts"]["filtered"]) == ("0", "3", "4")
    metric = f'millrace_subscription_filtered_total{{subscription="{name}"}} 4'
    until(lambda: metric in server.get("/metrics").body.decode())


@pytest.mark.parametrize(("fields", "code"), [
    ({"where": "n >"}, "invalid_sql"), ({"select": "count(*)"}, "invalid_sql"), ({"where": "random()"}, "invalid_sql"),
    ({"where": "n" + " " * 5000}, "invalid_sql"), ({"where": " "}, "bad_value"), ({"select": 1}, "wrong_type")])
def test_an_invalid_filter_changes_nothing(server, stream, name, fields, code):
    path = f"/v1/subscriptions/{name}"
    assert server.request("PUT", path, {"stream": stream, **fields}).json["code"] == code
    assert server.get(path).status == 404
    subscribe(server, name, stream, where="n > 1")
    assert server.request("PATCH", path, {"max_in_flight": 5, **fields}).json["code"] == code
    shown = server.get(path).json
    assert (shown["where"], shown["max_in_flight"], "select" in shown) == ("n > 1", 1000, False)


def test_put_compares_the_filter_and_patch_merges_it(server, stream, name):
    subscribe(server, name, stream, where="n > 1", select="n")
    subscribe(server, name, stream, where="n > 1")
    response = server.request("PUT", f"/v1/subscriptions/{name}", {"stream": stream, "where": "n > 2", "select": None})
    assert (response.status, response.json["fields"]) == (409, ["where", "select"])
    for condition in ("a = '\u00e9'", "a = 'e\u0301'"):
        assert change(server, name, where=condition)["where"] == condition
    changed = change(server, name, where=None)
    assert ("where" in changed, changed["select"]) == (False, "n")


def test_a_changed_filter_applies_to_all_records_after_the_last_delivery(server, stream, name):
    append_numbers(server, stream, range(12))
    subscribe(server, name, stream, where="n % 2 = 0", backoff=[])
    first = pull(server, name, max_messages=3)["messages"]
    assert numbers(first) == [0, 2, 4]
    change(server, name, where="n % 2 = 1 OR n = 4", select="n, 1 AS new")
    ids = [one["ack_id"] for one in first]
    assert settle(server, name, ack=ids[:1], nak=[{"ack_id": one} for one in ids[1:]]) == ["ok"] * 3
    rest = drain(server, name)
    assert [one["record"]["value"] for one in rest] == [{"n": n, "new": 1} for n in (4, 5, 7, 9, 11)]
    assert [one["delivery"] for one in rest] == [2, 1, 1, 1, 1]


def test_seek_and_replay_use_the_current_filter(server, stream, name):
    append_numbers(server, stream, range(10))
    subscribe(server, name, stream, where="n < 2")
    assert numbers(drain(server, name)) == [0, 1]
    change(server, name, where="n IN (3, 8)")
    assert server.request("POST", f"/v1/subscriptions/{name}:replay", {"from": "earliest"}).status < 300
    replayed = take(server, name, 2)
    assert numbers(replayed) == [3, 8]
    ack(server, name, replayed)
    until(lambda: not pull(server, name)["messages"] and not status(server, name)["replays"])
    change(server, name, where=None)
    assert server.request("POST", f"/v1/subscriptions/{name}:seek", {"to": "earliest"}).status == 200
    assert numbers(drain(server, name)) == list(range(10))


def test_a_blocked_key_does_not_block_other_matches(server, stream, name):
    records = [{"k": "a", "n": n} for n in range(1500)] + [{"k": "b", "n": 1500}]
    lines = "".join(json.dumps(record) + "\n" for record in records)
    server.append(stream, lines, {"Content-Type": "application/x-ndjson"}, raw=True, query="?key_pointer=/k")
    subscribe(server, name, stream, where="n % 2 = 0")
    assert numbers(pull(server, name, max_messages=1)["messages"]) == [0]
    assert numbers(pull(server, name, max_messages=1, wait="20s")["messages"]) == [1500]


def test_all_shards_take_turns(server, name):
    server.create(name, {"shards": 3})
    for shard in range(3):
        server.append_lines(name, [{"n": n} for n in range(40)], shard=shard)
    subscribe(server, name, name, where="n % 2 = 0")
    # After this, the results of all shards are cached, so a slow worker cannot affect the order.
    take(server, name, 60)
    assert server.request("POST", f"/v1/subscriptions/{name}:seek", {"to": "earliest"}).status == 200
    shards = [pull(server, name, max_messages=2, wait="20s")["messages"][0]["record"]["shard"] for _ in range(6)]
    assert set(shards) == {0, 1, 2}


@pytest.mark.parametrize("has_stream", [True, False])
def test_a_record_that_raises_an_error_is_dead_lettered_and_can_be_replayed(server, stream, name, has_stream):
    server.create(name)
    server.append_lines(stream, [{"n": 1}, {"n": POISON, "original": True}, {"n": 2}])
    subscribe(server, name, stream, where="abs(n) > 0", select="n", ordering="shard",
              dead_letter={"stream": name} if has_stream else None)
    assert numbers(drain(server, name)) == [1, 2]
    [listed] = server.get(f"/v1/subscriptions/{name}/dead_letters").json["items"]
    assert (listed["offset"], listed["deliveries"]) == ("1", 0)
    assert listed["reason"].startswith("filter_error: ") and "overflow" in listed["reason"]
    assert status(server, name)["counts"]["dead_letters" if has_stream else "dropped"] == "1"
    copies = [(one["value"], one["headers"]["millrace-reason"]) for one in server.read_all(name)]
    assert copies == [({"n": POISON, "original": True}, listed["reason"])] * has_stream
    change(server, name, where="n <> 0")
    server.request("POST", f"/v1/subscriptions/{name}:replay", {"from": "earliest", "only": "failed"})
    assert numbers(take(server, name, 1)) == [POISON]


def test_only_the_record_that_exceeds_the_time_limit_is_dead_lettered(server, stream, name):
    slow = {"n": 2, "hay": "a" * 680_000, "needle": "a" * 340_000 + "b"}
    assert server.append_lines(stream, [{"n": 0}, {"n": 1}, slow, {"n": 3}]).status == 200
    subscribe(server, name, stream, where="coalesce(instr(hay || hay || hay, needle), 0) = 0", select="n")
    assert numbers(drain(server, name)) == [0, 1, 3]
    [listed] = server.get(f"/v1/subscriptions/{name}/dead_letters").json["items"]
    assert listed["offset"] == "2" and "time" in listed["reason"]


def test_delivery_waits_while_no_worker_can_start(fresh):
    server = fresh("--loops", "1").start()
    server.create("in")
    subscribe(server, "s", "in", where="n > 1")
    append_numbers(server, "in", [1, 2])
    assert numbers(drain(server, "s")) == [2]
    append_numbers(server, "in", [0, 3])
    with contextlib.closing(server.connection()) as connection:

        def shown():
            return server.get("/v1/subscriptions/s", connection=connection).json["status"]

        assert shown()["blocked_by"] is None
        # Without file descriptors, the server cannot connect to a new worker.
        limits = resource.prlimit(server.process.pid, resource.RLIMIT_NOFILE)
        resource.prlimit(server.process.pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        signal_workers(server, signal.SIGKILL)
        assert server.request("POST", "/v1/subscriptions/s:pull", {}, connection=connection).json["messages"] == []
        assert until(lambda: shown()["blocked_by"])["reason"] == "filter"
        assert shown()["backlog"]["records"] == "2"
        [problem] = until(lambda: [
            item for item in server.get("/v1/problems", connection=connection).json["items"]
            if item["kind"] == "subscription_blocked"])
        assert problem["resource"]["name"] == "s" and "SQL filter" in problem["message"]
        [listed] = server.get("/v1/subscriptions?stats=true", connection=connection).json["items"]
        assert listed["stats"]["blocked_by"] == "filter"
        resource.prlimit(server.process.pid, resource.RLIMIT_NOFILE, limits)
    assert numbers(drain(server, "s")) == [3]
    assert (status(server, "s")["blocked_by"], status(server, "s")["counts"]["dropped"]) == (None, "0")


def test_a_rare_match_is_found_with_flat_memory_and_a_small_journal(fresh, tmp_path):
    count = 2_000_000 if LONG else 100_000
    server = fresh("--loops", "1").start()
    server.create("rare")
    for _ in range(count // 10_000):
        assert server.append("rare", "{}\n" * 10_000, {"Content-Type": "application/x-ndjson"}, raw=True).status == 200
    append_numbers(server, "rare", [7])
    subscribe(server, "rare", "rare", where="n = 7")
    before = server.resident_bytes
    assert numbers(drain(server, "rare")) == [7]
    assert server.resident_bytes - before < 48 << 20
    assert status(server, "rare")["counts"]["filtered"] == str(count)
    server.kill()
    inspected = json.loads(Cli(tmp_path).run("inspect", server.directory / "data", "--json").output)
    assert int(inspected["subscriptions"][0]["journal"]["bytes"]) < count // 50
    server.start()
    assert status(server, "rare")["backlog"]["records"] == "0"


def test_a_live_consumer_receives_matches_and_its_backlog_empties(server, stream, name):
    subscribe(server, name, stream, where="n % 10 = 0", select="n + 1 AS n")
    with contextlib.closing(EventReader(server, f"/v1/subscriptions/{name}/messages")) as reader:
        until(lambda: waiting(server, name))
        for n in range(35):
            server.append(stream, {"n": n})
        messages = reader.take(4, "message")
        assert numbers(messages) == [1, 11, 21, 31]
        ack(server, name, messages)
        until(lambda: status(server, name)["backlog"]["records"] == "0")


class Model:
    """What a consumer may and must receive. Values are {"k": key, "n": a unique number, "v": data}."""

    # A condition returns None for a record that raises an error.
    CONDITIONS = (
        (None, lambda v: True), ("v % 3 <> 0", lambda v: v % 3 != 0), ("v > 4", lambda v: v > 4),
        ("abs(v) < 17", lambda v: None if v == POISON else v < 17))
    PROJECTIONS = ((None, lambda value: value), ("n, k AS key", lambda value: {"n": value["n"], "key": value["k"]}))

    def __init__(self):
        self.values, self.acked = [], set()
        self.may_be_skipped, self.may_have_failed = set(), set()
        self.matches, self.project = self.CONDITIONS[0][1], self.PROJECTIONS[0][1]

    def change(self, chance):
        (condition, self.matches), (projection, self.project) = map(chance.choice, (self.CONDITIONS, self.PROJECTIONS))
        return {"where": condition, "select": projection}

    def received(self, messages):
        for value in self.values:
            outcome = self.matches(value["v"])
            if not outcome and value["n"] not in self.acked:
                (self.may_have_failed if outcome is None else self.may_be_skipped).add(value["n"])
        passed = self.acked | self.may_be_skipped | self.may_have_failed
        for message in messages:
            value = self.values[message["record"]["value"]["n"]]
            assert self.matches(value["v"]) and value["n"] not in self.acked, value
            assert message["record"]["value"] == self.project(value)
            earlier = {one["n"] for one in self.values[:value["n"]] if one["k"] == value["k"]}
            assert earlier <= passed, f"{value} overtook {earlier - passed}"
            passed.add(value["n"])


def test_random_operations_agree_with_a_model(fresh):
    chance, model = random.Random(drawn_seed()), Model()
    server = fresh("--loops", "2").start()
    server.create("in", {"shards": 3})
    server.create("dead")
    subscribe(server, "s", "in", backoff=[], max_deliveries=1000, ack_deadline="1h", dead_letter={"stream": "dead"},
              **model.change(chance))
    held = []

    def settle_oldest():
        # A nak takes back the later records of its key, so they get a nak too.
        messages, failed_keys, acks, naks = held.pop(0), set(), [], []
        for message in messages:
            if chance.random() < 0.25:
                failed_keys.add(message["record"]["key"])
            (naks if message["record"]["key"] in failed_keys else acks).append(message)
        results = settle(
            server, "s", ack=[one["ack_id"] for one in acks], nak=[{"ack_id": one["ack_id"]} for one in naks])
        assert results[:len(acks)] == ["ok"] * len(acks)
        model.acked |= set(numbers(acks))

    for _ in range(3000 if LONG else 250):
        [step] = chance.choices(["append", "pull", "settle", "change", "crash", "worker"], [20, 40, 35, 8, 1, 2])
        if step == "append":
            start = len(model.values)
            model.values += [
                {"k": f"k{chance.randrange(9)}", "n": n, "v": chance.choice([*range(20), POISON])}
                for n in range(start, start + chance.randint(1, 10))]
            lines = "".join(json.dumps(value) + "\n" for value in model.values[start:])
            headers = {"Content-Type": "application/x-ndjson"}
            assert server.append("in", lines, headers, raw=True, query="?key_pointer=/k").status == 200
        elif step == "pull":
            messages = pull(server, "s", max_messages=chance.randint(1, 8))["messages"]
            model.received(messages)
            held += [messages] if messages else []
        elif step == "settle" and held:
            settle_oldest()
        elif step == "change":
            change(server, "s", **model.change(chance))
        elif step == "crash":
            server.kill()
            server.start()
            held.clear()
        elif step == "worker":
            signal_workers(server, signal.SIGKILL)
    while held:
        settle_oldest()
    rest = drain(server, "s")
    model.received(rest)
    delivered = model.acked | set(numbers(rest))
    dead = [record["value"] for record in server.read_all("dead")]
    failed = {value["n"] for value in dead}
    assert len(failed) == len(dead) and failed <= model.may_have_failed - delivered
    assert all(value == model.values[value["n"]] for value in dead)
    assert delivered | failed | model.may_be_skipped == set(range(len(model.values)))
    assert delivered


def test_a_webhook_is_filtered_and_so_are_its_resends(server, name):
    with contextlib.closing(Hook(server, name)) as hook:
        change(server, name, where="n > 1", select="n")
        hook.append(*[{"n": n, "secret": "s"} for n in (1, 2, 0)])
        [post] = hook.receiver.wait_accepted(1)
        assert post.json == {"n": 2} and hook.receiver.is_signed(post)
        until(lambda: hook.show()["status"]["backlog"]["records"] == "0")
        resend = f"/attempts/{hook.attempts()['items'][0]['id']}:resend"
        hook.post(resend)
        assert (hook.receiver.posts[-1].id, hook.receiver.posts[-1].body) == (post.id, post.body)
        change(server, name, where="n > 5")
        assert "current filter" in hook.post(resend, status=404)["detail"]
        assert hook.post(":test")["status"] == "succeeded"
        assert len(hook.receiver.posts) == 3


def test_a_failing_batch_is_retried_with_the_changed_filter_after_a_crash(fresh):
    def batch(post):
        return [event["data"]["n"] for event in post.json]

    server = fresh("--webhook-allow", "127.0.0.0/8").start()
    with contextlib.closing(Hook(
            server, "hook", lambda post: 500 if 4 in batch(post) else 204, dead_letter=True, format="batch",
            batch={"max_records": 4, "linger": "1m"}, retry=["100ms"] + ["500ms"] * 30)) as hook:
        change(server, "hook", where="n % 2 = 0")
        append_numbers(server, "hook", [1, 2, 3, 4, 5, POISON, 7, 8])
        hook.receiver.wait(lambda receiver: len(receiver.posts) >= 2)
        assert [batch(post) for post in hook.receiver.posts[:2]] == [[2, 4, POISON, 8]] * 2
        server.kill()
        server.start()
        change(server, "hook", where="abs(n) <> 4", delivery={"batch": {"linger": "0s"}})
        until(lambda: hook.show()["status"]["backlog"]["records"] == "0")
        assert [n for post in hook.receiver.accepted for n in batch(post)] == [2, 8]
        assert [record["value"] for record in hook.dead_letters(1)] == [{"n": POISON}]


@pytest.mark.parametrize("behaviour", ["prompt", pytest.param("batch", marks=pytest.mark.long)])
def test_a_sink_exports_projected_matches_and_confirms_skipped_records(server, stream, name, tmp_path, behaviour):
    file = tmp_path / "lines"

    def exported():
        return [json.loads(line) for line in file.read_text().splitlines()]

    def wait_confirmed(offset):
        until(lambda: server.get(f"/v1/connectors/{name}/state").body.count(f'["{offset}"]'.encode()))

    server.append_lines(stream, [{"n": n, "secret": "s"} for n in (1, 2, POISON, 3, 4)])
    server.connect(
        name, "destination-odd", {"behaviour": behaviour, "path": str(file), "strict": True}, stream=stream,
        where="abs(n) % 2 = 0", select="n AS id")
    wait_confirmed(5)
    append_numbers(server, stream, [5, 7])
    wait_confirmed(7)
    assert exported() == [{"id": 2}, {"id": 4}]
    shown = server.connector(name)
    assert [shown[field] for field in ("where", "records", "filtered_records", "ignored_records", "lag")] == [
        "abs(n) % 2 = 0", "2", "4", "1", "0"]
    # The error can quote a record, so only the list of problems shows it.
    assert any("offset 2 of shard 0" in line and "overflow" not in line for line in server.log_lines(name))
    until(lambda: any(
        problem["resource"]["name"] == name and "overflow" in problem["message"]
        for problem in server.get("/v1/problems").json["items"]))
    path = f"/v1/connectors/{name}"
    assert server.request("PATCH", path, {"where": "n >"}).json["code"] == "invalid_sql"
    assert server.request("PATCH", path, {"where": "n > 8", "select": None}).status == 200
    append_numbers(server, stream, [8, 9])
    wait_confirmed(9)
    assert exported()[2:] == [{"n": 9}]
    server.disconnect(name)


def test_a_source_rejects_a_filter(server, stream, name):
    response = server.request("PUT", f"/v1/connectors/{name}", {
        "type": "source-odd", "streams": [{"name": "numbers", "stream": stream}], "where": "n > 1"})
    assert (response.status, response.json["pointer"]) == (400, "/where"), response


def test_the_command_line_sets_filters(server, stream, name, tmp_path):
    cli = Cli(tmp_path, server)
    append_numbers(server, stream, range(5))
    consume = ("consume", name, "--stream", stream, "--until-empty", "--values", "--ack")
    assert cli.run(*consume, "--where", "n > 2", "--select", "-n AS m").output.split() == ['{"m":-3}', '{"m":-4}']
    assert 'has --where "n > 2"' in cli.run(*consume, "--where", "n > 1", code=1).error
    cli.run("subscriptions", "change", name, "--where", "n = 1", "--select", "none")
    shown = server.get(f"/v1/subscriptions/{name}").json
    assert (shown["where"], "select" in shown) == ("n = 1", False)
    assert "--where" in cli.run("subscriptions", "create", "x", "--stream", stream, "--where", "n >", code=1).error


def test_a_backup_keeps_the_filter(fresh, tmp_path):
    server, restored = fresh().start(), fresh()
    server.create("in")
    server.append_lines("in", [{"n": 1}, {"n": 2}])
    subscribe(server, "s", "in", where="n = 2")
    (tmp_path / "backup.tar").write_bytes(server.get("/v1/backup").body)
    Cli(tmp_path).run("restore", tmp_path / "backup.tar", "--data", restored.directory / "data")
    assert [one["record"]["value"] for one in take(restored.start(), "s", 1)] == [{"n": 2}]


def test_a_filtered_webhook_works_through_any_node_and_survives_a_failover():
    with EveryNode("--webhook-allow", "127.0.0.0/8") as server, Receiver() as receiver:
        nodes = server.cluster.nodes

        def delivered():
            return {post.json["m"] for post in receiver.accepted}

        until(lambda: server.request("PUT", "/v1/streams/in", {"shards": 4}).status < 300)
        subscribe(server, "s", "in", where="n % 5 = 0", select="n AS m",
                  delivery={"type": "webhook", "url": receiver.url})
        until(lambda: all(node.call("GET", "/v1/subscriptions/s")[0] == 200 for node in nodes))
        for n in range(20):
            assert server.append("in", {"n": n}).status == 200
        until(lambda: status(server, "s")["backlog"]["records"] == "0")
        assert delivered() == {0, 5, 10, 15}
        [owner] = [one["id"] for one in server.get("/v1/cluster/nodes").json["items"] if one["subscriptions"]]
        nodes.remove(lost := server.cluster[owner])
        lost.kill()
        until(lambda: server.append_lines("in", [{"n": n} for n in range(20, 31)]).status == 200)
        receiver.wait(lambda _: delivered() == set(range(0, 31, 5)))
        assert server.request("DELETE", "/v1/subscriptions/s").status == 204
