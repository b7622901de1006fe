"""The Durable Streams protocol in Chromium: the guide's chat page, and stored documents that must not run."""

import functools
import http.server
import re
import threading

import pytest

from support.durable import CLOSE, Durable
from support.server import ROOT


@pytest.fixture
def site(tmp_path):
    """Returns the origin of a web server for `tmp_path`."""
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as files:
        threading.Thread(target=files.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{files.server_port}"
        files.shutdown()


def test_the_chat_page_of_the_guide_survives_a_reload_and_a_crash(fresh, page, site, tmp_path):
    server = fresh("--cors-origins", site).start()
    guide = (ROOT / "docs/guides/short-streams.md").read_text(encoding="utf-8")
    html = re.search(r"```html\n(.*?)```", guide, re.S).group(1)
    (tmp_path / "chat.html").write_text(html.replace("http://localhost:8420", server.url), encoding="utf-8")

    def shows(text):
        page.wait(f"document.getElementById('answer').textContent === {text!r}")

    chat = Durable(server, "chat/42")
    chat.create(b"Hello,")
    page.open(f"{site}/chat.html")
    shows("Hello,")
    chat.append(b" wide")
    shows("Hello, wide")
    page.open(f"{site}/chat.html")
    shows("Hello, wide")
    server.kill()
    server.start()
    chat.append(b"\n world", CLOSE)
    page.wait("document.getElementById('state').textContent === 'Done'")
    shows("Hello, wide\n world")
    chat.request("DELETE")
    page.open(f"{site}/chat.html")
    page.wait("document.getElementById('state').textContent.startsWith('Disconnected')")


@pytest.mark.parametrize("content_type, document", [
    ("text/html", "<p id='p'>inert</p>{}"),
    ("image/svg+xml", "<svg xmlns='http://www.w3.org/2000/svg'><text id='p'>inert</text>{}</svg>")])
def test_stored_documents_do_not_run_on_the_servers_origin(server, page, name, content_type, document):
    stream = Durable(server, name, content_type)
    stream.create(document.format("<script>document.getElementById('p').textContent = 'ran'</script>").encode())
    page.open(server.url + stream.path)
    assert page.evaluate("[document.getElementById('p').textContent, window.origin]") == ["inert", "null"]
    for query in ("", "?limit=1"):
        raw = server.get(
            f"/v1/streams/{name}/records{query}", headers={"Accept": "application/octet-stream;framing=length"})
        assert (raw.headers["content-security-policy"], raw.headers["x-content-type-options"]) == ("sandbox", "nosniff")
