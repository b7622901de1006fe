"""A new browser tab for each test of the console."""

import contextlib
import pathlib

import pytest

from console.harness import Console


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Keeps these tests in one worker, so that they share the browser."""
    for item in items:
        if pathlib.Path(__file__).parent in item.path.parents:
            item.add_marker(pytest.mark.xdist_group("console"))


@pytest.fixture
def console(chromium):
    """A tab. The test fails if it logs an error, which includes exceptions and violations of the CSP."""
    with contextlib.closing(Console(chromium)) as tab:
        yield tab
        assert tab.errors == []
