"""Undeclared numbers with more digits than 64 bits hold give the result of exact arithmetic, or an error."""

import decimal
import json
import math
import operator
import random

from support.server import drawn_seed

# Several of these have the same nearest double.
NUMBERS = ["1", "100", "2.5", "100.000000000000000001", "99.999999999999999999", "1.000000000000000001",
           "1.000000000000000002", "-0.123456789012345678901", "20000000000000000001", "20000000000000000002",
           "9007199254740993.5", "9007199254740994.5"]
COMPARISONS = {"=": operator.eq, "<>": operator.ne, "<": operator.lt, ">=": operator.ge}
VALUES = {"{}": lambda x: x, "{} + 1": lambda x: x + 1, "{} * 2": lambda x: x * 2, "-{}": operator.neg, "abs({})": abs,
          "floor({})": math.floor, "CAST({} AS numeric) - 1": lambda x: x - 1, "coalesce({}, 0)": lambda x: x}


def exact(response):
    return json.loads(response.body, parse_float=decimal.Decimal)


def test_long_numbers_are_exact_or_an_error(server, name):
    rng, answered = random.Random(drawn_seed()), 0
    numbers = {}
    for side in "ab":
        texts = rng.choices(NUMBERS, k=8)
        server.create(f"{name}.{side}")
        lines = "".join(f'{{"x":{text},"o":{{"x":{text}}}}}\n' for text in texts)
        assert server.append(f"{name}.{side}", lines, {"Content-Type": "application/x-ndjson"}, raw=True).status == 200
        numbers[side] = [decimal.Decimal(text) for text in texts]
    left, right = numbers["a"], numbers["b"]
    with decimal.localcontext(prec=60):
        for _ in range(150):
            field = rng.choice(["x", "x", "(o->>'x')"])
            (form, compute), (sign, test) = rng.choice(list(VALUES.items())), rng.choice(list(COMPARISONS.items()))
            value, bound = form.format(field), rng.choice(NUMBERS)
            values = [compute(x) for x in left]
            condition = f"{value} {sign} {bound}"
            matches = [n for n, x in enumerate(values) if test(x, decimal.Decimal(bound))]
            pairs = sum(test(x, y) for x in left for y in right)
            sql, expected = rng.choice([
                (f"SELECT {value} FROM A", values), (f"SELECT _offset FROM A WHERE {condition}", matches),
                (f"SELECT {value} AS v FROM A ORDER BY v", sorted(values)),
                (f"SELECT sum({value}) FROM A", [sum(values)]), (f"SELECT max({value}) FROM A", [max(values)]),
                (f"SELECT count(DISTINCT {value}) FROM A", [len(set(values))]),
                (f"SELECT count(*) FROM A a JOIN B b ON a.x {sign} b.x", [pairs])])
            sql = sql.replace("FROM A", f'FROM "{name}.a"').replace("JOIN B", f'JOIN "{name}.b"')
            response = server.request("POST", "/v1/sql", {"sql": sql})
            assert response.status == 200 or "digits" in response.json["detail"], (sql, response)
            if response.status == 200:
                assert [row[0] for row in exact(response)["rows"]] == expected, (sql, left, right)
                answered += 1
            page = server.read(f"{name}.a", from_="earliest", where=condition).json
            skipped = {int(entry["offset"]) for entry in page.get("skipped", [])}
            found = [int(record["offset"]) for record in page["records"]]
            assert found == [n for n in matches if n not in skipped], (condition, left)
    assert answered > 90


def test_short_decimals_give_the_nearest_double_and_a_cast_keeps_all_digits(server, stream):
    rng = random.Random(drawn_seed())

    def number(digits):
        return decimal.Decimal(rng.randrange(10 ** digits) * 10 + 1).scaleb(-rng.randint(1, digits))

    rows = [(number(rng.randint(1, 14)), number(rng.randint(1, 14)), number(rng.randint(15, 16))) for _ in range(300)]
    lines = "".join(f'{{"a":{a:f},"b":{b:f},"c":{c:f}}}\n' for a, b, c in rows)
    assert server.append(stream, lines, {"Content-Type": "application/x-ndjson"}, raw=True).status == 200

    def select(columns):
        return exact(server.request("POST", "/v1/sql", {"sql": f'SELECT {columns} FROM "{stream}"'}))["rows"]

    with decimal.localcontext(prec=60):
        nearest = [[float(a * b), float(a + b), float(a - b), float(a / b)] for a, b, _ in rows]
        assert [list(map(float, row)) for row in select("a * b, a + b, a - b, a / b")] == nearest
        assert select("c, c::numeric * a, a::numeric * b") == [[c, c * a, a * b] for a, b, c in rows]
        assert [float(row[0]) for row in select("c::numeric / -3000.7")] == [
            float(c / decimal.Decimal("-3000.7")) for _, _, c in rows]
        assert [float(row[1]) for row in select("c, c::float8")] == [float(c) for _, _, c in rows]


def test_an_average_is_the_nearest_double_or_an_error(server, name):
    server.create(name, {"columns": {"small": "numeric", "large": "numeric"}})
    for _ in range(3):
        assert server.append(name, '{"small":0.1,"large":1234567890123456.78}', raw=True).status == 200

    def select(column):
        return server.request("POST", "/v1/sql", {"sql": f'SELECT {column} FROM "{name}"'}).json

    assert select("avg(small)")["rows"] == [[0.1]]
    for column in ("avg(large)", "large / 1"):
        assert "double precision" in select(column)["detail"]
