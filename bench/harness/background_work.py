"""The kinds of work that the background benchmark runs beside appends. Each one continues until it is closed."""
import contextlib
import json
import os
import pathlib
import signal
import time
from collections.abc import Callable, Generator
from dataclasses import dataclass

from harness import settings, tiering
from harness.tiering import Stream

Progress = Generator[float, None, None]
"""Yields the amount of work done since the previous value, which may be 0."""

POLL_SECONDS = 0.1
UPLOAD_MB = int(os.environ.get("BACKGROUND_UPLOAD_MB", 80 * (settings.SECONDS + 2)))
"""An upload cannot be repeated, so its backlog must last for the whole run."""
SETTLE_SECONDS = float(os.environ.get("BACKGROUND_SETTLE_SECONDS", 40 if settings.SECONDS >= 15 else 0))
"""A virtual disk can stall for 250 ms long after a large fill was synced, even if no background work runs."""


@dataclass(frozen=True)
class Work:
    run: Callable[[Stream], Progress]
    unit: str
    history_mb: int
    has_keys: bool = False
    needs_bucket: bool = False

    def store_history(self, history: Stream) -> None:
        """Fills the stream, and restarts the server so that the fill's checkpoints end before the measurement."""
        history.fill(self.history_mb, "?key_pointer=/id" if self.has_keys else "")
        history.server.signal(signal.SIGTERM)
        history.server.start()
        os.sync()
        time.sleep(SETTLE_SECONDS)


def nothing(_: Stream) -> Progress:
    while True:
        time.sleep(POLL_SECONDS)
        yield 0


def backup(history: Stream) -> Progress:
    """Downloads and discards one backup after another."""
    buffer = bytearray(1 << 20)
    with contextlib.closing(history.server.connection()) as connection:
        while True:
            connection.request("GET", "/v1/backup")
            response = connection.getresponse()
            if response.status == 409:  # The previous backup is still releasing its files.
                response.read()
                time.sleep(POLL_SECONDS / 10)
                yield 0
            elif response.status != 200:
                raise RuntimeError(f"The backup failed: {response.status} {response.read()!r}")
            while count := response.readinto(buffer):
                yield count / 1e6


def upload(history: Stream) -> Progress:
    history.server.call("PATCH", history.path, {"tier": tiering.COLD})
    uploaded = 0
    while True:
        time.sleep(POLL_SECONDS)
        status = history.status()
        previous, uploaded = uploaded, int(status["uploaded_records"])
        if uploaded == int(status["shards"][0]["tail"]):
            raise RuntimeError(f"The upload of {UPLOAD_MB:,} MB ended before the run. Raise BACKGROUND_UPLOAD_MB.")
        yield (uploaded - previous) * history.event_bytes / 1e6


def erasure(history: Stream) -> Progress:
    """Erases one key after another. The history repeats its keys, so each erasure rewrites every segment.

    The API reports no progress within a shard, so this counts the segment files that have been replaced.
    """
    server = history.server
    inodes = {path: path.stat().st_ino for path in pathlib.Path(server.directory).rglob("*.seg")}
    for line in tiering.sample(history.event_bytes).splitlines():
        status = server.call("POST", f"{history.path}:erase", {"key": json.loads(line)["id"]})["erasure"]
        while status["state"] != "done":
            time.sleep(POLL_SECONDS)
            status = server.call("GET", f"{history.path}/erasures/{status['id']}")
            files = {path: path.stat() for path in inodes}
            yield sum(file.st_size for path, file in files.items() if file.st_ino != inodes[path]) / 1e6
            inodes = {path: file.st_ino for path, file in files.items()}


def scan(history: Stream) -> Progress:
    """Repeats a statement that parses every record."""
    while True:
        _, [[records, _]] = history.server.statement("SELECT count(*), sum(total) FROM history")
        yield records


def view(history: Stream) -> Progress:
    """Builds a view with 100,000 groups, and starts again when the view has caught up."""
    server, path = history.server, "/v1/views/totals"
    statement = "SELECT _offset % 100000 AS slot, count(*) AS n, sum(quantity) AS items FROM history GROUP BY slot"
    records = int(history.status()["shards"][0]["tail"])
    while True:
        server.call("PUT", path, {"sql": statement})
        processed = 0
        while processed < records:
            time.sleep(POLL_SECONDS)
            status = server.call("GET", path)
            if status["state"] == "failed":
                raise RuntimeError(f"The view failed: {status}")
            previous, processed = processed, int(status.get("records_in", processed))
            yield processed - previous
        server.call("DELETE", path)


NONE = Work(nothing, "", history_mb=256)
PARTS = {
    "backup": Work(backup, "MB", history_mb=512),
    "upload": Work(upload, "MB", history_mb=UPLOAD_MB, needs_bucket=True),
    "erasure": Work(erasure, "MB", history_mb=512, has_keys=True),
    "sql": Work(scan, "records", history_mb=64),
    "view": Work(view, "records", history_mb=512)}
