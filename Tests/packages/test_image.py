"""The container's image, built from the Dockerfile over a Debian of the test's own, and run."""

from __future__ import annotations

import pathlib
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator

import pytest

from debian import ROOT, Debian

pytestmark = pytest.mark.long
# What Debian leaves out of the images that it publishes, and of what is installed there.
SLIM = ["usr/share/doc", "usr/share/man", "usr/share/info", "usr/share/locale", "usr/share/lintian"]
MEGABYTES_MAX = 180
"""The image has about 129 MB without Python, which adds about 40 MB."""


@pytest.fixture
def store() -> Iterator[pathlib.Path]:
    """Where images are kept. Podman takes no path of more than 50 characters."""
    place = pathlib.Path(tempfile.mkdtemp(prefix="podman-", dir="/tmp"))
    yield place
    shutil.rmtree(place, ignore_errors=True)


def test_image(
        packages: dict[str, pathlib.Path], machine: Callable[[str], Debian], store: pathlib.Path) -> None:
    if missing := [name for name in ("podman", "buildah", "runc") if not shutil.which(name)]:
        pytest.fail(f"Required tools are not installed: {', '.join(missing)}. Run `scripts/deps.sh images`.")
    places = ["--root", str(store / "root"), "--runroot", str(store / "run"), "--storage-driver", "vfs"]

    def podman(*words: str) -> str:
        done = subprocess.run(
            ["podman", *places, "--runtime", "runc", "--cgroup-manager", "cgroupfs", *words], stdout=subprocess.PIPE,
            text=True)
        assert done.returncode == 0, words
        return done.stdout.strip()

    def run(*words: str) -> str:
        return podman("run", "--network", "host", "--ulimit", "nofile=1024:1024", "--ulimit", "nproc=1024:1024", *words)

    empty = machine("bookworm")
    empty.before(f"""apt-get purge --yes --auto-remove systemd-sysv systemd
cd /
rm -rf {" ".join(f"{place}/*" for place in SLIM)} var/lib/apt/lists/* var/cache/* var/log/*
printf 'path-exclude /%s/*\\n' {" ".join(SLIM)} >etc/dpkg/dpkg.cfg.d/slim
tar --one-file-system --exclude=./base.tar -cf base.tar .""")
    podman("import", str(empty.folder / "upper/base.tar"), "localhost/base")
    subprocess.run(
        ["buildah", *places, "build", "--isolation", "chroot", "--format", "docker", "--tag", "localhost/millrace",
         "--build-arg", "SWIFT=localhost/base", "--build-arg", "BASE=localhost/base", "."], cwd=ROOT, check=True)
    size = int(podman("image", "inspect", "--format", "{{.Size}}", "localhost/millrace"))
    print(f"{size / 1e6:.0f} MB")
    assert size < MEGABYTES_MAX * 1e6

    # With a token, since it listens to others.
    volume = ["--volume", "records:/data"]
    token = run("--rm", *volume, "localhost/millrace", "tokens", "create", "--scope", "admin")
    secret = next(word for word in token.split() if len(word) > 30)
    port = ["--env", "MILLRACE_LISTEN=127.0.0.1:8420"]
    run("--detach", "--name", "one", *volume, *port, "localhost/millrace")
    curl = ["curl", "-sf", "--retry", "60", "--retry-connrefused", "-H", f"Authorization: Bearer {secret}"]
    podman("exec", "one", *curl, "-X", "PUT", "http://127.0.0.1:8420/v1/streams/orders")
    podman("healthcheck", "run", "one")
    assert podman("exec", "one", "id", "-u") == "8420"
    begun = time.monotonic()
    podman("stop", "one")
    assert time.monotonic() - begun < 10, "it was killed"
    assert podman("wait", "one") == "0"
    podman("start", "one")
    assert '"orders"' in podman("exec", "one", *curl, "http://127.0.0.1:8420/v1/streams")
    podman("rm", "--force", "one")
