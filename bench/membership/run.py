#!/usr/bin/env python3
"""Compares `millrace member` with Debian's serf in a temporary network namespace.

    bench/membership/run.py [--quick] [SLICE…]

A slice is one group of scenarios. The default slices are 5, 30, faults, 100 and partition. The slices 50 and sealed
(30 members with encryption) run only if you name them. Each slice tests one cluster of each system in turn and takes
at most four minutes (five for 100). Its results replace that slice's earlier results in
bench/results/membership.json, and the table shows all results in that file. Results of another commit are discarded.

--quick runs 5, 30 and faults without packet loss, in four minutes in total.
"""
import argparse
import pathlib
import signal
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent))

from membership import namespace, plan, table  # noqa: E402
from membership.agents import ALL  # noqa: E402


def main() -> int:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("slices", nargs="*", metavar="SLICE")
    options.add_argument("--quick", action="store_true", help="run the short version")
    options.add_argument("--peers", default=",".join(ALL), help="comma-separated systems (default: %(default)s)")
    options.add_argument("--seed", type=int, default=1, help="seed for choosing members to fail (default: %(default)s)")
    options.add_argument("--results", type=pathlib.Path, default=table.RESULTS)
    what = options.add_mutually_exclusive_group()
    what.add_argument("--table", action="store_true", help="print the saved results without measuring")
    what.add_argument("--no-table", action="store_true", help="do not print the table")
    chosen = options.parse_args()
    slices = plan.QUICK if chosen.quick else plan.WHOLE
    names = chosen.slices or [name for name, part in slices.items() if part.by_default]
    if unknown := [name for name in names if name not in slices]:
        options.error(f"Unknown slice: {', '.join(unknown)}. Choose from: {', '.join(slices)}.")
    if not chosen.table:
        measure(chosen, {name: slices[name] for name in names})
    if not chosen.no_table:
        print(table.report(table.load(chosen.results)).markdown("membership"), flush=True)
    return 0


def measure(chosen: argparse.Namespace, slices: dict[str, plan.Slice]) -> None:
    namespace.enter()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # the clusters end what they started
    found = table.load(chosen.results) if chosen.slices and table.is_current(chosen.results) else {}
    for name, part in slices.items():
        results = plan.run(name, part, chosen.peers.split(","), chosen.seed)
        found[name] = found.get(name, {}) | results
        table.report(found).write(chosen.results)


if __name__ == "__main__":
    sys.exit(main())
