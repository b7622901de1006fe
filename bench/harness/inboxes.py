"""Verified webhook ingest compared with plain appends of the same record."""
import hmac
import json
import pathlib
from typing import Any

from harness import loads, settings
from harness.interleave import interleave
from harness.report import Report
from harness.servers import Millrace

SECRET = "benchmark"
LINE = {"sku": "A-10007", "quantity": 2, "price": 19.95, "tags": ["new", "eu"]}
EVENT = {"type": "order.updated", "lines": [LINE] * 11}
BODY = json.dumps(EVENT | {"note": "x" * (1012 - len(json.dumps(EVENT)))}).encode()


def measure(server: Any, path: str, **options: Any) -> dict[str, Any]:
    server.make_streams(1)
    server.call("PUT", "/v1/inboxes/github", {"stream": "s00000", "scheme": "github", "secret": SECRET})
    body = pathlib.Path(server.directory) / "body.json"
    body.write_bytes(BODY)
    result: dict[str, Any] = loads.load(
        "append-http1", port=server.port, pids=server.pids(), path=path, body_file=body, connections=256,
        seconds=settings.SECONDS, **options)
    return result


def verified(server: Any) -> dict[str, Any]:
    """Each request has a random delivery ID, so the server stores and remembers nearly every one."""
    signature = hmac.new(SECRET.encode(), BODY, "sha256").hexdigest()
    headers = f"X-Hub-Signature-256: sha256={signature}\nX-GitHub-Event: push\nX-GitHub-Delivery: {{key}}"
    result = measure(server, "/hooks/github", headers=headers, keys=100_000_000)
    counts = server.call("GET", "/v1/inboxes/github/rejections")
    if counts["duplicates"] > counts["accepted"] / 20:
        raise RuntimeError(f"too many requests were duplicates: {counts}")
    return result


def ingest() -> Report:
    report = Report("Webhooks with GitHub signatures compared with plain appends, 1 KiB per request")
    interleave(report, [
        ("plain appends", Millrace, lambda server: measure(server, "/v1/streams/s00000/records")),
        ("verified ingest", lambda: Millrace(options=("--delivery-ids-max", "100000000")), verified)])
    report.rates(["plain appends", "verified ingest"], "plain appends")
    return report


ALL = {"ingest": ingest}
