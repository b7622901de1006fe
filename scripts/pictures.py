#!/usr/bin/env python3
"""Takes the screenshots of the console for the README and its guide: docs/pictures/console-*.png.

Usage: scripts/pictures.py [--binary .build/release/millrace]
"""

import argparse
import contextlib
import http.server
import json
import pathlib
import random
import subprocess
import sys
import threading
import time
from collections.abc import Iterator

from playwright.sync_api import sync_playwright

ROOT = pathlib.Path(__file__).resolve().parents[1]
sys.path[:0] = [str(ROOT / "scripts"), str(ROOT / "Tests/AcceptanceTests")]

from console.harness import Console  # noqa: E402
from demo import Server  # noqa: E402
from support.browser import launch  # noqa: E402

TRAFFIC_SECONDS = 60
"""The charts gain one point every five seconds."""
REVENUE = "SELECT country, sum(total) AS revenue\nFROM orders\nWHERE item <> 'spoon'\nGROUP BY country"


class Endpoint(http.server.BaseHTTPRequestHandler):
    """Accepts most webhooks. The path /gone disables its webhook, which gives the pictures a problem."""

    failure_rate = 0.03

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        time.sleep(0.02 + random.expovariate(50))
        self.send_response(410 if self.path == "/gone" else 503 if random.random() < self.failure_rate else 204)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


def send(server: Server, method: str, path: str, body: object) -> None:
    status, response = server.call(
        method, f"/v1/{path}", json.dumps(body).encode(), {"Content-Type": "application/json"})
    assert status < 300, response


def create_pipeline(server: Server, url: str) -> None:
    resources = {
        "streams/orders": {"shards": 4},
        "streams/payments": {},
        "streams/unshipped": {},
        "inboxes/shop": {"stream": "orders", "scheme": "shopify", "secret": "example"},
        "inboxes/stripe": {"stream": "payments", "scheme": "stripe", "secret": "whsec_example"},
        "queries/find-large": {"sql": "SELECT * FROM orders WHERE total > 80", "into": "large-orders"},
        "views/revenue": {"sql": REVENUE},
        "views/balances": {"sql": "SELECT customer, sum(total) AS paid FROM payments GROUP BY customer"},
        "subscriptions/shipping": {
            "stream": "orders", "dead_letter": {"stream": "unshipped"},
            "delivery": {"type": "webhook", "url": url, "retry": ["1s"] * 5}},
        "subscriptions/fraud-check": {"stream": "large-orders", "delivery": {"type": "webhook", "url": f"{url}/gone"}},
        "subscriptions/accounting": {"stream": "payments"},
    }
    for path, settings in resources.items():
        send(server, "PUT", path, settings)


def append_orders(server: Server, finished: threading.Event) -> None:
    chance = random.Random(1)
    number = 10_000
    while not finished.wait(chance.expovariate(8)):
        number += 1
        order = {
            "id": number, "customer": chance.choice(["ada", "bob", "cy", "eve"]),
            "item": chance.choice(["teapot", "kettle", "cup", "spoon"]), "total": chance.randint(5, 120),
            "country": chance.choice(["DE", "DE", "US", "US", "US", "FR", "JP"]), "gift": chance.random() < 0.3}
        for stream in ["orders", "payments"][:chance.randint(1, 2)]:
            send(server, "POST", f"streams/{stream}/records?key_pointer=/customer", order)


@contextlib.contextmanager
def running_shop(server: Server) -> Iterator[None]:
    finished = threading.Event()
    producer = threading.Thread(target=append_orders, args=[server, finished])
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Endpoint) as endpoint:
        threading.Thread(target=endpoint.serve_forever, daemon=True).start()
        create_pipeline(server, f"http://127.0.0.1:{endpoint.server_port}")
        producer.start()
        try:
            yield
        finally:
            finished.set()
            producer.join()
            endpoint.shutdown()


def save(console: Console, name: str) -> None:
    path = ROOT / f"docs/pictures/console-{name}.png"
    reduced = subprocess.run(
        ["pngquant", "--nofs", "--strip", "-"], input=console.page.screenshot(), stdout=subprocess.PIPE, check=True)
    path.write_bytes(reduced.stdout)
    print(path)


def take_pictures(console: Console, server: Server) -> None:
    page = console.open(server, "/console/webhooks/shipping")
    page.wait_for_timeout(1000 * TRAFFIC_SECONDS)
    save(console, "webhook")
    Endpoint.failure_rate = 0

    console.open(server, "/console/streams/orders")
    console.see("Live")
    save(console, "records")

    console.open(server, "/console/sql?stream=orders")
    console.fill({"Statement": REVENUE})
    page.keyboard.press("Control+Enter")
    console.see("revenue by country")
    page.keyboard.press("Control+End")
    page.keyboard.type("\nORDER BY to")
    page.get_by_role("listbox").wait_for()
    save(console, "sql")

    console.open(server, "/console/pipeline")
    page.set_viewport_size({"width": 1280, "height": 780})
    page.locator(".is-query", has_text="/s").wait_for()
    for scheme in ("dark", "light"):
        page.emulate_media(color_scheme=scheme)
        save(console, scheme)


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--binary", default=str(ROOT / ".build/release/millrace"))
    server = Server(parser.parse_args().binary, None, "--webhook-allow", "127.0.0.1/32")
    try:
        server.wait_until_ready()
        with running_shop(server), sync_playwright() as playwright, contextlib.closing(launch(playwright)) as browser:
            take_pictures(Console(browser, viewport={"width": 1280, "height": 800}), server)
    finally:
        server.stop()


if __name__ == "__main__":
    main()
