"""Expiry, closing, finding a key and following a prefix in the console."""


def test_create_with_expiry_find_a_key_and_close(console, server, name):
    console.open(server, "/console/streams")
    console.click("Create stream")
    console.front.get_by_text("Expiry", exact=True).click()
    console.fill({"Name": name, "Content type": "application/json", "Delete when idle for": "1h"})
    console.click("Create stream")
    console.see(f"Created the stream {name}.")
    created = server.get(f"/v1/streams/{name}").json
    assert (created["idle_ttl"], created["content_type"]) == ("1h", "application/json")
    server.append(name, {"id": "ada"}, query="?key_pointer=/id")
    console.choose("Close stream")
    console.see("All later appends will be rejected.")
    console.click("Close stream")
    console.see("End of stream")
    console.click("Find key")
    # The page has a field with the same label.
    console.see("Find the last record of a key")
    console.fill({"Key": "ada"})
    with console.page.expect_navigation(url=lambda url: "from=0" in url):
        console.click("Find")


def test_follow_a_prefix(console, server, name):
    page = console.open(server, "/console/streams")
    console.click("Follow a prefix")
    console.fill({"Prefix": f"{name}."})
    with page.expect_response(lambda response: "/v1/records" in response.url):
        console.click("Follow")
    server.append(f"{name}.a", "<b>hello</b>", query="?create=true")
    console.see('"<b>hello</b>"')
