"""`millrace streams copy` keeps every record exactly once, also when it is interrupted."""

import base64
import collections
import http.server
import json
import pathlib
import random
import threading

import pytest

from support.cli import Cli
from support.query_api import rows
from support.server import Server, drawn_seed

pytestmark = pytest.mark.single
ENVELOPE = {"Content-Type": "application/vnd.millrace.records+json"}


@pytest.fixture
def cli(server: Server, tmp_path: pathlib.Path) -> Cli:
    return Cli(tmp_path, server)


def fill(server, stream, rng, count):
    records = []
    for _ in range(count):
        record = rng.choice([
            {"value": rng.randrange(3)}, {"value": {"text": "ö\n" * rng.randrange(9)}}, {"value": None},
            {"value_base64": base64.b64encode(rng.randbytes(rng.randrange(9))).decode(), "content_type": "text/x"}])
        records.append({**record, "key": rng.choice(["", *"abcdefghé"]), "headers": {"H": str(rng.randrange(2))}})
    assert server.append(stream, {"records": records}, ENVELOPE).status == 200


def by_key(server, stream):
    records = collections.defaultdict(list)
    for record in server.read_all(stream):
        records[record["key"]].append({k: v for k, v in record.items() if k not in ("shard", "offset", "timestamp")})
    return records


def test_values_keep_their_bytes_and_records_keep_their_shards(server, cli, name):
    server.create(name, {"shards": 3, "retention": {"age": None}, "labels": {"a": "b"}})
    value = '{"n": 1.50,  "big":12345678901234567890123, "s":"\\u00f6", "n":2}'
    server.append(name, value, {"Record-Key": "k"}, shard=2, raw=True)
    assert cli.run("streams", "copy", name, f"{name}-b").output == f"1 record copied to {name}-b\n"
    assert cli.run("read", f"{name}-b", "--shard", 2, "--values").output == value + "\n"
    copy = server.get(f"/v1/streams/{name}-b").json
    assert (copy["shards"], copy["retention"]["age"], copy["labels"]) == (3, None, {"a": "b"})
    server.append(name, 1)
    assert json.loads(cli.run("streams", "copy", name, f"{name}-b", "--json").output)["copied"] == 1


def test_the_copy_of_a_table_has_the_rows_whose_records_were_trimmed(server, cli, name):
    rng, copy = random.Random(drawn_seed()), ("streams", "copy", name, f"{name}-b")
    server.create(name, {"table": True, "shards": 2})

    def change(count, trims):
        records = [{"key": str(rng.randrange(9000)), "value": rng.choice([None, 1, {"a": 2}])} for _ in range(count)]
        assert server.append(name, {"records": records}, ENVELOPE).status == 200
        assert not trims or server.request("POST", f"/v1/streams/{name}:trim", {"before": "tail"}).status == 200

    for count, trims in (2200, True), (200, False):
        change(count, trims)
        cli.run(*copy, "--shards", 3)
        assert rows(server, f"{name}-b") == rows(server, name)
    change(1, True)
    assert "new stream" in cli.run(*copy, code=1).error


def test_the_copy_of_an_incomplete_table_passes_on_its_warning_once(server, cli, name):
    server.create(name)
    server.append(name, 1, {"Record-Key": "k"})
    assert server.request("POST", f"/v1/streams/{name}:trim", {"before": "tail"}).status == 200
    assert server.request("PATCH", f"/v1/streams/{name}", {"table": True}).status == 200
    server.append(name, 1, {"Record-Key": "k"})
    assert "trimmed" in cli.run("streams", "copy", name, f"{name}-b").error
    assert rows(server, f"{name}-b") == {"k": 1}
    assert server.get(f"/v1/streams/{name}-b/table").json["warnings"] == []


def test_a_copy_that_would_duplicate_or_misplace_records_is_rejected(server, cli, stream):
    server.append_lines(stream, range(3))
    copy = ("streams", "copy", stream, f"{stream}-b")
    assert "same stream" in cli.run("streams", "copy", stream, stream, code=64).error
    cli.run(*copy)
    assert "--append" in cli.run(*copy, "--restart", code=1).error
    assert "--shards" in cli.run(*copy, "--shards", 2, code=1).error
    server.append(f"{stream}-b", "other")
    server.append(stream, 3)
    assert "another client" in cli.run(*copy, code=1).error
    cli.run(*copy, "--append")
    server.append_lines(stream, [4, 5])
    cli.run("streams", "trim", stream, "--shard", 0, "--before", 5)
    assert "warning: 1 record" in cli.run(*copy).error
    assert [record["value"] for record in server.read_all(f"{stream}-b")] == [0, 1, 2, "other", 3, 5]


def test_random_kills_and_lost_responses_leave_each_record_once(server, fresh, tmp_path, name):
    seed = drawn_seed()
    rng = random.Random(seed)
    other = fresh("--batch-records-max", "50").start()
    cli = Cli(tmp_path, server, MILLRACE_TOKEN="mr_for_the_source_only")
    running, tokens = [], []

    class Proxy(http.server.BaseHTTPRequestHandler):
        """Forwards to the destination. After some appends it drops the response or kills the command."""

        def forward(self):
            tokens.append(self.headers["Authorization"])
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            headers = {key: self.headers[key] for key in ("Content-Type", "If-Match") if key in self.headers}
            response = other.request(self.command, self.path, body or None, headers)
            fault = rng.random() if self.command == "POST" and response.status == 200 else 1
            if fault < 0.2:
                running[-1].kill()
            if fault >= 0.3:
                self.send_response(response.status)
                self.end_headers()
                self.wfile.write(response.body)

        do_GET = do_POST = do_PUT = forward

        def log_message(self, *_):
            pass

    server.create(name, {"shards": 3})
    with http.server.HTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            for count in [300, 20, 20] + [0] * 100:
                if count:
                    fill(server, name, rng, count)
                running.append(cli.start(
                    "streams", "copy", name, "b", "--shards", 5, "--to-url", f"127.0.0.1:{proxy.server_port}"))
                _, error = running[-1].communicate()
                assert running[-1].returncode in (0, -9), f"seed {seed}: {error}"
                if running[-1].returncode == 0 and not count:
                    break
        finally:
            proxy.shutdown()
    assert by_key(other, "b") == by_key(server, name), f"seed {seed}"
    assert set(tokens) == {None}
    # The copy must put a key where the server puts it.
    for key, shard in {record["key"]: record["shard"] for record in other.read_all("b")}.items():
        assert other.append("b", {"records": [{"key": key, "value": 0}]}, ENVELOPE).json["ranges"][0]["shard"] == shard


@pytest.mark.parametrize(("content_type", "expiry"), [
    ("application/json", {"expires_at": "2099-01-01T00:00:00.000Z"}), ("text/plain", {"idle_ttl": "1h"}),
    ("application/x-ndjson", {"idle_ttl": "2h", "close_after": "1h"})])
def test_a_copy_gets_the_content_type_and_the_expiry_on_request(fresh, tmp_path, content_type, expiry):
    server = fresh().start()
    cli = Cli(tmp_path, server)
    settings = {"content_type": content_type, **expiry}
    server.create("a", settings)
    assert server.append("a", "{}", {"Content-Type": content_type}, raw=True).status == 200
    assert "--with-lifecycle" in cli.run("streams", "copy", "a", "archive").error
    assert not any(map(server.get("/v1/streams/archive").json.get, settings))
    cli.run("streams", "copy", "a", "b", "--with-lifecycle")
    assert settings.items() <= server.get("/v1/streams/b").json.items()
    assert [{**record, "timestamp": 0} for record in server.read_all("b")] == [
        {**record, "timestamp": 0} for record in server.read_all("a")]
    server.create("c", {"content_type": "image/png"})
    assert "fixed content type" in cli.run("streams", "copy", "a", "c", code=1).error
