"""SQL in the console: the filter of a stream, the SQL page, and the filters of subscriptions."""

import json
import subprocess
import urllib.parse

import pytest

from console.form_source import MARKUP
from console.harness import PHONE, expect

BIG = 9007199254740993
# abs() of this integer overflows, so a filter that uses abs(total) raises an error for it.
SMALLEST = -2**63
NUMBERS = "WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers {}) "


def values(console):
    return console.rows("Records").locator("td:last-child")


def shell(command):
    return subprocess.run(["bash", "-c", command], capture_output=True, check=True, text=True).stdout


def run(console, sql):
    console.fill({"Statement": sql})
    console.page.keyboard.press("Control+Enter")


def test_filter_a_stream_while_browsing_and_following(console, server, stream):
    server.append_lines(stream, [{"id": BIG, "total": 500}, {"id": 2, "total": 5}, {"id": 3, "total": SMALLEST}])
    page = console.open(server, f"/console/streams/{stream}")
    console.fill({"Where (SQL)": "'😀' < total AND > 1"})
    page.keyboard.press("Enter")
    expect(page.locator(".field-error mark")).to_have_text(">")
    console.see("Column 17: ")
    console.screenshot("filter-error")

    console.fill({"Where (SQL)": "abs(total) > 100 OR totl = 1", "Select (SQL)": "id"})
    console.click("Apply")
    console.click("JSON")
    expect(values(console)).to_have_text([f'{{"id":{BIG}}}'])
    console.see("The field totl does not occur")
    expect(page.locator(".record-state")).to_have_text("Live")
    server.append_lines(stream, [{"id": 4, "total": 1}, {"id": 5, "total": SMALLEST}, {"id": 6, "total": 101}])
    matches = ['{"id":6}', f'{{"id":{BIG}}}']
    expect(values(console)).to_have_text(matches)
    page.get_by_text("Skipped 2 records").click()
    console.see("Shard 0, offset 4")
    console.check_accessibility()
    console.screenshot("filter")
    console.click("Pause")
    assert [record["value"] for record in json.loads(shell(console.copied()))["records"]] == [{"id": 6}, {"id": BIG}]
    page.reload()
    expect(values(console)).to_have_text(matches)
    console.click("Query")
    console.expect_statement(
        f'SELECT id\nFROM "{stream}"\nWHERE abs(total) > 100 OR totl = 1\nORDER BY _time DESC\nLIMIT 100')


@pytest.mark.long
def test_a_long_scan_shows_its_progress_and_can_be_stopped_and_continued(console, server, stream):
    # A page ends after 1,000 skipped records, which is cheaper to reach than its limit on bytes.
    server.append_lines(stream, [{"total": 7}] + [{"total": SMALLEST}] * 2500)
    held = []
    console.page.route("**/records:browse?*cursor=*", lambda route: held.append(route))
    page = console.open(server, f"/console/streams/{stream}?where=abs(total)")
    console.see("Scanned 1,000 of 2,501 records")
    console.screenshot("filter-scan")
    console.click("Stop")
    console.see("The search stopped after 1,000 records, with 1,501 left.")
    page.unroute_all(behavior="ignoreErrors")
    console.click("Older")
    expect(values(console)).to_have_text(["7"])
    console.see("Skipped 1,500 records")


def test_run_statements_and_read_their_results(console, server, stream):
    server.append_lines(stream, [
        {"country": "DE", "total": BIG, "note": MARKUP * 9}, {"country": "=FR", "total": -2e15, "note": {"a": [1]}},
        {"total": 4e15}])
    sql = f'SELECT country, sum(total) AS revenue FROM "{stream}" GROUP BY 1 ORDER BY 2 DESC'
    statements = []
    console.page.on("request", lambda request: request.method == "POST" and statements.append(request))
    page = console.open(server, "/console/sql?" + urllib.parse.urlencode({"sql": sql, "stream": stream}))
    console.see("Latest records")
    console.screenshot("sql-empty")
    console.expect_statement(sql)
    assert statements == []
    console.click("Run")
    expect(console.rows("Result").first.locator("td")).to_have_text(["DE", str(BIG)])
    expect(page.locator(".bars rect")).to_have_count(3)
    console.check_accessibility()
    console.screenshot("sql-bars")
    assert json.loads(shell(console.copied()))["rows"][0] == ["DE", BIG]

    console.click("Latest records")
    console.click("Run")
    console.click("Row 3")
    expect(page.get_by_label("note", exact=True)).to_have_text(MARKUP * 9)
    expect(console.rows("Result").nth(1)).to_contain_text(json.dumps({"a": [1]}))
    console.screenshot("sql-long")
    page.set_viewport_size(PHONE)
    console.check_fits()
    assert page.evaluate("window.harmed") is None and "LIMIT+100" in page.url
    for example in "Records per minute", "Most frequent keys":
        console.click(example)
        console.click("Run")
        expect(console.rows("Result").locator("td:last-child")).to_have_text(["3"])

    run(console, f'SELECT 1\nFROM "{stream}" WHERE lenght(country)')
    expect(page.locator(".sql-error")).to_have_text("lenght")
    console.see("Line 2, column")
    console.screenshot("sql-error")
    run(console, f'SELECT totl FROM "{stream}" WHERE totl')
    console.see("The field totl does not occur")
    console.see("No rows")


def test_the_editor_completes_names_and_keeps_and_saves_statements(console, server, name):
    stream = f"{name}.sales"
    server.create(stream)
    server.append(stream, {"unit price": 4, "order": 1, MARKUP: None})
    page = console.open(server, "/console/sql")
    suggestions = page.get_by_role("option")

    def complete(typed, suggestion):
        page.keyboard.insert_text(typed)
        suggestions.filter(has=page.get_by_text(suggestion, exact=True)).click()
        # The click takes the focus from the editor, which gets it back from a timer.
        expect(page.locator(".CodeMirror-focused")).to_be_visible()

    page.locator(".CodeMirror").click()
    complete(f" FROM {stream[:-2]}", stream)
    page.keyboard.press("Control+Home")
    complete("sel", "SELECT")
    complete(" su", "sum")
    page.keyboard.insert_text("unit")
    expect(suggestions).to_have_text(["unit pricenumber"])
    console.check_accessibility()
    page.keyboard.press("Enter")
    page.keyboard.insert_text(") AS spent")
    sql = f'SELECT sum("unit price") AS spent FROM "{stream}"'
    console.expect_statement(sql)
    expect(page.locator(".cm-keyword")).to_have_text(["SELECT", "AS", "FROM"])
    page.keyboard.press("Control+Enter")
    expect(console.rows("Result")).to_have_text(["4"])
    page.keyboard.press("Tab")
    expect(page.get_by_role("button", name="Copy as curl")).to_be_focused()

    console.click("Inboxes")
    console.click("SQL")
    fields = console.front.get_by_role("group", name="Fields").get_by_role("button")
    expect(fields).to_have_text(["unit pricenumber", "ordernumber", f"{MARKUP}null"])
    console.expect_statement(sql)
    console.fill({"Statement": ""})
    fields.nth(1).click()
    page.reload()
    console.expect_statement('"order"')
    console.click("History")
    console.dialog.get_by_text(sql).click()
    console.click("Save as view")
    console.fill({"Name": name})
    console.click("Create")
    expect(console.rows("Rows")).to_have_text(["[]4"])
    server.request("DELETE", f"/v1/views/{name}")


def test_a_refused_view_is_saved_with_an_interval_and_a_staged_one_shows_its_stages(console, server, stream, name):
    server.append_lines(stream, [{"n": 1}, {"n": 3}, {"n": 3}])
    page = console.open(server, "/console/sql")
    console.fill({"Statement": f'SELECT median(n) AS n FROM "{stream}"'})
    console.click("Save as view")
    console.fill({"Name": name})
    console.click("Create")
    console.see("it can be a view with a refresh interval")
    console.screenshot("refresh-offer")
    console.click("Create with refresh")
    expect(console.rows("Rows")).to_contain_text(["3"])
    console.see("Runs the statement again when needed")
    assert server.get(f"/v1/views/{name}").json["refresh"] == "10s"
    console.click("Edit")
    console.fill({"Refresh interval": "1m"})
    console.click("Save")
    expect(page.get_by_text("1m", exact=True)).to_be_visible()

    console.click("Replace statement")
    staged = f'SELECT count(*) AS n FROM (SELECT n FROM "{stream}" GROUP BY n)'
    console.fill({"Statement": staged, "Refresh interval": ""})
    console.click("Replace")
    expect(console.rows("Stages").first).to_contain_text("GROUP BY")
    console.see("Incremental")
    console.screenshot("view-stages")
    server.request("DELETE", f"/v1/views/{name}")


def test_cancel_a_statement_and_download_a_long_result(console, server):
    page = console.open(server, "/console/sql")
    run(console, NUMBERS.format("") + "SELECT count(*) FROM numbers")
    console.screenshot("sql-running")
    with page.expect_event("requestfailed"):
        console.click("Cancel")
    console.see("The statement was cancelled.")

    hours = "SELECT 1767225600000 + n * 3600000 AS hour, n % 7 - 2 AS net FROM numbers"
    run(console, NUMBERS.format("LIMIT 48") + hours)
    page.get_by_role("slider", name="net by hour").press("Home")
    expect(page.locator(".legend")).to_have_text("net -12026-01-01 02:00:00")
    console.screenshot("sql-line")

    run(console, NUMBERS.format("LIMIT 1500") + "SELECT n, '=1' AS formula FROM numbers")
    console.see("The result has more than 1,000 rows")
    console.screenshot("sql-truncated")
    console.click("Next")
    expect(console.rows("Result").first.locator("td")).to_have_text(["101", "=1"])
    with page.expect_download() as download:
        console.click("Download CSV")
    assert download.value.path().read_text().split() == ["n,formula"] + [f"{n},'=1" for n in range(1, 1501)]


@pytest.mark.long
def test_the_sql_page_requires_its_scope_which_the_token_form_offers(console, fresh):
    server = fresh().start()
    server.create("orders")
    root = server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"]
    admin = {"Authorization": f"Bearer {root}"}
    reader = server.request("PUT", "/v1/tokens/reader", {"scopes": ["streams:read:*"]}, admin).json["secret"]
    page = console.open(server, "/console/streams/orders", reader)
    console.see("This stream has no records")
    expect(page.get_by_role("link", name="SQL").or_(page.get_by_role("link", name="Query"))).to_have_count(0)
    console.context.clear_cookies()
    console.open(server, "/console/tokens", root)
    console.click("Create token")
    console.fill({"Name": "analyst", "Permission": "sql:run"})
    with page.expect_response("**/v1/tokens/analyst") as created:
        console.click("Create")
    assert created.value.json()["scopes"] == ["sql:run"]


@pytest.mark.long
def test_create_and_change_the_filter_of_a_subscription(console, server, stream):
    server.append_lines(stream, [{"n": 1}, {"n": 2}, {"n": 3}])
    path = f"/v1/subscriptions/{stream}"
    page = console.open(server, f"/console/subscriptions?stream={stream}")
    console.click("Create subscription")
    console.fill({"Name": stream, "Where (SQL)": "1 -- only large ones\nAND n > 2", "Select (SQL)": "n, sum(n)"})
    console.click("Create")
    expect(page.get_by_label("Select (SQL)")).to_have_attribute("aria-invalid", "true")
    console.check_accessibility()
    console.screenshot("filter-form")
    console.fill({"Select (SQL)": "n * 2 AS twice"})
    console.click("Create")
    console.see("Filtered out")
    [message] = server.request("POST", f"{path}:pull", {"wait": "30s"}).json["messages"]
    assert message["record"]["value"] == {"twice": 6}
    page.reload()
    expect(page.locator('dt:text-is("Filtered out") + dd')).to_have_text("2 records since server start")
    console.see("n * 2 AS twice")
    console.screenshot("filter-subscription")

    console.click("Edit")
    console.fill({"Select (SQL)": ""})
    assert console.copied().endswith("""'{"select":null}'""")
    console.fill({"Delivery": "webhook", "Endpoint URL": f"{server.url}/livez"})
    sent = console.copied()
    assert '"select":null' in sent and r'"where":"1 -- only large ones\nAND n > 2"' in sent
    server.request("DELETE", path)


def test_the_field_list_follows_the_statement_and_a_view_needs_an_unused_name(console, fresh):
    server = fresh().start()
    for stream in ("first", "second"):
        server.create(stream)
        server.append(stream, {f"{stream}_field": 1})
    sql = "SELECT count(*) AS n FROM second"
    server.request("PUT", "/v1/views/taken", {"sql": sql})
    console.open(server, "/console/sql")
    console.see("first_field")
    run(console, sql)
    console.see("second_field")
    console.click("Save as view")
    console.fill({"Name": "taken"})
    console.click("Create")
    console.see("This name is already in use.")
