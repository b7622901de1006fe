"""`millrace append` reads spreadsheet and Windows files correctly, or says why it may not."""

import base64
import codecs
import csv
import gzip
import io
import json
import pathlib
import random
import re
import signal
import subprocess
import time

import pytest

from support.cli import Cli
from support.data_files import crc32c
from support.server import LONG, PATIENCE, Server, TimedOut, drawn_seed

pytestmark = pytest.mark.single


@pytest.fixture
def cli(server: Server, tmp_path: pathlib.Path) -> Cli:
    return Cli(tmp_path, server)


def values(server, stream):
    return [record["value"] for record in server.read_all(stream)]


def append_file(cli, stream, name, content, *flags, code=0):
    (cli.home / name).write_bytes(content if isinstance(content, bytes) else content.encode())
    return cli.run("append", stream, name, *flags, code=code)


def column(*cells):
    return [{"id": number, "x": cell} for number, cell in enumerate(cells)]


def table(*cells, separator=","):
    return f"id{separator}x\n" + "".join(f"{number}{separator}{cell}\n" for number, cell in enumerate(cells))


TEA = column("tea", "cup")


@pytest.mark.parametrize(("name", "content", "flags", "expected"), [
    ("a.csv", table("0.25", "0.30000000000000004", "1e-05", "7"), [], column(0.25, 0.30000000000000004, 1e-05, 7)),
    ("a.csv", table("80331", "01067"), [], column("80331", "01067")),
    ("a.csv", table("1", "12345678901234567890"), [], column("1", "12345678901234567890")),
    ("a.csv", table("030 555 123"), [], column("030 555 123")),
    ("a.csv", table("12E3", "77"), [], column("12E3", "77")),
    ("a.csv", table("10.0.0.1", "192.168.100.200", "1.2.3"), [], column("10.0.0.1", "192.168.100.200", "1.2.3")),
    ("a.csv", table("1.200", "0.5", separator=";"), [], column(1.2, 0.5)),
    ("a.csv", table('"1,200.50"', "3"), ["--thousands", ","], column(1200.5, 3)),
    ("a.csv", table("1.200,50", "3,5", separator=";"), ["--decimal-comma"], column(1200.5, 3.5)),
    ("a.csv", table("1", "NA", "2"), ["--null", "NA"], column(1, None, 2)),
    ("a.csv", "#TYPE System.Object\r\n\"id\",\"x\"\r\n\"0\",\"tea\"\r\n\"1\",\"cup\"\x1a", [], TEA),
    ("a.csv", '\ufeff"sep=;"\rid;x;;\r0;tea;;\r1;cup;;\r;;;\r\x1a', [], TEA),
    ("a.csv", "Title\rid,x\r0,tea\r1,cup", ["--skip", 1], TEA),
    ("a.tsv", "sep=\t\nid\tx\r\r\n0\ttea\r\r\n1\tcup\r\r\n", [], TEA),
    ("a.csv", "0;1,5\n1;2,5\n", ["--header", "id,x", "--decimal-comma"], column(1.5, 2.5)),
    ("a.csv", "1,2\n3,4\n", ["--skip", 1, "--header", "1,2"], [{"1": 3, "2": 4}]),
    ("a.csv", table('"5"', '""', '"true"', "'=A1"), [], column("5", "", "true", "=A1")),
    ("a.csv", '"id","x"\n0,"5"\n1,""\n', [], column(5, None)),
    ("a.csv", table("true", "false"), ["--text", "x"], column("true", "false")),
    ("a.csv", "x\n1,5\n2,5\n", ["--decimal-comma"], [{"x": 1.5}, {"x": 2.5}]),
    ("a.csv", "a,b\nname,x\ncity,y\n", [], [{"a": "name", "b": "x"}, {"a": "city", "b": "y"}]),
    ("a.csv", "A b, C\nD, E\nF, G\n", [], [{"A b": "D", "C": "E"}, {"A b": "F", "C": "G"}]),
    ("a.csv", "PAR1,BZh\n1,2\n", [], [{"PAR1": 1, "BZh": 2}]),
    ("a.csv", "#,x\n1,a\n", [], [{"#": 1, "x": "a"}]),
    ("a.csv", "color,x\n#fff,a\n", [], [{"color": "#fff", "x": "a"}]),
    ("a.csv", ",x\n0,a\n", [], [{"column_1": 0, "x": "a"}]),
    ("a.csv", "land,2024,2025\nfr,1.5,7\n", [], [{"land": "fr", "2024": 1.5, "2025": 7}]),
    ("a.csv", "full name\nAda Lovelace\nBo Li\n", [], [{"full name": "Ada Lovelace"}, {"full name": "Bo Li"}]),
    ("a.csv", table('"1 Main St\nSalem, OR"'), [], column("1 Main St\nSalem, OR")),
    ("a.tsv", table('"a"', '"b', separator="\t"), ["--no-quotes"], column('"a"', '"b')),
    ("a.csv", table("é").encode("latin1"), ["--encoding", "Latin-1"], column("é")),
    ("a.csv", table("€").encode("cp1252"), ["--encoding", "cp1252"], column("€")),
    ("a.jsonl", '{"a":1}\r{"a":2}\r\x1a', [], [{"a": 1}, {"a": 2}]),
    ("a.jsonl", '\ufeff{"a":1}\r\n\ufeff{"a":2}\r\n', [], [{"a": 1}, {"a": 2}]),
    ("a.json", '[\r\n1,\r\n2\r\n]\r\n\x1a'.encode("utf-16"), [], [1, 2]),
    ("a.log", "\ufeffa\rb\r\x1a", ["--lines"], ["a", "b"]),
    ("a.log", "10%\r20%\r\nb\x1ac\r\n", ["--lines"], ["10%\r20%", "b\x1ac"]),
    ("a.log", "\ufeff", ["--lines"], []),
], ids=repr)
def test_ordinary_files_produce_no_warning(cli, server, stream, name, content, flags, expected):
    assert append_file(cli, stream, name, content, *flags).error == ""
    assert values(server, stream) == expected


@pytest.mark.parametrize(("name", "content", "flags", "warning", "expected"), [
    ("a.csv", table("1", "NA", "2"), [], 'a.csv:3: column "x" is stored as strings', column("1", "NA", "2")),
    ("a.csv", table("1", "NA"), ["--number", "x"], 'column "x" holds numbers', column(1, "NA")),
    ("a.csv", table('"1,200"', "3"), [], "--thousands", column("1,200", "3")),
    ("a.csv", table("1 200,5", "3", separator=";"), [], "--decimal-comma", column("1 200,5", "3")),
    ("a.csv", table("1.200", "3", separator=";"), [], "--decimal-comma", column("1.200", "3")),
    ("a.csv", table('="007"'), [], "formulas", column('="007"')),
    ("a.csv", "# Exported: Jan 5, 2026\n#Shop\n" + table("tea", "cup"), [], "skipped 2 comment lines", TEA),
    ("a.csv", table("tea", "cup") + "# end\n", [], "a.csv:4: this line is a comment", TEA),
    ("a.csv", "id,x\n0,tea\n\ufeffid,x\n1,cup\n", [], "a.csv:3: this line repeats the header", TEA),
    ("a.csv", table("tea", "cup"), ["--header", "id,x"], "repeats the header", TEA),
    ("a.tsv", table('"A', "b", 'c 5"', separator="\t"), [], "quote", column('"A', "b", 'c 5"')),
    ("a.tsv", table('"Best" tea', '"open', separator="\t"), [], "quote", column('"Best" tea', '"open')),
    ("a.csv", table('"A', "b", 'c 5"'), [], "look like separate rows", None),
    ("a.csv", 'id;a;b;c\n0;1;"x;\ny;;";2\n', [], "separate rows", [{"id": 0, "a": 1, "b": "x;\ny;;", "c": 2}]),
    ("a.csv", "item,weight\nname,kg\ntea,1\ncup,2\n", [], "two-row header", None),
    ("a.csv", "Customers,Europe\nName,City\nAda,Rome\nBo,Oslo\n", [], "like a title", None),
    ("a.csv", "Customers\nname\nAda\nBo\n", [], "--skip 1", None),
    ("a.csv", "Unsere Kunden, Nord\nKunde,Ort\nAda,Rom\n", [], "like a title", None),
    ("a.csv", "Kunden;Stand 2026\nKunde;Ort\nAda;Rom\n", [], "like a title", None),
    ("a.csv", "Unsere Kunden;Nord\n\nKunde;Ort\nAda;Rom\n", [], "--skip 2", None),
    ("a.csv", "Unsere Kunden;Nord\nkunde;ort\nAda;Rom\n", [], "like a title", None),
    ("a.csv", "Sales,\nid,x\na,b\n", [], "has no name in the header", None),
    ("a.csv", "Sales\nid;x\n0;tea\n", [], "the delimiter may be ';'", None),
    ("a.csv", "id\tx,y\n0\ta,b\n", [], "the delimiter may be ','", [{"id": 0, "x,y": "a,b"}]),
    ("a.tsv", table("tea"), [], "the delimiter may be ','", None),
    ("a.csv", table("tea"), ["--separator", ";"], "the delimiter may be ','", None),
    ("a.csv", table("tea", separator=":"), [], "the delimiter may be ':'", None),
    ("a.csv", table("tea", separator=" "), [], "the delimiter may be ' '", None),
    ("a.csv", "id,x,note\n0,950,\n1,1,200,\n", [], "a.csv:3: the row has 4 cells", None),
    ("a.tsv", table("950", "1.200", separator="\t"), [], "read as a decimal point", None),
    ("a.jsonl", '[{"a":1},{"a":2}]\r\n', [], "--format json", [[{"a": 1}, {"a": 2}]]),
    ("a.csv", "a,a\n1,2\n", [], 'stored as "a_2"', [{"a": 1, "a_2": 2}]),
    ("a.csv", table("tea") + "1\n", [], "a.csv:3: the row has 1 cell", column("tea", None)),
    ("a.csv", table("é"), ["--encoding", "latin1"], "looks like UTF-8", None),
    ("a.csv", table("€").encode("cp1252"), ["--encoding", "latin1"], "windows-1252", None),
    ("a.csv", "\ufeff" + table("é"), ["--encoding", "latin1"], "byte order mark", column("é")),
    ("a.log", b"a\n" + "b\n".encode("utf-16-le"), ["--lines"], "NUL bytes", None),
    ("a.log", b"\xff\xfea\0\0\xd8b\0", ["--lines"], "invalid UTF-16", ["a\ufffdb"]),
    ("a.jsonl", "1\n", ["--header", "trace=1"], "--record-header", [1]),
    ("a.log", "a\n", ["--lines", "--skip", 1], "--skip is ignored", ["a"]),
    ("a.jsonl", "1\n", ["--content-type", "a/b"], "--content-type is ignored", [1]),
], ids=repr)
def test_ambiguous_files_produce_a_warning(cli, server, stream, name, content, flags, warning, expected):
    lines = append_file(cli, stream, name, content, *flags).error.splitlines()
    assert all(line.startswith("warning: ") for line in lines)
    assert any(warning in line for line in lines), lines
    assert expected is None or values(server, stream) == expected


@pytest.mark.parametrize(("name", "content", "message"), [
    ("a.csv", "Sales\nJanuary\n\n" + table("tea", "cup"), "--skip 3"),
    ("a.csv", "Sales, 2026\nid;x;y\n1;2;3\n4;5;6\n", "--skip 1"),
    ("a.csv", "1,tea,12.5\n2,cup,3\n", "--header"),
    ("a.csv", "1,tea,12.5\n", "--header"),
    ("a.csv", "2026-01-05,tea\n2026-01-06,cup\n", "--header"),
    ("a.csv", "ada,a@example.org\nbo,b@example.org\n", "--header"),
    ("a.csv", "ada,Rome\nbo,Rome\n", "--header"),
    ("a.csv", "ada,N/A\nbob,3\ncy,4\n", "looks like data"),
    ("a.csv", '"id,x\n1,2\n', "no closing quote"),
    ("a.csv", '{"a":1,"b":2}\n', "looks like JSON"),
    ("a.csv", "<!DOCTYPE html>\n<p>Sign in</p>\n", "HTML"),
    ("a.csv", table("tea").encode("utf-32"), "UTF-32"),
    ("a.log", "2026-01-05", "--lines"),
    ("a.png", b"\x89PNG\r\n\x1a\n", "--binary"),
], ids=repr)
def test_unreadable_files_append_nothing(cli, server, stream, name, content, message):
    assert message in append_file(cli, stream, name, content, code=65).error
    assert values(server, stream) == []


def test_a_command_continues_after_the_header_of_a_later_file_is_added(cli, server, stream):
    (cli.home / "1.csv").write_text(table("tea", "cup"))
    (cli.home / "2.csv").write_text("0,pot\n1,jug\n")
    assert "2.csv:1:" in cli.run("append", stream, "1.csv", "2.csv", code=65).error
    (cli.home / "2.csv").write_text(table("pot", "jug"))
    cli.run("append", stream, "1.csv", "2.csv")
    assert values(server, stream) == TEA + column("pot", "jug")


def test_a_column_type_that_differs_between_files_is_reported(cli, stream):
    (cli.home / "1.csv").write_text(table("80331"))
    (cli.home / "2.csv").write_text(table("01067"))
    assert 'warning: 2.csv: column "x" holds strings' in cli.run("append", stream, "1.csv", "2.csv").error


def test_a_slow_pipe_is_typed_from_its_first_rows_and_a_later_conflict_is_reported(cli, server, stream):
    process = cli.start("append", stream, "--format", "csv", stdin=subprocess.PIPE)
    process.stdin.write(b"id,x\n0,1\n")
    process.stdin.flush()
    deadline = time.monotonic() + PATIENCE
    while not values(server, stream):
        if time.monotonic() > deadline:
            raise TimedOut("the condition was not met in time")
        time.sleep(0.05)
    _, error = process.communicate(b"1,007\n2,008\n", timeout=PATIENCE)
    assert error.count(b"\n") == 1
    assert error.startswith(b'warning: standard input:3: column "x" holds numbers')
    assert values(server, stream) == column(1, "007", "008")


def test_an_interrupt_appends_the_rows_that_wait_in_the_sample(cli, server, stream):
    process = cli.start("append", stream, "--format", "csv", "--encoding", "latin1", stdin=subprocess.PIPE)
    process.stdin.write(codecs.BOM_UTF8 + table("tea", "cup").encode())
    process.stdin.flush()
    assert b"byte order mark" in process.stderr.readline()  # The command has read the rows.
    process.send_signal(signal.SIGINT)
    process.wait(PATIENCE)
    process.communicate()
    assert values(server, stream) == TEA


def test_a_dry_run_describes_the_input_without_a_server(tmp_path):
    cli = Cli(tmp_path)
    done = append_file(cli, "s", "a.csv", "\n" + table(*["007"] * 7, separator=";"), "--dry-run")
    for line in ("delimiter: ';'", "header: line 2", "id: number", "x: string", '{"id":4,"x":"007"}', "7 records"):
        assert line in done.output
    assert '"id":5' not in done.output
    assert not (tmp_path / "state").exists()
    assert "a.csv:9:" in append_file(cli, "s", "a.csv", table(*"abcdefg", "h,i"), "--dry-run", code=65).error


# Values, keys, headers and shards


def test_arguments_are_appended_with_a_key_headers_and_a_shard(cli, server, name):
    server.create(name, {"shards": 3})
    cli.run("append", name, "--shard", 2, "--value", '{"a":\n1}', "--value", "hello", "--value", "-5", "--value", "007")
    cli.run("append", name, "--shard", 2, "--lines", "--value", "{", "--value", "")
    assert [record["value"] for record in server.read_all(name, 2)] == [{"a": 1}, "hello", -5, "007", "{", ""]
    headers = ["--record-header", "trace=a=b", "--record-header", "from: é"]
    cli.run("append", name, "--value", "1", "--record-key", 'k"', *headers)
    cli.run("append", name, "--key", ".k", *headers, given='{"k":7}\n{"k":"\\u00e9"}\n')
    keyed = {record["key"]: record["headers"] for record in server.read_all(name) if record.get("key")}
    assert keyed == {key: {"trace": "a=b", "from": "é"} for key in ('k"', "7", "é")}


def test_binary_files_are_appended_unchanged(cli, server, stream):
    content = gzip.compress(bytes(range(256))) + b"\x1a"
    append_file(cli, stream, "a.gz", content, "--binary", "--content-type", "application/gzip", "--record-key", "k")
    [record] = server.read_all(stream)
    assert (base64.b64decode(record["value_base64"]), record["key"]) == (content, "k")
    assert "application/gzip" in json.dumps(record)


@pytest.mark.parametrize(("flags", "code", "message"), [
    (["--value", '{"a":'], 65, "--value: invalid JSON"),
    (['{"a":1}'], 66, "use --value"),
    (["--value", "1", "a.csv"], 64, "--value conflicts with file arguments"),
    (["--value", "1", "--record-header", "a"], 64, "NAME=VALUE"),
    (["--value", "1", *(f"--record-header=h{number}=b" for number in range(65))], 64, "The limit is 64"),
    (["--value", "1", "--binary", "--content-type", "é"], 1, "--content-type: "),
    (["--value", "1", "--shard", 9], 3, "shard"),
], ids=lambda value: repr(value)[:60])
def test_errors_name_the_flag(cli, server, stream, flags, code, message):
    error = cli.run("append", stream, *flags, code=code).error
    assert message in error
    assert "/records" not in error
    assert values(server, stream) == []


# Resuming


@pytest.mark.parametrize("changed", ["1.csv", "2.csv"])
def test_a_change_anywhere_in_the_appended_text_prevents_resuming(cli, server, stream, changed):
    cells = ["tea"] * 200
    (cli.home / "1.csv").write_text(table(*cells) + "\x1a")
    (cli.home / "2.csv").write_text(table(*cells, "a,b"))
    cli.run("append", stream, "1.csv", "2.csv", code=65)
    (cli.home / "2.csv").write_text(table(*cells, "b"))
    original = (cli.home / changed).read_text()
    (cli.home / changed).write_text(original.replace("tea", "pot", 1))
    assert f"{changed} has changed" in cli.run("append", stream, "1.csv", "2.csv", code=1).error
    (cli.home / changed).write_text(original)
    cli.run("append", stream, "1.csv", "2.csv")
    assert values(server, stream) == column(*cells) + column(*cells, "b")


def interrupt_in_second_file(cli, stream):
    for name, text in {"a": "1\n", "b": "2\nx\n", "c": "4\n", "d": "5\n"}.items():
        (cli.home / f"{name}.jsonl").write_text(text)
    cli.run("append", stream, "a.jsonl", "b.jsonl", "c.jsonl", code=65)
    (cli.home / "b.jsonl").write_text("2\n3\n")


@pytest.mark.parametrize(("names", "added"), [("ab", [3]), ("abcd", [3, 4, 5]), ("abd", [3, 5]), ("cd", [4, 5])])
def test_a_rerun_can_change_the_files_that_were_not_started(cli, server, stream, names, added):
    interrupt_in_second_file(cli, stream)
    cli.run("append", stream, *(f"{name}.jsonl" for name in names))
    assert values(server, stream) == [1, 2, *added]


def test_a_rerun_that_would_duplicate_records_needs_restart(cli, server, stream):
    interrupt_in_second_file(cli, stream)
    for names in ("b", "ba", "ac", "dab"):
        assert "list these files first" in cli.run("append", stream, *(f"{n}.jsonl" for n in names), code=1).error
    assert values(server, stream) == [1, 2]
    cli.run("append", stream, "b.jsonl", "--restart")
    cli.run("append", stream, "a.jsonl")
    assert values(server, stream) == [1, 2, 2, 3, 1]


def test_a_resumed_table_keeps_its_column_types(cli, server, stream):
    append_file(cli, stream, "a.csv", table("1", "2", "1,200", "3"), code=65)
    done = append_file(cli, stream, "a.csv", table("1", "2", '"1,200"', "3"))
    assert 'column "x" holds numbers' in done.error
    assert values(server, stream) == column(1, 2, "1,200", 3)


def test_a_rejected_resend_does_not_forget_the_batch_in_flight(cli, server, stream):
    """The first attempt may have appended the batch, so the next run must still resend it for deduplication."""
    append_file(cli, stream, "a.jsonl", "1\nx\n", code=65)
    [path] = cli.home.glob("state/millrace/append/*")
    ends = [[0, 4, 3, crc32c(b"1\n2\n"), 2]]
    path.write_text(json.dumps({**json.loads(path.read_text()), "producer": "fenced", "sequence": 0, "ends": ends}))
    server.append(stream, 0, {"Producer-Id": "fenced", "Producer-Epoch": "2", "Producer-Seq": "0"})
    append_file(cli, stream, "a.jsonl", "1\n2\n", code=4)
    assert json.loads(path.read_text()[:4096])["ends"] == ends


def test_a_resume_file_in_another_format_needs_restart(cli, server, stream):
    append_file(cli, stream, "a.jsonl", "1\nx\n", code=65)
    [path] = cli.home.glob("state/millrace/append/*")
    path.write_text(json.dumps({**json.loads(path.read_text()[:4096]), "version": 1}))
    for _ in range(2):  # The rejection must not discard the file.
        error = append_file(cli, stream, "a.jsonl", "1\n2\n", code=1).error
        assert "saved its progress in format 1" in error and "--restart" in error
    assert values(server, stream) == [1]
    cli.run("append", stream, "a.jsonl", "--restart")
    assert values(server, stream) == [1, 1, 2]


def test_a_stored_resume_file_resends_its_batch_unchanged(cli, server, stream):
    """The file is written here, so that a change of its format or of the checksum of the options fails this test."""
    append_file(cli, stream, "a.csv", table("1", "2", "a,b"), "--null", "NA", code=65)
    [path] = cli.home.glob("state/millrace/append/*")
    first, second = table("1", "2").encode(), table("1", "2", "3", "4").encode()
    options = b"\n".join([b"", b"", b"", b"", b"0", b"", b"false", b"4=NA"])
    path.write_text(json.dumps({
        "version": 2, "incarnation": server.get(f"/v1/streams/{stream}").json["incarnation"],
        "options": f"{crc32c(options):x}", "types": "nn", "producer": "stored", "sequence": 0,
        "start": [0, len(first), 4, crc32c(first), 2], "ends": [[0, len(second), 6, crc32c(second), 4]]}))
    producer = {"Producer-Id": "stored", "Producer-Epoch": "1", "Producer-Seq": "0"}
    body = b'{"id":2,"x":3}\n{"id":3,"x":4}\n'
    headers = {"Content-Type": "application/x-ndjson", **producer}
    assert server.request("POST", f"/v1/streams/{stream}/records", body, headers).status == 200
    append_file(cli, stream, "a.csv", table("1", "2", "3", "4", "5"), "--null", "NA")
    assert values(server, stream) == column(1, 2, 3, 4, 5)


# A model


def random_column(rng, count):
    """Returns the values that the records must have. A cell is the text of its value."""
    def words():
        return "w" + "".join(rng.choices('abc é€Ω😀,;|"#\n', k=rng.randrange(12))) + str(rng.random())[2:4] + "z"

    generate = rng.choice([
        lambda _: rng.randrange(-10**6, 10**6),
        lambda _: rng.random() * 10 ** rng.randrange(-9, 20),
        lambda row: f"{rng.randrange(10**4 if row == count - 1 else 10**5):05}",
        lambda row: str(rng.randrange(10**18, 10**19) if row == count - 1 else rng.randrange(1000)),
        lambda _: f"2026-01-{rng.randrange(1, 29):02}",
        lambda _: words()])
    return [None if 0 < row < count - 1 and rng.random() < 0.1 else generate(row) for row in range(count)]


def is_ambiguous(row, separator, width):
    """Returns whether the text of one row could also be several rows, each with the width of the header."""
    lines = [line for line in row.split("\n") if line]
    return len(lines) > 1 and all(line.count(separator) == width - 1 for line in lines)


def random_export(rng, records):
    """Returns a file name, flags, the file's text, the values of its records, and whether a row is ambiguous."""
    kind, newline = rng.choice(["csv", "csv", "tsv", "json", "jsonl", "log"]), rng.choice(["\n", "\r\n", "\r"])
    if kind == "json":
        return "a.json", [], json.dumps(records, indent=1, ensure_ascii=False).replace("\n", newline), records, False
    if kind in ("jsonl", "log"):
        lines = [json.dumps(record, ensure_ascii=False) for record in records]
        text = newline.join(lines) + newline
        return ("a.log", ["--lines"], text, lines, False) if kind == "log" else ("a.jsonl", [], text, records, False)
    separator, padding = "\t" if kind == "tsv" else rng.choice(",;|\t"), [""] * rng.choice([0, 0, 2])
    rows = [list(records[0]), *(list(record.values()) for record in records), *[[""] * len(records[0])] * len(padding)]
    text = rng.choice(["", "", newline, f"sep={separator}{newline}", f"#TYPE Selected.Row{newline}"])
    quoting = rng.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
    has_ambiguous_row = False
    for row in rows:
        line = io.StringIO()
        csv.writer(line, delimiter=separator, quoting=quoting).writerow(row + padding)
        text += line.getvalue().removesuffix("\r\n") + newline
        has_ambiguous_row |= is_ambiguous(line.getvalue(), separator, len(row + padding))
    return f"a.{kind}", [], text.removesuffix(rng.choice(["", newline])), records, has_ambiguous_row


def test_random_exports_are_read_exactly_and_warn_only_if_ambiguous(cli, server, name):
    seed = drawn_seed()
    for number in range(400 if LONG else 30):
        rng = random.Random(f"{seed}-{number}")
        count = rng.choice([1, 2, 5, 60, 300])
        columns = {f"näme {index}": random_column(rng, count) for index in range(rng.randrange(1, 6))}
        records = [{"id": row, **{key: cells[row] for key, cells in columns.items()}} for row in range(count)]
        file, flags, text, expected, has_ambiguous_row = random_export(rng, records)
        content = (text + rng.choice(["", "", "\x1a"])).encode(rng.choice(["utf-8", "utf-8-sig", "utf-16"]))
        content = gzip.compress(content) if rng.random() < 0.2 else content
        stream = f"{name}-{number}"
        if file.endswith("sv") and rng.random() < 0.3:
            done = cli.run("append", stream, "--create", "--format", file[2:], given=content)
        else:
            done = append_file(cli, stream, file, content, "--create", *flags)
        assert values(server, stream) == expected, (seed, number, text[:300])
        allowed = r"(warning: .* lines that look like separate rows; .*\n)?" if has_ambiguous_row else ""
        assert re.fullmatch(allowed, done.error), (seed, number, done.error, text[:300])


@pytest.mark.parametrize("name, content, flags, cause", [
    ("a.csv", b"a\n.5\n.25\n", [], "no digit before the decimal point"),
    ("a.log", "one\r\n".encode("utf-16") + b"four\r\n", ["--lines"], "looks like ASCII")])
def test_ambiguous_input_is_named_in_a_warning(cli, stream, name, content, flags, cause):
    done = append_file(cli, stream, name, content, *flags)
    assert done.error.startswith("warning:") and cause in done.error
