"""Output formats, filters and start positions of `millrace read`, `tail` and `consume`."""

import csv
import io
import json
import pathlib
import random

import pytest

from support.cli import Cli
from support.consumers import status, subscribe
from support.server import PATIENCE, Server, drawn_seed

pytestmark = pytest.mark.single
ENVELOPE = {"Content-Type": "application/vnd.millrace.records+json"}


@pytest.fixture
def cli(server: Server, tmp_path: pathlib.Path) -> Cli:
    return Cli(tmp_path, server)


def test_raw_prints_the_original_lines_and_grep_matches_them(server, cli, stream):
    lines = ['ERROR cannot open "C:\\data"', "tab\there ö 😀", "", "nul\0ERROR"]
    server.append_lines(stream, [*lines, {"a": "ERROR"}])
    assert cli.run("read", stream, "--raw").output == "\n".join([*lines, '{"a": "ERROR"}']) + "\n"
    for pattern in ('^ERROR.*data"$', '"C:\\\\data"'):
        assert cli.run("read", stream, "--values", "--grep", pattern).output == json.dumps(lines[0]) + "\n"
    assert cli.run("read", stream, "--raw", "--grep", '^"').output == ""
    assert cli.run("read", stream, "--raw", "--grep", "ERROR$").output == lines[3] + "\n"


def test_random_text_survives_csv_raw_and_templates(server, cli, stream):
    seed = drawn_seed()
    rng = random.Random(seed)

    def text():
        return "".join(rng.choices('=+-@ \t\r\n",;\\aö\u0301😀{}', k=rng.randrange(6)))

    def cell(value):
        return "'" + value if value.lstrip(" ")[:1] in set("=+-@\t\r\n") else value

    records = [{"key": text(), "headers": {"h": text()}, "value": {"s": text(), "n": -n}} for n in range(300)]
    assert server.append(stream, {"records": records}, ENVELOPE).status == 200
    output = cli.run("read", stream, "--columns", "key,headers.h,value.s,value.n,value.none").output
    assert list(csv.reader(io.StringIO(output, newline=""))) == [
        ["key", "headers.h", "value.s", "value.n", "value.none"],
        *([cell(r["key"]), cell(r["headers"]["h"]), cell(r["value"]["s"]), str(r["value"]["n"]), ""] for r in records),
    ], f"seed {seed}"
    assert cli.run("read", stream, "--template", "{{{offset}}}\\t{value.s}").output == "".join(
        f"{{{n}}}\t{r['value']['s']}\n" for n, r in enumerate(records)), f"seed {seed}"


def test_csv_has_default_columns_and_reports_binary_values(server, cli, stream):
    assert cli.run("read", stream, "--csv").output == "shard,offset,timestamp,key,headers,value\n"
    server.append(stream, b"\xff\x00", {"Content-Type": "image/png"}, raw=True)
    done = cli.run("read", stream, "--csv")
    assert done.output.endswith(",,,/wA=\n") and done.error.startswith("warning:")
    for flags in (["--template", "{kye}"], ["--template", "{key"], ["--columns", "total"], ["--csv", "--raw"]):
        assert cli.run("read", stream, *flags, code=64).output == ""


def test_tail_prints_the_last_matching_records(server, cli, name):
    server.create(name, {"shards": 2})
    records = [{"key": "a", "value": f"rare {n}"} for n in range(5)] + [{"key": "b", "value": n} for n in range(3000)]
    assert server.append(name, {"records": records}, ENVELOPE, shard=0).status == 200
    for flags in (["--key", "a"], ["--grep", "^rare"]):
        assert cli.run("tail", name, *flags, "-n", 2, "--limit", 2, "--raw").output == "rare 3\nrare 4\n"
    assert cli.run("tail", name, "--key", "b", "-n", 2, "--limit", 2, "--raw").output == "2998\n2999\n"


def test_start_positions(server, cli, stream):
    server.append_lines(stream, range(30))
    for position, first in (("earliest", 0), ("5", 5), ("-2", 28), ("1w", 0)):
        for command in ("read", "tail"):
            assert cli.run(command, stream, "--from", position, "--limit", 1, "--raw").output == f"{first}\n"
    assert cli.run("read", stream, "--from", "latest").output == ""
    assert "--from" in cli.run("tail", stream, "--from", "soon", code=1).error
    server.create(f"{stream}-wide", {"shards": 3})
    for command in ("read", "tail"):
        assert "an offset requires --shard" in cli.run(command, f"{stream}-wide", "--from", 5, code=1).error


def test_consume_prints_and_acknowledges(server, cli, stream):
    server.append_lines(stream, range(250))
    first = cli.run("consume", stream, "--stream", stream, "--limit", 120, "--raw", "--ack")
    rest = cli.run("consume", stream, "--until-empty", "--ack")
    values = first.output.split() + [str(json.loads(line)["value"]) for line in rest.output.splitlines()]
    assert values == [str(n) for n in range(250)] and len(first.output.split()) == 120
    assert server.get(f"/v1/subscriptions/{stream}").json["status"]["backlog"]["records"] == "0"


def test_consume_into_a_pipe_requires_ack_and_pulls_nothing_without_it(server, cli, stream):
    server.append_lines(stream, range(3))
    subscribe(server, stream, stream)
    refused = cli.run("consume", stream, "--until-empty", code=64)
    assert refused.output == "" and all(choice in refused.error for choice in ("--ack", "--exec", "millrace read"))
    cli.run("consume", f"{stream}-new", "--stream", stream, "--until-empty", code=64)
    assert server.get(f"/v1/subscriptions/{stream}-new").status == 404
    with open(cli.home / "out", "wb") as file, cli.start("consume", stream, "--limit", 3, stdout=file) as process:
        assert process.wait(PATIENCE) == 0
    assert [json.loads(line)["value"] for line in (cli.home / "out").read_text().splitlines()] == [0, 1, 2]
    counts = status(server, stream)["counts"]
    assert (counts["acked"], counts["redeliveries"]) == ("3", "0")


def test_consume_does_not_acknowledge_what_it_cannot_write(server, cli, stream):
    server.append_lines(stream, range(3))
    with open("/dev/full", "wb") as full, cli.start("consume", stream, "--stream", stream, stdout=full) as process:
        assert process.wait() == 1
    assert server.get(f"/v1/subscriptions/{stream}").json["status"]["backlog"]["records"] == "3"


@pytest.mark.parametrize(("arguments", "flag"), [
    (["read", "S", "-i"], "--ignore-case"),
    (["read", "S", "--cacert", "ca.pem"], "--cacert"),
    (["consume", "S", "--stream", "S", "--until-empty", "--ack", "--parallel", 2], "--parallel"),
    (["consume", "S", "--stream", "S", "--until-empty", "--exec", "true", "--raw"], "--raw"),
])
def test_a_flag_that_does_not_apply_gives_a_warning(cli, stream, arguments, flag):
    assert f"warning: {flag} is ignored" in cli.run(*(stream if one == "S" else one for one in arguments)).error
