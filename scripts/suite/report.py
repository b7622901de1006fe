"""Decides whether a test run passed, and prints its failures, its costs and the closing line."""

from __future__ import annotations

import collections
import os
import pathlib
import re
from collections.abc import Collection, Sequence

import skips

from .scheduler import clock, retry_timeouts
from .stage import ROOT, Result, Stage

FAILURES_LISTED_MAX = 20
NAME_MAX = 200
OUTPUT_MAX = 6000
SLOWEST = 10


def report(plan: Sequence[Stage], seconds: float, times: int = 1, operations: Collection[str] = ()) -> int:
    """Prints the report and returns the exit code. Each of the API `operations` must have succeeded in some test."""
    folder = plan[0].log.parent
    retried = retry_timeouts(plan) if times == 1 else []
    if os.environ.get("CI", "").lower() not in ("", "0", "false"):
        _fail_avoidable_skips(plan)
    tests = [test for stage in plan for test in stage.tests]
    failed = [stage for stage in plan if stage.code != 0]
    _print_times(plan, tests, folder)
    _print_skipped(tests, folder)
    if retried:
        print("\n== Retried tests: these ran out of time, then passed alone. They still need to be fixed.")
        for test in retried:
            print(f"{test.name}\n  {test.stage}.log and {test.stage}-again.log in {_relative(folder)}")
    _print_failures(failed, times, folder)
    problems = [stage.name for stage in failed]
    if not failed and (untested := set(operations).difference(*(test.operations for test in tests))):
        print(f"\nNo test got a successful response from these API operations: {', '.join(sorted(untested))}")
        problems.append("API coverage")
    outcomes = collections.Counter(test.outcome for test in tests)
    if tests and outcomes["skipped"] == len(tests):
        is_long = any("make test-long" in test.output for test in tests)
        print("\nEvery selected test was skipped.", "Set MILLRACE_LONG=1." if is_long else "The reasons are above.")
    print(f"\nFAILED: {', '.join(problems)}" if problems else "\nFinished", f"in {clock(seconds)}.")
    # A failed build or check counts as one failure, so that the last line of a failed run never says "0 failed".
    failures = outcomes["failed"] or min(1, len(problems))
    print(f"{outcomes['passed'] + outcomes['retried']} passed, {failures} failed, {outcomes['skipped']} skipped")
    return 1 if problems else 0


def feature_of(test: str) -> str:
    """Returns the feature folder of an acceptance test, or the folder of another Python test."""
    return os.path.dirname(test.partition("::")[0]).removeprefix("Tests/AcceptanceTests/")


def _fail_avoidable_skips(plan: Sequence[Stage]) -> None:
    for stage in plan:
        for test in stage.tests:
            if test.outcome == "skipped" and not skips.is_by_design(test.output):
                test.outcome, test.output = "failed", f"CI must not skip this test: {test.output}"
                stage.code = stage.code or 1


def _print_times(plan: Sequence[Stage], tests: Sequence[Result], folder: pathlib.Path) -> None:
    lines = [
        f"{test.seconds:8.1f} s {f'{test.cpu_seconds:.1f} s' if test.cpu_seconds else '':>9}  {test.name[:NAME_MAX]}"
        for test in sorted(tests, key=lambda test: -test.seconds)]
    (folder / "times.txt").write_text("\n".join(lines) + "\n", encoding="utf-8")
    if lines:
        print(f"\n== Slowest tests: elapsed time and CPU time (all tests are in {_relative(folder / 'times.txt')})")
        print("\n".join(lines[:SLOWEST]))
    features: dict[str, list[float]] = collections.defaultdict(list)
    for test in (test for stage in plan if stage.is_pytest for test in stage.tests):
        features[feature_of(test.name)].append(test.cpu_seconds)
    if features:
        print("\n== CPU time by feature, including servers")
    for feature, costs in sorted(features.items(), key=lambda entry: -sum(entry[1])):
        print(f"{sum(costs):8.0f} s  {feature:22} {len(costs):5} tests")
    print("\n== Stages: elapsed time and CPU time")
    for stage in sorted(plan, key=lambda stage: -stage.seconds):
        size = f"{len(stage.tests):6} tests" if stage.tests else ""
        outcome = {0: "", None: "  not run"}.get(stage.code, "  FAILED")
        print(f"{clock(stage.seconds):>10} {clock(stage.cpu_seconds):>9}  {stage.name:14}{size}{outcome}".rstrip())


def _print_skipped(tests: Sequence[Result], folder: pathlib.Path) -> None:
    skipped = [(test.name[:NAME_MAX], test.output) for test in tests if test.outcome == "skipped"]
    (folder / "skipped.txt").write_text(skips.summary(skipped, list_tests=True) + "\n", encoding="utf-8")
    if skipped:
        print(f"\n== Skipped tests by reason (all names are in {_relative(folder / 'skipped.txt')})")
        print(skips.summary(skipped))


def _print_failures(failed: Sequence[Stage], times: int, folder: pathlib.Path) -> None:
    """Ends with each failure's name, seed and first error line, because CI services may keep only the end of a log."""
    for stage in failed:
        for test in stage.failures:
            print(f"\n== {stage.name}: {test.name}\n{test.output[-OUTPUT_MAX:]}")
        if stage.code is not None and not stage.is_live and not (stage.failures and stage.is_complete):
            print(f"\n== {stage.name}: end of the log\n{stage.log.read_text(errors='replace')[-OUTPUT_MAX:]}")
    if not (failures := [test for stage in failed for test in stage.failures]):
        return
    if times > 1:
        print(f"\n== Failures per test in {times} rounds")
        counts = collections.Counter(test.name for test in failures)
        print("\n".join(f"{count:4}  {name[:NAME_MAX]}" for name, count in counts.most_common()))
        return
    print(f"\n== Failed tests (full output is above and in {_relative(folder)})")
    for test in failures[:FAILURES_LISTED_MAX]:
        seed = re.search(r"^SEED=\d+$", test.output, re.MULTILINE)
        # Pytest starts the lines of an error with "E".
        error = re.search(r"^E +(.*)", test.output, re.MULTILINE)
        reason = error[1] if error else test.output.strip().partition("\n")[0]
        print(f"{test.name[:NAME_MAX]}{f' ({seed[0]})' if seed else ''}\n  {reason[:NAME_MAX]}")
    if len(failures) > FAILURES_LISTED_MAX:
        print(f"and {len(failures) - FAILURES_LISTED_MAX} more")


def _relative(path: pathlib.Path) -> str:
    return os.path.relpath(path, ROOT)
