"""Packages as people use them: installed, upgraded, removed and purged in an empty Debian, or unpacked anywhere."""

from __future__ import annotations

import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
from collections.abc import Callable

import pytest

from debian import ROOT, Debian, tree

LOAD = pathlib.Path(__file__).with_name("load.py")
DEBIANS = ["bookworm", "trixie"]
DEFAULT_TYPES = ["source-mysql", "source-postgres"]
GLIBC = ["lib64/ld-linux*", "lib/ld-linux*", "usr/lib/*-linux-gnu/lib[cm].so.6", "usr/lib/*-linux-gnu/libresolv.so.2"]
URL = "http://127.0.0.1:8420"
# Nobody answers there; it goes on trying while this looks.
CLUSTER = "{program} serve --data /tmp/one --node one --store nats://127.0.0.1:1/one"
LOADS = CLUSTER + """ & until grep -q {library} /proc/$!/maps; do kill -0 $!; done; kill $!"""


def first_minute(run: Callable[[str], str]) -> None:
    """What the README begins with, and what it says that comes of it."""
    pages = (ROOT / "README.md").read_text(encoding="utf-8")
    steps = re.findall(r"<!-- run, expect: (.*?) -->\n```sh\n(.*?)\n```", pages)
    assert len(steps) >= 3
    for expected, command in steps:
        answer = run(command)
        for part in expected.split(" && "):
            assert part in answer, command


def next_version(package: pathlib.Path, folder: pathlib.Path) -> pathlib.Path:
    """The same package as another version."""
    files = folder / "next"
    subprocess.run(["dpkg-deb", "--raw-extract", package, files], check=True)
    control = files / "DEBIAN/control"
    control.write_text(re.sub(r"(?m)^(Version: .*)", r"\1+next", control.read_text()))
    made = folder / "next.deb"
    subprocess.run(
        ["dpkg-deb", "--root-owner-group", "-Znone", "--build", files, made], check=True, stdout=subprocess.DEVNULL)
    return made


@pytest.mark.long
@pytest.mark.parametrize("release", DEBIANS)
def test_install_upgrade_remove(
        packages: dict[str, pathlib.Path], machine: Callable[[str], Debian], release: str, tmp_path: pathlib.Path
) -> None:
    empty = machine(release)
    empty.place(packages["deb"], "root/millrace.deb")
    empty.place(next_version(packages["deb"], tmp_path), "root/next.deb")
    # Once it runs, it reaches nobody.
    empty.before("apt-get update; apt-get install --download-only --yes --no-install-recommends /root/millrace.deb")
    with empty as debian:
        debian.run("apt-get install --yes --no-install-recommends /root/millrace.deb")
        debian.wait("systemctl is-active millrace")
        first_minute(debian.curl)
        assert "libnats" not in debian.run("dpkg --list"), "it has its own"
        debian.run(LOADS.format(program="millrace", library="/usr/lib/millrace/libnats"))
        debian.run("bash -c '. /usr/share/bash-completion/completions/millrace; complete -p millrace'")

        # An upgrade in the middle of appends, with settings of one's own.
        settings = '{"listen": "127.0.0.1:8420", "heartbeat": "7s"}'
        debian.run(f"echo '{settings}' >/etc/millrace/millrace.json")
        debian.curl(f"curl -sfX PUT {URL}/v1/streams/load")
        load = debian.near(sys.executable, LOAD)
        started = "systemctl show --property MainPID millrace"
        before = debian.run(started)
        debian.run("apt-get install --yes /root/next.deb")
        debian.wait("systemctl is-active millrace")
        assert debian.run(started) != before
        debian.run("sleep 0.3")
        load.send_signal(signal.SIGTERM)
        appended = json.loads(load.communicate()[0])
        print(f"{release}: {appended['count']} appends, the longest waited {appended['longest']:.2f} s")
        read = debian.curl(f"curl -sf '{URL}/v1/streams/load/records?limit=10000'")
        values = [record["value"] for record in json.loads(read)["records"]]
        assert values == list(range(appended["count"]))
        assert debian.run("cat /etc/millrace/millrace.json").strip() == settings

        # What was stopped on purpose is not started by an upgrade.
        debian.run("systemctl stop millrace; apt-get install --yes --reinstall /root/next.deb")
        assert debian.try_to("systemctl is-active millrace").returncode

        # Removed, its data stay, and are there when it comes back.
        debian.run("apt-get remove --yes millrace")
        assert debian.run("ls /var/lib/millrace/catalog.db /etc/millrace/millrace.json")
        debian.run("apt-get install --yes --no-install-recommends /root/millrace.deb")
        debian.wait("systemctl is-active millrace")
        assert '"orders"' in debian.curl(f"curl -sf {URL}/v1/streams")
        debian.run("apt-get purge --yes millrace")
        assert debian.run("find / -xdev -name '*millrace*' -not -path '/root/*' -not -path '/proc/*' "
                          "-not -path '/sys/*' -not -path '/var/log/journal/*'").split() == []


@pytest.mark.long
def test_a_backup_is_restored_with_the_commands_of_the_manual(
        packages: dict[str, pathlib.Path], machine: Callable[[str], Debian]) -> None:
    manual = (ROOT / "docs/backup.md").read_text(encoding="utf-8")
    procedure = re.findall(r"```sh\n(.*?)```", manual.partition("\n## Restore\n")[2], re.DOTALL)[0]
    orders = f"{URL}/v1/streams/orders"
    empty = machine("bookworm")
    empty.place(packages["deb"], "root/millrace.deb")
    empty.before("apt-get update; apt-get install --yes --no-install-recommends sudo; "
                 "apt-get install --download-only --yes --no-install-recommends /root/millrace.deb")
    with empty as debian:
        def values() -> list[int]:
            return [record["value"] for record in json.loads(debian.curl(f"curl -s {orders}/records"))["records"]]

        debian.run("apt-get install --yes --no-install-recommends /root/millrace.deb; useradd --create-home operator1")
        debian.run("echo 'operator1 ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/operator1")
        debian.wait("systemctl is-active millrace")
        debian.curl(f"curl -sfX PUT {orders}; curl -sf {orders}/records --json 1")
        debian.run("su --login operator1 --command 'millrace backup backup.tar'")
        debian.curl(f"curl -sf {orders}/records --json 2")
        assert values() == [1, 2]

        debian.run(f"su --login operator1 --command {shlex.quote('set -e; ' + procedure)}")
        assert values() == [1]
        debian.curl(f"curl -sf {orders}/records --json 3")
        debian.run("systemctl restart millrace")
        assert values() == [1, 3]
        assert json.loads(debian.curl(f"curl -s {URL}/v1/problems"))["items"] == []
        debian.run("millrace verify /var/lib/private/millrace.old")


@pytest.mark.parametrize("release", ["here", *(pytest.param(name, marks=pytest.mark.long) for name in DEBIANS)])
def test_the_archive_needs_glibc_alone(
        packages: dict[str, pathlib.Path], root: None, release: str, tmp_path: pathlib.Path) -> None:
    system = pathlib.Path("/") if release == "here" else tree(release)
    with tarfile.open(packages["archive"]) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)  # Python 3.11.2 has no filters.
        archive.extractall(tmp_path)
    next(tmp_path.iterdir()).rename(tmp_path / "millrace")
    for name in ("dev", "proc", "tmp"):
        (tmp_path / name).mkdir()
    (tmp_path / "dev/null").touch()
    for pattern in GLIBC:
        for file in system.glob(pattern):
            target = tmp_path / file.relative_to(system)
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, target)
    (tmp_path / "lib").symlink_to("usr/lib")

    def run(command: str) -> str:
        """With a server, in a network of its own."""
        return subprocess.run(
            ["unshare", "--mount-proc", "--net", "--pid", "--fork", "--kill-child", "bash", "-ec", f"""
ip link set lo up
mount -t proc proc {tmp_path}/proc
mount --bind /dev/null {tmp_path}/dev/null
chroot {tmp_path} /millrace/millrace serve --data /data 2>{tmp_path}/log &
server=$!
curl -s --retry 100 --retry-connrefused --retry-delay 1 localhost:8420/readyz >{tmp_path}/ready
{command}
kill $server
wait $server"""], stdout=subprocess.PIPE, text=True, check=True).stdout

    first_minute(run)
    program = f"chroot {tmp_path} /millrace/millrace"
    run(LOADS.format(program=program, library="/millrace/lib/libnats"))
    for library in tmp_path.glob("millrace/lib/libnats*"):
        library.unlink()
    refused = run(CLUSTER.format(program=program) + " 2>&1 || true")
    assert "a cluster requires libnats" in refused and "install" in refused


def test_both_packages_contain_the_connectors(packages: dict[str, pathlib.Path], tmp_path: pathlib.Path) -> None:
    subprocess.run(["dpkg-deb", "--extract", packages["deb"], tmp_path], check=True)
    with tarfile.open(packages["archive"]) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)  # Python 3.11.2 has no filters.
        archive.extractall(tmp_path)
    assert (tmp_path / "etc/millrace/connectors").is_dir()
    for program in (tmp_path / "usr/bin/millrace", next(tmp_path.glob("millrace-*/millrace"))):
        with socket.socket() as refusing:
            refusing.bind(("127.0.0.1", 0))
            variables = {**{name: value for name, value in os.environ.items() if not name.startswith("MILLRACE_")},
                         "MILLRACE_CONNECTOR_REGISTRY": f"http://127.0.0.1:{refusing.getsockname()[1]}"}
            for arguments, code in ((["install", "destination-sqlite==1"], 64), (["search", "sqlite"], 69),
                                    (["upgrade", "destination-sqlite", "--connectors", tmp_path], 64)):
                done = subprocess.run(
                    [program, "connectors", *arguments], capture_output=True, text=True, env=variables)
                assert done.returncode == code and "destination-sqlite" in done.stdout + done.stderr
    assert not list(tmp_path.rglob("__pycache__"))
    for directory in (tmp_path / "usr/share/millrace/connectors", next(tmp_path.glob("millrace-*/connectors"))):
        for name in DEFAULT_TYPES:
            assert json.loads(subprocess.check_output([directory / "bin" / name, "spec"]))["type"] == "SPEC"


def test_the_archive_serves_with_the_default_types(packages: dict[str, pathlib.Path], tmp_path: pathlib.Path) -> None:
    subprocess.run(["tar", "xzf", packages["archive"], "-C", tmp_path], check=True)
    [archive] = tmp_path.iterdir()
    settings = json.loads(subprocess.check_output([archive / "serve", "--print-config"]))
    assert settings["connectors"] == str(archive / "types")
    for name in DEFAULT_TYPES:
        [program] = json.loads((archive / f"types/{name}.json").read_text())["command"]
        assert os.access(archive / "types" / program, os.X_OK)


def test_the_default_types_yield_to_the_operators_changes(tmp_path: pathlib.Path) -> None:
    def types_after(action: str) -> dict[str, str]:
        subprocess.run([ROOT / "deploy/packages/default-types", action, tmp_path], check=True)
        return {file.stem: file.read_text() for file in tmp_path.glob("*.json")}

    (tmp_path / "source-mysql.json").write_text("own")
    added = types_after("add")
    assert added["source-mysql"] == "own" and json.loads(added["source-postgres"])["command"]
    assert types_after("remove") == {"source-mysql": "own"}
    assert types_after("add") == added
    (tmp_path / "source-postgres.json").unlink()
    assert types_after("add") == types_after("remove") == types_after("add") == {"source-mysql": "own"}


@pytest.mark.long
@pytest.mark.parametrize("release", DEBIANS)
def test_the_service_captures_a_database_without_an_earlier_step(
        packages: dict[str, pathlib.Path], machine: Callable[[str], Debian], release: str) -> None:
    empty = machine(release)
    empty.place(packages["deb"], "root/millrace.deb")
    empty.before("apt-get update; "
                 "apt-get install --download-only --yes --no-install-recommends /root/millrace.deb postgresql")
    with empty as debian:
        def execute(*statements: str) -> None:
            debian.run(shlex.join(["runuser", "-u", "postgres", "--", "psql", *(f"-c{text}" for text in statements)]))

        debian.run("LANG=C.UTF-8 apt-get install --yes --no-install-recommends /root/millrace.deb postgresql")
        debian.wait("systemctl is-active millrace && pg_isready")
        execute("ALTER SYSTEM SET wal_level = logical", "ALTER USER postgres PASSWORD 'secret'",
                "CREATE TABLE loaves (name text PRIMARY KEY)", "INSERT INTO loaves VALUES ('rye')")
        debian.run("systemctl restart 'postgresql@*'; millrace capture postgres://postgres:secret@127.0.0.1/postgres")
        execute("INSERT INTO loaves VALUES ('oat')")
        debian.wait("""millrace sql --json 'SELECT count(*) AS loaves FROM loaves' | grep '"loaves":2'""")
        assert "connectionSpecification" in debian.run("/usr/share/millrace/connectors/bin/source-mysql spec")


def test_nothing_names_where_it_was_built(packages: dict[str, pathlib.Path], tmp_path: pathlib.Path) -> None:
    subprocess.run(["dpkg-deb", "--raw-extract", packages["deb"], tmp_path / "deb"], check=True)
    with tarfile.open(packages["archive"]) as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)  # Python 3.11.2 has no filters.
        archive.extractall(tmp_path)
    names = [str(ROOT).encode(), str(pathlib.Path.home()).encode() + b"/"]
    for file in filter(pathlib.Path.is_file, tmp_path.rglob("*")):
        content = file.read_bytes()
        for name in names:
            at = content.find(name)
            assert at < 0, f"{file}: {content[at - 20:at + 100]!r}"
