"""What all tests in Python have in common."""

import os
import shutil

import pytest


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "long: part of `make test-long` only")
    config.addinivalue_line("markers", "tools(*programs): fails unless these programs are installed")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    if os.environ.get("MILLRACE_LONG") != "1":
        for item in items:
            if item.get_closest_marker("long"):
                item.add_marker(pytest.mark.skip(reason="runs only in `make test-long`"))


def pytest_runtest_setup(item: pytest.Item) -> None:
    """A missing tool fails the test, because skipping it would let an incomplete run pass."""
    programs = [program for marker in item.iter_markers("tools") for program in marker.args]
    path = os.environ.get("PATH", "") + ":/usr/sbin:/sbin"
    if missing := [program for program in programs if not shutil.which(program, path=path)]:
        pytest.fail(f"Required tools are not installed: {', '.join(missing)}. Run `make deps-ci`.", pytrace=False)
