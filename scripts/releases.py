#!/usr/bin/env python3
"""Prints the path of an earlier release's optimised binary, and builds it from the Git history on first use.

The binary is CACHE/COMMIT/.build/release/millrace. CACHE is $MILLRACE_RELEASES, or otherwise millrace/releases in
$XDG_CACHE_HOME or ~/.cache. Progress goes to standard error.
"""

from __future__ import annotations

import argparse
import fcntl
import os
import pathlib
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[1]
RELEASES = {"0.4.0": "82d8e8b9", "0.3.0": "e795a706"}
"""The commit of each release that tests use, newest first. A node of 0.3.0 is too old to join a current cluster."""
LAST = next(iter(RELEASES))


class Unavailable(Exception):
    """The release is unknown or could not be built."""


def cache() -> pathlib.Path:
    caches = pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache")
    return pathlib.Path(os.environ.get("MILLRACE_RELEASES") or caches / "millrace/releases").absolute()


def commit_of(name: str) -> str:
    """Returns the same abbreviated commit for a version and for every Git revision that names its commit."""
    name = RELEASES.get(name, name)
    if name in RELEASES.values():
        return name
    command = ["git", "rev-parse", "--verify", "--quiet", "--end-of-options", f"{name}^{{commit}}"]
    found = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)
    if found.returncode != 0:
        raise Unavailable(f"{name} is neither a commit of this repository nor a release ({', '.join(RELEASES)}).")
    return next((commit for commit in RELEASES.values() if found.stdout.startswith(commit)), found.stdout[:12])


def binary(name: str) -> pathlib.Path:
    """Returns the binary of a version or commit. Concurrent calls build once, and an interrupted build is resumed."""
    commit = commit_of(name)
    tree = cache() / commit
    # The marker distinguishes a finished binary from one that the linker was still writing.
    path, unfinished = tree / ".build/release/millrace", tree / ".unfinished"

    def is_built() -> bool:
        return path.exists() and not unfinished.exists()

    if is_built():
        return path
    tree.parent.mkdir(parents=True, exist_ok=True)
    with tree.with_suffix(".lock").open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print(f"Waiting for another process that is building {name}.", file=sys.stderr)
            fcntl.flock(lock, fcntl.LOCK_EX)
        if not is_built():
            if not tree.exists():
                _extract(commit, tree)
            print(f"Building {name} in {tree}. Later runs reuse this build.", file=sys.stderr)
            unfinished.touch()
            # Variables on the command line of a calling make must not override those of the release's Makefile.
            done = subprocess.run(["make", "build"], cwd=tree, env={**os.environ, "MAKEFLAGS": ""}, stdout=sys.stderr)
            if done.returncode != 0 or not path.exists():
                raise Unavailable(f"The build of {name} failed. Retry to resume it, or delete {tree} to start again.")
            unfinished.unlink()
    return path


def _extract(commit: str, tree: pathlib.Path) -> None:
    """Creates `tree` atomically."""
    archive = subprocess.run(["git", "archive", "--prefix=tree/", commit], cwd=ROOT, stdout=subprocess.PIPE)
    if archive.returncode != 0:
        raise Unavailable(f"Cannot read commit {commit}. If this is a shallow clone, run `git fetch --unshallow`.")
    with tempfile.TemporaryDirectory(dir=tree.parent) as scratch:
        subprocess.run(["tar", "-x", "-C", scratch], input=archive.stdout, check=True)
        pathlib.Path(scratch, "tree").rename(tree)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", metavar="VERSION_OR_COMMIT", help=f"{', '.join(RELEASES)}, or any Git revision")
    try:
        print(binary(parser.parse_args().release))
    except (Unavailable, OSError, subprocess.CalledProcessError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
