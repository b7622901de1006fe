"""One browser for all tests of the console, and a new tab for each test."""

import contextlib
import pathlib

import pytest
from playwright.sync_api import sync_playwright

from console.harness import Console, launch


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Keeps these tests in one worker, so that they share the browser."""
    for item in items:
        if pathlib.Path(__file__).parent in item.path.parents:
            item.add_marker(pytest.mark.xdist_group("console"))


# Playwright runs an event loop, which must end before other tests in this process call asyncio.run.
@pytest.fixture(scope="package")
def browser():
    with sync_playwright() as playwright, contextlib.closing(launch(playwright)) as running:
        yield running


@pytest.fixture
def console(browser):
    """A tab. The test fails if it logs an error, which includes exceptions and violations of the CSP."""
    with contextlib.closing(Console(browser)) as tab:
        yield tab
        assert tab.errors == []
