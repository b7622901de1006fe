"""Opens the archives of version 0.2.0, and checks their views, queries, webhooks, inboxes and forks."""

import base64
import contextlib
import hmac
import json
import pathlib
import shutil
import time
from collections.abc import Iterator
from typing import Any

from support.polling import until
from support.stored_features import OpenStore, Proxy, assert_contains, in_any_order, past_environment, unpack
from support.stored_server import MigratingServer


class Store(OpenStore):
    """The checks for the `want.json` of a 0.2.0 archive."""

    def send(self, probe: Any) -> None:
        response = self.server.request(probe["method"], probe["path"], probe["body"], probe["headers"])
        place = f"{probe['method']} {probe['path']}"
        assert response.status == probe["status"], (place, response)
        assert_contains(response.headers, probe.get("response_headers", {}), place)
        if "json" in probe:
            assert_contains(response.json, probe["json"], place)
        if "text" in probe:
            assert response.body.decode() == probe["text"], place

    def wait_for_queries(self) -> None:
        def has_caught_up(path: str) -> bool:
            status = self.call("GET", path)
            is_idle = "records_in" in status and (status["state"], status["lag"]) == ("running", "0")
            return is_idle or status["state"] == "paused"

        paths = [path for path in self.want["documents"] if path.startswith(("/v1/views/", "/v1/queries/"))]
        until(lambda: all(map(has_caught_up, paths)))

    def check_rows(self, views: Any) -> None:
        for view, rows in views.items():
            is_running = self.call("GET", f"/v1/views/{view}")["desired_state"] == "running"
            page = self.call("GET", f"/v1/views/{view}/rows?page_size=1000&fresh={json.dumps(is_running)}")
            found = {item["key"]: item["value"] for item in page["items"]}
            assert sorted(found) == sorted(rows), view
            assert_contains(found, rows, view)

    def check_stored(self) -> None:
        self.wait_for_queries()
        self.check_rows(self.want["rows"])
        for path, document in self.want["documents"].items():
            assert_contains(self.call("GET", path), document, path)
        for stream, shards in self.want["streams"].items():
            for shard, records in enumerate(shards):
                assert_contains(self.server.read_all(stream, shard), records, f"{stream}/{shard}")
        for name, attempts in self.want["attempts"].items():
            assert_contains(self.call("GET", f"/v1/subscriptions/{name}/attempts")["items"], attempts, name)
        for probe in self.want["probes"]:
            self.send(probe)

    def check_subscriptions(self) -> None:
        for name, values in self.want["pulls"].items():
            assert in_any_order(self.pull_all(name, len(values))) == in_any_order(values), name
        name, values = self.want["delayed"]["subscription"], self.want["delayed"]["values"]
        assert self.pull_all(name, 0) == []
        self.call("PATCH", f"/v1/subscriptions/{name}", {"delay": None})
        assert_contains(self.pull_all(name, len(values)), values, name)

    def check_webhooks(self) -> None:
        webhooks, posts = self.want["webhooks"], self.proxy.posts
        assert posts == [], "the webhooks are paused"
        for name in webhooks["names"]:
            self.call("POST", f"/v1/subscriptions/{name}:resume")
        until(lambda: sum(post.path != "/token" for post in posts) >= len(webhooks["names"]) * len(webhooks["values"]))
        time.sleep(0.5)  # Gives a duplicate time to arrive.
        key = base64.b64decode(webhooks["secret"].removeprefix("whsec_"))
        for path, authorization in webhooks["authorization"].items():
            received = [post for post in posts if post.path == path]
            assert in_any_order(json.loads(post.body) for post in received) == in_any_order(webhooks["values"]), path
            for _, headers, body in received:
                signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
                signature = base64.b64encode(hmac.digest(key, signed, "sha256")).decode()
                assert headers["webhook-signature"] == f"v1,{signature}", path
                assert headers.get("authorization") == authorization, path
        clients = {post.headers.get("authorization") for post in posts if post.path == "/token"}
        assert clients == {webhooks["token_authorization"]}

    def append_more(self) -> None:
        """Appends to the inputs of views and queries, and closes them so that every window is written."""
        for probe in self.want["later"]["requests"]:
            self.send(probe)
        self.wait_for_queries()
        for stream in self.want["later"]["close"]:
            self.call("POST", f"/v1/streams/{stream}:close")

    def check_results(self) -> None:
        later = self.want["later"]
        self.wait_for_queries()
        self.check_rows(later["rows"])
        until(lambda: all(len(self.server.read_all(name)) >= len(values) for name, values in later["outputs"].items()))
        for stream, values in later["outputs"].items():
            assert in_any_order(one["value"] for one in self.server.read_all(stream)) == in_any_order(values), stream
        for view, cursor in self.want["view_cursors"].items():
            changes = {record["key"]: record["value"] for record in self.records_after(view, cursor)}
            copy = {key: row for key, row in {**self.want["rows"][view], **changes}.items() if row is not None}
            assert sorted(copy) == sorted(later["rows"][view]), view
            assert_contains(copy, later["rows"][view], view)

    def check_everything_continues(self) -> None:
        self.check_stored()
        self.check_subscriptions()
        self.check_webhooks()
        self.append_more()
        self.check_results()
        self.server.kill()
        # Without this directory, the state of queries and views is rebuilt from their journals.
        shutil.rmtree(self.data / "sql-state")
        self.server.start()
        self.check_results()


@contextlib.contextmanager
def opened(archive: str, directory: pathlib.Path, shims: list[pathlib.Path]) -> Iterator[Store]:
    """Yields a store whose server has not been started. Its webhooks point to loopback and go through the proxy."""
    folder, want = unpack(archive, directory)
    with Proxy() as proxy:
        proxy.require_mutual_tls(want["webhooks"], folder)
        flags = ["--loops", "2", *proxy.flags]
        server = MigratingServer(folder, flags, environment=past_environment(want, shims), token=want["token"])
        with contextlib.closing(server):
            yield Store(server, proxy, want)
