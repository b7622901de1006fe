"""Records and queries that the tests of several destinations share."""

import json

import pytest

from destinations import record

DELETED = {"_ab_cdc_deleted_at": "2026-01-01T00:00:00Z"}
ROWS = "SELECT id, n FROM orders ORDER BY n"
only_sqlite = pytest.mark.parametrize("target", ["sqlite"], indirect=True)


def numbered(*numbers):
    return [record({"id": n, "n": n}, id=f"1-{n}", emitted_at=n * 1000) for n in numbers]


def raw(data, id="r"):
    """A RECORD whose data is JSON text, for numbers that Python would change."""
    return (f'{{"type":"RECORD","record":{{"stream":"orders","id":{json.dumps(id)},"emitted_at":1700000000123,'
            f'"data":{data}}}}}\n').encode()
