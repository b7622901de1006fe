"""Compares the CPU time of the PostgreSQL connectors with that of COPY, for a narrow and a wide table."""
import functools
import itertools
import os
import pathlib
import resource
import subprocess
import tempfile
import time
from collections.abc import Callable
from typing import Any

from harness import databases
from harness.interleave import interleave
from harness.report import Report, median, number

FEW_ROWS = 100
"""A run with so few rows gives the cost of starting the programs, which is subtracted."""
FIELDS = ("name", "price", "quantity", "created", "note")
COLUMNS = {
    "narrow": "*",
    "wide": ", ".join(["id", *(f"{field} AS {field}_{copy}" for copy in range(5) for field in FIELDS),
                       "id % 2 = 0 AS paid", "jsonb_build_object('tags', jsonb_build_array(name, id)) AS details"])}
PARTS = ("client", "database", "millrace")
COMPARISONS = {"source": "COPY TO", "destination": "COPY FROM"}
RATIO_MAX = 6
ROWS_MIN = 100_000  # the kernel reports CPU time in steps of 10 ms
CLIENTS = "SELECT count(*) FROM pg_stat_activity WHERE backend_type IN ('client backend', 'walsender')"
NAMES = (f"bench_{index}" for index in itertools.count())


def cpu_seconds(pid: int) -> tuple[float, float]:
    """Returns the CPU time of a process, and that of its children that have exited."""
    ticks = list(map(int, pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]))
    return sum(ticks[:2]) / os.sysconf("SC_CLK_TCK"), sum(ticks[2:]) / os.sysconf("SC_CLK_TCK")


class Bench:
    """A Millrace server and a database with the table `item`."""

    def __init__(self, server: Any, config: dict[str, Any], cursor: Any) -> None:
        self.server, self.config, self.cursor = server, config, cursor
        self._directory = pathlib.Path(self._value("SHOW data_directory"))
        self._psql = pathlib.Path(self._value("SELECT setting FROM pg_config WHERE name = 'BINDIR'")) / "psql"

    def _value(self, query: str) -> Any:
        return self.cursor.execute(query).fetchone()[0]

    def _seconds(self) -> dict[str, float]:
        """Waits until the clients have exited. The database's time is that of its exited backends."""
        deadline = time.monotonic() + 60
        while any(databases.peak_kibibytes(self.server.process.pid)) or self._value(CLIENTS) > 1:
            if time.monotonic() > deadline:
                raise RuntimeError("a connector or its database session is still running after 60 seconds")
            time.sleep(0.05)
        time.sleep(0.3)  # until their parents have collected them
        postmaster = int((self._directory / "postmaster.pid").read_text().split()[0])
        millrace, connectors = cpu_seconds(self.server.process.pid)
        psql = resource.getrusage(resource.RUSAGE_CHILDREN)
        return {"client": connectors + psql.ru_utime + psql.ru_stime, "database": cpu_seconds(postmaster)[1],
                "millrace": millrace}

    def cost(self, work: Callable[[], object]) -> dict[str, float]:
        self.cursor.execute("CHECKPOINT")
        before = self._seconds()
        work()
        return {part: seconds - before[part] for part, seconds in self._seconds().items()}

    def psql(self, command: str) -> None:
        config = self.config
        subprocess.run([self._psql, "-Xq", "-h", config["host"], "-p", str(config["port"]), "-U", config["username"],
                        "-c", command, config["database"]], check=True,
                       env=os.environ | {"PGPASSWORD": config["password"]})

    def connect(self, name: str, definition: dict[str, Any], rows: int) -> None:
        """Runs a connector until it has confirmed `rows` records. Polls rarely, because that costs CPU time too."""
        self.server.call("PUT", f"/v1/connectors/{name}", definition)
        while True:
            connector = self.server.call("GET", f"/v1/connectors/{name}")
            if connector["last_error"]:
                raise RuntimeError(f"{definition['type']} failed: {connector['last_error']}")
            if int(connector["records"]) >= rows and not int(connector.get("lag") or 0):
                break
            time.sleep(0.5)
        self.server.call("POST", f"/v1/connectors/{name}:pause")

    def round_trip(self, columns: str, rows: int) -> dict[str, dict[str, float]]:
        """Copies a new table out of the database and back in, with COPY and with the connectors."""
        name, execute = next(NAMES), self.cursor.execute
        execute(f"CREATE TABLE {name} AS SELECT {columns} FROM item ORDER BY id LIMIT {rows}")
        execute(f"ALTER TABLE {name} ADD PRIMARY KEY (id); CREATE TABLE {name}_copy (LIKE {name} INCLUDING ALL)")
        execute(f"VACUUM ANALYZE {name}")
        self.server.call("PUT", f"/v1/streams/{name}", {"shards": 1})
        replication = {"method": "cdc", "slot": name, "publication": name}
        source = {"type": "source-postgres", "config": self.config | {"replication": replication},
                  "streams": [{"name": name, "stream": name}]}
        destination = {"type": "destination-postgres", "config": self.config, "stream": name,
                       "target": f"{name}_loaded", "mode": "append_dedup", "primary_key": [["id"]]}
        with tempfile.NamedTemporaryFile() as file:
            costs = {"COPY TO": self.cost(lambda: self.psql(f"\\copy {name} TO '{file.name}'")),
                     "source": self.cost(lambda: self.connect(f"{name}_source", source, rows)),
                     "COPY FROM": self.cost(lambda: self.psql(f"\\copy {name}_copy FROM '{file.name}'")),
                     "destination": self.cost(lambda: self.connect(f"{name}_destination", destination, rows))}
        if (count := self._value(f"SELECT count(*) FROM {name}_loaded")) != rows:
            raise RuntimeError(f"destination-postgres stored {count} of {rows} rows")
        execute(f"SELECT pg_drop_replication_slot('{name}'); DROP TABLE {name}, {name}_copy, {name}_loaded")
        return costs


def measure(config: dict[str, Any], cursor: Any, columns: str, server: Any) -> dict[str, float]:
    """Returns microseconds per row."""
    bench = Bench(server, config, cursor)
    result: dict[str, float] = {}
    bench.round_trip(columns, FEW_ROWS)  # the first use of a connector type also asks for its specification
    fixed = bench.round_trip(columns, FEW_ROWS)
    for work, cost in bench.round_trip(columns, databases.ROWS).items():
        parts = {part: (cost[part] - fixed[work][part]) * 1e6 / (databases.ROWS - FEW_ROWS) for part in PARTS}
        result |= {f"{work} {part}": value for part, value in parts.items()} | {f"{work} total": sum(parts.values())}
    return result


def copy_cost() -> Report:
    if databases.ROWS < ROWS_MIN:
        raise SystemExit(f"DATABASE_ROWS is {databases.ROWS}, but copy-cost requires at least {ROWS_MIN}.")
    databases.find_test_packages()
    report = Report(f"CPU time per row of the PostgreSQL connectors and of COPY, with {databases.ROWS:,} rows")
    with databases.filled_database("postgres", databases.ROWS) as (config, cursor):
        cursor.execute("ALTER SYSTEM SET autovacuum = off")
        cursor.execute("SELECT pg_reload_conf()")
        server = functools.partial(databases.millrace_with_types, "postgres")
        interleave(report, [(table, server, functools.partial(measure, config, cursor, columns))
                            for table, columns in COLUMNS.items()])
    report.table(["table", "work", "psql or connector, µs", "PostgreSQL, µs", "Millrace, µs", "total, µs"], [
        [table, work, *(number(median(runs, f"{work} {part}")) for part in (*PARTS, "total"))]
        for table, runs in report.data.items() for role, floor in COMPARISONS.items() for work in (floor, role)])
    for (table, runs), (role, floor) in itertools.product(report.data.items(), COMPARISONS.items()):
        report.check(f"{role}-postgres, {table} table, × {floor}",
                     median(runs, f"{role} total") / median(runs, f"{floor} total"), most=RATIO_MAX)
    return report


ALL = {"copy-cost": copy_cost}
