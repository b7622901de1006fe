"""Finds the folder of each Swift module in Package.swift, without starting SwiftPM."""

from __future__ import annotations

import functools
import pathlib
import re

ROOT = pathlib.Path(__file__).resolve().parents[1]


@functools.cache
def folders() -> dict[str, str]:
    """Maps the name of each Swift module under `Sources` to its folder, relative to the repository."""
    manifest = (ROOT / "Package.swift").read_text(encoding="utf-8")
    libraries = re.findall(r'\bmodule\(\s*"(\w+)",(?:\s*in: "([\w/]+)")?', manifest)
    return {name: f"Sources/{folder or name}" for name, folder in [*libraries, ("millrace", "")]}


def module_of(file: str) -> str | None:
    """Returns the module that contains `file`, which is relative to the repository."""
    return next((name for name, folder in folders().items() if file.startswith(f"{folder}/")), None)
