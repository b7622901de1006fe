#!/usr/bin/env python3
"""Builds every file of a release from the release binary (`make release`). It publishes nothing.

The output directory is replaced only after all files have been built, so it never holds a partial release.
"""

from __future__ import annotations

import argparse
import gzip
import hashlib
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile

import bundled
from package import BINARY, PACKAGES, ROOT, epoch, output

DIST = ROOT / ".build/dist"
CHART = ROOT / "deploy/helm/millrace"
PYTHON_BUILD = "build==1.6.1"
IMAGE = "docker.io/library/millrace"
"""The full form of `millrace`. Podman would add `localhost/` to the short one, which Docker then could not find."""


class Refused(Exception):
    """The release cannot be built until the user has changed something."""


def checked_version(tag: str) -> str:
    """Returns the binary's version, which the chart and the Git tag must also have."""
    version = output(BINARY, "--version").split()[-1]
    if tag and tag.removeprefix("v") != version:
        raise Refused(f"The tag is {tag}, but the binary's version is {version}. Correct the tag or the version.")
    chart = dict(re.findall(r"^(\w+): (\S+)$", (CHART / "Chart.yaml").read_text(encoding="utf-8"), re.MULTILINE))
    for field in ("version", "appVersion"):
        if chart[field] != version:
            raise Refused(f"The chart's {field} is {chart[field]}. Set it to {version} in {CHART}/Chart.yaml.")
    return version


def copy_tracked(source: pathlib.Path, target: pathlib.Path) -> pathlib.Path:
    """Copies the files that Git tracks, so that build products and local files stay out. Links become files."""
    for name in filter(None, output("git", "ls-files", "-z", cwd=source).split("\0")):
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(source / name, target / name)
    return target


def pack(folder: pathlib.Path, target: pathlib.Path) -> None:
    """Writes a reproducible archive of the folder's files, under the top-level directory `millrace`."""
    time = epoch()
    with gzip.GzipFile(target, "wb", mtime=time) as file, tarfile.open(fileobj=file, mode="w") as archive:
        for path in sorted(filter(pathlib.Path.is_file, folder.rglob("*"))):
            member = tarfile.TarInfo(f"millrace/{path.relative_to(folder)}")
            member.size, member.mtime = path.stat().st_size, time
            with path.open("rb") as content:
                archive.addfile(member, content)


def client_sources(name: str, work: pathlib.Path) -> pathlib.Path:
    sources = copy_tracked(ROOT / "clients" / name, work / pathlib.Path(name).parts[0])
    shutil.copyfile(ROOT / "LICENSE", sources / "LICENSE")
    return sources


def python_client(work: pathlib.Path, dist: pathlib.Path) -> None:
    """Builds the source distribution, and the wheel from it."""
    python = work / "venv/bin/python"
    output(sys.executable, "-m", "venv", work / "venv")
    output(python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", PYTHON_BUILD)
    sources = client_sources("python", work)
    shutil.rmtree(sources / "tests")  # They need the rest of the repository.
    subprocess.run([python, "-m", "build", "--outdir", dist, sources], check=True, text=True,
                   stdout=subprocess.PIPE, stderr=subprocess.STDOUT)


def typescript_client(work: pathlib.Path, dist: pathlib.Path) -> None:
    sources = client_sources("typescript", work)
    name = output("npm", "pack", "--silent", "--offline", "--cache", work / "npm", cwd=sources).strip()
    # The name that npm chooses has the same form as that of a Helm chart.
    shutil.move(sources / name, dist / name.replace("millrace-", "millrace-typescript-"))


def erlang_client(work: pathlib.Path, dist: pathlib.Path) -> None:
    sources = client_sources("erlang/millrace", work)
    version = re.findall(r'\{vsn, "(.+?)"\}', (sources / "src/millrace.app.src").read_text(encoding="utf-8"))[0]
    pack(sources, dist / f"millrace-erlang-{version}.tar.gz")


def image(deb: pathlib.Path, version: str, engine: str, base: str, work: pathlib.Path, target: pathlib.Path) -> None:
    """Builds the image from this release's Debian package, and saves it for `docker load`."""
    context = work / "image"
    (context / ".build/packages").mkdir(parents=True)
    shutil.copy(deb, context / ".build/packages")
    shutil.copy(ROOT / "Dockerfile", context)
    tags = [f"{IMAGE}:{version}", f"{IMAGE}:latest"]
    # The Dockerfile's first stage only passes the package on, so it does not need the large Swift image. A cached
    # layer could lack Debian's latest security updates.
    subprocess.run(
        [engine, "build", "--no-cache", f"--build-arg=SWIFT={base}", f"--build-arg=BASE={base}",
         *(f"--tag={tag}" for tag in tags), context],
        check=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        env={**os.environ, "BUILDAH_FORMAT": "docker"})  # The OCI format has no health check.
    # The file is not compressed, because Debian 12's Podman could not load it then.
    output(engine, "save", "--output", target, *tags)
    target.chmod(0o644)


def build(version: str, engine: str, base: str, work: pathlib.Path, dist: pathlib.Path) -> None:
    print("Building the Debian package and the archive.", flush=True)
    output(sys.executable, ROOT / "scripts/package.py")
    deb, archive = (
        pathlib.Path(shutil.copy(next(PACKAGES.glob(pattern)), dist)) for pattern in ("*.deb", "*.tar.gz"))

    print(f"Building the image with {engine}.", flush=True)
    saved = dist / f"millrace-image-{version}-linux-{os.uname().machine}.tar"
    image(deb, version, engine, base, work, saved)
    shutil.copyfile(ROOT / "deploy/compose/compose.yaml", dist / "compose.yaml")

    print("Building the chart and the clients.", flush=True)
    pack(copy_tracked(CHART, work / "chart"), dist / f"millrace-chart-{version}.tgz")
    for client in (python_client, typescript_client, erlang_client):
        client(work, dist)

    (dist / "libraries.tsv").write_text(bundled.table(deb, archive, saved), encoding="utf-8")
    (dist / "NOTICE.txt").write_text(bundled.notices(), encoding="utf-8")
    sums = [f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in sorted(dist.iterdir())]
    (dist / "SHA256SUMS").write_text("".join(sums), encoding="utf-8")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tag", default="", help="the Git tag of the release, which must match the binary's version")
    parser.add_argument("--engine", default="podman", help="docker or podman (default: %(default)s)")
    parser.add_argument("--base", default="docker.io/library/debian:bookworm-slim",
                        help="the Debian 12 image to build on (default: %(default)s)")
    options = parser.parse_args()
    try:
        version = checked_version(options.tag)
        DIST.parent.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="dist-", dir=DIST.parent) as name:
            work = pathlib.Path(name)
            (work / "dist").mkdir()
            build(version, options.engine, options.base, work, work / "dist")
            shutil.rmtree(DIST, ignore_errors=True)
            (work / "dist").rename(DIST)
    except subprocess.CalledProcessError as error:
        command = " ".join(map(str, error.cmd))
        print(error.stdout or "", f"This command exited with {error.returncode}: {command}", sep="\n", file=sys.stderr)
        return 1
    except (Refused, FileNotFoundError) as error:
        print(error, file=sys.stderr)
        return 1
    for file in sorted(DIST.iterdir()):
        print(f"{os.path.relpath(file)}: {file.stat().st_size / 1000:,.0f} KB")
    return 0


if __name__ == "__main__":
    sys.exit(main())
