"""Installs other versions of Python and Erlang from conda-forge, for the long test suite."""

from __future__ import annotations

import pathlib
import subprocess


def install(prefix: pathlib.Path, *packages: str) -> pathlib.Path:
    """Creates an environment in `prefix`, and returns the directory of its programs."""
    subprocess.run(
        ["micromamba", "create", "--yes", "--quiet", "--prefix", str(prefix), "--override-channels", "--channel",
         "conda-forge", *packages], check=True, stdin=subprocess.DEVNULL)
    return prefix / "bin"
