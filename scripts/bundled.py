"""Lists the third-party libraries that the files of a release contain, with their versions."""

from __future__ import annotations

import collections
import json
import pathlib
import re
import tarfile

from package import BINARY, CODEMIRROR, DEPLOY, output

EMBEDDED_PACKAGES = ("libsqlite3-dev", CODEMIRROR)
"""The Debian packages whose code is compiled into the binary."""
DPKG_STATUS = "var/lib/dpkg/status"

Library = tuple[str, str, str]
"""The name, version and origin of a library."""


def swift_packages() -> dict[Library, pathlib.Path]:
    """Returns the checkout of each Swift package that is linked into the binary. SwiftPM also resolves unused ones."""
    products = BINARY.resolve().parent
    workspace = products.parents[1]
    objects = (products / "millrace.product/Objects.LinkFileList").read_text(encoding="utf-8")
    modules = set(re.findall(r"/(\w+)\.build/", objects))
    linked = {}
    for entry in json.loads((workspace / "workspace-state.json").read_bytes())["object"]["dependencies"]:
        checkout = workspace / "checkouts" / entry["subpath"]
        if any((checkout / "Sources" / module).is_dir() for module in modules):
            reference, state = entry["packageRef"], entry["state"]["checkoutState"]
            version = state.get("version", state["revision"])
            linked[reference["identity"], version, reference["location"].removesuffix(".git")] = checkout
    return linked


def in_binary() -> set[Library]:
    version = re.findall(r"Swift version (\S+)", output("swiftc", "-print-target-info"))[0]
    runtime = ("swift-runtime", version, "https://www.swift.org")
    return {runtime, *swift_packages(), *_installed(*EMBEDDED_PACKAGES)}


def in_archive(archive: pathlib.Path) -> set[Library]:
    """The archive has one license file for each Debian package that it took a library from."""
    with tarfile.open(archive) as files:
        paths = [pathlib.PurePosixPath(name) for name in files.getnames()]
    return _installed(*(path.name for path in paths if path.parent.match("lib/licenses")))


def in_deb(deb: pathlib.Path) -> set[Library]:
    """The package depends on the system's libraries, except for those in its private directory."""
    names = re.findall(r"usr/lib/millrace/(lib\S+\.so\S*)", output("dpkg-deb", "--contents", deb))
    owners = output("dpkg", "--search", *(f"*-linux-gnu/{name}" for name in names))
    return _installed(*(line.partition(":")[0] for line in owners.splitlines()))


def in_image(image: pathlib.Path) -> set[Library]:
    """Returns the Debian packages of a saved image, from the last layer that has dpkg's database."""
    status = ""
    with tarfile.open(image) as saved:
        for name in json.loads(_read(saved, "manifest.json"))[0]["Layers"]:
            with tarfile.open(fileobj=saved.extractfile(name)) as layer:
                for member in layer:
                    if member.name.removeprefix("./") == DPKG_STATUS:
                        status = _read(layer, member.name)
    packages = [dict(re.findall(r"^(\w+): (.*)", stanza, re.MULTILINE)) for stanza in status.split("\n\n")]
    return {(fields["Package"], fields["Version"], "Debian") for fields in packages
            if fields.get("Status", "").endswith(" installed") and fields["Package"] != "millrace"}


def table(deb: pathlib.Path, archive: pathlib.Path, image: pathlib.Path) -> str:
    """Returns tab-separated lines that name each library and the files that contain it."""
    pins = (DEPLOY / "libraries.txt").read_text(encoding="utf-8")
    wheels: list[tuple[str, str]] = re.findall(r"^(\S+)==(\S+)", pins, re.M)
    binary = in_binary() | {(name, version, "PyPI") for name, version in wheels}
    package = binary | in_deb(deb)
    contents = {"deb": package, "archive": binary | in_archive(archive), "image": package | in_image(image)}
    places = collections.defaultdict(list)
    for place, libraries in contents.items():
        for library in libraries:
            places[library].append(place)
    rows = [("name", "version", "origin", "included_in")]
    rows += [(*library, ",".join(places[library])) for library in sorted(places)]
    return "".join("\t".join(row) + "\n" for row in rows)


def notices() -> str:
    """Returns the NOTICE files of the linked Swift packages, which the Apache License requires with a binary."""
    return "\n".join(
        f"{name} {version}\n\n{file.read_text(encoding='utf-8')}"
        for (name, version, _), checkout in sorted(swift_packages().items()) for file in checkout.glob("NOTICE*"))


def _installed(*packages: str) -> set[Library]:
    lines = output("dpkg-query", "--show", "--showformat=${Package} ${Version}\n", *packages).splitlines()
    return {(name, version, "Debian") for name, version in map(str.split, lines)}


def _read(archive: tarfile.TarFile, name: str) -> str:
    file = archive.extractfile(name)
    assert file, f"{name} is not a regular file"
    return file.read().decode()
