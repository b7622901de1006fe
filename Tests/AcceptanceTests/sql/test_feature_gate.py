"""The feature gate: a store that uses filters is marked, so that versions without them refuse it.

The tests with an earlier release run in `make upgrade-test BEFORE=COMMIT`, which sets MILLRACE_BEFORE to its binary.
"""

import contextlib
import json
import shutil
import sqlite3
import subprocess

import pytest

from support.cli import Cli
from support.connectors import ConnectorServer
from support.consumers import pull, subscribe
from support.earlier_release import BEFORE, earlier_release_has
from support.every_node import Cluster, scratch
from support.polling import until
from support.receiver import Receiver
from support.server import BINARY, PATIENCE

PREFIX = "requires-newer-millrace-for-"
MARKER = PREFIX + "filters"
LACKS_FILTERS = BEFORE and not earlier_release_has("filters")
needs_release_without_filters = pytest.mark.skipif(
    not LACKS_FILTERS, reason="runs only in `make upgrade-test` with a release that has no filters, such as 0.2.0-pre")


def query(server, statement, *parameters):
    with contextlib.closing(sqlite3.connect(server.directory / "data/catalog.db")) as catalog, catalog:
        return catalog.execute(statement, parameters).fetchall()


def markers(server):
    """The counters that earlier releases do not know, and therefore reject."""
    rows = query(server, "SELECT key FROM entries WHERE bucket = 'counters' AND key NOT IN ('epoch', 'next_shard')")
    return [key for key, in rows]


def add_marker(server, key):
    query(server, "INSERT INTO entries (bucket, key, value, revision) VALUES ('counters', ?, ?, 1)", key, b"1")


def features(server):
    return server.get("/v1/cluster").json["features"]


def refusal(server, binary):
    done = subprocess.run([binary, *server.command()[1:]], capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 1, done
    return done.stderr


def call(node, method, path, body=None):
    status, response = node.call(method, path, body, timeout=PATIENCE)
    return status, json.loads(response or "null")


@pytest.fixture
def filtered(fresh):
    """A server with the filtered subscription `s`."""
    server = fresh().start()
    server.create("in")
    server.append_lines("in", [{"n": 1}, {"n": 2}])
    subscribe(server, "s", "in", where="n = 2")
    return server


@pytest.fixture
def cluster():
    folder = scratch()
    made = Cluster(folder, BINARY, settings=["--webhook-allow", "127.0.0.0/8"])
    yield made
    made.kill()
    shutil.rmtree(folder, ignore_errors=True)


def test_refresh_stages_and_bound_names_are_gated_also_in_a_replacement(fresh):
    server = fresh().start()
    for stream, field in (("a", "n"), ("b", "m")):
        server.create(stream)
        server.append(stream, {field: 1}, query=f"?key_pointer=/{field}")
    assert server.request("PUT", "/v1/views/v", {"sql": "SELECT count(*) FROM a"}).status == 201
    assert server.request("POST", "/v1/views/v:pause").status == 200
    assert features(server) == ["queries"]
    for settings in (
        {"refresh": "1s"},
        {"sql": "SELECT count(DISTINCT n), sum(DISTINCT n) FROM a"},
        {"sql": "SELECT count(*) FROM (SELECT n FROM a GROUP BY n)"},
        {"sql": "SELECT sum(n), sum(m) FROM a JOIN b ON a._key = b._key", "tables": ["a", "b"]},
    ):
        assert server.request("PATCH", "/v1/views/v?rebuild=true", settings).status == 200
        assert PREFIX + "views-2" in markers(server)
        assert server.request("PATCH", "/v1/views/v?rebuild=true", {}).status == 200
        until(lambda: features(server) == ["queries"])


def test_the_marker_exists_from_the_first_user_to_the_last(tmp_path):
    with ConnectorServer() as server:
        server.create("in")
        subscribe(server, "plain", "in")
        assert server.request("PUT", "/v1/subscriptions/s", {"stream": "missing", "where": "n = 1"}).status == 404
        assert (markers(server), features(server)) == ([], [])
        subscribe(server, "s", "in", where="n = 1")
        assert (markers(server), features(server)) == ([MARKER], ["filters"])
        assert "Features in use: filters." in Cli(tmp_path, server).run("cluster", "status").output
        server.connect("sink", "destination-odd", {"behaviour": "prompt", "path": str(tmp_path / "lines")},
                       stream="in", select="n")
        server.kill()
        assert "Features in use: filters." in Cli(tmp_path).run("inspect", server.directory / "data").output
        server.start()
        for method, path, body, expected in (
                ("DELETE", "subscriptions/s", None, [MARKER]), ("PATCH", "connectors/sink", {"select": None}, []),
                ("PATCH", "subscriptions/plain", {"select": "n"}, [MARKER]),
                ("DELETE", "subscriptions/plain", None, [])):
            assert server.request(method, f"/v1/{path}", body).status < 300
            assert markers(server) == expected, path
        assert features(server) == []


def test_a_start_repairs_the_marker(filtered):
    filtered.kill()
    query(filtered, "DELETE FROM entries WHERE key = ?", MARKER)
    filtered.start()
    until(lambda: markers(filtered) == [MARKER])
    filtered.request("DELETE", "/v1/subscriptions/s")
    filtered.kill()
    add_marker(filtered, MARKER)
    filtered.start()
    until(lambda: markers(filtered) == [])


def test_a_store_with_an_unknown_feature_is_refused(filtered):
    filtered.kill()
    add_marker(filtered, PREFIX + "teleport")
    query(filtered, "UPDATE entries SET value = ? WHERE bucket = 'subscriptions'", b"{}")
    message = refusal(filtered, BINARY)
    assert 'the feature "teleport"' in message and "newer version" in message and "backup" not in message


def test_a_backup_keeps_the_marker_and_the_filter(filtered, fresh, tmp_path):
    (tmp_path / "backup.tar").write_bytes(filtered.get("/v1/backup").body)
    restored = fresh()
    Cli(tmp_path).run("restore", tmp_path / "backup.tar", "--data", restored.directory / "data")
    assert markers(restored) == [MARKER]
    restored.start()
    assert [one["record"]["value"] for one in pull(restored, "s", wait="20s")["messages"]] == [{"n": 2}]


@pytest.mark.long
def test_a_migration_keeps_the_marker_and_the_filter(filtered, cluster, tmp_path):
    assert filtered.stop() == 0
    cluster.start_servers()
    Cli(tmp_path).run("migrate", "--from", f"file:{filtered.directory / 'data'}",
                      variables={"MILLRACE_STORE": cluster.store})
    Cli(tmp_path).run("member", "keys", "generate", "--key-file", cluster.key)
    if BEFORE and earlier_release_has("pools"):
        cluster["n2"].binary = BEFORE
    elif BEFORE:
        cluster["n1"].binary = BEFORE
        assert cluster["n1"].start().process.wait(PATIENCE) == 1
        assert (PREFIX if LACKS_FILTERS else 'the feature "pools"') in cluster["n1"].last_words()
        cluster["n1"].binary = BINARY
    cluster.wait_ready([node.start() for node in cluster.nodes], 60)
    assert call(cluster["n2"], "GET", "/v1/cluster")[1]["features"] == ["filters", "pools"]
    _, pulled = call(cluster["n2"], "POST", "/v1/subscriptions/s:pull", {"wait": "20s"})
    assert [one["record"]["value"] for one in pulled["messages"]] == [{"n": 2}]


@needs_release_without_filters
def test_an_earlier_release_opens_the_store_only_without_filters(filtered):
    filtered.kill()
    assert MARKER in refusal(filtered, BEFORE)
    filtered.start()
    assert [one["record"]["value"] for one in pull(filtered, "s", wait="20s")["messages"]] == [{"n": 2}]
    assert filtered.request("PATCH", "/v1/subscriptions/s", {"where": None}).status == 200
    assert filtered.stop() == 0
    command = [BEFORE, *filtered.command()[1:]]
    filtered.command = lambda: command
    filtered.start()
    assert [one["record"]["value"] for one in pull(filtered, "s", wait="20s")["messages"]] == [{"n": 2}]


@needs_release_without_filters
def test_filtered_entries_are_inactive_on_an_earlier_release_that_misses_the_marker(tmp_path):
    file = tmp_path / "lines"
    with ConnectorServer() as server:
        server.connect("sink", "destination-odd", {"behaviour": "prompt", "path": str(file)}, stream="in", select="n")
        subscribe(server, "s", "in", where="n = 2")
        server.kill()
        query(server, "DELETE FROM entries WHERE key = ?", MARKER)
        command = [BEFORE, *server.command()[1:]]
        server.command = lambda: command
        server.start()
        server.append("in", {"n": 1})
        server.wait_for("sink", "failed")
        assert not file.exists()
        for verb in ("pull", "resume"):
            assert server.request("POST", f"/v1/subscriptions/s:{verb}", {}).json["code"] == "stream_replaced"


@needs_release_without_filters
def test_an_old_node_prevents_filters_until_it_is_gone_and_never_delivers_them(cluster):
    new, old = cluster["n1"], cluster["n3"]
    old.binary = BEFORE
    new.settings = cluster["n2"].settings = ["--pools", "manual"]
    cluster.start()

    def view():
        return (call(new, "GET", "/v1/cluster")[1]["view"] or {}).get("nodes")

    def old_node():
        return next(one for one in call(new, "GET", "/v1/cluster/nodes")[1]["items"] if one["id"] == "n3")

    until(lambda: view() == ["n1", "n2", "n3"])
    assert call(new, "PUT", "/v1/streams/in", {})[0] == 201
    with Receiver() as receiver:
        paths = []
        while len(paths) < 3 or not old_node()["subscriptions"]:
            paths.append(f"/v1/subscriptions/s{len(paths)}")
            body = {"stream": "in", "delivery": {"type": "webhook", "url": receiver.url}}
            assert call(new, "PUT", paths[-1], body)[0] == 201
        status, problem = call(new, "PUT", "/v1/subscriptions/new", {"stream": "in", "where": "n = 2"})
        assert (status, problem["code"]) == (409, "feature_unsupported") and "node n3 " in problem["detail"]
        assert call(new, "GET", "/v1/cluster")[1]["features"] == []

        old.pause()
        until(lambda: view() == ["n1", "n2"])
        for path in paths:
            until(lambda path=path: call(new, "PATCH", path, {"where": "n = 2"})[0] == 200)
        until(lambda: call(new, "POST", "/v1/streams/in/records", {"n": 1})[0] == 200)
        old.wake()
        until(lambda: old_node()["draining"] and "n3" in view())
        for n in (1, 2):
            until(lambda n=n: call(old, "POST", "/v1/streams/in/records", {"n": n})[0] == 200)
        receiver.wait(lambda _: len({post.headers["millrace-subscription"] for post in receiver.posts}) == len(paths))
        assert all(post.json == {"n": 2} for post in receiver.posts)
        assert old_node()["subscriptions"] == old_node()["shards"] == 0

    old.kill()
    assert old.start().process.wait(PATIENCE) == 1 and MARKER in old.last_words()
    for path in paths:
        until(lambda path=path: call(new, "DELETE", path)[0] in (204, 404))
    cluster.wait_ready([old.start()], 60)
