"""A Helm release of the chart in its own namespace, operated with the commands from the Kubernetes guide."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import pathlib
import re
import subprocess
import uuid
from typing import Any

from control_plane import ControlPlane
from kubelet import Kubelet
from pods import CHART, helm, until

NAME = "shop"
FULLNAME = "shop-millrace"
COMMAND_TIMEOUT_SECONDS = 600
KINDS = "statefulsets,services,configmaps,serviceaccounts,roles,rolebindings,cronjobs,poddisruptionbudgets,pvc"


class Release:
    """Values are given in the syntax of `--set`. A command that fails raises AssertionError with its output."""

    def __init__(self, plane: ControlPlane, namespace: str, folder: pathlib.Path) -> None:
        self.helm_major = 4
        self.namespace = namespace
        self.plane = plane
        plane.create_namespace(self.namespace)
        self.kubelet = Kubelet(plane, self.namespace, FULLNAME, folder)

    def helm(self, *arguments: str, fails: bool = False) -> str:
        return self._run(helm(self.helm_major), *arguments, fails=fails)

    def kubectl(self, *arguments: str) -> str:
        return self._run("kubectl", *arguments)

    def install(self, *values: str, chart: pathlib.Path = CHART, wait: bool = True, fails: bool = False) -> str:
        output = self.helm("install", NAME, str(chart), "--set=settings.loops=1", *set_flags(values), fails=fails)
        if wait and not fails:
            self.wait_ready()
        return output

    def upgrade(self, *values: str, flags: tuple[str, ...] = (), fails: bool = False) -> str:
        output = self.helm(
            "upgrade", NAME, str(CHART), "--reset-then-reuse-values", *flags, *set_flags(values), fails=fails)
        if not fails:
            self.wait_ready()
        return output

    def rollback(self, revision: int = 0) -> None:
        """Revision 0 is the previous revision."""
        self.helm("rollback", NAME, str(revision))
        self.wait_ready()

    def uninstall(self) -> None:
        self.helm("uninstall", NAME, "--wait")
        until(lambda: not any(re.fullmatch(rf"{FULLNAME}(-nats)?-\d", name) for name in self.get("pods")), self.logs)

    def wait_ready(self) -> None:
        for name in self.get("statefulsets"):
            self.kubectl("rollout", "status", f"statefulset/{name}", "--timeout=5m")

    def get(self, kinds: str) -> dict[str, Any]:
        """Returns the objects by name, or by "KIND/NAME" for a list of kinds."""
        items = json.loads(self.kubectl("get", kinds, "--output=json"))["items"]
        return {(f"{one['kind']}/" if "," in kinds else "") + one["metadata"]["name"]: one for one in items}

    def identities(self) -> dict[str, str]:
        """Returns the UIDs of the long-lived objects, which change if an object is replaced."""
        return {name: one["metadata"]["uid"] for name, one in self.get(f"{KINDS},secrets").items()
                if "sh.helm.release" not in name and "helm.sh/hook" not in one["metadata"].get("annotations", {})}

    def sizes(self) -> list[str]:
        return [claim["spec"]["resources"]["requests"]["storage"] for claim in self.get("pvc").values()]

    def back_up(self) -> str:
        """Returns the file name of a new backup."""
        job = f"backup-{uuid.uuid4().hex[:8]}"
        self.kubectl("create", "job", job, f"--from=cronjob/{FULLNAME}-backup")
        self.kubectl("wait", f"job/{job}", "--for=condition=complete", "--timeout=2m")
        return max(path.name for path in (self.kubelet.folder / f"{FULLNAME}-backups").glob("*.tar"))

    def append(self, value: Any) -> None:
        self._call("PUT", "/v1/streams/orders", {})
        self._call("POST", "/v1/streams/orders/records", value)

    def read(self) -> list[Any]:
        return [record["value"] for record in self._call("GET", "/v1/streams/orders/records")["records"]]

    def logs(self) -> str:
        logs = [f"== {path.parent.name}\n{path.read_text(errors='replace')[-800:]}"
                for path in sorted(self.kubelet.folder.glob("*/log"))]
        return "\n".join([*self.kubelet.errors, *logs])

    def _call(self, method: str, path: str, body: Any = None) -> Any:
        keys = self.plane.request("GET", f"/api/v1/namespaces/{self.namespace}/secrets/{FULLNAME}-keys")["data"]
        headers = {
            "Authorization": f"Bearer {base64.b64decode(keys['admin-token']).decode()}",
            "Content-Type": "application/json"}
        address = self.kubelet.address(f"{FULLNAME}-0")
        with contextlib.closing(http.client.HTTPConnection(address, self.kubelet.ports[8420], timeout=60)) as server:
            server.request(method, path, None if body is None else json.dumps(body), headers)
            response = server.getresponse()
            content = response.read()
        assert response.status < 300, content
        return json.loads(content)

    def _run(self, *command: str, fails: bool = False) -> str:
        done = subprocess.run(
            [*command, f"--namespace={self.namespace}"], env=self.plane.environment, capture_output=True, text=True,
            timeout=COMMAND_TIMEOUT_SECONDS)
        assert bool(done.returncode) == fails, f"{' '.join(command)}\n{done.stdout}{done.stderr}\n{self.logs()}"
        return done.stdout + done.stderr if fails else done.stdout


def set_flags(values: tuple[str, ...]) -> list[str]:
    return [f"--set={value}" for value in values]
