"""The frame around the pages: URLs, signing in, scopes, outages, hidden tabs, the keyboard and phones."""

import contextlib
import itertools
import re
import socket
import socketserver
import threading

import pytest

from console.harness import PHONE, expect


def create_token(server, name, scopes, root=None):
    headers = {"Authorization": f"Bearer {root}"} if root else None
    return server.request("PUT", f"/v1/tokens/{name}", {"scopes": scopes}, headers).json["secret"]


def test_links_with_parameters_open_the_records_of_a_stream(console, server, name):
    server.create(name, {"shards": 4})
    server.append(name, {"n": "first"}, {"Record-Key": "a"}, shard=1)
    server.append(name, {"n": "second"}, {"Record-Key": "b"}, shard=2)
    for path, values in [
        ("/?stream={}", ["second", "first"]), ("/console?stream={}&key=a&from=-50", ["first"]),
        ("/console/streams/{}?shard=2&from=0", ["second"]), ("/?stream={}&from=tail", []),
    ]:
        page = console.open(server, path.format(name))
        expect(page.locator(".record-state")).to_have_text("Live")
        expect(console.rows("Records")).to_contain_text(values)
        assert console.rows("Records").count() == len(values) and f"/console/streams/{name}" in page.url
    server.append(name, {"n": "third"})
    expect(console.rows("Records")).to_contain_text(["third"])


def test_sign_in_scopes_and_sign_out(console, fresh):
    server = fresh().start()
    for stream in ("orders", "payroll"):
        server.create(stream)
        server.append(stream, {"n": 7})
    root = create_token(server, "root", ["admin"])
    reader = create_token(server, "reader", ["streams:read:ord*"], root)
    page = console.open(server, "/console?stream=orders")
    console.fill({"Token": reader[:-1]})
    console.click("Sign in")
    console.see("malformed or incomplete")
    console.check_accessibility()
    console.screenshot("sign-in")
    console.sign_in(reader)
    expect(console.rows("Records").locator("td:last-child")).to_have_text(["7"])
    expect(page.get_by_role("navigation", name="Main").get_by_role("link")).to_have_text(
        ["Overview", "Pipeline", "Streams", "Views", "Inboxes", "API reference"])
    expect(page.locator(".page-header :is(button, summary)")).to_have_text(["Find key"])
    command = console.copied()
    assert "$MILLRACE_TOKEN" in command and reader not in command
    assert page.evaluate("document.cookie + localStorage.length + sessionStorage.length") == "00"
    console.click("Overview")
    expect(console.rows("Streams")).to_contain_text(["orders"])
    expect(page.get_by_text("Throughput")).to_have_count(0)
    console.open(server, "/console/streams/payroll")
    console.see("streams:read")
    console.click("Pipeline")
    expect(page.locator(".vertex strong")).to_have_text(["orders"])
    page.locator(".vertex").click()
    console.click("JSON")
    assert page.evaluate("sessionStorage.length") == 1
    console.open(server, "/console/streams/payroll")
    console.click("Sign out")
    console.sign_in(root)
    assert page.evaluate("sessionStorage.length") == 0
    expect(console.rows("Records")).to_have_count(1)


@pytest.mark.long
def test_a_revoked_token_leads_back_to_sign_in(console, fresh):
    server = fresh().start()
    server.create("orders")
    root = create_token(server, "root", ["admin"])
    page = console.open(server, "/console/streams/orders", create_token(server, "writer", ["streams:append:*"], root))
    expect(page.get_by_role("button", name="Append record")).to_be_visible()
    expect(page.locator(".tabs a")).to_have_text(["Shards", "Storage", "Readers and writers", "Rejections", "Settings"])
    server.request("DELETE", "/v1/tokens/writer", headers={"Authorization": f"Bearer {root}"})
    console.click("Settings")
    console.see("Sign in to Millrace")


@pytest.mark.long
def test_sign_in_works_where_the_browser_rejects_the_cookie(console, fresh):
    server = fresh().start()
    server.create("orders")
    server.append("orders", {"n": 7})
    console.open(f"http://console.test:{server.port}", "/?stream=orders", create_token(server, "root", ["admin"]))
    expect(console.page.locator(".record-state")).to_have_text("Live")
    console.see("Reloading signs you out.")
    console.click("Copy as curl")
    console.see("Copied")


@pytest.mark.parametrize("stop", ["kill", pytest.param("stop", marks=pytest.mark.long)])
def test_the_console_recovers_after_a_restart_without_missing_records(console, fresh, stop):
    server = fresh().start()
    server.create("orders")
    server.append("orders", {"n": 0})
    page = console.open(server, "/console/streams/orders")
    expect(page.locator(".record-state")).to_have_text("Live")
    getattr(server, stop)()
    console.see("Connection to the server lost")
    expect(page.locator(".record-state")).to_have_text("Reconnecting")
    console.screenshot("outage")
    server.start()
    server.append_lines("orders", [{"n": 1}, {"n": 2}])
    expect(console.rows("Records").locator("td:last-child")).to_have_text(["2", "1", "0"])
    expect(page.locator(".banner")).to_be_empty()


@pytest.mark.long
def test_a_page_opened_during_an_outage_appears_afterwards(console, fresh):
    server = fresh().start()
    console.open(server)
    console.see("Create your first stream")
    server.kill()
    console.click("Streams")
    console.see("Connection to the server lost")
    server.start()
    expect(console.page.get_by_label("Search streams")).to_be_visible()


@pytest.mark.long
def test_a_hidden_tab_sends_no_requests_and_catches_up_later(console, server, stream):
    page = console.page
    page.clock.install()
    console.open(server, f"/console/streams/{stream}")
    expect(page.locator(".record-state")).to_have_text("Live")
    set_hidden = """hidden => {
      Object.defineProperty(document, "hidden", {value: hidden, configurable: true});
      document.dispatchEvent(new Event("visibilitychange"));
    }"""
    with page.expect_event("requestfailed", lambda request: "live=sse" in request.url):
        page.evaluate(set_hidden, True)
    requests = []
    page.on("request", lambda request: requests.append(request.url))
    server.append(stream, {"n": 1})
    page.clock.run_for(300_000)
    assert requests == []
    page.evaluate(set_hidden, False)
    expect(console.rows("Records")).to_have_count(1)


@pytest.mark.long
def test_keyboard_history_theme_and_phone(console, server, stream):
    page = console.open(server, f"/console/streams?search={stream}")
    link = page.get_by_role("link", name=stream, exact=True)
    expect(link).to_be_visible()
    page.keyboard.press("Tab")
    page.keyboard.press("Enter")
    expect(page.locator("main")).to_be_focused()
    link.press("Enter")
    expect(page.get_by_role("heading", level=1)).to_be_focused()
    expect(page).to_have_title(f"{stream} · Streams · Millrace")
    edit = page.get_by_role("button", name="Edit")
    edit.press("Enter")
    expect(page.get_by_label("Keep records for")).to_be_focused()
    page.keyboard.press("Escape")
    expect(edit).to_be_focused()
    page.go_back()
    expect(page.get_by_label("Search streams")).to_have_value(stream)
    page.go_forward()
    console.click("Switch theme")
    page.reload()
    expect(page.locator("html")).to_have_css("color-scheme", "dark")
    page.set_viewport_size(PHONE)
    console.see("This stream has no records")
    console.check_fits()
    console.check_accessibility()
    console.click("Menu")
    console.click("Overview")
    expect(page.get_by_role("navigation", name="Main")).to_be_hidden()


@contextlib.contextmanager
def reverse_proxy(server):
    """Yields the URL of a proxy that replaces Host, as the configurations in docs/reverse-proxy.md do."""

    class Forwarder(socketserver.StreamRequestHandler):
        def handle(self):
            head = b"".join(itertools.takewhile(bytes.strip, self.rfile))
            head = re.sub(rb"(?im)^(host|connection):.*\n", b"", head)
            length = re.search(rb"(?im)^content-length: (\d+)", head)
            body = self.rfile.read(int(length[1])) if length else b""
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", server.port)) as upstream:
                upstream.sendall(head + b"Host: 127.0.0.1\r\nConnection: close\r\n\r\n" + body)
                while chunk := upstream.recv(65536):
                    self.wfile.write(chunk)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Forwarder) as proxy:
        proxy.daemon_threads = True
        threading.Thread(target=proxy.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield f"http://127.0.0.1:{proxy.server_address[1]}"
        finally:
            proxy.shutdown()


@pytest.mark.long
def test_behind_a_proxy_the_console_reads_and_explains_how_to_allow_changes(console, server, stream):
    with reverse_proxy(server) as url:
        console.open(url, f"/?stream={stream}")
        expect(console.page.locator(".record-state")).to_have_text("Live")
        server.append(stream, {"n": 1})
        expect(console.rows("Records")).to_have_count(1)
        console.click("Edit")
        console.click("Save")
        console.see("--cors-origins")
