"""Stands in for the scheduler, the kubelet and the volume provisioner of one namespace.

A pod's first container runs as a local process (see pods.py), and a volume is a directory. An image whose name contains
"missing" cannot be pulled. preStop hooks do not run here; test_helm.py covers them.
"""

from __future__ import annotations

import base64
import dataclasses
import pathlib
import re
import shutil
import threading
import time
import traceback
from collections.abc import Callable
from typing import Any

from control_plane import STORAGE_CLASSES, ApiError, ControlPlane
from pods import Pod
from support.server import free_port, release

RESTART_DELAY_SECONDS = 3
NODES_MAX = 5


@dataclasses.dataclass
class PodContext:
    """What a Pod reads from its cluster."""

    folder: pathlib.Path
    account: pathlib.Path
    secrets: dict[str, dict[str, bytes]]
    api_port: int
    config_map: Callable[[str], dict[str, str]]


@dataclasses.dataclass
class Container:
    pod: Pod
    has_started: bool = False
    is_stopping: bool = False
    restarts: int = 0
    restart_at: float | None = None
    last_state: dict[str, Any] = dataclasses.field(default_factory=dict)


class Kubelet:
    """Runs the pods of the release whose resources are named `fullname`, until `close` is called."""

    def __init__(self, plane: ControlPlane, namespace: str, fullname: str, folder: pathlib.Path) -> None:
        self.folder = folder
        self.ports = {port: free_port() for port in (8420, 8421, 4222, 6222, 8222)}
        self.errors: list[str] = []
        self._plane, self._namespace, self._fullname = plane, namespace, fullname
        self._containers: dict[str, Container] = {}
        self._reported: dict[str, dict[str, Any]] = {}
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def close(self) -> None:
        self._closing.set()
        self._thread.join()
        for container in self._containers.values():
            container.pod.kill()
        for port in self.ports.values():
            release(port)

    def address(self, pod: str) -> str:
        """Each server has its own loopback address, so that all servers can use the same ports."""
        found = re.fullmatch(rf"{self._fullname}(-nats)?-(\d)", pod)
        return f"127.0.0.{1 if found[1] else 2}{found[2]}" if found else "127.0.0.1"

    def log(self, pod: str) -> str:
        return (self.folder / pod / "log").read_text(errors="replace")

    def _request(self, method: str, path: str, body: Any = None) -> Any:
        return self._plane.request(method, f"/api/v1/namespaces/{self._namespace}/{path}", body)

    def _run(self) -> None:
        while not self._closing.wait(0.3):
            try:
                self._sync()
            except Exception:
                if (error := traceback.format_exc()) not in self.errors:
                    self.errors.append(error)

    def _sync(self) -> None:
        pods = {pod["metadata"]["uid"]: pod for pod in self._request("GET", "pods")["items"]}
        for uid in self._containers.keys() - pods.keys():
            self._containers.pop(uid).pod.kill()
        claims = self._request("GET", "persistentvolumeclaims")["items"]
        for sync, objects in ((self._expand, claims), (self._sync_pod, pods.values())):
            for one in objects:
                try:
                    sync(one)
                except ApiError as error:
                    # The object has changed, or something that it needs does not exist yet.
                    if error.status not in (404, 409):
                        raise

    def _expand(self, claim: dict[str, Any]) -> None:
        size = claim["spec"]["resources"]["requests"]
        if claim["status"].get("capacity", size) != size:
            path = f"persistentvolumeclaims/{claim['metadata']['name']}/status"
            self._request("PATCH", path, {"status": {"capacity": size}})

    def _provision(self, name: str) -> bool:
        """Returns whether the claim is bound, and provisions an empty volume if it has none."""
        claim = self._request("GET", f"persistentvolumeclaims/{name}")
        spec, uid = claim["spec"], claim["metadata"]["uid"]
        if "volumeName" not in spec and spec["storageClassName"] in STORAGE_CLASSES:
            shutil.rmtree(self.folder / name, ignore_errors=True)
            self._request("PATCH", f"persistentvolumeclaims/{name}", {"spec": {"volumeName": uid}})
            self._plane.request("POST", "/api/v1/persistentvolumes", {"metadata": {"name": uid}, "spec": {
                "capacity": spec["resources"]["requests"], "accessModes": spec["accessModes"],
                "storageClassName": spec["storageClassName"], "hostPath": {"path": str(self.folder / name)},
                "claimRef": {"namespace": self._namespace, "name": name, "uid": uid}}})
        elif "volumeName" in spec and claim["status"]["phase"] == "Pending":
            # Any change makes the controller look at the claim now instead of at its next periodic check.
            annotations = {"millrace.test/checked": str(time.time())}
            self._request("PATCH", f"persistentvolumeclaims/{name}", {"metadata": {"annotations": annotations}})
        return claim["status"]["phase"] == "Bound" and "deletionTimestamp" not in claim["metadata"]

    def _sync_pod(self, pod: dict[str, Any]) -> None:
        name, uid, spec = pod["metadata"]["name"], pod["metadata"]["uid"], pod["spec"]
        container = self._containers.get(uid)
        if "deletionTimestamp" in pod["metadata"]:
            if not container or container.pod.ended:
                self._request("DELETE", f"pods/{name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
            elif not container.is_stopping:
                container.is_stopping = True
                container.pod.process.terminate()
        elif "nodeName" not in spec:
            claims = [one["persistentVolumeClaim"] for one in spec["volumes"] if "persistentVolumeClaim" in one]
            if all(self._provision(claim["claimName"]) for claim in claims):
                binding = {"metadata": {"name": name, "uid": uid}, "target": {"name": "node"}}
                self._request("POST", f"pods/{name}/binding", binding)
        elif "missing" in spec["containers"][0]["image"]:
            self._report(pod, "Pending", {"state": {"waiting": {"reason": "ImagePullBackOff"}}})
        elif not container:
            self._containers[uid] = Container(self._create(pod).start())
        elif pod["status"]["phase"] not in ("Succeeded", "Failed"):
            self._supervise(pod, container)

    def _supervise(self, pod: dict[str, Any], container: Container) -> None:
        phase, is_job, is_ready = "Running", pod["spec"]["restartPolicy"] == "Never", False
        if container.restart_at and time.monotonic() > container.restart_at:
            container.restart_at = None
            container.restarts += 1
            container.pod.start()
        if container.pod.ended:
            code = container.pod.process.returncode
            state = {"terminated": {"exitCode": code, "message": self.log(container.pod.name)[-1000:]}}
            container.has_started = False
            if is_job:
                phase = "Failed" if code else "Succeeded"
            else:
                container.restart_at = container.restart_at or time.monotonic() + RESTART_DELAY_SECONDS
                container.last_state, state = state, {"waiting": {"reason": "CrashLoopBackOff"}}
        else:
            state = {"running": {}}
            container.has_started = is_job or container.has_started or container.pod.passes("startupProbe")
            is_ready = is_job or container.has_started and container.pod.passes("readinessProbe")
        self._report(pod, phase, {
            "state": state, "lastState": container.last_state, "started": container.has_started, "ready": is_ready,
            "restartCount": container.restarts})

    def _report(self, pod: dict[str, Any], phase: str, status: dict[str, Any]) -> None:
        name, uid, container = pod["metadata"]["name"], pod["metadata"]["uid"], pod["spec"]["containers"][0]
        if self._reported.get(uid) == status:
            return
        ready = {"type": "Ready", "status": str(status.get("ready", False)),
                 "lastTransitionTime": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())}
        self._request("PATCH", f"pods/{name}/status", {
            "metadata": {"resourceVersion": pod["metadata"]["resourceVersion"]},
            "status": {"phase": phase, "conditions": [ready],
                       "containerStatuses": [{"name": container["name"], "image": container["image"], **status}]}})
        self._reported[uid] = status

    def _create(self, pod: dict[str, Any]) -> Pod:
        name, spec = pod["metadata"]["name"], pod["spec"]
        for leftover in (self.folder / name).glob("*/"):
            shutil.rmtree(leftover)
        account = self.folder / name / "account"
        account.mkdir(parents=True)
        if spec["automountServiceAccountToken"]:
            token = self._request("POST", f"serviceaccounts/{spec['serviceAccountName']}/token", {"spec": {}})
            (account / "token").write_text(token["status"]["token"])
            shutil.copy(self._plane.certificate, account / "ca.crt")
        for volume in spec["volumes"]:
            if config_map := volume.get("configMap"):
                (self.folder / config_map["name"]).mkdir(exist_ok=True)
                for file, text in self._request("GET", f"configmaps/{config_map['name']}")["data"].items():
                    # Another pod may be reading the file.
                    (self.folder / name / file).write_text(text)
                    (self.folder / name / file).replace(self.folder / config_map["name"] / file)
        secrets = {
            secret["metadata"]["name"]: {key: base64.b64decode(value) for key, value in secret["data"].items()}
            for secret in self._request("GET", "secrets?fieldSelector=type%3DOpaque")["items"]}
        context = PodContext(self.folder, account, secrets, self._plane.port, self._config_map)
        return Pod(context, name, spec, self._substitutions(), self.address(name))

    def _config_map(self, name: str) -> dict[str, str]:
        """Returns the current data of a ConfigMap, which is empty if the ConfigMap does not exist."""
        found = self._request("GET", f"configmaps?fieldSelector=metadata.name%3D{name}")["items"]
        return found[0].get("data", {}) if found else {}

    def _substitutions(self) -> list[tuple[str, str]]:
        """Replaces DNS names with loopback addresses, and the chart's ports with free ones."""
        name, domain = self._fullname, f"{self._namespace}.svc"
        nodes = [self.address(f"{name}-{number}") for number in range(NODES_MAX)]
        return [
            *((f"{name}-nats-{number}.{name}-nats.{domain}", self.address(f"{name}-nats-{number}"))
              for number in range(3)),
            (f"{name}-nodes.{domain}:8421", ",".join(f"{node}:8421" for node in nodes)),
            (f"{name}:8420", f"{nodes[0]}:8420"),
            *((f"{mark}{port}", f"{mark}{free}") for port, free in self.ports.items() for mark in ":/")]
