"""The shop's backend: serves the dashboard, issues its tickets, and receives webhooks. Usage: app.py PORT"""

import base64
import hmac
import http.server
import json
import pathlib
import sys
import time
import urllib.parse

from api import URL, post, signing_key

BODY_BYTES_MAX = 1 << 20
CLOCK_SKEW_SECONDS_MAX = 300


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        path, _, query = self.path.partition("?")
        if path == "/":
            self.respond(200, pathlib.Path("index.html").read_text(encoding="utf-8"), "text/html")
        elif path == "/millrace.js":
            self.send_response(307)
            self.send_header("Location", URL + path)
            self.end_headers()
        elif path == "/ticket":
            # A real application takes the customer from its session, and never from the URL.
            customer = dict(urllib.parse.parse_qsl(query)).get("customer", "ada")
            ticket = post("dashboard.token", "/v1/tickets", {
                "path": "/v1/views/purchases/rows", "where": "customer = :id", "params": {"id": customer}})
            self.respond(200, URL + ticket["url"])
        else:
            self.respond(404, "Not found")

    def do_POST(self) -> None:
        length = int(self.headers.get("content-length", "0"))
        if not 0 <= length <= BODY_BYTES_MAX:
            return self.respond(413, "Body too large")
        body = self.rfile.read(length)
        if not self.is_signed(body):
            return self.respond(401, "Invalid signature")
        if "millrace-test" in self.headers:
            print("test event", flush=True)
            return self.respond(200, "OK")
        order = json.loads(body)
        print(f"large order {order['id']} from {order['customer']}", flush=True)
        return self.respond(200, "OK")

    def is_signed(self, body: bytes) -> bool:
        """Verifies a Standard Webhooks signature. The header has two signatures while the secret is rotated."""
        key = signing_key("webhook.json", "subscriptions rotate large-orders")
        sent_at = self.headers.get("webhook-timestamp", "")
        content = f"{self.headers['webhook-id']}.{sent_at}.".encode() + body
        digest = hmac.digest(key, content, "sha256")
        signatures = self.headers.get("webhook-signature", "").encode().split()
        return (any(hmac.compare_digest(b"v1," + base64.b64encode(digest), given) for given in signatures)
                and abs(time.time() - int(sent_at)) < CLOCK_SKEW_SECONDS_MAX)

    def respond(self, status: int, text: str, media_type: str = "text/plain") -> None:
        self.send_response(status)
        self.send_header("Content-Type", f"{media_type}; charset=utf-8")
        self.send_header("Cache-Control", "no-store")
        self.end_headers()
        self.wfile.write(text.encode())


if __name__ == "__main__":
    http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
