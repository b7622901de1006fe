"""Builds the release once for the tests in this folder."""

import os
import pathlib
import shutil
import subprocess
import tempfile

import pytest
from containers import BASE, Podman
from debian import ROOT


@pytest.fixture(scope="session")
def podman():
    if os.geteuid() != 0:
        pytest.skip("building the base image requires root")
    if not shutil.which("podman"):
        pytest.fail("Podman is not installed. Run `scripts/deps.sh images`.")
    # Podman rejects a run directory whose path has more than 50 characters.
    with tempfile.TemporaryDirectory(prefix="podman-", dir="/tmp") as folder:
        podman = Podman(pathlib.Path(folder))
        yield podman
        podman.remove_containers()


@pytest.fixture(scope="session")
def dist(podman):
    """Runs `make release` with the existing release binary, and moves its files out of the checkout."""
    podman.import_base()
    subprocess.run(
        ["make", "--assume-old=build", "release", "CONTAINER_ENGINE=podman", f"IMAGE_BASE={BASE}"],
        cwd=ROOT, env=podman.environment, check=True)
    # These files must not be mistaken for a release, because the image has a substitute base.
    return pathlib.Path(shutil.move(ROOT / ".build/dist", podman.folder / "dist"))


@pytest.fixture(scope="session")
def image(podman, dist):
    """Replaces all images with the one that the release contains, and returns its name."""
    podman("rmi", "--all", "--force")
    podman("load", "--input", next(dist.glob("millrace-image-*")))
    return "millrace"
