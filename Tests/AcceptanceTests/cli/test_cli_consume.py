"""`millrace consume`: a command for each message, settled by how it ends."""

import json
import os
import pathlib
import random
import signal
import subprocess

import pytest

from support.cli import Cli
from support.polling import until
from support.server import PATIENCE, Server, drawn_seed


@pytest.fixture
def cli(server: Server, tmp_path: pathlib.Path) -> Cli:
    return Cli(tmp_path, server)


def written(path: pathlib.Path) -> list[str]:
    return path.read_text().splitlines() if path.exists() else []


def subscribe(server: Server, name: str, **fields: object) -> None:
    answer = server.request("PUT", f"/v1/subscriptions/{name}", {"stream": name, **fields})
    assert answer.status == 201, answer


def status(server: Server, name: str) -> dict:
    return server.get(f"/v1/subscriptions/{name}").json["status"]


def test_a_command_gets_the_value_and_facts_that_no_shell_reads(server: Server, cli: Cli, stream: str) -> None:
    key = '$(touch stolen) `touch stolen` "; touch stolen; \''
    body = json.dumps({"records": [{"key": key, "headers": {"a": "b"}, "value": {"n": "$HOME"}}]})
    server.append(stream, body, {"Content-Type": "application/vnd.millrace.records+json"}, raw=True)
    script = 'cat; echo; printf "%s\\n" "$MILLRACE_KEY" "$MILLRACE_HEADERS" ' \
        '"$MILLRACE_STREAM $MILLRACE_SHARD $MILLRACE_OFFSET $MILLRACE_DELIVERY $MILLRACE_CONTENT_TYPE"'
    done = cli.run("consume", stream, "--stream", stream, "--exec", script, "--until-empty")
    assert done.output.splitlines() == ['{"n": "$HOME"}', key, '{"a":"b"}', f"{stream} 0 0 1 application/json"]
    assert not (cli.home / "stolen").exists()
    assert status(server, stream)["backlog"]["records"] == "0"


def test_the_whole_record_on_request(server: Server, cli: Cli, stream: str) -> None:
    server.append(stream, [1], {"Record-Key": "k"})
    done = cli.run("consume", stream, "--stream", stream, "--exec", "cat", "--record", "--limit", 1)
    assert json.loads(done.output) == server.read(stream).json["records"][0]


def test_what_fails_comes_again_and_what_is_refused_never(server: Server, cli: Cli, name: str) -> None:
    server.create(name)
    server.create(f"{name}.dead")
    subscribe(server, name, backoff=["0s"], dead_letter={"stream": f"{name}.dead"})
    for value in "good", "late", "never":
        server.append(name, value)
    script = 'case "$(cat)$MILLRACE_DELIVERY" in *late*1|*late*2) exit 3;; *never*) exit 65;; esac'
    done = cli.run("consume", name, "--exec", script, "--until-empty")
    assert done.error.count("exited with code 3") == 2 and "dead-lettering it" in done.error
    dead, = server.read(f"{name}.dead").json["records"]
    assert dead["value"] == "never" and "65" in json.dumps(dead["headers"])


def test_keys_stay_in_order_while_others_go_on(server: Server, cli: Cli, stream: str) -> None:
    for n in range(4):
        for key in "ab":
            server.append(stream, n, {"Record-Key": key})
    # Each first one waits for the other's: only side by side can they end.
    script = 'n=$(cat); touch "$MILLRACE_KEY$n"; if [ $n = 0 ]; then while [ ! -e a0 ] || [ ! -e b0 ]; do ' \
        'sleep 0.01; done; fi; echo "$MILLRACE_KEY $n" >> log'
    cli.run("consume", stream, "--stream", stream, "--exec", script, "--parallel", 4, "--until-empty")
    log = written(cli.home / "log")
    for key in "ab":
        assert [line for line in log if line[0] == key] == [f"{key} {n}" for n in range(4)]


def test_nobody_else_gets_it_while_the_command_runs(server: Server, cli: Cli, name: str) -> None:
    server.create(name)
    subscribe(server, name, ack_deadline="1s", backoff=[])
    server.append(name, 1)
    cli.run("consume", name, "--exec", "echo began >> log; sleep 3", "--parallel", 2, "--until-empty")
    assert written(cli.home / "log") == ["began"]


def test_a_command_that_hangs_is_ended_with_all_that_it_started(server: Server, cli: Cli, stream: str) -> None:
    server.append(stream, 1)
    script = 'if [ $MILLRACE_DELIVERY = 1 ]; then sleep 1000 & echo $! > pid; wait; fi'
    done = cli.run("consume", stream, "--stream", stream, "--exec", script, "--timeout", "1s", "--until-empty")
    assert "--timeout" in done.error
    pid = int((cli.home / "pid").read_text())
    until(lambda: not pathlib.Path(f"/proc/{pid}/cmdline").exists() or not pathlib.Path(
        f"/proc/{pid}/cmdline").read_bytes(), "what it started")


def test_large_records_and_floods_of_output(server: Server, cli: Cli, stream: str) -> None:
    value = "x" * 500_000
    server.append(stream, value)
    server.append(stream, value)
    done = cli.run(
        "consume", stream, "--stream", stream, "--until-empty", "--exec",
        'if [ $MILLRACE_OFFSET = 0 ]; then true; else wc -c; yes | head -c 20000000; fi')
    assert done.output.split(maxsplit=1)[0] == str(len(value) + 2) and len(done.output) > 20_000_000


@pytest.mark.parametrize("by", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_waits_for_what_runs(server: Server, cli: Cli, stream: str, by: signal.Signals) -> None:
    server.append_lines(stream, [1, 2])
    running = cli.start(
        "consume", stream, "--stream", stream, "--exec",
        "echo began >> log; while [ ! -e go ]; do sleep 0.01; done; echo ended >> log")
    until(lambda: written(cli.home / "log"))
    running.send_signal(by)
    assert running.stderr
    while b"waiting for 1 command" not in running.stderr.readline():
        pass
    (cli.home / "go").touch()
    running.communicate()
    assert running.returncode == -by and written(cli.home / "log") == ["began", "ended"]
    assert status(server, stream)["backlog"]["records"] == "1"


def test_a_second_signal_ends_at_once(server: Server, cli: Cli, stream: str) -> None:
    server.append(stream, 1)
    running = cli.start("consume", stream, "--stream", stream, "--exec", "echo $$ > pid; exec sleep 1000")
    until(lambda: written(cli.home / "pid"))
    running.send_signal(signal.SIGINT)
    assert running.stderr
    while b"interrupt again" not in running.stderr.readline():
        pass
    running.send_signal(signal.SIGINT)
    running.communicate()
    assert running.returncode == 128 + signal.SIGINT
    pid = int(written(cli.home / "pid")[0])

    def is_gone() -> bool:
        try:
            return pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
        except OSError:
            return True

    until(is_gone, "the command to end")


def test_nothing_is_taken_for_a_reader_that_has_gone(server: Server, cli: Cli, name: str) -> None:
    server.create(name)
    subscribe(server, name, backoff=["0s"], max_deliveries=2)
    server.append_lines(name, range(5))
    with cli.start("consume", name, "--exec", "cat; echo") as running:  # | head -1
        assert running.stdout and running.stdout.readline() == b"0\n"
        running.stdout.close()
    assert running.returncode == -signal.SIGPIPE
    left = int(status(server, name)["backlog"]["records"])
    assert left >= 3 and status(server, name)["counts"]["dropped"] == "0"


def test_what_is_wrong_is_said_with_the_way_out(server: Server, cli: Cli, stream: str) -> None:
    missing = cli.run("consume", f"{stream}-none", "--exec", "true", code=3)
    assert "--stream" in missing.error
    server.append(stream, 1)
    typo = cli.run("consume", stream, "--stream", stream, "--exec", "./no-such-file", code=1)
    assert "cannot run the command" in typo.error
    assert status(server, stream)["backlog"]["records"] == "1"
    other = cli.run("consume", stream, "--stream", "other", "--exec", "true", code=1)
    assert f'reads stream "{stream}"' in other.error
    assert "--parallel" in cli.run("consume", stream, "--exec", "true", "--parallel", 0, code=64).error


def test_each_record_is_worked_on_once_while_the_server_is_killed(fresh, tmp_path: pathlib.Path) -> None:
    """Random keys, kills and restarts, against what was appended."""
    seed = drawn_seed()
    chance = random.Random(seed)
    server = fresh().start()
    server.create("orders", {"shards": 2})
    subscribe(server, "orders", backoff=["0s"], ack_deadline="5m")
    model: dict[str, list[str]] = {}
    cli = Cli(tmp_path, server)
    log = tmp_path / "log"
    running = cli.start(
        "consume", "orders", "--parallel", 3, "--exec", 'echo "$MILLRACE_KEY $(cat)" >> log',
        stderr=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
    try:
        count = 0
        for _ in range(3):
            records = []
            for _ in range(chance.randrange(10, 40)):
                key = f"k{chance.randrange(5)}"
                model.setdefault(key, []).append(str(count))
                records.append({"key": key, "value": count})
                count += 1
            answer = server.append("orders", json.dumps({"records": records}), {
                "Content-Type": "application/vnd.millrace.records+json"}, raw=True)
            assert answer.status == 200, answer
            # One at least: a consumer that finds no server when it starts says so, and ends.
            some = chance.randrange(1, count)
            until(lambda: len(written(log)) >= some, f"{some} records, seed {seed}")
            server.kill()
            server.start()
        until(lambda: len(written(log)) >= count, f"all {count} records, seed {seed}")
        until(lambda: status(server, "orders")["backlog"]["records"] == "0", f"all to be settled, seed {seed}")
    finally:
        running.send_signal(signal.SIGTERM)
        running.wait()
    done: dict[str, list[str]] = {}
    for line in written(log):
        key, value = line.split()
        done.setdefault(key, []).append(value)
    assert done == model, f"seed {seed}"


def test_records_are_not_acknowledged_if_standard_output_is_closed(server: Server, stream: str, tmp_path: pathlib.Path):
    server.append(stream, 1)
    process = Cli(tmp_path, server).start(
        "consume", stream, "--stream", stream, "--until-empty", preexec_fn=lambda: os.close(1))
    assert b"cannot write to standard output" in process.communicate(timeout=PATIENCE)[1]
    assert process.returncode == 1
