"""No secret of a configuration is in any answer, log or file; and what a connector leaves behind: nothing."""

import base64
import os
import pathlib
import random
import secrets
import stat

import pytest

from support.connectors import ConnectorServer
from support.polling import poll, until
from support.server import LONG, files_under

CYCLES = 50 if LONG else 15


@pytest.fixture
def server(tmp_path):
    with ConnectorServer(tmp_path / "server", environment={"KEY_OF_THE_SERVER": "not for others"}) as running:
        yield running


def files(server):
    """Everything in the data directory."""
    return {path for path in files_under(server.directory / "data") if path.is_file()}


def found_in(data, hidden):
    """Whether bytes hold one of the texts, as it is or in base64."""
    forms = [form for text in hidden for form in (text.encode(), base64.b64encode(text.encode()).rstrip(b"="))]
    return [form for form in forms if form in data]


def test_no_secret_is_in_any_answer_log_or_file(server):
    token, password, later = (secrets.token_hex(12) + '"/é' for _ in range(3))
    hidden = [text[:24] for text in (token, password, later)]
    made = server.connect(
        "blab", "source-odd", {"behaviour": "blab", "token": token, "login": {"password": password}},
        streams=[{"name": "numbers", "stream": "blab"}])
    assert made["config"] == {"behaviour": "blab", "token": "****", "login": {"password": "****"}}
    document = server.wait_for("blab", lambda document: document["restarts"] >= 1)
    assert "****" in document["last_error"]["message"], document
    assert any("connecting with ****" in line for line in server.log_lines("blab"))

    # A new token; the other secret stays, though its place says "****".
    answer = server.request("PATCH", "/v1/connectors/blab", {
        "config": {"token": later, "login": {"password": "****"}}}, {"Content-Type": "application/merge-patch+json"})
    assert answer.status == 200 and answer.json["config"]["token"] == "****", answer
    until(lambda: len([line for line in server.log_lines("blab") if "has expired" in line]) >= 1)
    answers = [answer] + [server.get(path) for path in (
        "/v1/connectors/blab", "/v1/connectors", "/v1/connectors/blab/state", "/v1/connectors/blab/logs",
        "/v1/streams/blab/records", "/v1/connector_types", "/v1/connector_types/source-odd", "/metrics")]
    answers.append(server.request("PUT", "/v1/connectors/blab", {
        "type": "source-odd", "config": {"behaviour": "count", "token": token},
        "streams": [{"name": "numbers", "stream": "blab"}]}))
    assert answers[-1].status == 409, answers[-1]
    answers.append(server.request("POST", "/v1/connector_types/source-odd:check", {
        "config": {"behaviour": token, "token": token}}))
    server.act("blab", "pause")
    server.wait_for("blab", "paused")
    for answer in answers:
        assert not found_in(answer.body, hidden), answer
    assert not found_in(server.log.read_bytes(), hidden)
    server.stop()
    for path in files(server):
        assert not found_in(path.read_bytes(), hidden), path


def test_the_program_gets_its_secrets_by_files_of_its_own(server):
    token = secrets.token_hex(12)
    server.odd("waits", "silence", token=token)
    pid = server.wait_program("odd_connector.py")
    arguments = pathlib.Path(f"/proc/{pid}/cmdline").read_bytes().decode().split("\0")
    config = pathlib.Path(arguments[arguments.index("--config") + 1])
    assert token.encode() in config.read_bytes()
    assert stat.S_IMODE(config.stat().st_mode) & 0o077 == 0
    assert stat.S_IMODE(config.parent.stat().st_mode) & 0o077 == 0
    assert token not in "".join(arguments)
    environment = pathlib.Path(f"/proc/{pid}/environ").read_bytes()
    assert token.encode() not in environment and b"KEY_OF_THE_SERVER" not in environment
    # Even if the server cannot clean up.
    server.kill()
    assert poll(lambda: not config.exists() and not config.parent.exists()), f"{config} is left"
    assert poll(lambda: not os.path.exists(f"/proc/{pid}")), "the connector outlives the server"
    server.start()


def test_connectors_come_and_go_and_leave_nothing(server):
    chance = random.Random(50)

    def cycle(number, moment):
        """One is made and deleted: at once, when its program runs, or when it is done."""
        server.odd("fleeting", "count", stream="s", count=10 if number % 2 else 100_000, pause=0.01, token="t" * 20)
        if moment == "running":
            configs.add(config_of(until(programs)[0]))
        elif moment == "done" and number % 2:
            server.wait_for("fleeting", "completed")
        server.disconnect("fleeting")
        assert server.get("/v1/connectors/fleeting").status == 404

    def programs():
        """What runs, by its id; 0 stands for a short one that was over before anybody saw it."""
        is_over = server.connector("fleeting")["state"] == "completed"
        return server.programs("odd_connector.py") or [0] * is_over

    def config_of(pid):
        try:
            arguments = pathlib.Path(f"/proc/{pid}/cmdline").read_bytes().decode().split("\0")
            return pathlib.Path(arguments[arguments.index("--config") + 1])
        except (OSError, ValueError):  # it has just ended
            return server.directory / "none" / "none"

    def left():
        """Files that came since `before`. A server's own logs do not count: it makes a spare one when it finds time."""
        return [path for path in files(server) - before if not path.match("lanes/*/wal-*.log")]

    configs = set()
    cycle(0, "running")
    assert poll(lambda: not server.descendants())
    descriptors = len(os.listdir(f"/proc/{server.process.pid}/fd"))
    before = files(server)
    for number in range(CYCLES):
        cycle(number, chance.choice(["at once", "running", "done"]))
    assert poll(lambda: not server.descendants()), "a process is left"
    assert len(configs) > CYCLES // 10 and not [path for path in configs if path.exists() or path.parent.exists()]
    assert poll(lambda: len(os.listdir(f"/proc/{server.process.pid}/fd")) <= descriptors + 4), (
        "descriptors are left")
    # The records are in files of their own from the next checkpoint on, up to ten seconds later, or when it stops.
    assert server.request("DELETE", "/v1/streams/s").status == 204
    assert poll(lambda: not left()), f"files are left: {left()}"
    assert server.stop() == 0 and not left()
