"""`millrace append` loads the CSV exports of the server and of the commands with the same values."""

import random

import pytest

from support import query_api
from support.cli import Cli
from support.server import LONG, drawn_seed

pytestmark = pytest.mark.single

TRICKY_TEXTS = [
    "", " ", " a", "a ", "5", "-5", "1.50", "1e3", "007", "true", "false", "null", "=A1", "+1555", "-", "@a", "'=A1",
    "''+1", "'a", "a,b", "a;b", 'say "a"', "a\tb", "é😀", "12345678901234567890", "NA", "#a", "a|b"]


def random_column(rng, count):
    """Returns values of one type, with nulls after the first row."""
    def text():
        return "w" + "".join(rng.choices("abc é€'\"=+-;,", k=rng.randrange(8)))

    generate = rng.choice([
        lambda: rng.randrange(-10**15 + 1, 10**15),
        lambda: rng.choice([rng.randrange(-999, 999), rng.uniform(-1, 1) * 10 ** rng.randrange(-9, 12)]),
        lambda: rng.random() < 0.5,
        lambda: rng.choice([[], {}, [1, text(), None], {"a": {"b": text()}, "c": True}]),
        lambda: str(rng.randrange(1000)),
        lambda: rng.choice(["true", "false"]),
        lambda: rng.choice(TRICKY_TEXTS),
        lambda: rng.choice([text(), text() + "\n" + text(), rng.choice(TRICKY_TEXTS)])])
    return [None if row and rng.random() < 0.15 else generate() for row in range(count)]


def typed(value):
    """Tells `True` from `1`, which are equal in Python."""
    return {name: (isinstance(cell, bool), cell) for name, cell in value.items()}


def export(server, cli, stream, names, way):
    statement = f'SELECT * FROM "{stream}"'
    match way:
        case "records":
            return server.read(stream, format="csv").body
        case "statement":
            return server.request("POST", "/v1/sql?format=csv", {"sql": statement}).body
        case "sql":
            return cli.run("sql", statement, "--csv").output
        case "read":
            text = cli.run("read", stream, "--columns", ",".join(f"value.{name}" for name in names)).output
            return text.replace("value.", "", len(names))
        case "rows":
            return cli.run("views", "rows", stream, "--csv").output


@pytest.mark.parametrize("way", ["records", "statement", "sql", "read", "rows"])
def test_random_rows_keep_their_values(server, name, tmp_path, way):
    seed, cli = drawn_seed(), Cli(tmp_path, server)
    for number in range(100 if LONG else 6):
        rng, stream = random.Random(f"{seed}-{way}-{number}"), f"{name}-{number}"
        count = rng.choice([1, 2, 5, 60])
        columns = {"id": range(count)} | {f"field_{letter}": random_column(rng, count) for letter in "abcdefgh"}
        rows = [{field: cells[row] for field, cells in columns.items()} for row in range(count)]
        server.create(stream, {"table": way == "rows"})
        query_api.append(server, stream, rows, key="id")
        text = export(server, cli, stream, list(columns), way)
        cli.run("append", f"{stream}-copy", "--create", "--format", "csv", given=text)
        loaded = sorted((record["value"] for record in server.read_all(f"{stream}-copy")), key=lambda row: row["id"])
        assert list(map(typed, loaded)) == list(map(typed, rows)), (seed, number, text[:600])


def test_values_that_csv_cannot_distinguish(server, stream, tmp_path):
    server.append_lines(stream, [{"a": 1, "long": 10**15, "mixed": 1}, {"a": None}, {"a": 2, "mixed": "text"}])
    text = server.read(stream, format="csv").body
    done = Cli(tmp_path, server).run("append", f"{stream}-copy", "--create", "--format", "csv", given=text)
    assert 'column "mixed" is stored as strings' in done.error
    assert [record["value"] for record in server.read_all(f"{stream}-copy")] == [
        {"a": 1, "long": str(10**15), "mixed": "1"}, {"a": 2, "long": None, "mixed": "text"}]
