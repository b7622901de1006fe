"""Airbyte connectors for the tests: real ones and the odd one, run alone and by a server that knows their types."""

import contextlib
import importlib.util
import json
import os
import pathlib
import subprocess
import sys
import tempfile

import pytest

from support.polling import until
from support.server import PATIENCE, ROOT, Server
from support.vocabulary import write_vocabulary

VENVS = [pathlib.Path(path) for path in (os.environ.get("CONNECTOR_VENVS"), ROOT / ".connectors") if path]
ODD = [sys.executable, "-S", str(ROOT / "Tests/AcceptanceTests/support/odd_connector.py")]

# The real ones: type, environment (Tests/connectors.txt) and command. `make test-long` alone runs them: they take
# minutes to install, and seconds of a processor for each start.
REAL = {
    "source-faker": ("airbyte-source-faker", "source-faker"),
    "source-declarative": ("airbyte-source-declarative-manifest", "source-declarative-manifest"),
    "source-smoke": ("smoke", "source-smoke-test"),
    "source-file": ("airbyte-source-file", "source-file"),
    "destination-pgvector": ("pgvector", "destination-pgvector"),
}
# Those of this project lie beside the tests' own Python.
OURS = ("source-mysql", "destination-mysql", "source-postgres", "destination-postgres", "destination-sqlite")


def program(kind):
    """The command line of a type."""
    if kind == "source-odd" or kind == "destination-odd":
        return [*ODD, kind.removesuffix("-odd")]
    if kind == "source-scripted":
        return [sys.executable, "-S", str(ROOT / "Tests/AcceptanceTests/support/scripted_source.py")]
    if kind in OURS:
        return [str(pathlib.Path(sys.executable).parent / kind)]
    environment, command = REAL[kind]
    return [str(installed(f"{environment}/bin/{command}"))]


def installed(pattern):
    """The first path of this pattern in the connectors' environments."""
    for venvs in VENVS:
        for path in sorted(venvs.glob(pattern)):
            return path
    return pytest.fail(f"{pattern} is not installed: scripts/connectors.sh whole")


def run_alone(kind, command, **files):
    """What the connector itself says to a command, line by line: `run_alone("source-faker", "check", config={…})`."""
    with tempfile.TemporaryDirectory() as directory:
        line = [*program(kind), command]
        for name, value in files.items():
            path = pathlib.Path(directory, name + ".json")
            path.write_text(json.dumps(value))
            line += [f"--{name}", str(path)]
        done = subprocess.run(
            line, capture_output=True, timeout=300, env={**os.environ, "DO_NOT_TRACK": "true"}, check=False)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]
    return [line for line in done.stdout.splitlines() if line.startswith(b"{")]


def strictly(text):
    """JSON with numbers and the order of members kept as they are written."""
    return json.loads(text, parse_int=str, parse_float=str, object_pairs_hook=tuple)


def said(lines, kind, member):
    """The one message of this type."""
    found = [message[member] for line in lines if (message := json.loads(line))["type"] == kind]
    assert len(found) == 1, found
    return found[0]


class ConnectorServer(Server):
    """A server that may run every type named here."""

    def __init__(self, directory=None, kinds=("source-odd", "destination-odd"), arguments=(), **options):
        super().__init__(directory, arguments, **options)
        types = self.directory / "types"
        types.mkdir(parents=True)
        for kind in kinds:
            environment = {"DO_NOT_TRACK": "true"}
            if kind == "destination-pgvector":
                environment["TIKTOKEN_CACHE_DIR"] = str(write_vocabulary(self.directory / "vocabulary"))
            (types / f"{kind}.json").write_text(json.dumps({"command": program(kind), "environment": environment}))
        self.arguments += ["--connectors", str(types)]

    def connect(self, name, kind, config, **fields):
        """Makes a connector and, if need be, the streams it uses."""
        fields = {"type": kind, "config": config, **fields}
        for stream in [entry["stream"] for entry in fields.get("streams", [])] + [fields.get("stream")]:
            if stream and self.get(f"/v1/streams/{stream}").status == 404:
                self.create(stream)
        answer = self.request("PUT", f"/v1/connectors/{name}", fields, timeout=120)
        assert answer.status == 201, answer
        return answer.json

    def odd(self, name, behaviour, stream=None, schedule="once", **config):
        """An odd source into one stream, the connector's name unless told."""
        return self.connect(
            name, "source-odd", {"behaviour": behaviour, **config}, schedule=schedule,
            streams=[{"name": "numbers", "stream": stream or name}])

    def connector(self, name):
        answer = self.get(f"/v1/connectors/{name}")
        assert answer.status == 200, answer
        return answer.json

    def act(self, name, verb):
        answer = self.request("POST", f"/v1/connectors/{name}:{verb}")
        assert answer.status == 200, answer
        return answer.json

    def disconnect(self, name):
        answer = self.request("DELETE", f"/v1/connectors/{name}")
        assert answer.status == 204, answer

    def wait_for(self, name, condition, seconds=PATIENCE):
        """Until the connector's document is so; a text stands for a state."""
        accept = (lambda document: document["state"] == condition) if isinstance(condition, str) else condition
        return until(lambda: self.connector(name), lambda: self.log_lines(name)[-20:], accept=accept, seconds=seconds)

    def log_lines(self, name):
        """The messages of its log."""
        answer = self.get(f"/v1/connectors/{name}/logs?from=-1000")
        assert answer.status == 200, answer
        return [record["value"]["message"] for record in answer.json["records"]]

    def values(self, stream, shard=0):
        """The bytes of every value of a shard, a line each."""
        answer = self.get(
            f"/v1/streams/{stream}/shards/{shard}/records?limit=10000&max_bytes=16000000",
            headers={"Accept": "application/octet-stream;framing=newline"})
        assert answer.status == 200, answer
        return answer.body.splitlines()

    def ids(self, stream):
        """The "id" of every record of a stream, sorted."""
        return sorted(record["value"]["id"] for record in self.read_all(stream))

    # Processes

    def descendants(self):
        """All processes below the server."""
        found, unseen = [], [self.process.pid]
        while unseen:
            with contextlib.suppress(OSError):
                for children in pathlib.Path(f"/proc/{unseen.pop()}/task").glob("*/children"):
                    pids = [int(pid) for pid in children.read_text().split()]
                    found += pids
                    unseen += pids
        return found

    def programs(self, word):
        """Those among them that read or write, guards excepted, and whose command line has this word."""
        own = os.readlink(f"/proc/{self.process.pid}/exe")
        found = []
        for pid in self.descendants():
            with contextlib.suppress(OSError):
                arguments = pathlib.Path(f"/proc/{pid}/cmdline").read_bytes().decode().split("\0")
                is_run = os.readlink(f"/proc/{pid}/exe") != own and {"read", "write"} & set(arguments)
                if is_run and any(word in argument for argument in arguments):
                    found.append(pid)
        return found

    def wait_program(self, word, seconds=PATIENCE):
        return until(lambda: self.programs(word), seconds=seconds, description=f"no {word} runs")[0]


def is_running(pid):
    """Whether there is such a process that has not ended."""
    with contextlib.suppress(OSError):
        return pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    return False


class PostgreSQL:
    """The throw-away server of the connectors' own tests; `programs` is where another initdb is than Debian's."""

    def __init__(self, programs=None):
        spec = importlib.util.spec_from_file_location("postgres", ROOT / "connectors/tests/postgres.py")
        module = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
        if programs:
            module.binaries = lambda: programs
        self._server = module.Server()
        self.create_database, self.config, self.connect = (
            self._server.create_database, self._server.config, self._server.connect)
        self.restart = self._server.restart
        try:
            self._server.start()
        except BaseException:
            self.close()
            raise

    def close(self):
        self._server.remove()
