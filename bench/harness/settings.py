"""What the environment may change."""
import os
import pathlib
import tempfile
from collections.abc import Collection

BENCH = pathlib.Path(__file__).resolve().parent.parent
RESULTS = pathlib.Path(os.environ.get("BENCH_RESULTS", BENCH / "results"))
RUNS = int(os.environ.get("BENCH_RUNS", "5"))
SECONDS = float(os.environ.get("BENCH_SECONDS", "5"))
PORT = int(os.environ.get("BENCH_PORT", "21700"))
DATA = os.environ.get("BENCH_DIR", tempfile.gettempdir())
FILL_GB = float(os.environ.get("FILL_GB", "10"))
MILLRACE = os.environ.get("MILLRACE", str(BENCH.parent / ".build/release/millrace"))
BEFORE = os.environ.get("BEFORE", "")
BEFORE_PORT = PORT + 9
LOAD = str(BENCH / ".build/release/load")
NATS = str(BENCH / ".venv/bin/nats-server")
CURRENT_REDIS = BENCH / ".venv/redis/bin/redis-server"
REDIS = str(CURRENT_REDIS) if CURRENT_REDIS.exists() else "redis-server"
SERVER_CORE, LOAD_CORE = "0", "1"
BOTH_CORES = f"{SERVER_CORE},{LOAD_CORE}"


def parts(name: str, known: Collection[str]) -> list[str]:
    """Returns the comma-separated names in an environment variable, or all known ones. Exits on an unknown name."""
    chosen = os.environ[name].split(",") if name in os.environ else list(known)
    if unknown := [part for part in chosen if part not in known]:
        raise SystemExit(f"{name} has the unknown part {unknown[0]!r}. Choose from: {', '.join(known)}.")
    return chosen


def integers(name: str, default: str) -> list[int]:
    """Returns the comma-separated numbers in an environment variable."""
    return [int(part) for part in os.environ.get(name, default).split(",")]
