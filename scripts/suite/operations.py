"""Maps requests to the operations of openapi.yaml, so that `make test` can require a success for each of them."""

from __future__ import annotations

import functools
import re

from .stage import ROOT


@functools.cache
def routes() -> dict[str, re.Pattern[str]]:
    """Returns a pattern of `METHOD PATH` for each operation ID. Routes with fewer parameters come first.

    The document is read by its indentation, because the runner starts before a YAML parser is installed.
    """
    found, path, method = [], "", ""
    paths = re.split(r"\n\w", (ROOT / "openapi.yaml").read_text(encoding="utf-8").partition("\npaths:")[2])[0]
    for indent, key, value in re.findall(r"(?m)^( {2,6})(\S+):(?: (.*))?$", paths):
        if len(indent) == 2:
            path = key.strip("\"'")
        elif len(indent) == 4:
            method = key.upper()
        elif key == "operationId":
            literals = re.split(r"\{\w+\}", f"{method} {path}")
            found.append((len(literals), value, "[^/]+".join(map(re.escape, literals))))
    return {operation: re.compile(pattern) for _, operation, pattern in sorted(found)}


def operation_of(method: str, path: str) -> str | None:
    return next((name for name, pattern in routes().items() if pattern.fullmatch(f"{method} {path}")), None)
