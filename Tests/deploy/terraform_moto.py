"""Starts moto, a mock of AWS, and points the real AWS provider at it."""

from __future__ import annotations

import contextlib
import fcntl
import json
import subprocess
import sys
import urllib.parse
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

from terraform_cli import PACKAGE, ROOT, Workspace

MOTO_VERSION = "5.2.7"
REGION = "eu-central-1"
DOMAIN = "streams.example.com"
DEBIAN_ACCOUNT = "136693071363"
PROVIDER = {
    "region": REGION, "access_key": "mock", "secret_key": "mock", "max_retries": 2, "skip_metadata_api_check": True,
    "skip_credentials_validation": True, "skip_requesting_account_id": True}


def moto_python() -> Path:
    """Installs moto once. It has its own virtual environment, because `make test` does not need its dependencies."""
    venv = ROOT / f".build/moto-{MOTO_VERSION}"
    venv.parent.mkdir(exist_ok=True)
    with open(f"{venv}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (venv / "installed").exists():
            subprocess.run([sys.executable, "-m", "venv", "--clear", venv], check=True)
            subprocess.run(
                [venv / "bin/pip", "install", "--quiet", "--disable-pip-version-check",
                 f"moto[server]=={MOTO_VERSION}"], check=True)
            (venv / "installed").touch()
    return venv / "bin/python"


@dataclass
class Moto:
    directory: Path
    port: int
    certificate_arn: str
    zone_id: str

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def workspace(self, zones: list[str], commit: str | None = None) -> Workspace:
        variables = {
            "zones": zones, "domain": DOMAIN, "zone_id": self.zone_id, "certificate_arn": self.certificate_arn,
            "clients": ["198.51.100.0/24"], "millrace_package": PACKAGE,
            "nats_package": PACKAGE if len(zones) > 1 else None}
        return Workspace(
            self.directory, "aws", variables, providers={"aws": dict(PROVIDER)}, commit=commit,
            environment={"AWS_ENDPOINT_URL": self.url, "AWS_EC2_METADATA_DISABLED": "true"})

    def ec2(self, action: str, parameters: dict[str, str], element: str) -> list[str]:
        """Calls EC2, and returns the text of every `element` in the response."""
        # moto takes the service and the region from this header, and does not verify the signature.
        headers = {"Authorization": f"AWS4-HMAC-SHA256 Credential=mock/20260101/{REGION}/ec2/aws4_request, Signature=0"}
        body = urllib.parse.urlencode({"Action": action, "Version": "2016-11-15", **parameters}).encode()
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(urllib.request.Request(self.url, body, headers), timeout=120) as response:
            return [found.text or "" for found in ElementTree.parse(response).iterfind(f".//{{*}}{element}")]


@contextlib.contextmanager
def running(directory: Path) -> Iterator[Moto]:
    images = directory / "images.json"
    images.write_text(json.dumps([
        {"ami_id": f"ami-0000000{number}", "name": f"debian-12-{name}-1", "description": "Debian 12",
         "owner_id": DEBIAN_ACCOUNT, "architecture": architecture, "public": True, "state": "available",
         "root_device_type": "ebs", "root_device_name": "/dev/sda1", "virtualization_type": "hvm"}
        for number, (name, architecture) in enumerate({"amd64": "x86_64", "arm64": "arm64"}.items())]))
    environment = {
        "MOTO_AMIS_PATH": str(images), "MOTO_IAM_LOAD_MANAGED_POLICIES": "true", "AWS_EC2_METADATA_DISABLED": "true",
        "HOME": str(directory)}
    command = [moto_python(), Path(__file__).with_name("terraform_moto_server.py"), REGION, DOMAIN]
    log = directory / "moto.log"
    with (log.open("w") as errors,
          subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=errors) as server):
        try:
            ready = server.stdout.readline()
            assert ready, log.read_text()
            yield Moto(directory, **json.loads(ready))
        finally:
            server.kill()
