"""The commands that talk to a server, run as people and scripts do: with pipes, or at a terminal."""

import os
import pathlib
import pty
import select
import signal
import subprocess
import time
from collections.abc import Mapping

from support.server import BINARY, INVARIANT_CHECKS, PATIENCE, Server, TimedOut

CLIENT = pathlib.Path(os.environ.get("MILLRACE_CLIENT", BINARY))
"""Another release's commands can be tried against this server."""


class Cli:
    """`millrace …` against one server, with a home of its own."""

    def __init__(self, home: pathlib.Path, server: Server | None = None, **variables: str) -> None:
        self.home = home
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("MILLRACE", "XDG", "LC_"))}
        kept |= INVARIANT_CHECKS
        self.environment: dict[str, str] = {
            **kept, "HOME": str(home), "XDG_CONFIG_HOME": str(home / "config"), "XDG_STATE_HOME": str(home / "state"),
            "TERM": "xterm", **variables}
        if server is not None:
            self.environment["MILLRACE_URL"] = server.url

    def start(self, *arguments: object, **options: object) -> subprocess.Popen[bytes]:
        settings = {
            "stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "cwd": self.home,
            "env": self.environment, **options}
        return subprocess.Popen([str(CLIENT), *map(str, arguments)], **settings)  # type: ignore[call-overload]

    def run(
            self, *arguments: object, given: bytes | str | None = None, code: int | None = 0,
            variables: Mapping[str, str] | None = None) -> "Done":
        """Runs it to its end. `code` is what it must end with; None: anything."""
        if isinstance(given, str):
            given = given.encode()
        process = self.start(
            *arguments, stdin=subprocess.DEVNULL if given is None else subprocess.PIPE,
            env={**self.environment, **(variables or {})})
        try:
            output, error = process.communicate(given, timeout=PATIENCE)
        finally:
            process.kill()
        done = Done(process.returncode, output.decode(), error.decode())
        assert code is None or done.code == code, done
        return done

    def terminal(self, *arguments: object) -> "Terminal":
        return Terminal(self, arguments)


class Done:
    def __init__(self, code: int, output: str, error: str) -> None:
        self.code, self.output, self.error = code, output, error

    def __repr__(self) -> str:
        return f"<{self.code}\n{self.output[-3000:]}\n--\n{self.error[-3000:]}>"


class Terminal:
    """A command at a terminal: what it shows, standard error too, is in `text`."""

    def __init__(self, cli: Cli, arguments: tuple[object, ...]) -> None:
        self.screen, other = pty.openpty()
        self.process = cli.start(*arguments, stdin=other, stdout=other, stderr=other, start_new_session=True)
        os.close(other)
        self.text = ""

    def read(self, until: str | None = None) -> str:
        """What came up to `until`, or to the end."""
        deadline = time.monotonic() + PATIENCE
        while until is None or until not in self.text:
            if time.monotonic() > deadline:
                raise TimedOut(self.text[-3000:])
            if not select.select([self.screen], [], [], 1)[0]:
                continue
            try:
                piece = os.read(self.screen, 65536)
            except OSError:  # nobody is at the other side any more
                piece = b""
            if not piece:
                assert until is None, self.text[-3000:]
                break
            self.text += piece.decode(errors="replace")
        return self.text

    def type(self, text: str) -> None:
        os.write(self.screen, text.encode())

    def end(self) -> int:
        """Reads to the end; gives the exit code."""
        self.read()
        return self.process.wait(PATIENCE)

    def close(self) -> None:
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGKILL)
        self.process.wait()
        os.close(self.screen)
