"""The overview page."""

import subprocess

import pytest

from console.form_source import MARKUP
from console.harness import expect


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


def test_a_problem_links_to_its_resource_and_offers_its_action(console, fresh):
    server = fresh().start()
    server.create("orders")
    assert server.request("PUT", "/v1/subscriptions/billing", {"stream": "orders"}).status == 201
    assert server.request("PUT", "/v1/inboxes/shop", {"stream": "orders", "scheme": "github"}).status == 201
    assert server.request("DELETE", "/v1/streams/orders?force=true").status == 204
    page = console.open(server)
    problems = page.locator(".problems li")
    expect(problems.get_by_role("heading")).to_have_text(["Inbox shop", "Subscription billing"])
    expect(problems).to_contain_text([item["message"] for item in server.get("/v1/problems").json["items"]])
    expect(problems.last.get_by_role("link")).to_have_attribute("href", "/console/subscriptions/billing")
    menu = page.get_by_role("navigation", name="Main")
    expect(menu.locator("a:has(.badge)")).to_have_text(["Overview2", "Subscriptions1", "Inboxes1"])
    expect(page.get_by_text("millrace streams create orders")).to_be_hidden()
    problems.first.locator("summary").click()
    console.see("millrace streams create orders")
    console.check_accessibility()
    console.screenshot("problems")

    console.click("Delete subscription billing")
    console.fill({"Type billing to confirm": "billing"})
    assert server.get("/v1/subscriptions/billing").status == 200
    console.click("Delete")
    expect(problems).to_have_count(1)
    console.click("Open inbox shop")
    expect(page.get_by_role("heading", level=1)).to_have_text("shop")
    console.see("so the inbox rejects every event")
    console.screenshot("inbox-problem")
    console.click("Create stream for inbox shop")
    expect(page.get_by_text("so the inbox rejects every event")).to_be_hidden()
    assert server.get("/v1/streams/orders").status == 200


def test_an_action_stays_within_the_api_and_stops_at_the_first_error(console, server, name):
    def problem(resource, *paths):
        requests = [{"method": "POST", "path": path} for path in paths]
        return {
            "kind": "query_failed", "severity": "critical", "resource": {"type": "view", "name": resource},
            "since": "2026-01-01T00:00:00.000Z", "message": MARKUP, "next_step": MARKUP,
            "action": {"name": "resume", "destructive": False, "requests": requests}}

    missing = f"/v1/views/{name}:resume"
    outside = ["/livez", "/v1/../livez", "/v1/%2e%2e/livez", server.url + missing]
    items = [problem(name, missing, f"/v1/views/{name}:reset")]
    items += [problem(f"outside-{index}", missing, path) for index, path in enumerate(outside)]
    page = console.page
    page.route("**/v1/problems", lambda route: route.fulfill(json={"items": items, "total": 5, "missing_nodes": []}))
    sent = []
    page.on("request", lambda request: request.method == "POST" and sent.append(request.url))
    console.open(server)
    expect(page.locator(".problems li")).to_contain_text([MARKUP] * 5)
    expect(page.locator(".problems button")).to_have_count(1)
    console.click(f"Resume view {name}")
    expect(page.locator("#toasts .bad")).to_contain_text(name)
    assert sent == [server.url + missing]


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
    expect(plot).to_have_attribute("aria-valuetext", "1 Jan, 13:02: Appended 2K, Read 5")
    with page.expect_response("**/v1/history?window=1h") as response:
        console.click("1 hour")
    assert response.value.ok
