#!/usr/bin/env python3
"""Compares the current build with a released commit, the baseline (`make compat-test`).

Runs the baseline's single-server acceptance tests against the current binary, and compares the public Swift API of the
library products. The run fails if a difference is not in the baseline's list in Tests/compat, or if a complete run
shows that a listed difference no longer occurs.
"""

from __future__ import annotations

import argparse
import dataclasses
import os
import pathlib
import random
import shutil
import signal
import sys
import tempfile
from collections.abc import Sequence

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))

import baseline_tests
import expected_differences
import skips
import swift_api
from baseline_tests import BASELINES, ROOT, CannotRun
from expected_differences import REASONS, Entry, InvalidList
from releases import RELEASES
from verdicts import Observation, Verdict, judge_api, judge_tests, may_retry

RETRIED_TESTS_MAX = 20
"""More timeouts than this are not explained by a busy machine, so no test is retried."""


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add, path = parser.add_argument, lambda text: pathlib.Path(text).resolve()
    add("tests", nargs="*", metavar="TEST", help="run only these files or tests, such as test_read.py::test_name")
    add("-k", dest="keywords", metavar="EXPRESSION", help="run only the tests that match this pytest expression")
    add("--baseline", type=lambda name: RELEASES.get(name, name), choices=BASELINES, default=BASELINES[0],
        help="the version or commit to compare with (default: %(default)s)")
    add("--only", choices=["tests", "api"], help="run only one of the two comparisons")
    add("--binary", type=path, default=ROOT / ".build/release/millrace", help="the binary to test")
    add("--modules", type=path, default=ROOT / ".build/release/Modules", help="the built Swift modules to compare")
    add("--list", type=path, help="the expected differences (default: the baseline's list in Tests/compat)")
    add("--results", type=path, help="the directory for logs and unlisted.txt (default: .build/compat/BASELINE)")
    add("--workers", type=int, default=baseline_tests.WORKERS, help="the number of tests that run in parallel")
    add("--timeout", type=int, metavar="SECONDS", help="how long a test waits for the server (default: 120)")
    options = parser.parse_args()
    options.list = options.list or ROOT / f"Tests/compat/expected-differences-{options.baseline}.txt"
    options.results = options.results or ROOT / ".build/compat" / options.baseline
    return options


def compare_tests(options: argparse.Namespace, entries: Sequence[Entry], scratch: pathlib.Path) -> Verdict:
    if not os.access(options.binary, os.X_OK):
        raise CannotRun(f"{options.binary} is not an executable file. Run `make build`, or pass --binary.")
    tests = baseline_tests.extract(options.baseline, scratch / options.baseline)
    for entry in entries:
        if entry.kind == "replace":
            expected_differences.apply_replacement(entry, tests)
    if options.timeout:
        baseline_tests.set_timeout(tests, options.timeout)
    files = baseline_tests.single_server_files(tests)
    selection = [name if ".py" in name else f"{name}.py" for name in options.tests] or files
    if unknown := [name for name in selection if name.partition("::")[0] not in files]:
        raise CannotRun(f"{', '.join(unknown)}: not a single-server test file of commit {options.baseline}.")
    seed = int(os.environ.get("SEED") or random.randrange(1 << 32))
    print(f"Running the tests of commit {options.baseline} with SEED={seed}. "
          f"Progress: {options.results}/first/pytest.log")
    runner = baseline_tests.Runner(tests, options.binary, options.list, seed, options.workers)
    keywords = ["-k", options.keywords] if options.keywords else []
    observations = runner.run([*selection, *keywords], options.results / "first")
    observations = retry_timeouts(runner, observations, entries, options.results / "retry")
    skipped = [(one.test, one.skip_reason) for one in observations if one.skip_reason]
    if skipped:
        print(f"\n== Skipped tests by reason\n{skips.summary(skipped)}")
    print(f"\nBaseline tests: {len(observations) - len(skipped)} ran, {len(skipped)} skipped.")
    return judge_tests(observations, entries)


def retry_timeouts(
        runner: baseline_tests.Runner, observations: list[Observation], entries: Sequence[Entry],
        output: pathlib.Path) -> list[Observation]:
    """Retries the tests that only ran out of time, one at a time, and replaces the results of those that then pass."""
    timed_out = sorted(one.test for one in observations if may_retry(one, entries))
    if not 0 < len(timed_out) <= RETRIED_TESTS_MAX:
        return observations
    print("\n== Retrying the tests that ran out of time. They still need to be fixed.", *timed_out, sep="\n")
    try:
        retried = dataclasses.replace(runner, workers=0).run(timed_out, output)
    except CannotRun as error:
        print(f"The retry failed, so the first results stand. {error}")
        return observations
    passed = {one.test: one for one in retried if not one.skip_reason and not judge_tests([one], entries).unlisted}
    return [passed.get(one.test, one) for one in observations]


def report(verdicts: Sequence[Verdict], options: argparse.Namespace) -> int:
    """Prints the result and returns the exit code."""
    unlisted = [difference.as_entry() for verdict in verdicts for difference in verdict.unlisted]
    obsolete = [entry for verdict in verdicts for entry in verdict.obsolete]
    unreached = [entry for verdict in verdicts for entry in verdict.unreached]
    # A test that was not selected may still need an entry that looks obsolete in a partial run.
    is_partial = bool(options.tests or options.keywords)
    if unlisted:
        file = options.results / "unlisted.txt"
        file.write_text("\n\n".join(unlisted) + "\n", encoding="utf-8")
        print("\n== Unlisted differences", *unlisted, sep="\n\n")
        print(f"\nThese are also in {file}. Fix each difference, or copy its entry to {options.list.name}\n"
              f"and replace REASON with one of: {', '.join(REASONS)}.")
    if obsolete:
        advice = "in the selected tests" if is_partial else "(remove them from the list)"
        print(f"\n== Listed differences that no longer occur {advice}")
        print("\n".join(f"line {entry.line}: {entry}" for entry in obsolete))
    if unreached and not is_partial:
        print("\n== Listed differences that no test reached (the entry is wrong, or its test was skipped or stopped)")
        print("\n".join(f"line {entry.line}: {entry}" for entry in unreached))
    failed = bool(unlisted or obsolete and not is_partial)
    print(f"\ncompat-test: {'FAILED' if failed else 'passed'} ({len(unlisted)} unlisted, {len(obsolete)} obsolete)")
    return int(failed)


def main() -> int:
    options = parse_arguments()
    for ending in (signal.SIGINT, signal.SIGTERM):
        signal.signal(ending, signal.default_int_handler)
    options.results.mkdir(parents=True, exist_ok=True)
    (options.results / "unlisted.txt").unlink(missing_ok=True)
    for run in ("first", "retry"):
        shutil.rmtree(options.results / run, ignore_errors=True)
    try:
        entries = expected_differences.parse(options.list.read_text(encoding="utf-8"))
        verdicts = []
        if options.only == "api" or not (options.only or options.tests or options.keywords):
            verdicts.append(judge_api(swift_api.compare(options.baseline, options.modules), entries))
        if options.only != "api":
            with tempfile.TemporaryDirectory(prefix="millrace-compat-") as scratch:
                verdicts.append(compare_tests(options, entries, pathlib.Path(scratch).resolve()))
        return report(verdicts, options)
    except InvalidList as error:
        print(f"{options.list}: {error}", file=sys.stderr)
    except CannotRun as error:
        print(error, file=sys.stderr)
    except KeyboardInterrupt:
        return 130
    return 2


if __name__ == "__main__":
    sys.exit(main())
