"""The command line gives scripts complete JSON and people a summary, and uses one name for each idea."""

import json
import re

import pytest

from support.cli import Cli
from support.polling import until

pytestmark = pytest.mark.single


@pytest.fixture
def cli(server, tmp_path):
    return Cli(tmp_path, server, NO_COLOR="1")


def document(cli, *arguments):
    return json.loads(cli.run(*arguments, "--json").output)


def screen(cli, *arguments):
    terminal = cli.terminal(*arguments)
    try:
        assert terminal.end() == 0
        return [" ".join(line.split()) for line in terminal.text.splitlines()]
    finally:
        terminal.close()


def test_json_has_what_tables_and_summaries_show(server, cli, stream):
    server.append_lines(stream, range(1200))
    cli.run("subscriptions", "create", stream, "--stream", stream, "--from", "earliest")
    [listed] = document(cli, "subscriptions", "list", "--stream", stream)["items"]
    for subscription in (listed, document(cli, "subscriptions", "show", stream)):
        assert (subscription["lag"], subscription["health"]) == ("1200", "no consumers")
    assert document(cli, "streams", "list", "--prefix", stream)["items"][0]["stats"]["records"] == "1200"
    shown = document(cli, "streams", "show", stream)
    assert (shown["records"], shown["read_by"]) == ("1200", [f"subscription {stream}"])

    assert {"Records 1,200", f"Read by subscription {stream}"} < set(screen(cli, "streams", "show", stream))
    summary = screen(cli, "subscriptions", "show", stream)
    assert summary[:4] == [f"subscription {stream}", "Health no consumers", "State active", "Lag 1,200"]
    assert "status.shards.0.tail 1200" in screen(cli, "subscriptions", "show", stream, "--all")
    assert re.search(r"^status.backlog.records +1200$", cli.run("subscriptions", "show", stream).output, re.M)


def test_the_summary_of_an_inbox_warns_about_its_problems(fresh, tmp_path):
    cli = Cli(tmp_path, fresh().start())
    for name in ("broken", "healthy"):
        cli.run("streams", "create", name)
        cli.run("inboxes", "create", name, "--stream", name, "--scheme", "github")
    cli.run("streams", "delete", "broken")
    until(lambda: "rejects every event" in " ".join(screen(cli, "inboxes", "show", "broken")))
    assert "warning" not in " ".join(screen(cli, "inboxes", "show", "healthy"))


def test_every_resource_command_accepts_json(cli):
    groups = json.loads(cli.run("--experimental-dump-help").output)["command"]["subcommands"]
    resources = {"streams", "subscriptions", "inboxes", "queries", "views", "connectors", "tokens", "tickets"}
    without = [
        (group["commandName"], command["commandName"])
        for group in groups if group["commandName"] in resources for command in group["subcommands"]
        if not any(name["name"] == "json" for flag in command["arguments"] for name in flag.get("names", []))]
    assert without == [("connectors", "install")]


def test_profiles_are_listed_without_their_tokens(server, cli):
    cli.run("profiles", "create", "a", "--url", server.url, "--token", "mr_secret")
    assert document(cli, "profiles", "list")["items"] == [{"name": "a", "url": server.url, "has_token": True}]


def test_tokens_whoami_and_tickets(fresh, tmp_path):
    server = fresh().start()
    server.create("s")
    server.append_lines("s", [{"n": 1}, {"n": 2}])
    cli = Cli(tmp_path, server)
    assert document(cli, "whoami")["authentication"] is False
    root = document(cli, "tokens", "create", "root", "--scope", "admin", "--data", server.directory / "data")
    cli.run("whoami", code=4)
    cli.environment["MILLRACE_TOKEN"] = root.pop("secret")
    assert root.items() <= document(cli, "tokens", "show", "root").items()
    reader = document(cli, "tokens", "create", "reader", "--scope", "streams:read:s")
    caller = document(cli, "whoami", "--token", reader["secret"])
    assert (caller["name"], caller["scopes"], caller["server"]["url"]) == ("reader", ["streams:read:s"], server.url)

    def ticket(*flags):
        return cli.run("tickets", "create", *flags).output.strip().removeprefix(server.url)

    once = ticket("--stream", "s", "--where", "n > 1")
    assert [record["value"] for record in server.get(once).json["records"]] == [{"n": 2}]
    assert server.get(once).status == 401
    cli.run("views", "create", "v", "SELECT sum(n) AS n FROM s", "--from", "earliest")
    session = ticket("--view", "v", "--session", "--expire-after", "1h") + "&fresh=true"
    assert [server.get(session).json["items"][0]["value"] for _ in range(2)] == [{"n": 3}] * 2
    assert server.get(ticket("--sql", "SELECT max(n) FROM s")).json["rows"] == [[2]]
    assert server.get(document(cli, "tickets", "create", "--prefix", "s")["url"]).status == 200
    for kind, name in (("view", "v"), ("stream", "s")):
        assert cli.run("tickets", "create", f"--{kind}", name).error == ""
        assert f"the {kind} typo does not exist" in cli.run("tickets", "create", f"--{kind}", "typo").error
    cli.run("tickets", "create", "--view", "v", "--token", reader["secret"], code=4)
    cli.run("tickets", "create", "--view", "v", "--stream", "s", code=64)


def test_every_secret_is_rotated_by_both_names(fresh, tmp_path):
    server = fresh("--webhook-allow", "127.0.0.0/8").start()
    server.create("s")
    cli = Cli(tmp_path, server)
    cli.run("subscriptions", "create", "a", "--stream", "s", "--webhook", server.url + "/unused")
    inbox = document(cli, "inboxes", "create", "a", "--stream", "s", "--scheme", "github", "--key", ".user.id")
    assert inbox["key_pointer"] == "/user/id"
    cli.environment["MILLRACE_TOKEN"] = cli.run("tokens", "create", "root", "--scope", "admin").output.strip()
    cli.run("tokens", "create", "a", "--scope", "admin")
    assert len({
        document(cli, kind, verb, "a")["secret"]
        for kind in ("subscriptions", "inboxes", "tokens") for verb in ("rotate", "rotate-secret")}) == 6
