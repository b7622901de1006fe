"""Renders user data with deploy/terraform/node, and boots it with cloud-init in a minimal Debian system."""

from __future__ import annotations

import base64
import contextlib
import gzip
import hashlib
import json
import os
import pathlib
import shutil
import stat
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from support import polling
from terraform_cli import PACKAGE, ROOT, Workspace

sys.path.append(str(ROOT / "Tests/packages"))
import secret_store  # noqa: E402
from debian import PATIENCE, Debian  # noqa: E402

pytestmark = pytest.mark.long

DISK_BYTES = 1 << 30
DISK = "/root/disk"
SECRET = "/srv/millrace/secret"
OFF = "systemctl stop millrace; systemctl kill --signal=KILL nats; systemctl stop nats"
"""Stops a cluster node quickly. A graceful shutdown of NATS would take half a minute."""


@pytest.fixture(scope="module")
def module(tmp_path_factory: pytest.TempPathFactory) -> Workspace:
    variables = {"name": "one", "nodes": {"one": "10.0.0.1"}, "millrace_package": PACKAGE}
    return Workspace(tmp_path_factory.mktemp("terraform"), "node", variables)


def render(module: Workspace, **variables: Any) -> bytes:
    """Returns the compressed user data."""
    module.check("apply", "-auto-approve", **variables)
    return base64.b64decode(module.output("user_data_base64"))


@pytest.fixture(scope="module")
def packages() -> dict[str, pathlib.Path]:
    built = subprocess.run([ROOT / "scripts/package.py", "deb"], check=True, stdout=subprocess.PIPE, text=True)
    return {"deb": ROOT / built.stdout.partition(":")[0]}


@contextlib.contextmanager
def empty_disk(file: pathlib.Path) -> Iterator[int]:
    """Yields the device number of an empty loop device that is backed by `file`."""
    with open(file, "wb") as disk:
        disk.truncate(DISK_BYTES)
    made = subprocess.run(["losetup", "--find", "--show", file], capture_output=True, text=True)
    if made.returncode:
        pytest.skip(f"cannot create a loop device: {made.stderr}")
    device = made.stdout.strip()
    try:
        yield os.stat(device).st_rdev
    finally:
        subprocess.run(["losetup", "--detach", device], check=True)


def package(file: pathlib.Path) -> dict[str, str]:
    """Refers to a package in the machine image."""
    return {"url": f"file:///root/{file.name}", "sha256": hashlib.sha256(file.read_bytes()).hexdigest()}


@pytest.fixture(scope="module")
def image(packages: dict[str, pathlib.Path], tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    """A minimal Debian with cloud-init and the packages, so that the machines need no network access."""
    if os.geteuid() != 0:
        pytest.skip("booting a test system requires root")
    folder = tmp_path_factory.mktemp("image")
    made = Debian("bookworm", folder)
    settings = folder / "upper/etc/cloud/cloud.cfg.d/99.cfg"
    settings.parent.mkdir(parents=True)
    settings.write_text("datasource_list: [NoCloud, None]\nnetwork: {config: disabled}\nlocale: false\n")
    offline = folder / "upper/etc/apt/apt.conf.d/99"
    offline.parent.mkdir(parents=True)
    offline.write_text('Acquire::Retries "0";\n')
    waits = folder / "upper/etc/systemd/system/systemd-networkd-wait-online.service"
    waits.parent.mkdir(parents=True)
    waits.symlink_to("/dev/null")
    made.place(packages["deb"], f"root/{packages['deb'].name}")
    made.before("apt-get update; apt-get install --yes --no-install-recommends cloud-init e2fsprogs; "
                f"apt-get install --download-only --yes --no-install-recommends /root/{packages['deb'].name}; "
                "rm -f /etc/resolv.conf")
    return folder / "upper"


def machine(folder: pathlib.Path, image: pathlib.Path, user_data: bytes, device: int) -> Debian:
    """A machine that reads its user data from a directory, and finds its disk at DISK."""
    made = Debian("bookworm", folder)
    subprocess.run(["cp", "--archive", "--reflink=auto", f"{image}/.", folder / "upper"], check=True)
    seed = folder / "upper/var/lib/cloud/seed/nocloud"
    seed.mkdir(parents=True)
    (seed / "user-data").write_bytes(user_data)
    (seed / "meta-data").write_text(f"instance-id: {folder.name}\n")
    os.mknod(folder / "upper" / DISK.lstrip("/"), stat.S_IFBLK | 0o600, device)
    return made


def test_modules_are_formatted(module: Workspace) -> None:
    module.check("fmt", "-check", "-diff", "-recursive", "deploy/terraform")


def test_user_data_contains_the_configuration_of_the_node(module: Workspace) -> None:
    nodes = {"a": "10.0.0.1", "b": "10.0.0.2", "c": "10.0.0.3"}
    compressed = render(
        module, name="b", nodes=nodes, millrace_package=PACKAGE, nats_package=PACKAGE,
        settings={"open-metrics": "true"})
    assert len(compressed) < 12 << 10, "clouds take 16 KB, and base64 adds a third"
    head, _, body = gzip.decompress(compressed).decode().partition("\n")
    assert head == "#cloud-config"
    files = {file["path"]: file["content"] for file in json.loads(body)["write_files"]}
    config = json.loads(files["/etc/millrace-node/node.json"])
    assert (config["address"], config["nodes"]) == ("10.0.0.2", nodes)
    assert config["settings"] == {"MILLRACE_OPEN_METRICS": "true"}
    assert "sync_interval: always" in files["/etc/millrace-node/nats-server.conf"]


@pytest.mark.parametrize(("invalid", "message"), [
    ({"nodes": {"one": "10.0.0.1", "two": "10.0.0.2"}}, "three nodes or more"),
    ({"nodes": {"one": "10.0.0.256"}}, "addresses must be IPv4"),
    ({"millrace_package": {**PACKAGE, "url": "http://packages.example/millrace.deb"}}, "https://"),
    ({"settings": {"zone": "$(id)"}}, "Values must not contain"),
])
def test_invalid_variables_are_rejected(module: Workspace, invalid: dict[str, Any], message: str) -> None:
    assert message in module.plan(**invalid).error


def test_a_server_keeps_its_disk_when_its_machine_starts_again_or_is_replaced(
        packages: dict[str, pathlib.Path], image: pathlib.Path, module: Workspace, tmp_path: pathlib.Path) -> None:
    user_data = render(
        module, name="one", nodes={"one": "127.0.0.1"}, millrace_package=package(packages["deb"]), disk=DISK,
        settings={"heartbeat": "7s"})
    url = "http://127.0.0.1:8420/v1/streams/orders"
    with empty_disk(tmp_path / "disk") as device:
        first = machine(tmp_path / "first", image, user_data, device)
        with first as debian:
            debian.wait("systemctl is-active millrace")
            assert "401" in debian.curl(f"curl -s {url}")
            secret = debian.run(f"cat {SECRET}")
            curl = f"curl -sf -H 'Authorization: Bearer {secret.partition('.')[0]}'"
            debian.curl(f"{curl} -X PUT {url}; {curl} {url}/records --json 17")
            assert debian.run(f"stat -c %a {SECRET}").strip() == "600"
            debian.run("systemctl stop millrace")
        for again in (first, machine(tmp_path / "second", image, user_data, device)):
            with again as debian:
                debian.wait("systemctl is-active millrace")
                assert debian.run(f"cat {SECRET}") == secret
                assert '"value":17' in debian.curl(f"{curl} {url}/records")
                debian.run("systemctl stop millrace")


def test_three_machines_make_a_cluster_and_one_is_replaced(
        packages: dict[str, pathlib.Path], image: pathlib.Path, module: Workspace, tmp_path: pathlib.Path) -> None:
    nodes = {f"n{number}": f"10.84.0.{number}" for number in (1, 2, 3)}
    nats = nats_package(tmp_path)
    where = secret_store.where("aws", nodes["n1"], 8000)
    with contextlib.ExitStack() as stack:
        disks = {name: stack.enter_context(empty_disk(tmp_path / f"{name}.disk")) for name in nodes}

        def node(name: str, folder: str) -> Debian:
            user_data = render(
                module, name=name, nodes=nodes, disk=DISK, secret=where, millrace_package=package(packages["deb"]),
                nats_package=package(nats))
            made = machine(tmp_path / folder, image, user_data, disks[name])
            made.place(nats, f"root/{nats.name}")
            return made

        first = stack.enter_context(node("n1", "n1"))
        ip(first, "link add middle type bridge")
        ip(first, f"address add {nodes['n1']}/24 dev middle")
        ip(first, "link set middle up")
        store = first.near(sys.executable, secret_store.__file__, nodes["n1"], "8000")
        stack.callback(store.wait)
        stack.callback(store.kill)
        with node("n2", "n2") as second:
            connect(first, second, "n2", nodes["n2"])
            third = stack.enter_context(node("n3", "n3"))
            connect(first, third, "n3", nodes["n3"])
            for debian in (first, second, third):
                debian.wait("systemctl is-active millrace")
            token = first.run("cat /etc/millrace-node/admin.token").strip()
            curl = f"curl -s -H 'Authorization: Bearer {token}'"
            orders = "http://{}:8420/v1/streams/orders"
            until(first, f"{curl} -f -X PUT {orders.format(nodes['n1'])}", '"orders"')
            first.curl(f"{curl} {orders.format(nodes['n2'])}/records --json 17")
            until(first, f"{curl} {orders.format(nodes['n3'])}/records", '"value":17')
            second.run(OFF)
        # A new machine takes over the disk and the address.
        with node("n2", "again") as second:
            connect(first, second, "n2", nodes["n2"])
            second.wait("systemctl is-active millrace")
            until(first, f"{curl} {orders.format(nodes['n2'])}/records", '"value":17')
            assert second.run("cat /etc/millrace-node/admin.token").strip() == token
            for debian in (first, second, third):
                debian.run(OFF)


def until(machine: Debian, command: str, expected: str) -> None:
    """Repeats a request until the response contains `expected`, because the cluster takes time to form."""
    polling.until(
        lambda: machine.curl(command), expected, accept=lambda response: expected in response, seconds=PATIENCE,
        interval=0.5, error=AssertionError)


def nats_package(folder: pathlib.Path) -> pathlib.Path:
    """Builds a package with the layout of the official NATS package."""
    program = folder / "nats/usr/local/bin/nats-server"
    program.parent.mkdir(parents=True)
    shutil.copy(os.environ.get("NATS_SERVER") or pathlib.Path(sys.executable).with_name("nats-server"), program)
    program.chmod(0o755)
    control = folder / "nats/DEBIAN/control"
    control.parent.mkdir()
    fields = {"Package": "nats-server", "Version": "2.15.1", "Architecture": "all", "Maintainer": "nobody"}
    control.write_text("".join(f"{name}: {value}\n" for name, value in {**fields, "Description": "NATS"}.items()))
    made = folder / "nats.deb"
    subprocess.run(["dpkg-deb", "-Znone", "--build", folder / "nats", made], check=True, stdout=subprocess.DEVNULL)
    return made


def ip(machine: Debian, words: str) -> None:
    subprocess.run(["nsenter", "--target", machine.first, "--net", "ip", *words.split()], check=True)


def connect(middle: Debian, other: Debian, name: str, address: str) -> None:
    """Connects `other` to the bridge in the machine `middle`."""
    ip(middle, f"link add {name} type veth peer name net netns {other.first}")
    ip(middle, f"link set {name} master middle up")
    ip(other, f"address add {address}/24 dev net")
    ip(other, "link set net up")
