"""`millrace streams|subscriptions|connectors|tokens …`: tables for people, JSON for scripts."""

import json
import pathlib

import pytest

from support.cli import Cli
from support.connectors import ConnectorServer
from support.receiver import Receiver
from support.server import Server

pytestmark = pytest.mark.single


@pytest.fixture
def cli(server: Server, tmp_path: pathlib.Path) -> Cli:
    return Cli(tmp_path, server)


def rows(text: str) -> list[list[str]]:
    """The cells of a table below its titles."""
    return [line.split() for line in text.splitlines()[1:]]


def test_streams(cli, server, name):
    shown = cli.run("streams", "create", name, "--shards", 2, "--keep", "30d", "--label", "team=a", "--label", "b=c")
    assert "retention.age    30d\n" in shown.output
    cli.run("streams", "create", name, "--shards", 2)
    assert "shards" in cli.run("streams", "create", name, "--shards", 3, code=1).error
    assert rows(cli.run("streams", "list", "--prefix", name).output)[0][:4] == [name, "2", "30d", "unlimited"]
    cli.run("streams", "change", name, "--keep", "none", "--keep-bytes", "1GiB", "--label", "team=")
    stream = json.loads(cli.run("streams", "show", name, "--json").output)
    assert stream["retention"] == {"age": None, "bytes": str(1 << 30)} and stream["labels"] == {"b": "c"}
    server.append_lines(name, [1, 2, 3], shard=1)
    assert [row[:3] for row in rows(cli.run("streams", "shards", name).output)] == [["0", "0", "0"], ["1", "0", "3"]]
    assert "earliest  2\n" in cli.run("streams", "trim", name, "--shard", 1, "--before", 2).output
    cli.run("streams", "trim", name, "--before", "tail")
    assert rows(cli.run("streams", "shards", name).output)[1][1] == "3"
    cli.run("subscriptions", "create", f"{name}-a", "--stream", name)
    refused = cli.run("streams", "delete", name, code=1).error
    assert f"{name}-a" in refused and "--force" in refused
    assert cli.run("streams", "delete", name, "--force").output == f"Deleted stream {name}\n"
    absent = cli.run("streams", "show", name, code=3).error
    assert "millrace streams list" in absent and "/v1/" not in absent
    empty = cli.run("streams", "list", "--prefix", name)
    assert empty.output == "" and "millrace streams create" in empty.error


def test_lists_are_whole(cli, name):
    for number in range(3):
        cli.run("streams", "create", f"{name}-{number}")
    document = json.loads(cli.run("streams", "list", "--prefix", f"{name}-", "--json").output)
    assert [item["name"] for item in document["items"]] == [f"{name}-{number}" for number in range(3)]
    assert len(rows(cli.run("streams", "--prefix", f"{name}-").output)) == 3
    assert document["next_page_token"] is None


def test_subscriptions(cli, server, name):
    server.create(name)
    server.create(f"{name}.dead")
    server.append_lines(name, list(range(5)))
    made = json.loads(cli.run(
        "subscriptions", "create", name, "--stream", name, "--ordering", "none", "--max-deliveries", 1,
        "--dead-letter", f"{name}.dead", "--settings", '{"backoff":["0s"]}', "--json").output)
    assert (made["ordering"], made["backoff"], made["dead_letter"]) == ("none", ["0s"], {"stream": f"{name}.dead"})
    assert rows(cli.run("subscriptions", "list", "--stream", name).output) == [
        [name, name, "active", "none", "pull", "5", "no", "consumers"]]
    cli.run("subscriptions", "change", name, "--max-in-flight", 7, "--dead-letter", "none")
    shown = json.loads(cli.run("subscriptions", "show", name, "--json").output)
    assert (shown["max_in_flight"], shown["dead_letter"]) == (7, None)

    pull = {"max_messages": 2, "consumer": "w"}
    messages = server.request("POST", f"/v1/subscriptions/{name}:pull", pull).json["messages"]
    assert [row[:2] for row in rows(cli.run("subscriptions", "in-flight", name).output)] == [["0", "0"], ["0", "1"]]
    assert rows(cli.run("subscriptions", "consumers", name).output)[0][0] == "w"
    nak = {"nak": [{"ack_id": message["ack_id"]} for message in messages]}
    assert server.request("POST", f"/v1/subscriptions/{name}:ack", nak).status == 200
    assert len(rows(cli.run("subscriptions", "dead-letters", name).output)) == 2
    replayed = rows(cli.run("subscriptions", "replay", name, "--failed").output)
    assert len(replayed) == 1
    assert rows(cli.run("subscriptions", "seek", name, "--to", "0=4").output) == [["0", "4"]]
    assert rows(cli.run("subscriptions", "seek", name, "--to", "1h").output) == [["0", "0"]]
    cli.run("subscriptions", "replay", name, code=64)
    assert "paused" in cli.run("subscriptions", "pause", name).output
    assert "active" in cli.run("subscriptions", "resume", name).output
    cli.run("subscriptions", "test", name, code=1)
    cli.run("subscriptions", "delete", name)
    cli.run("subscriptions", "show", name, code=3)


def test_webhooks(hook_server, tmp_path, name):
    cli = Cli(tmp_path, hook_server)
    hook_server.create(name)
    with Receiver() as receiver:
        made = json.loads(cli.run(
            "subscriptions", "create", name, "--stream", name, "--webhook", receiver.url, "--concurrency", 2,
            "--header", "x-env=test", "--json").output)
        assert made["delivery"]["headers"] == {"x-env": "test"} and made["delivery"]["secret"].startswith("whsec_")
        assert "succeeded" in cli.run("subscriptions", "test", name).output
        attempt = rows(cli.run("subscriptions", "attempts", name).output)[0]
        assert attempt[2:4] == ["succeeded", "204"]
        assert "whsec_" in cli.run("subscriptions", "rotate-secret", name, "--expire-after", "1h").output
        cli.run("subscriptions", "change", name, "--header", "x-env=")
        assert json.loads(cli.run("subscriptions", "show", name, "--json").output)["delivery"]["headers"] == {}
        cli.run("subscriptions", "delete", name)


def test_connectors(tmp_path):
    with ConnectorServer(kinds=["source-odd"]) as server:
        cli = Cli(tmp_path, server)
        server.create("s")
        assert rows(cli.run("connectors", "types").output) == [["source-odd", "source"]]
        assert "connectionSpecification" in cli.run("connectors", "type", "source-odd", "--json").output
        (tmp_path / "config.json").write_text("{}")
        cli.run("connectors", "check", "source-odd", "--config", "@config.json", code=None)
        assert "streams" in json.loads(cli.run("connectors", "discover", "source-odd", "--config", "{}").output)
        cli.run("connectors", "create", "a", "--type", "none", "--read", "a=s", code=3)
        assert rows(cli.run("connectors", "list").output) == []


def test_tokens(fresh, tmp_path):
    server = fresh().start()
    cli = Cli(tmp_path, server)
    first = cli.run("tokens", "create", "--id", "root", "--scope", "admin")
    admin = {"MILLRACE_TOKEN": first.output.strip()}
    assert first.output.startswith("mr_") and "Token root was created and is now valid" in first.error
    assert "MILLRACE_TOKEN" in cli.run("tokens", "list", code=4).error
    second = cli.run(
        "tokens", "create", "ci", "--scope", "streams:append:a", "--expire-after", "1h", variables=admin)
    reader = {"MILLRACE_TOKEN": second.output.strip()}
    cli.run("tokens", "create", "--id", "ci", "--scope", "admin", variables=admin, code=1)
    assert "streams:manage" in cli.run("streams", "create", "a", variables=reader, code=4).error
    cli.run("tokens", "change", "ci", "--scope", "streams:manage:a", "--expire-after", "none", variables=admin)
    cli.run("streams", "create", "a", variables=reader)
    shown = json.loads(cli.run("tokens", "show", "ci", "--json", variables=admin).output)
    assert shown["scopes"] == ["streams:manage:a"] and shown["expires_at"] is None
    assert [row[0] for row in rows(cli.run("tokens", "list", variables=admin).output)] == ["ci", "root"]
    rotated = cli.run("tokens", "rotate", "ci", "--expire-after", "0s", variables=admin).output.strip()
    cli.run("streams", "show", "a", variables=reader, code=4)
    cli.run("streams", "show", "a", variables={"MILLRACE_TOKEN": rotated})
    cli.run("tokens", "delete", "ci", variables=admin)
    cli.run("tokens", "delete", "root", variables=admin, code=1)
    cli.run("tokens", "delete", "root", "--disable-authentication", variables=admin)


def test_a_mistyped_command_names_the_nearest(cli):
    assert "Did you mean 'streams'?" in cli.run("stream", "list", code=64).error
    assert "Did you mean 'append'?" in cli.run("publish", "a", code=64).error
    assert "Did you mean 'create'?" in cli.run("streams", "crate", "a", code=64).error
