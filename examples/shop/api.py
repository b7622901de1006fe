"""Sends authenticated requests to Millrace, and loads the saved webhook secrets."""

import base64
import json
import os
import pathlib
import urllib.request
from typing import Any

URL = os.environ.get("MILLRACE_URL", "http://localhost:8420")


def post(token_file: str, path: str, body: object) -> dict[str, Any]:
    token = pathlib.Path(token_file).read_text(encoding="utf-8").strip()
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    request = urllib.request.Request(URL + path, json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request, timeout=60) as response:
        return dict(json.load(response))


def signing_key(file: str, rotate_command: str) -> bytes:
    """Reads the saved response of `create` or `rotate`. A repeated `create` omits or masks the secret."""
    response = json.loads(pathlib.Path(file).read_bytes() or "{}")
    secret = response.get("delivery", response).get("secret", "")
    if not secret.startswith("whsec_"):
        raise ValueError(f"{file} has no secret. To get a new one, run: millrace {rotate_command} --json > {file}")
    return base64.b64decode(secret.removeprefix("whsec_"))
