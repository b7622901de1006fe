"""The cost of a change of a view by the number of connected customers, each with a ticket for their own rows."""
import contextlib
import json
import os
import resource
import time
from collections.abc import Iterator
from functools import partial
from typing import Any

from harness import settings
from harness.interleave import Contender, interleave
from harness.report import Report, median
from harness.servers import call
from harness.sql import SQLServer
from harness.webhook_scaling import cpu_seconds

CUSTOMERS = settings.integers("OWN_ROWS_CUSTOMERS", "10,5000")
CHANGES = int(os.environ.get("OWN_ROWS_CHANGES", "3000"))
RECORDS, VIEW = "/v1/streams/orders/records", "/v1/views/spend"
STATEMENT = "SELECT customer, item, count(*) AS orders FROM orders GROUP BY customer, item"


def changes(customers: int, server: Any) -> dict[str, float]:
    """Appends single orders, each for another customer, and waits until that customer has the changed row."""
    with contextlib.ExitStack() as stack:
        writer = stack.enter_context(contextlib.closing(server.connection()))
        token = call(writer, "PUT", "/v1/tokens/root", {"scopes": ["admin"]})["secret"]
        call(writer, "PUT", "/v1/streams/orders", {}, token)
        call(writer, "PUT", VIEW, {"sql": STATEMENT}, token)

        def connect(customer: int) -> Iterator[dict[str, Any]]:
            ticket = call(writer, "POST", "/v1/tickets", {
                "path": f"{VIEW}/rows", "where": "customer = :id", "params": {"id": f"c{customer}"}}, token)
            reader = stack.enter_context(contextlib.closing(server.connection()))
            reader.timeout = 60
            reader.request("GET", ticket["url"] + "&live=ndjson")
            events = (json.loads(line) for line in reader.getresponse() if line.strip())
            next(event for event in events if "ready" in event)
            return events

        readers = [connect(customer) for customer in range(customers)]
        time.sleep(1)
        before = cpu_seconds(server.process.pid)
        for number in range(CHANGES):
            customer = number * 7919 % customers
            call(writer, "POST", RECORDS, {"customer": f"c{customer}", "item": number % 3}, token)
            if (event := next(readers[customer]))["value"]["customer"] != f"c{customer}":
                raise RuntimeError(f"the customer c{customer} received {event}")
        return {"cpu_us": 1e6 * (cpu_seconds(server.process.pid) - before) / CHANGES}


def measure() -> Report:
    _, descriptors_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors_max, descriptors_max))
    report = Report("Live views of each customer's own rows")
    contenders: list[Contender] = [(f"{count:,} customers", SQLServer, partial(changes, count)) for count in CUSTOMERS]
    labels = [label for label, _, _ in contenders]
    interleave(report, contenders)
    report.table(["connected", "CPU time per change"], [
        [label, f"{median(report.data[label], 'cpu_us'):.0f} µs"] for label in labels])
    report.check(f"{labels[-1]}, × the cost with {labels[0]}", report.ratio(labels[-1], labels[0], "cpu_us"), most=3)
    return report


ALL = {"own-rows": measure}
