"""Records where each installed type came from, for later upgrades."""
from __future__ import annotations

import contextlib
import dataclasses
import json
from pathlib import Path
from typing import Literal

from .environments import requested_package
from .included import PACKAGE
from .registry import normalized
from .type_files import ENVIRONMENTS, program_of, read_definition, replace_file


@dataclasses.dataclass(frozen=True)
class Origin:
    source: Literal["included", "registry", "pip"]
    connector: str
    """The name of the included connector, of the connector in the registry, or of the package."""
    version: str
    """For an included connector, the fingerprint of its source code."""
    is_pinned: bool = False
    prefers_image: bool = False
    python: str | None = None
    """The interpreter that the operator chose."""


def record_file(type_file: Path) -> Path:
    """The server rejects unknown fields in a type file, so the origin has a file of its own."""
    return type_file.parent / ENVIRONMENTS / type_file.name


def record_origin(type_file: Path, program: str, origin: Origin) -> None:
    replace_file(record_file(type_file), {"program": program, "origin": dataclasses.asdict(origin)})


def read_origin(type_file: Path) -> Origin | None:
    """Returns None unless the type runs a program that the installer has set up."""
    program = program_of(read_definition(type_file))
    with contextlib.suppress(FileNotFoundError, ValueError, KeyError, TypeError):
        record = json.loads(record_file(type_file).read_bytes())
        if record["program"] == program:
            return Origin(**record["origin"])
    # Without a record, the environment's package identifies the type, unless it only runs a manifest.
    environment = Path(program).parent.parent
    if environment.parent != type_file.parent / ENVIRONMENTS or (environment / "run_manifest.py").exists():
        return None
    package = requested_package(environment)
    if not package or not (environment / "bin" / Path(program).name).exists():
        return None
    if normalized(package.metadata["Name"]) == PACKAGE:
        return Origin("included", Path(program).name, package.version)
    return Origin("pip", package.metadata["Name"], package.version)
