"""Registers the types that `millrace capture` needs in a directory, before `make run` starts the server.

Usage: prepare_defaults.py DIRECTORY

The types run the source code of this checkout, so only their dependencies are installed, once. A type that the operator
has installed or written is left alone. After a failure, later starts retry in the background and do not wait.
"""
from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from installer import environments, included, type_files
from installer.console import InstallError, explained, handle_interrupts, report, run_command

DEFAULT_TYPES = ("source-mysql", "source-postgres")
OWNER = ".defaults"
"""Marks the shared environment in place of a type's name, which cannot start with a dot."""
STAMP = "millrace-defaults"
FAILURE = Path(type_files.ENVIRONMENTS, "defaults-failed.txt")
IN_BACKGROUND = "--in-background"
PIP_SECONDS_MAX = 180


def dependencies() -> list[str]:
    """Reads the array from pyproject.toml, because Python 3.9 has no TOML parser."""
    project = (included.SOURCES / "pyproject.toml").read_text(encoding="utf-8")
    return list(json.loads(re.findall(r"^dependencies = (\[.*?\])$", project, re.MULTILINE | re.DOTALL)[0]))


def stamp(directory: Path) -> str:
    """Lists everything whose change requires a new environment."""
    return json.dumps([dependencies(), sys.version_info[:2], str(included.SOURCES), str(directory)])


def current_environment(directory: Path) -> Path | None:
    return next((file.parent for file in (directory / type_files.ENVIRONMENTS).glob(f"env-*/{STAMP}")
                 if file.read_text() == stamp(directory) and file.with_name("bin").joinpath("python").exists()), None)


def default_files(directory: Path) -> list[Path]:
    """Returns the type files that are missing or that this script has written."""
    files = (directory / f"{name}.json" for name in DEFAULT_TYPES)
    return [file for file in files if not file.exists()
            or Path(type_files.program_of(type_files.read_definition(file))).parent.name == OWNER]


def create_environment(directory: Path) -> Path:
    version = environments.python_version(sys.executable)
    unused = environments.unused_environments(directory, OWNER)
    with environments.new_environment(directory, sys.executable, version) as environment:
        environments.pip_install(environment, version, "Check the connection to the package index.", "--quiet",
                                 "--retries=1", *dependencies(), seconds_max=PIP_SECONDS_MAX)
        (environment / OWNER).mkdir()
        for name in DEFAULT_TYPES:
            environments.write_launcher(environment, name, included.SOURCES / "run_included.py", name).rename(
                environment / OWNER / name)
        (environment / environments.TYPE_MARKER).write_text(OWNER)
        (environment / STAMP).write_text(stamp(directory))
    for path in unused:
        shutil.rmtree(path, ignore_errors=True)
    return environment


def register(files: list[Path], environment: Path) -> None:
    changed_at = max(path.stat().st_mtime for path in included.source_files())
    for file in files:
        program = environment / OWNER / file.stem
        # The server caches a type's `spec` for as long as its program has the same modification time.
        os.utime(program, (changed_at, changed_at))
        if type_files.program_of(type_files.read_definition(file)) != str(program):
            type_files.replace_file(file, type_files.command_definition(file, program))


def install(directory: Path) -> None:
    """Creates the environment and registers the types, or records why that failed."""
    try:
        with type_files.locked(directory):
            environment = current_environment(directory) or create_environment(directory)
            handle_interrupts(signal.SIG_IGN)
            register(default_files(directory), environment)
            (directory / FAILURE).unlink(missing_ok=True)
    except (InstallError, OSError) as error:
        failure = explained(error) if isinstance(error, OSError) else error
        with contextlib.suppress(OSError):
            (directory / FAILURE).write_text(str(failure))
        raise InstallError(f"starting without an up-to-date {' and '.join(DEFAULT_TYPES)}: {failure}",
                           "`millrace capture` needs them. The next start tries again.") from error


def main() -> int:
    directory = Path(sys.argv[1]).resolve()
    files = default_files(directory)
    if not files:
        return 0
    if environment := current_environment(directory):
        register(files, environment)
        return 0
    # The server does not start with a type whose program is missing, as it is after the checkout has moved.
    for file in files:
        if file.exists() and not os.path.exists(type_files.program_of(type_files.read_definition(file))):
            file.unlink()
    if IN_BACKGROUND not in sys.argv and (directory / FAILURE).exists():
        report(f"Retrying the installation of {' and '.join(DEFAULT_TYPES)} in the background. The last attempt"
               f" failed: {(directory / FAILURE).read_text()}")
        subprocess.Popen([sys.executable, __file__, directory, IN_BACKGROUND], start_new_session=True,
                         stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        return 0
    report(f"Installing the dependencies of {' and '.join(DEFAULT_TYPES)} into {directory}. This is needed only once.")
    install(directory)
    return 0


if __name__ == "__main__":
    run_command(main)
