"""Checks the files of `make release` with the tools that their users have, and validates the deployment files."""

import csv
import os
import subprocess
import sys
import tarfile

import pytest
from debian import ROOT

from deploy.conda import programs

pytestmark = pytest.mark.long


def output(*command, **options):
    return subprocess.check_output(command, text=True, **options)


def test_the_checksums_cover_every_file(dist):
    checked = output("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=dist).splitlines()
    assert checked == [f"{file.name}: OK" for file in sorted(dist.iterdir()) if file.name != "SHA256SUMS"]


def test_the_list_of_libraries_says_which_files_contain_each_one(dist):
    with (dist / "libraries.tsv").open() as file:
        rows = list(csv.DictReader(file, delimiter="\t"))

    def places(prefix):
        return {place for row in rows if row["name"].startswith(prefix) for place in row["included_in"].split(",")}

    assert all(row["version"][0].isdigit() for row in rows)
    for name in ("swift-runtime", "swift-nio", "libsqlite3-dev", "libjs-codemirror", "libnats"):
        assert places(name) == {"deb", "archive", "image"}, name
    assert places("libssl3") == {"archive", "image"}
    assert places("libc6") == {"image"}
    assert "SwiftNIO" in (dist / "NOTICE.txt").read_text()


@pytest.mark.parametrize("major", [3, 4])
def test_the_packed_chart_renders_like_its_sources(dist, major):
    helm, [chart] = programs(f"kubernetes-helm={major}") / "helm", dist.glob("millrace-chart-*.tgz")
    output(helm, "lint", "--strict", chart)
    packed, sources = (output(helm, "template", "streams", path) for path in (chart, ROOT / "deploy/helm/millrace"))
    assert packed == sources and "kind: StatefulSet" in packed


@pytest.mark.parametrize("pattern", ["*.whl", "millrace-[0-9]*[0-9].[0-9].tar.gz"])
def test_pip_installs_the_python_client(dist, tmp_path, pattern):
    [file] = dist.glob(pattern)
    output(sys.executable, "-m", "pip", "install", "--no-deps", "--no-cache-dir", "--target", tmp_path, file)
    found = output(sys.executable, "-c", "import millrace; print(millrace.__file__)", cwd=tmp_path)
    assert found.strip() == str(tmp_path / "millrace/__init__.py")
    assert (tmp_path / "millrace/py.typed").exists()


def test_npm_installs_the_typescript_client(dist, tmp_path):
    (tmp_path / "package.json").write_text("{}")
    output("npm", "install", "--offline", "--cache", tmp_path / "cache", *dist.glob("*-typescript-*"), cwd=tmp_path)
    program = "import { Client } from 'millrace'; console.log(typeof Client)"
    assert output("node", "--input-type=module", "--eval", program, cwd=tmp_path) == "function\n"
    assert (tmp_path / "node_modules/millrace/millrace.d.ts").exists()


def test_rebar3_compiles_the_erlang_client_as_a_dependency(dist, tmp_path):
    (tmp_path / "_checkouts").mkdir()
    output("tar", "xzf", *dist.glob("*-erlang-*"), "-C", tmp_path / "_checkouts")
    (tmp_path / "rebar.config").write_text("{deps, [millrace]}.\n")
    output("rebar3", "compile", cwd=tmp_path)
    assert list(tmp_path.glob("_build/default/*/millrace/ebin/millrace_producer.beam"))


def test_the_archive_contains_the_tutorials_application(dist):
    with tarfile.open(next(dist.glob("millrace-[0-9]*-linux-*"))) as archive:
        packed = {name.partition("/")[2] for name in archive.getnames()}
    assert set(output("git", "ls-files", "examples/shop", cwd=ROOT).split()) <= packed


def test_a_tag_of_another_version_is_rejected():
    done = subprocess.run([ROOT / "scripts/build_release.py", "--tag", "v0.0.1"], capture_output=True, text=True)
    assert done.returncode == 1 and "The tag is v0.0.1, but the binary's version is" in done.stderr


def test_actionlint_accepts_the_workflow():
    assert output(programs("actionlint=1.7") / "actionlint", cwd=ROOT) == ""


def test_compose_accepts_its_file(tmp_path):
    environment = {**os.environ, "DOCKER_HOST": f"unix://{tmp_path}/unused.sock"}
    compose = programs("docker-compose=5") / "docker-compose"
    assert "host_ip: 127.0.0.1" in output(compose, "config", cwd=ROOT / "deploy/compose", env=environment)
