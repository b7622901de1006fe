"""An Airbyte source whose specification uses the JSON Schema features that published connectors use.

`check` succeeds only with the password `PASSWORD`. `read` emits the configuration as a record, so that a test can see
exactly what the server stored.
"""

import json
import pathlib
import sys

PASSWORD = "correct-horse-battery"
MARKUP = '<img src=x onerror="window.harmed=1"><script>window.harmed=1</script>'

SCHEMA = {
    "type": "object",
    "title": "Shop",
    "required": ["host", "credentials", "mode"],
    "definitions": {"region": {"title": "Region", "type": "string", "enum": ["eu", "us"]}},
    "properties": {
        "port": {"title": "Port", "type": "integer", "default": 5432, "minimum": 1, "maximum": 65535, "order": 1},
        "host": {
            "title": "Host", "type": "string", "order": 0, "examples": ["db.example.com"],
            "description": f'See the <a href="https://example.org/setup">setup guide</a>.<br><b>No port.</b> {MARKUP}'},
        "credentials": {
            "title": "Authentication", "type": "object", "order": 2,
            "oneOf": [
                {"title": "Password", "required": ["method", "password"], "properties": {
                    "method": {"type": "string", "const": "password"},
                    "password": {"title": "Password", "type": "string", "airbyte_secret": True}}},
                {"title": "Private key", "required": ["method", "key"], "properties": {
                    "method": {"type": "string", "enum": ["key"], "default": "key"},
                    "key": {"title": "Key", "type": "string", "airbyte_secret": True, "multiline": True}}}]},
        "mode": {"type": "string", "const": "shop"},
        "region": {"allOf": [{"$ref": "#/definitions/region"}], "default": "eu", "order": 3},
        "account": {"title": "Account ID", "anyOf": [{"type": "integer"}, {"type": "null"}], "order": 4},
        "schemas": {"title": "Schemas", "type": "array", "items": {"type": "string"}, "default": ["public"]},
        "events": {"title": "Events", "type": "array", "items": {"type": "string", "enum": ["paid", "refunded"]}},
        "reports": {"title": "Reports", "type": "array", "items": {
            "type": "object", "required": ["name"], "properties": {
                "name": {"title": "Report name", "type": "string"},
                "token": {"title": "Report token", "type": "string", "airbyte_secret": True}}}},
        "proxy": {"title": "Proxy", "type": "object", "required": ["url"], "properties": {
            "url": {"title": "Proxy URL", "type": ["string", "null"]}}},
        "compress": {"title": "Compress", "type": "boolean", "default": True},
        "options": {"title": "Options", "type": "object"},
        "internal": {"type": "string", "default": "kept", "airbyte_hidden": True},
    },
}
STREAMS = [
    {"name": "settings", "json_schema": {}, "supported_sync_modes": ["full_refresh"]},
    {"name": f"orders {MARKUP}", "namespace": "public", "supported_sync_modes": ["full_refresh", "incremental"],
     "json_schema": {"type": "object", "properties": {"id": {"type": "integer"}, "updated_at": {"type": "string"}}}},
]


def emit(message: object) -> None:
    print(json.dumps(message), flush=True)


def main(command: str) -> None:
    if command == "spec":
        return emit({"type": "SPEC", "spec": {"connectionSpecification": SCHEMA}})
    config = json.loads(pathlib.Path(sys.argv[3]).read_text())
    if command == "check":
        is_valid = config["credentials"].get("password", PASSWORD) == PASSWORD
        status = {"status": "SUCCEEDED"} if is_valid else {"status": "FAILED", "message": f"Login rejected {MARKUP}"}
        return emit({"type": "CONNECTION_STATUS", "connectionStatus": status})
    if command == "discover":
        return emit({"type": "CATALOG", "catalog": {"streams": STREAMS}})
    emit({"type": "LOG", "log": {"level": "WARN", "message": f"Reading {config['host']} {MARKUP}"}})
    return emit({"type": "RECORD", "record": {"stream": "settings", "emitted_at": 1, "data": config}})


if __name__ == "__main__":
    main(sys.argv[1])
