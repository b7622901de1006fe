"""Reports progress and errors, and turns the result of a command into its exit code."""
from __future__ import annotations

import argparse
import os
import signal
import sys
from collections.abc import Callable
from typing import Any, NoReturn

EXIT_INTERRUPTED = 130
INTERRUPTS = [number for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
              if signal.getsignal(number) != signal.SIG_IGN]
"""The signals that end a command, without those that its parent has disabled, as `nohup` does."""


class InstallError(Exception):
    """A failure with a next step for the operator."""

    def __init__(self, reason: str, hint: str, exit_code: int = 1) -> None:
        super().__init__(f"{reason}\n  {hint}")
        self.exit_code = exit_code


class Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise InstallError(message, f"See `{self.prog} --help`.", os.EX_USAGE)


def report(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def handle_interrupts(handler: Any) -> None:
    for number in INTERRUPTS:
        signal.signal(number, handler)


def explained(error: OSError) -> InstallError:
    hint = ("Run the command as root, with sudo or `docker exec -u root`." if isinstance(error, PermissionError)
            else "Check the path and the free disk space.")
    return InstallError(f"cannot install the connector: {error}", hint)


def run_command(command: Callable[[], int]) -> NoReturn:
    os.umask(0o022)  # the server usually runs as another user
    handle_interrupts(signal.default_int_handler)
    try:
        sys.exit(command())
    except (InstallError, OSError) as error:
        failure = explained(error) if isinstance(error, OSError) else error
        report(f"millrace: {failure}")
        sys.exit(failure.exit_code)
    except KeyboardInterrupt:
        report("millrace: the command was interrupted, and its unfinished installation was removed")
        sys.exit(EXIT_INTERRUPTED)
