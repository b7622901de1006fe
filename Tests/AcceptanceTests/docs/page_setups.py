"""The tools, environment and services that some pages need in addition to a server."""

from __future__ import annotations

import re
import shlex
import shutil
from pathlib import Path

import pytest

from page_runner import Block, reader_environment
from support.bucket_service import KEY_ID, REGION, SECRET
from support.buckets import Bucket
from support.node import node

TOOLS = {"erlang.md": ["rebar3"], "typescript.md": ["npm"]}


def marks(page: Path, found: list[Block]) -> list[pytest.MarkDecorator]:
    # Third-party connectors take minutes to install.
    if any("$ROOT/.connectors/" in block.code for block in found):
        return [pytest.mark.long]
    return [pytest.mark.tools(*TOOLS[page.name])] if page.name in TOOLS else []


def share_exports(steps: list[Block]) -> str:
    """Repeats each `export` in all later steps, as if they ran in one shell. Returns all the `export` lines."""
    exports = ""
    for step in steps:
        own = re.findall(r"^export .*\n", step.code, re.M)
        step.code = exports + step.code
        exports += "".join(own)
    return exports


def server_first(steps: list[Block]) -> list[Block]:
    """The server must be started first, although the reader of the TypeScript guide installs the client before that."""
    return sorted(steps, key=lambda block: not block.is_server)


def node_environment(directory: Path) -> dict[str, str]:
    # Debian's npm and tsc need Debian's Node.js, which can be too old for the client.
    (directory / "node").symlink_to(node())
    (directory / "npm").write_text(f'#!/bin/sh\nPATH=${{PATH#*:}} exec {shlex.quote(shutil.which("npm"))} "$@"\n')
    (directory / "npm").chmod(0o755)
    return reader_environment(directory) | {
        "npm_config_cache": str(directory / "cache"), "npm_config_offline": "true", "npm_config_audit": "false",
        "npm_config_update_notifier": "false"}


def bucket_environment(directory: Path) -> dict[str, str]:
    environment = {name: value for name, value in reader_environment(directory).items() if not name.startswith("AWS_")}
    return environment | {"AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_REGION": REGION}


def bucket_names(bucket: Bucket) -> dict[str, str]:
    """Maps the addresses in the tiering guide to those of a local bucket."""
    return {"s3://history/shop": bucket.url, "https://s3.example.org": bucket.endpoint}
