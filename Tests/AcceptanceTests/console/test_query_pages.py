"""The console's pages for continuous queries and views."""

from console.harness import expect
from support import query_api
from support.tokens import Tokens


def confirm(console, action, name, *, force=False):
    console.choose(action)
    console.fill({f"Type {name} to confirm": name})
    console.click(action)
    if force:
        console.click(f"{action} anyway")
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
    with page.expect_download() as download:
        console.click("Download CSV")
    assert download.value.suggested_filename == "page-spend.csv"
    assert download.value.path().read_text().split() == ["user,spent", f"<b>ada,{2**60}", "bob,6", "eve,7"]

    console.click("Pause")
    console.click("Pause")
    console.see("The view is paused")
    stale = page.get_by_text("These rows may be out of date, because the view is paused.")
    expect(stale).to_be_visible()
    console.click("Resume")
    console.see("Running")
    expect(stale).to_be_hidden()
    query_api.append(server, "page-orders", [{"user": f"u{number}", "total": 1} for number in range(5000)])
    console.see("too much data to follow live")
    expect(rows).to_have_count(50)
    console.click("Pause")
    console.click("Pause")
    expect(stale).to_be_visible()
    console.click("Resume")
    expect(stale).to_be_hidden()
    confirm(console, "Delete", "page-spend")
    console.see("Deleted the view page-spend")
    assert server.get("/v1/views/page-spend").status == 404


def test_the_rows_of_a_view_are_filtered_live(console, server, stream, name):
    query_api.append(server, stream, [{"user": "ada"}, {"user": "bob"}, {"user": "bob"}])
    query_api.create(server, "views", name, f'SELECT user, count(*) AS n FROM "{stream}" GROUP BY user')
    console.open(server, f"/console/views/{name}")
    expect(console.rows("Rows")).to_have_count(2)
    console.page.get_by_text("Filter rows").click()
    console.fill({"Where (SQL)": "n > 1"})
    console.click("Apply")
    expect(console.rows("Rows")).to_have_count(1)
    query_api.append(server, stream, [{"user": "ada"}])
    expect(console.rows("Rows")).to_have_count(2)
    console.screenshot("view-filter")
    console.fill({"Where (SQL)": "n >"})
    console.click("Apply")
    expect(console.page.get_by_label("Where (SQL)")).to_have_attribute("aria-invalid", "true")


def test_live_rows_and_sql_results_say_that_a_view_has_stopped(console, server, stream, name):
    query_api.append(server, stream, [{"user": "ada"}])
    query_api.create(server, "views", name, f'SELECT user, count(*) AS n FROM "{stream}" GROUP BY user')
    page = console.page
    page.clock.install()
    console.open(server, f"/console/views/{name}")
    expect(console.rows("Rows")).to_have_count(1)
    # With its timers stopped, the page cannot poll, so only the live connection can report the changes.
    page.clock.pause_at(page.evaluate("Date.now()") / 1000 + 1)
    stale = page.get_by_text("These rows may be out of date")
    server.request("POST", f"/v1/views/{name}:pause")
    expect(stale).to_contain_text("is paused")
    server.request("POST", f"/v1/views/{name}:resume")
    expect(stale).to_be_hidden()
    assert server.request("DELETE", f"/v1/streams/{stream}?force=true").status == 204
    expect(stale).to_contain_text("has failed")
    page.clock.resume()

    console.click("SQL")
    console.fill({"Statement": f'SELECT * FROM "{name}"'})
    page.keyboard.press("Control+Enter")
    console.click("Run on the last stored rows")
    console.see(f'The view "{name}" has failed, so its rows may be out of date.')

    query_api.wait_for(server, "/v1/problems", lambda found: name in str(found))
    page.go_back()
    console.click(f"Reset view {name}")
    expect(console.dialog).to_contain_text(f"PUT /v1/streams/{stream}")
    console.screenshot("problem-confirm")
    assert server.get(f"/v1/streams/{stream}").status == 404
    console.fill({f"Type {name} to confirm": name})
    console.click("Reset")
    console.see("Running")
    expect(stale).to_be_hidden()
    server.request("DELETE", f"/v1/views/{name}")


def test_the_last_rows_of_a_paused_view_are_shown_filtered_and_downloaded(console, server, stream, name):
    query_api.append(server, stream, [{"user": f"u{number:04}"} for number in range(5001)])
    query_api.create(server, "views", name, f'SELECT count(*) AS n FROM "{stream}" GROUP BY user')
    assert server.get(f"/v1/views/{name}/rows/u0000").json == {"n": 1}
    server.request("POST", f"/v1/views/{name}:pause")
    query_api.append(server, stream, [{"user": "u0000"}])
    page = console.open(server, f"/console/views/{name}")
    console.see("too much data to follow live")
    expect(console.rows("Rows").first).to_have_text("u00001")
    console.click("Download CSV")
    with page.expect_download() as download:
        console.click("Download")
    assert download.value.path().read_text().split()[:2] == ["_key,n", "u0000,1"]
    page.get_by_text("Filter rows").click()
    console.fill({"Where (SQL)": "_key = 'u0000'"})
    console.click("Apply")
    expect(console.rows("Rows")).to_have_text(["u00001"])
    server.request("DELETE", f"/v1/views/{name}")


def test_a_rebuild_over_a_trimmed_input_needs_a_second_confirmation(console, server, stream, name):
    query_api.append(server, stream, [{"n": 5}, {"n": 7}])
    query_api.create(server, "views", name, f'SELECT count(*) AS n FROM "{stream}"')
    assert query_api.rows(server, name) == {"[]": {"n": 2}}
    assert server.request("POST", f"/v1/streams/{stream}/shards/0:trim?force=true", {"before": "1"}).status == 200
    console.open(server, f"/console/views/{name}")
    console.click("Replace statement")
    console.fill({"Statement": f'SELECT sum(n) AS n FROM "{stream}"'})
    console.click("Replace")
    console.click("Replace anyway")
    expect(console.rows("Rows")).to_have_text(["[]7"])
    server.request("DELETE", f"/v1/views/{name}")


def test_a_query_links_to_the_stream_of_its_late_records(console, server, stream, name):
    path = f"/v1/queries/{name}"
    query_api.append(server, stream, [{"ts": 0}, {"ts": 600_000}])
    query_api.create(
        server, "queries", name, f'SELECT count(*) AS n FROM "{stream}"', into=name, window={"size": "1m"}, time="ts",
        lateness="1s")
    query_api.wait_for_records(server, name, 1)
    page = console.open(server, f"/console/queries/{name}")
    console.see("Kept in a stream that is created for the first rejected record")
    query_api.append(server, stream, [{"ts": 1}])
    query_api.wait_for(server, path, lambda query: "rejected_stream" in query)
    page.reload()
    page.locator(".facts").get_by_role("link", name=server.get(path).json["rejected_stream"]).click()
    expect(console.rows("Records")).to_have_count(1)
    server.request("DELETE", path)


def test_a_query_that_exceeds_a_quota_is_said_to_continue_by_itself(console, server, stream, name):
    server.create(name, {"limits": {"stored_bytes": "1KiB"}})
    server.append(name, {"text": "x" * 800})
    query_api.append(server, stream, [{"text": "x" * 800}])
    query_api.create(server, "queries", name, f'SELECT text FROM "{stream}"', into=name)
    query_api.wait_for(server, "/v1/problems", lambda found: name in str(found))
    console.open(server, f"/console/queries/{name}")
    console.see("The query then continues automatically.")
    console.screenshot("query-quota")
    server.request("DELETE", f"/v1/queries/{name}")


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
    console.click("Create")
    expect(page.get_by_label("Lateness")).to_have_attribute("aria-invalid", "true")
    console.fill({"Lateness": "2s"})
    console.screenshot("query-form")
    console.click("Create")
    console.see("overflow")
    console.screenshot("query")
    console.click("Skip and resume query page-sums")
    console.click("Skip and resume")
    assert query_api.wait_for_records(server, "page-sums", 1)[0]["value"] == {"n": 3}
    confirm(console, "Reset", "page-sums", force=True)
    console.click("Queries")
    expect(console.rows("Queries").filter(has_text="page-sums")).to_contain_text("Failed")


def test_a_top_list_over_a_table_is_created_and_its_statement_is_replaced(console, server, stream, name):
    for key, n in [("a", 9), ("b", 2), ("a", 1)]:
        server.request("POST", f"/v1/streams/{stream}/records?key_pointer=/id", {"id": key, "team": "x", "n": n})
    page = console.open(server, "/console/views")
    console.click("Create view")
    page.get_by_text("More settings").click()
    console.fill({
        "Name": name, "Statement": f'SELECT team, n FROM "{stream}" ORDER BY n DESC LIMIT 1', "Tables": stream,
        "Top list per": "team"})
    console.click("Create")
    expect(console.rows("Rows")).to_have_text(["bx2"])
    console.click("Pause")
    console.click("Pause")
    console.see("The view is paused")

    def replace(aggregate):
        console.click("Replace statement")
        console.fill({"Statement": f'SELECT {aggregate} AS n FROM "{stream}"', "Top list per": ""})
        console.click("Replace")
        console.see("A replacement is pending")
        console.see(aggregate)

    replace("min(n)")
    console.screenshot("view-replacement")
    console.click("Discard replacement")
    console.click("Discard")
    replace("sum(n)")
    console.click("Resume")
    expect(console.rows("Rows")).to_have_text(["[]3"])
    server.request("DELETE", f"/v1/views/{name}")


def test_a_calendar_query_is_edited_and_a_view_downstream_warns_of_its_pause(console, server, stream, name):
    console.open(server, "/console/queries")
    console.click("Create query")
    console.fill({
        "Name": name, "Statement": f'SELECT count(*) AS n FROM "{stream}"', "Output stream": f"{name}.days",
        "Window": "fixed", "Window size": "1d", "Time zone of days, weeks or months (optional)": "Europe/Berlin"})
    console.click("Create")
    console.click("Edit")
    console.fill({"Lateness": "1m", "Idle after": ""})
    console.click("Save")
    expect(console.dialog).to_be_hidden()
    query = server.request("POST", f"/v1/queries/{name}:pause").json
    assert (query["window"]["zone"], query["lateness"], query["idle"]) == ("Europe/Berlin", "1m", None)
    query_api.create(server, "views", name, f'SELECT sum(n) AS n FROM "{name}.days"')
    console.open(server, f"/console/views/{name}")
    console.see("A query or view that feeds the view")
    query_api.append(server, stream, [{}])
    console.page.reload()
    console.see("fresh=false")
    for kind in ("views", "queries"):
        server.request("DELETE", f"/v1/{kind}/{name}")


def test_a_token_without_access_to_the_streams_can_only_pause_and_delete_a_view(console, fresh, tmp_path):
    server = fresh().start()
    server.create("input")
    server.request("PUT", "/v1/views/total", {"sql": "SELECT count(*) AS n FROM input"})
    token = Tokens(server.port, tmp_path / "foreign").make("manager", ["queries:manage:*", "streams:read:total"])
    assert server.request("POST", "/v1/views/total:reset", headers={"Authorization": f"Bearer {token}"}).status == 403
    page = console.open(server, "/console/views/total", token)
    expect(page.locator(".page-header button").filter(has_not_text="curl")).to_have_text(["Pause", "Delete"])
    console.click("Show in pipeline")
    expect(page.locator(".vertex", has_text="input")).to_contain_text("No access")
