"""The console's pages for inboxes."""

from playwright.sync_api import expect


def test_create_inspect_rotate_and_delete_an_inbox(console, fresh):
    server = fresh().start()
    server.create("pushes")
    console.open(server, "/console/inboxes")
    console.click("Create inbox")
    console.fill({"Name": "github", "Stream": "pushes"})
    console.click("Create")
    expect(console.dialog).to_contain_text("Copy this secret now")
    assert server.request("POST", "/hooks/github", {}).status == 401
    console.click("Done")
    expect(console.rows("Rejected requests")).to_contain_text("missing_signature")
    console.screenshot("inbox")
    console.click("Rotate secret")
    console.fill({"Secret": "another"})
    console.click("Rotate")
    console.see("Previous secret")
    console.click("Delete")
    console.dialog.get_by_role("textbox").fill("github")
    console.click("Delete")
    console.see("No inboxes yet")
