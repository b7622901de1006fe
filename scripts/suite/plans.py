"""The stages of `make test` and `make test-ci`, and of runs that select or repeat tests."""

from __future__ import annotations

import collections
import dataclasses
import os
from collections.abc import Sequence

from selection import Selection

from .levels import ACCEPTANCE, entries, entries_within, section_of
from .stage import CORES, PYTEST, ROOT, SWIFT_TEST, Stage

MAKE = ["make", "--no-print-directory"]
WORKERS = min(3 * CORES, 16)
"""A test waits for about two thirds of its time, so more workers than this only delay each other."""
PLACES = [ACCEPTANCE, "connectors/tests", "clients/python/tests", "Tests/test_runner.py", "Tests/test_tidy.py",
          "Tests/tooling"]
SEPARATE_SUITES = ("faults", "packages", "deploy")
"""The folders in Tests that need a pytest process of their own, because they enter namespaces."""
QUICK = {"MILLRACE_BINARY": os.environ.get("MILLRACE_BINARY", str(ROOT / ".build/dev/bin/millrace")),
         "MILLRACE_SEED": "1"}
RELEASE = ("release", "ci-tools")


def pool(workers: int = WORKERS) -> list[str]:
    return [*PYTEST, "-n", str(workers), "--dist", "loadgroup", "--no-loadscope-reorder"]


def installation(name: str, level: str, *after: str) -> Stage:
    return Stage(name, ["scripts/deps.sh", level], after=after, is_live=True, needs_terminal=True)


def with_prerequisites(plan: Sequence[Stage]) -> list[Stage]:
    """Adds the installations and builds that `plan` needs. Nothing is compiled until the installations have passed."""
    tools = ["nats", "tools", "ci-tools"]
    prerequisites = [
        installation("nats", "nats", "tools", "ci-tools"),
        installation("tools", "test"),
        installation("ci-tools", "ci", "tools"),
        # Each build uses all cores, so they take turns.
        Stage("dev", [*MAKE, "build-dev"], needs=tools),
        Stage("swift-build", [*MAKE, "build-tests"], needs=[*tools, "dev"]),
        Stage("release", [*MAKE, "build"], needs=tools, after=["dev", "swift-build"]),
    ]
    needed = {name for stage in plan for name in stage.needs}
    return [*(stage for stage in prerequisites if stage.name in needed), *plan]


def quick() -> list[Stage]:
    """`make test`. The Swift tests compile and run in the time that the acceptance tests spend waiting."""
    return with_prerequisites([
        # This caches the tests' bytecode during the build. Otherwise each worker would compile all of it.
        Stage("collect", [*PYTEST, "--collect-only", "--level=quick", *PLACES], needs=["tools"]),
        Stage("tests", [*pool(), "--level=quick", *PLACES], needs=["dev", "collect"], environment=dict(QUICK)),
        Stage("swift", SWIFT_TEST, needs=["swift-build", "tools"]),
    ])


def ci() -> list[Stage]:
    """`make test-ci`: the checks, and the required tests that `make test` leaves out, on the optimized binary."""
    separate = tuple(f"Tests/{name}" for name in SEPARATE_SUITES)
    listed = {name.partition("::")[0] for name in entries() if not name.startswith(separate)}
    # Pytest omits the other files of a folder if it is also given one of them.
    paths = sorted(path for path in listed if os.path.dirname(path) not in listed)
    return with_prerequisites([
        Stage("tidy", ["python3", "Tests/tidy.py"]),
        Stage("lint", [".venv/bin/python", "scripts/lint.py"], needs=["ci-tools"]),
        Stage("format", ["scripts/fmt.sh", "check"], after=["lint"]),
        Stage("sim-commands", [*MAKE, "build-sim-commands"], needs=["ci-tools"], after=["format"]),
        Stage("ci-collect", [*PYTEST, "--collect-only", *paths], needs=["ci-tools"], after=["format"]),
        Stage("ci-tests", [*pool(), "--level=ci", *paths], needs=[*RELEASE, "ci-collect"]),
        Stage("faults", [*PYTEST, "-m", "not long", "Tests/faults"], needs=RELEASE),
        Stage("cluster", [*PYTEST, ACCEPTANCE], needs=RELEASE, after=["faults"],
              environment={"MILLRACE_TESTS_ON": "cluster"}),
        Stage("packages", [*PYTEST, "-m", "not long", "Tests/packages"], needs=RELEASE, after=["cluster"]),
    ])


def selected(found: Selection) -> list[Stage]:
    """Runs the selected tests on the development build, except those that Tests/ci-only.txt lists as `optimized`."""
    plan = []
    if found.swift:
        filters = [word for pattern in found.swift for word in ("--filter", pattern)]
        plan.append(Stage("swift", [*SWIFT_TEST, *filters], needs=["swift-build", "nats"]))
    groups: dict[str, list[str]] = collections.defaultdict(list)
    for name in found.python:
        separate = [suite for suite in SEPARATE_SUITES if name.startswith(f"Tests/{suite}/")]
        groups[separate[0] if separate else "optimized" if section_of(name) == "optimized" else "tests"].append(name)
    if names := groups.pop("tests", []):
        inside = [test for name in names for test in entries_within(name)]
        tools = "ci-tools" if "tools" in map(section_of, [*names, *inside]) else "tools"
        optimized = [test for test in inside if section_of(test) == "optimized"]
        if optimized:
            groups["optimized"] += optimized
        plan.append(Stage("tests", [*_pytest(names), "--level=dev"], needs=["dev", tools], environment=dict(QUICK)))
    for group, names in groups.items():
        # A change to the packages or deployments needs their installation tests, which otherwise run in the long suite.
        environment = {"MILLRACE_LONG": "1"} if group in ("packages", "deploy") else {}
        command = _pytest(names) if group == "optimized" else [*PYTEST, *names]
        plan.append(Stage(group, command, needs=RELEASE, environment=environment))
    plan = with_prerequisites(plan)
    for stage in plan:
        if stage.name == "release":
            # The quick results come first.
            stage.after = [*stage.after, "tests", "swift"]
    return plan


def _pytest(names: Sequence[str]) -> list[str]:
    """Starts workers only if there are enough tests to repay their startup."""
    workers = min(WORKERS, sum(1 if "::" in name else 9 for name in names) // 3)
    return [*(pool(workers) if workers > 1 else PYTEST), *names]


def rounds(plan: Sequence[Stage], times: int) -> list[Stage]:
    """Repeats the test stages. Two rounds run at a time, so that each is the other's load."""
    testing = [stage for stage in plan if (stage.is_pytest or stage.is_swift) and "--collect-only" not in stage.command]
    repeated = [stage for stage in plan if stage not in testing]
    for number in range(1, times + 1):
        for stage in testing:
            after = [f"{other.name}-{number - 2}" for other in testing]
            # All rounds build their packages in the same folder.
            if stage.name == "packages":
                after.append(f"{stage.name}-{number - 1}")
            environment = {name: value for name, value in stage.environment.items() if name != "MILLRACE_SEED"}
            repeated.append(dataclasses.replace(
                stage, name=f"{stage.name}-{number}", after=after, environment=environment, tests=[]))
    return repeated
