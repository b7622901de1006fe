"""Sends authenticated requests to Millrace."""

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
