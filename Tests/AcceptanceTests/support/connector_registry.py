"""Airbyte's connector registry on loopback, small Python packages, and the installer's commands that use them."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import http.server
import io
import json
import os
import pathlib
import subprocess
import sys
import threading
import zipfile
from collections.abc import Callable, Sequence
from typing import Any

from support.server import ROOT

INDEX = "/files/registries/v0/oss_registry.json"
SPEC = f"print({json.dumps({'type': 'SPEC', 'spec': {'connectionSpecification': {}}})!r})"
Handler = Callable[[http.server.BaseHTTPRequestHandler], None]


def write_wheel(directory: pathlib.Path, name: str, version: str, files: dict[str, str], scripts: str = "",
                python: str = ">=3") -> pathlib.Path:
    stem = f"{name.replace('-', '_')}-{version}"
    metadata = {"METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\nRequires-Python: {python}\n",
                "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n", "RECORD": "",
                "entry_points.txt": f"[console_scripts]\n{scripts}"}
    path = directory / f"{stem}-py3-none-any.whl"
    with zipfile.ZipFile(path, "w") as archive:
        for file, text in {**files, **{f"{stem}.dist-info/{file}": text for file, text in metadata.items()}}.items():
            archive.writestr(file, text)
    return path


class Registry:
    """Serves `files` by path. A function in place of a file's content writes the whole response."""

    def __init__(self, directory: pathlib.Path) -> None:
        self.types, self.wheels = directory / "types", directory / "wheels"
        self.wheels.mkdir()
        self.entries: dict[str, dict[str, Any]] = {}
        self.files: dict[str, bytes | Handler] = {}
        self.requests: list[str] = []
        self.closed = threading.Event()
        self._write_index()
        registry = self

        class Files(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                registry.requests.append(self.path)
                content = registry.files.get(self.path)
                with contextlib.suppress(ConnectionError):
                    if callable(content):
                        content(self)
                    else:
                        respond(self, content or b"", 404 if content is None else 200)

            def log_message(self, *_: Any) -> None:
                pass

        self._server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Files)
        self.origin = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()

    def __enter__(self) -> Registry:
        return self

    def __exit__(self, *_: object) -> None:
        self.closed.set()
        self._server.shutdown()
        self._server.server_close()

    def publish(self, name: str, version: str, language: str | None, /, manifest: dict[str, Any] | None = None,
                components: str | None = None, cdk: str | None = None, **fields: Any) -> str:
        """Makes this version the current one, and returns the path of its files."""
        entry = {"dockerRepository": f"airbyte/{name}", "dockerImageTag": version, "language": language,
                 "remoteRegistries": {"pypi": {"enabled": language == "python", "packageName": f"airbyte-{name}"}},
                 **fields}
        folder = f"/files/metadata/airbyte/{name}/{version}"
        if cdk:
            entry["connectorBuildOptions"] = {
                "baseImage": f"docker.io/airbyte/source-declarative-manifest:{cdk}@sha256:{'0' * 64}"}
        if manifest:
            self.files[f"{folder}/manifest.yaml"] = json.dumps(manifest).encode()
        if components:
            with zipfile.ZipFile(content := io.BytesIO(), "w") as archive:
                archive.writestr("components.py", components)
            self.files[f"{folder}/components.zip"] = content.getvalue()
            digest = hashlib.sha256(content.getvalue()).digest()
            self.files[f"{folder}/components.zip.sha256"] = base64.b64encode(digest)
        self.files[f"{folder}/oss.json"] = json.dumps(entry).encode()
        self.entries[name] = entry
        self._write_index()
        return folder

    @property
    def variables(self) -> dict[str, str]:
        """The environment in which the installer uses only this registry, and pip only the directory `wheels`."""
        return {**os.environ, "MILLRACE_CONNECTOR_REGISTRY": f"{self.origin}/files", "no_proxy": "127.0.0.1",
                "MILLRACE_CONNECTORS": str(self.types), "MILLRACE_CONNECTOR_SOURCES": str(ROOT / "connectors"),
                "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(self.wheels)}

    def run(self, verb: str, *arguments: Any, code: int = 0, command: Sequence[Any] = (),
            **variables: str) -> subprocess.CompletedProcess[str]:
        """Runs `millrace connectors VERB`, through `command` if given and otherwise as the script."""
        program = [*command, verb] if command else [sys.executable, ROOT / f"connectors/{verb}.py"]
        done = subprocess.run([*program, *arguments], capture_output=True, text=True, umask=0o077,
                              env={**self.variables, **variables})
        assert done.returncode == code, done.stdout + done.stderr
        return done

    def _write_index(self) -> None:
        self.files[INDEX] = json.dumps({
            f"{kind}s": [entry for name, entry in self.entries.items() if name.startswith(kind)]
            for kind in ("source", "destination")}).encode()


def respond(request: http.server.BaseHTTPRequestHandler, body: bytes, status: int = 200, **headers: str) -> None:
    request.send_response(status)
    for name, value in {"Content_Length": str(len(body)), **headers}.items():
        request.send_header(name.replace("_", "-"), value)
    request.end_headers()
    request.wfile.write(body)
