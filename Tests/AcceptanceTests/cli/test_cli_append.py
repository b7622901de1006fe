"""`millrace append`: what people have in files and pipes becomes records, each once."""

import codecs
import gzip
import json
import os
import pathlib
import random
import signal
import subprocess
import time

import pytest

from support.cli import Cli
from support.server import LONG, PATIENCE, Server, TimedOut

pytestmark = pytest.mark.single


@pytest.fixture
def cli(server: Server, tmp_path: pathlib.Path) -> Cli:
    return Cli(tmp_path, server)


def values(server: Server, stream: str) -> list[object]:
    return [record["value"] for record in server.read_all(stream)]


def lines(count: int, start: int = 0) -> str:
    return "".join(f'{{"n":{number}}}\n' for number in range(start, start + count))


# What people have


TABLE = [
    {"id": "1", "name": "Jürgen; Ω", "price": 12.5, "note": None},
    {"id": "007", "name": 'a "b"', "price": 3, "note": "x\ny"}]


def table(separator: str = ",", end: str = "\n", rest: str = "") -> str:
    rows = [["id", "name", "price", "note"], ["1", '"Jürgen; Ω"', "12.5", ""], ["007", '"a ""b"""', "3", '"x\ny"']]
    return end.join(separator.join(row) + rest for row in rows) + end


@pytest.mark.parametrize("name, given, expected", [
    ("a.ndjson", '{"a":1}\r\n\n  [2] \n"three"', [{"a": 1}, [2], "three"]),
    ("a.json", '[{"a":1},\n\t{"b":[1,\n2]} , 3]\n', [{"a": 1}, {"b": [1, 2]}, 3]),
    ("a.json", "[]", []),
    ("a.json", '{\n  "a": 1\n}\n{\n  "a": 2\n}', [{"a": 1}, {"a": 2}]),
    ("arrays", "[1,2]\n[3]\n", [[1, 2], [3]]),
    ("empty", "", []),
    ("1", "7", [7]),
    ("a.csv", table(), TABLE),
    ("a.csv", table(";", "\r\n"), TABLE),
    ("a.tsv", table("\t"), TABLE),
    ("a.csv", table("|"), TABLE),
    ("a.csv", "sep=;\r\n" + table(";"), TABLE),
    ("a.csv", "\n" + table() + ",,,\n\n", TABLE),
    ("a.csv", table(rest=",,"), TABLE),
    ("a.csv", "a,a,,b\n1,2,3,\n4\n", [{"a": 1, "a_2": 2, "column_3": 3, "b": None}, {"a": 4, "a_2": None, "b": None}]),
    ("a.csv", 'a, b\n 1, "x, y"\n', [{"a": 1, "b": "x, y"}]),
    ("a.csv", "a;b\n1.200;12.50\n1,5;0.5", [{"a": "1.200", "b": 12.5}, {"a": "1,5", "b": 0.5}]),
    ("a.ndjson", '[\n {"a":1},\n {"a":2}\n]', [{"a": 1}, {"a": 2}]),
    ("a.csv", "a\n-0.5\n1e5\n+1\n1.\n.5\n00\n1234567890123456\n\n", [
        {"a": value} for value in ("-0.5", "1e5", "+1", "1.", ".5", "00", "1234567890123456")]),
], ids=str)
def test_files_as_people_have_them(cli, server, stream, name, given, expected):
    (cli.home / name).write_bytes(given.encode())
    done = cli.run("append", stream, name)
    assert done.output == f"{len(expected)} record{'s' * (len(expected) != 1)} appended to {stream}\n"
    assert values(server, stream) == expected


@pytest.mark.parametrize("encoding, mark", [
    ("utf-8", codecs.BOM_UTF8), ("utf-16-le", codecs.BOM_UTF16_LE), ("utf-16-be", codecs.BOM_UTF16_BE),
    ("utf-16-le", b"")])
@pytest.mark.parametrize("is_compressed", [False, True])
def test_encodings_that_show(cli, server, stream, encoding, mark, is_compressed):
    data = mark + table().encode(encoding)
    (cli.home / "a.csv").write_bytes(gzip.compress(data[:9]) + gzip.compress(data[9:]) if is_compressed else data)
    cli.run("append", stream, "a.csv")
    assert values(server, stream) == TABLE


def test_an_encoding_that_does_not_show_is_asked_for(cli, server, stream):
    (cli.home / "a.csv").write_bytes("id,name\n1,a\n2,Zoë €\n".encode("cp1252"))
    done = cli.run("append", stream, "a.csv", code=65)
    assert "a.csv:3: byte 0xEB is not valid UTF-8" in done.error and "--encoding windows-1252" in done.error
    cli.run("append", stream, "a.csv", "--encoding", "windows-1252")
    assert values(server, stream) == [{"id": 1, "name": "a"}, {"id": 2, "name": "Zoë €"}]


def test_flags_for_tables(cli, server, stream):
    cli.run(
        "append", stream, "--format", "csv", "--header", "zip,price", "--skip", 2, "--text", "zip", "--decimal-comma",
        "--separator", ";", "--key", "zip", given="Report\n2026\n01067;12,5\n10115;1.200,25\n")
    records = server.read_all(stream)
    assert [record["value"] for record in records] == [
        {"zip": "01067", "price": 12.5}, {"zip": "10115", "price": 1200.25}]
    assert [record["key"] for record in records] == ["01067", "10115"]


@pytest.mark.parametrize("given, flags, message", [
    ("id,name\n1,a\n", [], ":1: the input is not valid JSON\nUse --format csv"),
    ('{"a":1}\n{"a":}\n', [], ":2: invalid JSON: expected a value at byte 5"),
    ('[{"a":1},\n{"a" 2}]', [], ":2: invalid JSON: expected a colon"),
    ('[{"a":1},\n', [], "the JSON array has no closing bracket"),
    ('{"a":1}\n{"b":2}\n', ["--key", ".a"], ":2: the --key field \"a\" is missing or invalid"),
    ('{"a":1}\n\n{"a":{}}\n', ["--key", ".a"], ":3: the --key field \"a\" is missing or invalid"),
    ("a,b\n1,2,3\n", ["--format", "csv"], ":2: the row has 3 cells, but the header on line 1 has 2"),
    ('a,b\n1,"2\n\n', ["--format", "csv"], ":2: a quoted cell has no closing quote"),
    ('a,b\n1,"2"x\n', ["--format", "csv"], ":2: unexpected text between a closing quote and the separator"),
    ("Sales,,\na,b,c\n", ["--format", "csv"], ":1: only one of the 3 columns in the header has a name"),
    ("a,b\n", ["--format", "csv", "--text", "c"], 'column "c", which does not exist'),
    ("PK\x03\x04xxxx", [], "a ZIP archive or a spreadsheet\nExport the spreadsheet as CSV"),
])
def test_what_is_wrong_is_named_with_its_line(cli, stream, given, flags, message):
    done = cli.run("append", stream, *flags, given=given, code=65)
    assert message in done.error


def test_a_mended_line_is_gone_on_with(cli, server, stream):
    (cli.home / "a.ndjson").write_text(lines(3) + '{"n":3\n' + lines(2, 4))
    done = cli.run("append", stream, "a.ndjson", code=65)
    assert "a.ndjson:4: invalid JSON" in done.error and "3 records were appended before this error" in done.error
    (cli.home / "a.ndjson").write_text(lines(6))
    done = cli.run("append", stream, "a.ndjson")
    assert "resuming an interrupted run after record 3" in done.error and done.output.startswith("3 records appended")
    assert values(server, stream) == [{"n": number} for number in range(6)]
    # It was whole: the same again is appended again.
    assert cli.run("append", stream, "a.ndjson", "--json").output == '{"appended":6,"appended_before":0}\n'


def test_numbers_with_commas_are_spoken_of(cli, stream):
    done = cli.run("append", stream, "--format", "csv", given="a;b\n1;12,50\n")
    assert "--decimal-comma to convert them to numbers" in done.error
    assert cli.run("append", stream, "--format", "csv", given='a,b\n1,"12,50"\n').error == ""


def test_lines_of_text(cli, server, stream):
    done = cli.run("append", stream, "--lines", given=b'one\r\n\n"two" \xff\x1b[1m')
    assert "1 line contained invalid UTF-8" in done.error
    assert values(server, stream) == ["one", "", '"two" \ufffd\x1b[1m']


def test_keys_of_many_shards_keep_their_order(cli, server, name):
    server.create(name, {"shards": 4})
    users = [f"u{number % 7}" for number in range(12_000)]
    given = "".join(json.dumps({"user": {"id": user}, "n": number}) + "\n" for number, user in enumerate(users))
    cli.run("append", name, "--key", ".user.id", given=given)
    seen: dict[str, list[int]] = {}
    for record in server.read_all(name):
        assert record["key"] == record["value"]["user"]["id"]
        seen.setdefault(record["key"], []).append(record["value"]["n"])
    assert seen == {f"u{key}": list(range(key, 12_000, 7)) for key in range(7)}


def test_several_files_and_missing_ones(cli, server, stream, name):
    (cli.home / "1.csv").write_text("n\n1\n")
    (cli.home / "2.json").write_text('[{"n":2}]')
    (cli.home / "3.ndjson.gz").write_bytes(gzip.compress(b'{"n":3}'))
    cli.run("append", stream, "1.csv", "2.json", "3.ndjson.gz")
    assert values(server, stream) == [{"n": 1}, {"n": 2}, {"n": 3}]
    assert "cannot read 4.csv: No such file" in cli.run("append", stream, "1.csv", "4.csv", code=66).error
    assert len(values(server, stream)) == 3
    done = cli.run("append", name, "1.csv", code=3)
    assert f"millrace streams create {name}" in done.error
    cli.run("append", name, "1.csv", "--create")
    assert values(server, name) == [{"n": 1}]


# Pipes


def test_a_pipe_that_trickles_is_appended_as_it_comes(cli, server, stream):
    process = cli.start("append", stream, stdin=subprocess.PIPE)
    deadline = time.monotonic() + PATIENCE
    for number in range(3):
        process.stdin.write(f'{{"n":{number}}}\n'.encode())
        process.stdin.flush()
        while len(values(server, stream)) <= number:
            if time.monotonic() > deadline:
                raise TimedOut("the condition was not met in time")
    # What has come is not lost by Ctrl-C.
    process.stdin.write(b'{"n":3}\n')
    process.stdin.flush()
    time.sleep(0.05)
    process.send_signal(signal.SIGINT)
    _, error = process.communicate(timeout=PATIENCE)
    assert process.returncode == -signal.SIGINT and b"interrupted: 4 records appended\n" in error
    assert len(values(server, stream)) == 4


def test_a_terminal_shows_progress_and_a_pipe_does_not(cli, stream):
    os.mkfifo(cli.home / "slow")
    terminal = cli.terminal("append", stream, "slow")
    with open(cli.home / "slow", "w", buffering=1) as pipe:
        for number in range(3):
            pipe.write(lines(1, number))
            time.sleep(0.5)
    assert terminal.end() == 0
    assert "3 records appended" in terminal.text and "2 records, " in terminal.text
    terminal.close()
    (cli.home / "a.ndjson").write_text(lines(60_000))
    assert cli.run("append", stream, "a.ndjson").error == ""


# Breaks


def test_a_server_that_is_away_is_waited_for(fresh, tmp_path):
    server = fresh().start()
    server.create("s")
    process = Cli(tmp_path, server).start("append", "s", stdin=subprocess.PIPE)
    process.stdin.write(lines(10).encode())
    process.stdin.flush()
    while len(values(server, "s")) < 10:
        pass
    server.kill()
    process.stdin.write(lines(10, 10).encode())
    process.stdin.close()
    assert b"retrying in" in process.stderr.readline()
    server.start()
    assert process.wait(PATIENCE) == 0
    process.stdout.close()
    process.stderr.close()
    assert values(server, "s") == [{"n": number} for number in range(20)]


def test_flags_may_change_until_something_is_appended(fresh, tmp_path):
    server = fresh().start()
    server.create("s")
    cli = Cli(tmp_path, server)
    (tmp_path / "a.csv").write_text("A report,,\nplz,count,\n01234,1,\n80331,2,\n")
    assert "--skip 1" in cli.run("append", "s", "a.csv", code=65).error
    done = cli.run("append", "s", "a.csv", "--skip", 1)
    assert done.error == ""
    assert values(server, "s") == [{"plz": "01234", "count": 1}, {"plz": "80331", "count": 2}]


def test_a_changed_file_is_not_gone_on_with(fresh, tmp_path):
    server = fresh().start()
    server.create("s")
    cli = Cli(tmp_path, server)
    (tmp_path / "a.ndjson").write_text(lines(5) + "x\n")
    cli.run("append", "s", "a.ndjson", code=65)
    done = cli.run("append", "s", "a.ndjson", "--lines", code=1)
    assert "with different options was interrupted after 5 records" in done.error
    (tmp_path / "a.ndjson").write_text(lines(5, 100))
    assert "has changed since the interrupted run" in cli.run("append", "s", "a.ndjson", code=1).error
    cli.run("append", "s", "a.ndjson", "--restart")
    assert values(server, "s") == [{"n": number} for number in [*range(5), *range(100, 105)]]
    # Nor is a stream that was made anew.
    (tmp_path / "a.ndjson").write_text(lines(5) + "x\n")
    cli.run("append", "s", "a.ndjson", code=65)
    server.request("DELETE", "/v1/streams/s")
    server.create("s")
    cli.run("append", "s", "a.ndjson", code=65)
    assert len(values(server, "s")) == 5


def random_file(chance: random.Random, path: pathlib.Path, start: int) -> int:
    """Writes some records, numbered from `start` on, in a form by chance; gives the next number."""
    count = chance.choice([1, 50, 3000, 20_000])
    width = chance.choice([0, 10, 300])
    rows = [(number, "é" * chance.randrange(width + 1)) for number in range(start, start + count)]
    form = chance.choice(["ndjson", "json", "csv"])
    if form == "csv":
        text = "n,text\n" + "".join(f'{number},"{text}"\n' for number, text in rows)
    else:
        records = [json.dumps({"n": number, "text": text}) for number, text in rows]
        text = "\n".join(records) if form == "ndjson" else "[" + ",\n".join(records) + "]"
    data = text.encode(chance.choice(["utf-8", "utf-8-sig", "utf-16"]))
    path = path.with_name(f"{path.name}.{form}")
    path.write_bytes(gzip.compress(data, 1) if chance.random() < 0.3 else data)
    return start + count


def append_through_breaks(chance: random.Random, cli: Cli, server: Server, arguments: list[str], count: int) -> int:
    """The same command again and again, while it or the server is killed; gives the last one's exit code."""
    for breaks in range(8):
        with open(cli.home / "log", "ab") as log:
            process = cli.start(*arguments, stdout=log, stderr=log)
        try:
            # The last run is left alone.
            return process.wait(chance.uniform(0.02, 0.6) if breaks < 7 else PATIENCE)
        except subprocess.TimeoutExpired:
            pass
        if chance.random() < 0.5:
            server.kill()
            if chance.random() < 0.5:
                process.send_signal(chance.choice([signal.SIGKILL, signal.SIGINT]))
                process.wait(PATIENCE)
            server.start()
        else:
            process.send_signal(chance.choice([signal.SIGKILL, signal.SIGTERM]))
        if process.poll() is None and chance.random() < 0.5:
            process.kill()
        if (code := process.wait(PATIENCE)) == 0:
            return 0
        # Killed when it had done all and forgotten its place: the same command would be a new one.
        if code < 0 and not any(cli.home.glob("state/millrace/append/*")) and len(server.read_all("s")) == count:
            return 0
    raise AssertionError("the last run was left alone")


@pytest.mark.parametrize("seed", range(12 if LONG else 1))
def test_each_record_once_though_both_sides_are_killed(fresh, tmp_path, seed):
    chance = random.Random(os.environ.get("SEED", f"append-{seed}"))
    server = fresh().start()
    shards = chance.choice([1, 1, 3])
    server.create("s", {"shards": shards})
    end = 0
    for number in range(chance.choice([1, 4])):
        end = random_file(chance, tmp_path / str(number), end)
    files = sorted(path.name for path in tmp_path.glob("[0-9].*"))
    keyed = ["--key", ".n"] if chance.random() < 0.5 else []
    code = append_through_breaks(chance, Cli(tmp_path, server), server, ["append", "s", *files, *keyed], end)
    assert code == 0, (tmp_path / "log").read_text()
    found = [record["value"]["n"] for record in server.read_all("s")]
    assert sorted(found) == list(range(end))
    if shards == 1:
        assert found == sorted(found)
    assert not list((tmp_path / "state/millrace/append").iterdir())
