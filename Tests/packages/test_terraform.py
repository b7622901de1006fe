"""Tests of deploy/terraform/node/millrace-node.py that need no Terraform. The others are in Tests/deploy."""

from __future__ import annotations

import concurrent.futures
import email.message
import importlib.util
import pathlib
import subprocess
import time
import types
import urllib.error
import urllib.request
from typing import Any

import pytest

import secret_store
from debian import ROOT

NODE = ROOT / "deploy/terraform/node/millrace-node.py"
PACKAGE = {"url": "https://packages.example/millrace.deb", "sha256": "0" * 64}


@pytest.fixture
def node() -> types.ModuleType:
    """The program that makes a machine a node, to call parts of it."""
    spec = importlib.util.spec_from_file_location("millrace_node", NODE)
    assert spec and spec.loader
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.mark.parametrize("cloud", ["aws", "aliyun", "huaweicloud"])
def test_nodes_that_start_together_agree_on_one_secret(node: types.ModuleType, cloud: str) -> None:
    with secret_store.Store("127.0.0.1", 0) as store:
        where = secret_store.where(cloud, "127.0.0.1", store.server_port)
        with concurrent.futures.ThreadPoolExecutor(3) as nodes:
            found = set(nodes.map(lambda name: node.STORES[cloud](where).agree(name), ("one", "two", "three")))
        assert len(found) == 1
        assert found <= {"one", "two", "three"}


def test_secrets_manager_takes_the_signature(node: types.ModuleType) -> None:
    """Another implementation signs the same request with the same one."""
    with secret_store.Store("127.0.0.1", 0) as store:
        where = secret_store.where("aws", "127.0.0.1", store.server_port)
        node.SecretsManager(where).agree("a-value")
        request = store.requests[0]
        headers = [word for name in ("Content-Type", "X-Amz-Date", "X-Amz-Security-Token", "X-Amz-Target")
                   for word in ("-H", f"{name}: {request.headers[name]}")]
        subprocess.run(
            ["curl", "-s", "--aws-sigv4", "aws:amz:nowhere-1:secretsmanager", "--user", ":".join(secret_store.KEY),
             *headers, "--data-binary", request.body, where["endpoint"] + "/"], check=True, stdout=subprocess.DEVNULL)
        assert store.requests[-1].headers["Authorization"] == request.headers["Authorization"]


@pytest.mark.parametrize(("cloud", "request_", "signature"), [
    # Of alibabacloud-oss-v2 1.4.1
    ("aliyun", {"method": "PUT", "x-oss-forbid-overwrite": "true"},
     "54f2fe99cf72ab1b43538addd18de6e85283434c4eb8c9d95f24533fb2534794"),
    # Of huaweicloudsdkcore 3.1.219
    ("huaweicloud", {"method": "POST", "path": "/v1/a-project/secrets",
                     "body": b'{"name": "a-secret", "secret_string": "a-value"}'},
     "23cae0284da19c3f9a39ece453d7f4d046951554ed8cd08fe30f57d3d224ec71"),
])
def test_a_request_is_signed_as_by_the_clouds_own_client(
        node: types.ModuleType, monkeypatch: pytest.MonkeyPatch, cloud: str, request_: dict[str, Any], signature: str,
) -> None:
    with secret_store.Store("127.0.0.1", 0) as server:
        store = node.STORES[cloud](secret_store.where(cloud, "127.0.0.1", server.server_port))
    sent: list[dict[str, str]] = []

    def ask(url: str, headers: dict[str, str], *_: object) -> str:
        sent.append(headers)
        return "{}"

    monkeypatch.setattr(node, "ask", ask)
    monkeypatch.setattr(node, "time", types.SimpleNamespace(gmtime=time.gmtime, strftime=lambda *_: "20260102T030405Z"))
    store.where["endpoint"] = "https://kms.example"
    store.call(**request_)
    assert sent[0]["authorization"].endswith(f"Signature={signature}")


def test_a_drive_without_its_disc_is_no_empty_disk(
        node: types.ModuleType, monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path) -> None:
    # Names that there are below /dev.
    for name, removable in (("null", 0), ("zero", 1)):
        (tmp_path / name / "device").mkdir(parents=True)
        (tmp_path / name / "removable").write_text(f"{removable}\n")
    monkeypatch.setattr(node, "BLOCKS", tmp_path)
    monkeypatch.setattr(node, "content", lambda _: {})
    assert node.data_disk("") == "/dev/null"


def test_a_package_that_is_refused_is_named_without_its_signature(
        node: types.ModuleType, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(url: str, **_: object) -> None:
        raise urllib.error.HTTPError(url, 403, "Forbidden", email.message.Message(), None)

    monkeypatch.setattr(urllib.request, "urlopen", refuse)
    with pytest.raises(node.Fault) as fault:
        node.install([{**PACKAGE, "url": f"{PACKAGE['url']}?signature=1"}])
    assert str(fault.value) == f"{PACKAGE['url']} cannot be fetched: HTTP Error 403: Forbidden"


@pytest.mark.parametrize("cloud", ["aws", "aliyun", "huaweicloud"])
def test_a_node_with_a_bucket_gets_a_key_and_the_credentials_of_its_role(
        node: types.ModuleType, monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path, cloud: str) -> None:
    for folder in ("FOLDER", "UNITS", "RUNTIME"):
        monkeypatch.setattr(node, folder, tmp_path)
    credentials = tmp_path / "tier.credentials"
    credentials.write_text("expired")
    with secret_store.Store("127.0.0.1", 0) as store:
        where = secret_store.where(cloud, "127.0.0.1", store.server_port)
        config = {"secret": where, "address": "127.0.0.1", "nodes": {"one": "127.0.0.1"}, "settings": {}}
        assert node.services(config) == ["millrace"]
        assert "TIER" not in (tmp_path / "millrace.env").read_text()
        config["settings"] = {"MILLRACE_TIER_URL": "s3://history/shop"}
        assert node.services(config) == ["millrace", "millrace-credentials.timer"]
        node.renew_credentials(where)
        [secret] = store.versions.values()
    assert f'MILLRACE_TIER_CREDENTIALS_FILE="{credentials}"' in (tmp_path / "millrace.env").read_text()
    assert credentials.stat().st_mode & 0o777 == 0o600
    assert credentials.read_text().split() == [
        "[default]", "aws_access_key_id=an-access-key", "aws_secret_access_key=a-secret-key",
        "aws_session_token=a-session"]
    guide = (ROOT / "docs/guides/clouds.md").read_text(encoding="utf-8")
    [command] = [line for line in guide.splitlines() if line.startswith("printf tier")]
    derived = subprocess.check_output(["sh", "-c", f"SEED={secret.partition('.')[2]}; {command}"], text=True)
    assert derived == (tmp_path / "tier.key").read_text()


def test_a_server_that_uses_the_instance_role_gets_no_credentials_file(
        node: types.ModuleType, monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path) -> None:
    for folder in ("FOLDER", "UNITS", "RUNTIME"):
        monkeypatch.setattr(node, folder, tmp_path)
    with secret_store.Store("127.0.0.1", 0) as store:
        where = secret_store.where("aws", "127.0.0.1", store.server_port)
        names = node.services({
            "secret": where, "address": "127.0.0.1", "nodes": {"one": "127.0.0.1"},
            "settings": {"MILLRACE_TIER_URL": "s3://history/shop", "MILLRACE_TIER_INSTANCE_ROLE": "true"}})
    assert names == ["millrace"]
    variables = (tmp_path / "millrace.env").read_text()
    assert f'AWS_EC2_METADATA_SERVICE_ENDPOINT="{where["metadata"]}"' in variables
    assert "CREDENTIALS_FILE" not in variables


@pytest.mark.parametrize("name", ["a", "b"])
def test_the_first_node_schedules_backups_and_every_node_waits_for_a_restore(
        node: types.ModuleType, monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path, name: str) -> None:
    for folder in ("FOLDER", "UNITS", "DISK"):
        monkeypatch.setattr(node, folder, tmp_path)
    monkeypatch.setattr(node.shutil, "which", lambda *_, **__: "/bin/true")
    names = node.services({
        "name": name, "zone": "", "cluster": "shop", "address": "127.0.0.1", "nodes": dict.fromkeys("abc", "127.0.0.1"),
        "secret": {"store": "file", "path": tmp_path / "secret"}, "settings": {},
        "backup": {"times": ["03:17", "15:17"], "restore": "a.tar"}})
    assert "millrace-backup restore" in (tmp_path / "millrace.service.d/node.conf").read_text()
    assert ("millrace-backup.timer" in names) == (name == "a")
    if name == "a":
        assert "OnCalendar=03:17 UTC\nOnCalendar=15:17 UTC\n" in (tmp_path / "millrace-backup.timer").read_text()
