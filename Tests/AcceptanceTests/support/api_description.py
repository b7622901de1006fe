"""The parsed openapi.yaml and its operations."""


import yaml

from support import strict_openapi
from support.server import ROOT

TEXT = (ROOT / "openapi.yaml").read_text(encoding="utf-8")
# Every worker parses the file during collection, and libyaml is eight times faster than the Python parser.
CONTRACT = yaml.load(TEXT, getattr(yaml, "CSafeLoader", yaml.SafeLoader))
STRICT = strict_openapi.load()
"""The description to validate responses with. Unlike `CONTRACT`, it rejects undocumented fields and values."""
METHODS = {"get", "put", "post", "patch", "delete", "head", "options", "trace"}


def operations():
    """Yields ((METHOD, path), operation, path item) for every operation."""
    for path, item in CONTRACT["paths"].items():
        for method, operation in item.items():
            if method in METHODS:
                yield (method.upper(), path), operation, item
