"""An empty Debian of a test's own, with systemd as its first process and a network of its own."""

from __future__ import annotations

import contextlib
import os
import pathlib
import shutil
import subprocess
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
TREES = ROOT / ".build/debian"
MIRROR = os.environ.get("DEBIAN_MIRROR", "http://deb.debian.org/debian")
GROUPS = pathlib.Path("/sys/fs/cgroup")
PATIENCE = 300

# The tree stays as it is below what the test writes.
OVER = "mount -t overlay overlay -o lowerdir={tree},upperdir={folder}/upper,workdir={folder}/work {folder}/root"
BOOT = OVER + """
cd {folder}/root
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
for place in run tmp dev; do mount -t tmpfs tmpfs $place; done
mkdir dev/pts dev/shm old
mount -t devpts devpts dev/pts -o newinstance,ptmxmode=0666
mount -t tmpfs tmpfs dev/shm
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
for device in null zero full random urandom tty; do touch dev/$device; mount --bind /dev/$device dev/$device; done
hostname debian
ip link set lo up
echo uninitialized >etc/machine-id
pivot_root . old
exec env -i container=test PATH=/usr/sbin:/usr/bin:/sbin:/bin \\
  sh -c 'umount -l /old; rmdir /old; exec /sbin/init --unit=multi-user.target' <&-
"""


def tree(release: str) -> pathlib.Path:
    """The files of a release with nothing but what makes it start; made once."""
    made = TREES / release
    if not made.exists():
        TREES.mkdir(parents=True, exist_ok=True)
        half = TREES / f"{release}.{os.getpid()}"
        shutil.rmtree(half, ignore_errors=True)
        subprocess.run(
            ["debootstrap", "--variant=minbase", "--include=systemd-sysv", release, half, MIRROR],
            check=True, stdout=subprocess.DEVNULL)
        shutil.rmtree(half / "var/cache/apt/archives")
        half.rename(made)
    return made


class Debian:
    """A machine that ends with the `with`; what was written to it goes, too."""

    def __init__(self, release: str, folder: pathlib.Path) -> None:
        self.tree = tree(release)
        self.folder = folder
        for name in ("upper/etc/dpkg/dpkg.cfg.d", "work", "root"):
            (folder / name).mkdir(parents=True)
        # What goes after the test need not be synced.
        (folder / "upper/etc/dpkg/dpkg.cfg.d/unsafe").write_text("force-unsafe-io\n")
        self.process: subprocess.Popen[bytes] | None = None
        self.group: pathlib.Path | None = None

    def place(self, file: pathlib.Path, name: str) -> None:
        """Copies a file to where the machine, which does not run yet, will have it."""
        target = self.folder / "upper" / name
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, target)

    def before(self, command: str) -> None:
        """Runs a command in its files with this machine's network."""
        shutil.copy("/etc/resolv.conf", self.folder / "resolv.conf")
        subprocess.run(
            ["unshare", "--mount", "--pid", "--fork", "bash", "-ec", OVER.format(**vars(self)) + f"""
cd {self.folder}/root
mount -t proc proc proc
cp -L --remove-destination {self.folder}/resolv.conf etc/resolv.conf
exec env -i DEBIAN_FRONTEND=noninteractive PATH=/usr/sbin:/usr/bin:/sbin:/bin chroot . sh -ec "$1"
""", "bash", command], check=True, stdout=subprocess.DEVNULL)

    def __enter__(self) -> Debian:
        # Its systemd keeps groups of processes below one that is the test's.
        unified = GROUPS if (GROUPS / "cgroup.procs").exists() else GROUPS / "unified"
        self.group = unified / f"millrace-test-{self.folder.name}-{os.getpid()}"
        self.group.mkdir()
        self.process = subprocess.Popen(
            ["bash", "-ec", f"""
echo $$ >{self.group}/cgroup.procs
exec unshare --mount --pid --fork --kill-child --uts --ipc --net --cgroup bash -ec "$1"
""", "bash", BOOT.format(**vars(self))], stdin=subprocess.DEVNULL)
        self.wait("systemctl is-system-running --wait | grep -E 'running|degraded'")
        return self

    def __exit__(self, *_: object) -> None:
        assert self.process and self.group
        self.process.kill()
        self.process.wait()
        end = time.monotonic() + PATIENCE
        # A process leaves cgroup.procs while its threads are still exiting, and they keep the group busy.
        while "populated 1" in (self.group / "cgroup.events").read_text() and time.monotonic() < end:
            time.sleep(0.05)
        for path in sorted(self.group.rglob("*"), reverse=True):
            if path.is_dir():
                path.rmdir()
        self.group.rmdir()

    @property
    def first(self) -> str:
        """The number of its first process here."""
        assert self.process
        return pathlib.Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().strip()

    def try_to(self, command: str) -> subprocess.CompletedProcess[str]:
        """Runs a command in it."""
        return subprocess.run(
            ["nsenter", "--target", self.first, "--all", "--root", "--wd", "env", "-i",
             "DEBIAN_FRONTEND=noninteractive", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root",
             "sh", "-ec", command],
            stdin=subprocess.DEVNULL, capture_output=True, text=True)

    def run(self, command: str) -> str:
        done = self.try_to(command)
        assert done.returncode == 0, f"{command}: {done.returncode}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def near(self, *command: str | pathlib.Path) -> subprocess.Popen[str]:
        """Starts a program of this machine in the other's network."""
        return subprocess.Popen(
            ["nsenter", "--target", self.first, "--net", *command], stdout=subprocess.PIPE, text=True)

    def curl(self, command: str) -> str:
        """Runs a command of this machine there, to its end."""
        return self.near("sh", "-c", command).communicate()[0]

    def wait(self, command: str) -> None:
        """Runs a command until it succeeds."""
        end = time.monotonic() + PATIENCE
        while True:
            with contextlib.suppress(OSError):
                if self.first and self.try_to(command).returncode == 0:
                    return
            assert time.monotonic() < end, f"{command}: {self.try_to(command)}"
            time.sleep(0.1)
