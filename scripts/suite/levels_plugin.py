"""A pytest plugin that selects the tests of `make test` (`--level=quick`) or of `make test-ci` (`--level=ci`)."""

from __future__ import annotations

import os
import pathlib

import pytest

from .levels import is_wholly_listed, section_of
from .stage import ROOT

LEVELS = pytest.StashKey[list[str]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--level", choices=["quick", "ci", "dev"], help="dev: all tests that the development build passes")


def pytest_ignore_collect(collection_path: pathlib.Path, config: pytest.Config) -> bool | None:
    """The listed files are not even imported, because `make test` does not install all of their packages."""
    is_left_out = config.getoption("--level") == "quick" and is_wholly_listed(os.path.relpath(collection_path, ROOT))
    return True if is_left_out else None


def pytest_itemcollected(item: pytest.Item) -> None:
    # This must happen before xdist appends the name of a group to the node ID.
    section = section_of(item.nodeid)
    required = [] if item.get_closest_marker("long") else ["ci" if section else "quick"]
    item.stash[LEVELS] = required if section == "optimized" else [*required, "dev"]


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if level := config.getoption("--level"):
        config.hook.pytest_deselected(items=[item for item in items if level not in item.stash[LEVELS]])
        items[:] = [item for item in items if level in item.stash[LEVELS]]
