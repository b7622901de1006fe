"""Counts the user-space instructions per append with Valgrind, which needs no hardware counters."""
import functools
import pathlib
import signal
import subprocess
from typing import Any

from harness import loads, settings
from harness.report import Report, number
from harness.servers import Millrace, Redis

CONNECTIONS = 256
# Valgrind is so slow that a shorter run would mostly count the setup of the connections.
SECONDS = 30


def count(server: Any, is_loaded: bool) -> tuple[int, float]:
    """Returns the instructions of the server's whole run, and the number of appends in it."""
    profile = pathlib.Path(server.directory) / "callgrind.out"
    if isinstance(server, Millrace):
        # Valgrind 3.19 cannot read the binary's debug information.
        stripped = f"{server.directory}/millrace"
        subprocess.run(["strip", "--strip-debug", "-o", stripped, server.binary], check=True)
        server.binary = stripped
    command = ["valgrind", "--tool=callgrind", f"--callgrind-out-file={profile}", *server.command()]
    server.command = lambda: command
    server.await_ready = functools.partial(server.await_ready, 600)
    # The count does not depend on the core.
    server.cores = settings.BOTH_CORES
    appends = 0.0
    with server:
        if isinstance(server, Millrace):
            server.make_streams(10)
        if is_loaded:
            send: Any = loads.append if isinstance(server, Millrace) else loads.redis
            result = send(server, connections=CONNECTIONS, warmup=0, seconds=SECONDS)
            appends = result["answers_per_second"] * result["seconds"]
        server.signal(signal.SIGTERM)
        return int(profile.read_text().rpartition("totals:")[2]), appends


def measure() -> Report:
    report = Report(f"User instructions per durable append of 1 KiB, {CONNECTIONS} connections")
    servers: dict[str, Any] = {"millrace": Millrace, "Redis XADD always": Redis}
    for label, make in servers.items():
        idle, _ = count(make(), is_loaded=False)
        loaded, appends = count(make(), is_loaded=True)
        report.keep(label, [{"instructions": (loaded - idle) / appends, "appends": appends}])
    report.lines += ["The instructions of a run without appends are subtracted.", ""]
    report.table(["", "instructions", "appends"], [
        [label, number(run["instructions"]), number(run["appends"])] for label, (run,) in report.data.items()])
    report.check("× Redis XADD always", report.ratio("millrace", "Redis XADD always", "instructions"), most=0.74)
    return report


ALL = {"append-instructions": measure}
