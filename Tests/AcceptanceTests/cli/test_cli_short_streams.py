"""Closing, expiry, prefixes and last records on the command line."""

from support.cli import Cli
from support.tokens import Tokens


def test_readers_finish_at_a_closed_end(server, name, tmp_path):
    cli = Cli(tmp_path, server)
    cli.run("streams", "create", name, "--idle-ttl", "1h", "--content-type", "application/json")
    created = server.get(f"/v1/streams/{name}").json
    assert (created["idle_ttl"], created["content_type"]) == ("1h", "application/json")
    cli.run("streams", "change", name, "--idle-ttl", "none")
    assert "idle_ttl" not in server.get(f"/v1/streams/{name}").json
    cli.run("append", name, "--value", "1", "--value", "2", "--record-key", "k", "--close")
    cli.run("streams", "close", name)
    assert cli.run("tail", name, "--values").output == "1\n2\n"
    assert cli.run("streams", "last", name, "k", "--values").output == "2\n"
    for subscription, flags in ((f"{name}.a", ["--values", "--ack"]), (f"{name}.b", ["--exec", "cat; echo"])):
        fields = {"stream": name, "start": "earliest"}
        assert server.request("PUT", f"/v1/subscriptions/{subscription}", fields).status == 201
        assert cli.run("consume", subscription, *flags).output == "1\n2\n"
    assert "closed" in cli.run("append", name, "--value", "3", code=1).error


def test_tail_follows_a_prefix(server, name, tmp_path):
    server.append(f"{name}.a", "a,b", query="?create=true")
    with Cli(tmp_path, server).start("tail", "--prefix", f"{name}.", "--limit", "2") as process:
        assert process.stdout.readline().startswith(f'{{"stream":"{name}.a","shard":0,'.encode())
        server.append(f"{name}.b", 2, query="?create=true")
        assert process.stdout.readline().endswith(b'"value":2}\n')
        assert process.wait() == 0


def test_append_creates_a_stream_with_only_the_create_scope(fresh, tmp_path):
    server = fresh().start()
    tokens = Tokens(server.port, tmp_path / "foreign")
    secret = tokens.make("writer", ["streams:create:job*", "streams:append:job*"])
    Cli(tmp_path, server, MILLRACE_TOKEN=secret).run("append", "job", "--value", "1", "--create", "--idle-ttl", "1h")
    assert tokens.ask("GET", "/v1/streams/job")[2]["idle_ttl"] == "1h"
