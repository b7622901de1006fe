"""The TypeScript client in Chromium, on a page whose origin differs from the server's."""

import contextlib
import functools
import http.server
import json
import signal
import subprocess
import threading

import pytest

from support.certificates import authority, leaf
from support.node import CLIENT, node
from support.polling import until
from support.server import PATIENCE, Server, free_port
from support.tokens import bearer

pytestmark = pytest.mark.single

START_VIEWS = """async ([url, token, count]) => {
  const { Client, liveView } = await import("/millrace.js");
  Object.assign(window, { Client, client: new Client(url, { token }), tickets: 0 });
  window.views = Array.from({ length: count }, (_, index) => liveView(() => {
    tickets += 1;
    return client.createTicket({ view: "totals", key: index });
  }));
  for (const view of views) view.subscribe(() => {});
  window.summary = () => [...new Set(views.map((view, index) => {
    const { status, rows } = view.getSnapshot();
    return `${status} ${rows.get(String(index))?.n}`;
  }))].join();
}"""
HTTP1_TLS_PROXY = """
const [key, cert, port, upstream] = process.argv.slice(1);
const { readFileSync } = require("fs");
require("tls").createServer({ key: readFileSync(key), cert: readFileSync(cert) }, client => {
  const server = require("net").connect(upstream, "127.0.0.1");
  require("stream").pipeline(client, server, client, () => {});
}).listen(port, "127.0.0.1", () => console.log("listening"));
"""


class App:
    """A server with authentication and a view of ten rows, and a page that shows each row in its own live view."""

    def __init__(self, server, page):
        self.server, self.page = server, page
        self.token = server.request("PUT", "/v1/tokens/admin", {"scopes": ["admin"]}).json["secret"]
        self.call("PUT", "/v1/streams/events")
        self.call("PUT", "/v1/views/totals", {"sql": "SELECT count(*) AS n FROM events GROUP BY row"})
        self.increment()

    def call(self, method, path, body=None):
        response = self.server.request(method, path, body, bearer(self.token))
        assert response.status < 300, response
        return response

    def increment(self):
        self.call("POST", "/v1/streams/events/records?split=true", [{"row": row} for row in range(10)])

    def start_views(self, count, url=None, token=None):
        self.page.evaluate(START_VIEWS, [url or self.server.url, token or self.token, count])
        self.expect("live 1")

    def expect(self, summary):
        until(lambda: self.page.evaluate("summary()"), summary, accept=summary.__eq__, interval=0.1)

    def set_hidden(self, is_hidden):
        """Headless Chromium never hides a page, so the property and its event are simulated."""
        self.page.evaluate("""value => {
          Object.defineProperty(document, "hidden", { value, configurable: true });
          document.dispatchEvent(new Event("visibilitychange"));
        }""", is_hidden)


@pytest.fixture
def app(chromium):
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=CLIENT)
    with contextlib.ExitStack() as stack:
        site = stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler))
        threading.Thread(target=site.serve_forever, args=[0.05], daemon=True).start()
        stack.callback(site.shutdown)
        origin = f"http://localhost:{site.server_port}"
        # With rare heartbeats, only the wall clock can end a silent connection during a test.
        server = stack.enter_context(Server(arguments=["--cors-origins", origin, "--heartbeat", "5m"]))
        page = stack.enter_context(chromium.new_context(ignore_https_errors=True)).new_page()
        errors = []
        page.on("pageerror", lambda error: errors.append(error))
        page.goto(origin)
        yield App(server, page)
        assert not errors


def test_ten_live_views_share_http1_and_resume_after_a_restart(app):
    app.start_views(10)
    app.page.evaluate("Promise.all(views.map((_, row) => client.append('events', { row })))")
    app.expect("live 2")
    app.server.kill()
    app.expect("stale 2")
    app.server.start()
    app.increment()
    app.expect("live 3")
    assert app.page.evaluate("tickets") == 10, "the views resume with their first tickets"


def test_a_live_view_recovers_from_hiding_sleep_and_a_revoked_ticket(app):
    app.start_views(2, token=app.call("PUT", "/v1/tokens/backend", {"scopes": ["streams:read:*"]}).json["secret"])
    app.set_hidden(True)
    app.expect("stale 1")
    app.increment()
    app.set_hidden(False)
    app.expect("live 2")

    # After a device has slept, its clock has advanced and its connections are silent.
    app.server.process.send_signal(signal.SIGSTOP)
    app.page.evaluate("() => { const { now } = Date; Date.now = () => now() + 3_600_000; }")
    app.expect("stale 2")
    app.server.process.send_signal(signal.SIGCONT)
    app.increment()
    app.expect("live 3")

    app.call("DELETE", "/v1/tokens/backend")
    until(lambda: app.page.evaluate("views.every(view => view.getSnapshot().error?.name === 'CredentialError')"))
    app.increment()
    app.page.evaluate("([url, token]) => { client = new Client(url, { token }); }", [app.server.url, app.token])
    app.expect("live 4")


def test_a_page_produces_follows_consumes_and_queries(app):
    app.start_views(1)
    result = app.page.evaluate("""async () => {
      await client.createStream("jobs");
      await client.createSubscription("workers", { stream: "jobs" });
      const producer = client.producer("jobs", { batchRecords: 2 });
      for (let n = 0n; n < 3n; n++) await producer.append({ id: 2n ** 60n + n });
      await producer.close();
      await client.call("POST", "/v1/streams/jobs:close");
      const [followed, consumed] = [[], []];
      for await (const record of client.follow("jobs", { from: "earliest" })) followed.push(record.value.id);
      await client.consumer("workers").run(message => consumed.push(message.value.id));
      const { rows } = await client.sql("SELECT id FROM jobs ORDER BY id");
      const error = await client.append("jobs", 1).catch(error => error);
      return JSON.stringify([followed.join(), consumed.join(), rows.map(row => row.id).join(), error.code]);
    }""")
    assert json.loads(result) == [",".join(str(2**60 + n) for n in range(3))] * 3 + ["stream_closed"]


@pytest.mark.long
def test_a_paused_view_is_reported_while_views_take_turns(app):
    app.start_views(10)
    app.call("POST", "/v1/views/totals:pause")
    app.expect("stale 1")
    app.increment()
    app.call("POST", "/v1/views/totals:resume")
    app.expect("live 2")


@pytest.mark.long
def test_ten_live_views_take_turns_behind_a_tls_proxy_without_http2(app, tmp_path):
    key, certificate = leaf(tmp_path, "proxy", authority(tmp_path, "ca"))
    port = free_port()
    command = [node(), "-e", HTTP1_TLS_PROXY, key, certificate, str(port), str(app.server.port)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as proxy:
        try:
            assert proxy.stdout.readline() == "listening\n"
            app.start_views(10, url=f"https://127.0.0.1:{port}")
            app.increment()
            app.expect("live 2")
        finally:
            proxy.kill()
            proxy.wait(PATIENCE)
