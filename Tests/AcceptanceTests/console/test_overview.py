"""The overview page."""

import subprocess

import pytest
from playwright.sync_api import expect


def test_an_empty_server_offers_a_command_that_creates_a_stream(console, fresh):
    server = fresh().start()
    page = console.open(server, "/")
    console.see("No problems found.")
    console.see("Create your first stream")
    console.screenshot("overview-empty")
    subprocess.run(["bash", "-c", console.copied("Copy the command")], check=True, capture_output=True)
    page.reload()
    expect(console.rows("Streams")).to_contain_text(["orders"])
    console.see("Records per second")


def test_a_problem_links_to_the_page_that_fixes_it(console, fresh):
    server = fresh().start()
    server.create("orders")
    assert server.request("PUT", "/v1/subscriptions/billing", {"stream": "orders"}).status == 201
    assert server.request("DELETE", "/v1/streams/orders?force=true").status == 204
    page = console.open(server)
    problem = page.locator(".problems li")
    expect(problem).to_contain_text("Subscription billing")
    expect(problem).to_contain_text(server.get("/v1/problems").json["items"][0]["message"])
    expect(problem.get_by_role("link")).to_have_attribute("href", "/console/subscriptions/billing")
    console.check_accessibility()


@pytest.mark.long
def test_charts_show_the_history_and_say_when_it_is_partial(console, server, stream):
    """The server needs minutes to collect a history, so this test supplies one."""
    points = [
        {"time": f"2026-01-01T12:{minute:02}:00.000Z", "appended_records_per_second": 1000 * minute,
         "read_records_per_second": 5, "appended_bytes_per_second": 2048, "read_bytes_per_second": 0,
         "stored_bytes": str(minute << 30), "free_bytes": str(3 << 40), "complete": True} for minute in range(4)]
    history = {"interval": "10s", "points": points, "missing_nodes": [{"node": "n2", "reason": "unreachable"}]}
    console.page.route("**/v1/history?window=15m", lambda route: route.fulfill(json=history))
    page = console.open(server)
    console.see("incomplete, because node n2 did not respond")
    console.see("3 TiB free")
    console.check_accessibility()
    plot = page.get_by_role("slider", name="Records per second over time")
    plot.press("ArrowLeft")
    expect(plot).to_have_attribute("aria-valuetext", "13:02:00: Appended 2K, Read 5")
    with page.expect_response("**/v1/history?window=1h") as response:
        console.click("1 hour")
    assert response.value.ok
