"""Helpers for the archives of version 0.2.0 and later, whose `want.json` lists resources and requests."""

import http.server
import json
import os
import pathlib
import ssl
import subprocess
import tarfile
import threading
import time
from typing import NamedTuple

from support.server import BINARY, PATIENCE
from support.stored import STORES
from support.stored_catalog import DirectoryCatalog, assert_migrated
from support.token_server import TokenServer


def unpack(archive: str, directory: pathlib.Path):
    """Extracts an archive into an empty directory, and returns its folder and the contents of its `want.json`."""
    with tarfile.open(STORES / f"{archive}.tar.xz") as packed:
        packed.extraction_filter = getattr(tarfile, "data_filter", None)  # Python 3.11.2 has no filters.
        packed.extractall(directory)
    (folder,) = directory.iterdir()
    return folder, json.loads((folder / "want.json").read_text(encoding="utf-8"), object_hook=with_migrated_sql)


def with_migrated_sql(document: dict[str, object]) -> dict[str, object]:
    """The migration to format 2 respells an order, so that it keeps its meaning in PostgreSQL's dialect."""
    sql = document.get("sql")
    if isinstance(sql, str):
        document["sql"] = sql.replace(" DESC LIMIT ", " DESC NULLS LAST LIMIT ")
    return document


def past_environment(want, shims) -> dict[str, str]:
    """Sets the clock back to the creation of the store, because keys, delivery IDs, producers and attempts expire."""
    late_seconds = int(time.time() - want["made_at"]) - 60
    return {"LD_PRELOAD": " ".join(map(str, shims)), "SLOW_CLOCK_SECONDS": str(late_seconds)}


class Post(NamedTuple):
    path: str
    headers: dict[str, str]
    body: bytes


class Proxy(http.server.ThreadingHTTPServer):
    """A webhook proxy that responds in place of the stored endpoints and their OAuth token service."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Endpoint)
        self.flags = ["--webhook-allow", "127.0.0.1/32", "--webhook-proxy", f"http://127.0.0.1:{self.server_port}"]
        self.tls_address = None
        self.posts: list[Post] = []

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def require_mutual_tls(self, webhooks, folder: pathlib.Path):
        pem = folder / "endpoint.pem"
        pem.write_text(webhooks["certificate"] + webhooks["key"])
        self.tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cadata=webhooks["certificate"])
        self.tls.load_cert_chain(pem)
        self.tls.verify_mode = ssl.CERT_REQUIRED
        self.tls_address = webhooks["tls_address"]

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


class OpenStore:
    """A server on an unpacked archive. Subclasses check its contents against `want`."""

    def __init__(self, server: TokenServer, proxy: Proxy, want):
        self.server, self.proxy, self.want = server, proxy, want
        self.data = server.directory / "data"

    def run_tool(self, *arguments):
        environment = {**os.environ, **self.server.environment}
        subprocess.run([BINARY, *arguments], env=environment, check=True, timeout=PATIENCE)

    def restore(self, *source):
        """Restores into the data directory, which must then have the current format before any server opens it."""
        self.run_tool("restore", *source, "--data", self.data)
        assert_migrated(DirectoryCatalog(self.data).entries())

    def request(self, method, path, body=None, headers=None):
        return self.server.request(method, path, body, headers)

    def call(self, method, path, body=None, headers=None):
        response = self.request(method, path, body, headers)
        assert response.status < 300, (method, path, response)
        return response.json if response.body else None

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
