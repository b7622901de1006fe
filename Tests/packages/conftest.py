"""The packages of the release build, made once."""

from __future__ import annotations

import os
import pathlib
import subprocess
from collections.abc import Callable

import pytest

from debian import ROOT, Debian


@pytest.fixture(scope="session")
def packages() -> dict[str, pathlib.Path]:
    """By kind: `deb`, `archive`."""
    made = subprocess.run([ROOT / "scripts/package.py"], check=True, capture_output=True, text=True).stdout
    files = [ROOT / line.partition(":")[0] for line in made.splitlines()]
    return {"deb" if file.suffix == ".deb" else "archive": file for file in files}


@pytest.fixture
def root() -> None:
    """Who may change to another system's files, and start it."""
    if os.geteuid() != 0:
        pytest.skip("booting a test system requires root")


@pytest.fixture
def machine(root: None, tmp_path: pathlib.Path) -> Callable[[str], Debian]:
    """Makes an empty Debian, not yet running, by the name of its release."""
    return lambda release: Debian(release, tmp_path)
