"""Sustained appends with idempotency keys: the rate, the memory per key, and the pauses after a restart."""
import os
import re
import signal
import time
import urllib.request

from harness import loads, realistic
from harness.report import Report, number
from harness.servers import Millrace

# Keys expire only in a run of more than ten minutes.
SECONDS = float(os.environ.get("KEY_SECONDS", "60"))
SHARDS = int(os.environ.get("KEY_SHARDS", "8"))
KEY_LIFETIME_SECONDS = 600
INTERVAL_SECONDS_MAX = 60


def append(server: Millrace, seconds: float, prefix: str | None) -> float:
    """Returns the appends per second. Any rejected request fails the benchmark."""
    headers = "Record-Key: customer-{key}" + (f"\nIdempotency-Key: {prefix}-{{unique}}" if prefix else "")
    result = loads.append(
        server, streams=1, connections=64, keys=realistic.KEYS, headers=headers, seconds=seconds, warmup=0)
    return float(result["answers_per_second"])


def longest_pause_ms(server: Millrace) -> float:
    """The server reports only pauses of more than 10 ms."""
    with urllib.request.urlopen(f"http://127.0.0.1:{server.port}/metrics") as response:
        found = re.findall(r"^millrace_loop_stall_longest_seconds.* (\S+)$", response.read().decode(), re.MULTILINE)
    return 1000 * max(map(float, found), default=0.0)


def append_seconds(server: Millrace, headers: dict[str, str]) -> float:
    request = urllib.request.Request(
        f"http://127.0.0.1:{server.port}{realistic.RECORDS_PATH}", b"1",
        {"Content-Type": "application/json", **headers})
    start = time.monotonic()
    urllib.request.urlopen(request).close()
    return time.monotonic() - start


def sustained() -> Report:
    report = Report(f"{SECONDS:.0f} seconds of 1 KiB appends with new idempotency keys to {SHARDS} shards")
    count = int(-(-SECONDS // INTERVAL_SECONDS_MAX))
    interval = SECONDS / count
    with Millrace() as server:
        server.call("PUT", "/v1/streams/s00000", {"shards": SHARDS, "retention": {"bytes": str(1 << 30)}})
        # This fills the caches, so that their memory is not attributed to keys.
        append(server, min(interval, 15), None)
        baseline = server.resident_bytes()
        runs = [{"rate": append(server, interval, f"{index:03}"), "bytes": server.resident_bytes() - baseline}
                for index in range(count)]
        keys = sum(run["rate"] * interval for run in runs[-round(KEY_LIFETIME_SECONDS / interval):])
        pause = longest_pause_ms(server)
        server.signal(signal.SIGTERM)
        server.start()
        baseline = server.resident_bytes()
        unkeyed = append_seconds(server, {})
        # The keys of a shard start to load with the first append, so that time counts for both.
        keyed = unkeyed + append_seconds(server, {"Idempotency-Key": "first"})
        recovered_bytes = server.resident_bytes() - baseline
        append(server, 2, "end")
        restart_pause = longest_pause_ms(server)
    report.keep("millrace", runs)
    report.table(["after seconds", "appends/s", "additional MB"], [
        [number((index + 1) * interval), number(run["rate"]), number(run["bytes"] / 1e6)]
        for index, run in enumerate(runs)])
    report.lines += [
        f"After a restart with {keys:,.0f} keys, the first append took {unkeyed:.3f} s without a key, "
        f"and {keyed:.2f} s with one.", ""]
    report.check("first append without a key", 1000 * unkeyed, most=100, unit=" ms")
    report.check("first append with a key, per million keys", 1000 * keyed / (keys / 1e6), most=660, unit=" ms")
    report.check("bytes per key under load", runs[-1]["bytes"] / keys, most=200)
    report.check("bytes per key after the restart", recovered_bytes / keys, most=200)
    report.check("longest pause under load", pause, most=50, unit=" ms")
    report.check("longest pause after the restart", restart_pause, most=50, unit=" ms")
    return report


ALL = {"sustained-keys": sustained}
