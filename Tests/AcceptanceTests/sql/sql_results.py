"""Runs SQL statements, and normalizes their results for comparison."""

import json

# These are null in a statement's result, and an error in a filter's.
INFINITIES = (float("inf"), float("-inf"))


def canonical(value):
    """Equal SQL values can differ in type, and which of them a group shows is unspecified."""
    if isinstance(value, bytes):
        value = json.loads(value)
    if isinstance(value, bool) or (isinstance(value, float) and value.is_integer()):
        value = int(value)
    return json.dumps(None if value in INFINITIES else value)


def canonical_rows(rows):
    return sorted([canonical(value) for value in row] for row in rows)


def replay(server, stream):
    latest = {record["key"]: record["value"] for record in server.read_all(stream)}
    return {key: value for key, value in latest.items() if value is not None}


def run(server, sql, params=None):
    response = server.request("POST", "/v1/sql", {"sql": sql, **({"params": params} if params else {})})
    assert response.status == 200, (sql, response)
    return response.json


def rows(server, sql, params=None):
    result = run(server, sql, params)
    assert result["warnings"] == [], sql
    return result["rows"]


def error(server, sql):
    """Returns the message with which a statement is rejected or fails."""
    response = server.request("POST", "/v1/sql", {"sql": sql})
    assert response.status == 422, (sql, response)
    return response.json["detail"]
