"""Statistics, confirmations, aliases, profiles and backups in the management commands."""

import bz2
import gzip
import json
import lzma
import os
import pathlib
import subprocess

import pytest

from support.cli import Cli
from support.offline import loopback_only
from support.polling import until
from support.receiver import Receiver
from support.server import Server

pytestmark = pytest.mark.single


@pytest.fixture
def cli(server: Server, tmp_path: pathlib.Path) -> Cli:
    return Cli(tmp_path, server)


def test_lists_and_status_show_size_lag_and_health(fresh, tmp_path):
    server = fresh("--webhook-allow", "127.0.0.0/8").start()
    cli = Cli(tmp_path, server)
    for n in range(10):
        server.create(f"s{n}", {"shards": 2})
        server.append_lines(f"s{n}", range(n + 1))
    title, *rows = (line.split() for line in cli.run("streams", "ls").output.splitlines())
    assert title[-2:] == ["RECORDS", "SIZE"] and [row[6] for row in rows] == [str(n + 1) for n in range(10)]
    cli.run("subscriptions", "create", "idle", "--stream", "s4")
    with Receiver(lambda post: 500) as receiver:
        cli.run("subscriptions", "create", "hook", "--stream", "s0", "--webhook", receiver.url)
        receiver.wait_posts(1)
        failed = cli.run("subscriptions", "test", "hook", code=1)
        assert "failed" in failed.output and "500" in failed.error
        hook, idle = cli.run("subscriptions", "ls").output.splitlines()[1:]
        assert "consecutive failure" in hook and idle.split()[-3:] == ["5", "no", "consumers"]
        until(lambda: "! subscription hook: " in cli.run("status").output)
        assert "millrace problems" in cli.run("status").output
        status = json.loads(cli.run("status", "--json").output)
    assert (status["ready"], status["streams"], status["records"], status["lag"]) == (True, 10, "55", "6")
    [problem] = status["problems"]
    assert problem.startswith("subscription hook: ") and "webhook endpoint" in problem
    server.kill()
    cli.run("status", code=2)


def test_aliases_and_units(cli, name):
    cli.run("streams", "create", name, "--keep", "1w", "--keep-bytes", "10GB")
    assert json.loads(cli.run("streams", "info", name, "--json").output)["retention"] == {
        "age": "7d", "bytes": "10000000000"}
    changed = cli.run("streams", "update", name, "--keep", "1h30m", "--keep-bytes", "1.5gib", "--json")
    assert json.loads(changed.output)["retention"] == {"age": "90m", "bytes": str(3 << 29)}
    assert "--keep" in cli.run("streams", "update", name, "--keep", "7", code=1).error
    assert "Unknown option" in cli.run("streams", "ls", "--nothing", code=64).error
    created = cli.run("subscriptions", "create", name, "--stream", name, "--start", "latest", "--json")
    assert json.loads(created.output)["start"] == "tail"
    cli.run("subscriptions", "seek", name, "--to", "latest")
    cli.run("subscriptions", "rm", name, "--force")
    cli.run("streams", "rm", name)


@pytest.mark.parametrize(("arguments", "reply", "is_kept"), [
    (["delete"], "\n", True), (["delete"], "y\n", False), (["delete", "--yes"], None, False),
    (["trim", "--before", "tail"], "n\n", True),
])
def test_deleting_asks_in_a_terminal(server, cli, stream, arguments, reply, is_kept):
    server.append(stream, 1)
    terminal = cli.terminal("streams", *arguments, stream)
    try:
        if reply:
            terminal.read("[y/N]")
            terminal.type(reply)
        assert terminal.end() == int(is_kept)
    finally:
        terminal.close()
    assert bool(server.read(stream).json.get("records")) == is_kept


def test_tokens_and_cluster_commands_use_the_default_profile(fresh, tmp_path):
    server = fresh().start()
    home = tmp_path / "home"
    home.mkdir()
    cli = Cli(home)
    local = cli.run("tokens", "create", "root", "--scope", "admin", "--data", server.directory / "data")
    assert str((server.directory / "data").resolve()) in local.error
    cli.run("profiles", "set", "default", "--url", server.url, "--token", local.output.strip())
    created = cli.run("tokens", "create", "ci", "--scope", "streams:read:*")
    assert server.url in created.error and not (home / "data").exists()
    assert "never" in cli.run("tokens", "ls").output
    cli.run("status", "--token", created.output.strip())
    assert "No problems found." in cli.run("cluster", "status").output
    for arguments, code in (
            (["tokens", "create", "ci", "--scope", "admin"], 1), (["streams", "ls", "--url", server.url], 4),
            (["cluster", "status", "--url", server.url], 2), (["cluster", "drain", "none"], 1),
            (["tokens", "rm", "root"], 1)):
        error = cli.run(*arguments, code=code).error
        assert not any(word in error for word in ("If-None-Match", "Authorization", "/v1/", "?force")), error


@pytest.mark.tools("ip")
def test_tokens_create_in_another_directory_prints_no_token_that_the_default_server_rejects(tmp_path):
    # The default port is certain to be free only in a network of the test's own.
    with loopback_only():
        create = ("tokens", "create", "--scope", "admin")
        home, elsewhere = Cli(tmp_path / "home"), Cli(tmp_path / "elsewhere")
        for cli in (home, elsewhere):
            cli.home.mkdir()
        first = home.run(*create)
        assert "next starts" in first.error
        server = Server(home.home)
        server.port = 8420
        with server:
            refused = elsewhere.run(*create, code=1)
            assert not refused.output and "--data" in refused.error and "--url http://localhost:8420" in refused.error
            remote = elsewhere.run(*create, variables={"MILLRACE_TOKEN": first.output.strip()})
            assert not (elsewhere.home / "data").exists()
            for created in (remote, home.run(*create)):
                elsewhere.run("tokens", "list", "--token", created.output.strip())
            assert "next starts" in elsewhere.run(*create, "--data", "./data").error


def test_backups_go_through_pipes_and_links_and_come_back_compressed(fresh, tmp_path):
    server = fresh().start()
    server.create("s")
    cli = Cli(tmp_path, server)
    os.mkfifo(tmp_path / "pipe")
    with cli.start("backup", "pipe") as process:
        archive = (tmp_path / "pipe").read_bytes()
    assert process.returncode == 0 and (tmp_path / "pipe").is_fifo()
    (tmp_path / "link").symlink_to("target.tar")
    for _ in ("dangling", "existing"):
        cli.run("backup", "link")
        assert (tmp_path / "link").is_symlink() and (tmp_path / "target.tar").stat().st_size > 0
    with cli.start("backup", "/dev/stdout", stderr=subprocess.DEVNULL) as process:
        cli.run("restore", "-", "--data", "piped", given=process.stdout.read())
    packed = gzip.compress(archive, 1)
    (tmp_path / "a.gz").write_bytes(packed)
    cli.run("restore", "a.gz", "--data", "from-file")
    cli.run("restore", "-", "--data", "from-pipe", given=packed)
    for given, cause in (
            (packed[:len(packed) // 2], "truncated"), (packed[:2] + b"x" * 99, "gzip data is corrupt"),
            (lzma.compress(b"a"), "xz -dc"), (bz2.compress(b"a"), "bzip2 -dc"), (b"\x28\xb5\x2f\xfd", "zstd -dc")):
        assert cause in cli.run("restore", "-", "--data", "bad", given=given, code=1).error
        assert not (tmp_path / "bad").exists()
