"""Compares an installed connector with the registry's release of it."""
from __future__ import annotations

import contextlib

from .console import InstallError, report
from .included import included_connectors
from .origins import Origin
from .registry import PUBLISHER, Registry, Release, normalized, version_order

STALE_CHECK_SECONDS_MAX = 1
"""How long an installed package waits for the index, whose download starts before pip does."""
FROZEN_CDK_PACKAGE = "airbyte-source-declarative-manifest"


def install_name(release: Release) -> str:
    """Returns the argument of `millrace connectors install` for a connector of the registry."""
    return PUBLISHER + release.name if release.name in included_connectors() else release.name


def is_stale(package_version: str, release: Release) -> bool:
    return release.method == "manifest" or version_order(release.version) > version_order(package_version)


def warn_if_stale(registry: Registry, package: str, version: str, type_name: str) -> None:
    """Warns about a package that the registry has replaced. Stays silent if the registry is slow or unreachable."""
    if normalized(package) == FROZEN_CDK_PACKAGE:
        report(f"Warning: {package} is no longer updated, because its command is now part of Airbyte's CDK.\n"
               f"  Run `millrace connectors install airbyte-cdk --name {type_name}`.")
        return
    with contextlib.suppress(InstallError):
        release = registry.release_of_package(package, STALE_CHECK_SECONDS_MAX)
        if release and is_stale(version, release):
            form = {"manifest": ", which is a manifest", "image": ", which is an image", "package": ""}[release.method]
            report(f"Warning: {package} {version} is out of date. Airbyte's registry has {release.name}"
                   f" {release.version}{form}.\n  Run `millrace connectors upgrade {type_name}` to install it.")


def reject_breaking_changes(type_name: str, origin: Origin | None, release: Release) -> None:
    """Raises InstallError if the registry lists breaking changes between the installed version and `release`."""
    if not origin or (origin.source, normalized(origin.connector)) not in (("registry", release.name),
                                                                           ("pip", release.package)):
        return
    changes = [f"{since}: {release.breaking_changes[since]}"
               for since in sorted(release.breaking_changes, key=version_order)
               if version_order(origin.version) < version_order(since) <= version_order(release.version)]
    if changes:
        heading = f"{type_name} has breaking changes between {origin.version} and {release.version}:"
        raise InstallError("\n  ".join([heading, *changes]), "To upgrade, add --accept-breaking-changes. Then change or"
                           " reset the type's connectors as described.")
