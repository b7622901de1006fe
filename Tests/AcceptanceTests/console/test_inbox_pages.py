"""The console's pages for inboxes."""

from console.harness import expect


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
    console.choose("Delete")
    console.dialog.get_by_role("textbox").fill("github")
    console.click("Delete")
    console.see("No inboxes yet")


def test_create_an_inbox_with_a_verification_token_and_edit_it(console, fresh):
    server = fresh().start()
    server.create("messages")
    console.open(server, "/console/inboxes")
    console.click("Create inbox")
    console.dialog.get_by_label("Sender", exact=True).select_option("meta")
    console.fill({"Name": "meta", "Stream": "messages", "Secret": "issued", "More settings": '{"split":"/entry"}'})
    console.click("Create")
    expect(console.dialog).to_contain_text("Verification token of meta")
    console.click("Done")
    console.click("Edit")
    console.fill({"Stored headers": "x-a, x-b", "Requests per second": "7"})
    console.fill({"More settings": '{"event_type": {"header": "x-a"}}'})
    console.click("Save")
    console.see("x-a, x-b")
    inbox = server.get("/v1/inboxes/meta").json
    assert (inbox["headers"], inbox["split"]) == (["x-a", "x-b"], "/entry")
    console.click("Edit")
    assert '"header": "x-a"' in console.dialog.get_by_label("More settings").input_value()
    console.fill({"More settings": "", "Maximum body size": "4KiB"})
    console.click("Save")
    console.see("4KiB")
    inbox = server.get("/v1/inboxes/meta").json
    assert inbox["limits"] == {"requests_per_second": 7, "body_bytes": "4KiB"} and "event_type" not in inbox
