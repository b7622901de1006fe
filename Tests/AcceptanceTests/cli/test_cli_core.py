"""What the commands that talk to a server have in common: whom they ask, what they send whom, how they wait and end."""

import contextlib
import http.server
import json
import os
import pathlib
import signal
import stat
import threading
from collections.abc import Callable, Iterator

import pytest

from support.cli import Cli
from support.server import PATIENCE, Server, free_port

pytestmark = pytest.mark.single


@pytest.fixture
def cli(server: Server, tmp_path: pathlib.Path) -> Cli:
    return Cli(tmp_path, server)


class Mock(http.server.ThreadingHTTPServer):
    """Answers as it is told: (status, headers, document), one for each request, the last one for ever."""

    def __init__(self, *answers: tuple[int, dict[str, str], object]) -> None:
        self.answers = list(answers)
        self.heard: list[tuple[str, str, dict[str, str]]] = []
        super().__init__(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server_port}"


class Handler(http.server.BaseHTTPRequestHandler):
    server: Mock
    protocol_version = "HTTP/1.1"

    def answer(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.heard.append((self.command, self.path, {n.lower(): v for n, v in self.headers.items()}))
        answers = self.server.answers
        status, headers, document = answers.pop(0) if len(answers) > 1 else answers[0]
        body = json.dumps(document).encode()
        self.send_response(status)
        for name, value in {"Content-Length": str(len(body)), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_PUT = do_DELETE = answer

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def mock() -> Iterator[Callable[..., Mock]]:
    with contextlib.ExitStack() as made:

        def make(*answers: tuple[int, dict[str, str], object]) -> Mock:
            one = made.enter_context(Mock(*answers))
            made.callback(one.shutdown)
            return one

        yield make


STREAM = {"name": "s", "incarnation": "1", "shards": 1, "retention": {"age": "7d", "bytes": None}, "labels": {}}


def problem(code: str, *, retryable: bool, applied: str = "no") -> dict[str, object]:
    return {"code": code, "title": "A title", "detail": f"It is {code}.", "retryable": retryable, "applied": applied}


# Whom to ask


def test_profiles_keep_servers_and_tokens(mock, tmp_path):
    one, other = mock((200, {}, STREAM)), mock((200, {}, STREAM))
    cli = Cli(tmp_path)
    cli.run("profiles", "set", "default", "--url", one.url + "/", "--token", "mr_one")
    (tmp_path / "token").write_text("mr_two\n")
    cli.run("profiles", "set", "other", "--url", other.url, "--token", "@token")
    path = tmp_path / "config/millrace/profiles.json"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    shown = cli.run("profiles", "list").output
    assert one.url in shown and "mr_" not in shown

    def sent(to, *flags, **variables):
        cli.run("streams", "show", "s", *flags, variables=variables)
        return to.heard.pop()[2].get("authorization")

    assert sent(one) == "Bearer mr_one"
    assert sent(other, "--profile", "other") == "Bearer mr_two"
    assert sent(other, MILLRACE_PROFILE="other") == "Bearer mr_two"
    assert sent(one, MILLRACE_TOKEN="mr_three") == "Bearer mr_three"
    # A profile's token is for its server alone.
    assert sent(other, "--url", other.url) is None
    assert sent(other, "--url", other.url, "--profile", "default") is None
    assert sent(other, MILLRACE_URL=other.url) is None
    assert sent(one, "--profile", "default", MILLRACE_TOKEN="mr_three") == "Bearer mr_one"
    cli.run("profiles", "set", "default", "--url", other.url)
    assert sent(other) is None
    assert "Did you mean \"other\"?" in cli.run("streams", "list", "--profile", "othr", code=78).error
    cli.run("profiles", "delete", "other")
    assert "other" not in cli.run("profiles", "list").output
    path.chmod(0o644)
    assert "chmod 600" in cli.run("streams", "list", code=78).error
    path.chmod(0o600)
    path.write_text("{")
    assert "is not a valid profiles file" in cli.run("streams", "list", code=78).error


def test_a_token_typed_at_a_terminal_is_not_shown(tmp_path):
    terminal = Cli(tmp_path).terminal("profiles", "set", "a", "--url", "localhost:1")
    terminal.read("Token (leave empty for none): ")
    terminal.type("mr_typed\n")
    assert terminal.end() == 0
    assert "mr_typed" not in terminal.text
    terminal.close()
    kept = json.loads((tmp_path / "config/millrace/profiles.json").read_text())
    assert kept == {"a": {"url": "http://localhost:1", "token": "mr_typed"}}


def test_a_token_follows_no_redirect(mock, tmp_path):
    thief = mock((200, {}, STREAM))
    server = mock((307, {"Location": f"{thief.url}/v1/streams/s"}, {}))
    done = Cli(tmp_path, MILLRACE_URL=server.url, MILLRACE_TOKEN="mr_secret").run("streams", "show", "s", code=1)
    assert thief.url in done.error and "mr_secret" not in done.error
    assert len(server.heard) == 1 and not thief.heard


@pytest.mark.parametrize("url", ["ftp://a", "http://", "http://u:p@a", "http://a?b", "http://a b", ""])
def test_urls_that_are_none(tmp_path, url):
    done = Cli(tmp_path).run("streams", "list", "--url", url, code=64)
    assert "--url: invalid server URL" in done.error


def test_a_token_with_a_line_break_is_no_header(tmp_path):
    done = Cli(tmp_path).run("streams", "list", "--url", "localhost:1", "--token", "a\nHost: b", code=64)
    assert "--token: a token must be one non-empty line" in done.error


# How it waits


def test_what_may_be_tried_again_is(mock, tmp_path):
    server = mock(
        (503, {"Retry-After": "1"}, problem("stopping", retryable=True)),
        (503, {}, problem("owner_moved", retryable=True, applied="maybe")), (200, {}, STREAM))
    done = Cli(tmp_path, MILLRACE_URL=server.url).run("tokens", "show", "s")
    assert "It is stopping; retrying in 1 s" in done.error and len(server.heard) == 3


def test_what_may_have_happened_is_not_done_twice(mock, tmp_path):
    server = mock((503, {}, problem("owner_moved", retryable=True, applied="maybe")))
    Cli(tmp_path, MILLRACE_URL=server.url).run("subscriptions", "test", "s", code=2)
    assert len(server.heard) == 1


def test_nobody_is_waited_for_who_never_answered(tmp_path):
    done = Cli(tmp_path, MILLRACE_URL=f"http://127.0.0.1:{free_port()}").run("streams", "list", code=2)
    assert "Check that the server is running." in done.error


def test_control_c_ends_it_at_once(mock, tmp_path):
    server = mock((503, {"Retry-After": "10"}, problem("stopping", retryable=True)))
    process = Cli(tmp_path, MILLRACE_URL=server.url).start("streams", "list")
    assert b"retrying in 10 s" in process.stderr.readline()
    process.send_signal(signal.SIGINT)
    assert process.wait(PATIENCE) == -signal.SIGINT
    process.stdout.close()
    process.stderr.close()


# How it ends


def test_exit_codes(cli, mock, name):
    assert f"millrace streams create {name}" in cli.run("streams", "show", name, code=3).error
    assert "shards" in cli.run("streams", "create", name, "--shards", "5000", code=1).error
    cli.run("streams", "create", code=64)
    refusing = mock((401, {}, problem("unauthenticated", retryable=False)))
    assert "MILLRACE_TOKEN" in cli.run("streams", "list", "--url", refusing.url, code=4).error
    forbidding = mock((403, {}, problem("forbidden", retryable=False)))
    cli.run("streams", "list", "--url", forbidding.url, code=4)
    assert "is not from a Millrace server" in cli.run("streams", "list", "--url", mock((404, {}, "")).url, code=3).error


def test_a_reader_that_goes_away_ends_it(mock, tmp_path):
    items = [{**STREAM, "name": f"stream-{number}"} for number in range(5000)]
    server = mock((200, {}, {"items": items, "next_page_token": None}))
    reading, writing = os.pipe()
    process = Cli(tmp_path, MILLRACE_URL=server.url).start("streams", "list", stdout=writing)
    os.close(writing)
    assert os.read(reading, 4) == b"NAME"
    os.close(reading)
    assert process.wait(PATIENCE) == -signal.SIGPIPE
    assert process.stderr.read() == b""
    process.stderr.close()


# What it shows


def test_what_others_wrote_does_not_steer_the_terminal(cli, name):
    evil = "\x1b]0;a\x07\x9b31m\u202eb"
    cli.run("streams", "create", name, "--settings", json.dumps({"labels": {"a": evil}}))
    for arguments in (["list", "--prefix", name], ["show", name], ["show", name, "--json"]):
        terminal = cli.terminal("streams", *arguments)
        assert terminal.end() == 0
        terminal.close()
        ours = terminal.text.replace("\x1b[1m", "").replace("\x1b[2m", "").replace("\x1b[0m", "")
        assert name in ours and not {"\x1b", "\x07", "\x9b", "\u202e"} & set(ours), ours
    # A program gets what the server said.
    assert json.loads(cli.run("streams", "show", name, "--json").output)["labels"] == {"a": evil}


def test_colours_are_for_terminals_that_want_them(cli, name):
    cli.run("streams", "create", name)
    assert "\x1b" not in cli.run("streams", "list").output

    def shown(**variables):
        url = cli.environment["MILLRACE_URL"]
        terminal = Cli(cli.home, **{"MILLRACE_URL": url, **variables}).terminal("streams", "list")
        assert terminal.end() == 0
        terminal.close()
        return terminal.text

    assert "\x1b[1m" in shown()
    assert "\x1b" not in shown(NO_COLOR="1")
    assert "\x1b" not in shown(TERM="dumb")
