"""The console with many windows, a server that hangs, silent connections, rate limits and badly timed clicks."""

import signal

import pytest

from console.harness import expect


def open_live(console, server, stream):
    page = console.open(server, f"/console/streams/{stream}")
    expect(page.locator(".record-state")).to_have_text("Live")
    return page


@pytest.mark.long
def test_seven_live_windows_share_the_browsers_six_connections(console, server, stream):
    pages = [open_live(console, server, stream)]
    for _ in range(6):
        pages.append(console.context.new_page())
        pages[-1].goto(pages[0].url)
        expect(pages[-1].locator(".record-state")).to_have_text("Live")
    for count in (1, 2, 3):
        console.click("Append record")
        console.fill({"Value": str(count)})
        console.click("Append")
        for page in pages:
            expect(page.locator("tbody td:last-child")).to_have_text([str(n) for n in range(count, 0, -1)])


@pytest.mark.long
def test_a_server_that_hangs_is_reported_before_requests_time_out(console, fresh):
    server = fresh().start()
    server.create("orders")
    page = open_live(console, server, "orders")
    server.process.send_signal(signal.SIGSTOP)
    try:
        with page.expect_event("requestfailed") as failure:
            console.see("Connection to the server lost")
        assert "live=sse" in failure.value.url
        expect(page.locator(".record-state")).to_have_text("Reconnecting")
    finally:
        server.process.send_signal(signal.SIGCONT)
    server.append("orders", {"n": 1})
    expect(console.rows("Records")).to_have_count(1)
    expect(page.locator(".banner")).to_be_empty()


@pytest.mark.long
def test_a_live_view_reconnects_when_heartbeats_stop(console, server, stream):
    console.page.clock.install()
    page = open_live(console, server, stream)
    server.append(stream, {"n": 1})
    expect(console.rows("Records")).to_have_count(1)
    with page.expect_request(lambda request: "live=sse" in request.url):
        page.clock.fast_forward(26_000)
    server.append(stream, {"n": 2})
    expect(console.rows("Records").locator("td:last-child")).to_have_text(["2", "1"])


@pytest.mark.long
def test_a_token_limited_to_one_request_per_second_can_sign_in_and_append(console, fresh):
    server = fresh().start()
    server.create("orders")
    token = server.request("PUT", "/v1/tokens/slow", {"scopes": ["admin"], "limits": {"requests_per_second": 1}})
    page = console.open(server, "/console/streams/orders?tab=settings", token.json["secret"])
    console.click("Append record")
    console.fill({"Value": "1"})
    console.click("Append")
    console.see("Appended at offset 0")
    expect(page.get_by_text("Reloading signs you out.")).to_have_count(0)


@pytest.mark.long
def test_a_button_pressed_during_an_outage_works_afterwards(console, fresh):
    server = fresh().start()
    server.create("orders")
    page = open_live(console, server, "orders")
    server.kill()
    console.choose("Trim")
    console.see("This page reloads when the server is back.")
    with page.expect_event("load"):
        server.start()
    console.choose("Trim")
    console.see("Trim orders")


def test_a_trim_needs_its_own_click_and_spares_a_stream_that_was_replaced(console, server, stream):
    page = console.open(server, f"/console/streams/{stream}?tab=settings")
    console.choose("Trim")
    console.fill({"Delete": "all"})
    console.click("Review")
    confirm = page.get_by_role("button", name="Delete records")
    confirm.hover()
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)
    server.request("DELETE", f"/v1/streams/{stream}")
    server.create(stream)
    server.append(stream, {"n": 1})
    confirm.click()
    console.see("deleted and created again")
    assert len(server.get(f"/v1/streams/{stream}/records").json["records"]) == 1


def test_a_failure_is_reported_after_its_dialog_was_closed(console, server, stream):
    page = console.open(server, f"/console/streams/{stream}?tab=settings")
    console.click("Append record")
    console.fill({"Value": "1"})
    held = []
    page.route("**/records", lambda route: held.append(route))
    with page.expect_request("**/records"):
        console.click("Append")
    expect(page.get_by_role("button", name="Cancel")).to_be_disabled()
    page.keyboard.press("Escape")
    expect(page.locator("dialog")).to_have_count(0)
    server.request("DELETE", f"/v1/streams/{stream}")
    held[0].continue_()
    expect(page.locator("#toasts")).to_contain_text("“Append” failed.")


@pytest.mark.long
def test_editing_works_with_weak_etags_and_explains_a_conflict(console, server, stream):
    def weaken(route):
        response = route.fetch()
        route.fulfill(response=response, headers={**response.headers, "etag": "W/" + response.headers.get("etag", "")})

    path = f"/v1/subscriptions/{stream}"
    server.request("PUT", path, {"stream": stream})
    console.page.route(f"**{path}", weaken)
    console.open(server, f"/console/subscriptions/{stream}")
    console.click("Edit")
    console.fill({"Where (SQL)": "n > 1"})
    console.click("Save")
    expect(console.page.locator("main")).to_contain_text("n > 1")
    console.click("Edit")
    console.fill({"Where (SQL)": "n > 2"})
    server.request("PATCH", path, {"max_in_flight": 7})
    console.click("Save")
    console.see("Another client changed this after you opened the form")
    assert server.get(path).json["where"] == "n > 1"
    console.page.unroute_all(behavior="ignoreErrors")


@pytest.mark.long
def test_a_filter_keeps_the_exact_time_of_a_shared_url(console, server, stream):
    # In Berlin, 02:30 occurs twice on this day. This is the second time.
    page = console.open(server, f"/console/streams/{stream}?from=@2025-10-26T01:30:00.500Z")
    console.fill({"Key": "a"})
    console.click("Apply")
    expect(page).to_have_url(f"{server.url}/console/streams/{stream}?key=a&from=%402025-10-26T01%3A30%3A00.500Z")
