"""The cost of a webhook delivery by the number of filtered endpoints, the size of appends and the size of batches."""
import pathlib
import time
from functools import partial
from typing import Any

from harness.interleave import Contender, interleave
from harness.report import Report, median
from harness.servers import call
from harness.subscriptions import Webhooks, hook

APPEND = "/v1/streams/s00000/records"
EVENTS = 3000
RECORDS = 50_000


def cpu_seconds(pid: int) -> float:
    """Includes the SQL workers, which are children of threads other than the main one."""
    return sum(
        int((task / "schedstat").read_text().split()[0]) / 1e9
        + sum(cpu_seconds(int(child)) for child in (task / "children").read_text().split())
        for task in pathlib.Path(f"/proc/{pid}/task").iterdir())


def wait_for(server: Any, requests: int) -> None:
    deadline = time.monotonic() + 300
    while server.endpoint.requests() < requests:
        if time.monotonic() > deadline:
            raise RuntimeError(f"only {server.endpoint.requests()} of {requests} requests arrived")
        time.sleep(0.01)


def one_match(endpoints: int, server: Any) -> dict[str, float]:
    """Appends single events, 2 ms apart, that each match another endpoint."""
    server.make_streams(1)
    connection = server.connection()
    for n in range(endpoints):
        call(connection, "PUT", f"/v1/subscriptions/c{n}", {
            "stream": "s00000", "where": f"type IN ('paid', 'failed') AND customer = 'c{n}'",
            "delivery": hook(server.endpoint.port)})
    time.sleep(2)
    before = cpu_seconds(server.process.pid)
    for n in range(EVENTS):
        call(connection, "POST", APPEND, {"customer": f"c{n * 7919 % endpoints}", "type": "paid"})
        time.sleep(0.002)
    wait_for(server, EVENTS)
    time.sleep(0.5)  # The attempts are stored after a delay.
    return {"cpu_us": 1e6 * (cpu_seconds(server.process.pid) - before) / EVENTS}


def backlog(append_records: int, batch_records: int, server: Any) -> dict[str, float]:
    """Delivers stored records of 100 bytes."""
    server.make_streams(1)
    connection = server.connection()
    records: Any = [{"note": "x" * 88}] * append_records
    total = RECORDS * (1 if batch_records == 1 else 10)
    for _ in range(total // append_records):
        call(connection, "POST", APPEND + "?split=true", records)
    batching = {"format": "batch", "batch": {"max_records": batch_records}} if batch_records > 1 else {}
    before, started = cpu_seconds(server.process.pid), time.monotonic()
    call(connection, "PUT", "/v1/subscriptions/all", {
        "stream": "s00000", "delivery": hook(server.endpoint.port, **batching)})
    wait_for(server, total // batch_records)
    while call(connection, "GET", "/v1/subscriptions/all")["status"]["backlog"]["records"] != "0":
        time.sleep(0.01)
    return {"cpu_us": 1e6 * (cpu_seconds(server.process.pid) - before) / total,
            "records_per_second": total / (time.monotonic() - started)}


def scaling() -> Report:
    report = Report("Webhook deliveries by the number of endpoints and the size of appends and batches")
    contenders: list[Contender] = [
        *((f"one of {count:,} endpoints", Webhooks, partial(one_match, count)) for count in (10, 10_000)),
        *((f"appends of {count:,}", Webhooks, partial(backlog, count, 1)) for count in (10, 10_000)),
        ("batches of 100", Webhooks, partial(backlog, 1000, 100))]
    interleave(report, contenders)
    report.table(["", "CPU time per record"], [
        [label, f"{median(report.data[label], 'cpu_us'):.0f} µs"] for label, _, _ in contenders])
    report.check("10,000 endpoints, × the cost with 10",
                 report.ratio("one of 10,000 endpoints", "one of 10 endpoints", "cpu_us"), most=3)
    report.check("appends of 10,000, × the cost with 10",
                 report.ratio("appends of 10,000", "appends of 10", "cpu_us"), most=1.2)
    report.check("batches, × the records per second of single deliveries",
                 report.ratio("batches of 100", "appends of 10", "records_per_second"), least=5)
    return report


ALL = {"webhook-scaling": scaling}
