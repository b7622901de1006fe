"""Opens the archives of version 0.3.0, and checks their tiers, pools, erasures, key blocks and views.

The only webhook of these stores points to loopback and goes through the test's proxy, so no namespace is needed.
"""

import contextlib
import json
import pathlib
import shutil
from collections.abc import Iterable, Iterator
from typing import Any

from support.buckets import Bucket
from support.polling import until
from support.server import files_under
from support.stored_features import OpenStore, Proxy, assert_contains, in_any_order, past_environment, unpack
from support.stored_server import MigratingServer
from support.token_server import TokenServer


def normalized(values: Iterable[Any]) -> list[str]:
    """Ignores the order, and the difference between 2 and 2.0, because a model computed the expected values."""
    return in_any_order(json.loads(json.dumps(list(values)), parse_int=float))


def assert_same_values(actual: Any, expected: Any, place: str) -> None:
    assert normalized(actual) == normalized(expected), place


class Store(OpenStore):
    """The checks for the `want.json` of a 0.3.0 archive."""

    def request(self, method: str, path: str, body: Any = None, headers: Any = None) -> Any:
        """Retries a read that gets 503, as it does until the server has checked its bucket or taken over a shard."""
        headers = {"Content-Type": "application/json", **(headers or {})}
        # The sender of an inbox request has no token.
        sender: Any = self.server if path.startswith("/v1/") else super(TokenServer, self.server)
        return until(lambda: sender.request(method, path, body, headers), path,
                     accept=lambda response: method != "GET" or response.status != 503)

    @contextlib.contextmanager
    def bucket(self) -> Iterator[Bucket]:
        """Yields a new bucket with the archive's objects and key."""
        with Bucket() as tier:
            objects = self.server.directory / "bucket/shop"
            for file in files_under(objects):
                tier.put(str(file.relative_to(objects)), file.read_bytes())
            shutil.copy(self.server.directory / "tier.key", tier.key_file)
            yield tier

    def records(self, stream: str) -> list[Any]:
        page = self.call("GET", f"/v1/streams/{stream}/records?limit=1000&from=earliest")
        rest = [] if page["up_to_date"] else self.records_after(stream, page["cursor"])
        return sorted(page["records"] + rest, key=lambda record: record["shard"])

    def catch_up(self, path: str) -> bool:
        """Waits for a view or query, and returns whether it is running."""
        def is_settled(status: Any) -> bool:
            assert status["state"] != "failed", status
            is_idle = (status["state"], status.get("lag"), status.get("replacement")) == ("running", "0", None)
            return "records_in" in status and (is_idle or status["desired_state"] == "paused")

        status = until(lambda: self.call("GET", path), path, accept=is_settled)
        return bool(status["desired_state"] == "running")

    def check_view(self, view: str, rows: Any) -> None:
        def replay_changes() -> dict[str, Any]:
            latest = {record["key"]: record["value"] for record in self.records(view)}
            return {key: row for key, row in latest.items() if row is not None}

        fresh = json.dumps(self.catch_up(f"/v1/views/{view}"))
        items = self.call("GET", f"/v1/views/{view}/rows?page_size=1000&fresh={fresh}")["items"]
        assert_same_values([item["value"] for item in items], rows, view)
        served = {item["key"]: item["value"] for item in items}
        until(replay_changes, f"the changes of {view} result in its rows", accept=lambda copy: copy == served)

    def check_values(self, stream: str, values: Any) -> None:
        records = until(lambda: self.records(stream), stream, accept=lambda found: len(found) >= len(values))
        assert_same_values([record["value"] for record in records], values, stream)

    def check_stored(self, want: Any) -> None:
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

    def check_probe(self, probe: Any) -> None:
        method, path, *rest = probe["request"]
        response = self.request(method, path, *rest)
        assert response.status == probe.get("status", 200), (method, path, response)
        if "reply" in probe:
            reply = response.body.decode() if isinstance(probe["reply"], str) else response.json
            assert_contains(reply, probe["reply"], path)

    def wait_for_document(self, path: str, expected: Any) -> None:
        def matches(document: Any) -> bool:
            assert_contains(document, expected, path)
            return True

        until(lambda: self.call("GET", path), f"{expected} at {path}", accept=matches, ignoring=(AssertionError,))

    def check_results(self) -> None:
        for view, rows in self.want["later"]["rows"].items():
            self.check_view(view, rows)
        for stream, values in self.want["later"]["values"].items():
            self.check_values(stream, values)

    def check_everything_continues(self) -> None:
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
        shutil.rmtree(self.data / "sql-state")
        self.server.start()
        self.check_results()


@contextlib.contextmanager
def opened(archive: str, directory: pathlib.Path, shims: list[pathlib.Path]) -> Iterator[Store]:
    """Yields a store whose server has not been started."""
    folder, want = unpack(archive, directory)
    with Proxy() as proxy:
        flags = ["--loops", "2", "--erase-interval", "1s", *proxy.flags]
        server = MigratingServer(folder, flags, environment=past_environment(want, shims), token=want["token"])
        with contextlib.closing(server):
            yield Store(server, proxy, want)
