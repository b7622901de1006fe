"""Loads openapi.yaml with strict response schemas, for checking that the server sends nothing undocumented.

The published file allows unknown fields and values in responses, so that clients survive upgrades. Our own tests must
reject them, so every test that validates a response uses `load`.
"""

import pathlib
from collections.abc import Iterator
from typing import Any

import yaml

PATH = pathlib.Path(__file__).resolve().parents[3] / "openapi.yaml"
RECORD_SCHEMAS = ("AuditEntry", "WebhookEvent")
"""The schemas of records that the server writes to its own streams. No operation refers to them."""


def resolve(document: Any, reference: str) -> Any:
    for name in reference.removeprefix("#/").split("/"):
        document = document[name.replace("~1", "/").replace("~0", "~")]
    return document


def reachable(document: Any, roots: list[Any]) -> Iterator[dict[str, Any]]:
    """Yields each mapping under `roots` once, following references. Skips examples and the maps of property names."""
    pending, seen = list(roots), set()
    while pending:
        part = pending.pop()
        if isinstance(part, list):
            pending += part
        elif isinstance(part, dict) and id(part) not in seen:
            seen.add(id(part))
            yield part
            for name, child in part.items():
                if name == "$ref":
                    pending.append(resolve(document, child))
                elif name == "properties":
                    pending += child.values()
                elif name not in ("example", "examples"):
                    pending.append(child)


def of_operations(document: Any, member: str) -> list[Any]:
    """Returns `member`, such as `requestBody`, of each operation that has it."""
    return [operation[member] for path in document["paths"].values() for operation in path.values()
            if member in operation]


def response_schemas(document: Any) -> list[dict[str, Any]]:
    """Returns every mapping that describes a part of a response, an event or a record that the server writes."""
    records = [document["components"]["schemas"][name] for name in RECORD_SCHEMAS]
    return list(reachable(document, of_operations(document, "responses") + records))


def load() -> Any:
    """Returns the description, changed so that responses allow only the documented fields and enum values."""
    document = yaml.load(PATH.read_text(encoding="utf-8"), getattr(yaml, "CSafeLoader", yaml.SafeLoader))
    for schema in response_schemas(document):
        if "properties" in schema:
            schema.setdefault("additionalProperties", False)
        options = schema.get("anyOf", [])
        if any("enum" in (resolve(document, one["$ref"]) if "$ref" in one else one) for one in options):
            schema["anyOf"] = [one for one in options if one != {"type": "string"}]
    # The description of StreamEvent names these further fields in prose.
    schemas = document["components"]["schemas"]
    schemas["StreamEvent"]["properties"] = {
        **schemas["Record"]["properties"], "from": {}, "to": {}, "reason": {}, **schemas["StreamEvent"]["properties"]}
    return document
