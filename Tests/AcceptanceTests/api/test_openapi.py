"""The contract in openapi.yaml: valid, and one with the code: its routes, its problems, its embedded copy."""

import re

import jsonschema
import pytest
import yaml

from support import strict_openapi
from support.api_description import CONTRACT, STRICT, TEXT, operations
from support.server import ROOT


def resolve(part):
    """What a reference leads to; anything else as it is."""
    while isinstance(part, dict) and "$ref" in part:
        found = CONTRACT
        for name in part["$ref"].removeprefix("#/").split("/"):
            found = found[name.replace("~1", "/").replace("~0", "~")]
        part = found
    return part


def walk(part, path=""):
    yield path, part
    children = part.items() if isinstance(part, dict) else enumerate(part) if isinstance(part, list) else ()
    for name, child in children:
        yield from walk(child, f"{path}/{name}")


def test_openapi_is_valid():
    import openapi_spec_validator  # by nobody else, and slow

    openapi_spec_validator.validate(CONTRACT)


def test_openapi_has_no_more_aliases_than_tools_in_java_take():
    """SnakeYAML refuses more than 50, and with it openapi-generator."""
    events = yaml.parse(TEXT, getattr(yaml, "CSafeLoader", yaml.SafeLoader))
    assert sum(isinstance(event, yaml.AliasEvent) for event in events) <= 50


def test_openapi_operations_are_the_routes():
    source = (ROOT / "Sources/Gateway/Control/Routes.swift").read_text(encoding="utf-8")
    routes = {
        (method, template): operation
        for method, template, operation in re.findall(
            r'Route\(\s*"([A-Z]+)",\s*"([^"]+)",\s*"(\w+)"', source)}
    assert len(routes) == len(re.findall(r"\bRoute\(", source))
    documented = {place: operation["operationId"] for place, operation, _ in operations()}
    assert documented == routes


RIGHTS = {
    "readStreams": ["streams:read"], "appendToStreams": ["streams:append"], "manageStreams": ["streams:manage"],
    "createOrManageStreams": ["streams:create", "streams:manage"],
    "anyOfStreams": ["streams:read", "streams:append", "streams:manage"],
    "consumeSubscriptions": ["subscriptions:consume"], "manageSubscriptions": ["subscriptions:manage"],
    "anyOfSubscriptions": ["subscriptions:consume", "subscriptions:manage"], "connectors": ["connectors:admin"],
    "cluster": ["cluster:admin"], "metrics": ["metrics:read"], "admin": ["admin"], "any": [None],
    "eraseStreams": ["streams:erase"], "inspectErasures": ["streams:manage", "streams:erase"],
    "deleteInboxes": ["streams:append", "streams:manage"],
    "manageOrOperate": ["subscriptions:manage", "webhooks:operate"],
    "inspectOrOperate": ["subscriptions:consume", "subscriptions:manage", "webhooks:operate"],
    "manageQueries": ["queries:manage"], "anyOfViews": ["queries:manage", "streams:read"],
    "manageReaders": ["subscriptions:manage", "queries:manage", "connectors:admin"],
    "runSQL": ["sql:run"], "monitoring": ["metrics:read", "cluster:admin"]}
"""How scopes call what routes need."""


def test_openapi_scopes_are_those_of_the_code():
    source = (ROOT / "Sources/Gateway/Control/Routes.swift").read_text(encoding="utf-8")
    routes = re.findall(r'Route\(\s*"[A-Z]+",\s*"[^"]+",\s*"(\w+)"(.*?)\),?\n', source, re.S)
    needs = {operation: re.search(r"needs: (nil|\.\w+)(?:,\s+direct: \S+)?$", rest) for operation, rest in routes}
    assert [operation for operation, found in needs.items() if not found] == [], "these are closed to everybody"
    for (method, path), operation, _ in operations():
        needed = needs[operation["operationId"]].group(1)
        wanted = [] if needed == "nil" else [{"token": [scope] if scope else []} for scope in RIGHTS[needed[1:]]]
        assert operation["security"] == wanted, f"{method} {path}"


def test_openapi_parameters_of_reads_are_those_of_the_code():
    source = (ROOT / "Sources/Gateway/Records/Read/ReadQuery.swift").read_text(encoding="utf-8")
    names = re.search(r"static let parameters = \[(.*?)\]", source, re.S).group(1)
    taken = set(re.findall(r'"(\w+)"', names))
    for _, operation, _ in operations():
        if operation["operationId"] in ("readStream", "readShard"):
            given = [resolve(parameter) for parameter in operation["parameters"]]
            assert {p["name"] for p in given if p["in"] == "query"} == taken


def test_openapi_problems_are_the_table_of_the_code():
    source = (ROOT / "Sources/Gateway/Core/ErrorCode.swift").read_text(encoding="utf-8")
    body = re.search(r"enum ErrorCode.*?\n}", source, re.S).group(0)
    names = {case: name or case for case, name in re.findall(r'case (\w+)(?: = "(\w+)")?', body)}
    rows = re.findall(r'case \.(\w+):\s*Row\(\s*(\d+),\s*"([^"]+)"(, retryable: true)?\s*\)', source)
    table = {
        names[case]: {"status": int(status), "title": title, "retryable": bool(retryable)}
        for case, status, title, retryable in rows}
    assert set(table) == set(names.values())
    assert CONTRACT["x-problem-codes"] == table
    assert set(CONTRACT["components"]["schemas"]["ProblemCode"]["enum"]) == set(table)


def test_openapi_facts_are_those_of_the_code():
    """Every member that a problem is given somewhere is in the schema."""
    known = set(CONTRACT["components"]["schemas"]["Problem"]["properties"])
    given = set()
    for path in (ROOT / "Sources/Gateway").rglob("*.swift"):
        given |= set(re.findall(r'\(\s*"([a-z_]+)",\s*\.(?:text|number|list|json|long)\(', path.read_text()))
    assert given and given - known == set()


def test_openapi_references_and_path_parameters_are_whole():
    for path, part in walk(CONTRACT):
        if isinstance(part, dict) and "$ref" in part:
            assert resolve(part) is not None, path
    for (method, path), operation, item in operations():
        given = [resolve(p) for p in item.get("parameters", []) + operation.get("parameters", [])]
        in_path = {p["name"] for p in given if p["in"] == "path"}
        assert in_path == set(re.findall(r"\{(\w+)\}", path)), f"{method} {path}"
        places = [(p["in"], p["name"].lower()) for p in given]
        assert len(places) == len(set(places)), f"{method} {path}"


def test_openapi_every_operation_says_what_failures_look_like():
    problem = CONTRACT["components"]["responses"]["Problem"]
    for (method, path), operation, _ in operations():
        assert operation["summary"], f"{method} {path}"
        for status, response in operation["responses"].items():
            response = resolve(response)
            if status == "default" or int(status) >= 400:
                assert response["content"] == problem["content"], f"{method} {path} {status}"
        assert "default" in operation["responses"], f"{method} {path}"


def examples():
    """Every example beside a schema, with a name for it."""
    for path, part in walk(STRICT):
        if not isinstance(part, dict):
            continue
        if "schema" in part and "example" in part:
            yield path, part["schema"], part["example"]
        if path.startswith("/components/schemas/") and path.count("/") == 3:
            for example in part.get("examples", []) if isinstance(part, dict) else []:
                yield path, part, example


@pytest.mark.parametrize("path, schema, example", examples(), ids=lambda value: str(value)[:60])
def test_openapi_examples_match_their_schemas(path, schema, example):
    if schema is True:
        return
    rooted = {"$schema": "https://json-schema.org/draft/2020-12/schema", "allOf": [schema]}
    rooted["components"] = STRICT["components"]
    jsonschema.Draft202012Validator(rooted).validate(example)


def test_no_response_schema_forbids_unknown_fields():
    schemas = strict_openapi.response_schemas(CONTRACT)
    assert CONTRACT["components"]["schemas"]["Stream"] in schemas
    assert [schema for schema in schemas
            if schema.get("additionalProperties") is False or schema.get("unevaluatedProperties") is False] == []


def test_request_bodies_forbid_unknown_fields():
    schemas = strict_openapi.reachable(CONTRACT, strict_openapi.of_operations(CONTRACT, "requestBody"))
    # A CloudEvent can have extension attributes.
    event = CONTRACT["components"]["schemas"]["CloudEvent"]
    assert [schema for schema in schemas if {"type", "properties"} <= schema.keys()
            and "additionalProperties" not in schema and schema is not event] == []


def test_request_bodies_use_x_default_instead_of_default():
    """Generated Python clients send each `default`, so an update would reset the settings that it does not name."""
    schemas = strict_openapi.reachable(CONTRACT, strict_openapi.of_operations(CONTRACT, "requestBody"))
    assert [schema for schema in schemas if "default" in schema] == []


@pytest.mark.parametrize("name, change", [
    ("Stream", {"added": 1}),
    ("Stream", {"retention": {"age": "7d", "bytes": None, "added": 1}}),
    ("Problem", {"added": 1}),
    ("Problem", {"code": "added"}),
    ("AuditEntry", {"added": 1}),
    ("Node", {"status": "added"}),
    ("HealthProblem", {"resource": {"type": "added", "name": "a"}}),
    ("HealthProblem", {"action": {"name": "added", "destructive": False, "requests": []}}),
])
def test_an_undocumented_field_or_value_is_valid_for_clients_but_fails_our_tests(name, change):
    def is_valid(description, document):
        schema = {"$ref": f"#/components/schemas/{name}", "components": description["components"]}
        return jsonschema.Draft202012Validator(schema).is_valid(document)

    example = CONTRACT["components"]["schemas"][name]["examples"][0]
    assert is_valid(STRICT, example)
    assert is_valid(CONTRACT, example | change)
    assert not is_valid(STRICT, example | change)


def test_openapi_is_served_as_written(server):
    answer = server.get("/openapi.yaml")
    assert answer.status == 200 and answer.headers["content-type"] == "application/yaml"
    assert answer.body.decode() == TEXT
