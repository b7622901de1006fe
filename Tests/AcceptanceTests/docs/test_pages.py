"""The commands that the documentation shows, page by page, each page against a fresh server. Those of the README and
the guides are run a second time there, as by somebody who pastes them again; and no two of these pages may use the
same name or port, so that they can be pasted in any order.

A ```sh block is run when the line before it is a comment that says so:
  <!-- run -->                      it must succeed
  <!-- run, expect: TEXT -->        and its output must hold TEXT (several: TEXT && TEXT)
  <!-- run until: TEXT -->          it is a tail: it runs until TEXT has come out, and is then ended
  <!-- run instead: COMMAND -->     it takes a network: COMMAND does the same without; $ROOT is the repository
  <!-- run as the server -->        it starts the page's server, and goes on; other pages have one from the beginning
Every other ```sh block is not run. A block may answer with a problem only if it expects its code. The second time only
that holds, and what ends a tail: a repeated append, say, is a duplicate then.

The pages say port 8420, 9000 to 9003 for services of the reader's own, and 17001 to 17009 and 19001 to 19009 for
members; the test puts free ones in their place. `millrace` is the release build, and `make run` starts it without
building. What a page starts and does not end is ended after it.
"""

import os
import random
import re
import selectors
import signal
import subprocess
import sys
import tempfile
import time

import pytest

from support.server import BINARY, ROOT, free_port, hold

sys.path.append(str(ROOT / "scripts"))

from demo import Server  # noqa: E402

PORT_IN_PAGES = "8420"
SERVICE_PORTS_IN_PAGES = ("9000", "9001", "9002", "9003")
# Ports that have a member's number behind this.
MEMBERS_IN_PAGES = (":1700", ":1900")
TIME_LIMIT = 150
BLOCK = re.compile(
    r"(?:^<!-- run(?P<kind> until:| instead:| as the server)?(?:,? ?(?:expect:)?) ?(?P<texts>.*?) ?-->\n)?"
    r"^```sh\n(?P<code>.*?)^```$", re.M | re.S)
PROBLEM = re.compile(r"urn:millrace:problem:(\w+)")
# What a page makes, or what it listens on: one page's alone.
MADE = re.compile(r"-X PUT \S*?/v1/(\w+/[\w.-]+)|localhost:(9\d\d\d)|^cat > (\S+)|tee (\S+\.json)", re.M)


class Block:
    def __init__(self, match, page):
        self.code = match.group("code")
        self.line = page[:match.start("code")].count("\n") + 1
        self.is_run = match.group("texts") is not None
        kind, texts = match.group("kind"), match.group("texts") or ""
        self.is_tail = kind == " until:"
        self.is_server = kind == " as the server"
        if kind == " instead:":
            self.code, texts = texts, ""
        self.texts = [t.strip() for t in texts.split("&&") if t.strip()]


def blocks(page):
    return [Block(match, page) for match in BLOCK.finditer(page)]


class PageServer(Server):
    """The server that a page starts itself, on a port of ours."""

    def __init__(self, code, directory, environment):
        self.code = code.replace("make run", "millrace serve")
        self.directory, self.environment = directory, environment
        super().__init__(None, free_port())

    def start(self):
        environment = {**self.environment, "MILLRACE_LISTEN": f"127.0.0.1:{self.port}", "MILLRACE_LOG_LEVEL": "error"}
        self.process = subprocess.Popen(
            ["bash", "-c", self.code], cwd=self.directory, env=environment, stdout=subprocess.DEVNULL)


def replaced(text, names):
    """The text with each name's value in its place; what came in that way is left alone."""
    return re.sub("|".join(map(re.escape, names)), lambda found: names[found.group()], text)


def run_block(block, ports, directory, environment, groups, again):
    """What is wrong with the block, or nothing. Its group of processes is added to `groups`."""
    code = replaced(block.code, ports)
    process = subprocess.Popen(
        ["bash", "-euo", "pipefail", "-c", code],
        cwd=directory, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, start_new_session=True)
    groups.append(process.pid)
    output, ended = b"", False
    deadline = time.monotonic() + TIME_LIMIT
    with selectors.DefaultSelector() as selector:
        selector.register(process.stdout, selectors.EVENT_READ)
        while not ended and time.monotonic() < deadline:
            if selector.select(timeout=deadline - time.monotonic()):
                piece = os.read(process.stdout.fileno(), 65536)
                output, ended = output + piece, not piece
            if block.is_tail and all(text.encode() in output for text in block.texts):
                break
    running = process.poll() is None and not ended
    if running and block.is_tail:
        process.kill()  # what it started in the background goes on until the page ends
    elif running:
        os.killpg(process.pid, signal.SIGKILL)
    code = process.wait()
    process.stdout.close()
    text = replaced(output.decode("utf-8", "replace"), {port: in_pages for in_pages, port in ports.items()})
    for problem in PROBLEM.findall(text):
        if not any(problem in wanted for wanted in block.texts):
            return f"it is answered with a problem:\n{text}"
    missing = [wanted for wanted in block.texts if wanted not in text]
    if missing and (block.is_tail or not again):
        return f"its output does not hold {missing}:\n{text}"
    if running and not block.is_tail:
        return f"it did not end within {TIME_LIMIT} s:\n{text}"
    if code != 0 and not block.is_tail:
        return f"it ended with {code}:\n{text}"
    return None


def free_row():
    """What nine free ports begin with; their last digits are 1 to 9."""
    while True:
        first = random.SystemRandom().randrange(1000, 3200)
        if all(hold(first * 10 + number) for number in range(1, 10)):
            return f":{first}"


def end(groups):
    for group in groups:
        try:
            os.killpg(group, signal.SIGKILL)
        except ProcessLookupError:
            pass  # nothing of it is left


# What new users read, in any order and more than once.
FOR_USERS = [ROOT / "README.md", *sorted((ROOT / "docs/guides").glob("*.md"))]
TUTORIAL = ROOT / "docs/tutorial.md"
TIERING = ROOT / "docs/guides/tiering.md"


def pages():
    """What has something to run: the page's blocks, and how many times they are run."""
    for path in [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]:
        if path in (TUTORIAL, TIERING):
            continue  # each has a test of its own
        if marked := [block for block in blocks(path.read_text(encoding="utf-8")) if block.is_run]:
            # Connectors that others wrote take minutes to install.
            foreign = any("$ROOT/.connectors/" in block.code for block in marked)
            tools = ["rebar3"] if path.name == "erlang.md" else []
            yield pytest.param(
                marked, 2 if path in FOR_USERS else 1, id=str(path.relative_to(ROOT)),
                marks=[pytest.mark.long] if foreign else [pytest.mark.tools(*tools)] if tools else [])


def run_page(found, times, binary, environment, check=lambda *_: None):
    """Runs the blocks `times` times, and yields each failure with its block. Calls `check` before it cleans up."""
    server = None if found[0].is_server else Server(binary, free_port())
    groups, ports = [], {port: str(free_port()) for port in SERVICE_PORTS_IN_PAGES}
    ports |= {row: free_row() for row in MEMBERS_IN_PAGES}
    with tempfile.TemporaryDirectory(prefix="millrace-docs-") as directory:
        # Readers' commands talk to the server at localhost:8420 by themselves, and keep things below their home.
        environment = {
            **environment, "XDG_CONFIG_HOME": f"{directory}/.config", "XDG_STATE_HOME": f"{directory}/.state"}
        try:
            for number, block in enumerate(found * times):
                again = number >= len(found)
                if block.is_server and again:
                    continue
                if block.is_server:
                    # Readers are told to end the one that there is.
                    if server:
                        server.stop()
                    server = PageServer(replaced(block.code, ports), directory, environment)
                if server:
                    server.wait_until_ready()
                if block.is_server:
                    continue
                if server:
                    ports[PORT_IN_PAGES] = str(server.port)
                    environment["MILLRACE_URL"] = f"http://localhost:{server.port}"
                fault = run_block(block, ports, directory, environment, groups, again)
                if fault:
                    yield block, fault
            check(server, ports, directory, environment)
        finally:
            end(groups)
            if server:
                server.stop()


def reader_environment(tmp_path):
    (tmp_path / "millrace").symlink_to(BINARY.resolve())
    # Python keeps what it prints into a pipe for later, unless told.
    return {
        **os.environ, "PATH": f"{tmp_path}{os.pathsep}{os.environ['PATH']}", "ROOT": str(ROOT), "PYTHONUNBUFFERED": "1"}


@pytest.mark.parametrize("found, times", pages())
def test_what_a_page_shows_works_as_it_stands(found, times, tmp_path):
    environment = reader_environment(tmp_path)
    faults = [f"line {block.line}: {fault}" for block, fault in run_page(found, times, str(BINARY), environment)]
    assert not faults, "\n".join(faults)


def test_pages_for_users_share_no_names():
    owners = {}
    for path in FOR_USERS:
        for found in MADE.finditer(path.read_text(encoding="utf-8")):
            owners.setdefault(next(filter(None, found.groups())), set()).add(path.name)
    assert not {name: pages for name, pages in owners.items() if len(pages) > 1}
