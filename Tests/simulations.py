#!/usr/bin/env python3
"""The simulators' long look, by release builds (`make simulations`): seeds that break no promise, every bug that was
planted on purpose found, and seeds that play alike in every process, whatever order it gives its dictionaries."""

import os
import re
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

PROGRAMS = Path(__file__).parents[1] / ".build/release"
STORE, CLUSTER = ["millrace-sim"], ["millrace-sim", "--cluster", "--turns", "8000"]
OWNERS = ["millrace-sim", "--owners"]
ERASURE = ["millrace-sim", "--erasure"]
MEMBERS = ["millrace-member-sim"]
SEEDS = [(STORE, 100), (STORE + ["--damage", "10"], 10), (CLUSTER, 100)]
SEEDS += [(STORE + ["--tiered"], 50), (CLUSTER + ["--tiered"], 50), (OWNERS, 100)]
SEEDS += [(ERASURE, 200), (ERASURE + ["--tiered"], 100)]
SEEDS += [(MEMBERS, 100), (MEMBERS + ["--members", "400"], 1)]
"""What is played without a bug, and how many seeds of it."""
SOUGHT = 200
"""Seeds within which each planted bug is found: most take one or two, some a crash between one commit and the next."""
ALIKE = [(STORE, seed) for seed in (16, 39, 43, 49)] + [(CLUSTER, 3), (MEMBERS, 8)]
ALIKE += [(STORE + ["--tiered"], 5), (CLUSTER + ["--tiered"], 5), (OWNERS, 5), (ERASURE + ["--tiered"], 5)]
# Some are found, some end in a precondition of the Engine: up to there all is the same, too.
ALIKE += [(STORE + ["--bug", bug], 2) for bug in ("seekNotJournaled", "syncTriedAgain", "leasesNeverEnd")]
TRAPS = (signal.SIGILL, signal.SIGTRAP, signal.SIGABRT)
"""How a precondition ends the process. One that is killed, for want of memory perhaps, has found nothing."""


def play(words, seed, seeds=1):
    """The exit code (1: a broken promise, below 0: a trap) and what it said."""
    command = [PROGRAMS / words[0], *words[1:], "--seed", str(seed), "--seeds", str(seeds)]
    variables = {name: value for name, value in os.environ.items() if name != "SWIFT_DETERMINISTIC_HASHING"}
    done = subprocess.run(command, capture_output=True, text=True, env=variables, timeout=900)
    return done.returncode, done.stdout


def bugs(program, heading):
    usage = subprocess.run([PROGRAMS / program, "--help"], capture_output=True, text=True).stdout
    return re.search(f"^{heading}: (.*)$", usage, re.MULTILINE)[1].split(", ")


def holds(words, seeds):
    code, said = play(words, 1, seeds)
    return None if code == 0 else f"{' '.join(words)}: a promise was broken (exit {code})\n{said[-6000:]}"


def is_found(words):
    code, said = play(words, 1, SOUGHT)
    if code == 1 or -code in TRAPS:
        return None
    return f"{' '.join(words)}: not found in {SOUGHT} seeds (exit {code})\n{said[-600:]}"


def is_alike(words, seed):
    played = [re.findall(r"^seed .*", play(words, seed)[1], re.MULTILINE) for _ in range(2)]
    return None if played[0] and played[0] == played[1] else f"{' '.join(words)}: seed {seed} parted\n{played}"


def main():
    planted = [STORE + ["--bug", bug] for bug in bugs("millrace-sim", "bugs")]
    planted += [CLUSTER + ["--bug", bug] for bug in bugs("millrace-sim", "of a cluster")]
    planted += [MEMBERS + ["--bug", bug] for bug in bugs("millrace-member-sim", "bugs") if bug != "hashOrder"]
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        jobs = [pool.submit(holds, *one) for one in SEEDS]
        jobs += [pool.submit(is_found, one) for one in planted]
        jobs += [pool.submit(is_alike, *one) for one in ALIKE]
        faults = []
        for number, job in enumerate(jobs, 1):
            if fault := job.result():
                faults.append(fault)
                print(fault)
            print(f"{number} of {len(jobs)}", end="\r" if sys.stdout.isatty() else "\n", flush=True)
    seeds = sum(count for _, count in SEEDS)
    print(f"simulations: {seeds} seeds, {len(planted)} planted bugs, {len(ALIKE)} seeds played twice: "
          f"{len(faults)} faults")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
