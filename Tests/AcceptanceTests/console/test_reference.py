"""The API reference at /docs: its content, its search, and trying operations."""

import json
import re
import subprocess

import pytest
import yaml

from console.form_source import MARKUP
from console.harness import expect


class JSONLoader(yaml.SafeLoader):
    """Reads timestamps as strings, as YAML 1.2 does."""

    yaml_implicit_resolvers = {
        first: [pair for pair in pairs if pair[0] != "tag:yaml.org,2002:timestamp"]
        for first, pairs in yaml.SafeLoader.yaml_implicit_resolvers.items()}


def open_reference(console, server):
    page = console.open(server, "/docs")
    page.wait_for_selector("article")
    return page


def test_the_reference_shows_the_whole_description(console, fresh):
    server = fresh().start()
    text = server.get("/openapi.yaml").body.decode()
    document = yaml.load(text, JSONLoader)
    page = open_reference(console, server)
    console.screenshot("reference")
    parsed = page.evaluate(
        "async text => JSON.stringify((await import('/console/assets/reference/yaml.js')).parseYAML(text))", text)
    assert json.loads(parsed) == json.loads(json.dumps(document))
    assert sorted(page.eval_on_selector_all("article", "all => all.map(one => one.id)")) == sorted(
        one["operationId"] for path in document["paths"].values() for one in path.values() if "operationId" in one)

    # Every Markdown link is rendered, and has an existing target.
    assert "](" not in page.text_content("#content")
    links = dict(
        page.eval_on_selector_all("#content a", "all => all.map(a => [a.textContent, a.getAttribute('href')])"))
    assert set(links) == set(re.findall(r"\[([^][]+)\]\((?:#|http)", text))
    assert links["create the first token"] == "#ensureToken" and links["AuditEntry"] == "#schema-AuditEntry"
    anchors = page.eval_on_selector_all("[id]", "all => all.map(one => '#' + one.id)")
    assert [target for target in links.values() if target not in anchors and not target.startswith("https://")] == []

    locations = page.eval_on_selector_all(
        "#appendToStream .in", "all => all.map(one => [one.parentNode.firstChild.textContent, one.textContent])")
    for parameter in [["stream", "path parameter"], ["stream", "query parameter"], ["Idempotency-Key", "header"]]:
        assert parameter in locations
    assert 'ack_deadlinestring (default: "30s")' in page.text_content("#ensureSubscription")

    for operation, expected in [
            ("ensureStream", '"name":"orders"'), ("appendToStream", '"appended":1'), ("readStream", '"total":12.5')]:
        command = page.text_content(f"#{operation} pre")
        result = subprocess.run(["bash", "-c", command], capture_output=True, text=True, timeout=60, check=True)
        assert expected in result.stdout, command

    # Every operation has a form. They are counted and removed in one step, because laying them out is slow.
    assert page.evaluate("""() => {
      for (const button of document.querySelectorAll("article > .toolbar button")) button.click();
      const missing = [...document.querySelectorAll("article:not(:has(.try form))")].map(one => one.id);
      document.getElementById("content").remove();
      return missing;
    }""") == []


def test_search_matches_all_words_and_lists_title_matches_first(console, server):
    page = open_reference(console, server)

    def search(text):
        page.fill("#search", text)
        return page.eval_on_selector_all("nav a", "all => all.filter(a => a.offsetParent).map(a => a.hash)")

    everything = search("")
    assert search("create stream")[0] == search(" Stream  CREATE ")[0] == "#ensureStream"
    assert search("append records")[0] == "#appendToStream"
    assert "#ensureSubscription" in search("consumer group")
    found = search("Idempotency-Key")
    assert "#appendToStream" in found and "#listStreams" not in found
    assert search("create xyzzy") == []
    assert page.inner_text("nav").strip() == "No operations match your search."
    assert search("") == everything


def test_html_and_unsafe_links_stay_text(console, server):
    page = console.open(server, "/console/cluster")

    def rendered(text):
        return page.evaluate("""async text => {
          const { h } = await import("/console/assets/core/dom.js");
          const { markdown } = await import("/console/assets/reference/markdown.js");
          return h("div", null, markdown(text, () => undefined)).innerHTML;
        }""", text)

    for target in ["javascript:harmed=1", "JavaScript:harmed=1", "data:text/html,x", "//example.org", "#/missing"]:
        assert rendered(f"[label]({target})") == "<p>label</p>"
    assert rendered("<i>a</i> `[b](https://example.org)`") == (
        "<p>&lt;i&gt;a&lt;/i&gt; <code>[b](https://example.org)</code></p>")
    assert rendered("[<i>](https://example.org)") == (
        '<p><a href="https://example.org" rel="noreferrer">&lt;i&gt;</a></p>')


@pytest.mark.long
def test_try_operations_with_a_token(console, fresh):
    server = fresh().start()
    secret = server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"]
    page = open_reference(console, server)
    # The other articles have the same structure, and would make every step slow.
    unused = "article:not(#ensureStream, #readStream, #appendToStream, #deleteStream), section.card"
    page.eval_on_selector_all(unused, "all => all.forEach(one => one.remove())")

    def start(operation):
        page.click(f"#{operation} > .toolbar button")
        return page.locator(f"#{operation} .try")

    def send(panel):
        panel.locator("[type=submit]").click()

    create = start("ensureStream")
    send(create)
    expect(create).to_contain_text("401")
    create.locator("[name=token]").fill(secret)
    send(create)
    expect(create).to_contain_text('"name": "orders"')
    console.screenshot("reference-try")

    read = start("readStream")
    read.locator("summary").click()
    read.locator("[name='query:live']").select_option("sse")
    send(read)
    expect(read).to_contain_text("event: open")
    append = start("appendToStream")
    append.locator("summary").click()
    append.locator("[name='header:Record-Key']").fill("zoë")
    append.locator("[name=body]").fill(f'{{"id": 12345678901234567890, "note": {json.dumps(MARKUP)}}}')
    send(append)
    expect(read.locator(".output")).to_contain_text('"key":"zoë","value":{"id": 12345678901234567890, "note": "<img')
    read.locator(".response button").click()
    expect(read).to_contain_text("Stopped")
    console.screenshot("reference-stream")
    command = console.copied(within=append)
    assert secret not in command
    result = subprocess.run(
        ["bash", "-c", f"MILLRACE_TOKEN={secret}; {command}"], capture_output=True, text=True, timeout=60, check=True)
    assert '"start":"1"' in result.stdout

    repeated = "#ensureStream, #appendToStream, #content > :not(article), #index section ~ section, .fields tr ~ tr"
    page.eval_on_selector_all(repeated, "all => all.forEach(one => one.remove())")
    console.check_accessibility()
    delete = start("deleteStream")
    send(delete)
    expect(console.dialog).to_contain_text("DELETE /v1/streams/orders")
    assert server.get("/v1/streams/orders", headers={"Authorization": f"Bearer {secret}"}).status == 200
    console.click("Send")
    expect(delete).to_contain_text("204")
