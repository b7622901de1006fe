"""A pytest plugin that records how the baseline commit's tests differ, and continues after failed assertions.

Each process appends one `Observation` per test to a file in the `--observations` directory. The plugin reads the list
of expected differences only to decide where a test may continue; verdicts.py decides whether the run passes.
"""

from __future__ import annotations

import ast
import builtins
import dataclasses
import functools
import json
import os
import pathlib
import signal
import sys
import traceback
from collections.abc import Generator
from types import FrameType, TracebackType
from typing import Any

import _pytest.assertion.rewrite
import pytest

import expected_differences
from soft_assertions import CHECK, TIMED_OUT, SoftAssertions
from timeouts import TimedOut
from verdicts import Failure, Observation

TEST_SECONDS_MAX = 900
"""Ends a test that hangs because it continued after a failed assertion or waits for text that has changed."""
DETAIL_CHARACTERS_MAX = 4000


class Recorder:
    """Collects the observation of the running test. Assertions in any thread are attributed to that test."""

    def __init__(self, tests: pathlib.Path, listed: set[str], output: pathlib.Path) -> None:
        self.tests = tests
        self.listed = listed
        self.listed_assertions = {target.rpartition(">")[2] for target in listed}
        self.output = output
        self.current = Observation("")
        self.catching_lines: dict[str, set[int]] = {}
        """`SoftAssertions.catching_lines` of each module, by path."""

    def is_caught(self, frame: FrameType) -> bool:
        """Returns whether `frame` or one of its callers would catch an AssertionError."""
        return any(
            line in self.catching_lines.get(caller.f_code.co_filename, ())
            for caller, line in traceback.walk_stack(frame))

    def targets(self, location: str, frame: FrameType) -> list[str]:
        """Returns the list targets that match an assertion in `frame`, most specific first."""
        frames = [
            (found, line) for found, line in traceback.walk_stack(frame)
            if pathlib.Path(found.f_code.co_filename).is_relative_to(self.tests)]
        outermost, line = frames[-1]
        if outermost is frame:
            return [location]
        return [f"{pathlib.Path(outermost.f_code.co_filename).relative_to(self.tests)}:{line}>{location}", location]

    def record(self, failure: Failure) -> None:
        if all(known.target != failure.target for known in self.current.failures):
            self.current.failures.append(failure)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        # Not `item.nodeid`, to which xdist appends the test's group.
        names = [node.name for node in item.listchain() if isinstance(node, (pytest.Class, pytest.Item))]
        self.current = Observation("::".join([str(item.path.relative_to(self.tests)), *names]))
        signal.signal(signal.SIGALRM, lambda *_: pytest.fail(f"The test did not finish in {TEST_SECONDS_MAX} s."))
        signal.alarm(TEST_SECONDS_MAX)
        try:
            return (yield)
        finally:
            signal.alarm(0)
            with (self.output / f"{os.getpid()}.jsonl").open("a", encoding="utf-8") as file:
                file.write(json.dumps(dataclasses.asdict(self.current)) + "\n")

    # As the outermost wrapper, this sees what timeouts_plugin.py adds to the report.
    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.failed:
            only_timed_out = self.current.timed_out or not self.current.error
            self.current.timed_out = only_timed_out and getattr(report, "timed_out", False)
            self.current.error = self.current.error or report.longreprtext[-DETAIL_CHARACTERS_MAX:]
        elif report.skipped:
            reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else "expected failure"
            self.current.skip_reason = reason.removeprefix("Skipped: ")
        return report


@dataclasses.dataclass
class Check:
    """The context manager around one assertion. See soft_assertions.py."""

    recorder: Recorder
    location: str
    condition: str
    in_loop: bool

    def __enter__(self) -> None:
        pass

    def __exit__(self, _: object, error: BaseException | None, trace: TracebackType | None) -> bool:
        recorder = self.recorder
        if error is None and self.location not in recorder.listed_assertions:
            return False
        frame = sys._getframe(1)
        targets = recorder.targets(self.location, frame)
        listed = [target for target in targets if target in recorder.listed]
        recorder.current.evaluated += [target for target in listed if target not in recorder.current.evaluated]
        # An exception from a function that the condition calls is not a failure of this assertion.
        if not isinstance(error, Exception) or trace is None or trace.tb_next is not None:
            return False
        if not listed and (self.in_loop or recorder.is_caught(frame) or not recorder.current.test):
            return False
        detail = str(error) if isinstance(error, AssertionError) else repr(error)
        for target in listed or targets[:1]:
            recorder.record(Failure(target, self.condition, detail[:DETAIL_CHARACTERS_MAX]))
        return True


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--expected-differences", type=pathlib.Path)
    parser.addoption("--observations", type=pathlib.Path)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Installs the rewriting before conftest.py imports the helper modules. The tests are in the working directory."""
    options, tests = early_config.known_args_namespace, pathlib.Path.cwd()
    entries = expected_differences.parse(options.expected_differences.read_text(encoding="utf-8"))
    recorder = Recorder(tests, {entry.target for entry in entries if entry.kind == "assert"}, options.observations)
    early_config.pluginmanager.register(recorder)
    setattr(builtins, CHECK, functools.partial(Check, recorder))
    setattr(builtins, TIMED_OUT, TimedOut)

    # pytest has no public hook for this. Running before its own rewriting keeps the compared values in the messages.
    rewrite_asserts = _pytest.assertion.rewrite.rewrite_asserts

    def rewrite(module: ast.Module, source: bytes, path: str, config: Any) -> None:
        if pathlib.Path(path).is_relative_to(tests):
            transformer = SoftAssertions(str(pathlib.Path(path).relative_to(tests)))
            transformer.visit(module)
            recorder.catching_lines[path] = transformer.catching_lines
        rewrite_asserts(module, source, path, config)

    _pytest.assertion.rewrite.rewrite_asserts = rewrite  # type: ignore[assignment]
    # A module that is loaded from pytest's cache would not pass through `rewrite`.
    sys.dont_write_bytecode = True
    pytest.register_assert_rewrite(*(path.stem for path in tests.glob("*.py")))
