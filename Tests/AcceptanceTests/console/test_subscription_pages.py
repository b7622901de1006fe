"""The console's pages for pull subscriptions and webhooks."""

import subprocess
import urllib.parse

import pytest

from console.form_source import MARKUP
from console.harness import expect
from support.polling import until
from support.receiver import Receiver


def show(server, name):
    return server.get(f"/v1/subscriptions/{name}").json


def post(server, name, verb, body):
    response = server.request("POST", f"/v1/subscriptions/{name}:{verb}", body)
    assert response.status == 200, response
    return response.json


def stat(scope, label):
    return scope.locator(f'.stats > div:has(> dt:text-is("{label}")) .stat')


@pytest.fixture
def jobs(server, stream):
    """A subscription and a stream of the same name, with ten records."""
    server.append_lines(stream, [{"job": number, "note": MARKUP} for number in range(10)])
    assert server.request("PUT", f"/v1/subscriptions/{stream}", {"stream": stream, "ack_deadline": "1h"}).status == 201
    yield stream
    server.request("DELETE", f"/v1/subscriptions/{stream}")


def test_create_edit_list_and_delete_a_pull_subscription(console, server, stream, name):
    server.append_lines(stream, range(1200))
    page = console.open(server, f"/console/subscriptions?stream={stream}")
    console.see("No subscriptions yet")
    console.screenshot("subscriptions-empty")
    console.click("Create subscription")
    console.fill({"Name": name, "Ordering": "shard", "Dead-letter stream": "missing"})
    console.click("Create")
    expect(page.get_by_label("Dead-letter stream")).to_have_attribute("aria-invalid", "true")
    console.screenshot("subscription-create")
    console.fill({"Dead-letter stream": ""})
    console.click("Create")
    expect(stat(page, "Lag")).to_have_text("1,200")
    before = show(server, name)
    assert (before["stream"], before["ordering"], before["backoff"]) == (stream, "shard", ["1s", "5s", "30s"])

    console.click("Edit")
    page.get_by_text("Advanced settings").click()
    console.fill({"Acknowledgement deadline": "2m", "Redelivery delays": ""})
    assert console.copied().endswith("""'{"ack_deadline":"2m","backoff":[]}'""")
    console.click("Save")
    console.see("Saved the settings.")
    assert [show(server, name)[key] for key in ("ack_deadline", "backoff", "max_deliveries")] == ["2m", [], 16]

    console.click("Subscriptions")
    console.fill({"Name starts with": name})
    page.wait_for_url(f"**?prefix={name}")
    expect(console.rows("Subscriptions").filter(has_text=name)).to_contain_text("1,200")
    command = subprocess.run(["bash", "-c", console.copied()], capture_output=True, text=True, check=True)
    assert f'"name":"{name}"' in command.stdout
    console.click(name)
    console.choose("Delete")
    console.fill({f"Type {name} to confirm": name})
    console.click("Delete")
    console.see("Deleted the subscription")
    page.go_back()
    console.see("Subscription not found")
    console.screenshot("subscription-missing")


def test_inspect_consumers_and_replay_dead_letters(console, server, jobs):
    messages = post(server, jobs, "pull", {"max_messages": 4, "consumer": MARKUP})["messages"]
    post(server, jobs, "ack", {"term": [{"ack_id": one["ack_id"], "reason": MARKUP} for one in messages[:3]]})
    page = console.open(server, f"/console/subscriptions/{jobs}?tab=consumers")
    expect(console.rows("Consumers")).to_contain_text(MARKUP)
    console.screenshot("subscription-consumers")
    console.click("In flight")
    console.click("Details of 0/3")
    console.see('"job": 3')
    page.reload()
    console.see('"job": 3')

    console.click("Dead letters")
    expect(console.rows("Dead letters")).to_contain_text([MARKUP] * 3)
    console.rows("Dead letters").first.get_by_role("button", name="Details").click()
    console.see('"job": 2')
    console.check_accessibility()
    console.screenshot("subscription-dead-letters")
    post(server, jobs, "ack", {"ack": [one["ack_id"] for one in post(server, jobs, "pull", {})["messages"]]})

    def replayed():
        return [one["record"]["offset"] for one in post(server, jobs, "pull", {"wait": "30s"})["messages"]]

    console.click("Replay offset 1 of shard 0")
    console.click("Replay")
    console.see("Replaying 1 record.")
    assert replayed() == ["1"]
    console.click("Replay all")
    console.click("Replay")
    console.see("Replaying 2 records.")
    assert replayed() == ["0", "2"]
    assert page.evaluate("window.harmed") is None


@pytest.mark.long
def test_a_trimmed_dead_letter_is_shown_from_the_dead_letter_stream(console, server, jobs, name):
    server.create(name)
    server.request("PATCH", f"/v1/subscriptions/{jobs}", {"dead_letter": {"stream": name}})
    message = post(server, jobs, "pull", {"max_messages": 1})["messages"][0]
    post(server, jobs, "ack", {"term": [{"ack_id": message["ack_id"]}]})
    until(lambda: any(one["place"] for one in server.get(f"/v1/subscriptions/{jobs}/dead_letters").json["items"]))
    assert server.request("POST", f"/v1/streams/{jobs}/shards/0:trim?force=true", {"before": "5"}).status == 200
    console.open(server, f"/console/subscriptions/{jobs}?tab=dead_letters")
    console.rows("Dead letters").get_by_role("button", name="Details").click()
    console.see("This is the copy in the dead-letter stream.")
    console.see('"job": 0')


def test_seek_and_pause_show_their_effect_first(console, server, jobs):
    messages = post(server, jobs, "pull", {"max_messages": 4})["messages"]
    post(server, jobs, "ack", {"ack": [one["ack_id"] for one in messages]})
    page = console.open(server, f"/console/subscriptions/{jobs}")
    expect(stat(page, "Lag")).to_have_text("6")
    console.screenshot("subscription")
    console.click("Seek")
    expect(stat(console.dialog, "Redelivered")).to_have_text("4")
    console.fill({"Continue from": "tail"})
    expect(stat(console.dialog, "Skipped")).to_have_text("6")
    console.fill({"Continue from": "time", "Time": "2020-01-01T00:00"})
    expect(stat(console.dialog, "New lag")).to_have_text("10")
    console.fill({"Continue from": "offset", "Offset": "99"})
    expect(console.dialog).to_contain_text("beyond the tail")
    console.fill({"Offset": "7"})
    expect(stat(console.dialog, "Skipped")).to_have_text("3")
    console.screenshot("subscription-seek")
    assert show(server, jobs)["status"]["backlog"]["records"] == "6"
    console.click("Seek")
    expect(stat(page, "Lag")).to_have_text("3")

    console.click("Pause")
    expect(console.dialog).to_contain_text("The stream keeps its records forever")
    console.click("Cancel")
    assert server.request("PATCH", f"/v1/streams/{jobs}", {"retention": {"age": "7d"}}).status == 200
    console.click("Pause")
    expect(console.dialog).to_contain_text("The lag is now 3 records.")
    expect(console.dialog).to_contain_text("keeps records for 7d")
    console.screenshot("subscription-pause")
    console.click("Pause")
    console.see("Delivery is paused.")
    console.click("Resume")
    console.see("Resumed delivery.")
    assert show(server, jobs)["state"] == "active"


def test_set_keep_and_remove_the_credentials_of_a_webhook(console, hook):
    one = hook()

    def edit(fields, is_done):
        page = console.open(one.server, f"/console/subscriptions/{one.name}")
        console.click("Edit")
        page.get_by_text("Advanced settings").click()
        console.fill(fields)
        console.check_accessibility()
        console.click("Save")
        until(lambda: is_done(one.show()["delivery"]))
        one.post(":test")
        return one.receiver.posts[-1].headers.get("authorization")

    basic = {"Authentication": "basic", "User name": "a", "Password": "b"}
    assert edit(basic, lambda delivery: "auth" in delivery) == "Basic YTpi"
    assert edit({"User name": "c"}, lambda delivery: delivery["auth"]["username"] == "c") == "Basic Yzpi"
    assert edit({"Authentication": "none"}, lambda delivery: "auth" not in delivery) is None


def test_diagnose_and_repair_a_failing_webhook(console, hook_server, name):
    server = hook_server
    server.create(name)
    with Receiver(lambda _: (422, {}, MARKUP.encode())) as receiver:
        page = console.open(server, f"/console/webhooks?stream={name}")
        console.see("No webhooks yet")
        console.click("Create webhook")
        console.fill({"Name": name, "Endpoint URL": receiver.url})
        page.get_by_text("Advanced settings").click()
        console.click("Add header")
        console.fill({"Retry delays": "1h"})
        console.fill({"Name of the header": "authorization", "Value of the header": "Key hunter2"})
        console.check_accessibility()
        console.screenshot("webhook-create")
        console.click("Create")
        first_secret = console.copied("Copy the secret")
        console.screenshot("webhook-secret")
        console.click("Done")
        page.get_by_role("navigation", name="Main").get_by_role("link", name="Webhooks").click()
        console.rows("Webhooks").filter(has_text=receiver.url).get_by_role("link", name=name).click()
        expect(page.locator(".facts").get_by_text(receiver.url)).to_be_in_viewport()

        server.append(name, '{"amount":12345678901234567890}', raw=True)
        assert receiver.is_signed(receiver.wait_posts(1)[0], [first_secret])
        console.click("Attempts")
        console.rows("Attempts").filter(has_text="422").get_by_role("button", name="Details").click()
        expect(page.get_by_label("Request body")).to_contain_text("12345678901234567890")
        expect(page.get_by_label("Request headers")).to_contain_text(f"webhook-id: {receiver.posts[0].id}")
        console.see("The last request failed: the endpoint returned 422.")
        expect(page.get_by_label("Response body")).to_have_text(MARKUP)
        assert "hunter2" not in page.content() and first_secret not in page.content()
        console.check_accessibility()
        console.screenshot("webhook-attempts")

        receiver.respond = lambda _: 204
        page.get_by_role("button", name="Resend attempt").click()
        console.click("Resend")
        console.see("The resend succeeded")
        assert receiver.posts[1].id == receiver.posts[0].id
        console.click("Done")

        console.click("Summary")
        console.click("Edit")
        console.fill({"Body": "batch"})
        console.click("Save")
        console.see("Batches of up to 100 records")
        console.screenshot("webhook")
        console.click("Rotate secret")
        console.fill({"Also sign with the current secret": "0s"})
        console.click("Rotate")
        second_secret = console.copied("Copy the secret")
        console.click("Done")
        console.click("Send test event")
        console.see("The test event succeeded")
        test = next(one for one in receiver.posts if "millrace-test" in one.headers)
        assert receiver.is_signed(test, [second_secret]) and not receiver.is_signed(test, [first_secret])
        assert test.headers["authorization"] == "Key hunter2"
        console.click("Done")

        console.click("Edit")
        console.fill({"Delivery": "pull"})
        console.click("Save")
        console.see("Pull subscription to")
    server.request("DELETE", f"/v1/subscriptions/{name}")


def test_the_list_of_webhooks_searches_beyond_pages_of_pull_subscriptions(console, server):
    """The test supplies short pages, because real ones would need more than 1,000 subscriptions."""
    def respond(route):
        number = int(urllib.parse.parse_qs(route.request.url).get("page_token", ["0"])[0])
        delivery = {"type": "webhook", "url": "https://example.com"} if number == 6 else {"type": "pull"}
        items = [{"name": f"s{number}", "stream": "orders", "state": "active", "delivery": delivery}]
        route.fulfill(json={"items": items, "next_page_token": str(number + 1) if number < 7 else ""})

    console.page.route("**/v1/subscriptions?*", respond)
    console.open(server, "/console/webhooks")
    console.see("No webhooks on this page")
    console.click("Next")
    expect(console.rows("Webhooks").get_by_role("link")).to_have_text(["s6"])


def test_a_consumer_token_sees_only_its_subscription_and_no_controls(console, fresh):
    server = fresh().start()
    own = "w" * 255
    server.create(own)
    server.append(own, {"private": True})
    for name in (own, "other"):
        server.request("PUT", f"/v1/subscriptions/{name}", {"stream": own, "ack_deadline": "1h"})
    post(server, own, "pull", {})
    admin = server.request("PUT", "/v1/tokens/admin", {"scopes": ["admin"]}).json["secret"]
    worker = server.request(
        "PUT", "/v1/tokens/worker", {"scopes": ["subscriptions:consume:w*"]}, {"Authorization": f"Bearer {admin}"})
    page = console.open(server, "/console/subscriptions", worker.json["secret"])
    expect(console.rows("Subscriptions")).to_have_count(1)
    console.screenshot("subscriptions-long")
    console.click(own)
    console.click("In flight")
    console.click("Details of 0/0")
    console.see("Showing the record requires the scope")
    expect(page.locator(".page-header :is(button, summary)")).to_have_text(["Copy as curl"])
    console.screenshot("subscription-long")
    page.set_viewport_size({"width": 390, "height": 844})
    console.check_fits()
