"""Workloads that resemble production traffic: tokens, record keys, idempotency keys and default JSON pages."""
import functools
from dataclasses import dataclass
from typing import Any

from harness import loads, settings
from harness.interleave import Contender, interleave
from harness.report import Report, median, number
from harness.servers import Millrace

SHARDS = 8
KEYS = 10_000
RECORDS_PATH = "/v1/streams/s00000/records"
PAGE_RECORD_BYTES = 240
PAGE_RECORDS = 500_000
COLUMNS = {"id": {"type": "text", "required": True}, "type": {"type": "enum", "values": ["order.new", "order.updated"]},
           "version": {"type": "integer", "required": True}, "paid": "boolean", "line0": "json", "note": "text"}
"""The fields of the load generator's records of 256 B."""


@dataclass(frozen=True)
class Headers:
    """The optional headers of an append."""

    token: bool = False
    record_key: bool = False
    idempotency_key: bool = False


ALL_HEADERS = Headers(token=True, record_key=True, idempotency_key=True)
TARGETS = {"token": 0.85, "Record-Key": 0.85, "all three": 0.65}
"""The minimum throughput of each variant, as a ratio to plain appends."""


def create_token(server: Any) -> str:
    """Turns authentication on, and returns the secret of a token that can only append."""
    admin = server.call("PUT", "/v1/tokens/admin", {"scopes": ["admin"]})["secret"]
    secret: str = server.call("PUT", "/v1/tokens/producer", {"scopes": ["streams:append:s*"]}, token=admin)["secret"]
    return secret


def prepare_appends(server: Any, headers: Headers) -> str:
    """Creates the stream, and returns the header lines for the load generator."""
    server.make_streams(1, SHARDS)
    lines = []
    if headers.token:
        lines.append(f"Authorization: Bearer {create_token(server)}")
    if headers.record_key:
        lines.append("Record-Key: customer-{key}")
    if headers.idempotency_key:
        lines.append("Idempotency-Key: {unique}")
    return "\n".join(lines)


def append(server: Any, headers: Headers, connections: int) -> dict[str, Any]:
    lines = prepare_appends(server, headers)
    result: dict[str, Any] = loads.append(server, streams=1, connections=connections, keys=KEYS, headers=lines)
    return result


def appends() -> Report:
    report = Report(f"Durable appends of 1 KiB to {SHARDS} shards with a token, a record key and an idempotency key")
    parts = settings.parts("REALISTIC_PARTS", ["each", "all"])
    each = {"token": Headers(token=True), "Record-Key": Headers(record_key=True),
            "Idempotency-Key": Headers(idempotency_key=True)} if "each" in parts else {}
    together = {"all three": ALL_HEADERS} if "all" in parts else {}
    variants = {connections: {"plain": Headers()} | (each if connections == 64 else {}) | together
                for connections in settings.integers("APPEND_CONNECTIONS", "64,256")}
    interleave(report, [
        (f"{name}, {connections}", Millrace, functools.partial(append, headers=headers, connections=connections))
        for connections, named in variants.items() for name, headers in named.items()])
    report.lines += [
        f"The number in each label is the number of connections. Each record has one of {KEYS:,} keys, and each "
        "idempotency key is new.", ""]
    for connections, named in variants.items():
        report.rates([f"{name}, {connections}" for name in named], f"plain, {connections}", detailed=True)
        for name in [name for name in named if name in TARGETS]:
            ratio = report.ratio(f"{name}, {connections}", f"plain, {connections}", "answers_per_second")
            report.check(f"{name}, {connections} connections, × plain", ratio, least=TARGETS[name])
    return report


def send_batches(server: Any, keyed: bool, **options: Any) -> dict[str, Any]:
    """Both variants send the same bodies, so only the server's work differs."""
    result: dict[str, Any] = loads.load(
        "append-http1", port=server.port, pids=server.pids(), connections=16, batch=100, record_bytes=256, keys=KEYS,
        path=RECORDS_PATH + ("?key_pointer=/id" if keyed else ""), seconds=settings.SECONDS, **options)
    return result


def append_batches(server: Any, keyed: bool) -> dict[str, Any]:
    server.make_streams(1, SHARDS)
    return send_batches(server, keyed)


def keyed_batches() -> Report:
    report = Report(f"NDJSON batches of 100 records of 256 B to {SHARDS} shards, with and without keys")
    contenders: list[Contender] = [
        ("without keys", Millrace, functools.partial(append_batches, keyed=False)),
        ("key_pointer", Millrace, functools.partial(append_batches, keyed=True))]
    interleave(report, contenders)
    report.rates(["without keys", "key_pointer"], "without keys", records=True)
    report.check("× batches without keys", report.ratio("key_pointer", "without keys", "records_per_second"), least=0.8)
    return report


def append_checked_batches(server: Any, columns: dict[str, Any] | None, keyed: bool) -> dict[str, Any]:
    """A stream with columns takes its keys from a key column, and one without them from `key_pointer`."""
    if columns and keyed:
        columns = columns | {"id": {"type": "text", "key": True}}
    server.call("PUT", "/v1/streams/s00000", {"shards": SHARDS, "columns": columns})
    return send_batches(server, keyed and not columns)


def checked_batches() -> Report:
    report = Report(f"NDJSON batches of 100 records of 256 B to {SHARDS} shards, with and without declared columns")
    pairs = [("unchecked", "columns", False), ("key_pointer", "key column", True)]
    interleave(report, [
        (label, Millrace, functools.partial(append_checked_batches, columns=columns, keyed=keyed))
        for unchecked, checked, keyed in pairs for label, columns in [(unchecked, None), (checked, COLUMNS)]])
    for unchecked, checked, _ in pairs:
        report.rates([unchecked, checked], unchecked, records=True)
        report.check(f"{checked}, × {unchecked}", report.ratio(checked, unchecked, "records_per_second"), least=0.7)
    return report


def fill_for_pages(server: Any, records: int = PAGE_RECORDS) -> None:
    server.make_streams(1, SHARDS)
    loads.fill(server, records, PAGE_RECORD_BYTES, KEYS)


def read_pages(server: Any, records: int = PAGE_RECORDS, passes: int = 1) -> dict[str, Any]:
    result: dict[str, Any] = loads.load(
        "read-pages", port=server.port, pids=server.pids(), path=RECORDS_PATH, records=records, passes=passes)
    return result


def pages() -> Report:
    report = Report(f"Default JSON pages of {PAGE_RECORD_BYTES} B records from {SHARDS} shards, one connection")
    with Millrace() as server:
        fill_for_pages(server)
        report.keep("millrace", [read_pages(server, passes=3) for _ in range(settings.RUNS)])
    report.lines += [f"Each run reads {PAGE_RECORDS:,} records with keys three times, from the page cache.", ""]
    report.table(["", "records/s", "min–max", "records/CPU-second", "MB/s"], [
        [label, number(median(runs, "records_per_second")),
         "–".join(number(extreme(run["records_per_second"] for run in runs)) for extreme in (min, max)),
         number(median(runs, "records_per_server_second")), number(median(runs, "megabytes_per_second"))]
        for label, runs in report.data.items()])
    return report


ALL = {"realistic-append": appends, "keyed-batch": keyed_batches, "checked-batch": checked_batches, "pages": pages}
