"""Parses the lists of expected differences in Tests/compat. The header of the newest list describes the format."""

from __future__ import annotations

import json
import pathlib
import re
from dataclasses import dataclass

REASONS = ("message-text", "added-field", "corrected-result", "console-page")
_LINE = r"[\w./-]+:\d+"
_STRING = r'"(?:[^"\\]|\\.)*"'
_TARGETS = {
    "assert": rf"(?:{_LINE}>)?{_LINE}(?:/\d+)?",
    "replace": rf"({_LINE}) +({_STRING}) +({_STRING})",
    "test": r"[\w./-]+\.py::\S.*",
    "api": r"\S.*",
}


class InvalidList(Exception):
    """An entry is malformed or does not fit the baseline commit."""


@dataclass(frozen=True)
class Entry:
    """One expected difference. `line` is its line number in the list."""

    line: int
    reason: str
    kind: str
    target: str

    def __str__(self) -> str:
        return f"{self.reason} {self.kind} {self.target}"


def parse(text: str) -> list[Entry]:
    """Returns the entries in order. Raises `InvalidList` for an unknown reason or kind, or a malformed target."""
    entries: dict[tuple[str, str], Entry] = {}
    for number, line in enumerate(text.split("\n"), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        reason, kind, target = [*line.strip().split(None, 2), "", ""][:3]
        if reason not in REASONS:
            raise InvalidList(f"line {number}: the reason {reason!r} is not one of {', '.join(REASONS)}.")
        if kind not in _TARGETS:
            raise InvalidList(f"line {number}: the kind {kind!r} is not one of {', '.join(_TARGETS)}.")
        if not re.fullmatch(_TARGETS[kind], target):
            raise InvalidList(f"line {number}: {target!r} is not a valid target for `{kind}`. See the file's header.")
        if earlier := entries.get((kind, target)):
            raise InvalidList(f"line {number}: this entry repeats line {earlier.line}.")
        entries[kind, target] = Entry(number, reason, kind, target)
    return list(entries.values())


def apply_replacement(entry: Entry, directory: pathlib.Path) -> None:
    """Edits the line that a `replace` entry names, relative to `directory`. Line numbers do not change."""
    parts = re.fullmatch(_TARGETS["replace"], entry.target)
    assert parts, entry
    name, _, number = parts[1].partition(":")
    try:
        old, new = json.loads(parts[2]), json.loads(parts[3])
        lines = (directory / name).read_text(encoding="utf-8").split("\n")
    except (ValueError, OSError) as error:
        raise InvalidList(f"line {entry.line}: {error}") from error
    index = int(number) - 1
    if not old or not 0 <= index < len(lines) or old not in lines[index]:
        raise InvalidList(f"line {entry.line}: {parts[1]} does not contain {parts[2]}.")
    if "\n" in new:
        raise InvalidList(f"line {entry.line}: the new text must not contain a line break.")
    lines[index] = lines[index].replace(old, new)
    (directory / name).write_text("\n".join(lines), encoding="utf-8")
