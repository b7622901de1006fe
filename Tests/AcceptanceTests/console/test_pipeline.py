"""The pipeline graph, the neighbours of a resource, and the charts on its page."""

from console.harness import PHONE, expect
from support import query_api


def test_the_graph_shows_lag_and_problems_and_pages_link_to_their_neighbours(console, fresh):
    server = fresh().start()
    for stream in ("orders", "lonely", "lost"):
        server.create(stream)
    server.append_lines("orders", [{"n": 1}, {"n": 2}])
    server.request("PUT", "/v1/inboxes/shop", {"stream": "orders", "scheme": "github"})
    server.request("PUT", "/v1/inboxes/broken", {"stream": "lost", "scheme": "github"})
    server.request("PUT", "/v1/subscriptions/billing", {"stream": "orders"})
    query_api.create(server, "views", "totals", "SELECT count(*) AS n FROM orders")
    server.request("PUT", "/v1/subscriptions/board", {"stream": "totals"})
    server.request("DELETE", "/v1/streams/lost?force=true")
    urls = []
    console.page.on("request", lambda request: urls.append(request.url))
    page = console.open(server, "/console/pipeline")
    names = page.locator(".vertex strong")
    expect(names).to_have_text(["broken", "lost", "shop", "orders", "billing", "totals", "board", "lonely"])
    expect(page.locator(".edge")).to_have_count(5)
    expect(page.locator(".vertex.bad strong")).to_have_text(["broken"])
    expect(page.locator(".vertex", has_text="billing")).to_contain_text("Lag 2")
    expect(page.locator(".vertex", has_text="lost")).to_contain_text("Does not exist")
    console.check_accessibility()
    console.screenshot("pipeline")
    server.append("orders", {"n": 3})
    console.click("Create stream for inbox broken")
    expect(page.locator(".vertex.bad")).to_have_count(0)
    expect(page.locator(".vertex", has_text="billing")).to_contain_text("Lag 3")

    names.get_by_text("orders").click()
    expect(page.locator(".chip")).to_have_text(["shop", "totals", "billing"])
    console.click("View totals")
    expect(page.locator(".chip")).to_have_text(["orders", "board"])
    console.click("totals")
    console.see("Changes of a view")
    expect(page.locator(".page-header button")).to_have_text(["Find key", "Edit", "Trim"])
    console.click("Show in pipeline")
    expect(names).to_have_text(["shop", "orders", "totals", "board"])
    page.set_viewport_size(PHONE)
    for name in names.all():
        expect(name).to_be_in_viewport(ratio=1)
    expect(page.locator(".edge")).to_have_count(3)
    console.check_fits()
    assert not [url for url in urls if "codemirror" in url]


def test_a_large_graph_says_what_it_omits_and_can_be_searched(console, fresh):
    server = fresh().start()
    for number in range(205):
        server.create(f"s{number:03}")
    for number in range(13):
        server.request("PUT", f"/v1/subscriptions/worker{number:02}", {"stream": "s100"})
    loaded = {stream["name"] for stream in server.get("/v1/streams?sort=rate&page_size=200").json["items"]}
    omitted = min({f"s{number:03}" for number in range(205)} - loaded)
    page = console.open(server, "/console/pipeline")
    console.see("Showing 21 of at least")
    expect(page.locator(".vertex", has_text="s100")).to_contain_text("+3")
    for search, names in [("worker12", ["s100", "worker12"]), (omitted, [omitted])]:
        console.fill({"Search resources": search})
        expect(page.locator(".vertex strong")).to_have_text(names)
    server.request("PUT", "/v1/inboxes/idle", {"stream": omitted, "scheme": "github"})
    console.fill({"Search resources": "idle"})
    expect(page.locator(".vertex")).to_contain_text(["idle", "0 stored"])


def test_a_full_stream_and_a_full_disk_are_visible(console, server, stream):
    """The test supplies the disk's problem, because only root can mount a small disk."""
    server.append(stream, 1)
    server.request("PATCH", f"/v1/streams/{stream}", {"limits": {"stored_bytes": "10"}})
    problem = {
        "kind": "disk_full", "severity": "critical", "resource": {"type": "node", "name": "n1"},
        "since": "2020-01-01T00:00:00.000Z", "message": "The disk is full.", "next_step": "Free some space."}
    problems = {"items": [problem], "total": 1, "missing_nodes": []}
    console.page.route("**/v1/problems", lambda route: route.fulfill(json=problems))
    page = console.open(server, f"/console/pipeline?type=stream&name={stream}")
    console.see("The disk is full.")
    page.locator(".vertex.warn", has_text="Full · 1 stored").click()
    console.see("reached its storage quota")


def test_a_webhook_has_charts_of_its_lag_success_and_latency(console, fresh):
    """Real attempts have unpredictable latencies, so this test supplies them."""
    server = fresh("--webhook-allow", "127.0.0.1/32").start()
    server.create("orders")
    delivery = {"type": "webhook", "url": f"{server.url}/livez"}
    assert server.request("PUT", "/v1/subscriptions/hook", {"stream": "orders", "delivery": delivery}).status == 201
    server.request("POST", "/v1/subscriptions/hook:pause")
    attempts = [
        {"started_at": f"2020-01-01T12:0{minute}:00.000Z", "status": status, "latency": latency}
        for minute, status, latency in [(1, "failed", "2s"), (1, "succeeded", "40ms"), (0, "succeeded", "10ms")]]
    attempts.insert(0, {"started_at": "2020-01-01T12:04:00.000Z", "status": "failed", "latency": "1s", "cause": "test"})
    console.page.route("**/attempts?*", lambda route: route.fulfill(json={"items": attempts}))
    page = console.open(server, "/console/subscriptions/hook")
    console.see("66.6% of the last 3 attempts")
    server.append_lines("orders", range(1500))
    expect(page.locator(".legend")).to_have_text(
        ["Successful 50%", "Median 40 ms95th percentile 2 s", "Records 1.5K", "Acknowledged 0"])
    expect(page.locator(".y-axis").nth(2).locator("span")).to_have_text(["2K", "1K", "0"])
    success = page.locator(".chart", has_text="Success rate")
    expect(success.locator(".line"), "no line crosses the minute without attempts").to_have_attribute("d", "")
    expect(success.locator(".dots")).to_have_attribute("d", "M0.00,0.00h0M100.00,50.00h0")
    expect(success.locator(".x-axis")).to_contain_text("Europe/Berlin")
    console.check_accessibility()
