"""Finds the server's directory of connector types, and reads and writes its files."""
from __future__ import annotations

import argparse
import contextlib
import fcntl
import json
import os
import re
import stat
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from .console import InstallError, report
from .included import SOURCES
from .processes import NO_TELEMETRY

SYSTEM_CONFIG = Path("/etc/millrace/millrace.json")
SYSTEM_TYPES = Path("/etc/millrace/connectors")
ARCHIVE_TYPES = SOURCES.parent / "types"
ENVIRONMENTS = ".environments"
TYPE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._~-]{0,249}")


def add_directory_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--connectors", metavar="DIR", default=os.environ.get("MILLRACE_CONNECTORS"),
                        help="the server's directory of connector types (default: MILLRACE_CONNECTORS, the setting in"
                             " the configuration file, or the directory of the package, the container or `make run`)")
    parser.add_argument("--config", metavar="FILE", default=os.environ.get("MILLRACE_CONFIG"),
                        help=f"the server's configuration file (default: MILLRACE_CONFIG or {SYSTEM_CONFIG})")


def kind_of(name: str) -> str | None:
    return next((kind for kind in ("source", "destination") if name.startswith(f"{kind}-")), None)


def read_object(path: Path) -> dict[str, Any]:
    try:
        document = json.loads(path.read_bytes())
    except OSError as error:
        raise InstallError(f"cannot read {path}: {error.strerror}", "Check the path, or run the command as root.",
                           os.EX_NOINPUT) from error
    except ValueError as error:
        raise InstallError(f"{path} is not valid JSON: {error}", "Correct the file.", os.EX_CONFIG) from error
    if not isinstance(document, dict):
        raise InstallError(f"{path} does not contain a JSON object", "Correct the file.", os.EX_CONFIG)
    return document


def types_directory(directory: str | None, config: str | None) -> Path:
    """Follows the server's order of precedence, and then the defaults of `make run` and the packages."""
    if directory:
        return Path(directory)
    hint = "Pass the directory with --connectors, and start the server with the same option."
    is_repository = (SOURCES.parent / "Package.swift").exists()
    if not config and not is_repository and SYSTEM_CONFIG.exists():
        config = str(SYSTEM_CONFIG)
    if config and (setting := read_object(Path(config)).get("connectors")):
        # A relative path starts at the server's working directory, which may not be the current one.
        if isinstance(setting, str) and (os.path.isabs(setting) or os.path.isdir(setting)):
            return Path(setting)
        raise InstallError(f"cannot find the directory {json.dumps(setting)} that {config} names", hint, os.EX_CONFIG)
    default = SOURCES.parent / ".connectors/types" if is_repository else SYSTEM_TYPES
    if not is_repository and not default.is_dir():
        default = ARCHIVE_TYPES
    if not is_repository and not default.is_dir():
        raise InstallError("no directory of connector types is configured", hint, os.EX_USAGE)
    report(f"Using {default}, the default directory of {'`make run`' if is_repository else 'the packaged server'}")
    return default


@contextlib.contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Creates the directory if necessary, and excludes other installers from it."""
    (directory / ENVIRONMENTS).mkdir(parents=True, exist_ok=True)
    with (directory / ENVIRONMENTS / ".lock").open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            report("Waiting for another installation to finish")
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def read_definition(file: Path) -> dict[str, Any]:
    """Returns the content of a type file, which is empty if the file does not exist."""
    definition = read_object(file) if file.exists() else {}
    command, variables = definition.get("command", []), definition.get("environment", {})
    if not (isinstance(command, list) and isinstance(variables, dict)
            and all(isinstance(text, str) for text in (*command, *variables.values()))):
        raise InstallError(f"{file} has an invalid 'command' or 'environment'",
                           "Use an array of strings and an object of strings, or remove the file.", os.EX_CONFIG)
    return definition


def program_of(definition: dict[str, Any]) -> str:
    """Returns the path of the type's command or the name of its image, or an empty string."""
    return str((definition.get("command") or [definition.get("image", "")])[0])


def command_definition(file: Path, program: Path) -> dict[str, Any]:
    """Returns the new content of a type file that runs `program`, with the operator's other settings."""
    definition = updated_definition(file, program.name)
    command = definition.get("command", [])
    is_same_program = command and Path(command[0]).name == program.name
    definition["command"] = [str(program), *(command[1:] if is_same_program else [])]
    for field in ("image", "runtime"):
        definition.pop(field, None)
    return definition


def image_definition(file: Path, connector: str, image: str, runtime: str) -> dict[str, Any]:
    """Returns the new content of a type file that runs `image`, with the operator's other settings."""
    definition = updated_definition(file, connector)
    definition.pop("command", None)
    return {**definition, "image": image, "runtime": runtime}


def updated_definition(file: Path, connector: str) -> dict[str, Any]:
    definition = read_definition(file)
    definition["environment"] = {**definition.get("environment", {}), **NO_TELEMETRY}
    kinds = {definition.get("kind") or kind_of(file.stem), kind_of(connector)} - {None}
    if len(kinds) != 1:
        raise InstallError(f"the name '{file.stem}' does not give the kind of the connector {connector}",
                           "Use a --name that starts with source- for a source, or destination- for a destination.")
    if not kind_of(file.stem):
        definition["kind"] = kinds.pop()
    return definition


def replace_file(file: Path, document: dict[str, Any]) -> None:
    """Replaces a JSON file atomically. An existing file keeps its owner and mode, because it may contain secrets."""
    descriptor, temporary = tempfile.mkstemp(prefix=".install-", dir=file.parent)
    try:
        with open(descriptor, "w", encoding="utf-8") as output:
            earlier = file.stat() if file.exists() else None
            if earlier:
                os.fchown(descriptor, earlier.st_uid, earlier.st_gid)
            os.fchmod(descriptor, stat.S_IMODE(earlier.st_mode) if earlier else 0o644)
            print(json.dumps(document, indent=2), file=output, flush=True)
            os.fsync(descriptor)
        os.replace(temporary, file)
    finally:
        Path(temporary).unlink(missing_ok=True)
