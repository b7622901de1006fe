"""Loads a table into a stream and from there into another table, with the MySQL and the PostgreSQL connectors."""
import contextlib
import functools
import importlib
import json
import os
import pathlib
import re
import site
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Any

from harness import settings
from harness.interleave import interleave
from harness.report import Report, median, number
from harness.servers import Millrace

ROOT = settings.BENCH.parent
ROWS = int(os.environ.get("DATABASE_ROWS", "1000000"))
SERVER_MODULES = {"postgres": "postgres", "mysql": "mysql_server"}
SERIES = {"postgres": "generate_series(1, {}) s (seq)", "mysql": "seq_1_to_{}"}
TIME_TYPES = {"postgres": "timestamp", "mysql": "datetime"}
ROLES = ("source", "destination")


def millrace_with_types(kind: str) -> Millrace:
    server = Millrace(cores=settings.BOTH_CORES)
    types = pathlib.Path(server.directory) / "types"
    types.mkdir()
    for name in (f"{role}-{kind}" for role in ROLES):
        (types / f"{name}.json").write_text(json.dumps({"command": [str(ROOT / ".venv/bin" / name)]}))
    server.options = ("--connectors", str(types))
    return server


def peak_kibibytes(pid: int) -> Iterator[int]:
    """Yields the peak resident memory of each connector process below `pid`."""
    with contextlib.suppress(OSError):  # the process has exited
        status = pathlib.Path(f"/proc/{pid}/status").read_text()
        if status.split()[1].startswith(ROLES):
            yield from map(int, re.findall(r"VmHWM:\s*(\d+)", status))
        for children in pathlib.Path(f"/proc/{pid}/task").glob("*/children"):
            for child in children.read_text().split():
                yield from peak_kibibytes(int(child))


def load(server: Any, role: str, definition: dict[str, Any], rows: int) -> dict[str, float]:
    """Measures from the creation of a connector until it has confirmed `rows` records."""
    server.call("PUT", f"/v1/connectors/{role}", definition)
    started, peak = time.monotonic(), 0
    while True:
        connector = server.call("GET", f"/v1/connectors/{role}")
        if int(connector["records"]) >= rows and not int(connector.get("lag") or 0):
            break
        if connector["last_error"]:
            raise RuntimeError(f"{definition['type']} failed: {connector['last_error']}")
        peak = max([peak, *peak_kibibytes(server.process.pid)])
        time.sleep(0.05)
    seconds = time.monotonic() - started
    server.call("POST", f"/v1/connectors/{role}:pause")
    return {f"{role}_rows_per_second": rows / seconds, f"{role}_mebibytes": peak / 1024}


def find_test_packages() -> None:
    """The connectors, their drivers and the database servers are those of the tests."""
    if not (ROOT / ".venv/bin/source-mysql").exists():
        subprocess.run([ROOT / "scripts/deps.sh", "test"], check=True, stdout=sys.stderr)
    for directory in (*ROOT.glob(".venv/lib/*/site-packages"), ROOT / "connectors/tests"):
        site.addsitedir(str(directory))


@contextlib.contextmanager
def filled_database(kind: str, rows: int) -> Iterator[tuple[dict[str, Any], Any]]:
    """Starts a database server with the table `item`, and yields a connector's configuration and a cursor."""
    database = importlib.import_module(SERVER_MODULES[kind]).Server()
    try:
        database.start()
        name = database.create_database()
        with database.connect(name) as connection, connection.cursor() as cursor:
            cursor.execute("CREATE TABLE item (id bigint PRIMARY KEY, name varchar(40), price decimal(12, 2),"
                           f" quantity int, created {TIME_TYPES[kind]}, note text)")
            cursor.execute("INSERT INTO item SELECT seq, concat('item ', seq), seq / 100.0, seq % 50,"
                           f" '2024-02-29 12:34:56', md5(concat(seq)) FROM {SERIES[kind].format(rows)}")
            yield database.config(name), cursor
    finally:
        database.remove()


def measure(kind: str, rows: int, server: Any) -> dict[str, float]:
    with filled_database(kind, rows) as (config, cursor):
        server.make_streams(1)
        result = load(server, "source", {"type": f"source-{kind}", "config": config, "schedule": "once",
                                         "streams": [{"name": "item", "stream": "s00000"}]}, rows)
        result |= load(server, "destination", {
            "type": f"destination-{kind}", "config": config, "stream": "s00000", "target": "copied",
            "mode": "append_dedup", "primary_key": [["id"]]}, rows)
        cursor.execute("SELECT count(*) FROM copied")
        if (count := cursor.fetchone()[0]) != rows:
            raise RuntimeError(f"destination-{kind} stored {count} of {rows} rows")
        return result


def databases() -> Report:
    find_test_packages()
    report = Report(f"Loading {ROWS:,} rows with the MySQL connectors, compared with the PostgreSQL connectors")
    smaller = "mysql, a quarter of the rows"
    cases = {"postgres": ("postgres", ROWS), "mysql": ("mysql", ROWS), smaller: ("mysql", ROWS // 4)}
    interleave(report, [(label, functools.partial(millrace_with_types, kind), functools.partial(measure, kind, rows))
                        for label, (kind, rows) in cases.items()])
    report.table(["connector", "rows/s", "peak memory, MiB"], [
        [f"{role}-{label}", *(number(median(runs, f"{role}_{key}")) for key in ("rows_per_second", "mebibytes"))]
        for role in ROLES for label, runs in report.data.items()])
    for role in ROLES:
        report.check(f"{role}-mysql, × PostgreSQL", report.ratio("mysql", "postgres", f"{role}_rows_per_second"),
                     least=0.5)
        report.check(f"{role}-mysql memory, × a quarter of the rows",
                     report.ratio("mysql", smaller, f"{role}_mebibytes"), most=1.25)
    return report


ALL = {"database-connectors": databases}
