"""Implements `millrace connectors upgrade`."""
from __future__ import annotations

import argparse
import dataclasses
import json
import os
import signal
from pathlib import Path
from typing import Literal, NamedTuple

from installer import included, type_files
from installer.console import InstallError, Parser, explained, handle_interrupts, report, run_command
from installer.environments import python_version
from installer.installation import Installation, add_installation_options
from installer.origins import Origin, read_origin, record_origin
from installer.registry import Registry, add_registry_option, version_order
from installer.releases import FROZEN_CDK_PACKAGE, is_stale


class Outcome(NamedTuple):
    status: Literal["upgraded", "current", "skipped", "failed"]
    detail: str


def is_intact(file: Path) -> bool:
    """An environment loses its packages when its interpreter is removed or changes its minor version."""
    command = type_files.read_definition(file).get("command")
    if not command:
        return True
    environment = Path(command[0]).parents[1]
    try:
        return (environment / f"lib/python{python_version(str(environment / 'bin/python'))}").is_dir()
    except InstallError:
        return False


def upgrade(file: Path, registry: Registry, arguments: argparse.Namespace) -> Outcome:
    origin = read_origin(file)
    if not origin:
        return Outcome("skipped", "`millrace connectors install` did not install this type")
    installation = Installation(file.parent, file.stem, arguments.python or origin.python, arguments.runtime,
                                arguments.cdk, arguments.accept_breaking_changes)
    if origin.source == "included":
        if origin.version == included.fingerprint() and is_intact(file):
            return Outcome("current", "included with Millrace")
        installation.install_included(origin.connector)
        return Outcome("upgraded", "included with Millrace")
    return upgrade_from_registry(file, origin, installation, registry, is_named=bool(arguments.name))


def upgrade_from_registry(file: Path, origin: Origin, installation: Installation, registry: Registry,
                          is_named: bool) -> Outcome:
    """A pinned version or a package that the operator chose is replaced only if the command names its type."""
    installed = f"{origin.connector} {origin.version}"
    if origin.source == "pip":
        release = None if origin.connector == FROZEN_CDK_PACKAGE else registry.release_of_package(origin.connector)
        if not release:
            return Outcome("skipped", f"the registry does not list {installed}. Run `millrace connectors install`")
        is_newer = is_stale(origin.version, release)
    else:
        release = registry.release(origin.connector)
        is_newer = version_order(release.version) >= version_order(origin.version) and release.version != origin.version
    is_chosen = origin.is_pinned or origin.source == "pip"
    if not is_newer and is_intact(file):
        if is_named and origin.is_pinned:
            program = type_files.program_of(type_files.read_definition(file))
            record_origin(file, program, dataclasses.replace(origin, is_pinned=False))
        other = "" if release.version == origin.version else f" (the registry has {release.version})"
        return Outcome("current", installed + other)
    if is_chosen and not is_named:
        return Outcome("skipped", f"{installed} is pinned. `millrace connectors upgrade {file.stem}` installs"
                                  f" {release.name} {release.version}")
    installation.install_release(registry, release, is_pinned=False, prefers_image=origin.prefers_image)
    return Outcome("upgraded", f"{installed} to {release.version}")


def main() -> int:
    parser = Parser(prog="millrace connectors upgrade", allow_abbrev=False, description=(
        "Upgrade installed connector types to the current version in Airbyte's registry, or to the one that is included"
        " with Millrace. Run this command on the server's machine."))
    parser.add_argument("name", nargs="?", help="the type to upgrade and to unpin (default: all that are not pinned)")
    type_files.add_directory_options(parser)
    add_registry_option(parser)
    add_installation_options(parser)
    parser.add_argument("--json", action="store_true", help="print one JSON object for each type")
    arguments = parser.parse_args()
    registry = Registry(arguments.registry)
    directory = type_files.types_directory(arguments.connectors, arguments.config).resolve()
    files = [file for file in sorted(directory.glob("[!.]*.json")) if arguments.name in (None, file.stem)]
    if not files and arguments.name is not None:
        raise InstallError(f"{directory} has no connector type '{arguments.name}'",
                           "List the types with `millrace connectors types`.", os.EX_USAGE)
    if not files:
        report(f"{directory} has no connector types.")
    statuses = set()
    for file in files:
        handle_interrupts(signal.default_int_handler)
        try:
            with type_files.locked(directory):
                outcome = upgrade(file, registry, arguments)
        except (InstallError, OSError) as error:
            outcome = Outcome("failed", str(explained(error) if isinstance(error, OSError) else error))
        statuses.add(outcome.status)
        print(json.dumps({"name": file.stem, **outcome._asdict()}) if arguments.json
              else f"{file.stem}: {outcome.status}: {outcome.detail}", flush=True)
    if "upgraded" in statuses:
        report("A running connector uses the earlier version until its next run.")
    return 1 if "failed" in statuses or (arguments.name and "skipped" in statuses) else 0


if __name__ == "__main__":
    run_command(main)
