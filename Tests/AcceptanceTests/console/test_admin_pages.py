"""The console's pages for the cluster, tokens and the audit log."""

import shutil

import pytest

from console.form_source import MARKUP
from console.harness import expect
from support.connectors import ConnectorServer
from support.polling import until
from support.server import BINARY


def bearer(secret):
    return {"Authorization": f"Bearer {secret}"}


@pytest.fixture
def cluster():
    from cluster import Cluster, scratch

    folder = scratch()
    running = Cluster(folder, BINARY)
    try:
        yield running.start()
    finally:
        running.kill()
        shutil.rmtree(folder, ignore_errors=True)


def test_drain_a_node_and_see_failures_in_a_cluster(console, cluster):
    until(lambda: cluster["n1"].call("PUT", "/v1/streams/orders", {"shards": 12}, timeout=60)[0] in (200, 201))
    view = {"sql": "SELECT count(*) AS n FROM orders"}
    until(lambda: cluster["n1"].call("PUT", "/v1/views/totals", view, timeout=60)[0] in (200, 201))
    page = console.open(cluster["n1"], "/console/cluster")
    console.see("The cluster is healthy. 1 more node can fail")
    console.see("n3 joined the cluster.")
    console.screenshot("cluster")
    node = console.rows("Nodes").filter(has=page.get_by_role("link", name="n2"))
    expect(console.rows("Nodes").locator("td:nth-last-child(2)").filter(has_text="1")).to_have_count(1)
    console.click("Drain n2")
    expect(console.dialog).to_contain_text("The other nodes take over its")
    console.click("Drain")
    expect(node).to_contain_text("Drained")
    console.see("n2 is handing over its work.")

    # A small view loads too quickly to be seen, so the test adds that to the response.
    nodes = page.request.get(cluster["n1"].url + "/v1/cluster/nodes").json()
    nodes["items"][0] |= {"queries": 3, "queries_loading": 2}
    page.route("**/v1/cluster/nodes?*", lambda route: route.fulfill(json=nodes))
    page.reload()
    console.see("Node n1 is loading the state of 2 queries or views.")
    console.see("3 (2 loading)")
    expect(node).to_contain_text("Draining")
    console.screenshot("cluster-loading")
    page.unroute("**/v1/cluster/nodes?*")
    console.click("Resume n2")
    expect(node).to_contain_text("Alive")
    console.click("n2")
    expect(console.rows("Owned shards")).to_contain_text(["orders"])
    console.screenshot("cluster-node")

    page.go_back()
    status = page.request.get(cluster["n1"].url + "/v1/cluster?unreadable=true").json()
    status["log_servers"]["catching_up"] = ["s2"]
    status["unreadable"] |= {"items": [{"message": "Shard 0 cannot be opened.", "next_step": "Verify."}], "total": 5}
    page.route("**/v1/cluster?unreadable=true", lambda route: route.fulfill(json=status))
    for text in "Shard 0 cannot be opened.", "5 resources have unreadable shards.", "1 of 3 catching up":
        console.see(text)
    page.unroute("**/v1/cluster?unreadable=true")

    cluster["n3"].kill()
    console.see("Node n3 went down")
    console.see("n3 is down.")
    cluster["s3"].kill()
    expect(page.get_by_text("s3 is unreachable")).to_be_visible(timeout=120_000)
    console.see("Appends stop if one more server fails.")
    console.check_accessibility()
    console.screenshot("cluster-broken")


def test_the_pages_describe_a_single_server_without_tokens(console, server):
    page = console.open(server, "/console/cluster")
    console.see("A single server has no failover")
    expect(page.get_by_role("button", name="Drain")).to_have_count(0)
    console.screenshot("cluster-single")
    console.click("Tokens")
    console.see("No tokens yet")
    console.click("Audit log")
    console.see("No entries yet")
    console.screenshot("audit-empty")


def test_the_cluster_page_shows_the_store_format_and_the_nodes_that_an_upgrade_waits_for(console, server):
    page = console.open(server, "/console/cluster")
    status = server.get("/v1/cluster?unreadable=true").json
    console.see(f"Store format {status['format']['version']}")
    page.route("**/v1/cluster?unreadable=true", lambda route: route.fulfill(json=status))
    for nodes, ending in (["n3"], " once n3 is upgraded."), (["n2", "n3"], " once n2 and n3 are upgraded."), ([], "."):
        status["format"] = {"version": 1, "latest": 2, "waiting_for": nodes}
        page.reload()
        console.see(f"Upgrade in progress: store format 1 changes to 2{ending}")


def test_resources_and_their_token_link_to_each_other_also_after_it_is_revoked(console):
    with ConnectorServer(kinds=["source-odd"]) as server:
        server.create("orders")
        root = server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"]
        shop = server.request("PUT", "/v1/tokens/shop", {"scopes": ["admin"]}, bearer(root)).json["secret"]
        resources = {
            "queries/copy": {"sql": "SELECT n FROM orders", "into": "copies"},
            "views/totals": {"sql": "SELECT count(*) AS n FROM orders"},
            "subscriptions/billing": {"stream": "orders"},
            "connectors/import": {
                "type": "source-odd", "config": {"behaviour": "nothing"}, "schedule": "once",
                "streams": [{"name": "numbers", "stream": "orders"}]}}
        for path, settings in resources.items():
            response = server.request("PUT", f"/v1/{path}", settings, bearer(shop))
            assert response.status == 201, response
        page = console.open(server, "/console/tokens/shop", root)
        created = console.rows("Created resources")
        for path in resources:
            created.locator(f'a[href="/console/{path}"]').click()
            page.locator("dt:text-is('Created by') + dd").get_by_role("link", name="shop").click()

        console.click("Edit")
        page.get_by_text("Limits and labels").click()
        console.fill({"Queries and views": "7"})
        with page.expect_request(lambda request: request.method == "PATCH") as patch:
            console.click("Save")
        assert patch.value.post_data_json == {"limits": {"queries": 7}}
        console.see("Queries and views7")
        console.screenshot("token-resources")

        console.click("Revoke")
        expect(console.dialog).to_contain_text("keep running")
        console.fill({"Type shop to confirm": "shop"})
        console.click("Revoke")
        expect(console.rows("Tokens")).to_have_count(1)
        page.go_back()
        console.see("Token not found")
        expect(created.filter(has_text="billing")).to_be_visible()


@pytest.mark.long
def test_create_edit_rotate_and_revoke_tokens(console, fresh):
    server = fresh().start()
    page = console.open(server, "/console/tokens")
    console.see("Creating the first token turns it on.")
    console.screenshot("tokens-empty")
    console.click("Create token")
    console.fill({"Name": "root"})
    console.click("Create")
    console.see("Signed in as root")
    root = console.copied("Copy the secret")
    console.click("Done")

    console.click("Tokens")
    console.click("Create token")
    console.fill({"Name": "shop", "Permission": "streams:append:", "Name or pattern": "a*b", "Expires": "30"})
    console.click("Create")
    console.see("Enter a name, a prefix followed by *, or * for all.")
    console.check_accessibility()
    console.screenshot("token-create")
    console.fill({"Name or pattern": "orders.*"})
    console.click("Create")
    first = console.copied("Copy the secret")
    console.click("Done")
    assert server.get("/v1/whoami", headers=bearer(first)).json["scopes"] == ["streams:append:orders.*"]
    console.see("Append to streams: names that start with orders.")
    assert first not in page.content()
    before = server.get("/v1/tokens/shop", headers=bearer(root)).json

    console.click("Edit")
    page.get_by_text("Limits and labels").click()
    console.click("Add label")
    console.fill({"Bytes per second": "1 MiB", "Name of the label": "team", "Value of the label": MARKUP})
    console.click("Save")
    console.see(f"team={MARKUP}")
    after = server.get("/v1/tokens/shop", headers=bearer(root)).json
    assert after["limits"]["bytes_per_second"] == "1048576" and after["expires_at"] == before["expires_at"]
    console.screenshot("token")

    def rotate():
        console.click("Rotate secret")
        console.fill({"The current secret stays valid": "0s"})
        console.click("Rotate")
        secret = console.copied("Copy the secret")
        console.click("Done")
        return secret

    def revoke(name):
        console.click("Revoke")
        console.fill({f"Type {name} to confirm": name})
        console.click("Revoke")

    second = rotate()
    assert [server.get("/v1/whoami", headers=bearer(one)).status for one in (first, second)] == [401, 200]
    console.click("Tokens")
    expect(console.rows("Tokens")).to_have_count(2)
    console.screenshot("tokens")
    console.click("shop")
    revoke("shop")
    console.see("Revoked the token shop.")
    assert server.get("/v1/whoami", headers=bearer(second)).status == 401

    console.click("root")
    assert rotate() != root
    revoke("root")
    console.see("This is the last token with the scope admin.")
    console.fill({"Revoke the last admin token anyway": True, "Turn authentication off": True})
    console.click("Revoke")
    console.see("No tokens yet")


@pytest.mark.long
def test_page_through_and_filter_the_audit_log(console, fresh):
    server = fresh().start()
    secret = server.request("PUT", "/v1/tokens/root", {"scopes": ["admin", "streams:read:_audit"]}).json["secret"]
    assert server.request("DELETE", "/v1/streams/" + "x" * 255, headers=bearer(secret)).status == 404
    for number in range(60):
        server.request("POST", f"/v1/subscriptions/s{number}:pause", headers=bearer(secret))
    server.request("PUT", "/v1/streams/orders", {}, bearer(secret))
    page = console.open(server, "/console/audit", secret)
    rows = console.rows("Audit log")
    expect(rows).to_have_count(50)
    console.screenshot("audit")
    first_page = rows.all_inner_texts()
    console.click("Next")
    expect(rows.last).to_contain_text("PUT /v1/tokens/root")
    assert sum(":pause" in row for row in first_page + rows.all_inner_texts()) == 60

    console.fill({"Search": "DELETE root", "Result": "failed"})
    console.click("Apply")
    expect(rows).to_have_count(1)
    rows.get_by_role("button", name="Details").click()
    page.reload()
    console.see("404 stream_not_found")
    console.check_accessibility()
    console.screenshot("audit-entry")
    console.fill({"Before": "2020-01-01T00:00"})
    console.click("Apply")
    console.see("No matching entries")
