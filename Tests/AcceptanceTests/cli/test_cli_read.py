"""`millrace read`: everything up to now, for programs and for people."""

import json
import pathlib
import subprocess
import threading

import pytest

from support.cli import Cli
from support.server import Server


@pytest.fixture
def cli(server: Server, tmp_path: pathlib.Path) -> Cli:
    return Cli(tmp_path, server)


def lines(text: str) -> list[dict]:
    return [json.loads(line) for line in text.splitlines()]


def test_a_pipe_gets_the_records_as_the_api_has_them(server: Server, cli: Cli, stream: str) -> None:
    server.append(stream, {"n": 1}, {"Record-Key": "ada", "Record-Header-Trace": "t"})
    server.append(stream, "plain text", {"Content-Type": "text/plain"}, raw=True)
    done = cli.run("read", stream)
    assert lines(done.output) == server.read(stream).json["records"] and done.error == ""


def test_values_come_as_they_were_sent(server: Server, cli: Cli, stream: str) -> None:
    server.append(stream, '{"n": 1.50,  "b":[ ]}', raw=True)
    server.append(stream, "one\ntwo", {"Content-Type": "text/plain"}, raw=True)
    assert cli.run("read", stream, "--values").output == '{"n": 1.50,  "b":[ ]}\none\ntwo\n'


def test_from_where_to_where_and_what(server: Server, cli: Cli, stream: str) -> None:
    for n in range(10):
        server.append(stream, {"n": n, "word": f"Wörd-{n}"}, {"Record-Key": "odd" if n % 2 else "even"})

    def numbers(*flags: object) -> list[int]:
        return [record["value"]["n"] for record in lines(cli.run("read", stream, *flags).output)]

    times = [record["timestamp"] for record in server.read(stream).json["records"]]
    assert numbers("--from", "-3") == [7, 8, 9]
    assert numbers("--shard", 0, "--from", 4, "--until", 6) == [4, 5]
    assert numbers("--limit", 2) == [0, 1]
    assert numbers("--key", "odd", "--limit", 2) == [1, 3]
    assert numbers("--since", "1h") == list(range(10)) and numbers("--until", "1h") == []
    assert numbers("--since", times[9])[-1] == 9 and 9 not in numbers("--until", "@" + times[9])
    assert numbers("--grep", "W.rd-[23]", "--grep", '"n": 7') == [2, 3, 7]
    assert numbers("--grep", "wörd", "--limit", 3) == [] and numbers("--grep", "wörd", "-i", "--limit", 3) == [0, 1, 2]


def test_every_record_of_many_pages_and_shards_comes_once(server: Server, cli: Cli, name: str) -> None:
    server.create(name, {"shards": 3})
    for start in range(0, 25_000, 5000):
        body = "".join(f'{{"n":{n},"k":"k{n % 100}"}}\n' for n in range(start, start + 5000))
        server.append(name, body, {"Content-Type": "application/x-ndjson"}, raw=True, query="?key_pointer=/k")
    records = lines(cli.run("read", name).output)
    assert sorted(record["value"]["n"] for record in records) == list(range(25_000))
    for shard in range(3):
        offsets = [int(record["offset"]) for record in records if record["shard"] == shard]
        assert offsets == list(range(len(offsets)))


def test_what_comes_meanwhile_does_not_keep_it_from_ending(server: Server, cli: Cli, stream: str) -> None:
    server.append_lines(stream, range(100))
    over = threading.Event()

    def append() -> None:
        while not over.is_set():
            server.append_lines(stream, range(1000))

    producer = threading.Thread(target=append)
    producer.start()
    try:
        offsets = [int(record["offset"]) for record in lines(cli.run("read", stream).output)]
    finally:
        over.set()
        producer.join()
    assert offsets == list(range(len(offsets))) and len(offsets) >= 100


def test_more_shards_than_one_read_takes(server: Server, cli: Cli, name: str) -> None:
    server.create(name, {"shards": 70})
    server.append(name, "".join(f'{{"k":"{n}"}}\n' for n in range(300)), {"Content-Type": "application/x-ndjson"},
                  raw=True, query="?key_pointer=/k")
    keys = [record["key"] for record in lines(cli.run("read", name).output)]
    assert sorted(keys, key=int) == [str(n) for n in range(300)]


def test_head_ends_it(server: Server, cli: Cli, stream: str) -> None:
    server.append_lines(stream, [{"n": n, "fill": "x" * 200} for n in range(5000)])
    with cli.start("read", stream) as process:
        assert process.stdout and process.stderr
        first = process.stdout.readline()
        process.stdout.close()
        error = process.stderr.read()
    assert json.loads(first)["value"]["n"] == 0
    assert error == b"" and process.returncode == -13, "by SIGPIPE, as other programs end"


def test_people_see_time_key_and_value(server: Server, cli: Cli, stream: str) -> None:
    server.append(stream, '{"total":12.50,"to":"K\\u00f6ln \\\\u00f6 \\ud83d\\ude00"}', {"Record-Key": "ada"}, raw=True)
    server.append(stream, "\x1b[2Jwiped", {"Content-Type": "text/plain", "Record-Key": "eve"}, raw=True)
    terminal = cli.terminal("read", stream)
    try:
        assert terminal.end() == 0
        assert "\x1b[36mada\x1b[0m" in terminal.text and '\x1b[34m"total"\x1b[0m:\x1b[33m12.50' in terminal.text
        assert "\x1b[2J" not in terminal.text and "\\u{1b}[2Jwiped" in terminal.text
    finally:
        terminal.close()
    plain = cli.run("read", stream, "--text", variables={"TZ": "UTC"}).output.splitlines()[0]
    time = server.read(stream).json["records"][0]["timestamp"]
    assert plain == f'{time.replace("T", " ").rstrip("Z")}  ada  {{"total":12.50,"to":"Köln \\\\u00f6 😀"}}'


@pytest.mark.parametrize(("arguments", "code", "words"), [
    (("no-such-stream",), 3, "millrace streams create no-such-stream"),
    (("STREAM", "--since", "yesterday"), 64, "10m"),
    (("STREAM", "--grep", "("), 64, "regular expression"),
    (("STREAM", "--json", "--values"), 64, "Use only one of"),
    (("STREAM", "--limit", "0"), 64, "at least 1"),
])
def test_what_is_wrong_is_said_with_the_way_out(
        cli: Cli, stream: str, arguments: tuple[str, ...], code: int, words: str) -> None:
    done = cli.run("read", *(stream if one == "STREAM" else one for one in arguments), code=code)
    assert words in done.error and done.output == ""


def test_without_a_server(tmp_path: pathlib.Path, fresh) -> None:
    away = fresh()
    done = Cli(tmp_path, away).run("read", "orders", code=2)
    assert away.url in done.error and "MILLRACE_URL" in done.error


def test_a_restart_in_the_middle_costs_nothing(fresh, tmp_path: pathlib.Path) -> None:
    server = fresh().start()
    server.create("big")
    for start in range(0, 40_000, 4000):
        server.append_lines("big", [{"n": n, "fill": "x" * 400} for n in range(start, start + 4000)])
    reader = Cli(tmp_path, server).start("read", "big", "--values", stderr=subprocess.DEVNULL)
    assert reader.stdout
    got = [json.loads(reader.stdout.readline())["n"]]  # then the pipe is full, and pages are still to come
    server.kill()
    server.start()
    got += [json.loads(line)["n"] for line in reader.stdout]
    assert reader.wait() == 0 and got == list(range(40_000))
