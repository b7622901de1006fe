"""A pytest plugin that adds a test's CPU time and its successful API operations to its teardown report."""

from __future__ import annotations

import collections
import contextlib
import http.client
import os
import time
from collections.abc import Generator
from typing import Any

import pytest

from .operations import operation_of

SAMPLE_SECONDS = 0.2
"""Reading /proc takes milliseconds, so the CPU time of quicker tests counts towards a later test of their file."""


def tree_cpu_seconds() -> float:
    """Returns the CPU time of this process and its descendants. A daemon that has left its parent is not counted."""
    ticks: dict[int, int] = {}
    children: dict[int, list[int]] = collections.defaultdict(list)
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(OSError, IndexError), open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
            fields = file.read(1024).rpartition(b")")[2].split()
            children[int(fields[1])].append(pid)
            ticks[pid] = sum(map(int, fields[11:15]))
    total, pending = 0, [os.getpid()]
    while pending:
        pid = pending.pop()
        total += ticks.get(pid, 0)
        pending += children[pid]
    return total / os.sysconf("SC_CLK_TCK")


class Usage:
    def __init__(self) -> None:
        self._cpu_seconds = self._sampled_at = 0.0
        self._ends_file = False
        self._successes: set[tuple[str, str]] = set()

    def watch_requests(self) -> None:
        """Wraps `http.client`, which the tests' helpers and urllib use."""
        send, receive = http.client.HTTPConnection.putrequest, http.client.HTTPConnection.getresponse

        def putrequest(connection: Any, method: str, url: str, *arguments: Any, **options: Any) -> None:
            connection.watched_request = method, url.partition("?")[0]
            send(connection, method, url, *arguments, **options)

        def getresponse(connection: Any) -> http.client.HTTPResponse:
            response = receive(connection)
            if response.status < 400:
                self._successes.add(connection.watched_request)
            return response

        http.client.HTTPConnection.putrequest = putrequest  # type: ignore[method-assign, assignment]
        http.client.HTTPConnection.getresponse = getresponse  # type: ignore[method-assign, assignment]

    def pytest_collection_finish(self) -> None:
        self._sample()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_teardown(self, item: pytest.Item, nextitem: pytest.Item | None) -> None:
        self._ends_file = nextitem is None or nextitem.path != item.path

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.when == "teardown":
            is_due = self._ends_file or time.monotonic() - self._sampled_at > SAMPLE_SECONDS
            requests, self._successes = list(self._successes), set()
            vars(report)["usage"] = {
                "cpu_seconds": self._sample() if is_due else 0,
                "operations": sorted({name for request in requests if (name := operation_of(*request))})}
        return report

    def _sample(self) -> float:
        """Returns the CPU time since the previous sample."""
        before, self._cpu_seconds, self._sampled_at = self._cpu_seconds, tree_cpu_seconds(), time.monotonic()
        return round(max(0, self._cpu_seconds - before), 2)


def pytest_configure(config: pytest.Config) -> None:
    usage = Usage()
    usage.watch_requests()
    config.pluginmanager.register(usage)
