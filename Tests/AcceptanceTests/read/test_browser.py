"""A real browser's EventSource: tailing, resuming by itself, gaps, foreign pages and the end."""

import http.server
import json
import threading
import time

import pytest

from support.browser import CLOSED
from support.server import free_port

NAMES = ["open", "record", "batch", "message", "gap", "checkpoint", "problem", "end"]

# What a page would write, and a list of everything that came.
LISTEN = """(url => {
  window.seen = []; window.errors = [];
  window.source = new EventSource(url);
  for (const name of %s) source.addEventListener(name, event => {
    if (event.data !== undefined) seen.push([name, JSON.parse(event.data), event.lastEventId]);
  });
  source.onerror = () => errors.push(source.readyState);
})(%s)"""


@pytest.fixture
def foreign():
    """The address of another origin, with an empty page."""

    class Empty(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(b"<!doctype html><title>elsewhere</title>")

        def log_message(self, *_):
            pass

    house = http.server.ThreadingHTTPServer(("127.0.0.1", free_port()), Empty)
    threading.Thread(target=house.serve_forever, daemon=True).start()
    yield f"http://localhost:{house.server_port}"
    house.shutdown()
    house.server_close()


def listen(page, server, path, origin=None):
    """Opens `path` with EventSource in a page of the server's own origin, or of another one."""
    page.open(origin or server.url + "/livez")
    page.evaluate(LISTEN % (json.dumps(NAMES), json.dumps(server.url + path)))


def values(page, name="record"):
    return page.evaluate(f"seen.filter(([name]) => name == '{name}').map(([, data]) => data.value.n)")


def wait_for(page, count, name="record", seconds=30):
    page.wait(f"seen.filter(([name]) => name == '{name}').length >= {count}", seconds)


class Writer(threading.Thread):
    """Appends 0, 1, 2, … one after another, each until it is acknowledged, whatever happens to the server."""

    def __init__(self, server, stream):
        super().__init__(daemon=True)
        self.server, self.stream = server, stream
        self.appended, self.is_over = 0, threading.Event()

    def run(self):
        while not self.is_over.is_set():
            headers = {"Producer-Id": "w", "Producer-Epoch": "1", "Producer-Seq": str(self.appended)}
            try:
                answer = self.server.append(self.stream, {"n": self.appended}, headers)
            except (OSError, ValueError, EOFError):
                self.is_over.wait(0.05)
                continue
            except Exception as failure:  # http.client has many names for a broken answer
                if "http.client" not in type(failure).__module__:
                    raise
                continue
            assert answer.status in (200, 503), answer
            self.appended += answer.status == 200
            self.is_over.wait(0.002)

    def stop(self):
        self.is_over.set()
        self.join(30)
        assert not self.is_alive()


def test_it_tails_live(page, server, stream):
    server.append_lines(stream, [{"n": n} for n in range(100)])
    listen(page, server, f"/v1/streams/{stream}/records")
    wait_for(page, 100)
    for n in range(100, 130):
        server.append(stream, {"n": n})
    wait_for(page, 130)
    assert values(page) == list(range(130))
    assert page.evaluate("seen[0][0]") == "open" and page.evaluate("errors") == []


def test_message_events_reach_onmessage_and_batches_are_arrays(page, server, stream):
    server.append_lines(stream, [{"n": n} for n in range(10)])
    listen(page, server, f"/v1/streams/{stream}/records?event=message")
    wait_for(page, 10, "message")
    assert values(page, "message") == list(range(10))
    listen(page, server, f"/v1/streams/{stream}/records?batch=true")
    found = page.wait("seen.find(([name]) => name == 'batch')")
    assert [record["value"]["n"] for record in found[1]] == list(range(10))


def test_values_survive_whatever_a_browser_might_make_of_them(page, server, stream):
    hostile = ["line\nline", "cr\rlf\r\n", "\u2028\u2029\u0085", "\0", "data: x\n\nid: 7\n\n", "\U0001f600" * 9,
               "\ufeffbom", "</script><b>", "", "x" * 900_000]
    for text in hostile:
        assert server.append(stream, {"n": text}).status == 200
    listen(page, server, f"/v1/streams/{stream}/records")
    wait_for(page, len(hostile))
    assert values(page) == hostile


def test_it_resumes_by_itself_after_kill_9_missing_nothing_and_repeating_nothing(page, fresh):
    server = fresh().start()
    server.create("s")
    listen(page, server, "/v1/streams/s/records?live=sse")
    writer = Writer(server, "s")
    writer.start()
    for kill in range(1, 4):
        wait_for(page, 40 * kill)
        server.kill()
        page.wait(f"errors.length >= {kill}")
        server.start()
        page.wait(f"seen.filter(([name]) => name == 'open').length > {kill}")
    writer.stop()
    wait_for(page, writer.appended)
    seen = values(page)
    # A record whose answer was lost in the kill may be there; a hole or a repetition may not.
    assert seen == list(range(len(seen))) and len(seen) >= writer.appended > 120
    ids = {place for _, _, place in page.evaluate("seen")}
    resumed = [r["last-event-id"] for r in page.requests if "last-event-id" in r]
    assert len(resumed) >= 3 and set(resumed) <= ids, "the browser's own header leads back"
    assert page.evaluate("source.readyState") == 1


def test_it_is_told_of_a_gap_when_trimming_overtook_it(page, fresh):
    server = fresh().start()
    server.create("s")
    server.append_lines("s", [{"n": n} for n in range(10)])
    listen(page, server, "/v1/streams/s/records")
    wait_for(page, 10)
    # Out of the browser's sight, so that it cannot come back in between.
    known, server.port = server.port, free_port()
    server.kill()
    server.start()
    server.append_lines("s", [{"n": n} for n in range(10, 30)])
    server.request("POST", "/v1/streams/s/shards/0:trim", {"before": "25"})
    server.kill()
    server.port = known
    server.start()
    wait_for(page, 15)
    assert values(page) == [*range(10), *range(25, 30)]
    gaps = page.evaluate("seen.filter(([name]) => name == 'gap').map(([, data]) => data)")
    assert gaps == [{"shard": 0, "from": "10", "to": "25", "reason": "trimmed"}]


def test_a_page_from_elsewhere_is_served_only_if_its_origin_is_named(page, fresh, foreign):
    named = fresh("--cors-origins", f"https://app.example.org,{foreign}").start()
    named.create("s")
    named.append_lines("s", [{"n": n} for n in range(5)])
    listen(page, named, "/v1/streams/s/records", foreign)
    wait_for(page, 5)
    named.kill()
    page.wait("errors.length >= 1")
    named.start()
    named.append("s", {"n": 5})
    wait_for(page, 6)
    assert values(page) == list(range(6)), "it resumes across origins too"
    asked = page.evaluate(f"""fetch("{named.url}/v1/streams/s/records", {{
      method: "POST", headers: {{"Content-Type": "application/json", "Idempotency-Key": "k",
                                 "Record-Header-Trace": "t"}}, body: '{{"n":6}}' }})
      .then(answer => answer.json())""")
    assert asked["appended"] == 1, "a preflight for an append, its families of headers too"

    other = fresh().start()
    other.create("s")
    other.append("s", {"n": 0})
    listen(page, other, "/v1/streams/s/records", foreign)
    page.wait(f"source.readyState == {CLOSED}")
    assert page.evaluate("seen") == []
    refused = page.evaluate(f"""fetch("{other.url}/v1/streams/s/records", {{
      method: "POST", mode: "no-cors", body: "1" }}).then(() => "sent", () => "refused")""")
    # A page may send such a request without asking; it must change nothing.
    assert refused in ("sent", "refused") and len(other.read_all("s")) == 1


def test_after_the_end_it_is_told_never_to_come_back(page, server, stream):
    server.append_lines(stream, [{"n": n} for n in range(10)])
    listen(page, server, f"/v1/streams/{stream}/shards/0/records?live=sse&from=2&until=5")
    page.wait(f"source.readyState == {CLOSED}")
    assert values(page) == [2, 3, 4]
    assert page.evaluate("seen.at(-1).slice(0, 2)") == ["end", {"reason": "until"}]
    assert [status for url, status in page.responses if "live=sse" in url] == [200, 204]


def test_a_deleted_stream_ends_and_the_browser_stays_away(page, server, name):
    server.create(name)
    listen(page, server, f"/v1/streams/{name}/records?live=sse")
    wait_for(page, 1, "open")
    server.request("DELETE", f"/v1/streams/{name}")
    page.wait(f"source.readyState == {CLOSED}")
    assert [status for url, status in page.responses if "live=sse" in url] == [200, 204]


def test_a_graceful_stop_is_a_problem_with_200_and_it_comes_back_by_itself(page, fresh):
    server = fresh().start()
    server.create("s")
    server.append("s", {"n": 0})
    listen(page, server, "/v1/streams/s/records?live=sse")
    wait_for(page, 1)
    started = time.monotonic()
    assert server.stop() == 0
    problem = page.wait("seen.find(([name]) => name == 'problem')")[1]
    assert problem["code"] == "stopping" and problem["retryable"] is True
    server.start()
    server.append("s", {"n": 1})
    wait_for(page, 2)
    assert values(page) == [0, 1]
    assert time.monotonic() - started >= 4, "it waits as long as retry: said, 5 s"
    assert {status for url, status in page.responses if "live=sse" in url} == {200}


# Behind tokens


def test_a_foreign_page_tails_by_a_ticket_through_a_restart(page, foreign, fresh):
    server = fresh("--cors-origins", foreign).start()
    server.create("orders")
    root = {"Authorization": "Bearer " + server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"]}
    made = server.request("POST", "/v1/tickets", {"path": "/v1/streams/orders/records"}, root)
    listen(page, server, made.json["url"] + "&live=sse", foreign)
    page.wait("seen.length >= 1")
    assert server.append("orders", {"n": 0}, root).status == 200
    wait_for(page, 1)
    server.kill()
    server.start()
    assert server.append("orders", {"n": 1}, root).status == 200
    wait_for(page, 2)
    assert values(page) == [0, 1]
    # Once the token is gone it is told, asks once more, and gives up.
    assert server.request("DELETE", "/v1/tokens/root?disable_authentication=true", headers=root).status == 204
    assert server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).status == 201
    page.wait(f"source.readyState == {CLOSED}", 60)
