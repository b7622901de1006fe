"""The console's pages for continuous queries and views."""

from playwright.sync_api import expect

import query_api


def confirm(console, action, name):
    console.click(action)
    console.fill({f"Type {name} to confirm": name})
    console.click(action)
    expect(console.dialog).to_be_hidden()


def test_a_view_is_previewed_created_followed_and_deleted(console, server):
    server.create("page-orders")
    query_api.append(server, "page-orders", [{"user": "<b>ada", "total": 2**60}, {"user": "bob", "total": 5}])
    page = console.open(server, "/console/views")
    console.click("Create view")
    console.fill({"Name": "page-spend", "Statement": "SELECT user, sun(total) AS spent FROM page-orders GROUP BY user"})
    console.click("Preview")
    expect(page.get_by_label("Statement")).to_have_attribute("aria-invalid", "true")
    console.fill({"Statement": "SELECT user, sum(total) AS spent FROM page-orders GROUP BY user"})
    console.click("Preview")
    expect(console.dialog).to_contain_text(str(2**60))
    console.click("Create")

    rows = console.rows("Rows")
    expect(rows).to_have_text([f"<b>ada<b>ada{2**60}", "bobbob5"])
    query_api.append(server, "page-orders", [{"user": "bob", "total": 1}, {"user": "eve", "total": 7}])
    console.click("spent")
    expect(rows).to_have_text([f"<b>ada<b>ada{2**60}", "eveeve7", "bobbob6"])
    console.check_accessibility()
    console.screenshot("view")

    console.click("Pause")
    console.click("Pause")
    console.see("The view is paused")
    console.click("Resume")
    console.see("Running")
    query_api.append(server, "page-orders", [{"user": f"u{number}", "total": 1} for number in range(5000)])
    console.see("too large to follow live")
    expect(rows).to_have_count(50)
    confirm(console, "Delete", "page-spend")
    console.see("Deleted the view page-spend")
    assert server.get("/v1/views/page-spend").status == 404


def test_a_windowed_query_is_created_and_resumed_after_a_failure(console, server):
    server.create("page-clicks")
    records = [{"ts": 0, "n": 2**62}, {"ts": 1, "n": 2**62}, {"ts": 60_000, "n": 3}, {"ts": 600_000, "n": 4}]
    query_api.append(server, "page-clicks", records)
    page = console.open(server, "/console/queries")
    console.click("Create query")
    page.get_by_text("More settings").click()
    console.fill({
        "Name": "page-sums", "Statement": "SELECT sum(n) AS n FROM page-clicks", "Output stream": "page-sums",
        "Window": "fixed", "Window size": "1m", "Event time (SQL)": "ts"})
    console.screenshot("query-form")
    console.click("Create")
    console.see("overflow")
    console.screenshot("query")
    console.click("Skip and resume")
    console.click("Skip and resume")
    assert query_api.wait_for_records(server, "page-sums", 1)[0]["value"] == {"n": 3}
    confirm(console, "Reset", "page-sums")
    console.click("Queries")
    expect(console.rows("Queries").filter(has_text="page-sums")).to_contain_text("Failed")
