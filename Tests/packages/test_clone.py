"""Builds Millrace in a new clone, which has only the committed files."""

import os
import subprocess

import pytest
from debian import ROOT


@pytest.mark.long
def test_a_clone_from_a_git_url_builds_the_packages(tmp_path):
    clone = tmp_path / "millrace"
    subprocess.run(["git", "clone", "--quiet", ROOT.as_uri(), clone], check=True)
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("MILLRACE_", "MAKE"))}
    subprocess.run(["make", "package"], cwd=clone, env=environment, check=True)
    [deb] = clone.glob(".build/packages/*.deb")
    subprocess.run(["dpkg-deb", "--extract", deb, tmp_path / "root"], check=True)
    version = subprocess.check_output([tmp_path / "root/usr/bin/millrace", "--version"], text=True).split()[-1]
    assert deb.name.startswith(f"millrace_{version}_")
