"""Creates, fills and removes the Python environments of connector types."""
from __future__ import annotations

import contextlib
import importlib.metadata
import os
import re
import secrets
import shlex
import shutil
import stat
from collections.abc import Iterator
from pathlib import Path

from .console import InstallError, report
from .processes import NO_TELEMETRY, run, time_limit
from .type_files import ENVIRONMENTS, SYSTEM_TYPES, kind_of

HIDDEN_FROM_SERVICE = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")
TYPE_MARKER = "millrace-type"
"""A file in each complete environment that contains the name of its type."""
PYTHON_MIN = (3, 9)
OTHER_PYTHON = "choose another interpreter with --python, such as --python python3.11"
PIP_SECONDS_MAX = 1800


def run_python(python: str | Path, *arguments: str | Path, shows_output: bool = True) -> tuple[bool, str]:
    """Returns whether the interpreter succeeded, and its output."""
    # These variables would make pip skip dependencies, or install them outside the environment.
    ignored = ("PYTHONPATH", "PYTHONHOME", "PIP_TARGET", "PIP_PREFIX", "PIP_ROOT")
    variables = {name: value for name, value in os.environ.items() if name not in ignored}
    return run([python, "-I", *arguments], shows_output, {**variables, **NO_TELEMETRY})


def python_version(python: str) -> str:
    """Returns a version such as "3.11". Raises InstallError if the interpreter is missing or too old."""
    output = run_python(python, "--version", shows_output=False)[1] if shutil.which(python) else ""
    hint = f"Install Python 3.9 or later, or {OTHER_PYTHON}."
    match = re.search(r"Python ((\d+)\.(\d+))", output)
    if not match:
        raise InstallError(f"cannot run '{python}' as a Python 3 interpreter", hint)
    if (int(match[2]), int(match[3])) < PYTHON_MIN:
        raise InstallError(f"Python {match[1]} is not supported", hint)
    return match[1]


@contextlib.contextmanager
def new_environment(directory: Path, python: str, version: str) -> Iterator[Path]:
    """Creates an environment in a directory of types, and removes it again if the block fails."""
    environment = directory / ENVIRONMENTS / f"env-{secrets.token_hex(6)}"
    try:
        create_environment(environment, python, version)
        check_access(environment, is_for_service=directory == SYSTEM_TYPES.resolve())
        yield environment
    except BaseException:
        shutil.rmtree(environment, ignore_errors=True)
        raise


def create_environment(environment: Path, python: str, version: str) -> None:
    succeeded, output = run_python(python, "-m", "venv", environment, shows_output=False)
    if not succeeded and re.search("ensurepip is not|No module named", output):
        raise InstallError(f"Python {version} lacks the module venv or ensurepip",
                           f"Run `apt-get install python{version}-venv`, or {OTHER_PYTHON}.")
    if not succeeded:
        raise InstallError(f"cannot create {environment}: {output.strip()}",
                           f"Check the free disk space, or {OTHER_PYTHON}.")


def check_access(environment: Path, is_for_service: bool) -> None:
    """Checks that another user can run what root installs. The server does not start with a type that it cannot run."""
    if os.geteuid() != 0:
        return
    python = (environment / "bin/python").resolve()
    private = [path for path in (*environment.parents, *python.parents)
               if (status := path.stat()).st_uid == status.st_gid == 0 and not status.st_mode & stat.S_IXOTH]
    if is_for_service and (any(map(python.is_relative_to, HIDDEN_FROM_SERVICE)) or set(private) & set(python.parents)):
        raise InstallError(f"the millrace service cannot access {python}",
                           f"Install Python for all users under /usr or /opt, or {OTHER_PYTHON}.")
    if private:
        report(f"Warning: only root can access {private[0]}. If the server runs as another user, grant it access.")


def pip_install(environment: Path, version: str, hint: str, *arguments: str,
                seconds_max: int = PIP_SECONDS_MAX) -> None:
    """Installs into an environment of the Python `version`. `hint` is the next step if pip fails."""
    with time_limit(seconds_max, "pip", "Check the connection to the package index."):
        succeeded, output = run_python(environment / "bin/python", "-m", "pip", "install", "--no-input", "--no-user",
                                       "--disable-pip-version-check", "--progress-bar=off", "--use-pep517", *arguments)
    if not succeeded:
        if re.search("requires? a different python", output, re.IGNORECASE):
            hint += f" If the package does not support Python {version}, {OTHER_PYTHON}."
        raise InstallError("pip could not install the package", hint)


def requested_package(environment: Path) -> importlib.metadata.Distribution | None:
    """Returns the package that pip was asked for, as opposed to its dependencies."""
    for marker in environment.glob("lib/*/site-packages/*.dist-info/REQUESTED"):
        package = importlib.metadata.Distribution.at(marker.parent)
        if package.metadata["Name"] not in ("pip", "setuptools"):
            return package
    return None


def find_entry_point(package: importlib.metadata.Distribution, wanted: str | None) -> str:
    commands = sorted({entry.name for entry in package.entry_points if entry.group == "console_scripts"})
    name = package.metadata["Name"]
    if not commands:
        raise InstallError(f"the package {name} has no command", "Check that the package is an Airbyte connector.")
    if wanted and wanted in commands:
        return wanted
    candidates = [command for command in commands if kind_of(command)] or commands
    if wanted or len(candidates) > 1:
        raise InstallError(f"the package {name} has " + (f"no command '{wanted}'" if wanted else "several commands"),
                           f"Set --entry-point to one of: {', '.join(commands)}.")
    return candidates[0]


def write_launcher(environment: Path, name: str, *arguments: str | Path) -> Path:
    """Adds the command `name`, which runs the environment's interpreter with `arguments` before its own."""
    launcher = environment / "bin" / name
    command = shlex.join(map(str, (environment / "bin/python", "-I", *arguments)))
    launcher.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    launcher.chmod(0o755)
    return launcher


def unused_environments(directory: Path, name: str) -> list[Path]:
    """Returns the environments of this type or of killed installers that no type file and no process refers to."""
    references = []
    for file in (*directory.glob("*.json"), *(Path("/proc", pid, "cmdline") for pid in os.listdir("/proc")
                                              if pid.isdigit())):
        try:
            references.append(file.read_text(errors="replace"))
        except (FileNotFoundError, ProcessLookupError):
            continue
        except OSError:
            return []
    return [path for path in (directory / ENVIRONMENTS).glob("env-*")
            if not any(path.name in text for text in references)
            and (not (path / TYPE_MARKER).exists() or (path / TYPE_MARKER).read_text() == name)]
