#!/usr/bin/env python3
"""Takes the README's screenshot of the console, in light and dark: docs/pictures/console-*.png.

Usage: scripts/pictures.py [--binary .build/release/millrace]
"""

import argparse
import contextlib
import json
import pathlib
import random
import sys
import time

from playwright.sync_api import sync_playwright

ROOT = pathlib.Path(__file__).resolve().parents[1]
sys.path[:0] = [str(ROOT / "scripts"), str(ROOT / "Tests/AcceptanceTests")]

from console.harness import Console, launch  # noqa: E402
from demo import Server  # noqa: E402

TRAFFIC_SECONDS = 90
"""The sparkline gains one point every ten seconds."""


def append_orders(server: Server) -> None:
    chance = random.Random(1)
    for second in range(TRAFFIC_SECONDS):
        for number in range(chance.randint(3, 8 + second // 4)):
            order = {
                "order": 10_000 + 100 * second + number, "item": chance.choice(["teapot", "kettle", "cup", "spoon"]),
                "count": chance.randint(1, 6), "gift": chance.random() < 0.3}
            headers = {
                "Content-Type": "application/json", "Record-Key": chance.choice(["ada", "bob", "cy", "eve"]),
                "Record-Header-Source": "checkout"}
            status, body = server.call("POST", "/v1/streams/orders/records", json.dumps(order).encode(), headers)
            assert status == 200, body
        time.sleep(1)


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--binary", default=str(ROOT / ".build/release/millrace"))
    server = Server(parser.parse_args().binary, None)
    try:
        server.wait_until_ready()
        server.call("PUT", "/v1/streams/orders", b'{"shards":4}', {"Content-Type": "application/json"})
        append_orders(server)
        with sync_playwright() as playwright, contextlib.closing(launch(playwright)) as browser:
            console = Console(browser)
            page = console.open(server, "/console/streams/orders")
            console.rows("Records").nth(1).click()
            page.mouse.move(0, 0)
            for scheme in ("light", "dark"):
                path = ROOT / f"docs/pictures/console-{scheme}.png"
                page.emulate_media(color_scheme=scheme)
                page.screenshot(path=path)
                print(path)
    finally:
        server.stop()


if __name__ == "__main__":
    main()
