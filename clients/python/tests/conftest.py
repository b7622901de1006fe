"""Servers for the client's tests: those of the acceptance tests."""

from __future__ import annotations

import itertools
import pathlib
import shutil
import subprocess
import sys
from collections.abc import Iterator

import pytest

ROOT = pathlib.Path(__file__).resolve().parents[3]
sys.path[:0] = [str(ROOT / "Tests/AcceptanceTests"), str(ROOT / "clients/scenarios"), str(ROOT / "scripts")]

from conda import install  # noqa: E402
from support.server import LONG, Server  # noqa: E402

_numbers = itertools.count()


@pytest.fixture(scope="session")
def running() -> Iterator[Server]:
    """One server for all tests that leave it as it is."""
    with Server() as server:
        yield server


@pytest.fixture
def url(running: Server) -> str:
    return running.url


@pytest.fixture
def stream(running: Server) -> str:
    """A new stream of one shard."""
    name = f"client-{next(_numbers)}"
    running.create(name)
    return name


@pytest.fixture
def own() -> Iterator[Server]:
    """A server that the test may kill."""
    with Server() as server:
        yield server


OLD_PYTHONS = [pytest.param(version, marks=pytest.mark.xdist_group(f"python{version}")) for version in ("3.7", "3.8")]


@pytest.fixture(scope="session", params=["current", *(OLD_PYTHONS if LONG else [])])
def python(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """The command that starts an interpreter with the client. The long suite adds the oldest supported versions."""
    if request.param == "current":
        return [sys.executable]
    folder = tmp_path_factory.mktemp("conda")
    command = [str(install(folder / "python", f"python={request.param}", "pip") / "python"), "-I"]
    source = shutil.copytree(ROOT / "clients/python", folder / "source", ignore=shutil.ignore_patterns(".*", "build"))
    subprocess.run([*command, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", source], check=True)
    return command
