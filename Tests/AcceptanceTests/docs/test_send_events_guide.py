"""Runs the configurations of docs/guides/send-events.md, which are read from the guide."""

import contextlib
import gzip
import http.server
import json
import os
import re
import subprocess
import sys
import threading
import tomllib
import urllib.parse

import pytest
import yaml
import zstandard

from page_runner import blocks, reader_environment, replaced
from support.polling import until
from support.server import PATIENCE, ROOT, free_port

GUIDE = (ROOT / "docs/guides/send-events.md").read_text(encoding="utf-8")
SYSLOG_NG = ROOT / ".build/syslog-ng"
DIRECT = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}


class Deployment:
    """A server with the guide's streams, inboxes and token."""

    def __init__(self, server, directory):
        self.server, self.directory = server.start(), directory
        self._environment = {**reader_environment(directory), "MILLRACE_URL": server.url, "HOME": str(directory)}
        output = "".join(self._run(block.code) for block in blocks(GUIDE) if block.is_run)
        self.secrets = {inbox["name"]: inbox["secret"] for inbox in map(json.loads, output.splitlines())
                        if "secret" in inbox}
        create = next(block.code for block in blocks(GUIDE) if "tokens create" in block.code).strip()
        admin = self._run(f"millrace tokens create --data {server.directory}/data --scope admin").strip()
        self._admin = {"Authorization": f"Bearer {admin}"}
        self.token = self._run(f"{create} --token {admin}").strip()

    def _run(self, code):
        code = code.replace("localhost:8420", f"127.0.0.1:{self.server.port}")
        return subprocess.run(["bash", "-euc", code], env=self._environment, cwd=self.directory, text=True,
                              capture_output=True, check=True, timeout=PATIENCE).stdout

    def configuration(self, heading, inbox=None):
        """Returns the section's code that is not a shell command, with this server's address and credentials."""
        section = GUIDE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
        [code] = re.findall(r"^```(?!sh$)\w+\n(.*?)^```$", section, re.M | re.S)
        names = {"localhost:8420": f"127.0.0.1:{self.server.port}", "TOKEN": self.token}
        return replaced(code, names | ({"SECRET": self.secrets[inbox]} if inbox else {}))

    def get(self, path):
        response = self.server.get(path, headers=self._admin)
        assert response.status == 200, response
        return response.json

    def rows(self, statement):
        response = self.server.request("POST", "/v1/sql", {"sql": statement}, self._admin)
        assert response.status == 200, response
        return response.json["rows"]

    def first_record(self, stream):
        return self.get(f"/v1/streams/{stream}/records?limit=1")["records"][0]

    def count(self, stream, expression="*"):
        return self.rows(f'SELECT count({expression}) FROM "{stream}"')[0][0]


@pytest.fixture
def deployment(fresh, tmp_path):
    return Deployment(fresh(), tmp_path)


@contextlib.contextmanager
def running(command, **options):
    with subprocess.Popen(command, text=True, **{"env": DIRECT, **options}) as process:
        try:
            yield process
        finally:
            process.kill()


def run_through_outage(deployment, example, statement):
    """Runs a Python example, then `statement` while the server is down. Returns once that has finished."""
    script = f"""{example}
import logging, sys
logging.basicConfig(stream=sys.stdout, level=logging.DEBUG)
logging.getLogger("segment").setLevel(logging.DEBUG)
print("sent", flush=True)
input()
{statement}"""
    with running([sys.executable, "-u", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as sender:
        assert sender.stdout.readline() == "sent\n"
        deployment.server.kill()
        print(file=sender.stdin, flush=True)
        assert any("retry" in line.lower() for line in iter(sender.stdout.readline, ""))
        deployment.server.start()
        sender.communicate(timeout=PATIENCE)
        assert sender.returncode == 0


def test_segment_library_loses_nothing_in_an_outage(deployment):
    example = deployment.configuration("Segment", inbox="segment")
    # Without a host, the library would send to Segment's service.
    assert f'host="{deployment.server.url}/hooks/segment"' in example
    run_through_outage(deployment, example, """
logging.getLogger("segment").addFilter(lambda entry: "retry" in entry.getMessage())
for number in [*range(250), *range(200, 250)]:
    analytics.track(f"user-{number % 7}", "Viewed", {"total": 1}, message_id=number)
analytics.flush()""")
    assert deployment.rows("""SELECT count(*), sum(properties->>'total') FROM "events.segment" """) == [[251, 280]]
    record = deployment.first_record("events.segment")
    assert (record["key"], record["headers"]["event-type"]) == ("ada", "track")
    assert deployment.secrets["segment"] not in json.dumps(record)


def test_cloudevents_sdk_loses_nothing_in_an_outage(deployment):
    run_through_outage(deployment, deployment.configuration("CloudEvents"), """
event = CloudEvent({"type": "order.paid", "source": "/shop", "datacontenttype": "application/json"}, {"total": 12})
send(event)
send(event)""")
    assert deployment.rows('SELECT total FROM "events.cloud"') == [[30], [12]]
    assert deployment.first_record("events.cloud")["headers"]["ce-type"] == "order.paid"


@contextlib.contextmanager
def serving_page(port, script):
    class Page(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(f"<!doctype html><script>{script}</script>".encode())

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", port), Page) as site:
        threading.Thread(target=site.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            site.shutdown()


def test_browser_loses_nothing_in_an_outage_and_sends_a_beacon_when_it_leaves(fresh, tmp_path, chromium):
    port = free_port()
    origin = f"http://localhost:{port}"
    deployment = Deployment(fresh("--cors-origins", origin), tmp_path)
    script = deployment.configuration("Browsers and sendBeacon", inbox="web")
    with serving_page(port, script), contextlib.closing(chromium.new_context()) as context:
        page = context.new_page()
        page.goto(origin)
        page.evaluate("track({ n: 0 })")
        page.goto("about:blank")
        until(lambda: deployment.count("events.web") == 1, "the beacon")
        deployment.server.kill()
        page.goto(origin)
        page.evaluate("for (let n = 1; n < 120; n++) track({ n, text: 'é'.repeat(6000) }); flush()")
        page.goto("about:blank")
        deployment.server.start()
        page.goto(origin)
        until(lambda: page.evaluate("localStorage.length") == 0, "the confirmation of all events")
    assert deployment.rows('SELECT count(*), count(DISTINCT n) FROM "events.web"') == [[120, 120]]


@pytest.mark.long
def test_syslog_ng_loses_nothing_when_it_and_the_server_crash(deployment, tmp_path):
    program = SYSLOG_NG / "usr/sbin/syslog-ng"
    assert program.exists(), "syslog-ng is not installed. Run `scripts/deps.sh syslog-ng`."
    [modules] = SYSLOG_NG.glob("usr/lib/syslog-ng/[0-9]*")
    environment = {**DIRECT, "LD_LIBRARY_PATH": str(modules.parent)}
    source, control = tmp_path / "input.log", f"--control={tmp_path}/control"
    (tmp_path / "syslog-ng.conf").write_text(f"""@version: {modules.name}
        options {{ use-dns(no); dns-cache(no); stats-level(1); }};
        source s_src {{ file("{source}" flags(no-parse) follow-freq(0.1)); }};
        {deployment.configuration("syslog-ng").replace("/var/lib/syslog-ng", str(tmp_path))}""")
    command = [program, "--foreground", "--no-caps", f"--module-path={modules}", f"--cfgfile={tmp_path}/syslog-ng.conf",
               f"--persist-file={tmp_path}/persist", f"--pidfile={tmp_path}/pid", control]

    def write(numbers):
        with open(source, "ab") as file:
            file.writelines(b'line %d has "quotes", a \\, a \t and the invalid byte \xff\n' % n for n in numbers)

    def queued():
        statistics = subprocess.run(
            [program.with_name("syslog-ng-ctl"), "stats", control], env=environment, capture_output=True, text=True)
        return sum(map(int, re.findall(r"^dst\.http;.*;queued;(\d+)$", statistics.stdout, re.M)))

    def wait_for(count):
        until(lambda: deployment.count("logs.syslog", "DISTINCT message"), f"{count} messages", interval=0.3,
              accept=lambda found: found == count)

    write(range(100))
    with running(command, env=environment):
        wait_for(100)
        until(lambda: queued() == 0, "the acknowledgement")
        deployment.server.kill()
        write(range(100, 20_000))
        until(lambda: queued() == 19_900, "the backlog", interval=0.2)
    # Only the disk buffer has the backlog now.
    source.unlink()
    with running(command, env=environment):
        deployment.server.start()
        wait_for(20_000)
    assert (deployment.count("logs.syslog", "DISTINCT id"), deployment.count("logs.rejected")) == (20_000, 0)


# The following programs are in no package registry that the tests use. Each function builds the request that the
# program's source code builds from the configuration, and returns its URL, headers and body.

def lines_of(values):
    return "".join(json.dumps(value) + "\n" for value in values).encode()


def vector(text, values):
    sink = yaml.safe_load(text)["sinks"]["millrace"]
    assert (sink["encoding"]["codec"], sink["framing"]["method"]) == ("json", "newline_delimited")
    headers = {"Content-Type": "application/x-ndjson", "Content-Encoding": sink["compression"],
               "Authorization": f"Bearer {sink['auth']['token']}"}
    return sink["uri"], headers, zstandard.compress(lines_of(values))


def fluent_bit(text, values):
    [output] = yaml.safe_load(text)["pipeline"]["outputs"]
    assert output["format"] == "json_lines"
    name, value = output["header"].split(" ", 1)
    headers = {"Content-Type": "application/x-ndjson", "Content-Encoding": output["compress"], name: value}
    return output["uri"], headers, gzip.compress(lines_of(values), 1)


def telegraf(text, values):
    [output] = tomllib.loads(text)["outputs"]["http"]
    assert output["data_format"] == "json"
    headers = {"Content-Encoding": output["content_encoding"], **output["headers"]}
    return output["url"], headers, gzip.compress(lines_of([{"metrics": values}]), 1)


def collector(text, values):
    exporter = yaml.safe_load(text)["exporters"]["otlp_http"]
    assert exporter["encoding"] == "json"
    resources = [{"resource": {"attributes": []}, "scopeLogs": [{"scope": {"name": "app"}, "logRecords": part}]}
                 for part in (values[:5], values[5:])]
    headers = {"Content-Type": "application/json", "Content-Encoding": "gzip", **exporter["headers"]}
    return exporter["logs_endpoint"], headers, gzip.compress(json.dumps({"resourceLogs": resources}).encode(), 1)


def test_the_requests_of_other_shippers_are_stored_except_for_an_oversized_record(deployment):
    for heading, build, count in [("Vector", vector, 30_000), ("Fluent Bit", fluent_bit, 20_000),
                                  ("Telegraf", telegraf, 1000), ("OpenTelemetry Collector", collector, 2048)]:
        values = [{"sender": heading, "text": "x" * (1_100_000 if n == 7 else 50)} for n in range(count)]
        url, headers, body = build(deployment.configuration(heading), values)
        url = urllib.parse.urlsplit(url)
        for _ in range(2 if "deduplicate=body" in url.query else 1):
            response = deployment.server.request("POST", f"{url.path}?{url.query}", body, headers)
            assert (response.status, response.json.get("dead_lettered")) == (200, 1), (heading, response)
        stream = url.path.split("/")[3]
        assert deployment.rows(f"""SELECT count(*) FROM "{stream}" WHERE sender = '{heading}'""") == [[count - 1]]
    health = yaml.safe_load(deployment.configuration("Vector"))["sinks"]["millrace"]["healthcheck"]["uri"]
    assert deployment.server.request("HEAD", urllib.parse.urlsplit(health).path).status == 200
