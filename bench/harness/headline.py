"""The set of benchmarks behind docs/performance.md and the README, sized to finish in about an hour and a half."""
import os
import subprocess
import sys
import time

from harness import settings

SECONDS_MIN = 15
"""Shorter runs mostly measure a fresh server, before its checkpoints have reached a steady state."""
DEFAULTS = {"BENCH_RUNS": "3", "BENCH_SECONDS": str(SECONDS_MIN)}
BENCHMARKS: dict[str, tuple[int, dict[str, str]]] = {
    "append": (690, {}),
    "realistic-append": (205, {"REALISTIC_PARTS": "all"}),
    "background": (1150, {}),
    "application": (55, {}),
    "latency": (245, {}),
    "catchup": (20, {}),
    "pages": (25, {}),
    "compression": (140, {}),
    "keyed-batch": (105, {}),
    "batch": (355, {}),
    "pull": (290, {"PULL_PARTS": "key", "PULL_RECORDS": "3000000"}),
    "webhooks": (320, {}),
    "fanout": (450, {"FANOUT_READERS": "2000"}),
    "cluster": (850, {"CLUSTER_SHARDS": "1,8", "CLUSTER_BATCHES": "64"}),
    "http2": (390, {}),
    "sql": (135, {"SQL_PARTS": "scan,latency"}),
    "idle": (20, {"BENCH_RUNS": "1"}),
    "restart": (70, {"FILL_GB": "5"}),
}
"""By name: the estimated seconds on an idle machine with `DEFAULTS`, and the settings that shorten the benchmark."""


def run() -> int:
    """Runs each benchmark in its own process, because settings are read on import. A failure does not end the set."""
    if (seconds := float(os.environ.get("BENCH_SECONDS", SECONDS_MIN))) < SECONDS_MIN:
        sys.exit(f"BENCH_SECONDS is {seconds:g}, but headline runs last at least {SECONDS_MIN} s. Raise or unset it.")
    failed = []
    for position, (name, (estimate, shortened)) in enumerate(BENCHMARKS.items(), 1):
        print(f"{position}/{len(BENCHMARKS)}: {name}, about {estimate} s", file=sys.stderr, flush=True)
        (settings.RESULTS / f"{name}.json").unlink(missing_ok=True)
        started = time.monotonic()
        environment = DEFAULTS | dict(os.environ) | shortened
        if subprocess.run([sys.executable, settings.BENCH / "run.py", name], env=environment).returncode != 0:
            failed.append(name)
            assignments = " ".join(f"{key}={environment[key]}" for key in DEFAULTS | shortened)
            print(f"{name} failed. To repeat it, run: {assignments} bench/run.sh {name}", flush=True)
        print(f"{name} took {time.monotonic() - started:.0f} s", file=sys.stderr, flush=True)
    print(f"\nFailed: {', '.join(failed)}." if failed else "\nTo update the docs, run: bench/run.sh publish")
    return 1 if failed else 0
