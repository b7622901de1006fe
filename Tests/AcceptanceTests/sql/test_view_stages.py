"""A view's state is valid only for the stages that built it, so each release must plan a statement in the same way.

Add a statement to view_stages.json when the planner accepts a new form. Do not change the stages of an existing one.
"""

import json
import pathlib
import re

from support.query_api import append, change, create, rows

PLANS = json.loads(pathlib.Path(__file__).with_name("view_stages.json").read_text())


def test_shared_distinct_values_keep_their_layout_across_a_change_and_a_kill(fresh):
    server = fresh().start()
    server.create("s")
    create(server, "views", "v", "SELECT count(DISTINCT n) AS every, count(DISTINCT n) FILTER (WHERE n % 2) AS odd "
           "FROM s GROUP BY g")
    # The small group keeps its values in a list, and the large one in entries of their own.
    records = [{"g": "small", "n": n} for n in range(4)] + [{"g": "large", "n": n} for n in range(400)]
    expected = {"small": {"every": 4, "odd": 2}, "large": {"every": 400, "odd": 200}}
    append(server, "s", records)
    assert rows(server, "v") == expected
    assert server.request("PATCH", "/v1/views/v", {"keep": "30d"}).status == 200
    server.kill()
    server.start()
    append(server, "s", [*records, {"g": "small", "n": 5}])
    assert rows(server, "v") == expected | {"small": {"every": 5, "odd": 3}}


def test_statements_keep_their_stages(fresh):
    server = fresh().start()
    for name, row in [("users", {"id": 1, "name": "Ada"}), ("orders", {"user": 1, "total": 5}), ("clicks", {"at": 0})]:
        server.create(name)
        change(server, name, [(1, row)])
    for index, plan in enumerate(PLANS):
        create(server, "views", f"v{index}", plan["sql"], tables=plan["tables"])
        rows(server, f"v{index}")
        # Binding adds the place of NULL before the planner runs, and a view stores the bound statement.
        stages = server.get(f"/v1/views/v{index}").json["stages"]
        assert [re.sub(" NULLS (FIRST|LAST)", "", stage["sql"]) for stage in stages] == plan["stages"]
