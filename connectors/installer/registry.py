"""Reads Airbyte's connector registry, and validates everything that becomes a path, a URL or an argument."""
from __future__ import annotations

import argparse
import base64
import contextlib
import difflib
import hashlib
import io
import json
import os
import re
import zipfile
import zlib
from dataclasses import dataclass
from typing import Any, Literal

from .console import InstallError
from .downloads import HINT, SECONDS_MAX, Download

DEFAULT_URL = "https://connectors.airbyte.com/files"
PUBLISHER = "airbyte/"
INDEX_BYTES_MAX = 128 << 20
FILE_BYTES_MAX = 32 << 20
CONNECTOR_NAME = re.compile(r"(source|destination)-[a-z0-9][a-z0-9-]{0,99}")
VERSION = re.compile(r"[0-9][A-Za-z0-9.-]{0,63}")
PACKAGE_NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,198}[A-Za-z0-9])?")
CDK_IMAGE = re.compile(r"(?:docker\.io/)?airbyte/source-declarative-manifest:([0-9]+\.[0-9]+\.[0-9]+[a-z0-9.]*)(@.*)?")


def version_order(version: str) -> tuple[tuple[int, ...], bool]:
    """Returns a sort key, in which a release follows its release candidates."""
    numbers = re.split(r"[^0-9.]", version)[0]
    return tuple(int(part) for part in numbers.split(".") if part), numbers == version


def normalized(package: str) -> str:
    return re.sub(r"[-_.]+", "-", package).lower()


def member(document: Any, *path: str) -> Any:
    for name in path:
        document = document.get(name) if isinstance(document, dict) else None
    return document


def text(document: Any, *path: str) -> str:
    """Returns a string on one line and without control characters, or an empty one for any other value."""
    value = member(document, *path)
    return " ".join("".join(c if c.isprintable() else " " for c in value).split()) if isinstance(value, str) else ""


@dataclass(frozen=True)
class Release:
    """One version of a connector in the registry."""

    name: str
    version: str
    title: str
    support: str
    method: Literal["manifest", "package", "image"]
    package: str
    """The name on PyPI, even if the connector is no longer published there."""
    cdk_version: str | None
    """The version of Airbyte's CDK in the image of a manifest."""
    components_sha256: str
    breaking_changes: dict[str, str]
    """The description of each breaking change, by the version that introduced it."""

    @property
    def image(self) -> str:
        return f"docker.io/{PUBLISHER}{self.name}:{self.version}"


def parse_release(entry: Any) -> Release | None:
    """Returns None for an invalid entry. Like PyAirbyte, prefers a manifest, then a package, and then the image."""
    repository, version = text(entry, "dockerRepository"), text(entry, "dockerImageTag")
    name = repository.removeprefix(PUBLISHER)
    package = text(entry, "remoteRegistries", "pypi", "packageName") or f"airbyte-{name}"
    if not (name != repository and CONNECTOR_NAME.fullmatch(name) and VERSION.fullmatch(version)
            and PACKAGE_NAME.fullmatch(package)):
        return None
    tags = entry["tags"] if isinstance(entry.get("tags"), list) else []
    language = text(entry, "language") or next(
        (known for known in ("python", "manifest-only") if f"language:{known}" in tags), "")
    is_package = language == "python" and member(entry, "remoteRegistries", "pypi", "enabled") is True
    cdk_image = CDK_IMAGE.fullmatch(text(entry, "connectorBuildOptions", "baseImage"))
    changes = member(entry, "releases", "breakingChanges")
    return Release(
        name=name, version=version, title=text(entry, "name"), support=text(entry, "supportLevel"),
        method="manifest" if language == "manifest-only" else "package" if is_package else "image",
        package=normalized(package), cdk_version=cdk_image[1] if cdk_image else None,
        components_sha256=text(entry, "generated", "pythonComponents", "sha256"),
        breaking_changes={
            since: f"{text(change, 'message')} {text(change, 'migrationDocumentationUrl')}".strip()
            for since, change in (changes.items() if isinstance(changes, dict) else ()) if VERSION.fullmatch(since)})


def add_registry_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--registry", metavar="URL",
                        default=os.environ.get("MILLRACE_CONNECTOR_REGISTRY") or DEFAULT_URL,
                        help=f"Airbyte's registry or a mirror (default: MILLRACE_CONNECTOR_REGISTRY or {DEFAULT_URL})")


class Registry:
    """Sends no request until a method needs one, and downloads the index at most once."""

    def __init__(self, url: str) -> None:
        if not re.fullmatch(r"https?://[^\s/@?#]+(/[^\s?#]*)?", url):
            raise InstallError("the registry's address is not an HTTP or HTTPS URL without credentials and a query",
                               f"Set --registry or MILLRACE_CONNECTOR_REGISTRY to a URL such as {DEFAULT_URL}.",
                               os.EX_USAGE)
        self._url = url.rstrip("/")
        self._index: Download | None = None
        self._releases: dict[str, Release] | None = None

    def prefetch(self) -> Download:
        self._index = self._index or Download(f"{self._url}/registries/v0/oss_registry.json", INDEX_BYTES_MAX)
        return self._index

    def releases(self, seconds_max: float = SECONDS_MAX) -> dict[str, Release]:
        """Returns the current release of every connector, by its name."""
        if self._releases is None:
            index = self.prefetch()
            document = parsed(index.result(seconds_max))
            lists = [member(document, kind) for kind in ("sources", "destinations")]
            if not all(isinstance(entries, list) for entries in lists):
                raise InstallError(f"{index.url} is missing or is not a connector registry", HINT, os.EX_UNAVAILABLE)
            found = (parse_release(entry) for entries in lists for entry in entries)
            self._releases = {release.name: release for release in found if release}
        return self._releases

    def release(self, name: str, version: str | None = None) -> Release:
        """Returns the given version of a connector, or the current one."""
        current = self.releases().get(name)
        if not current:
            similar = difflib.get_close_matches(name, list(self.releases()), cutoff=0.85)
            raise InstallError(f"the registry has no connector '{name}'",
                               (f"Similar names: {', '.join(similar)}. " if similar else "")
                               + "Find a connector with `millrace connectors search TEXT`.", os.EX_USAGE)
        if version in (None, current.version):
            return current
        release = parse_release(parsed(self._file(name, str(version), "oss.json")))
        if not release or (release.name, release.version) != (name, version):
            raise InstallError(f"the registry has no version {version} of {name}",
                               f"Its current version is {current.version}.", os.EX_USAGE)
        return release

    def release_of_package(self, package: str, seconds_max: float = SECONDS_MAX) -> Release | None:
        """Returns the current release of the connector that is or was published as this PyPI package."""
        return next((release for release in self.releases(seconds_max).values()
                     if release.package == normalized(package)), None)

    def manifest(self, release: Release) -> bytes:
        content = self._file(release.name, release.version, "manifest.yaml")
        if not content:
            raise InstallError(f"the registry has no manifest for {release.name} {release.version}",
                               "Install another version, or the connector's image with --image.")
        return content

    def components(self, release: Release) -> bytes | None:
        """Returns the manifest's components.py if it has one, after checking any checksum that the registry has."""
        subject, hint = f"components.zip of {release.name} {release.version}", "Retry, or install another version."
        archive = self._file(release.name, release.version, "components.zip")
        if archive is None:
            if release.components_sha256:
                raise InstallError(f"the registry lacks the file {subject}", hint)
            return None
        expected = release.components_sha256.encode() or self._file(
            release.name, release.version, "components.zip.sha256")
        digest = hashlib.sha256(archive)
        if expected is not None and expected.strip() not in (base64.b64encode(digest.digest()),
                                                             digest.hexdigest().encode()):
            raise InstallError(f"{subject} does not match its SHA-256 checksum", hint)
        # RuntimeError is raised for encrypted members and unknown compression methods.
        with contextlib.suppress(zipfile.BadZipFile, KeyError, zlib.error, EOFError, RuntimeError), \
                zipfile.ZipFile(io.BytesIO(archive)) as files, files.open("components.py") as file:
            content = file.read(FILE_BYTES_MAX + 1)
            if len(content) <= FILE_BYTES_MAX:
                return content
        raise InstallError(f"{subject} contains no readable components.py of at most {FILE_BYTES_MAX} bytes", hint)

    def _file(self, name: str, version: str, file: str) -> bytes | None:
        return Download(f"{self._url}/metadata/{PUBLISHER}{name}/{version}/{file}", FILE_BYTES_MAX).result()


def parsed(content: bytes | None) -> Any:
    try:
        return json.loads(content or b"")
    except (ValueError, RecursionError):
        return None
