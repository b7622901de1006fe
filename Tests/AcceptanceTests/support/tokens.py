"""Requests with tokens, good and bad ones: made from openapi.yaml, so that no operation is forgotten."""

import base64
import http.client
import itertools
import json
import subprocess

from support.api_description import operations
from support.server import BINARY, PATIENCE

PLACES = {
    "stream": "orders", "shard": "0", "subscription": "billing", "connector": "none", "type": "none", "node": "none",
    "inbox": "intake", "token": "narrow", "attempt": "none", "query": "none", "view": "none", "key": "none",
    "erasure": "1"}
"""What paths are filled with."""
LISTS = {"/v1/streams", "/v1/subscriptions", "/v1/inboxes", "/v1/queries", "/v1/views"}
"""These routes omit the items that a token may not see, instead of rejecting the request."""

_sources = itertools.count()


def bearer(secret):
    return {"Authorization": f"Bearer {secret}"}


def call(port, method, path, body=None, headers=(), apart=True):
    """An answer's status, headers and document. `apart`: from an address of its own, for wrong tokens are answered ever
    more slowly to each."""
    number = next(_sources)
    source = (f"127.{2 + number // 60_000}.{number // 250 % 240 + 1}.{number % 250 + 1}", 0) if apart else None
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE, source_address=source)
    try:
        connection.putrequest(method, path)
        if body is not None:
            body = json.dumps(body).encode()
            connection.putheader("Content-Type", "application/json")
            connection.putheader("Content-Length", str(len(body)))
        for name, value in headers.items() if isinstance(headers, dict) else headers:
            connection.putheader(name, value)
        connection.endheaders(body)
        answer = connection.getresponse()
        text = answer.read()
        document = json.loads(text) if text and "json" in answer.headers.get("Content-Type", "") else text
        return answer.status, {name.lower(): value for name, value in answer.getheaders()}, document
    finally:
        connection.close()


def foreign(folder):
    """A secret as good as any, of another server."""
    made = subprocess.run(
        [str(BINARY), "tokens", "create", "--data", str(folder), "--scope", "admin"],
        capture_output=True, text=True, timeout=PATIENCE, check=True)
    return made.stdout.strip()


def closed():
    """Every operation that takes a token, as (METHOD, path that there is, scopes of which one is needed)."""
    for (method, path), operation, _ in operations():
        # Errors do not suggest the scope for customers, which test_webhook_customers.py checks.
        needed = [scope for one in operation["security"] for scope in one["token"] if scope != "webhooks:operate"]
        # A response to HEAD has no problem document. test_durable_streams.py checks its scopes.
        if operation["security"] and method != "HEAD":
            yield method, path.format(**PLACES), needed


class Tokens:
    """The tokens of a server or a cluster that has a stream `orders` and a subscription `billing`."""

    def __init__(self, port, folder, root=None):
        self.port, self.root = port, root
        self.root = self.make("root", ["admin"])
        for path, body in [("streams/orders", {}), ("subscriptions/billing", {"stream": "orders"}),
                           ("inboxes/intake", {"stream": "orders", "scheme": "github"})]:
            assert self.ask("PUT", f"/v1/{path}", body)[0] == 201
        revoked = self.make("revoked", ["admin"])
        assert self.ask("DELETE", "/v1/tokens/revoked")[0] == 204
        expired = self.make("expired", ["admin"], expires_at="2020-01-01T00:00:00Z")
        basic = base64.b64encode(f"{self.root}:".encode()).decode()
        self.wrong = {
            "none": {}, "foreign": bearer(foreign(folder)), "revoked": bearer(revoked), "expired": bearer(expired),
            "mistyped": bearer(self.root[:-1] + ("0" if self.root[-1] != "0" else "1")),
            "cut short": bearer(self.root[:20]), "empty": {"Authorization": "Bearer "}, "too long": bearer("a" * 9000),
            "basic without a password": {"Authorization": f"Basic {basic}"}, "bare": {"Authorization": self.root},
            "two": [*bearer(self.root).items(), *bearer(self.root).items()],
            "a node's word": {"Millrace-Access": "root admin"}}
        """Headers of requests that nobody may be let in with, by what is wrong."""
        # For each scope a token that has all others, and the right one for another name.
        self.without = {}

    def ask(self, method, path, body=None, secret=None):
        return call(self.port, method, path, body, bearer(secret or self.root))

    def make(self, name, scopes, **fields):
        headers = bearer(self.root) if self.root else {}
        status, _, document = call(self.port, "PUT", f"/v1/tokens/{name}", {"scopes": scopes, **fields}, headers)
        assert status == 201, document
        return document["secret"]

    def too_narrow(self, needed):
        """A token that may do everything but what takes one of `needed`, and that to other things."""
        key = " ".join(needed)
        if key not in self.without:
            words = ["streams:read", "streams:append", "streams:create", "streams:manage", "subscriptions:consume",
                     "subscriptions:manage", "connectors:admin", "cluster:admin", "metrics:read", "sql:run",
                     "queries:manage", "streams:erase"]
            named = ("streams", "subscriptions", "queries")
            scopes = [word + (":*" if word.startswith(named) else "") for word in words if word not in needed]
            scopes += [f"{word}:another" for word in needed if word.startswith(named)]
            self.without[key] = self.make(f"without-{len(self.without)}", scopes)
        return self.without[key]
