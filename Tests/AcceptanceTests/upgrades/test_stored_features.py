"""Views, queries, webhooks, inboxes and forks that commit e756a676 stored still work (stores/README.md)."""

import base64
import hmac
import http.server
import json
import pathlib
import shutil
import ssl
import subprocess
import tarfile
import threading
import time
from typing import NamedTuple

import pytest

from support.offline import loopback_only
from support.polling import until
from support.server import BINARY, PATIENCE
from support.stored import STORES
from support.token_server import TokenServer


class Post(NamedTuple):
    path: str
    headers: dict[str, str]
    body: bytes


class Proxy(http.server.ThreadingHTTPServer):
    """A webhook proxy that responds in place of the stored endpoints and their OAuth token service."""

    def __init__(self, webhooks, folder: pathlib.Path):
        super().__init__(("127.0.0.1", 0), Endpoint)
        pem = folder / "endpoint.pem"
        pem.write_text(webhooks["certificate"] + webhooks["key"])
        self.tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cadata=webhooks["certificate"])
        self.tls.load_cert_chain(pem)
        self.tls.verify_mode = ssl.CERT_REQUIRED
        self.tls_address = webhooks["tls_address"]
        self.posts: list[Post] = []

    def handle_error(self, request, client_address):
        """Killing the server resets its connections."""


class Endpoint(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Proxy

    def do_CONNECT(self):
        self.send_response(200)
        self.end_headers()
        self.close_connection = False
        if self.path == self.server.tls_address:
            self.request = self.server.tls.wrap_socket(self.request, server_side=True)
            self.setup()

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.posts.append(Post(self.path, {name.lower(): value for name, value in self.headers.items()}, body))
        reply = b'{"access_token":"granted","token_type":"Bearer"}'
        self.send_response(200)
        self.send_header("Content-Length", str(len(reply)))
        self.end_headers()
        self.wfile.write(reply)

    def log_message(self, *_):
        pass


def assert_contains(actual, expected, place: str):
    """Compares JSON values, allowing objects in `actual` to have additional fields."""
    if isinstance(expected, dict) and isinstance(actual, dict):
        for name, value in expected.items():
            assert name in actual, f"{place}/{name} is missing"
            assert_contains(actual[name], value, f"{place}/{name}")
    elif isinstance(expected, list) and isinstance(actual, list):
        assert len(actual) == len(expected), place
        for index, pair in enumerate(zip(actual, expected, strict=True)):
            assert_contains(*pair, f"{place}/{index}")
    else:
        assert actual == expected, place


def in_any_order(values) -> list[str]:
    return sorted(json.dumps(value, sort_keys=True) for value in values)


class Store:
    """A server on an unpacked archive, and the checks of its contents against `want`."""

    def __init__(self, server: TokenServer, proxy: Proxy, want):
        self.server, self.proxy, self.want = server, proxy, want

    def call(self, method, path, body=None):
        response = self.server.request(method, path, body)
        assert response.status < 300, (method, path, response)
        return response.json

    def records_after(self, stream, cursor):
        records, page = [], {"cursor": cursor, "up_to_date": False}
        while not page["up_to_date"]:
            page = self.call("GET", f"/v1/streams/{stream}/records?cursor={page['cursor']}")
            records += page["records"]
        return records

    def pull_all(self, subscription, expected_count):
        """Also waits briefly for messages beyond the expected ones."""
        values, path = [], f"/v1/subscriptions/{subscription}"
        while True:
            wait = "20s" if len(values) < expected_count else "300ms"
            messages = self.call("POST", f"{path}:pull", {"max_messages": 500, "wait": wait})["messages"]
            if not messages:
                return values
            values += [message["record"]["value"] for message in messages]
            self.call("POST", f"{path}:ack", {"ack": [message["ack_id"] for message in messages]})

    def send(self, probe):
        response = self.server.request(probe["method"], probe["path"], probe["body"], probe["headers"])
        place = f"{probe['method']} {probe['path']}"
        assert response.status == probe["status"], (place, response)
        assert_contains(response.headers, probe.get("response_headers", {}), place)
        if "json" in probe:
            assert_contains(response.json, probe["json"], place)
        if "text" in probe:
            assert response.body.decode() == probe["text"], place

    def wait_for_queries(self):
        def has_caught_up(path):
            status = self.call("GET", path)
            is_idle = "records_in" in status and (status["state"], status["lag"]) == ("running", "0")
            return is_idle or status["state"] == "paused"

        paths = [path for path in self.want["documents"] if path.startswith(("/v1/views/", "/v1/queries/"))]
        until(lambda: all(map(has_caught_up, paths)))

    def check_rows(self, views):
        for view, rows in views.items():
            is_running = self.call("GET", f"/v1/views/{view}")["desired_state"] == "running"
            page = self.call("GET", f"/v1/views/{view}/rows?page_size=1000&fresh={json.dumps(is_running)}")
            found = {item["key"]: item["value"] for item in page["items"]}
            assert sorted(found) == sorted(rows), view
            assert_contains(found, rows, view)

    def check_stored(self):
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

    def check_subscriptions(self):
        for name, values in self.want["pulls"].items():
            assert in_any_order(self.pull_all(name, len(values))) == in_any_order(values), name
        name, values = self.want["delayed"]["subscription"], self.want["delayed"]["values"]
        assert self.pull_all(name, 0) == []
        self.call("PATCH", f"/v1/subscriptions/{name}", {"delay": None})
        assert_contains(self.pull_all(name, len(values)), values, name)

    def check_webhooks(self):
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

    def append_more(self):
        """Appends to the inputs of views and queries, and closes them so that every window is written."""
        for probe in self.want["later"]["requests"]:
            self.send(probe)
        self.wait_for_queries()
        for stream in self.want["later"]["close"]:
            self.call("POST", f"/v1/streams/{stream}:close")

    def check_results(self):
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


@pytest.fixture(params=["e756a676-killed", "e756a676-backup"])
def store(request, tmp_path, shims):
    with tarfile.open(STORES / f"{request.param}.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    (folder,) = tmp_path.iterdir()
    want = json.loads((folder / "want.json").read_text(encoding="utf-8"))
    # Delivery IDs, producers and attempts expire within days, so the clock is set back to the creation of the store.
    late_seconds = int(time.time() - want["made_at"]) - 60
    environment = {"LD_PRELOAD": " ".join(map(str, shims)), "SLOW_CLOCK_SECONDS": str(late_seconds)}
    tools = [["restore", folder / "backup.tar", "--data"]] if (folder / "backup.tar").exists() else []
    for arguments in [*tools, ["verify"]]:
        subprocess.run([BINARY, *arguments, folder / "data"], check=True, timeout=PATIENCE)
    with loopback_only(), Proxy(want["webhooks"], folder) as proxy:
        threading.Thread(target=proxy.serve_forever, args=[0.05], daemon=True).start()
        flags = ["--loops", "2", "--webhook-allow", "127.0.0.1/32"]
        flags += ["--webhook-proxy", f"http://127.0.0.1:{proxy.server_port}"]
        try:
            with TokenServer(folder, flags, environment=environment, token=want["token"]) as server:
                yield Store(server, proxy, want)
        finally:
            proxy.shutdown()


def test_everything_is_returned_and_continues_after_more_appends_and_a_crash(store):
    store.check_stored()
    store.check_subscriptions()
    store.check_webhooks()
    store.append_more()
    store.check_results()
    store.server.kill()
    # Without this directory, the state of queries and views is rebuilt from their journals.
    shutil.rmtree(store.server.directory / "data/sql-state")
    store.server.start()
    store.check_results()
