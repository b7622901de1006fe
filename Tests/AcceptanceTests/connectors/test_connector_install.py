"""`millrace connectors install`, and the default directory of connector types."""

import json
import pathlib
import signal
import subprocess
import sys

import pytest

from support.connector_registry import SPEC, Registry, write_wheel
from support.connectors import ODD, ConnectorServer
from support.polling import until
from support.server import BINARY, ROOT

INSTALLER = [sys.executable, ROOT / "connectors/install.py"]


@pytest.fixture
def registry(tmp_path_factory):
    with Registry(tmp_path_factory.mktemp("registry")) as registry:
        yield registry


@pytest.fixture
def install(registry):
    def run(*arguments, **options):
        return registry.run("install", *arguments, **{"MILLRACE_CONNECTORS": "", **options}).stderr

    return run


def wheel(directory, body=SPEC, python=">=3"):
    """Writes a package whose command `source-small` runs `body`."""
    return write_wheel(directory, "small", "1.0", {"small.py": f"import os, sys, time\ndef main():\n    {body}\n"},
                       "helper = small:other\nsource-small = small:main\n", python)


def environments(types):
    return {path.name for path in types.glob(".environments/env-*")}


def earlier_environment(types, name, owner="source-small"):
    path = types / ".environments" / name
    path.mkdir(parents=True)
    if owner:
        (path / "millrace-type").write_text(owner)
    return str(path / "bin/source-small")


def test_a_running_server_runs_a_newly_installed_connector(install, tmp_path):
    package = wheel(tmp_path, f"os.execv({ODD[0]!r}, {ODD!r} + ['source'] + sys.argv[1:])")
    with ConnectorServer(tmp_path / "server", kinds=()) as server:
        types, config = server.directory / "types", tmp_path / "config.json"
        config.write_text(json.dumps({"connectors": str(types)}))
        install(package, "--name", "numbers", "--config", config, command=[BINARY, "connectors"])
        until(lambda: server.get("/v1/connector_types/numbers").status == 200)
        server.connect("load", "numbers", {"behaviour": "count", "count": 3}, schedule="once",
                       streams=[{"name": "numbers", "stream": "numbers"}])
        server.wait_for("load", "completed")
        assert server.read_all("numbers")
        assert [path for path in types.rglob("*") if not path.stat().st_mode & 0o004] == []


def test_an_upgrade_keeps_the_settings_and_the_environments_that_are_in_use(install, tmp_path):
    current, running, _ = (earlier_environment(tmp_path, f"env-{name}") for name in ("current", "running", "obsolete"))
    earlier_environment(tmp_path, "env-other", owner="source-other")
    earlier_environment(tmp_path, "env-incomplete", owner=None)
    file = tmp_path / "source-small.json"
    file.write_text(json.dumps({"command": [current, "--debug"], "limits": {"processes": 3},
                                "environment": {"DO_NOT_TRACK": "1", "REGION": "north"}}))
    file.chmod(0o640)
    with subprocess.Popen([running], executable="cat", stdin=subprocess.PIPE):
        install(wheel(tmp_path), MILLRACE_CONNECTORS=str(tmp_path))
    definition = json.loads(file.read_text())
    assert definition["environment"].items() >= {"DO_NOT_TRACK": "true", "REGION": "north"}.items()
    assert definition["limits"] == {"processes": 3} and definition["command"][1:] == ["--debug"]
    assert file.stat().st_mode & 0o777 == 0o640
    new = pathlib.Path(definition["command"][0]).parents[1].name
    assert new != "env-current" and environments(tmp_path) == {new, "env-current", "env-running", "env-other"}


@pytest.mark.parametrize("package, message", [({"body": "print('{}')"}, "no valid SPEC"),
                                              ({"python": "<3.5"}, "does not support Python")])
def test_a_failed_upgrade_changes_nothing(install, tmp_path, package, message):
    file = tmp_path / "source-small.json"
    file.write_text(before := json.dumps({"command": [earlier_environment(tmp_path, "env-current")]}))
    assert message in install(wheel(tmp_path, **package), "--connectors", tmp_path, code=1)
    assert file.read_text() == before and environments(tmp_path) == {"env-current"}


def test_an_interrupted_installation_is_removed(registry, tmp_path):
    with subprocess.Popen([*INSTALLER, wheel(tmp_path, "time.sleep(600)"), "--connectors", tmp_path],
                          env=registry.variables) as process:
        until(lambda: environments(tmp_path))
        process.send_signal(signal.SIGTERM)
    assert process.returncode == 130 and not environments(tmp_path) and not list(tmp_path.glob("*.json"))


@pytest.mark.parametrize("version, message", [("3.8.1", "3.8 is not supported"), ("3.12.1", "install python3.12-venv")])
def test_an_unusable_interpreter_gives_the_next_step(install, tmp_path, version, message):
    python = tmp_path / "python"
    python.write_text(f"#!/bin/sh\necho Python {version}; echo ensurepip is not available; exit 1\n")
    python.chmod(0o755)
    error = install("destination-sqlite", "--connectors", tmp_path, "--python", python, code=1)
    assert message in error and "--python" in error


@pytest.mark.parametrize("arguments", [
    [], [""], ["source-postgress"], ["source-mysql==1"], ["a", "--name", "../a"], ["source_a"], ["source-a>=1"],
    ["source-a==../1"], ["source-mysql", "--image"], ["a", "--cdk", "7.0.0"], ["a", "--registry", "registry.json"]])
def test_invalid_arguments_are_rejected_before_any_change(install, tmp_path, arguments):
    install(*arguments, "--connectors", tmp_path, code=64)
    assert not list(tmp_path.iterdir())


@pytest.mark.long
@pytest.mark.parametrize("connector, name", [("destination-postgres", "destination-postgres"),
                                             ("airbyte-source-faker==6.2.0", "source-faker")])
def test_real_connectors_are_installed(install, tmp_path, connector, name):
    with ConnectorServer(tmp_path / "server", kinds=()) as server:
        install(connector, "--connectors", server.directory / "types", PIP_NO_INDEX="0")
        until(lambda: server.get(f"/v1/connector_types/{name}").status == 200)


def test_the_default_directory_yields_to_a_setting_and_to_a_cluster_without_a_key(tmp_path):
    default, own, config = tmp_path / "default", tmp_path / "own", tmp_path / "config.json"
    default.mkdir()
    own.mkdir()

    def effective(**settings):
        config.write_text(json.dumps(settings))
        command = [ROOT / "deploy/packages/with-connectors", default, BINARY, "serve", "--config", config]
        return json.loads(subprocess.check_output([*command, "--print-config"])).get("connectors")

    cluster = {"store": "nats://127.0.0.1:1/one", "node": "one"}  # --print-config does not connect
    assert effective() == effective(**cluster, connector_key=str(tmp_path / "key")) == str(default)
    assert effective(connectors=str(own)) == str(own)
    assert effective(**cluster) is None
