"""Undeclared numbers with more digits than 64 bits hold give the result of exact arithmetic, or an error."""

import decimal
import json
import math
import operator
import random

from support.server import drawn_seed

# Several of these have the same nearest double.
NUMBERS = ["1", "100", "2.5", "100.000000000000000001", "99.999999999999999999", "1.000000000000000001",
           "1.000000000000000002", "-0.123456789012345678901", "20000000000000000001", "20000000000000000002"]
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
