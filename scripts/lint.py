#!/usr/bin/env python3
"""Runs the linters (`make lint`): ruff on Python files, mypy on Python files other than tests, shellcheck on shell
scripts, and tsc and ESLint on the web console and the TypeScript client.

Every file that Git tracks or would track is checked unless it is listed in scripts/lint-exempt.txt.
"""

from __future__ import annotations

import collections
import os
import pathlib
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

ROOT = pathlib.Path(__file__).resolve().parents[1]
EXEMPTIONS = "scripts/lint-exempt.txt"
PYTHON_CLIENT = "clients/python"
"""This package has its own ruff and mypy settings, which also name the files that mypy checks."""
CONSOLE = "Sources/Console"
TYPESCRIPT_CLIENT = "clients/typescript"
DEBIAN_NODE_MODULES = "/usr/share/nodejs"
"""Debian's ESLint loads its modules from here, where other builds of Node.js do not look."""


@dataclass(frozen=True)
class Check:
    """One run of a linter. `directory` is relative to the repository root."""

    tool: str
    arguments: list[str]
    directory: str = "."


def language(path: pathlib.Path) -> str | None:
    """Returns "python" or "shell" according to the file's suffix or `#!` line, and None for any other file."""
    if path.suffix:
        return {".py": "python", ".pyi": "python", ".sh": "shell", ".bash": "shell"}.get(path.suffix)
    with path.open("rb") as file:
        first_line = file.readline(200)
    if re.match(rb"#!.*\bpython", first_line):
        return "python"
    return "shell" if re.match(rb"#!.*\b(ba|da)?sh\b", first_line) else None


def is_test(name: str) -> bool:
    return any(part.lower() == "tests" for part in pathlib.PurePosixPath(name).parent.parts)


def repository_files(root: pathlib.Path) -> set[str]:
    listed = subprocess.run(
        ["git", "ls-files", "--cached", "--others", "--exclude-standard", "-z"],
        cwd=root, check=True, capture_output=True, text=True).stdout
    return {name for name in listed.split("\0") if (root / name).is_file()}


def exempt_files(root: pathlib.Path) -> set[str]:
    lines = (root / EXEMPTIONS).read_text(encoding="utf-8").splitlines()
    return {line for line in lines if line and not line.startswith("#")}


def checks(root: pathlib.Path, files: Iterable[str]) -> Iterator[Check]:
    """Yields the linter runs that cover `files`."""
    languages = {name: language(root / name) for name in sorted(files)}
    python = [name for name, found in languages.items() if found == "python"]
    if python:
        yield Check("ruff", ["check", "--quiet", "--no-cache", "--output-format=concise", *python])
    if shell := [name for name, found in languages.items() if found == "shell"]:
        yield Check("shellcheck", ["--format=gcc", *shell])
    if scripts := [name for name in languages if name.startswith(f"{CONSOLE}/") and name.endswith(".js")]:
        yield Check("tsc", ["--project", CONSOLE, "--pretty", "false"])
        yield Check("eslint", ["--format", "unix", *scripts])
    if scripts := [name for name in languages if name.startswith(f"{TYPESCRIPT_CLIENT}/") and name.endswith(".js")]:
        # This also generates the declarations, which the committed ones must equal.
        yield Check("tsc", ["--project", TYPESCRIPT_CLIENT, "--pretty", "false"])
        committed = f"{TYPESCRIPT_CLIENT}/millrace.d.ts"
        yield Check("diff", ["--unified", "--label", committed, "--label", "the result of `npm run types`",
                             committed, ".build/typescript/millrace.d.ts"])
        yield Check("eslint", ["--format", "unix", *scripts])
    mypy_options = ["--cache-dir", str(root / ".build/mypy"), "--no-error-summary"]
    if any(name.startswith(f"{PYTHON_CLIENT}/") for name in python):
        yield Check("mypy", mypy_options, PYTHON_CLIENT)
    # One run per directory, because scripts in different directories may have the same module name.
    by_directory = collections.defaultdict(list)
    for name in python:
        if not is_test(name) and not name.startswith(f"{PYTHON_CLIENT}/src/"):
            by_directory[name.rpartition("/")[0]].append(name)
    for names in by_directory.values():
        yield Check("mypy", [*mypy_options, "--config-file", "mypy.ini", *names])


def passes(root: pathlib.Path, check: Check) -> bool:
    """Runs the linter, which prints its own findings. A linter that is not installed counts as a failure."""
    program = [sys.executable, "-m", check.tool] if check.tool in ("ruff", "mypy") else [check.tool]
    environment = {**os.environ, "NODE_PATH": DEBIAN_NODE_MODULES}
    try:
        return subprocess.run([*program, *check.arguments], cwd=root / check.directory, env=environment).returncode == 0
    except FileNotFoundError:
        print(f"{check.tool} is not installed. Run `make deps-ci`.")
        return False


def lint(root: pathlib.Path) -> int:
    """Checks the repository at `root` and returns the exit code."""
    files, exempt = repository_files(root), exempt_files(root)
    failed = {check.tool for check in checks(root, files - exempt) if not passes(root, check)}
    # A leftover entry would exempt a new file that is later created under the same name.
    for name in sorted(exempt - files):
        print(f"{EXEMPTIONS}: {name} no longer exists. Remove it from the list.")
        failed.add("exemption list")
    print(f"lint: failed ({', '.join(sorted(failed))})" if failed else "lint: passed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(lint(ROOT))
