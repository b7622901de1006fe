"""The list of streams, and the dialogs that create, edit, trim and delete one."""

import time

import pytest

from console.harness import PHONE, expect
from support import query_api


def test_search_sort_and_paging(console, fresh):
    server = fresh().start()
    for number in range(53):
        server.create(f"s{number:02}")
    server.append_lines("s07", [{"n": n} for n in range(1200)])
    page = console.open(server, "/console/streams")
    names = console.rows("Streams").locator("a")
    console.see("50 of 53 streams")
    console.click("Next")
    expect(names).to_have_text(["s50", "s51", "s52"])
    console.front.get_by_label("Search streams").fill("7")
    expect(names).to_have_text(["s07", "s17", "s27", "s37", "s47"])
    console.click("Name")
    expect(names.first).to_have_text("s47")
    console.click("Records")
    expect(console.rows("Streams").first).to_contain_text("1,200")
    expect(page.locator("th[aria-sort=descending] > *")).to_have_text(["Records", "stored now"])
    console.check_accessibility()
    assert "search=7&sort=records" in console.copied() and page.url.endswith("?search=7&sort=records")
    console.front.get_by_label("Search streams").fill("nothing")
    console.see("No streams match")


def test_create_and_edit(console, server, stream, name):
    page = console.open(server, "/console/streams")
    console.click("Create stream")
    console.fill({"Name": stream})
    console.click("Create stream")
    console.see("A stream with this name already exists.")
    console.fill({"Name": name, "Shards": "3", "Keep records for": "soon", "Keep at most": "2 GiB"})
    console.click("Add label")
    console.fill({"Name of the label": "team", "Value of the label": "a b"})
    console.click("Create stream")
    expect(page.get_by_label("Keep records for")).to_have_attribute("aria-invalid", "true")
    console.check_accessibility()
    console.screenshot("create")
    console.fill({"Keep records for": "30d"})
    console.click("Create stream")
    expect(page.get_by_role("heading", level=1)).to_have_text(name)
    created = server.get(f"/v1/streams/{name}").json
    assert (created["shards"], created["labels"]) == (3, {"team": "a b"})
    assert created["retention"] == {"age": "30d", "bytes": str(2 << 30)}

    console.click("Edit")
    expect(console.dialog).to_be_visible()
    server.request("PATCH", f"/v1/streams/{name}", {"labels": {"note": "two\nlines"}})
    console.click("Save")
    console.see("Another client changed this stream")
    console.click("Cancel")
    console.click("Edit")
    console.dialog.locator(".pairs > div:has([value=team])").get_by_role("button").click()
    console.dialog.get_by_text("Append limits").click()
    console.fill({"Keep records for": "", "Storage quota": "5MiB"})
    console.click("Save")
    console.see("Saved the settings")
    changed = server.get(f"/v1/streams/{name}").json
    assert changed["retention"] == {"age": None, "bytes": str(2 << 30)}
    assert changed["labels"] == {"note": "two\nlines"} and changed["limits"]["stored_bytes"] == str(5 << 20)


def test_declared_columns_are_shown_and_survive_an_edit(console, server, name):
    columns = {"id": {"type": "bigint", "key": True}, "level": {"type": "enum", "values": ["low", "high"]}}
    server.create(name, {"columns": columns})
    page = console.open(server, f"/console/streams/{name}?tab=settings")
    expect(page.get_by_role("table", name="Columns").get_by_role("cell")).to_have_text(
        ["id", "bigint", "Yes", "Yes", "level", "enum (low, high)", "No", "No"])
    console.click("Edit")
    console.fill({"Keep at most": "2 GiB"})
    console.click("Save")
    console.see("Saved the settings")
    assert server.get(f"/v1/streams/{name}").json["columns"] == columns


@pytest.mark.long
def test_a_shorter_retention_is_confirmed_with_the_number_of_records(console, server, stream):
    server.append_lines(stream, [{"n": n} for n in range(3)])
    time.sleep(1.1)  # The records must be older than the new retention.
    console.open(server, f"/console/streams/{stream}?tab=settings")
    console.click("Edit")
    console.fill({"Keep records for": "1s"})
    console.click("Save")
    console.see("3 records older than 1s will be deleted.")
    assert server.get(f"/v1/streams/{stream}").json["retention"]["age"] is None
    console.click("Save and delete records")
    expect(console.page.locator(".facts")).to_contain_text("Keep records for1s")


@pytest.mark.parametrize("is_table", [False, True])
def test_a_stream_keeps_its_default_retention_until_an_age_is_entered(console, server, name, is_table):
    def retention():
        stream = server.get(f"/v1/streams/{name}").json
        return stream["retention"]["age"], stream.get("default_retention", False)

    def edit(fields):
        console.click("Edit")
        console.fill(fields)
        console.click("Save")
        expect(console.dialog).to_be_hidden()

    default = ("7d", True) if is_table else (None, False)
    console.open(server, "/console/streams")
    console.click("Create stream")
    console.fill({"Name": name, "Table": is_table})
    console.click("Create stream")
    console.see("7d (default)" if is_table else "Unlimited")
    assert retention() == default
    edit({"Keep at most": "1GiB"})
    assert retention() == default
    edit({"Keep records for": "30d"})
    assert retention() == ("30d", False)


def test_destructive_actions_are_in_a_menu_that_works_with_the_keyboard(console, server, stream):
    page = console.open(server, f"/console/streams/{stream}")
    more, items = page.locator(".action-menu summary"), page.locator(".action-menu").get_by_role("button")
    console.see("This stream has no records")
    expect(items).to_have_count(0)
    more.press("Enter")
    server.append(stream, 1)
    expect(page.locator(".inline-stats")).to_contain_text("Stored records1")
    expect(items, "the menu stays open while the page refreshes").to_have_text(["Trim", "Close stream", "Delete"])
    console.check_accessibility()
    console.screenshot("stream-menu")
    for key, focused, count in [
            ("Tab", "Trim", 3), ("ArrowUp", "Delete", 3), ("Escape", "More", 0), ("ArrowDown", "Trim", 3),
            ("ArrowDown", "Close stream", 3), ("Enter", "Cancel", 0), ("Escape", "More", 0), ("Space", "More", 3),
            ("Shift+Tab", "Append record", 0)]:
        page.keyboard.press(key)
        expect(page.locator(":focus")).to_have_text(focused)
        expect(items).to_have_count(count)
    page.set_viewport_size(PHONE)
    more.click()
    expect(items.last).to_be_in_viewport(ratio=1)
    page.get_by_role("heading", level=1).click()
    expect(items).to_have_count(0)


def test_trim_previews_its_effect(console, server, stream):
    server.append_lines(stream, [{"n": n} for n in range(10)])
    console.open(server, f"/console/streams/{stream}")
    expect(console.rows("Records")).to_have_count(10)
    assert console.rows("Records").first.bounding_box()["y"] < 360
    console.choose("Trim")
    console.fill({"Delete": "offset", "Offset": "4"})
    console.click("Review")
    console.see("4 records before offset 4 of shard 0 will be deleted, and 6 will remain")
    console.screenshot("trim")
    assert len(server.read_all(stream)) == 10
    console.click("Delete records")
    expect(console.rows("Records")).to_have_count(6)
    console.choose("Trim")
    console.fill({"Time (Europe/Berlin)": "2999-01-01T00:00"})
    console.click("Review")
    console.fill({f"Type {stream} to confirm": stream})
    console.click("Delete records")
    console.see("This stream has no records")
    assert server.read_all(stream) == []


def test_a_trim_of_unconsumed_records_needs_a_second_confirmation(console, server, stream, name):
    server.append_lines(stream, [{"n": n} for n in range(3)])
    assert server.request("PUT", f"/v1/subscriptions/{name}", {"stream": stream, "start": "earliest"}).status == 201
    console.open(server, f"/console/streams/{stream}")
    console.choose("Trim")
    console.fill({"Delete": "offset", "Offset": "2"})
    console.click("Review")
    console.click("Delete records")
    console.see("Accept the consequences?")
    expect(console.dialog).to_contain_text(name)
    console.check_accessibility()
    console.screenshot("trim-force")
    console.click("Cancel")
    expect(console.dialog).to_contain_text(f"Trim {stream}?")
    assert len(server.read_all(stream)) == 3
    console.click("Delete records")
    console.click("Delete records anyway")
    console.see(f"Trimmed the stream {stream}.")
    assert len(server.read_all(stream)) == 1


def test_delete_needs_the_name_and_lists_the_resources_that_it_breaks(console, fresh):
    server = fresh().start()
    server.create("orders")
    server.append("orders", {"n": 1})
    server.request("PUT", "/v1/subscriptions/billing", {"stream": "orders"})
    server.request("PUT", "/v1/inboxes/shop", {"stream": "orders", "scheme": "github"})
    query_api.create(server, "views", "totals", "SELECT count(*) AS n FROM orders")
    console.open(server, "/console/streams/orders?tab=resources")
    rows = console.rows("Readers and writers")
    expect(rows).to_have_text(["totalsViewReads–", "shopInboxWrites–", "billingSubscriptionReads–"])
    assert [link.get_attribute("href") for link in rows.get_by_role("link").all()] == [
        "/console/views/totals", "/console/inboxes/shop", "/console/subscriptions/billing"]
    console.screenshot("stream-resources")
    server.request("DELETE", "/v1/views/totals")
    console.click("Streams")
    console.click("Delete orders")
    console.see("The stream and its 1 record")
    console.see("1 inbox will reject every event until you create the stream again: shop.")
    console.fill({"Type orders to confirm": "order"})
    console.click("Delete stream")
    console.see("The name does not match.")
    console.screenshot("delete")
    console.fill({"Type orders to confirm": "orders"})
    console.click("Delete stream")
    console.see("1 subscription will stop working: billing.")
    assert server.get("/v1/streams/orders").status == 200
    console.click("Delete anyway")
    console.see("Create your first stream")
    assert server.get("/v1/streams/orders").status == 404
