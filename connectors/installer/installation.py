"""Installs one connector as a type, from the included sources, the registry or a pip requirement."""
from __future__ import annotations

import argparse
import contextlib
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from . import environments, included, manifests, type_files
from .console import InstallError, handle_interrupts, report
from .environments import OTHER_PYTHON, TYPE_MARKER
from .origins import Origin, read_origin, record_origin
from .processes import NO_TELEMETRY, check_specification, run, time_limit
from .registry import VERSION, Registry, Release
from .releases import reject_breaking_changes

INHERITED_VARIABLES = ("PATH", "HOME", "LANG", "TZ")  # the variables that the server passes to a connector
RUNTIMES = ("docker", "podman")
PULL_SECONDS_MAX = 1800


def cdk_version(text: str) -> str:
    if not VERSION.fullmatch(text):
        raise argparse.ArgumentTypeError(f"'{text}' is not a version, such as 7.39.1")
    return text


def add_installation_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--python", metavar="PROGRAM",
                        help="the Python interpreter for the connector (default: python3)")
    parser.add_argument("--runtime", metavar="PROGRAM",
                        help="the container runtime for an image (default: the type's current one, docker or podman)")
    parser.add_argument("--cdk", metavar="VERSION", type=cdk_version,
                        help="the version of Airbyte's CDK for a manifest (default: the one that it was released with)")
    parser.add_argument("--accept-breaking-changes", action="store_true",
                        help="replace an installed version even if the registry lists breaking changes since then")


@dataclass(frozen=True)
class Installed:
    type_name: str
    origin: Origin
    is_replacement: bool


@dataclass(frozen=True)
class Installation:
    """The options of one installation. The caller holds the lock of `directory`."""

    directory: Path
    type_name: str | None = None
    python: str | None = None
    runtime: str | None = None
    cdk_version: str | None = None
    accepts_breaking_changes: bool = False

    def install_included(self, connector: str) -> Installed:
        origin = Origin("included", connector, included.fingerprint())
        with tempfile.TemporaryDirectory() as copy:
            requirement = included.copy_for_pip(connector, Path(copy))
            with self._environment(requirement, "Check the error from pip above.") as environment:
                return self._register_command(environment / "bin" / connector, origin)

    def install_requirement(self, requirement: str, entry_point: str | None) -> Installed:
        hint = "Check the package's name and version, and the error from pip above."
        with self._environment(requirement, hint) as environment:
            program, name, version = package_program(environment, entry_point)
            return self._register_command(program, Origin("pip", name, version))

    def install_release(self, registry: Registry, release: Release, is_pinned: bool, prefers_image: bool) -> Installed:
        # Airbyte's connector must not replace the included one of the same name, whose configuration differs.
        suffix = "-airbyte" if release.name in included.included_connectors() else ""
        name = self.type_name or release.name + suffix
        named = replace(self, type_name=name)
        if not self.accepts_breaking_changes:
            reject_breaking_changes(name, read_origin(self.directory / f"{name}.json"), release)
        origin = Origin("registry", release.name, release.version, is_pinned, prefers_image)
        method = "image" if prefers_image else release.method
        report(f"Installing the {method} of {release.name} {release.version}")
        if method == "image":
            return named._install_image(self.directory / f"{name}.json", release, origin)
        if method == "manifest":
            return named._install_manifest(registry, release, origin)
        hint = "Check the error from pip above. If PyPI lacks this version, install the connector's image with --image."
        with self._environment(f"{release.package}=={release.version}", hint) as environment:
            wanted = release.name if (environment / "bin" / release.name).exists() else None
            return named._register_command(package_program(environment, wanted)[0], origin)

    def _install_manifest(self, registry: Registry, release: Release, origin: Origin) -> Installed:
        manifest, components = registry.manifest(release), registry.components(release)
        requirement = f"airbyte-cdk=={self.cdk_version}" if self.cdk_version else manifests.cdk_requirement(release)
        other_cdk = "choose another version of Airbyte's CDK with --cdk, or install the image with --image"
        with self._environment(requirement, f"Check the error from pip above, {other_cdk}.") as environment:
            program = manifests.add_manifest(environment, release.name, manifest, components)
            return self._register_command(program, origin, f"Try another version of the connector, {other_cdk}.")

    def _install_image(self, file: Path, release: Release, origin: Origin) -> Installed:
        chosen = self.runtime or type_files.read_definition(file).get("runtime")
        candidates = (str(chosen),) if chosen else RUNTIMES
        runtime = next(filter(None, map(shutil.which, candidates)), None)
        if not runtime:
            raise InstallError(f"{release.name} runs as a container image, but {' or '.join(candidates)} was not found",
                               "Install a container runtime, or give its path with --runtime.")
        runtime = os.path.abspath(runtime)
        definition = type_files.image_definition(file, release.name, release.image, runtime)
        hint = f"Check the error from {runtime} above."
        report(f"[1/3] Pulling {release.image}")
        with time_limit(PULL_SECONDS_MAX, "pulling the image", "Check the connection to the image registry."):
            if not run([runtime, "pull", release.image], shows_output=True, variables=os.environ)[0]:
                raise InstallError(f"cannot pull {release.image}", hint)
        report(f"[2/3] Checking `{release.name} spec`")
        passed = [word for variable in NO_TELEMETRY for word in ("-e", variable)]
        command = [runtime, "run", "--rm", "-i", *passed, release.image]
        check_specification(command, {**os.environ, **NO_TELEMETRY}, hint)
        report(f"[3/3] Writing {file}")
        installed = self._register(file, definition, origin)
        report(f"The server's user must be allowed to run {runtime}.")
        return installed

    @contextlib.contextmanager
    def _environment(self, requirement: str, hint: str) -> Iterator[Path]:
        python = self.python or sys.executable
        version = environments.python_version(python)
        report(f"[1/4] Creating a Python {version} environment in {self.directory / type_files.ENVIRONMENTS}")
        with environments.new_environment(self.directory, python, version) as environment:
            report("[2/4] Installing the package and its dependencies")
            environments.pip_install(environment, version, hint, requirement)
            yield environment

    def _register_command(self, program: Path, origin: Origin,
                          hint: str = f"Try another version of the package, or {OTHER_PYTHON}.") -> Installed:
        name = self.type_name or program.name
        if not type_files.TYPE_NAME.fullmatch(name):
            raise InstallError(f"'{name}' is not a valid type name", "Choose a name with --name.")
        file = self.directory / f"{name}.json"
        definition = type_files.command_definition(file, program)
        report(f"[3/4] Checking `{program.name} spec`")
        variables = {name: os.environ[name] for name in INHERITED_VARIABLES if name in os.environ}
        check_specification(definition["command"], {**variables, **definition["environment"]}, hint)
        report(f"[4/4] Writing {file}")
        return self._register(file, definition, origin, program.parents[1])

    def _register(self, file: Path, definition: dict[str, Any], origin: Origin,
                  environment: Path | None = None) -> Installed:
        """Replaces the type file. Leaves interrupts ignored, because they must not remove a registered environment."""
        is_replacement = file.exists()
        # The current environment is still referenced here, so it remains for a run that is about to start.
        unused = set(environments.unused_environments(self.directory, file.stem)) - {environment}
        handle_interrupts(signal.SIG_IGN)
        if environment:
            (environment / TYPE_MARKER).write_text(file.stem)
        type_files.replace_file(file, definition)
        python = self.python and os.path.abspath(shutil.which(self.python) or self.python)
        try:
            record_origin(file, type_files.program_of(definition), replace(origin, python=python))
        except OSError as error:
            report(f"Warning: `millrace connectors upgrade` may skip {file.stem}: {error}")
        for path in unused:
            shutil.rmtree(path, ignore_errors=True)
        return Installed(file.stem, origin, is_replacement)


def package_program(environment: Path, entry_point: str | None) -> tuple[Path, str, str]:
    """Returns the command, the name and the version of the package that pip has installed."""
    package = environments.requested_package(environment)
    if not package:
        raise InstallError("pip did not install a connector package", "Check the requirement.")
    command = environments.find_entry_point(package, entry_point)
    return environment / "bin" / command, package.metadata["Name"], package.version
