"""The page that a customer's link opens."""

from console.harness import expect
from support.polling import until
from support.receiver import Hook
from support.tokens import Tokens


def test_a_customer_repairs_its_endpoint_through_a_link(console, fresh, tmp_path):
    server = fresh("--webhook-allow", "127.0.0.0/8").start()
    hook = Hook(server, "ada", lambda post: 500, retry=["2h"])
    hook.append({"order": 7})
    until(lambda: hook.attempts()["items"])
    tokens = Tokens(server.port, tmp_path / "foreign")
    issuer = tokens.make("backend", ["webhooks:operate:*"])
    page = console.open(server, tokens.ask("POST", f"{hook.path}/links", secret=issuer)[2]["url"])
    console.see("500 Failed")
    assert "mrlink" not in page.url
    expect(page.get_by_role("link", name="Overview")).to_have_count(0)
    console.screenshot("endpoint")
    page.reload()
    console.click("Retries")
    hook.receiver.respond = lambda post: 204
    console.click("Retry offset 0 of shard 0")
    assert hook.receiver.wait_accepted(1)[0].json == {"order": 7}
    console.click("Change URL")
    console.fill({"Endpoint URL": hook.receiver.url + "/other"})
    console.click("Save")
    expect(page.get_by_label("Endpoint URL")).to_have_attribute("aria-invalid", "true")
    tokens.ask("DELETE", "/v1/tokens/backend")
    page.reload()
    console.see("This link has expired")
    hook.receiver.stop()
