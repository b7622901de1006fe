"""One process of a test run, such as a build or a pytest session, and the results that it reports."""

from __future__ import annotations

import heapq
import json
import os
import pathlib
import random
import re
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

import skips

ROOT = pathlib.Path(__file__).resolve().parents[2]
RESULTS = ROOT / ".build/test-results"
CORES = len(os.sched_getaffinity(0))
PYTEST = [".venv/bin/python", "-m", "pytest", "-q", "-c", "pytest.ini", "-p", "xdist", "-p", "pool"]
SWIFT_TEST = [".build/dev/release/millracePackageTests.xctest", "--testing-library", "swift-testing"]
"""The test binary runs without SwiftPM, which would lock the build directory."""
SWIFT_SILENCE_SECONDS_MAX = 600.0
"""Swift Testing cannot end a test that ignores cancellation, so the runner kills a process that reports no progress."""
ENVIRONMENT = {
    "PYTHONPATH": "Tests",
    # Workers share the bytecode cache, even if the user has disabled it.
    "PYTHONDONTWRITEBYTECODE": "",
    # The installed plugins cost each process a second, and no test uses them.
    "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    # Idle Erlang schedulers spin by default.
    "ERL_FLAGS": "+sbwt none +sbwtdcpu none +sbwtdio none",
    "SWT_EXPERIMENTAL_MAXIMUM_PARALLELIZATION_WIDTH": str(CORES),
    # An ordinary user's PATH lacks the directories of programs such as mariadbd.
    "PATH": f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin",
}


@dataclass
class Result:
    """The outcome of one test."""

    stage: str
    name: str
    seconds: float
    outcome: str
    output: str = ""
    """The failure output, or the reason why the test was skipped."""
    timed_out: bool = False
    """Whether the test failed only because it ran out of time. See timeouts.py."""
    cpu_seconds: float = 0
    """The CPU time of a Python test, including that of its servers."""
    operations: Sequence[str] = ()
    """The API operations that succeeded during the test."""


@dataclass
class Stage:
    """A process that starts when the stages in `needs` have passed and those in `after` have ended."""

    name: str
    command: Sequence[str]
    needs: Sequence[str] = ()
    after: Sequence[str] = ()
    environment: dict[str, str] = field(default_factory=dict)
    is_live: bool = False
    """Whether the output goes to the terminal instead of the log."""
    needs_terminal: bool = False
    """Whether the process stays in the runner's session, so that sudo can ask for a password."""
    code: int | None = None
    seconds: float = 0
    cpu_seconds: float = 0
    """The CPU time of the process, and of the descendants that it waited for."""
    tests: list[Result] = field(default_factory=list)
    is_complete: bool = False
    """Whether the stage reported a result for every test, instead of ending early."""
    has_hung: bool = False
    """Whether the runner killed the process because no test made progress."""

    @property
    def log(self) -> pathlib.Path:
        return RESULTS / f"{self.name}.log"

    @property
    def results(self) -> pathlib.Path:
        return RESULTS / f"{self.name}.jsonl"

    @property
    def is_pytest(self) -> bool:
        return self.command[:len(PYTEST)] == PYTEST

    @property
    def is_swift(self) -> bool:
        return self.command[:len(SWIFT_TEST)] == SWIFT_TEST

    @property
    def failures(self) -> list[Result]:
        return [test for test in self.tests if test.outcome == "failed"]

    @property
    def only_timed_out(self) -> bool:
        """Whether the stage ran all its tests, and failed only because some of them ran out of time."""
        return self.code == 1 and self.is_complete and bool(self.failures) and all(
            test.timed_out for test in self.failures)

    def start(self) -> subprocess.Popen[bytes]:
        """Starts the process in its own process group, so that an interruption can end its children too."""
        command = list(self.command)
        # A process that exits before it reports anything must not be judged by an earlier run.
        self.results.unlink(missing_ok=True)
        if self.is_pytest:
            # A retry uses the same seed, because another seed could hide a hang.
            self.environment.setdefault("MILLRACE_SEED", str(random.randrange(1 << 32)))
            command.append(f"--results={self.results}")
        elif self.is_swift:
            command += ["--event-stream-output-path", str(self.results), "--event-stream-version", "0"]
        with self.log.open("wb") as log:
            return subprocess.Popen(
                command, cwd=ROOT, stdout=None if self.is_live else log, stderr=subprocess.STDOUT,
                stdin=subprocess.DEVNULL, env={**os.environ, **ENVIRONMENT, **self.environment},
                start_new_session=not self.needs_terminal)

    def finish(self, process: subprocess.Popen[bytes]) -> None:
        """Waits for the process that `start` returned, and reads its results."""
        started = time.monotonic()
        if self.is_swift:
            self._kill_if_hung(process)
        _, status, used = os.wait4(process.pid, 0)
        self.code = process.returncode = os.waitstatus_to_exitcode(status)
        self.seconds, self.cpu_seconds = time.monotonic() - started, used.ru_utime + used.ru_stime
        self.tests = list(self.read())
        if (self.is_pytest or self.is_swift) and not self.is_complete:
            self.code = self.code or 1
        if self.is_swift and not self.tests:
            self.code = self.code or 1
        if self.is_live:
            self.log.write_text("".join(f"== {test.name}\n{test.output}\n" for test in self.failures), encoding="utf-8")

    def _kill_if_hung(self, process: subprocess.Popen[bytes]) -> None:
        """Returns when the process has exited or was killed, and does not reap it."""
        size, grown = 0, time.monotonic()
        while os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None:
            if self.results.exists() and (current := self.results.stat().st_size) != size:
                size, grown = current, time.monotonic()
            elif time.monotonic() - grown > SWIFT_SILENCE_SECONDS_MAX:
                self.has_hung = True
                os.killpg(process.pid, signal.SIGKILL)
                return
            time.sleep(0.2)

    def progress(self) -> str:
        """Returns the name, with the last build step or the number of finished tests."""
        if self.results.exists():
            results = self.results.read_bytes()
            finished = results.count(b'"testEnded"' if self.is_swift else b"\n")
            failed = results.count(b'"outcome": "failed"')
            details = [*re.findall(r"\[ *(\d+%)\]", self.log.read_text(errors="replace"))[-1:], f"{finished} tests"]
            details += [f"{failed} failed"] if failed else []
        else:
            details = re.findall(r"(?m)^\[\d+/\d+\] (\w+ \S+)", self.log.read_text(errors="replace"))[-1:]
        return f"{self.name} ({', '.join(details)})" if details else self.name

    def read(self) -> Iterator[Result]:
        if not self.results.exists():
            return
        # Test names contain other Unicode line separators. The last line is incomplete if the process crashed.
        *lines, last = self.results.read_text(encoding="utf-8", errors="replace").split("\n")
        if self.is_swift:
            yield from self._swift_results(lines)
        else:
            yield from (Result(self.name, **json.loads(line)) for line in lines)
            self.is_complete = last == "end"

    def _swift_results(self, lines: Sequence[str]) -> Iterator[Result]:
        """Reads the event stream of Swift Testing.

        A test is reported as started while it is still queued, so its time counts from when a worker became free.
        """
        started: dict[tuple[str, str], float] = {}
        found: dict[str, Result] = {}
        free = [0.0] * CORES
        for line in lines:
            event = json.loads(line)["payload"]
            self.is_complete |= event["kind"] == "runEnded"
            name = event.get("testID", "").rpartition("/")[0]
            if "(" not in name:
                continue
            test = found.setdefault(name, Result(self.name, name, 0, "passed"))
            kind, now = event["kind"], event["instant"]["absolute"]
            case = name, event.get("_testCase", {}).get("id", "")
            if kind == "testCaseStarted" or kind == "testStarted" and name.endswith("()"):
                started[case] = now
            elif kind in ("testCaseEnded", "testEnded") and case in started:
                test.seconds += now - max(started.pop(case), heapq.heapreplace(free, now))
            elif kind == "testSkipped":
                test.outcome, test.output = "skipped", skips.swift_skip_reason(event["messages"])
            elif kind == "issueRecorded" and not event["issue"].get("isKnown"):
                text = "\n".join(message["text"] for message in event["messages"])
                test.outcome, test.output = "failed", f"{test.output}{text}\n"
        reason = (f"No test made progress for {SWIFT_SILENCE_SECONDS_MAX:g} s, and this one had not finished."
                  if self.has_hung else "The test process exited in the middle of this test.")
        for name, _ in started:
            found[name].outcome, found[name].output = "failed", f"{reason}\n{found[name].output}"
        yield from found.values()

    def again(self) -> Stage:
        """Returns a stage that runs the failed Python tests one at a time."""
        # The names go in a file because one can exceed the length limit of a command-line argument.
        names = self.results.with_suffix(".again")
        names.write_text("\n".join(test.name for test in self.failures), encoding="utf-8")
        return Stage(f"{self.name}-again", [*PYTEST, f"@{names}"], environment=self.environment)
