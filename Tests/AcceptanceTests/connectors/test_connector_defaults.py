"""The connector types that `make run` prepares for `millrace capture`."""

import json
import os
import subprocess
import sys

import pytest

from support.connector_registry import Registry, write_wheel
from support.polling import until
from support.server import BINARY, ROOT, Server

LAUNCHER = [ROOT / "deploy/packages/with-connectors", "--prepare", ROOT / "scripts/default-connectors.sh"]


@pytest.fixture
def registry(tmp_path):
    with Registry(tmp_path) as registry:
        (registry.types / ".environments").mkdir(parents=True)  # keeps the script from installing system packages
        yield registry


def start(registry, **variables):
    """Runs the launcher as `make run` does, and returns the server's directory of types and the messages."""
    done = subprocess.run([*LAUNCHER, registry.types, BINARY, "serve", "--print-config"], capture_output=True,
                          text=True, check=True, env={**without_settings(registry.variables), **variables})
    return json.loads(done.stdout)["connectors"], done.stderr


def without_settings(variables):
    return {name: value for name, value in variables.items() if name != "MILLRACE_CONNECTORS"}


def names(registry):
    return sorted(file.stem for file in registry.types.glob("*.json"))


def test_the_server_starts_after_a_failure_and_a_later_start_retries_in_the_background(registry):
    directory, messages = start(registry)
    assert directory == str(registry.types) and "pip could not install" in messages and names(registry) == []
    write_wheel(registry.wheels, "psycopg", "3.99", {})
    write_wheel(registry.wheels, "PyMySQL", "1.99", {})
    own = registry.types / "source-mysql.json"
    own.write_text('{"command": ["true"]}')
    assert "in the background" in start(registry)[1]
    until(lambda: not (registry.types / ".environments/defaults-failed.txt").exists(), seconds=180)
    assert names(registry) == ["source-mysql", "source-postgres"] and own.read_text() == '{"command": ["true"]}'
    assert "source-postgres" not in start(registry)[1]
    assert len(list(registry.types.glob(".environments/env-*"))) == 1 and registry.requests == []


def test_a_default_type_whose_program_is_gone_does_not_keep_the_server_from_starting(registry):
    (registry.types / "source-mysql.json").write_text(json.dumps({"command": [f"{registry.types}/gone/.defaults/a"]}))
    assert start(registry)[0] == str(registry.types) and names(registry) == []


def test_nothing_is_prepared_for_a_server_with_another_directory(registry, tmp_path):
    assert start(registry, MILLRACE_CONNECTORS=str(tmp_path))[0] == str(tmp_path)
    assert not list((registry.types / ".environments").iterdir())


@pytest.mark.long
def test_capture_needs_no_earlier_step(registry, tmp_path):
    directory, _ = start(registry, PIP_NO_INDEX="0")
    (tmp_path / "millrace").symlink_to(BINARY.resolve())
    with Server(tmp_path / "server", ["--connectors", directory]) as server:
        assert server.get("/v1/connector_types/source-mysql").status == 200
        subprocess.run([sys.executable, ROOT / "Tests/AcceptanceTests/cli/capture_example.py"], check=True, env={
            **os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}", "MILLRACE_URL": server.url})
        assert len(server.read_all("loaves")) == 2
