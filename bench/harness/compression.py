"""The size and the server's CPU cost of compressed JSON pages, compared with uncompressed ones."""
import contextlib
import json
import random
import time
from typing import Any

from harness import settings
from harness.realistic import RECORDS_PATH
from harness.report import Report, median, number
from harness.servers import Millrace

PAGES = 50
PAGE_RECORDS = 1000
ENCODINGS = ("identity", "zstd", "gzip")
WORDS = ["parcel", "left", "warehouse", "at", "dawn", "courier", "will", "call", "before", "delivery", "gift", "wrap",
         "fragile", "leave", "with", "neighbour"]


def order(draw: random.Random) -> dict[str, Any]:
    """Returns a record of about 240 B. The load generator's records are nearly equal, so they compress too well."""
    return {
        "id": f"{draw.getrandbits(128):032x}", "type": draw.choice(["order.created", "order.paid", "order.shipped"]),
        "customer": draw.randrange(1_000_000), "country": draw.choice(["DE", "FR", "US", "JP", "BR"]),
        "sku": f"A-{draw.randrange(10_000, 99_999)}", "quantity": draw.randrange(1, 9),
        "total": draw.randrange(100_000) / 100, "note": " ".join(draw.choices(WORDS, k=14))}


def fill(server: Any) -> None:
    server.make_streams(1)
    draw = random.Random(1)
    with contextlib.closing(server.connection()) as connection:
        for _ in range(PAGES):
            lines = "".join(json.dumps(order(draw), separators=(",", ":")) + "\n" for _ in range(PAGE_RECORDS))
            connection.request("POST", RECORDS_PATH, lines, {"Content-Type": "application/x-ndjson"})
            response = connection.getresponse()
            content = response.read()
            if response.status // 100 != 2:
                raise RuntimeError(f"POST {RECORDS_PATH}: {response.status} {content!r}")


def read(server: Any, encoding: str) -> dict[str, float]:
    """Requests pages by offset, so that the client needs no cursor and does not decompress them."""
    pages = size = 0
    cpu_before, deadline = server.cpu_seconds(), time.monotonic() + settings.SECONDS
    with contextlib.closing(server.connection()) as connection:
        while pages < PAGES or time.monotonic() < deadline:
            path = f"{RECORDS_PATH}?from={pages % PAGES * PAGE_RECORDS}&limit={PAGE_RECORDS}"
            connection.request("GET", path, headers={"Accept-Encoding": encoding})
            response = connection.getresponse()
            size += len(response.read())
            received = response.getheader("Content-Encoding", "identity")
            if (response.status, received) != (200, encoding):
                raise RuntimeError(f"GET {path}: expected 200 with {encoding}, got {response.status} with {received}")
            pages += 1
    records = pages * PAGE_RECORDS
    return {
        "bytes_per_record": size / records, "records_per_server_second": records / (server.cpu_seconds() - cpu_before)}


def measure() -> Report:
    report = Report(f"Compressed JSON pages of {PAGE_RECORDS:,} records of about 240 B")
    with Millrace(options=("--compression", "always")) as server:
        fill(server)
        for _ in range(settings.RUNS):
            for encoding in ENCODINGS:
                report.data.setdefault(encoding, []).append(read(server, encoding))
    report.table(["Accept-Encoding", "bytes per record", "compression ratio", "records/CPU-second"], [
        [encoding, number(median(runs, "bytes_per_record")),
         f"{report.ratio('identity', encoding, 'bytes_per_record'):.1f}",
         number(median(runs, "records_per_server_second"))] for encoding, runs in report.data.items()])
    return report


ALL = {"compression": measure}
