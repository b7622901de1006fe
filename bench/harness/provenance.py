"""Describes a run for its saved results: the commit, the hardware, the settings and the other systems' versions."""
import functools
import os
import re
import subprocess
from typing import TypedDict

from harness import machine, minio, settings

UNKNOWN = "unknown"
MODIFIED = "-modified"
SERVER_SOURCES = ["Sources", "Package.swift"]
SETTING_PREFIXES = ("BENCH_RUNS", "BENCH_SECONDS", "FILL_GB", "SHORT_STREAMS", "CLUSTER_", "FANOUT_", "SQL_",
                    "NEXMARK_", "VIEW_", "TIER_", "TABLE_", "APPEND_", "REALISTIC_", "BACKGROUND_", "APPLICATION_")
"""The environment variables that change a workload. Ports and paths are not recorded."""


class Provenance(TypedDict):
    commit: str
    hardware: str
    runs: int
    seconds: float
    environment: dict[str, str]
    peers: dict[str, str]


def output(*command: str) -> str:
    """Returns what the command prints, or nothing if it is missing or fails."""
    try:
        done = subprocess.run(
            command, cwd=settings.BENCH.parent, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    except FileNotFoundError:
        return ""
    return done.stdout.strip() if done.returncode == 0 else ""


def abbreviated(revision: str) -> str:
    """Returns the same name for every spelling of a commit that Git knows."""
    return output("git", "rev-parse", "--verify", "--quiet", "--short=8", f"{revision}^{{commit}}") or revision


@functools.cache
def commit() -> str:
    """Returns BENCH_COMMIT, or else the last commit that changed the server, so that editing docs does not count."""
    if stated := os.environ.get("BENCH_COMMIT"):
        return abbreviated(stated)
    last = output("git", "log", "-1", "--format=%H", "--", *SERVER_SOURCES)
    if "MILLRACE" in os.environ or not last:
        return UNKNOWN
    return abbreviated(last) + (MODIFIED if output("git", "status", "--porcelain", "--", *SERVER_SOURCES) else "")


def version_in(text: str) -> str:
    found = re.search(r"\d+(\.\d+)+", text)
    return found[0] if found else UNKNOWN


def package_version(name: str) -> str:
    return version_in(" ".join(path.name for path in settings.BENCH.glob(f".venv/lib/*/site-packages/{name}-*")))


def peer_versions(text: str) -> dict[str, str]:
    """Returns the versions of the other systems that `text` names."""
    peers = {
        "Redis": ("Redis", lambda: version_in(output(settings.REDIS, "--version"))),
        "nats-server": ("JetStream|NATS|another node", lambda: version_in(output(settings.NATS, "--version"))),
        "nginx": ("nginx|nchan", lambda: version_in(output("nginx", "-v"))),
        "nchan": ("nchan", lambda: version_in(output("dpkg-query", "-Wf", "${Version}", "libnginx-mod-nchan"))),
        "DuckDB": ("DuckDB", lambda: package_version("duckdb")),
        "Flink": ("Flink", lambda: package_version("apache_flink_libraries")),
        "MinIO": ("MinIO", minio.version),
        "serf": ("serf", lambda: version_in(output("serf", "version")))}
    return {name: version() for name, (pattern, version) in peers.items() if re.search(pattern, text)}


def describe(text: str) -> Provenance:
    """Describes the current run. `text` is the report, which names the other systems that took part."""
    return Provenance(
        commit=commit(), hardware=machine.hardware(), runs=settings.RUNS, seconds=settings.SECONDS,
        environment={name: value for name, value in sorted(os.environ.items()) if name.startswith(SETTING_PREFIXES)},
        peers=peer_versions(text))
