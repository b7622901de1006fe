"""Runs the machines' backup program with a real server, a local bucket and a simulated metadata service."""

import importlib.util
import os
import subprocess
import sys

import pytest

from pods import BINARY, ROOT

sys.path.append(str(ROOT / "Tests/packages"))
import secret_store  # noqa: E402

from cluster import Cluster  # noqa: E402
from support.bucket_service import BUCKET, REGION, SECRET, expected_signature  # noqa: E402
from support.buckets import Bucket, s3_error  # noqa: E402
from support.server import Server  # noqa: E402

pytestmark = pytest.mark.long

OLD = ["shop-20200101T031700Z.tar", "shop-20200102T031700Z.tar"]
FOREIGN = ["other-20190101T031700Z.tar", "shop-1.tar"]
TOKEN = "t" * 40
AUTHORIZATION = {"Authorization": f"Bearer {TOKEN}"}


@pytest.fixture
def program(tmp_path, monkeypatch):
    (tmp_path / "millrace").symlink_to(BINARY)
    (tmp_path / "millrace-node").symlink_to(ROOT / "deploy/terraform/node/millrace-node.py")
    (tmp_path / "backup.py").symlink_to(ROOT / "deploy/terraform/node/millrace-backup.py")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    spec = importlib.util.spec_from_file_location("backup", tmp_path / "backup.py")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    module.setup.FOLDER = module.setup.DISK = tmp_path
    module.RETRY_SECONDS = (0,)
    return module


@pytest.fixture
def server(program, tmp_path):
    program.setup.write(tmp_path / "admin.token", TOKEN + "\n")
    with Server(arguments=["--admin-token-file", str(tmp_path / "admin.token")]) as server:
        program.PORT = server.port
        assert server.request("PUT", "/v1/streams/orders", {}, headers=AUTHORIZATION).status == 201
        # The archive needs two parts.
        for value in [17, *(os.urandom(400_000).hex() for _ in range(12))]:
            assert server.append("orders", value, headers=AUTHORIZATION).status == 200
        yield server


@pytest.fixture
def bucket():
    with Bucket() as bucket:
        for name in OLD + FOREIGN:
            bucket.put(name, b"old")
        yield bucket


@pytest.fixture
def node(bucket, monkeypatch):
    monkeypatch.setitem(secret_store.CREDENTIALS["iam"], "SecretAccessKey", SECRET)
    with secret_store.Store("127.0.0.1", 0) as store:
        yield {
            "name": "n1", "address": "127.0.0.1", "nodes": {"n1": "127.0.0.1"}, "cluster": "shop", "settings": {},
            "secret": secret_store.where("aws", "127.0.0.1", store.server_port),
            "backup": {"url": f"{bucket.endpoint}/{BUCKET}", "region": REGION, "prefix": bucket.prefix[:-1], "keep": 2}}


def test_a_backup_is_uploaded_and_only_the_oldest_archive_is_deleted(program, server, bucket, node, tmp_path):
    bucket.proxy.throttle(1)
    program.back_up(node)
    *kept, new = bucket.names()
    assert kept == [*FOREIGN, OLD[1]]
    subprocess.run([BINARY, "restore", "-", "--data", tmp_path / "copy"], input=bucket.get(new), check=True)
    assert sum(call.method == "PUT" for call in bucket.proxy.requests) > 1
    for call in bucket.proxy.requests:
        names, signature = call.headers["authorization"].partition("SignedHeaders=")[2].split(", Signature=")
        signed = {name: call.headers[name] for name in names.split(";")}
        assert signature == expected_signature(call.method, call.target, signed)


@pytest.mark.parametrize("fault", ["token", "part", "completion"])
def test_a_failed_backup_changes_no_archive(program, server, bucket, node, tmp_path, capfd, fault):
    def intercept(call, forward):
        if fault == "completion" and call.method == "POST" and call.body:
            return s3_error(200, "InternalError")
        return None if fault == "part" and call.method == "PUT" else forward()

    bucket.proxy.intercept = intercept
    if fault == "token":
        (tmp_path / "admin.token").write_text(TOKEN + "x")
    node["backup"]["keep"] = 1
    with pytest.raises(OSError) as error:
        program.back_up(node)
    assert bucket.names() == FOREIGN + OLD
    assert bucket.proxy.requests[-1].method == "DELETE", "the upload was not aborted"
    assert TOKEN not in f"{error.value}{capfd.readouterr()}"


def test_a_new_cluster_is_restored_once(program, server, bucket, node, tmp_path, monkeypatch):
    program.back_up(node)
    server.stop()
    cluster = Cluster(tmp_path / "cluster", BINARY)
    try:
        cluster.start_servers()
        with monkeypatch.context() as patch:
            patch.setenv("MILLRACE_STORE", cluster.store)
            node["backup"]["restore"] = OLD[1]
            with pytest.raises(OSError, match="exit code 1"):
                program.restore(node)
            node["backup"]["restore"] = bucket.names()[-1]
            program.restore(node)
            # The machine crashed before it recorded the restore.
            (tmp_path / "restored").unlink()
            program.restore(node)
            bucket.proxy.down()
            program.restore(node)
        cluster.stop()
        cluster.start()
        assert b'"value":17' in cluster["n1"].call("GET", "/v1/streams/orders/records?limit=1")[1]
    finally:
        cluster.stop()


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_a_new_machine_joins_a_running_cluster_without_a_restore(program, server, bucket, node, name):
    node["backup"]["restore"] = OLD[1]
    program.restore({**node, "name": name})
    assert bucket.proxy.requests == []
