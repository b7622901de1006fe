"""Describes the connectors whose source code comes with Millrace."""
from __future__ import annotations

import hashlib
import shutil
from pathlib import Path

SOURCES = Path(__file__).resolve().parents[1]
PACKAGE = "millrace-connectors"
EXTRAS = {"source-kafka": "[kafka]", "destination-kafka": "[kafka]", "destination-parquet": "[parquet]"}
"""The optional dependencies in pyproject.toml that an included connector needs."""


def included_connectors() -> list[str]:
    return sorted(path.parent.name.replace("_", "-") for path in SOURCES.glob("src/millrace_connectors/*/spec.json"))


def source_files() -> list[Path]:
    found = SOURCES.glob("src/millrace_connectors/**/*")
    return [SOURCES / "pyproject.toml", *sorted(path for path in found if path.suffix in (".py", ".json"))]


def fingerprint() -> str:
    """Identifies the source code, whose version number does not change with every release of Millrace."""
    return hashlib.sha256(b"\0".join(path.read_bytes() for path in source_files())).hexdigest()[:12]


def copy_for_pip(connector: str, directory: Path) -> str:
    """Returns the requirement of a copy in `directory`, because a build writes into the source directory."""
    shutil.copytree(SOURCES / "src/millrace_connectors", directory / "src/millrace_connectors")
    for name in ("pyproject.toml", "README.md"):
        shutil.copyfile(SOURCES / name, directory / name)
    return str(directory) + EXTRAS.get(connector, "")
