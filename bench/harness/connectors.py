"""What a source writes to a pipe into nothing, and what of it comes through Millrace into a stream."""
import contextlib
import datetime
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import time

from harness import settings
from harness.interleave import Contender, interleave
from harness.report import Report, median, number
from harness.servers import Millrace

ROOT = settings.BENCH.parent
VENVS = pathlib.Path(os.environ.get("CONNECTOR_VENVS", ROOT / ".connectors"))
RECORD_BYTES = 200
RATE = 500_000
RECORD = b'"type":"RECORD"'


class Source:
    """A connector's command line, its configuration, and how many records come before its first STATE."""

    def __init__(self, label: str, command: list[str], stream: str, config: dict, first: int):
        self.label, self.command, self.stream, self.config, self.first = label, command, stream, config, first

    def alone(self, _: None) -> dict:
        """Reads its pipe in large pieces and throws them away; from the first record to the last."""
        catalog = {"streams": [{
            "stream": {"name": self.stream, "json_schema": {}, "supported_sync_modes": ["full_refresh", "incremental"]},
            "sync_mode": "incremental", "destination_sync_mode": "append", "cursor_field": ["updated_at"]}]}
        with tempfile.TemporaryDirectory() as directory:
            files = {"config": self.config, "catalog": catalog}
            options = []
            for name, value in files.items():
                path = pathlib.Path(directory, name)
                path.write_text(json.dumps(value))
                options += [f"--{name}", str(path)]
            # Unbuffered, as the server runs it: a slow source's records are not to wait in its own memory.
            process = subprocess.Popen(
                [*self.command, "read", *options], stdout=subprocess.PIPE, bufsize=0,
                env=os.environ | {"PYTHONUNBUFFERED": "1"})
            records, began, ended = 0, 0.0, 0.0
            while chunk := process.stdout.read(1 << 20):
                if found := chunk.count(RECORD):
                    ended = time.monotonic()
                    began = began or ended
                    records += found
            if process.wait() != 0:
                raise RuntimeError(f"{self.label} ended with {process.returncode}")
        return {"records_per_second": records / (ended - began)}

    def through(self, server: Millrace) -> dict:
        """By the times of the first and the last record: those of their batches, which were durable then."""
        server.make_streams(1)
        before = server.cpu_seconds()
        server.call("PUT", "/v1/connectors/bench", {
            "type": "source-bench", "config": self.config, "schedule": "once",
            "streams": [{"name": self.stream, "stream": "s00000", "sync_mode": "incremental"}]})
        while (document := server.call("GET", "/v1/connectors/bench"))["state"] != "completed":
            if document["last_error"]:
                raise RuntimeError(f"{self.label}: {document['last_error']}")
            time.sleep(0.5)  # To ask takes time from the source, too.
        times = [moment(server, place) for place in ("earliest", "-1")]
        seconds, records = times[1] - times[0], int(document["records"])
        return {"records_per_second": (records - self.first) / seconds,
                "server_cpu_us": (server.cpu_seconds() - before) / records * 1e6}


def moment(server: Millrace, place: str) -> float:
    """When the record there was appended."""
    page = server.call("GET", f"/v1/streams/s00000/shards/0/records?limit=1&from={place}")
    return datetime.datetime.fromisoformat(page["records"][0]["timestamp"].replace("Z", "+00:00")).timestamp()


class ConnectorMillrace(Millrace):
    """Knows one type of connectors; both cores are for whoever needs them."""

    def __init__(self, source: Source):
        super().__init__(cores="0,1")
        types = pathlib.Path(self.directory) / "types"
        types.mkdir()
        (types / "source-bench.json").write_text(json.dumps({"command": source.command}))
        self.options = ("--connectors", str(types))

    def pids(self) -> str:
        return str(self.process.pid)


def sources() -> list[Source]:
    subprocess.run([ROOT / "scripts/connectors.sh", "airbyte-source-faker"], check=True, stdout=sys.stderr)
    odd = [sys.executable, "-S", str(ROOT / "Tests/AcceptanceTests/support/odd_connector.py"), "source"]
    paced = int(RATE * settings.SECONDS)
    every = 10_000
    return [
        Source("source-faker", [str(VENVS / "airbyte-source-faker/bin/source-faker")], "users",
               {"count": int(8000 * settings.SECONDS), "parallelism": 1}, first=1000),
        Source(f"{RATE:,} records/s of {RECORD_BYTES} B", odd, "numbers",
               {"behaviour": "fast", "count": paced, "every": every, "rate": RATE}, first=every),
        Source(f"unthrottled, {RECORD_BYTES} B", odd, "numbers",
               {"behaviour": "fast", "count": 2 * paced, "every": every}, first=every),
    ]


def connectors() -> Report:
    report = Report("Source connector throughput into a stream, compared with discarding its output")
    measured = sources()
    contenders: list[Contender] = []
    for source in measured:
        contenders += [
            (f"{source.label}: into nothing", contextlib.nullcontext, source.alone),
            (f"{source.label}: into a stream", lambda s=source: ConnectorMillrace(s), source.through)]
    interleave(report, contenders)
    rows = []
    for source in measured:
        alone, through = (report.data[f"{source.label}: into {place}"] for place in ("nothing", "a stream"))
        rates = [median(runs, "records_per_second") for runs in (alone, through)]
        rows.append([source.label, *map(number, rates), f"{rates[1] / rates[0]:.2f}",
                     f"{median(through, 'server_cpu_us'):.2f} µs"])
        if source is not measured[-1]:
            report.check(f"{source.label}, × output discarded", rates[1] / rates[0], least=0.9)
    report.table(
        ["source", "output discarded, records/s", "into a stream, records/s", "ratio", "server CPU per record"], rows)
    return report


ALL = {"connectors": connectors}
