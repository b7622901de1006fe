"""A pytest plugin that fails a test if Millrace crashed, and sets `timed_out` on the report of a timeout."""

from __future__ import annotations

from collections.abc import Generator

import pytest

from timeouts import ProcessWatch

watch = ProcessWatch()


def pytest_configure() -> None:
    watch.install()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Generator[None, None, None]:
    watch.is_in_test_body = True
    try:
        return (yield)
    finally:
        watch.is_in_test_body = False


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown() -> Generator[None, None, None]:
    try:
        return (yield)
    finally:
        watch.check_for_crashes()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(call: pytest.CallInfo[None]) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    # xdist sends a report's additional attributes from the worker to the main process.
    vars(report)["timed_out"] = call.excinfo is not None and watch.may_retry(call.excinfo.value)
    return report
