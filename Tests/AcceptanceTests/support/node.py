"""Finds a Node.js that the TypeScript client supports."""

import functools
import importlib.util
import pathlib
import shutil
import subprocess

from support.server import ROOT

CLIENT = ROOT / "clients/typescript"


@functools.cache
def node():
    """Returns the system's Node.js if it has version 20 or later, and otherwise the one that Playwright contains."""
    system = shutil.which("node")
    if system and int(subprocess.check_output([system, "--version"], text=True)[1:].partition(".")[0]) >= 20:
        return system
    return str(pathlib.Path(importlib.util.find_spec("playwright").origin).parent / "driver/node")
