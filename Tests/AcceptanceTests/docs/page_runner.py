"""Runs the shell blocks of a documentation page against a new server."""

import contextlib
import os
import random
import re
import selectors
import signal
import subprocess
import tempfile
import time

from demo import Server
from support.server import BINARY, ROOT, free_port, hold

PORT_IN_PAGES = "8420"
SERVICE_PORTS_IN_PAGES = ("9000", "9001", "9002", "9003")
# Port prefixes, to which the pages append a member's number.
MEMBERS_IN_PAGES = (":1700", ":1900")
TIME_LIMIT = 150
BLOCK = re.compile(
    r"(?:^<!-- run(?P<kind> until:| instead:| as the server)?(?:,? ?(?:expect:)?) ?(?P<texts>.*?) ?-->\n)?"
    r"^```sh\n(?P<code>.*?)^```$", re.M | re.S)
PROBLEM = re.compile(r"urn:millrace:problem:(\w+)")
TUTORIAL = ROOT / "docs/tutorial.md"
TIERING = ROOT / "docs/guides/tiering.md"
TYPESCRIPT = ROOT / "docs/guides/typescript.md"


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
    """The server that a page starts itself, on a port that the test selects."""

    def __init__(self, code, directory, environment):
        self.code = code.replace("make run", "millrace serve")
        self.directory, self.environment = directory, environment
        super().__init__(None, free_port())

    def start(self):
        environment = {**self.environment, "MILLRACE_LISTEN": f"127.0.0.1:{self.port}", "MILLRACE_LOG_LEVEL": "error"}
        self.process = subprocess.Popen(
            ["bash", "-c", self.code], cwd=self.directory, env=environment, stdout=subprocess.DEVNULL)


def replaced(text, names):
    """Replaces each key of `names` with its value, in a single pass."""
    return re.sub("|".join(map(re.escape, names)), lambda found: names[found.group()], text)


def run_block(block, ports, directory, environment, groups, again):
    """Runs the block, adds its process group to `groups`, and returns a failure message or None."""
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
        process.kill()  # Its background processes keep running until the page ends.
    elif running:
        os.killpg(process.pid, signal.SIGKILL)
    code = process.wait()
    process.stdout.close()
    text = replaced(output.decode("utf-8", "replace"), {port: in_pages for in_pages, port in ports.items()})
    for problem in PROBLEM.findall(text):
        if not any(problem in wanted for wanted in block.texts):
            return f"the server returned an error:\n{text}"
    missing = [wanted for wanted in block.texts if wanted not in text]
    if missing and (block.is_tail or not again):
        return f"the output does not contain {missing}:\n{text}"
    if running and not block.is_tail:
        return f"the block did not finish within {TIME_LIMIT} s:\n{text}"
    if code != 0 and not block.is_tail:
        return f"the block exited with {code}:\n{text}"
    return None


def free_row():
    """Reserves nine ports that end in the digits 1 to 9, and returns their common prefix."""
    while True:
        first = random.SystemRandom().randrange(1000, 3200)
        if all(hold(first * 10 + number) for number in range(1, 10)):
            return f":{first}"


def end(groups):
    for group in groups:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(group, signal.SIGKILL)


def run_page(found, times, binary, environment, check=lambda *_: None):
    """Runs the blocks `times` times, and yields each failure with its block. Calls `check` before it cleans up."""
    server = None if found[0].is_server else Server(binary, free_port())
    groups, ports = [], {port: str(free_port()) for port in SERVICE_PORTS_IN_PAGES}
    ports |= {row: free_row() for row in MEMBERS_IN_PAGES}
    with tempfile.TemporaryDirectory(prefix="millrace-docs-") as directory:
        # By default, the commands connect to localhost:8420 and store their state in the home directory.
        environment = {
            **environment, "XDG_CONFIG_HOME": f"{directory}/.config", "XDG_STATE_HOME": f"{directory}/.state"}
        try:
            for number, block in enumerate(found * times):
                again = number >= len(found)
                if block.is_server and again:
                    continue
                if block.is_server:
                    # The page tells the reader to stop the running server first.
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
    # By default, Python buffers the output that it writes to a pipe.
    return {
        **os.environ, "PATH": f"{tmp_path}{os.pathsep}{os.environ['PATH']}", "ROOT": str(ROOT), "PYTHONUNBUFFERED": "1"}
