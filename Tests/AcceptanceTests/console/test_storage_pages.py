"""Tiering, erasing a key and restoring a backup in the console."""

import pytest

from console.harness import expect
from support.backups import take, unpacked
from support.consumers import subscribe
from support.polling import until
from support.tokens import Tokens


def check(console, name):
    console.check_accessibility()
    console.screenshot(name)


def test_turn_tiering_on_and_off(console, fresh, bucket):
    server = fresh(*bucket.serve_flags()).start()
    server.create("orders", {"retention": {"age": "7d"}})
    server.append_lines("orders", [{"n": n} for n in range(500)])
    console.open(server, "/console/streams/orders?tab=storage")
    console.see("All records are in local storage.")
    console.click("Edit")
    console.dialog.get_by_text("Object storage", exact=True).click()
    console.fill({"Keep in local storage for": "1d"})
    check(console, "tier-setting")
    console.click("Save")
    until(lambda: server.get("/v1/streams/orders/tier").json["uploaded_records"] == "500")
    console.page.reload()
    console.see("records are deleted, also from the bucket, after 7d")
    expect(console.rows("Object storage by shard")).to_contain_text("500")
    check(console, "tier-status")
    console.click("Edit")
    console.fill({"Keep in local storage for": ""})
    console.click("Save")
    console.see("Uploads are turned off.")


@pytest.mark.parametrize("cascades", [False, True])
def test_erase_a_key_after_a_dry_run(console, server, stream, cascades):
    subscribe(server, f"{stream}.mailer", stream)
    for key in ("<ada>", "<ada>", "bob"):
        server.append(stream, 1, {"Record-Key": key})
    console.open(server, f"/console/streams/{stream}?tab=storage")
    console.click("Erase key")
    console.fill({"Key": "<ada>"})
    console.dialog.get_by_label("Cascade").set_checked(cascades)
    console.click("Review")
    console.see("2 records with the key <ada> will be erased")
    expect(console.dialog.get_by_text("The cascade changes 2 resources")).to_have_count(int(cascades))
    assert len(server.read_all(stream)) == 3
    check(console, "erase-confirm")
    console.fill({f"Type {stream} to confirm": stream})
    console.click("Erase records")
    console.see("The records are unreadable now.")
    console.see(f"Subscription {stream}.mailer")
    assert [record["key"] for record in server.read_all(stream)] == ["bob"]
    check(console, "erase-result")
    console.click("Close")
    expect(console.rows("Erasures")).to_contain_text("Removing")
    check(console, "erase-status")


def test_an_open_page_drops_erased_records(console, server, stream):
    for key in ("ada", "bob"):
        server.append(stream, 1, {"Record-Key": key})
    console.open(server, f"/console/streams/{stream}")
    expect(console.rows("Records")).to_contain_text(["bob", "ada"])
    assert server.request("POST", f"/v1/streams/{stream}:erase", {"key": "ada"}).status == 200
    expect(console.rows("Records")).to_have_count(1)
    expect(console.rows("Records")).to_contain_text("bob")


def test_only_what_the_server_accepts_is_offered(console, fresh, tmp_path):
    server = fresh().start()
    manager = Tokens(server.port, tmp_path / "foreign").make("manager", ["streams:manage:*"])
    page = console.open(server, "/console/streams/orders?tab=storage", manager)
    console.see("--tier-url")
    expect(page.get_by_role("button", name="Erase key")).to_have_count(0)
    console.click("Edit")
    console.see("Append limits")
    expect(console.dialog.get_by_text("Object storage")).to_have_count(0)


def test_an_open_page_reports_a_restore_and_can_continue(console, fresh, tmp_path):
    server = fresh().start()
    server.create("s")
    server.append("s", "kept")
    take(server, tmp_path / "backup.tar")
    server.append("s", "lost")
    page = console.open(server, "/console/streams/s")
    expect(page.locator(".record-state")).to_have_text("Live")
    server.kill()
    restored = unpacked(fresh, tmp_path / "backup.tar")
    restored.port = server.port
    restored.start().append("s", "new")
    console.see("some of these records may no longer exist")
    expect(page.get_by_role("button", name="Resume")).to_have_count(0)
    console.click("Latest")
    expect(console.rows("Records")).to_contain_text(["new", "kept"])
