"""Tiers, pools, erasures, key blocks and views that version 0.3.0 stored still work (stores/README.md).

The only webhook of these stores points to loopback and goes through the test's proxy, so no namespace is needed.
"""

import contextlib
import json
import os
import shutil
import subprocess

import pytest

from support.buckets import Bucket
from support.every_node import Cluster
from support.polling import until
from support.server import BINARY, PATIENCE, files_under, free_port
from support.stored_features import OpenStore, Proxy, assert_contains, in_any_order, past_environment, unpack
from support.token_server import TokenServer

NATS_CONFIGURATION = """
server_name: s1
listen: $NATS_LISTEN
http: $NATS_MONITOR
max_payload: 8MB
jetstream { store_dir: $NATS_STORE, sync_interval: always }
"""


def assert_same_values(actual, expected, place):
    """Ignores the order, and the difference between 2 and 2.0, because a model computed the expected values."""
    actual, expected = json.loads(json.dumps([actual, expected]), parse_int=float)
    assert in_any_order(actual) == in_any_order(expected), place


class Store(OpenStore):
    """The checks for the `want.json` of a 0.3.0 archive."""

    def request(self, method, path, body=None, headers=None):
        """Retries a read that gets 503, as it does until the server has checked its bucket or taken over a shard."""
        headers = {"Content-Type": "application/json", **(headers or {})}
        # The sender of an inbox request has no token.
        sender = self.server if path.startswith("/v1/") else super(TokenServer, self.server)
        return until(lambda: sender.request(method, path, body, headers), path,
                     accept=lambda response: method != "GET" or response.status != 503)

    def run_tool(self, *arguments):
        environment = {**os.environ, **self.server.environment}
        subprocess.run([BINARY, *arguments], env=environment, check=True, timeout=PATIENCE)

    def records(self, stream):
        page = self.call("GET", f"/v1/streams/{stream}/records?limit=1000&from=earliest")
        rest = [] if page["up_to_date"] else self.records_after(stream, page["cursor"])
        return sorted(page["records"] + rest, key=lambda record: record["shard"])

    def catch_up(self, path):
        """Waits for a view or query, and returns whether it is running."""
        def is_settled(status):
            assert status["state"] != "failed", status
            is_idle = (status["state"], status.get("lag"), status.get("replacement")) == ("running", "0", None)
            return "records_in" in status and (is_idle or status["desired_state"] == "paused")

        return until(lambda: self.call("GET", path), path, accept=is_settled)["desired_state"] == "running"

    def check_view(self, view, rows):
        def replay_changes():
            latest = {record["key"]: record["value"] for record in self.records(view)}
            return {key: row for key, row in latest.items() if row is not None}

        fresh = json.dumps(self.catch_up(f"/v1/views/{view}"))
        items = self.call("GET", f"/v1/views/{view}/rows?page_size=1000&fresh={fresh}")["items"]
        assert_same_values([item["value"] for item in items], rows, view)
        served = {item["key"]: item["value"] for item in items}
        until(replay_changes, f"the changes of {view} result in its rows", accept=lambda copy: copy == served)

    def check_values(self, stream, values):
        records = until(lambda: self.records(stream), stream, accept=lambda found: len(found) >= len(values))
        assert_same_values([record["value"] for record in records], values, stream)

    def check_stored(self, want):
        for view, rows in want["rows"].items():
            self.check_view(view, rows)
        for query in want.get("queries", []):
            self.catch_up(f"/v1/queries/{query}")
        for path, document in want["documents"].items():
            assert_contains(self.call("GET", path), document, path)
        for stream, records in want["streams"].items():
            assert_contains(self.records(stream), records, stream)
        for name, values in want["pulls"].items():
            assert_same_values(self.pull_all(name, len(values)), values, name)

    def check_probe(self, probe):
        method, path, *rest = probe["request"]
        if (method, path) == ("POST", "/v1/stream/latin"):
            # The recorded body is ASCII, which only 0.3.0 rejects. Other text shows that the stream kept its charset.
            rest[0] = "é"
        response = self.request(method, path, *rest)
        assert response.status == probe.get("status", 200), (method, path, response)
        if "reply" in probe:
            reply = response.body.decode() if isinstance(probe["reply"], str) else response.json
            assert_contains(reply, probe["reply"], path)

    def wait_for_document(self, path, expected):
        def matches(document):
            assert_contains(document, expected, path)
            return True

        until(lambda: self.call("GET", path), f"{expected} at {path}", accept=matches, ignoring=(AssertionError,))

    def check_results(self):
        for view, rows in self.want["later"]["rows"].items():
            self.check_view(view, rows)
        for stream, values in self.want["later"]["values"].items():
            self.check_values(stream, values)

    def check_everything_continues(self):
        want, posts = self.want, self.proxy.posts
        self.check_stored(want)
        assert posts == [], "the webhook is paused"
        for probe in want["probes"]:
            self.check_probe(probe)
        until(lambda: len(posts) >= len(want["posts"]), "the resumed webhook delivers its backlog")
        for request in want["later"]["requests"]:
            self.call(*request)
        for path, document in want["later"]["documents"].items():
            self.wait_for_document(path, document)
        self.check_results()
        received = [{"body": post.body.decode(), "headers": post.headers} for post in posts]
        assert_contains(sorted(received, key=lambda post: post["body"]), want["posts"], "webhook requests")
        self.server.kill()
        # Without this directory, the state of queries and views is rebuilt from their journals.
        shutil.rmtree(self.server.directory / "data/sql-state")
        self.server.start()
        self.check_results()


@contextlib.contextmanager
def opened(archive, directory, shims):
    """Yields a store whose server has not been started."""
    folder, want = unpack(archive, directory)
    with Proxy() as proxy:
        flags = ["--loops", "2", "--erase-interval", "1s", *proxy.flags]
        server = TokenServer(folder, flags, environment=past_environment(want, shims), token=want["token"])
        with contextlib.closing(server):
            yield Store(server, proxy, want)


@pytest.fixture
def tiered(tmp_path, shims):
    """The single server's store, and a bucket with its objects."""
    with Bucket() as tier, opened("e795a706-killed", tmp_path, shims) as store:
        objects = store.server.directory / "bucket/shop"
        for file in files_under(objects):
            tier.put(str(file.relative_to(objects)), file.read_bytes())
        shutil.copy(store.server.directory / "tier.key", tier.key_file)
        store.server.arguments += tier.flags
        yield store, tier


def test_a_tiered_store_continues_after_more_appends_and_a_crash(tiered):
    store, tier = tiered
    store.run_tool("verify", store.server.directory / "data", *tier.flags)
    store.server.arguments += ["--tier-upload-interval", "1s"]
    store.server.start()
    store.check_everything_continues()


def test_a_lost_server_is_restored_from_its_bucket(tiered):
    store, tier = tiered
    data = store.server.directory / "data"
    shutil.rmtree(data)
    store.run_tool("restore", "--from", tier.url, *tier.access_flags, "--data", data)
    store.server.arguments.append("--tier-take-over")
    store.server.start()
    store.check_stored(store.want["restored"])


def test_a_cluster_with_pools_continues_after_more_appends_and_a_crash(tmp_path, shims):
    with opened("e795a706-pools", tmp_path, shims) as store, contextlib.ExitStack() as cleanup:
        configuration = tmp_path / "nats.conf"
        configuration.write_text(NATS_CONFIGURATION)
        cluster = Cluster(tmp_path / "cluster", BINARY, configuration=configuration)
        cleanup.callback(cluster.kill)
        nats = cluster["s1"]
        shutil.copytree(store.server.directory / "nats", nats.data)
        cluster.wait_ready([nats.start()], PATIENCE)
        store.server.arguments += [
            "--store", f"nats://{nats.place.host}:{nats.client_port}/check", "--store-replicas", "1",
            "--allow-unsynced", "--node", "n1", "--gossip", f"127.0.0.1:{free_port()}"]
        store.server.start()
        store.check_everything_continues()
