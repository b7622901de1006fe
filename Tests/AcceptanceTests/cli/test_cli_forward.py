"""`millrace forward`: what a webhook gets, posted from the developer's own machine."""

import pathlib
import signal
import subprocess
from collections.abc import Iterator

import pytest

from support.cli import Cli
from support.receiver import SECRET, Hook, Receiver
from support.server import Server

OWN_OF_EACH_SENDER = {"webhook-id", "webhook-timestamp", "webhook-signature", "user-agent", "host", "accept"}


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as running:
        yield running


@pytest.fixture
def cli(hook_server: Server, tmp_path: pathlib.Path) -> Cli:
    return Cli(tmp_path, hook_server)


def subscribe(server: Server, name: str) -> None:
    server.create(name)
    assert server.request("PUT", f"/v1/subscriptions/{name}", {"stream": name}).status == 201


@pytest.mark.parametrize("form", ["record", "cloudevents", "batch"])
def test_requests_are_those_of_the_webhook(hook, cli: Cli, receiver: Receiver, form: str) -> None:
    one: Hook = hook(format=form, headers={"x-env": "prod"}, batch={"max_records": 1, "linger": "0ms"})
    record = {"key": "Wörd %", "headers": {"trace": "a", "traceparent": "b", "odd": "ö"}, "value": {"n": 1.50}}
    one.server.append(one.name, {"records": [record]}, {"Content-Type": "application/vnd.millrace.records+json"})
    one.server.append(one.name, b"a,b\n1,2", {"Content-Type": "text/csv"}, raw=True)
    one.server.append(one.name, b'{"b":2}', {
        "Content-Type": "application/json", "ce-specversion": "1.0", "ce-id": "B%201", "ce-source": "/mine",
        "ce-type": "t.y"}, raw=True)
    one.server.append(
        one.name, {"specversion": "1.0", "id": "A", "source": "/m", "type": "t", "data": [1]},
        {"Content-Type": "application/cloudevents+json"})
    done = cli.run(
        "forward", one.name, "--to", receiver.url, "--secret", SECRET, "--since", "1h", "--limit", 4)
    assert done.output.count("  204  ") == 4 and SECRET in done.output
    assert not receiver.unsigned
    by_server = {post.place: post for post in one.receiver.wait_accepted(4)}
    by_command = {post.place: post for post in receiver.accepted}
    assert len(by_command) == 4 and by_command.keys() == by_server.keys()
    for place, post in by_server.items():
        other = by_command[place]
        assert other.body == post.body
        assert {name: value for name, value in other.headers.items() if name not in OWN_OF_EACH_SENDER} == {
            name: value for name, value in post.headers.items() if name not in OWN_OF_EACH_SENDER}


def test_new_records_come_signed_by_the_secret_that_it_prints(
        hook_server: Server, cli: Cli, receiver: Receiver, name: str) -> None:
    subscribe(hook_server, name)
    hook_server.append(name, "before")
    running = cli.start("forward", name, "--to", receiver.url, stderr=subprocess.DEVNULL)
    try:
        assert running.stdout
        running.stdout.readline()
        receiver.secrets = [running.stdout.readline().decode().split()[-1]]
        # It may not yet be listening; from the first that comes on, none is missing.
        count = 0
        while not receiver.posts:
            hook_server.append(name, count)
            count += 1
        hook_server.append(name, "last")
        # Records without a key overtake each other.
        receiver.wait(lambda r: (places := {post.place[1] for post in r.accepted})
                      and places >= set(range(min(places), count + 2)))
        offsets = [post.place[1] for post in receiver.accepted]
        assert sorted(offsets) == list(range(min(offsets), count + 2)) and min(offsets) > 0
        assert not receiver.unsigned
    finally:
        running.send_signal(signal.SIGKILL)
        running.communicate()
    shown = [item["name"] for item in hook_server.get(f"/v1/subscriptions?stream={name}").json["items"]]
    assert shown == [name], "nothing of the command's stays on the server"
    backlog = hook_server.get(f"/v1/subscriptions/{name}").json["status"]["backlog"]
    assert int(backlog["records"]) == count + 2, "the subscription itself lost nothing"


def test_failures_are_tried_again_in_the_order_of_keys(hook_server: Server, cli: Cli, name: str) -> None:
    subscribe(hook_server, name)
    for n in range(3):
        hook_server.append(name, n, {"Record-Key": "k"})
    hook_server.append(name, "other")
    answers = {0: [500, 204], 1: [410, 410, 410]}

    def respond(post) -> int:
        left = answers.get(post.json)
        return left.pop(0) if left else 204

    with Receiver(respond) as receiver:
        done = cli.run("forward", name, "--to", receiver.url, "--secret", SECRET, "--since", "1h",
                       "--limit", 4, "--attempts", 2)
    assert [post.json for post in receiver.posts if post.key] == [0, 0, 1, 1, 2]
    assert [post.headers["millrace-delivery"] for post in receiver.posts if post.key] == ["1", "2", "1", "2", "1"]
    assert len({post.id for post in receiver.posts}) == 4
    assert "retrying in" in done.output and "skipped after the last attempt" in done.output


def test_a_receiver_that_is_not_there_yet_loses_nothing(hook_server: Server, cli: Cli, name: str) -> None:
    subscribe(hook_server, name)
    hook_server.append(name, 1)
    receiver = Receiver().start()
    receiver.stop()
    running = cli.start(
        "forward", name, "--to", receiver.url, "--secret", SECRET, "--since", "1h", "--limit", 1, "--attempts", 1)
    assert running.stdout
    while b"retrying in" not in running.stdout.readline():
        pass
    with receiver:
        output, _ = running.communicate()
        assert b"  204  " in output and running.returncode == 0 and len(receiver.accepted) == 1


@pytest.mark.parametrize(("flags", "code", "words"), [
    (("--to", "ftp://localhost/"), 64, "http://localhost:3000/hook"),
    (("--to", "localhost:1", "--secret", "whsec_short"), 64, "24 to 64"),
    (("--to", "localhost:1"), 3, 'subscription "none" does not exist'),
])
def test_what_is_wrong_is_said_with_the_way_out(cli: Cli, flags: tuple[str, ...], code: int, words: str) -> None:
    assert words in cli.run("forward", "none", *flags, code=code).error
