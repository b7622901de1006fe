"""All 22 queries of the TPC-H benchmark work as incremental views, and equal plain SQLite after updates and deletes."""

import contextlib
import random

import pytest

from reference_database import ReferenceDatabase
from support.query_api import rows
from tpch import QUERIES, SIZES, random_row

# With this seed, every query has a result in every round, and the changes affect it.
SEED = 3


def rounds(rng):
    """Yields the changes of each table: first all rows, then updates and deletes, which can restore deleted rows."""
    yield {table: [(key, random_row(rng, table, key)) for key in range(size)] for table, size in SIZES.items()}
    for _ in range(2):
        yield {table: [(key, random_row(rng, table, key) if rng.random() < 0.75 else None)
                       for key in rng.sample(range(size), size // 5)] for table, size in SIZES.items() if size >= 5}


def in_order(values):
    """Sums of reals depend on the order of their terms, so the other columns decide the order of the rows."""
    return sorted(values, key=lambda row: str([value for value in row.values() if not isinstance(value, float)]))


def test_tpch_queries_equal_sqlite(fresh):
    server, results = fresh().start(), {number: [] for number in QUERIES}
    columns = {table: list(random_row(random.Random(0), table, 0)) for table in SIZES}
    with contextlib.closing(ReferenceDatabase(server, columns)) as reference:
        for index, changes in enumerate(rounds(random.Random(SEED))):
            for table, pairs in changes.items():
                reference.change(table, pairs)
            for number, sql in QUERIES.items() if index == 0 else ():
                response = reference.create_view(f"q{number}", sql)
                assert response.status == 201, (number, response)
            for number, sql in QUERIES.items():
                expected = in_order(reference.rows(sql))
                assert expected and None not in expected[0].values(), number
                found = in_order(rows(server, f"q{number}").values())
                assert found == [pytest.approx(row, rel=1e-9) for row in expected], number
                results[number].append(expected)
    for number, (first, *later) in results.items():
        assert any(result != first for result in later), number
        status = server.get(f"/v1/views/q{number}").json
        assert (status["incremental"], status["records_rejected"]) == (True, "0"), status
