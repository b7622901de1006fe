"""For pytest runs of scripts/tests.py (`-p pool`): what stays together on a worker, and what became of each test.

`--results FILE` takes a line of JSON for each test: its name, as pytest takes it again, its seconds, its outcome,
its failure output or the reason why it was skipped, and whether it failed only because it ran out of time.
"""

from __future__ import annotations

import json
import pathlib
import sys
from typing import TextIO

import pytest

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "scripts"))
pytest_plugins = ["timeouts_plugin", "suite.levels_plugin", "suite.usage_plugin"]

LONGEST = ("/console/", "test_erlang_client", "/composition/", "test_expected_results",
           "test_contract", "/cluster/", "test_full_disk", "test_log_erasure",
           "test_continuous_workers", "test_connector", "test_allocations", "test_checkpoints", "test_crash",
           "test_scenarios", "test_pages", "test_round_trip", "test_many_streams", "test_browser")
"""What takes longest begins first, so that none goes on long after all others."""
SERVICES = {"mysql": "mysql", "postgres": "postgres", "database": "postgres", "bucket": "bucket"}
"""The service behind each of these fixtures. In `make test`, one worker runs its tests, so that no other starts it."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--results", type=pathlib.Path)


def pytest_configure(config: pytest.Config) -> None:
    # Workers tell the process that started them.
    if config.getoption("--results") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Results(config.getoption("--results")))


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    # The other levels have too many tests of a service for one worker.
    services = SERVICES if config.getoption("--level") == "quick" else {}
    for item in items:
        if service := next((services[name] for name in getattr(item, "fixturenames") if name in services), None):
            item.add_marker(pytest.mark.xdist_group(service))
        elif shares(item):
            item.add_marker(pytest.mark.xdist_group(item.path.stem))
    items.sort(key=lambda item: next(
        (place for place, name in enumerate(LONGEST) if name in item.nodeid), len(LONGEST)))


def shares(item: pytest.Item) -> bool:
    """Whether it uses something that is made once for its file: on two workers that would be made twice."""
    known = getattr(item, "_fixtureinfo").name2fixturedefs
    return any(made.scope in ("module", "class") for several in known.values() for made in several[-1:])


def without_groups(name: str) -> str:
    """A test's name as pytest takes it: xdist adds its groups, behind an @."""
    head, bracket, _ = name.rpartition("]")
    return head + bracket if bracket else name.partition("@")[0]


def skip_reason(report: pytest.TestReport | pytest.CollectReport) -> str:
    if isinstance(report.longrepr, tuple):
        return report.longrepr[2].removeprefix("Skipped: ")
    return f"expected failure: {getattr(report, 'wasxfail', '')}"


class Results:
    """Notes the tests' ends as they come."""

    def __init__(self, path: pathlib.Path) -> None:
        self.file: TextIO = path.open("w", encoding="utf-8")
        self.seconds: dict[str, float] = {}
        self.failures: dict[str, list[str]] = {}
        self.skipped: dict[str, str] = {}
        self.timed_out: dict[str, bool] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        name = without_groups(report.nodeid)
        self.seconds[name] = self.seconds.get(name, 0) + report.duration
        if report.failed:
            said = [report.longreprtext, *(f"{title}\n{text}" for title, text in report.sections)]
            self.failures.setdefault(name, []).append("\n".join(said))
            self.timed_out[name] = self.timed_out.get(name, True) and getattr(report, "timed_out", False)
        elif report.skipped:
            self.skipped[name] = skip_reason(report)
        # A worker that died in the middle of a test reports it with no phase's name, and nothing after it.
        if report.when not in ("setup", "call"):
            self.note(name, **getattr(report, "usage", {}))

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self.failures[report.nodeid] = [report.longreprtext]
            self.note(report.nodeid)
        elif report.skipped:
            self.skipped[report.nodeid] = skip_reason(report)
            self.note(report.nodeid)

    def note(self, name: str, **usage: object) -> None:
        failures = self.failures.pop(name, [])
        outcome = "failed" if failures else "skipped" if name in self.skipped else "passed"
        line = {"name": name, "seconds": round(self.seconds.pop(name, 0), 3), "outcome": outcome,
                "output": "\n".join(failures) or self.skipped.get(name, ""),
                "timed_out": self.timed_out.pop(name, False), **usage}
        self.file.write(json.dumps(line) + "\n")
        self.file.flush()

    def pytest_sessionfinish(self) -> None:
        self.file.write("end")
        self.file.close()
