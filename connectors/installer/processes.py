"""Runs the programs that an installation needs, and the `spec` command of a connector."""
from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from .console import InstallError, report

NO_TELEMETRY = {"DO_NOT_TRACK": "true", "SCARF_NO_ANALYTICS": "true"}  # some libraries ignore the value "1"
SPEC_SECONDS_MAX = 120
SHOWN_OUTPUT_LENGTH_MAX = 2000


@contextlib.contextmanager
def started(command: Sequence[str | Path], **options: Any) -> Iterator[subprocess.Popen[str]]:
    """Starts a command with its output in one pipe. An exception kills the command and its child processes."""
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                          text=True, errors="replace", start_new_session=True, **options) as process:
        try:
            yield process
        except BaseException:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            raise


def run(command: Sequence[str | Path], shows_output: bool, variables: Mapping[str, str]) -> tuple[bool, str]:
    """Returns whether the command succeeded, and its output."""
    lines = []
    with started(command, env=variables) as process:
        for line in process.stdout or ():
            lines.append(line)
            if shows_output:
                report(f"  {line.rstrip()}")
    return process.returncode == 0, "".join(lines)


@contextlib.contextmanager
def time_limit(seconds: int, task: str, hint: str) -> Iterator[None]:
    """Raises InstallError inside the block when it has taken `seconds`. Limits cannot be nested."""
    def expire(*_: object) -> None:
        raise InstallError(f"{task} took more than {seconds} seconds", hint)

    signal.signal(signal.SIGALRM, expire)
    signal.alarm(seconds)
    try:
        yield
    finally:
        signal.alarm(0)


def is_specification(line: str) -> bool:
    try:
        message = json.loads(line)
        return message["type"] == "SPEC" and isinstance(message["spec"]["connectionSpecification"], dict)
    except (ValueError, KeyError, TypeError):
        return False


def check_specification(command: Sequence[str], variables: Mapping[str, str], hint: str) -> None:
    """Runs `spec` as the server does, in an empty directory."""
    with time_limit(SPEC_SECONDS_MAX, "the connector's `spec`", hint), tempfile.TemporaryDirectory() as directory, \
            started([*command, "spec"], env=variables, cwd=directory) as process:
        output = process.communicate()[0]
    if process.returncode or not any(map(is_specification, output.split("\n"))):
        report(output[-SHOWN_OUTPUT_LENGTH_MAX:].rstrip())
        finding = f"exited with code {process.returncode}" if process.returncode else "sent no valid SPEC message"
        raise InstallError(f"the connector's `spec` {finding}", hint)
