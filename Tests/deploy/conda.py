"""Installs programs from conda-forge for the deployment tests."""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import subprocess
from pathlib import Path

CACHE = Path(__file__).resolve().parents[2] / ".build/conda"
INSTALL_TIMEOUT_SECONDS = 1800


def programs(*packages: str) -> Path:
    """Returns the bin directory of a cached prefix that contains `packages`, such as "etcd" or "opentofu=1.10".

    The first call installs the packages with micromamba. Concurrent callers wait for that installation, and an
    interrupted installation is repeated. Raises RuntimeError if micromamba is missing or fails.
    """
    prefix = CACHE / hashlib.sha256(" ".join(sorted(packages)).encode()).hexdigest()[:12]
    installed = prefix / "installed.txt"
    CACHE.mkdir(parents=True, exist_ok=True)
    with prefix.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not installed.exists():
            _install(prefix, packages)
            installed.write_text("\n".join(packages) + "\n", encoding="utf-8")
    return prefix / "bin"


def _install(prefix: Path, packages: tuple[str, ...]) -> None:
    names = ", ".join(packages)
    if not shutil.which("micromamba"):
        raise RuntimeError(f"Cannot install {names} from conda-forge: micromamba is not in PATH. Install it and retry.")
    shutil.rmtree(prefix, ignore_errors=True)
    done = subprocess.run(
        ["micromamba", "create", "--yes", "--quiet", "--prefix", os.fspath(prefix),
         "--override-channels", "--channel", "conda-forge", *packages],
        stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=INSTALL_TIMEOUT_SECONDS)
    if done.returncode:
        raise RuntimeError(f"Cannot install {names} from conda-forge:\n{done.stdout}{done.stderr}")
