"""`millrace bench` verifies its counts, reports failures, and removes its stream."""

import contextlib
import http.server
import json
import pathlib
import signal
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from support.cli import Cli
from support.polling import poll
from support.server import PATIENCE, Answer, Server
from support.tokens import bearer

Fresh = Callable[..., Server]
Interceptor = Callable[[str, str, Callable[[], Answer]], tuple[int, bytes]]
# The byte limit ends these runs, so their record counts do not depend on the machine's speed.
TEN_RECORDS = ("--duration", "1h", "--record-size", 100, "--max-bytes", 1000, "--phases", "append,read")


def streams(server: Server, prefix: str = "", headers: dict[str, str] | None = None) -> list[dict[str, Any]]:
    items = server.get("/v1/streams?page_size=1000", headers=headers).json["items"]
    return [item for item in items if item["name"].startswith(prefix)]


def bench(cli: Cli, *arguments: object, code: int = 0) -> Any:
    return json.loads(cli.run("bench", "--json", *arguments, code=code).output)


@contextlib.contextmanager
def proxy(server: Server, intercept: Interceptor) -> Iterator[str]:
    """Yields the URL of a proxy. `intercept` gets the method, the path, and a function that forwards the request."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def handle_request(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0))) or None
            headers = {key: self.headers[key] for key in ("Content-Type", "Accept") if key in self.headers}
            status, response = intercept(
                self.command, self.path, lambda: server.request(self.command, self.path, body, headers))
            self.send_response(status)
            self.end_headers()
            self.wfile.write(response)

        do_GET = do_POST = do_PUT = do_DELETE = handle_request

        def log_message(self, *_: object) -> None:
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as running:
        threading.Thread(target=running.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{running.server_port}"
        finally:
            running.shutdown()


def test_all_phases_read_what_they_appended_and_delete_the_stream(
        server: Server, tmp_path: pathlib.Path, name: str) -> None:
    report = bench(
        Cli(tmp_path, server), "--prefix", f"{name}.", "--duration", "1h", "--max-bytes", "200kB", "--record-size", 200,
        "--batch", 50, "--keys", 20, "--threads", 2)
    assert report["error"] is None
    append, read, live = (report["phases"][phase] for phase in ("append", "read", "live"))
    assert (append["records"], read["records"], live["records"]) == (500, 500, 500)
    assert append["reached_max_bytes"] and read["verified"] and live["verified"]
    for phase in (append, live):
        percentiles = [phase["latency_us"][key] for key in ("p50", "p90", "p99", "p999", "max")]
        assert percentiles == sorted(percentiles) and percentiles[0] > 0
    assert report["stream"].startswith(f"{name}.") and not streams(server, f"{name}.")


def test_ctrl_c_deletes_the_stream_and_a_terminal_shows_progress(
        server: Server, tmp_path: pathlib.Path, name: str) -> None:
    arguments = ("--prefix", f"{name}.", "--duration", "1h", "--rate", 600, "--batch", 3, "--keys", 2, "--shards", 1)
    with contextlib.closing(Cli(tmp_path, server).terminal("bench", *arguments, "--record-size", 64)) as terminal:
        terminal.read(until="append: 0 %")
        [stream] = streams(server, f"{name}.")
        assert poll(lambda: len(server.read(stream["name"]).json["records"]) >= 6)
        records = server.read(stream["name"]).json["records"]
        assert {record["key"] for record in records} == {"0000000", "0000001"}
        assert {len(json.dumps(record["value"], separators=(",", ":"))) for record in records} == {64}
        terminal.process.send_signal(signal.SIGINT)
        assert terminal.end() == -signal.SIGINT
    assert not streams(server, f"{name}.")


def test_a_rejected_append_stops_the_run_and_deletes_the_stream(
        server: Server, tmp_path: pathlib.Path, name: str) -> None:
    done = Cli(tmp_path, server).run(
        "bench", "--prefix", f"{name}.", "--duration", "1h", "--record-size", "2MiB", "--concurrency", 1, code=1)
    assert not done.output and "The limit is 1048576 bytes" in done.error
    assert not streams(server, f"{name}.")


def test_the_stream_of_a_killed_run_expires(server: Server, tmp_path: pathlib.Path, name: str) -> None:
    with Cli(tmp_path, server).start("bench", "--prefix", f"{name}.", "--duration", "30m", "--rate", 1) as process:
        try:
            assert poll(lambda: streams(server, f"{name}."))
        finally:
            process.kill()
            process.wait(PATIENCE)
    [stream] = streams(server, f"{name}.")
    assert (stream["idle_ttl"], stream["retention"]["age"]) == ("2h", "2h")


def test_the_scopes_of_a_token_select_the_prefix(fresh: Fresh, tmp_path: pathlib.Path) -> None:
    server = fresh().start()
    root = bearer(server.request("PUT", "/v1/tokens/root", {"scopes": ["admin"]}).json["secret"])
    scopes = ["streams:manage:acme.*", "streams:create:acme.*", "streams:append:acme.test.*", "streams:read:*"]
    token = server.request("PUT", "/v1/tokens/acme", {"scopes": scopes}, root)
    cli = Cli(tmp_path, server, MILLRACE_TOKEN=token.json["secret"])
    report = bench(cli, *TEN_RECORDS)
    assert report["stream"].startswith("acme.test.bench-")
    assert report["phases"]["read"]["records"] == 10
    assert "--prefix" in cli.run("bench", "--prefix", "other.", code=4).error
    # Without the check before the append phase, this run would last for an hour.
    writer = server.request("PUT", "/v1/tokens/writer", {"scopes": scopes[:3]}, root)
    done = Cli(tmp_path, server, MILLRACE_TOKEN=writer.json["secret"]).run(
        "bench", "--prefix", "acme.test.", "--duration", "1h", "--rate", 1, code=4)
    assert "streams:read" in done.error and not done.output
    assert not streams(server, "acme.", root)


@pytest.mark.parametrize("phases", ["append,read", "live"])
def test_a_server_that_dies_ends_the_run(fresh: Fresh, tmp_path: pathlib.Path, phases: str) -> None:
    server = fresh().start()
    arguments = ("bench", "--phases", phases, "--duration", "1h", "--rate", 50)
    with contextlib.closing(Cli(tmp_path, server).terminal(*arguments)) as terminal:
        terminal.read(until=": 0 %")
        server.kill()
        terminal.read(until=f"--url {server.url}")
        assert terminal.end() == 2


def test_failed_requests_and_missing_records_fail_the_run(server: Server, tmp_path: pathlib.Path, name: str) -> None:
    # One append is throttled, one has an unknown outcome, and one is acknowledged but lost.
    statuses = iter([429, 502, 200])

    def intercept(method: str, _: str, forward: Callable[[], Answer]) -> tuple[int, bytes]:
        if method == "POST" and (status := next(statuses, None)):
            return status, b""
        response = forward()
        return response.status, response.body

    with proxy(server, intercept) as url:
        report = bench(Cli(tmp_path), "--url", url, "--prefix", f"{name}.", *TEN_RECORDS, "--concurrency", 1, code=1)
    assert report["phases"]["append"]["throttled"] == 1 and any("429" in text for text in report["warnings"])
    assert report["phases"]["append"]["errors"] == {"http_502": 1}
    assert report["phases"]["read"]["verified"] is False
    assert "received 8 records, but appended 9 to 10" in report["error"]
    assert not streams(server, f"{name}.")


def test_a_stream_that_cannot_be_deleted_is_reported(server: Server, tmp_path: pathlib.Path, name: str) -> None:
    def intercept(method: str, _: str, forward: Callable[[], Answer]) -> tuple[int, bytes]:
        if method == "DELETE":
            return 405, b""
        response = forward()
        return response.status, response.body

    with proxy(server, intercept) as url:
        done = Cli(tmp_path).run("bench", "--url", url, "--prefix", f"{name}.", *TEN_RECORDS, code=1)
    [stream] = streams(server, f"{name}.")
    assert f"millrace streams delete {stream['name']}" in done.error and "RECORDS/S" in done.output


@pytest.mark.parametrize(("flag", "value"), [
    ("--phases", "read"), ("--phases", "append,"), ("--duration", "10"), ("--record-size", 63), ("--rate", 0),
    ("--max-bytes", "1kB"), ("--shards", 65), ("--prefix", "a/b")])
def test_invalid_options_are_rejected(server: Server, tmp_path: pathlib.Path, flag: str, value: object) -> None:
    message = Cli(tmp_path, server).run("bench", flag, value, code=64).error.splitlines()[0]
    assert flag in message
