"""Statements have the right result even where SQLite 3.40 alone gives a wrong one."""

import json
import re

import pytest

from sql_results import canonical_rows, run

RECORDS = [
    {"id": 1, "name": "Ada", "note": "", "at": "2026-01-01T01:00:00+01:00"},
    {"id": 2, "name": "ada", "note": "x", "at": "2026-01-01T00:30:00Z"},
    {"id": 3, "name": "Bob", "at": "2026-01-01T00:45:00Z"},
]
COUNTS = "(SELECT id, count(*) AS n FROM T WHERE id <> 2 GROUP BY id)"
CASES = {
    "a condition with a collation is not applied to the other side of a join": (
        "SELECT a.id FROM T a CROSS JOIN T b WHERE a.name = b.name AND b.name COLLATE NOCASE = 'ADA'", [[1], [2]]),
    "a joined time equals another spelling of it": (
        "SELECT a.id FROM T a CROSS JOIN T b WHERE a.at = b.at AND b.at = '2026-01-01T00:00:00Z'", [[1]]),
    "a right join keeps its rows after a constant condition": (
        "SELECT a.id, c.id FROM T a JOIN T b ON a.id = b.id AND 1 = 0 RIGHT JOIN T c ON c.id = b.id",
        [[None, 1], [None, 2], [None, 3]]),
    "a constant condition does not filter a later subquery": (
        f"SELECT c.id, g.n FROM T a JOIN T b ON b.note AND 0 FULL JOIN T c ON 1 JOIN {COUNTS} g ON g.id = c.id",
        [[1, 1], [3, 1]]),
    "a scalar subquery has a value after a row without a match": (
        f"SELECT a.id, g.total FROM T a LEFT JOIN (SELECT id, (SELECT count(*) FROM T) AS total FROM {COUNTS}) g "
        "ON g.id = a.id", [[1, 3], [2, None], [3, 3]]),
    "an outer column is null in a row without a match": (
        f"SELECT (SELECT g.v FROM (SELECT 1) LEFT JOIN (SELECT a.id AS v FROM {COUNTS}) g ON g.v = 3 LIMIT 1) "
        "FROM T a",
        [[None], [None], [3]]),
    "a computed real stays a real after it is compared with an integer": (
        "SELECT mean FROM (SELECT avg(id) AS mean FROM T) WHERE mean = 2 AND mean / 4 > 0", [[2]]),
    "min and max apply their filter in a moving frame": (
        "SELECT id, min(name) FILTER (WHERE id > 1) OVER w, max(id) FILTER (WHERE name COLLATE NOCASE = 'ADA') OVER w "
        "FROM T WINDOW w AS (ORDER BY id ROWS 1 PRECEDING)", [[1, None, 1], [2, "ada", 2], [3, "Bob", 2]]),
    "a filtered maximum orders times by their instants": (
        "SELECT max(at) FILTER (WHERE id < 3) OVER (ORDER BY id ROWS 2 PRECEDING) FROM T",
        [[RECORDS[0]["at"]], [RECORDS[1]["at"]], [RECORDS[1]["at"]]]),
    "group_concat over a window returns empty text": (
        "SELECT id, group_concat(note, '-') OVER (PARTITION BY id) FROM T", [[1, ""], [2, "x"], [3, None]]),
    "a scalar subquery skips the distinct rows before its offset": (
        "SELECT (SELECT DISTINCT lower(name) FROM T LIMIT 1 OFFSET 2)", [[None]]),
    "an aggregate counts beside a false operand": ("SELECT max(id) > 1 AND 0 FROM T", [[0]]),
    "an aggregate counts before an empty list": ("SELECT max(id) NOT IN () FROM T", [[1]]),
}


@pytest.mark.parametrize("case", CASES)
def test_the_result_is_that_of_later_versions(server, stream, case):
    sql, expected = CASES[case]
    server.append_lines(stream, RECORDS)
    result = run(server, re.sub(r"\bT\b", json.dumps(stream), sql))
    assert canonical_rows(result["rows"]) == canonical_rows(expected)
    assert "nested too deeply" not in str(result["warnings"])
