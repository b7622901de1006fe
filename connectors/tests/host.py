"""A small Airbyte host for tests: runs a connector's command as a process and collects its messages."""
import functools
import json
import os
import pathlib
import pickle
import subprocess
import sys
import tempfile

FILES = tempfile.TemporaryDirectory(prefix="connectors-")


class Result:
    """What a command said. `messages` are all its messages, in order."""

    def __init__(self, code, stdout, stderr):
        self.code = code
        self.stdout = stdout
        self.stderr = stderr
        self.messages = [json.loads(line) for line in stdout.splitlines()]

    def all(self, kind):
        """The bodies of the messages of one type: `all("RECORD")` are the records' objects."""
        member = {"CONNECTION_STATUS": "connectionStatus"}.get(kind, kind.lower())
        return [message[member] for message in self.messages if message["type"] == kind]

    @property
    def errors(self):
        return [trace["error"] for trace in self.all("TRACE") if trace["type"] == "ERROR"]

    @property
    def gaps(self):
        return [trace["gap"] for trace in self.all("TRACE") if trace["type"] == "GAP"]


def command(connector, name, **files):
    """The command line of `connector` with each of `files` written to a temporary JSON file; None is left out."""
    line = [str(pathlib.Path(sys.executable).parent / connector), name]
    for option, value in files.items():
        if value is not None:
            with tempfile.NamedTemporaryFile("w", suffix=".json", dir=FILES.name, delete=False) as file:
                json.dump(value, file)
            line += [f"--{option}", file.name]
    return line


def start(connector, name, **files):
    """The running process, with pipes for its three streams."""
    return subprocess.Popen(command(connector, name, **files), stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                            stderr=subprocess.PIPE)


@functools.lru_cache(None)
def forks():
    """The process that runs connectors for `run`; it ends with this one."""
    return subprocess.Popen([sys.executable, pathlib.Path(__file__).with_name("forks.py")], stdin=subprocess.PIPE,
                            stdout=subprocess.PIPE)


def run(connector, name, stdin=b"", timeout=300, **files):
    """Runs a command to its end: `run("source-postgres", "read", config=…, catalog=…, state=…)`.

    The installed command itself is run by `start` alone; this runs its `main` in a fork.
    """
    request = command(connector, name, **files), {"input": stdin, "timeout": timeout, "cwd": os.getcwd()}
    pickle.dump(request, forks().stdin)
    forks().stdin.flush()
    done = pickle.load(forks().stdout)
    if isinstance(done, Exception):
        raise done
    return Result(done.returncode, done.stdout, done.stderr)
