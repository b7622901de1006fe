"""Follows docs/tutorial.md with only the Debian package, and with only the image. Neither can see the checkout."""

import copy
import os
import re
import shlex
import subprocess

import pytest

from docs.page_runner import TUTORIAL, blocks, end, run_block

pytestmark = pytest.mark.long
EXAMPLES = "ROOT=/usr/share/millrace"
READY = "curl -fs --retry 60 --retry-delay 1 --retry-all-errors localhost:8420/readyz"
AFTER_THE_CRASH = """<!-- run, expect: {"customer":"ada","item":"cup","orders":2,"cents":1200} -->
```sh
python3 checkout.py 9 ada cup 600
millrace views rows purchases --where "customer = 'ada'" --fresh --json
```
"""


class Package:
    """An ordinary user of a Debian system on which the package is installed."""

    def __init__(self, debian):
        self.debian = debian

    def shell(self):
        return ["nsenter", "--target", self.debian.first, "--all", "--root", "--wd",
                "setpriv", "--reuid=reader", "--regid=reader", "--clear-groups", "--reset-env",
                "env", "--chdir=/home/reader", EXAMPLES, "PYTHONUNBUFFERED=1"]

    def start(self, command):
        script = f"{command.strip()} >>server.log 2>&1 & echo $! >server.pid"
        subprocess.run([*self.shell(), "bash", "-c", script], check=True)

    def crash_and_restart(self, command):
        self.debian.run("kill -9 $(cat /home/reader/server.pid)")
        self.debian.wait("! kill -0 $(cat /home/reader/server.pid)")
        self.start(command)


class Container:
    """The server is the container's main process, and the reader's commands run beside it."""

    def __init__(self, podman, image):
        self.podman, self.image, self.is_running = podman, image, False
        self.options = ["--network=none", "--volume=shop:/data", "--workdir=/data", f"--env={EXAMPLES}",
                        "--env=PYTHONUNBUFFERED=1", "--env=MILLRACE_INSECURE=true"]

    def shell(self):
        if self.is_running:
            # The tutorial's server has another data directory than the image's default.
            return ["podman", "exec", "shop", "env", "--unset=MILLRACE_DATA"]
        return ["podman", "run", "--rm", *self.options, "--entrypoint=env", self.image]

    def start(self, command):
        self.podman("run", "--detach", "--name=shop", *self.options, self.image, *shlex.split(command)[1:])
        self.is_running = True

    def crash_and_restart(self, _):
        self.podman("kill", "shop")
        self.podman("wait", "shop")
        self.podman("start", "shop")


def follow_tutorial(installation, environment):
    steps = [block for block in blocks(TUTORIAL.read_text(encoding="utf-8")) if block.is_run]
    [server] = [step for step in steps if step.is_server]
    exports, groups = [], []  # The reader uses one shell, but each block runs in a new one.

    def run(step):
        inside = copy.copy(step)
        command = [*installation.shell(), "bash", "-euo", "pipefail", "-c", "".join(exports) + step.code]
        inside.code = f"exec {shlex.join(command)} </dev/null"
        fault = run_block(inside, {"8420": "8420"}, "/", environment, groups, again=False)
        assert fault is None, f"{step.code}\n{fault}"
        exports.extend(re.findall(r"^export .*\n", step.code, re.MULTILINE))

    def wait_until_ready():
        subprocess.run([*installation.shell(), *READY.split()], env=environment, check=True)

    try:
        for step in steps:
            if step is server:
                installation.start(server.code)
                wait_until_ready()
            else:
                run(step)
        installation.crash_and_restart(server.code)
        wait_until_ready()
        run(*blocks(AFTER_THE_CRASH))
    finally:
        end(groups)


def test_the_tutorial_works_with_the_installed_package(dist, machine):
    system = machine("bookworm")
    system.place(next(dist.glob("*.deb")), "root/millrace.deb")
    install = "apt-get install --yes --no-install-recommends"
    system.before(f"apt-get update; {install} curl python3; {install} --download-only /root/millrace.deb")
    with system as debian:
        debian.run("echo 127.0.0.1 localhost >/etc/hosts; useradd --create-home reader")
        debian.run(f"{install} /root/millrace.deb")
        debian.wait("systemctl is-active millrace")
        debian.run("systemctl stop millrace")  # The tutorial starts its own server on the same port.
        follow_tutorial(Package(debian), os.environ)


def test_the_tutorial_works_in_the_image(podman, image):
    follow_tutorial(Container(podman, image), podman.environment)
