"""Summarises why tests were skipped, for the report at the end of a test run."""

from __future__ import annotations

import collections
import re
from collections.abc import Iterable, Mapping

UNKNOWN_REASON = "no reason given"
SOURCES_PER_REASON_MAX = 6
BY_DESIGN = ("runs only in `make ", "applies only to ", "requires PostgreSQL ")
"""How the reason starts if a test belongs to another suite or configuration. CI treats any other skip as a failure."""


def is_by_design(reason: str) -> bool:
    return reason.startswith(BY_DESIGN)


def swift_skip_reason(messages: Iterable[Mapping[str, str]]) -> str:
    """Extracts the reason from the messages of a Swift Testing `testSkipped` event."""
    for message in messages:
        if found := re.search(r' skipped: "(.*)"$', message["text"], re.DOTALL):
            return found[1]
    return UNKNOWN_REASON


def summary(skipped: Iterable[tuple[str, str]], *, list_tests: bool = False) -> str:
    """Groups `(test, reason)` pairs by reason, most frequent first.

    Each group lists every test if `list_tests` is set, and otherwise the files or suites with the most skipped tests.
    """
    groups: dict[str, list[str]] = collections.defaultdict(list)
    for test, reason in skipped:
        groups[" ".join(reason.split()) or UNKNOWN_REASON].append(test)
    lines = []
    for reason, tests in sorted(groups.items(), key=lambda group: (-len(group[1]), group[0])):
        lines.append(f"{len(tests):5}  {reason}")
        lines += [f"         {line}" for line in (sorted(tests) if list_tests else [_sources(tests)])]
    return "\n".join(lines)


def _sources(tests: Iterable[str]) -> str:
    counts = collections.Counter(_source(test) for test in tests)
    shown = [f"{source} ({count})" for source, count in counts.most_common(SOURCES_PER_REASON_MAX)]
    hidden = len(counts) - len(shown)
    return ", ".join(shown) + (f" and {hidden} more" if hidden else "")


def _source(test: str) -> str:
    """Returns the file name of a pytest node ID, or the suite of a Swift test ID."""
    path = test.partition("::")[0]
    return path.rpartition("/")[2] if path.endswith(".py") else test.partition("/")[0]
