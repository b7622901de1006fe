"""`millrace connectors install`, `search` and `upgrade` with a registry on loopback."""

import gzip
import json
import shutil
import subprocess
import sys

import pytest

from support.connector_registry import INDEX, SPEC, Registry, respond, write_wheel
from support.connectors import ConnectorServer
from support.polling import until
from support.server import BINARY, ROOT

CLI = [BINARY, "connectors"]
# Stands in for the CDK, and reports what the installer has given to it.
FAKE_CDK = """import json, pkgutil, sys
def handle_local_manifest_command(arguments):
    print(json.dumps({"type": "SPEC", "spec": {"connectionSpecification": {
        "manifest": json.loads(pkgutil.get_data("airbyte_cdk", "manifest.yaml")), "cdk": %r,
        "components": getattr(sys.modules.get("components"), "VALUE", None)}}}))
"""
COMPONENTS = """from dataclasses import dataclass
from airbyte_cdk.sources.declarative.transformations import RecordTransformation

@dataclass
class AddSeen(RecordTransformation):
    def transform(self, record, **_):
        record["seen"] = record.get("seen", 0) + 1
"""


@pytest.fixture
def registry(tmp_path):
    with Registry(tmp_path) as registry:
        yield registry


@pytest.fixture
def runtime(tmp_path):
    """A container runtime that only logs its arguments and answers `spec`."""
    path = tmp_path / "runtime"
    path.write_text(f"#!{sys.executable} -S\nimport sys\nprint(*sys.argv[1:], file=open({f'{path}.log'!r}, 'a'))\n"
                    f"if 'source-broken:2' in sys.argv[-1]: sys.exit('no such image')\n{SPEC}\n")
    path.chmod(0o755)
    return path


def add_cdk(registry, *versions):
    for version in versions:
        write_wheel(registry.wheels, "airbyte-cdk", version, {
            "airbyte_cdk/__init__.py": "", "airbyte_cdk/cli/source_declarative_manifest/_run.py": FAKE_CDK % version})


def add_package(registry, version):
    write_wheel(registry.wheels, "airbyte-source-shop", version, {"shop.py": f"def main():\n    {SPEC}\n"},
                "source-shop = shop:main\n")


def definition(registry, name="source-shop"):
    return json.loads((registry.types / f"{name}.json").read_text())


def specification(registry):
    output = subprocess.check_output([*definition(registry)["command"], "spec"])
    return json.loads(output)["spec"]["connectionSpecification"]


def upgrade(registry, *arguments, code=0):
    lines = registry.run("upgrade", "--json", *arguments, code=code).stdout.splitlines()
    return {row["name"]: row["status"] for row in map(json.loads, lines)}


def test_a_manifest_gets_its_components_and_the_cdk_that_it_was_released_with(registry):
    add_cdk(registry, "6.60.0", "7.1.0", "7.2.0")
    registry.publish("source-shop", "1.0.0", "manifest-only", {"n": 1}, "VALUE = 42", cdk="7.1.0")
    assert "source-shop 1.0.0 as the connector type source-shop" in registry.run("install", "source-shop").stdout
    assert specification(registry) == {"manifest": {"n": 1}, "cdk": "7.1.0", "components": 42}
    assert [path for path in registry.types.rglob("*") if not path.stat().st_mode & 0o004] == []
    assert upgrade(registry) == {"source-shop": "current"}

    registry.publish("source-shop", "1.1.0", None, {"n": 2}, cdk="5.15.0", tags=["language:manifest-only"])
    assert upgrade(registry) == {"source-shop": "upgraded"}
    assert specification(registry) == {"manifest": {"n": 2}, "cdk": "6.60.0", "components": None}


def test_a_stale_package_causes_a_warning_and_is_upgraded_to_the_manifest(registry):
    add_package(registry, "1.0.0")
    add_cdk(registry, "7.2.0")
    registry.publish("source-shop", "2.0.0", "manifest-only", {"n": 1})
    warning = registry.run("install", "airbyte-source-shop").stderr
    assert "source-shop 2.0.0, which is a manifest" in warning and "connectors upgrade source-shop" in warning
    assert upgrade(registry) == {"source-shop": "skipped"}
    assert upgrade(registry, "source-shop") == {"source-shop": "upgraded"}
    assert specification(registry)["cdk"] == "7.2.0"


def test_a_package_gets_the_registrys_version_and_not_the_newest(registry):
    add_package(registry, "1.0.0")
    add_package(registry, "1.1.0")
    registry.publish("source-shop", "1.0.0", "python")
    assert "Warning: airbyte" not in registry.run("install", "source-shop").stderr
    assert [path.name for path in registry.types.glob(".environments/*/lib/*/*/airbyte_source*")] == [
        "airbyte_source_shop-1.0.0.dist-info"]


def test_a_response_that_never_ends_does_not_block_the_installation_of_a_package(registry):
    add_package(registry, "1.0.0")

    def trickle(request):
        while not registry.closed.wait(0.5):
            request.wfile.write(b"H")

    registry.files[INDEX] = trickle
    assert "cannot download" not in registry.run("install", "airbyte-source-shop").stderr
    assert registry.requests == [INDEX]


def test_an_included_connector_has_priority_and_needs_no_registry(registry, runtime):
    registry.publish("source-postgres", "3.0.0", "java")
    assert "interpreter" in registry.run("install", "source-postgres", "--python", "no-python", code=1).stderr
    assert registry.requests == []
    registry.run("install", "airbyte/source-postgres", "--runtime", runtime)
    assert [file.stem for file in registry.types.glob("*.json")] == ["source-postgres-airbyte"]
    image = "docker.io/airbyte/source-postgres:3.0.0"
    assert definition(registry, "source-postgres-airbyte").items() >= {"image": image, "runtime": str(runtime)}.items()
    pull, run = runtime.with_suffix(".log").read_text().splitlines()
    assert pull == f"pull {image}" and run.startswith("run --rm") and run.endswith(f"{image} spec")


def test_an_image_without_a_runtime_is_rejected(registry, tmp_path):
    registry.publish("source-shop", "1.0.0", "python", remoteRegistries={"pypi": {"enabled": False}})
    assert "--runtime" in registry.run("install", "source-shop", code=1, PATH=str(tmp_path)).stderr
    assert not list(registry.types.glob("*.json"))


def test_a_pinned_version_stays_until_the_upgrade_names_it(registry, runtime):
    for version in ("1.9.0", "1.10.0"):
        registry.publish("source-shop", version, "manifest-only")
    assert "current version is 1.10.0" in registry.run("install", "source-shop==3.0.0", code=64).stderr
    registry.run("install", "source-shop==1.9.0", "--image", "--runtime", runtime)
    assert upgrade(registry) == {"source-shop": "skipped"} and definition(registry)["image"].endswith(":1.9.0")
    assert upgrade(registry, "source-shop") == {"source-shop": "upgraded"}
    registry.publish("source-shop", "1.11.0", "manifest-only")
    assert "1.10.0 to 1.11.0" in registry.run("upgrade", command=CLI).stdout
    assert definition(registry)["image"].endswith(":1.11.0")


def test_breaking_changes_must_be_accepted(registry, runtime):
    changes = {"1.0.0": {"message": "Already applied."}, "2.0.0": {"message": "The primary\nkey changes."}}
    registry.publish("source-shop", "1.0.0", "java")
    registry.run("install", "source-shop", "--runtime", runtime)
    registry.publish("source-shop", "2.1.0", "java", releases={"breakingChanges": changes})
    for arguments in (["upgrade"], ["install", "source-shop"]):
        done = registry.run(*arguments, code=1)
        output = done.stdout + done.stderr
        assert "2.0.0: The primary key changes." in output and "Already" not in output
    assert definition(registry)["image"].endswith(":1.0.0")
    assert upgrade(registry, "--accept-breaking-changes") == {"source-shop": "upgraded"}


def test_an_upgrade_continues_after_a_failure_and_leaves_other_types_alone(registry, runtime):
    for name in ("source-broken", "source-edited", "source-shop"):
        registry.publish(name, "1.0.0", "java")
        registry.run("install", name, "--runtime", runtime)
        registry.publish(name, "2.0.0", "java")
    (registry.types / "source-edited.json").write_text('{"command": ["true"]}')
    assert upgrade(registry, code=1) == {"source-broken": "failed", "source-edited": "skipped",
                                         "source-shop": "upgraded"}
    assert definition(registry, "source-broken")["image"].endswith(":1.0.0")
    registry.run("upgrade", "source-absent", code=64)


def test_search_lists_the_name_to_install(registry):
    registry.publish("source-postgres", "3.0.0", "java")
    registry.publish("source-google-sheets", "1.0.0", "manifest-only", name="Google\x1b Sheets")
    index = gzip.compress(registry.files[INDEX])
    registry.files[INDEX] = lambda request: respond(request, index, Content_Encoding="gzip")
    rows = map(json.loads, registry.run("search", "--json", "source", "POSTGRES", command=CLI).stdout.splitlines())
    assert [(row["name"], row["form"]) for row in rows] == [("source-postgres", "included"),
                                                            ("airbyte/source-postgres", "image")]
    assert registry.run("search", "google sheets").stdout.splitlines()[1].split() == [
        "source-google-sheets", "1.0.0", "manifest", "Google", "Sheets"]
    assert "source-google-sheets" in registry.run("install", "source-google-sheet", code=64).stderr


@pytest.mark.parametrize("fields", [
    {"dockerRepository": "airbyte/source-shop/../other"}, {"dockerRepository": "other/source-shop"},
    {"dockerImageTag": "../1.0.0"}, {"dockerImageTag": 1}, {"remoteRegistries": {"pypi": {"packageName": "--user"}}},
    {"remoteRegistries": {"pypi": {"packageName": "./shop"}}}])
def test_an_invalid_entry_is_ignored(registry, fields):
    registry.publish("source-shop", "1.0.0", "python", **fields)
    registry.run("install", "source-shop", code=64)
    assert registry.requests == [INDEX] and not registry.types.exists()


@pytest.mark.parametrize("file, content, code, message", [
    ("manifest.yaml", None, 1, "no manifest"),
    ("manifest.yaml", lambda request: respond(request, b"a: 1", Content_Length="9"), 69, "incomplete"),
    ("manifest.yaml", lambda request: respond(request, bytes(33 << 20)), 69, "larger than the limit"),
    ("manifest.yaml", lambda request: respond(request, gzip.compress(bytes(33 << 20), 1), Content_Encoding="gzip"), 69,
     "larger than the limit"),
    ("components.zip", lambda request: respond(request, b"", 503), 69, "status 503"),
    ("components.zip", b"changed", 1, "checksum")])
def test_a_bad_download_installs_nothing(registry, file, content, code, message):
    folder = registry.publish("source-shop", "1.0.0", "manifest-only", {"n": 1}, "VALUE = 1")
    registry.files[f"{folder}/{file}"] = content
    assert message in registry.run("install", "source-shop", code=code).stderr
    assert not [*registry.types.glob("*.json"), *registry.types.glob(".environments/env-*")]


def test_a_redirect_is_followed(registry):
    registry.publish("source-shop", "1.0.0", "java")
    registry.files["/moved"] = registry.files[INDEX]
    registry.files[INDEX] = lambda request: respond(request, b"", 302, Location="/moved")
    assert "source-shop" in registry.run("search", "shop").stdout


@pytest.mark.parametrize("index", [None, b"<html>", b"[]", b'{"sources": 1, "destinations": []}'])
def test_search_lists_the_included_connectors_if_the_registry_fails(registry, index):
    registry.files[INDEX] = index
    done = registry.run("search", "sqlite", code=69)
    assert "destination-sqlite" in done.stdout and "--registry" in done.stderr


@pytest.mark.long
def test_an_included_connector_is_upgraded_when_its_source_code_changes(registry, tmp_path):
    sources = shutil.copytree(ROOT / "connectors", tmp_path / "connectors", ignore=shutil.ignore_patterns("tests"))
    options = {"command": CLI, "MILLRACE_CONNECTOR_SOURCES": str(sources), "PIP_NO_INDEX": "0"}
    registry.run("install", "destination-sqlite", **options)
    assert ": current" in registry.run("upgrade", **options).stdout
    (sources / "src/millrace_connectors/added.py").touch()
    assert ": upgraded" in registry.run("upgrade", **options).stdout
    assert registry.requests == []


@pytest.mark.long
@pytest.mark.parametrize("cdk", ["6.10.0", "6.60.16", "7.39.1"])
def test_the_real_cdk_imports_records_with_an_installed_manifest(registry, tmp_path, cdk):
    example = (ROOT / "examples/github/issues.json").read_text().replace("API_URL", registry.origin)
    manifest = json.loads(example)["config"]["__injected_declarative_manifest"]
    [stream] = manifest["streams"]
    del stream["retriever"]["paginator"], stream["retriever"]["requester"]["request_parameters"]
    del stream["incremental_sync"]["start_time_option"]
    stream["transformations"] = [{"type": "CustomTransformation", "class_name": f"{module}.AddSeen"}
                                 for module in ("source_declarative_manifest.components", "components")]
    registry.publish("source-shop", "1.0.0", "manifest-only", manifest, COMPONENTS, cdk=cdk)
    issue = {"id": 1, "updated_at": "2026-01-05T09:00:00Z"}
    registry.files["/issues"] = lambda request: respond(
        request, json.dumps([issue]).encode(), 200 if request.headers["Authorization"] == "Bearer hidden-1" else 401)
    with ConnectorServer(tmp_path / "server", kinds=()) as server:
        registry.run("install", "source-shop", "--connectors", server.directory / "types", command=CLI,
                     PIP_NO_INDEX="0")
        until(lambda: server.get("/v1/connector_types/source-shop", timeout=120).status == 200)
        server.connect("shop", "source-shop", {"token": "hidden-1"}, schedule="once",
                       streams=[{"name": "issues", "stream": "issues"}])
        assert server.connector("shop")["config"] == {"token": "****"}
        server.wait_for("shop", "completed", seconds=180)
        assert list(map(json.loads, server.values("issues"))) == [{**issue, "seen": 2}]
