"""Implements `millrace connectors install`."""
from __future__ import annotations

import argparse
import os
import re

from installer import type_files
from installer.console import InstallError, Parser, report, run_command
from installer.included import included_connectors
from installer.installation import Installation, add_installation_options
from installer.registry import CONNECTOR_NAME, PUBLISHER, VERSION, Registry, Release, add_registry_option
from installer.releases import warn_if_stale

NAME_AND_VERSION = re.compile(
    rf"(?P<publisher>{PUBLISHER})?(?P<name>{CONNECTOR_NAME.pattern})(==(?P<version>{VERSION.pattern}))?")


def listing() -> str:
    return f"The included connectors are {', '.join(included_connectors())}."


def parse_arguments() -> argparse.Namespace:
    parser = Parser(prog="millrace connectors install", allow_abbrev=False, epilog=listing(), description=(
        "Install a connector, and register its type. Run this command on the server's machine."))
    parser.add_argument("connector", help=(
        "an included connector; a connector in Airbyte's registry, such as source-stripe, source-stripe==5.15.0 or"
        " airbyte/source-postgres; a PyPI requirement; or the path of a package"))
    type_files.add_directory_options(parser)
    add_registry_option(parser)
    parser.add_argument("--name", help="the name of the type (default: the name of the connector or its entry point)")
    parser.add_argument("--entry-point", metavar="COMMAND", help="the command to run, if a package has several")
    parser.add_argument("--image", action="store_true",
                        help="install the registry's container image, even if the connector has a manifest or package")
    add_installation_options(parser)
    arguments = parser.parse_args()
    if arguments.name is not None and not type_files.TYPE_NAME.fullmatch(arguments.name):
        parser.error(f"'{arguments.name}' is not a valid type name. Use at most 250 letters, digits and '._~-', and"
                     " start with a letter or digit")
    project = re.split(r"[^\w./-]", arguments.connector)[0]
    if not project or project.startswith("-"):
        parser.error(f"'{arguments.connector}' is not a connector or a requirement")
    return arguments


def resolve(connector: str, registry: Registry) -> Release | None:
    """Returns the release that `connector` names, or None if it is an included connector or a requirement for pip."""
    included = included_connectors()
    if connector in included:
        return None
    project = re.split(r"[^\w./-]", connector)[0]
    if project in included:
        raise InstallError(f"{project} is included with Millrace, and has no other versions",
                           f"Omit the version, or use {PUBLISHER}{connector} for Airbyte's connector.", os.EX_USAGE)
    if match := NAME_AND_VERSION.fullmatch(connector):
        try:
            return registry.release(match["name"], match["version"])
        except InstallError:
            if not match["publisher"] and not match["version"]:
                report(listing())
            raise
    # A mistyped name must not install an unrelated package from PyPI.
    if re.fullmatch(rf"({PUBLISHER})?(source|destination)[-_][\w-]*", project, re.IGNORECASE) and not re.match(
            r"\s*(@|===)", connector[len(project):]):
        raise InstallError(f"'{connector}' is not the name of a connector",
                           "Use NAME or NAME==VERSION, such as source-stripe==5.15.0. For a PyPI package with such a"
                           " name, use NAME===VERSION.", os.EX_USAGE)
    return None


def main() -> int:
    arguments = parse_arguments()
    connector, registry = arguments.connector, Registry(arguments.registry)
    release = resolve(connector, registry)
    if arguments.image and not release:
        raise InstallError("--image applies only to a connector from Airbyte's registry",
                           f"Remove the option, or use a name such as {PUBLISHER}source-postgres.", os.EX_USAGE)
    if arguments.cdk and (arguments.image or not release or release.method != "manifest"):
        raise InstallError(f"--cdk does not apply, because {connector} is not installed as a manifest",
                           "Remove the option.", os.EX_USAGE)
    directory = type_files.types_directory(arguments.connectors, arguments.config).resolve()
    installation = Installation(directory, arguments.name, arguments.python, arguments.runtime, arguments.cdk,
                                arguments.accept_breaking_changes)
    is_from_pypi = False
    with type_files.locked(directory):
        if release:
            installed = installation.install_release(registry, release, "==" in connector, arguments.image)
        elif connector in included_connectors():
            installed = installation.install_included(connector)
        else:
            if is_from_pypi := "/" not in connector and not os.path.exists(connector):
                registry.prefetch()
            installed = installation.install_requirement(connector, arguments.entry_point)
    origin = installed.origin
    subject = f"the included {connector}" if origin.source == "included" else f"{origin.connector} {origin.version}"
    print(f"Installed {subject} as the connector type {installed.type_name}.", flush=True)
    if installed.is_replacement:
        report("A running connector uses the earlier version until its next run.")
    if is_from_pypi:
        warn_if_stale(registry, origin.connector, origin.version, installed.type_name)
    return 0


if __name__ == "__main__":
    run_command(main)
