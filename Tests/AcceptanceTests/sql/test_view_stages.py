"""A view's state is valid only for the stages that built it, so each release must plan a statement in the same way.

Add a statement to view_stages.json when the planner accepts a new form. Do not change the stages of an existing one.
"""

import json
import pathlib

from support.query_api import change, create, rows

PLANS = json.loads(pathlib.Path(__file__).with_name("view_stages.json").read_text())


def test_statements_keep_their_stages(fresh):
    server = fresh().start()
    for name, row in [("users", {"id": 1, "name": "Ada"}), ("orders", {"user": 1, "total": 5}), ("clicks", {"at": 0})]:
        server.create(name)
        change(server, name, [(1, row)])
    for index, plan in enumerate(PLANS):
        create(server, "views", f"v{index}", plan["sql"], tables=plan["tables"])
        rows(server, f"v{index}")
        assert [stage["sql"] for stage in server.get(f"/v1/views/v{index}").json["stages"]] == plan["stages"]
