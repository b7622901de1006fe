"""Reads Tests/ci-only.txt, which lists the required tests that `make test` leaves to `make test-ci`."""

from __future__ import annotations

import functools

from .stage import ROOT

LIST = ROOT / "Tests/ci-only.txt"
ACCEPTANCE = "Tests/AcceptanceTests"


@functools.cache
def entries() -> dict[str, str]:
    """Maps each listed folder, file or test to its section. Paths are relative to the repository root."""
    found, section = {}, ""
    for line in LIST.read_text(encoding="utf-8").splitlines():
        if line.startswith("["):
            section = line.strip("[]")
        elif line and not line.startswith("#"):
            found[line[1:] if line.startswith("/") else f"{ACCEPTANCE}/{line}"] = section
    return found


def section_of(name: str) -> str | None:
    """Returns the section that lists a path or pytest node ID, or a folder, file or function that contains it."""
    function = name.partition("[")[0]
    parts = function.partition("::")[0].split("/")
    candidates = [name, function, *("/".join(parts[:count]) for count in range(len(parts), 0, -1))]
    section = next((entries()[candidate] for candidate in candidates if candidate in entries()), None)
    return None if section == "exceptions" else section


def entries_within(path: str) -> list[str]:
    return [name for name in entries() if name.startswith((f"{path}/", f"{path}::"))]


def is_wholly_listed(path: str) -> bool:
    """Returns whether `make test` runs nothing in this folder or file."""
    return all(map(section_of, [path, *entries_within(path)]))
