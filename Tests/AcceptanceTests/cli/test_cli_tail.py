"""`millrace tail`: the last records, and those to come, each once."""

import json
import pathlib
import random
import signal
import subprocess
from collections.abc import Iterator

import pytest

from support.cli import Cli
from support.server import Server, drawn_seed


@pytest.fixture
def cli(server: Server, tmp_path: pathlib.Path) -> Cli:
    return Cli(tmp_path, server)


class Tail:
    """`millrace tail …` through a pipe."""

    def __init__(self, cli: Cli, *arguments: object) -> None:
        self.process: subprocess.Popen[bytes] = cli.start("tail", *arguments, stderr=subprocess.DEVNULL)

    def __next__(self) -> dict:
        assert self.process.stdout
        return json.loads(self.process.stdout.readline())

    def values(self, count: int) -> list:
        return [next(self)["value"] for _ in range(count)]

    def end(self) -> list[dict]:
        """Ctrl-C; gives what it still wrote."""
        self.process.send_signal(signal.SIGINT)
        output, _ = self.process.communicate()
        assert self.process.returncode == -signal.SIGINT
        return [json.loads(line) for line in output.splitlines()]


@pytest.fixture
def tail(cli: Cli) -> Iterator:
    made: list[Tail] = []

    def start(*arguments: object, by: Cli = cli) -> Tail:
        made.append(Tail(by, *arguments))
        return made[-1]

    yield start
    for one in made:
        one.process.kill()
        one.process.wait()
        if one.process.stdout:
            one.process.stdout.close()


def test_the_last_ten_and_then_the_next(server: Server, tail, stream: str) -> None:
    server.append_lines(stream, range(25))
    running = tail(stream)
    assert running.values(10) == list(range(15, 25))
    server.append(stream, "next")
    assert running.values(1) == ["next"]
    assert running.end() == []


def test_the_last_of_all_shards_in_the_order_of_time(server: Server, cli: Cli, name: str) -> None:
    server.create(name, {"shards": 4})
    for n in range(12):
        server.append(name, n, shard=n % 4)
    output = cli.run("tail", name, "-n", 5, "--limit", 5, "--values").output.split()
    times = {record["value"]: record["timestamp"] for record in server.read_all(name)}
    assert len(output) == 5 and [times[int(n)] for n in output] == sorted(times.values())[-5:]


def test_several_streams_say_which(server: Server, tail, name: str) -> None:
    streams = [f"{name}-a", f"{name}-b"]
    for one in streams:
        server.create(one)
    server.append(streams[0], 0)
    running = tail(*streams)
    first = next(running)
    assert (first["stream"], first["value"]) == (streams[0], 0)
    for n, one in enumerate([1, 0, 1, 1], 1):
        server.append(streams[one], n)
        record = next(running)
        assert (record["stream"], record["value"]) == (streams[one], n)
    server.request("DELETE", f"/v1/streams/{streams[0]}")
    server.append(streams[1], "still there")
    assert next(running)["value"] == "still there"


def test_since_key_and_grep(server: Server, tail, stream: str) -> None:
    for n in range(30):
        server.append(stream, f"{'error' if n % 3 == 0 else 'info'} {n}", {"Record-Key": str(n % 2)})
    running = tail(stream, "--since", "1h", "--key", "0", "--grep", "^.error")
    assert running.values(5) == [f"error {n}" for n in range(0, 30, 6)]
    server.append(stream, "info 31", {"Record-Key": "0"})
    server.append(stream, "error 32", {"Record-Key": "1"})
    server.append(stream, "error 33", {"Record-Key": "0"})
    assert running.values(1) == ["error 33"]


def test_it_ends_when_nobody_reads_on(server: Server, cli: Cli, stream: str) -> None:
    server.append(stream, 1)
    with cli.start("tail", stream) as process:
        assert process.stdout and process.stderr
        assert json.loads(process.stdout.readline())["value"] == 1
        process.stdout.close()
        assert process.stderr.read() == b""  # though no further record comes
    assert process.returncode == -signal.SIGPIPE


def test_a_terminal_shows_new_records_in_colour(server: Server, cli: Cli, stream: str) -> None:
    server.append(stream, {"seen": 1}, {"Record-Key": "ada"})
    terminal = cli.terminal("tail", stream, "--limit", 2)
    try:
        terminal.read(until="ada")
        server.append(stream, {"seen": 2}, {"Record-Key": "bob"})
        assert terminal.end() == 0 and "\x1b[36mbob" in terminal.text and '\x1b[34m"seen"' in terminal.text
    finally:
        terminal.close()


def test_it_ends_with_its_stream(server: Server, tail, name: str) -> None:
    server.create(name)
    server.append(name, "old")
    running = tail(name)
    assert running.values(1) == ["old"]
    server.request("DELETE", f"/v1/streams/{name}")
    assert running.process.wait() == 3


def test_each_record_once_while_the_server_is_killed(fresh, tmp_path: pathlib.Path, tail) -> None:
    """Random appends, kills and restarts, against a list of what was acknowledged."""
    seed = drawn_seed()
    chance = random.Random(seed)
    server = fresh().start()
    server.create("orders", {"shards": 3})
    server.append("orders", -1, shard=0)
    running = tail("orders", by=Cli(tmp_path, server))
    assert running.values(1) == [-1]
    model: list[int] = []
    for _ in range(4):
        for _ in range(chance.randrange(1, 8)):
            batch = list(range(len(model), len(model) + chance.randrange(1, 400)))
            assert server.append_lines("orders", batch, shard=chance.randrange(3)).status == 200
            model += batch
        server.kill()
        server.start()
    server.append("orders", "last", shard=0)
    got = []
    while len(got) < len(model) + 1:
        got.append(next(running))
    values = [record["value"] for record in got]
    assert sorted(value for value in values if value != "last") == model, f"seed {seed}"
    for shard in range(3):
        offsets = [int(record["offset"]) for record in got if record["shard"] == shard]
        assert offsets == sorted(set(offsets)), f"seed {seed}"
    assert running.end() == []
