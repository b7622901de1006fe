#!/usr/bin/env python3
"""Runs a level of the tests, the tests that match a name, or the tests that a change affects.

The output of each stage goes to a file in .build/test-results. A Python test that ran out of time is retried once at
the end, and the report names it. Any other failure fails the run.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import sys
import time
from collections.abc import Collection, Sequence

import selection
from cluster import scratch
from suite import long_plan, operations, plans, scheduler
from suite.report import report
from suite.stage import CORES, ROOT, Stage


def make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stages", nargs="*", metavar="STAGE", help="run only these stages, using the existing build")
    choose = parser.add_mutually_exclusive_group().add_argument
    choose("--ci", action="store_true", help="run the required checks that `make test` leaves out")
    choose("--long", nargs="*", metavar="PART", choices=list(long_plan.parts()),
           help="run the long suite, or some of its parts: %(choices)s")
    choose("--only", metavar="TEXT", help="run the tests whose name, suite or path contains TEXT")
    choose("--changed", metavar="REF", nargs="?", const="", help="run the tests affected by changes since REF")
    parser.add_argument(
        "--times", metavar="N", type=int, default=1,
        help="run the tests N times under CPU load, with new seeds and without retrying failures")
    return parser


def execute(plan: Sequence[Stage], times: int = 1, busy_loops: int = 0, required: Collection[str] = ()) -> int:
    """Runs `plan` in a temporary directory, prints the report and returns the exit code."""
    results = plan[0].log.parent
    results.mkdir(parents=True, exist_ok=True)
    # A shell makes its background jobs ignore SIGINT, and the processes under test would inherit that.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    started, folder = time.monotonic(), scratch("millrace-tests-")
    try:
        for stage in plan:
            if stage.is_pytest:
                stage.environment["TMPDIR"] = folder
        with scheduler.cpu_load(busy_loops):
            scheduler.run(plan)
        return report(plan, time.monotonic() - started, times, required)
    except KeyboardInterrupt:
        # Another Ctrl-C would leave servers and files behind. The cleanup has its own time limit.
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        scheduler.say(f"Interrupted; stopping the stages. The results so far are in {os.path.relpath(results, ROOT)}")
        return 130
    finally:
        scheduler.stop_all()
        shutil.rmtree(folder, ignore_errors=True)


def main() -> int:
    parser = make_parser()
    options = parser.parse_args()
    if options.times < 1 or options.times > 1 and options.long is not None:
        parser.error("--times must be at least 1 and cannot be combined with --long, which needs an idle machine")
    required: Collection[str] = ()
    if options.only is not None:
        if not options.only.strip():
            parser.error("name the tests to run, for example: make test-one TEST=test_pull")
        if not (plan := plans.selected(selection.named(options.only))):
            print(f"No test matches {options.only!r}. The search covers the paths, suites and test names under Tests, "
                  "connectors/tests and clients/python/tests.")
            return 64
        for stage in plan:
            stage.is_live = options.times == 1
    elif options.changed is not None:
        if not (plan := plans.selected(selection.changed(options.changed))):
            print("No tests are affected by the changes.")
            return 0
    elif options.long is not None:
        plan = long_plan.plan(options.long)
    elif options.ci:
        plan = plans.ci()
    else:
        plan, required = plans.quick(), operations.routes()
    if options.stages:
        known = [stage.name for stage in plan]
        if unknown := set(options.stages) - set(known):
            parser.error(f"unknown stage {' '.join(sorted(unknown))}. The stages are: {', '.join(known)}")
        plan = [stage for stage in plan if stage.name in options.stages]
        required = required if "tests" in options.stages else ()
    if options.times == 1:
        return execute(plan, required=required)
    # Two rounds of a whole level keep the machine busy by themselves.
    is_whole_level = any(word in ("--level=quick", "--level=ci") for stage in plan for word in stage.command)
    return execute(plans.rounds(plan, options.times), options.times, busy_loops=0 if is_whole_level else 2 * CORES)


if __name__ == "__main__":
    sys.exit(main())
