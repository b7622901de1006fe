"""Runs an S3-compatible service on loopback: moto, or the one that MILLRACE_TEST_S3 names (minio or seaweedfs)."""

import atexit
import contextlib
import functools
import http.client
import json
import os
import runpy
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

from support.server import PATIENCE, ROOT, free_port

KIND = os.environ.get("MILLRACE_TEST_S3", "moto")
BUCKET = "millrace-test"
VERSIONED_BUCKET = "millrace-versions"
REGION = "us-east-1"
KEY_ID = "TESTACCESSKEYID"
SECRET = "test/secret+key=0123456789"

# Loads only moto's S3, handles one request at a time because moto is not thread-safe, and exits with its parent.
MOTO = """
import logging, sys, threading
from moto.moto_server.werkzeug_app import create_backend_app
from moto.s3.models import FakeDeleteMarker, FakeKey
from werkzeug.serving import make_server
# Each listing of versions would otherwise copy the content of the whole bucket, which takes seconds in a long test.
FakeKey.__deepcopy__ = FakeDeleteMarker.__deepcopy__ = lambda self, memo: self
logging.getLogger("werkzeug").setLevel(logging.ERROR)
server = make_server("127.0.0.1", int(sys.argv[1]), create_backend_app("s3"))
threading.Thread(target=server.serve_forever, daemon=True).start()
sys.stdin.read()
"""


@dataclass
class Reply:
    status: int
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)
    """The names are in lower case."""


@dataclass
class Service:
    port: int

    def send(self, method: str, target: str, headers: dict[str, str], body: bytes) -> Reply:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)) as connection:
            connection.request(method, target, body or None, headers)
            response = connection.getresponse()
            return Reply(response.status, response.read(), {name.lower(): text for name, text in response.getheaders()})

    def call(self, method: str, target: str, body: bytes = b"") -> Reply:
        """Signs and sends a request."""
        from botocore.auth import S3SigV4Auth
        from botocore.awsrequest import AWSRequest
        from botocore.credentials import Credentials

        request = AWSRequest(
            method, f"http://127.0.0.1:{self.port}{target}", {"content-type": "application/octet-stream"}, body)
        S3SigV4Auth(Credentials(KEY_ID, SECRET), "s3", REGION).add_auth(request)
        return self.send(method, target, dict(request.headers), body)


def expected_signature(method: str, target: str, headers: dict[str, str], region: str = REGION) -> str:
    """Returns the signature that the AWS SDK computes for a request with exactly these signed headers."""
    from botocore.auth import S3SigV4Auth
    from botocore.awsrequest import AWSRequest
    from botocore.credentials import Credentials

    request = AWSRequest(method, f"http://{headers['host']}{target}", headers)
    request.context["timestamp"] = headers["x-amz-date"]
    signer = S3SigV4Auth(Credentials(KEY_ID, SECRET), "s3", region)
    return str(signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request))


@functools.cache
def service() -> Service:
    """Starts the service on first use, with the bucket `BUCKET`. It runs until this process exits."""
    cleanup = contextlib.ExitStack()
    folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="millrace-s3-")))
    # Exit handlers run in reverse order, so the service stops before the folder's own handler removes its files.
    atexit.register(cleanup.close)
    started = Service(free_port())
    command, environment = _command(started.port, folder)
    with (folder / "log").open("wb") as log:
        process = cleanup.enter_context(subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=log, stderr=log, cwd=folder,
            env={"HOME": str(folder), "AWS_EC2_METADATA_DISABLED": "true", **environment}))
    cleanup.callback(process.kill)
    deadline = time.monotonic() + PATIENCE
    while process.poll() is None and time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            started.call("PUT", f"/{BUCKET}")
            if started.call("PUT", f"/{BUCKET}/ready", b"ready").status == 200:
                return started
        time.sleep(0.1)
    raise RuntimeError(f"{KIND} did not start:\n{(folder / 'log').read_text()[-4000:]}")


def _command(port: int, folder: Path) -> tuple[list[str], dict[str, str]]:
    if KIND == "moto":
        return [sys.executable, "-c", MOTO, str(port)], {}
    programs = runpy.run_path(str(ROOT / "Tests/deploy/conda.py"))["programs"]
    if KIND == "minio":
        return [str(programs("minio-server") / "minio"), "server", "--quiet", f"--address=127.0.0.1:{port}", "data"], {
            "MINIO_ROOT_USER": KEY_ID, "MINIO_ROOT_PASSWORD": SECRET, "MINIO_SITE_REGION": REGION,
            "MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "MINIO_CALLHOME_ENABLE": "off"}
    if KIND == "seaweedfs":
        identity = {"name": "test", "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}], "actions": ["Admin"]}
        (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
        ports = []
        for part in ("master", "volume", "filer", "s3"):
            grpc_port = free_port()
            ports += [f"-{part}.port={port if part == 's3' else free_port()}", f"-{part}.port.grpc={grpc_port}"]
            atexit.register(Path(f"/tmp/seaweedfs-{part}-grpc-{grpc_port}.sock").unlink, missing_ok=True)
        return [
            str(programs("seaweedfs") / "weed"), "server", f"-dir={folder}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1",
            "-master.telemetry=false", "-master.volumeSizeLimitMB=256", "-volume.max=32", *ports, "-s3",
            f"-filer.localSocket={folder}/filer.sock", f"-s3.localSocket={folder}/s3.sock",
            "-s3.config=s3.json", "-s3.port.iceberg=0"], {}
    raise ValueError(f"MILLRACE_TEST_S3 is {KIND}, but must be moto, minio or seaweedfs.")
