#!/usr/bin/env python3
"""Packages the release build into .build/packages, as a Debian package and as an archive for other Linux systems.

Usage: scripts/package.py [deb] [archive]     (both by default)

The version, the manual page and the shell completions are generated from the binary. The packages are reproducible: all
files get the timestamp SOURCE_DATE_EPOCH, which defaults to the time of the last commit. DEBFULLNAME and DEBEMAIL set
the package maintainer.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
import zipfile

from manual import manual_page

ROOT = pathlib.Path(__file__).resolve().parents[1]
BINARY = pathlib.Path(os.environ.get("MILLRACE_BINARY", ROOT / ".build/release/millrace"))
PACKAGES = ROOT / ".build/packages"
DEPLOY = ROOT / "deploy/packages"
CONNECTOR_TYPES = "etc/millrace/connectors"
LAUNCHER = "usr/lib/millrace/with-connectors"
DEFAULT_TYPES = ("source-mysql", "source-postgres")
PYTHON_DEPENDS = "python3 (>= 3.10), python3-cryptography, libpq5"
"""What the default types need in addition to deploy/packages/libraries.txt."""
CODEMIRROR = "libjs-codemirror"  # The binary embeds files of this package.
COMPLETIONS = {
    "bash": "usr/share/bash-completion/completions/millrace",
    "zsh": "usr/share/zsh/vendor-completions/_millrace",
    "fish": "usr/share/fish/vendor_completions.d/millrace.fish",
}
PROGRAMS = {
    "dpkg-deb": "dpkg", "dpkg-shlibdeps": "dpkg-dev", "patchelf": "patchelf", "strip": "binutils", "ldd": "libc-bin",
}
"""What is called here, and Debian's package that has it."""
OF_GLIBC = re.compile(r"(ld-linux.*|lib(c|m|dl|rt|pthread|resolv|util|anl|nsl))\.so\.\d+")
"""Belongs to the system that runs the program, and has to fit its loader."""


def licence(package: str) -> bytes:
    return pathlib.Path("/usr/share/doc", package, "copyright").read_bytes()


def output(*command: str | pathlib.Path, cwd: pathlib.Path = ROOT) -> str:
    return subprocess.run(command, cwd=cwd, check=True, stdout=subprocess.PIPE, text=True).stdout


def epoch() -> int:
    if said := os.environ.get("SOURCE_DATE_EPOCH"):
        return int(said)
    committed = subprocess.run(["git", "log", "-1", "--format=%ct"], cwd=ROOT, capture_output=True, text=True)
    return int(committed.stdout) if committed.returncode == 0 else int(BINARY.stat().st_mtime)


def python_libraries() -> list[pathlib.Path]:
    """Returns the wheels of deploy/packages/libraries.txt, which are downloaded once."""
    requirements = DEPLOY / "libraries.txt"
    cache = ROOT / ".build/wheels" / hashlib.sha256(requirements.read_bytes()).hexdigest()[:16]
    if not cache.exists():
        cache.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=cache.parent) as folder:
            output(sys.executable, "-m", "venv", f"{folder}/venv")
            output(f"{folder}/venv/bin/python", "-m", "pip", "download", "--disable-pip-version-check", "--no-deps",
                   "--only-binary=:all:", "--require-hashes", "-r", requirements, "--dest", f"{folder}/wheels")
            os.rename(f"{folder}/wheels", cache)
    return sorted(cache.glob("*.whl"))


class Tree:
    """A folder in the making, whose files all get the same times and owner."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.folder = folder

    def write(self, name: str, content: str | bytes, mode: int = 0o644) -> pathlib.Path:
        path = self.folder / name
        # Made under whatever umask, read by everybody.
        for parent in reversed(path.relative_to(self.folder).parents):
            (self.folder / parent).mkdir(exist_ok=True)
            (self.folder / parent).chmod(0o755)
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        path.chmod(mode)
        return path

    def compress(self, name: str, content: str) -> None:
        self.write(f"{name}.gz", gzip.compress(content.encode(), 9, mtime=0))

    @property
    def kilobytes(self) -> int:
        return sum(-(-path.stat().st_size // 1024) or 1 for path in self.folder.rglob("*"))


class Package:
    """What both kinds have in common."""

    def __init__(self) -> None:
        self.version = output(BINARY, "--version").split()[-1]
        self.architecture = output("dpkg", "--print-architecture").strip()
        self.time = epoch()
        self.manual = manual_page(json.loads(output(BINARY, "--experimental-dump-help")), self.version, self.time)
        self.completions = {shell: completion(shell) for shell in COMPLETIONS}
        self.unit = (ROOT / "deploy/systemd/millrace.service").read_text(encoding="utf-8")

        # The one whose headers the binary was compiled with, under the name that CNats/loader.c looks for.
        release = output("pkg-config", "--modversion", "libnats").strip().rpartition(".")[0]
        self.nats = pathlib.Path(
            output("pkg-config", "--variable=libdir", "libnats").strip(), f"libnats.so.{release}")

    def program(self, tree: Tree, name: str) -> pathlib.Path:
        program = tree.write(name, BINARY.read_bytes(), 0o755)
        # What is left out tells a debugger the lines; the build has it.
        output("strip", "--remove-section=.comment", "--remove-section=.note", program)
        # Swift's tools have it look where the program is.
        output("patchelf", "--remove-rpath", program)
        return program

    def connectors(self, tree: Tree, name: str, python: str) -> None:
        """Adds the installer, the included connectors, and the programs and libraries of the default types."""
        root = ROOT / "connectors"
        sources = [path for path in root.glob("src/millrace_connectors/**/*") if path.suffix in (".py", ".json", ".md")]
        installer = [*root.glob("*.py"), *root.glob("installer/*.py")]
        for path in (*installer, root / "pyproject.toml", root / "README.md", *sources):
            tree.write(f"{name}/{path.relative_to(root)}", path.read_bytes())
        for connector in DEFAULT_TYPES:
            script = f'#!/bin/sh\nexec {python} -I "${{0%/*}}/../run_included.py" {connector} "$@"\n'
            tree.write(f"{name}/bin/{connector}", script, 0o755)
        for path in python_libraries():
            with zipfile.ZipFile(path) as wheel:
                for member in filter(lambda member: not member.endswith("/"), wheel.namelist()):
                    tree.write(f"{name}/libraries/{member}", wheel.read(member))

    def example(self, tree: Tree, name: str) -> None:
        """Adds the tutorial's application, so that the tutorial needs no checkout."""
        for path in filter(lambda path: path.suffix in (".py", ".html", ".csv"), (ROOT / "examples/shop").iterdir()):
            tree.write(f"{name}/{path.name}", path.read_bytes())

    def deb(self, folder: pathlib.Path) -> pathlib.Path:
        tree = Tree(folder / "deb")
        program = self.program(tree, "usr/bin/millrace")
        nats = tree.write(f"usr/lib/millrace/{self.nats.name}", self.nats.read_bytes())
        tree.write("usr/lib/systemd/system/millrace.service", packaged(self.unit))
        tree.write("etc/millrace/millrace.json", (DEPLOY / "millrace.json").read_bytes())
        (tree.folder / CONNECTOR_TYPES).mkdir()
        (tree.folder / CONNECTOR_TYPES).chmod(0o755)
        tree.write(LAUNCHER, (DEPLOY / "with-connectors").read_bytes(), 0o755)
        tree.write("usr/lib/millrace/default-types", (DEPLOY / "default-types").read_bytes(), 0o755)
        self.connectors(tree, "usr/share/millrace/connectors", "/usr/bin/python3")
        self.example(tree, "usr/share/millrace/examples/shop")
        for shell, place in COMPLETIONS.items():
            tree.write(place, self.completions[shell])
        tree.compress("usr/share/man/man1/millrace.1", self.manual)
        expat = next(part for part in licence(CODEMIRROR).split(b"\n\n") if part.startswith(b"License: Expat\n"))
        tree.write("usr/share/doc/millrace/copyright", (DEPLOY / "copyright").read_bytes() + b"\n" + expat + b"\n")
        maintainer = "{} <{}>".format(
            os.environ.get("DEBFULLNAME", "Millrace maintainers"),
            os.environ.get("DEBEMAIL", "maintainers@millrace.invalid"))
        stamp = time.strftime("%a, %d %b %Y %H:%M:%S +0000", time.gmtime(self.time))
        tree.compress(
            "usr/share/doc/millrace/changelog",
            f"millrace ({self.version}) stable; urgency=medium\n\n"
            f"  * See CHANGELOG.md in the source repository.\n\n -- {maintainer}  {stamp}\n")
        fields = {
            "version": self.version, "architecture": self.architecture, "maintainer": maintainer,
            "kilobytes": tree.kilobytes,
            "depends": f"{depends(program, nats)}, ca-certificates, tzdata, {PYTHON_DEPENDS}",
        }
        files = [path for path in sorted(tree.folder.rglob("*")) if path.is_file()]
        sums = output("md5sum", *(path.relative_to(tree.folder) for path in files), cwd=tree.folder)
        tree.write("DEBIAN/control", (DEPLOY / "control").read_text(encoding="utf-8").format(**fields))
        tree.write("DEBIAN/conffiles", "/etc/millrace/millrace.json\n")
        tree.write("DEBIAN/md5sums", "".join(
            line + "\n" for line in sums.splitlines() if "  etc/" not in line))
        for script in ("preinst", "postinst", "prerm", "postrm"):
            tree.write(f"DEBIAN/{script}", (DEPLOY / script).read_bytes(), 0o755)
        package = PACKAGES / f"millrace_{self.version}_{self.architecture}.deb"
        for path in tree.folder.rglob("*"):
            os.utime(path, (self.time, self.time))
        # The level that dpkg takes by itself costs five times the time, for a tenth less.
        subprocess.run(
            ["dpkg-deb", "--root-owner-group", "-Zxz", "-z1", "--build", tree.folder, package], check=True,
            env={**os.environ, "SOURCE_DATE_EPOCH": str(self.time)}, stdout=subprocess.DEVNULL)
        return package

    def archive(self, folder: pathlib.Path) -> pathlib.Path:
        name = f"millrace-{self.version}-linux-{os.uname().machine}"
        tree = Tree(folder / name)
        program = self.program(tree, "millrace")
        # Also where libraries need others.
        output("patchelf", "--force-rpath", "--set-rpath", "$ORIGIN/lib", program)
        files = [self.nats, *libraries(program, self.nats)]
        for file in files:
            tree.write(f"lib/{file.name}", file.read_bytes())
        # Debian 12 knows some by the /lib that is a link now.
        owners = output("dpkg", "--search", *(f"*/{file.resolve().name}" for file in files))
        for package in {line.partition(":")[0] for line in owners.splitlines()} | {CODEMIRROR}:
            tree.write(f"lib/licenses/{package}", licence(package))
        tree.write("LICENSE", (ROOT / "LICENSE").read_bytes())
        self.connectors(tree, "connectors", "python3")
        for connector in DEFAULT_TYPES:
            tree.write(f"types/{connector}.json", json.dumps({"command": [f"../connectors/bin/{connector}"]}) + "\n")
        tree.write("lib/with-connectors", (DEPLOY / "with-connectors").read_bytes(), 0o755)
        tree.write("serve", (DEPLOY / "serve").read_bytes(), 0o755)
        self.example(tree, "examples/shop")
        tree.write("millrace.1", self.manual)
        tree.write("millrace.service", self.unit)
        for shell, script in self.completions.items():
            tree.write(f"completions/millrace.{shell}", script)
        package = PACKAGES / f"{name}.tar.gz"
        with tarfile.open(fileobj=(content := io.BytesIO()), mode="w", format=tarfile.GNU_FORMAT) as made:
            for path in [tree.folder, *sorted(tree.folder.rglob("*"))]:
                made.add(path, path.relative_to(folder), recursive=False, filter=self.anonymous)
        package.write_bytes(gzip.compress(content.getvalue(), 6, mtime=self.time))
        return package

    def anonymous(self, member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = 0
        member.uname = member.gname = "root"
        member.mtime = self.time
        return member


def completion(shell: str) -> str:
    """What a shell reads, not what it runs."""
    return re.sub(r"^#!.*\n", "", output(BINARY, "--generate-completion-script", shell))


def packaged(unit: str) -> str:
    """Returns the unit with the package's paths and default connector directory, and without the manual steps."""
    start = unit.index("[Unit]")
    home = "# Connectors need a home directory. Without libnss-systemd, the dynamic user has none.\nEnvironment=HOME=/"
    return unit[start:].replace(
        "ExecStart=/usr/local/bin/", f"{home}\nExecStart=/{LAUNCHER} /{CONNECTOR_TYPES} /usr/bin/")


def depends(*files: pathlib.Path) -> str:
    """Debian's packages that have the libraries of the files, in the versions that their symbols need."""
    with tempfile.TemporaryDirectory() as folder:
        # It asks for a source package, and remarks that the files are in none.
        source = pathlib.Path(folder, "debian/control")
        source.parent.mkdir()
        source.write_text("Source: millrace\n\nPackage: millrace\nArchitecture: any\n", encoding="utf-8")
        found = subprocess.run(
            ["dpkg-shlibdeps", "-O", *(f"-e{file}" for file in files)], cwd=folder, check=True, text=True,
            stdout=subprocess.PIPE, stderr=subprocess.DEVNULL).stdout
    return found.strip().removeprefix("shlibs:Depends=")


def libraries(*files: pathlib.Path) -> list[pathlib.Path]:
    """What the files need to start, but for glibc, under the names by which it is looked for."""
    found: dict[str, pathlib.Path] = {}
    for file in files:
        for name, path in re.findall(r"^\s*(\S+) => (/\S+)", output("ldd", file), re.MULTILINE):
            if not OF_GLIBC.fullmatch(name):
                found[name] = pathlib.Path(path)
    return [found[name] for name in sorted(found)]


def main() -> int:
    kinds = sys.argv[1:] or ["deb", "archive"]
    if unknown := set(kinds) - {"deb", "archive"}:
        print(f"Unknown package type: {' '.join(unknown)}\n\n{__doc__}", file=sys.stderr)
        return 64
    if missing := [package for program, package in PROGRAMS.items() if not shutil.which(program)]:
        print(f"Required packaging tools are missing. Run: apt-get install {' '.join(missing)}", file=sys.stderr)
        return 1
    PACKAGES.mkdir(parents=True, exist_ok=True)
    package = Package()
    for kind in kinds:
        for former in PACKAGES.glob({"deb": "*.deb", "archive": "*.tar.gz"}[kind]):
            former.unlink()
    with tempfile.TemporaryDirectory(dir=PACKAGES) as folder:
        for kind in kinds:
            made = getattr(package, kind)(pathlib.Path(folder))
            print(f"{os.path.relpath(made)}: {made.stat().st_size / 1e6:.1f} MB")
    return 0


if __name__ == "__main__":
    sys.exit(main())
