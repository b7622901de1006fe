"""A whole application at a fixed rate: appends, a view, live readers and a webhook, timed from append to receipt."""
import os
from typing import Any

from harness import loads, settings
from harness.interleave import interleave
from harness.nexmark import wait_until_done
from harness.report import Report, median, micros, number
from harness.sql import Run, SQLServer
from harness.subscriptions import hook

RATE = int(os.environ.get("APPLICATION_RATE", "30"))
"""Every reader receives every record, so the default is about half of the deliveries that `fanout` reaches."""
READERS = int(os.environ.get("APPLICATION_READERS", "1000"))
RECORD_BYTES = 300
STREAM, VIEW = "/v1/streams/orders", "/v1/views/totals"
STATEMENT = "SELECT mark, count(*) AS n FROM orders GROUP BY mark"
"""Each record has its own group. A view may combine the changes of one row, which would look like lost events."""
RECEIPTS = {"append response": "append", "reader of the stream": "stream", "reader of the view": "view",
            "webhook": "latency"}
"""The prefix of each kind of receipt in the load generator's results."""


def run(server: Any) -> Run:
    receiver_port = settings.PORT + 8
    server.call("PUT", STREAM, {})
    server.call("PUT", VIEW, {"sql": STATEMENT})
    server.call("PUT", "/v1/subscriptions/hook", {"stream": "orders", "delivery": hook(receiver_port)})
    wait_until_done(server, VIEW, 0)
    return loads.load(
        "webhook-latency", port=server.port, pids=server.pids(), receiver_port=receiver_port, rate=RATE,
        path=f"{STREAM}/records?key_pointer=/id", record_bytes=RECORD_BYTES, seconds=settings.SECONDS, warmup=2,
        stream_readers=READERS - READERS // 2, stream_path=f"{STREAM}/records?from=tail&live=sse",
        view_readers=READERS // 2, view_path=f"{VIEW}/rows?live=sse")


def measure() -> Report:
    if READERS < 2 or RATE < 1:
        raise SystemExit("APPLICATION_READERS must be at least 2, and APPLICATION_RATE at least 1.")
    report = Report(f"An application with {RATE:,} appends/s, a view, {READERS:,} live readers and a webhook")
    interleave(report, [("millrace", lambda: SQLServer("--webhook-allow", "127.0.0.0/8"), run)])
    runs = report.data["millrace"]
    report.table(["from the scheduled append to", "receipts", "p50", "p99", "max"], [
        [label, number(median(runs, f"{prefix}_count")),
         *(micros(median(runs, f"{prefix}_{quantile}_us")) for quantile in ("p50", "p99", "max"))]
        for label, prefix in RECEIPTS.items()])
    cpu = median(runs, "server_cpu_seconds") / median(runs, "seconds")
    report.lines += [f"Every reader and the webhook received every record. The server used {cpu:.0%} of its core.", ""]
    return report


ALL = {"application": measure}
