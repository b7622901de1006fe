"""The state of views counts against `stored_bytes` from the first request after a restart."""

import pytest

from support.query_api import append, create, rows
from support.tokens import bearer


@pytest.mark.parametrize("desired_state", ["running", "paused"])
def test_a_restart_frees_no_quota(fresh, desired_state):
    server, views = fresh().start(), [f"acme.count{number}" for number in range(20)]
    server.create("acme.orders")
    append(server, "acme.orders", [{"id": 1}])
    state_bytes = 0
    for view in views:
        create(server, "views", view, 'SELECT count(*) AS n FROM "acme.orders"')
        rows(server, view)
        state_bytes += int(server.get(f"/v1/views/{view}").json["state_bytes"])
        if desired_state == "paused":
            assert server.request("POST", f"/v1/views/{view}:pause").status == 200
    root = bearer(server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"])
    token = {"scopes": ["streams:append:acme.*", "queries:manage:acme.*"], "limits": {"stored_bytes": str(state_bytes)}}
    tenant = bearer(server.request("PUT", "/v1/tokens/acme", token, root).json["secret"])
    statuses = [server.append("acme.orders", {"id": 2}, tenant).status]
    server.kill()
    server.start()
    statuses.append(server.append("acme.orders", {"id": 2}, tenant).status)
    assert statuses == [429, 429]
