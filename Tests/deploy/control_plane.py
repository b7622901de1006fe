"""A real Kubernetes control plane on loopback: etcd, kube-apiserver and kube-controller-manager from conda-forge."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import pathlib
import secrets
import ssl
import subprocess
from typing import Any

from conda import programs
from pods import until
from support.server import free_port, release

PACKAGES = ("kubernetes-server=1.34", "kubernetes-client=1.34", "etcd")
CONTROLLERS = (
    "statefulset", "job", "cronjob", "ttl-after-finished", "disruption", "resourcequota", "serviceaccount",
    "garbagecollector", "persistentvolume-binder", "pvc-protection")
STORAGE_CLASSES = {"expandable": True, "fixed": False}
"""Whether each class allows volume expansion. The first class is the default."""


class ApiError(Exception):
    def __init__(self, status: int, body: bytes) -> None:
        super().__init__(f"{status}: {body.decode(errors='replace')}")
        self.status = status


class ControlPlane:
    """Call `start`, and then `close` even if `start` failed. `environment` points kubectl and Helm at this cluster."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.folder = folder
        self.certificate = folder / "api.crt"
        self.environment = {
            "PATH": f"{programs(*PACKAGES)}:{os.environ['PATH']}", "HOME": str(folder),
            "KUBECONFIG": str(folder / "kubeconfig")}
        self._ports = [free_port() for _ in range(3)]
        self.port = self._ports[0]
        self._token = secrets.token_hex(16)
        self._processes: list[subprocess.Popen[bytes]] = []

    def start(self) -> None:
        url = f"https://127.0.0.1:{self.port}"
        self._write_credentials(url)
        self._tls = ssl.create_default_context(cafile=self.certificate)
        etcd, peer = (f"http://127.0.0.1:{port}" for port in self._ports[1:])
        self._spawn("etcd", {
            "data-dir": "etcd", "listen-client-urls": etcd, "advertise-client-urls": etcd, "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer, "initial-cluster": f"default={peer}"})
        self._spawn("kube-apiserver", {
            "etcd-servers": etcd, "bind-address": "127.0.0.1", "advertise-address": "127.0.0.1",
            "secure-port": self.port, "permit-address-sharing": "true", "endpoint-reconciler-type": "none",
            "tls-cert-file": "api.crt", "tls-private-key-file": "api.key", "token-auth-file": "tokens.csv",
            "authorization-mode": "RBAC", "service-account-issuer": url, "service-account-key-file": "api.crt",
            "service-account-signing-key-file": "api.key", "service-cluster-ip-range": "10.96.0.0/16"})
        self._wait_for("/readyz", "kube-apiserver")
        self._spawn("kube-controller-manager", {
            "kubeconfig": "kubeconfig", "secure-port": 0, "leader-elect": "false",
            "controllers": ",".join(CONTROLLERS)})
        self._wait_for("/api/v1/namespaces/default/serviceaccounts/default", "kube-controller-manager")
        for index, (name, is_expandable) in enumerate(STORAGE_CLASSES.items()):
            annotations = {"storageclass.kubernetes.io/is-default-class": json.dumps(index == 0)}
            self.request("POST", "/apis/storage.k8s.io/v1/storageclasses", {
                "metadata": {"name": name, "annotations": annotations}, "provisioner": "millrace.test/directory",
                "allowVolumeExpansion": is_expandable, "volumeBindingMode": "WaitForFirstConsumer"})

    def close(self) -> None:
        for process in reversed(self._processes):
            process.kill()
            process.wait()
        for port in self._ports:
            release(port)

    def request(self, method: str, path: str, body: Any = None) -> Any:
        """Sends a request as the cluster's administrator. Raises ApiError unless the response is a success."""
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": content_type}
        connection = http.client.HTTPSConnection("127.0.0.1", self.port, timeout=60, context=self._tls)
        with contextlib.closing(connection):
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            content = response.read()
        if response.status >= 300:
            raise ApiError(response.status, content)
        return json.loads(content) if response.headers.get_content_type() == "application/json" else content

    def create_namespace(self, name: str) -> None:
        """Creates a namespace that enforces the `restricted` Pod Security Standard."""
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.request("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        self._wait_for(f"/api/v1/namespaces/{name}/serviceaccounts/default", "kube-controller-manager")

    def _write_credentials(self, url: str) -> None:
        subprocess.run(
            ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=kubernetes",
             "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", "api.key", "-out", "api.crt"],
            cwd=self.folder, check=True, capture_output=True)
        (self.folder / "tokens.csv").write_text(f"{self._token},admin,admin,system:masters\n")
        kubeconfig = self.folder / "kubeconfig"
        kubeconfig.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": {"server": url, "certificate-authority": str(self.certificate)}}],
            "users": [{"name": "test", "user": {"token": self._token}}]}))
        kubeconfig.chmod(0o600)

    def _spawn(self, program: str, flags: dict[str, Any]) -> None:
        with (self.folder / f"{program}.log").open("wb") as log:
            self._processes.append(subprocess.Popen(
                [program, *(f"--{name}={value}" for name, value in flags.items())],
                cwd=self.folder, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log))

    def _wait_for(self, path: str, program: str) -> None:
        def exists() -> bool:
            with contextlib.suppress(OSError, ApiError):
                return bool(self.request("GET", path))
            return False

        until(exists, lambda: (self.folder / f"{program}.log").read_text()[-3000:])
