"""A reader that mirrors a stream learns that a row is gone, although the row's key is erased."""

import contextlib
import random

import pytest

from support.connectors import ConnectorServer
from support.consumers import settle, subscribe, take
from support.erased_stream import AT_ONCE, file_contents, wait_blocked, wait_done
from support.polling import until
from support.query_api import Replica, change, create, rows, wait_for_records
from support.server import drawn_seed

DELETES = (None, {"_ab_cdc_deleted_at": "2026-01-01T00:00:00Z"})


class Mirror:
    """A consumer that keeps the latest value of each key."""

    def __init__(self, server, name, stream):
        self.server, self.path, self.rows = server, f"/v1/subscriptions/{name}", {}
        assert server.request("PUT", self.path, {"stream": stream, "ordering": "key"}).status == 201

    def step(self):
        messages = self.server.request("POST", f"{self.path}:pull", {"wait": "50ms"}).json["messages"]
        for record in (message["record"] for message in messages):
            if record["value"] in DELETES:
                self.rows.pop(record["key"], None)
            else:
                self.rows[record["key"]] = record["value"]
        if messages:
            self.server.request("POST", f"{self.path}:ack", {"ack": [message["ack_id"] for message in messages]})

    def follow_until(self, condition):
        until(lambda: self.step() or condition(), interval=0)


def erase(server, stream, *keys, **options):
    """Returns the path of the erasure, and the response."""
    response = server.request("POST", f"/v1/streams/{stream}:erase", {"keys": keys, "cascade": False, **options})
    assert response.status == 200, response
    return f"/v1/streams/{stream}/erasures/{response.json['erasure']['id']}", response.json


def stored(server, stream):
    return [(record["key"], record["value"]) for record in server.read_all(stream)]


def test_every_mirror_equals_the_table_after_deletes_and_erasures(fresh):
    rng = random.Random(drawn_seed())
    server = fresh(*AT_ONCE).start()
    server.create("people", {"table": True, "shards": rng.choice([1, 3])})
    mirror = Mirror(server, "mirror", "people")
    create(server, "views", "copy", "SELECT _key, n FROM people")
    model, erasures = {}, []
    with contextlib.ExitStack() as stack:
        replicas = [
            stack.enter_context(contextlib.closing(Replica(server, f"/v1/views/people/rows?live=sse{query}")))
            for query in ("", "&where=n%3E%3D0")]
        for replica in replicas:
            replica.follow_until(model)
        for step in range(40):
            key, choice = f"key{rng.randrange(5)}", rng.random()
            if choice < 0.5:
                model[key] = {"n": step}
                change(server, "people", [(key, model[key])])
            elif choice < 0.75:
                model.pop(key, None)
                for replica in replicas:
                    replica.close()
                change(server, "people", [(key, rng.choice(DELETES))])
                erasures.append(erase(server, "people", key)[0])
                assert all(value in DELETES for found, value in stored(server, "people") if found == key)
                for replica in replicas:
                    replica.reconnect(server)
            elif choice < 0.85:
                mirror.follow_until(lambda: mirror.rows == model)
            elif choice < 0.9:
                server.request("POST", f"/v1/views/copy:{rng.choice(['pause', 'resume'])}")
            else:
                for replica in replicas:
                    replica.follow_until(model)
        for replica in replicas:
            replica.follow_until(model)
    server.request("POST", "/v1/views/copy:resume")
    mirror.follow_until(lambda: server.get(mirror.path).json["status"]["backlog"]["records"] == "0")
    assert mirror.rows == model
    assert {row["_key"]: {"n": row["n"]} for row in rows(server, "copy").values()} == model
    for erasure in erasures[-1:]:
        wait_done(server, erasure)
    assert all(value not in DELETES for _, value in stored(server, "people"))


@pytest.mark.parametrize("path", ["rows", "rows/ada"])
def test_a_live_reader_that_returns_after_the_removal_gets_a_snapshot(fresh, path):
    server = fresh(*AT_ONCE).start()
    server.create("people", {"table": True})
    change(server, "people", [("ada", {"born": 1815})])
    with contextlib.closing(Replica(server, f"/v1/views/people/{path}?live=sse")) as replica:
        replica.follow_until({"ada": {"born": 1815}})
        replica.close()
        change(server, "people", [("ada", None)])
        wait_done(server, erase(server, "people", "ada")[0])
        server.kill()
        replica.reconnect(server.start())
        replica.follow_until({})
        change(server, "people", [("ada", {"born": 2015})])
        replica.follow_until({"ada": {"born": 2015}})
        replica.reconnect(server)
        change(server, "people", [("ada", None)])
        replica.follow_until({})
        assert replica.snapshots == 2


def test_a_delete_is_removed_once_it_is_settled_also_after_a_restart(fresh):
    server = fresh(*AT_ONCE).start()
    server.create("users")
    mirror = Mirror(server, "mirror", "users")
    change(server, "users", [("ada@example.com", {"born": 1815}), ("bob", {"born": 1900})])
    mirror.follow_until(lambda: len(mirror.rows) == 2)
    change(server, "users", [("ada@example.com", None)])
    erasure, response = erase(server, "users", "ada@example.com")
    assert response["erasure"]["readers_behind"] == [{"type": "subscription", "name": "mirror"}]
    server.kill()
    server.start()
    wait_blocked(server, erasure, "--erase-reader-timeout")
    assert stored(server, "users") == [("bob", {"born": 1900}), ("ada@example.com", None)]
    mirror.follow_until(lambda: list(mirror.rows) == ["bob"])
    wait_done(server, erasure)
    assert "missed_by" not in server.get(erasure).json and stored(server, "users") == [("bob", {"born": 1900})]
    assert [name for name, data in file_contents(server.directory) if b"ada@example.com" in data] == []


def test_a_reader_that_never_returns_is_named_and_a_reader_without_a_delete_delays_nothing(fresh):
    server = fresh(*AT_ONCE, "--erase-reader-timeout", "1s").start()
    server.create("users")
    Mirror(server, "abandoned", "users")
    change(server, "users", [("ada", 1), ("bob", 2), ("bob", None)])
    first, response = erase(server, "users", "ada")
    assert "readers_behind" not in response["erasure"]
    second, _ = erase(server, "users", "bob")
    wait_done(server, second)
    assert "missed_by" not in server.get(first).json and stored(server, "users") == []
    assert server.get(second).json["missed_by"] == [{"type": "subscription", "name": "abandoned"}]


def check_dead_letters(server, key):
    """The dead-letter stream has two letters for the key's deletes, and no file has the key."""
    assert [name for name, data in file_contents(server.directory) if key.encode() in data] == []
    letters = [one for one in server.read_all("dead") if one.get("key") != "bob"]
    found = [(one.get("key"), one["value"], one["headers"]["millrace-reason"]) for one in letters]
    assert found == [(None, None, "erased")] * 2


def test_a_subscription_dead_letters_a_kept_delete_without_its_key(fresh):
    key, marked = "ada@example.com", DELETES[1] | {"mail": "ada@example.com"}
    server = fresh(*AT_ONCE).start()
    server.create("users", {"table": True})
    server.create("dead")
    subscribe(server, "worker", "users", ordering="none", dead_letter={"stream": "dead"})
    change(server, "users", [("bob", None), (key, marked), (key, {"n": 1})])
    erasure, _ = erase(server, "users", key, cascade=True)
    messages = take(server, "worker", 3)
    assert [one["record"]["value"] for one in messages] == [None, marked, None]
    settle(server, "worker", term=[{"ack_id": one["ack_id"], "reason": one["record"]["key"]} for one in messages])
    wait_done(server, erasure)
    check_dead_letters(server, key)
    assert server.read_all("dead")[0]["key"] == "bob"


def test_a_destination_and_a_query_dead_letter_a_kept_delete_without_its_key(tmp_path):
    key, failing, dead = "ada@example.com", "json(mail) IS NULL", {"stream": "dead"}
    with contextlib.closing(ConnectorServer(tmp_path / "server", ["destination-sqlite"], AT_ONCE)) as server:
        server.start().create("users")
        server.create("dead")
        change(server, "users", [("bob", {"mail": "bob"})])
        server.connect(
            "copy", "destination-sqlite", {"path": str(tmp_path / "copy.db")}, stream="users", target="t",
            mode="append", where=failing, dead_letter=dead)
        create(server, "queries", "copy", f"SELECT mail FROM users WHERE {failing}", into="out", dead_letter=dead)
        wait_for_records(server, "dead", 2)
        for readers in ("connectors", "queries"):
            assert server.request("POST", f"/v1/{readers}/copy:pause").status == 200
        server.stop()
        change(server.start(), "users", [(key, DELETES[1] | {"mail": key})])
        erasure, _ = erase(server, "users", key, cascade=True)
        for readers in ("connectors", "queries"):
            server.request("POST", f"/v1/{readers}/copy:resume")
        wait_done(server, erasure)
        check_dead_letters(server, key)
