"""Podman with a private image store, which starts with a base image that needs no registry."""

import os
import pathlib
import subprocess
import time

from debian import Debian

BASE = "localhost/base"
# Debian leaves these out of its slim images, and out of the packages that are installed in them.
SLIM = ["usr/share/doc", "usr/share/man", "usr/share/info", "usr/share/locale", "usr/share/lintian"]
STORAGE = """[storage]
driver = "vfs"
graphroot = "{folder}/root"
runroot = "{folder}/run"
"""
# The default limits can exceed those of the tests, which a container may not raise.
# By default, the monitor of a Compose `exec` stays for five minutes, which is longer than `remove_containers` waits.
SETTINGS = """[containers]
log_driver = "k8s-file"
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
[network]
network_config_dir = "{folder}/networks"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
exit_command_delay = 20
tmp_dir = "{folder}/tmp"
"""


class Podman:
    """Calling an instance runs a Podman command and returns its output. `folder` needs a short path."""

    def __init__(self, folder: pathlib.Path):
        self.folder = folder
        (folder / "networks").mkdir()
        (folder / "storage.conf").write_text(STORAGE.format(folder=folder))
        (folder / "containers.conf").write_text(SETTINGS.format(folder=folder))
        self.environment = {
            **os.environ, "CONTAINERS_STORAGE_CONF": str(folder / "storage.conf"),
            "CONTAINERS_CONF": str(folder / "containers.conf"), "BUILDAH_ISOLATION": "chroot",
            "DISABLE_HC_SYSTEMD": "true"}  # Health checks would otherwise add timers to the host's systemd.

    def __call__(self, *words) -> str:
        done = subprocess.run(["podman", *words], env=self.environment, capture_output=True, text=True)
        assert done.returncode == 0, f"{words}\n{done.stdout}\n{done.stderr}"
        return done.stdout.strip()

    def remove_containers(self):
        """Also waits for their monitors, which write to `folder` after a container has exited."""
        self("rm", "--all", "--force", "--time", "0")
        deadline = time.monotonic() + 60
        while running := subprocess.run(["pgrep", "-af", f"{self.folder}/"], capture_output=True).stdout:
            assert time.monotonic() < deadline, running
            time.sleep(0.1)

    def import_base(self):
        """Creates the equivalent of debian:bookworm-slim from Debian's packages."""
        system = Debian("bookworm", self.folder / "base")
        system.before(f"""apt-get purge --yes --auto-remove systemd-sysv systemd
cd /
rm -rf {" ".join(f"{place}/*" for place in SLIM)} var/lib/apt/lists/* var/cache/* var/log/*
printf 'path-exclude /%s/*\\n' {" ".join(SLIM)} >etc/dpkg/dpkg.cfg.d/slim
tar --one-file-system --exclude=./base.tar -cf base.tar .""")
        self("import", system.folder / "upper/base.tar", BASE)
