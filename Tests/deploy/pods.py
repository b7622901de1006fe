"""What the chart renders, and its pods: processes of this machine with the commands, variables, volumes and probes that
Kubernetes would give them."""

from __future__ import annotations

import base64
import contextlib
import fcntl
import functools
import hashlib
import http.client
import http.server
import json
import os
import pathlib
import re
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
import uuid
from collections.abc import Callable, Iterable
from typing import Any

import yaml

import conda

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path += [str(ROOT / "scripts"), str(ROOT / "Tests/AcceptanceTests")]

from cluster import nats_server  # noqa: E402
from support.polling import poll  # noqa: E402
from support.server import BINARY, PATIENCE  # noqa: E402

CHART = ROOT / "deploy/helm/millrace"
CHECK_POLICIES = """
import json, sys
from checkov.kubernetes.runner import Runner
found = Runner().run(None, files=sys.argv[1:])
assert found.passed_checks and not found.parsing_errors, found.parsing_errors
print(json.dumps([(one.check_id, one.resource, one.check_name) for one in found.failed_checks]))
"""
ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"


@functools.cache
def helm(major: int = 4) -> str:
    """The program that HELM names, or Helm of this major version from conda-forge."""
    return os.environ.get("HELM") or str(conda.programs(f"kubernetes-helm={major}") / "helm")


def broken_policies(*texts: str) -> list[tuple[str, str, str]]:
    """What Checkov says against objects: the policy, the object, and what it wants. It asks nothing of any network."""
    wanted = pathlib.Path(__file__).with_name("checkov.txt")
    # Not beside the tests' packages: it needs other versions of some.
    packages = fetched("checkov", wanted.read_text(), lambda folder: pip(
        "install", "--no-deps", "--no-compile", "--target", str(folder), "--requirement", str(wanted)))
    with tempfile.TemporaryDirectory() as place:
        files = [pathlib.Path(place) / f"{number}.yaml" for number in range(len(texts))]
        for file, text in zip(files, texts, strict=True):
            file.write_text(text)
        done = subprocess.run(
            [sys.executable, "-c", CHECK_POLICIES, *files], capture_output=True, text=True, timeout=PATIENCE,
            env={"PATH": os.environ["PATH"], "HOME": place, "PYTHONPATH": str(packages)})
    assert done.returncode == 0, done.stderr
    return [tuple(found) for found in json.loads(done.stdout)]


def fetched(tool: str, version: str, fetch: Callable[[pathlib.Path], None]) -> pathlib.Path:
    """The folder with what `fetch` puts there, once for each version."""
    (ROOT / ".build").mkdir(exist_ok=True)
    folder = ROOT / ".build" / f"{tool}-{hashlib.sha256(version.encode()).hexdigest()[:12]}"
    with open(f"{folder}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            unfinished = pathlib.Path(f"{folder}.new")
            shutil.rmtree(unfinished, ignore_errors=True)
            unfinished.mkdir()
            fetch(unfinished)
            unfinished.rename(folder)
    return folder


def pip(*arguments: str) -> None:
    subprocess.run([sys.executable, "-m", "pip", *arguments, "--quiet", "--disable-pip-version-check"], check=True)


def run_helm(*arguments: str, values: dict[str, Any] | None = None) -> subprocess.CompletedProcess[str]:
    # A home of its own: neither the settings of whoever runs the tests, nor a cluster that they are logged in to.
    with tempfile.TemporaryDirectory() as home:
        environment = {"PATH": os.environ["PATH"], "HOME": home, "KUBECONFIG": "/dev/null"}
        return subprocess.run(
            [helm(), *arguments, "--values", "-"], input=json.dumps(values or {}), capture_output=True, text=True,
            env=environment, timeout=PATIENCE)


def rendered(values: dict[str, Any] | None = None, *arguments: str, release: str = "shop") -> str:
    done = run_helm("template", release, str(CHART), "--namespace", "trade", *arguments, values=values)
    assert done.returncode == 0, done.stderr
    return done.stdout


def objects(text: str) -> list[dict[str, Any]]:
    return [found for found in yaml.load_all(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader)) if found]


class Kubernetes:
    """An API that knows secrets and pods; a pod that is deleted there is started again, as its StatefulSet would."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.folder = folder
        self.secrets: dict[str, dict[str, bytes]] = {}
        self.labels: dict[str, dict[str, str]] = {}
        self.pods: dict[str, Pod] = {}
        self.account = folder / "account"
        self.account.mkdir(parents=True)
        (self.account / "token").write_text("of the service account")
        key = folder / "api.key"
        subprocess.run(
            ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2",
             "-subj", "/CN=kubernetes", "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key,
             "-out", self.account / "ca.crt"], check=True, capture_output=True)
        self.http = http.server.ThreadingHTTPServer(("127.0.0.1", 0), self.handler())
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.account / "ca.crt", key)
        self.http.socket = context.wrap_socket(self.http.socket, server_side=True)
        self.api_port = self.http.server_port
        threading.Thread(target=self.http.serve_forever, daemon=True).start()

    def handler(self) -> type[http.server.BaseHTTPRequestHandler]:
        cluster = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def answer(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                status: int = 401
                document: dict[str, Any] = {}
                if self.headers["Authorization"] == "Bearer of the service account":
                    status, document = cluster.call(self.command, self.path, body)
                text = json.dumps(document, separators=(",", ":")).encode()
                self.send_response(status)
                self.send_header("Content-Length", str(len(text)))
                self.end_headers()
                self.wfile.write(text)

            do_GET = do_POST = do_DELETE = answer

            def log_message(self, format: str, *arguments: Any) -> None:
                pass

        return Handler

    def call(self, method: str, path: str, body: bytes) -> tuple[int, dict[str, Any]]:
        place = path.partition("?")[0].removeprefix("/api/v1/namespaces/trade/").split("/")
        if method == "POST" and place == ["secrets"]:
            secret = json.loads(body)
            name, labels = secret["metadata"]["name"], secret["metadata"]["labels"]
            if name in self.secrets:
                return 409, {"reason": "AlreadyExists"}
            self.secrets[name] = {key: base64.b64decode(text, validate=True) for key, text in secret["data"].items()}
            self.labels[name] = labels
            return 201, secret
        if place[0] == "pods" and (pod := self.pods.get(place[1])):
            metadata = {"name": pod.name, "uid": pod.uid, "resourceVersion": "7"}
            if method == "DELETE":
                pod.kill()
                threading.Thread(target=pod.start).start()
            return 200, {"metadata": metadata}
        return 404, {}

    def close(self) -> None:
        for pod in self.pods.values():
            pod.kill()
        self.http.shutdown()
        self.http.server_close()


class Pod:
    """The first container of a pod's template. `texts` are put in place of others in its command and variables: names
    that Kubernetes' DNS would know, and ports that this machine has free."""

    def __init__(self, cluster: Kubernetes, name: str, spec: dict[str, Any], texts: Iterable[tuple[str, str]] = (),
                 address: str = "127.0.0.1") -> None:
        self.cluster, self.name, self.spec, self.address = cluster, name, spec, address
        # Pods have a loopback of their own.
        self.texts = [("0.0.0.0", address), ("127.0.0.1:", f"{address}:"), *texts]
        self.container = spec["containers"][0]
        self.uid = ""
        self.places: dict[str, pathlib.Path] = {}
        self.variables: dict[str, str] = {}
        self.process: subprocess.Popen[bytes] | None = None
        self.folder = cluster.folder / name
        self.folder.mkdir(exist_ok=True)
        self.log = self.folder / "log"

    def place(self, volume: dict[str, Any]) -> pathlib.Path:
        """The volume's folder, as the kubelet leaves it when it mounts it for a pod with an `fsGroup`."""
        folder = self.folder / volume["name"]
        if found := volume.get("configMap"):
            return self.cluster.folder / found["name"]
        if claim := volume.get("persistentVolumeClaim"):
            folder = self.cluster.folder / claim["claimName"]
        folder.mkdir(exist_ok=True)
        if secret := volume.get("secret"):
            kept = self.cluster.secrets[secret["secretName"]]
            for item in secret.get("items", [{"key": key, "path": key} for key in kept]):
                file = folder / item["path"]
                file.unlink(missing_ok=True)
                file.write_bytes(kept[item["key"]])
                file.chmod(secret["defaultMode"] | 0o040)
        elif "persistentVolumeClaim" in volume:
            for path in folder.rglob("*"):
                path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))
        return folder

    def translated(self, text: str) -> str:
        for before, after in self.texts:
            text = text.replace(before, after)
        paths = "|".join(re.escape(path) for path in sorted(self.places, key=len, reverse=True))
        return re.sub(rf"(?<![\w.:/}}])({paths})(?![\w.-])", lambda path: str(self.places[path[1]]), text)

    def environment(self) -> dict[str, str]:
        fields = {"status.podIP": self.address, "metadata.name": self.name, "metadata.namespace": "trade"}
        found: dict[str, str] = {}
        for variable in self.container.get("env", []):
            source = variable.get("valueFrom", {})
            if "fieldRef" in source:
                value = fields.get(source["fieldRef"]["fieldPath"], "")
            elif wanted := source.get("configMapKeyRef"):
                data = self.cluster.config_map(wanted["name"])
                if wanted.get("optional") and wanted["key"] not in data:
                    continue
                value = data[wanted["key"]]
            elif "secretKeyRef" in source:
                wanted = source["secretKeyRef"]
                value = self.cluster.secrets[wanted["name"]][wanted["key"]].decode()
            else:
                text = self.translated(variable.get("value", ""))
                value = re.sub(r"\$\((\w+)\)", lambda name: found.get(name[1], name[0]), text)
            found[variable["name"]] = value
        return found

    def start(self) -> Pod:
        volumes = {volume["name"]: volume for volume in self.spec.get("volumes", [])}
        for mount in self.container.get("volumeMounts", []):
            name = mount["name"]
            # What is no volume of the pod is a claim that its StatefulSet makes for it.
            claimed = {"name": name, "persistentVolumeClaim": {"claimName": f"{name}-{self.name}"}}
            self.places[mount["mountPath"]] = self.place(volumes.get(name, claimed))
        self.places[ACCOUNT] = self.cluster.account
        programs = self.cluster.folder / "bin"
        programs.mkdir(exist_ok=True)
        for name, program in (("millrace", str(BINARY)), ("nats-server", nats_server())):
            with contextlib.suppress(FileExistsError):
                (programs / name).symlink_to(program)
        self.variables = {
            "PATH": f"{programs}:{os.environ['PATH']}", "KUBERNETES_SERVICE_HOST": "127.0.0.1",
            "KUBERNETES_SERVICE_PORT": str(self.cluster.api_port), **self.environment()}
        command = [*self.container.get("command", []), *self.container.get("args", [])]
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                [self.translated(word) for word in command], env=self.variables, stdin=subprocess.DEVNULL,
                stdout=log, stderr=log, cwd=self.folder, start_new_session=True)
        self.uid = str(uuid.uuid4())
        return self

    def passes(self, probe: str) -> bool:
        """Whether the kubelet would take the container's `probe` for passed."""
        if command := self.container[probe].get("exec"):
            return self.execute(command["command"]) == 0
        asked = self.container[probe]["httpGet"]
        port = next(one["containerPort"] for one in self.container["ports"] if one["name"] == asked["port"])
        port = int(self.translated(f":{port}")[1:])
        connection: http.client.HTTPConnection = http.client.HTTPConnection(self.address, port, timeout=5)
        if asked["scheme"] == "HTTPS":
            # As the kubelet, which asks for no certificate's name.
            context = ssl._create_unverified_context()
            connection = http.client.HTTPSConnection(self.address, port, timeout=5, context=context)
        try:
            connection.request("GET", asked["path"], headers={"Host": f"{self.address}:{port}"})
            return 200 <= connection.getresponse().status < 400
        except OSError:
            return False
        finally:
            connection.close()

    def execute(self, command: list[str]) -> int:
        words = [self.translated(word) for word in command]
        return subprocess.run(words, env=self.variables, capture_output=True, timeout=PATIENCE).returncode

    def wait_ready(self) -> Pod:
        until(lambda: self.ended or self.passes("startupProbe") and self.passes("readinessProbe"), self.said)
        assert not self.ended, self.said()
        return self

    @property
    def ended(self) -> bool:
        return self.process is not None and self.process.poll() is not None

    def said(self) -> str:
        return f"{self.name}: {self.log.read_text(errors='replace')[-4000:]}"

    def wait(self) -> int:
        """Until it ends by itself, as a job's pod does."""
        assert self.process
        return self.process.wait(PATIENCE)

    def delete(self) -> int:
        """As the kubelet ends a pod: its hook, SIGTERM, and SIGKILL once its time is up."""
        assert self.process
        if hook := self.container.get("lifecycle", {}).get("preStop"):
            assert self.execute(hook["exec"]["command"]) == 0
        self.process.terminate()
        return self.process.wait(self.spec["terminationGracePeriodSeconds"])

    def kill(self) -> None:
        if self.process and self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()


def until(holds: Callable[[], bool], said: Callable[[], str]) -> None:
    assert poll(holds, interval=0.05), said()
