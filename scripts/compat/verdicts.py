"""Compares what a compatibility run observed with the list of expected differences."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from expected_differences import Entry

DETAIL_LINES_MAX = 8
DETAIL_COLUMNS_MAX = 600


@dataclass
class Failure:
    """A failed assertion after which the test continued. `target` is its name in the list."""

    target: str
    condition: str
    detail: str


@dataclass
class Observation:
    """The result of one baseline test."""

    test: str
    failures: list[Failure] = field(default_factory=list)
    evaluated: list[str] = field(default_factory=list)
    """The listed assertions that the test reached, whether or not they failed."""
    error: str = ""
    """The traceback, if an exception ended the test."""
    skip_reason: str = ""
    timed_out: bool = False
    """Whether every exception that ended the test was a timeout. See scripts/timeouts.py."""

    @classmethod
    def from_json(cls, line: str) -> Observation:
        fields = json.loads(line)
        return cls(**{**fields, "failures": [Failure(**failure) for failure in fields["failures"]]})


@dataclass
class Difference:
    """A difference that the list does not contain, with the evidence that a reviewer needs."""

    kind: str
    target: str
    evidence: list[str]
    tests: list[str] = field(default_factory=list)

    def as_entry(self) -> str:
        """Formats the difference for pasting into the list. `REASON` is rejected there until it is replaced."""
        more = f" and {len(self.tests) - 1} more" if len(self.tests) > 1 else ""
        comments = [f"{test}{more}" for test in self.tests[:1]] + self.evidence
        lines = [f"# {comment[:DETAIL_COLUMNS_MAX]}".rstrip() for comment in comments]
        return "\n".join([*lines, f"REASON {self.kind} {self.target}"])


@dataclass
class Verdict:
    unlisted: list[Difference] = field(default_factory=list)
    obsolete: list[Entry] = field(default_factory=list)
    """Entries that were checked and showed no difference."""
    unreached: list[Entry] = field(default_factory=list)
    """Entries that no test reached."""


def judge_tests(observations: Sequence[Observation], entries: Iterable[Entry]) -> Verdict:
    listed = {(entry.kind, entry.target): entry for entry in entries if entry.kind in ("assert", "test")}
    reached: set[tuple[str, str]] = set()
    occurred: set[tuple[str, str]] = set()
    unlisted: dict[tuple[str, str], Difference] = {}
    for observation in sorted(observations, key=lambda observation: observation.test):
        reached.update(("assert", target) for target in observation.evaluated)
        occurred.update(("assert", failure.target) for failure in observation.failures)
        found = [difference for difference in _differences(observation)
                 if difference.kind == "test" or (difference.kind, difference.target) not in listed]
        waivers = {("test", observation.test), ("test", observation.test.partition("[")[0])} & listed.keys()
        if not observation.skip_reason:
            reached |= waivers
        if found and waivers:
            occurred |= waivers
            continue
        for difference in found:
            unlisted.setdefault((difference.kind, difference.target), difference).tests.append(observation.test)
    return Verdict(
        sorted(unlisted.values(), key=lambda difference: (difference.kind, _natural_order(difference.target))),
        [entry for key, entry in listed.items() if key in reached and key not in occurred],
        [entry for key, entry in listed.items() if key not in reached])


def may_retry(observation: Observation, entries: Sequence[Entry]) -> bool:
    """Returns whether a timeout is the only unlisted difference of the test."""
    return observation.timed_out and [found.kind for found in judge_tests([observation], entries).unlisted] == ["test"]


def judge_api(differences: Sequence[Difference], entries: Iterable[Entry]) -> Verdict:
    listed = {entry.target: entry for entry in entries if entry.kind == "api"}
    occurred = {difference.target for difference in differences}
    return Verdict(
        [difference for difference in differences if difference.target not in listed],
        [entry for target, entry in listed.items() if target not in occurred])


def _differences(observation: Observation) -> Iterable[Difference]:
    for failure in observation.failures:
        detail = [f"  {line}" for line in failure.detail.splitlines() if line.strip()]
        yield Difference("assert", failure.target, [f"expected: {failure.condition}", *detail[:DETAIL_LINES_MAX]])
    if observation.error:
        lines = observation.error.splitlines()
        frames = [line for line in lines if re.match(r"[\w./-]+:\d+: in ", line) and "/" not in line]
        messages = [line for line in lines if line.startswith("E ")] or lines
        yield Difference("test", observation.test, [
            "The test could not continue. Prefer a `replace` or `assert` entry for the line that stopped it.",
            *frames, *messages[:DETAIL_LINES_MAX]])


def _natural_order(target: str) -> list[str]:
    return [part.zfill(8) if part.isdigit() else part for part in re.split(r"(\d+)", target)]
