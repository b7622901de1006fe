"""Checkpoints: each record comes into its own segment; of those that fail, log, /readyz and /metrics tell."""

import json
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.data_files import find, flip
from support.metrics import families, value
from support.polling import until
from support.server import LONG, Server

FAILING = "checkpoints are failing: "
OVER = "checkpoints are succeeding again"
# One a second.
FAILURES = 10 if LONG else 3


def lines(server: Server, text: str) -> list[dict[str, str]]:
    """The events of the server's log that begin so."""
    events = [json.loads(line) for line in server.log.read_text().splitlines() if line.startswith("{")]
    return [event for event in events if event["message"].startswith(text)]


def failing(server: Server) -> float:
    return value(families(server), "millrace_store_checkpoints_failing", lane="0")


@pytest.mark.parametrize("seed", range(30 if LONG else 1))
def test_frames_that_lie_mixed_in_the_log_come_into_their_own_segments(fresh, seed: int) -> None:
    """With fewer and more shards than are written side by side, and frames around the sizes that are read at once."""
    chance = random.Random(seed)
    shards = (3, 40, 70)[seed % 3]
    server = fresh("--loops", "1").start()
    server.create("s", {"shards": shards})
    model: list[dict[int, str]] = [{} for _ in range(shards)]

    def append(shard: int, text: str) -> None:
        answer = server.append("s", text, shard=shard)
        assert answer.status == 200, answer
        model[shard][int(answer.json["ranges"][0]["start"])] = text

    # A stop makes a checkpoint; the second one goes on behind the first.
    for _ in range(2):
        sizes = chance.choices([0, 1000, 8000, 250_000, 600_000], [100, 100, 60, 1, 1], k=400)
        texts = [chance.randbytes(size // 2 + chance.randrange(150)).hex() for size in sizes]
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(append, chance.choices(range(shards), k=len(texts)), texts))
        assert server.stop() == 0
        server.start()
    for shard, wanted in enumerate(model):
        assert {int(record["offset"]): record["value"] for record in server.read_all("s", shard)} == wanted
    assert value(families(server), "millrace_store_reads_from_log", "_total", lane="0") == 0


def test_checkpoints_that_fail_are_heard_while_appends_go_on(fresh):
    server = fresh("--loops", "1", "--log-format", "json").start()
    data = server.directory / "data"
    assert failing(server) == 0 and server.get("/readyz").json == {"status": "ok"}
    (data / "shards").mkdir(exist_ok=True)
    (data / "shards" / "0").write_text("another program's")
    server.create("s")
    count = 0

    def warnings() -> list[str]:
        nonlocal count
        assert server.append("s", {"n": count}).status == 200
        count += 1
        ready = server.get("/readyz")
        assert ready.status == 200 and ready.json["status"] == "ok", ready
        return ready.json.get("warnings", [])

    until(warnings, interval=0.1)
    [warning] = warnings()
    assert "checkpoints are failing" in warning and "shards/0" in warning, warning
    assert failing(server) == 1
    assert "checkpoints_failing" in [item["kind"] for item in server.get("/v1/problems").json["items"]]
    until(lambda: value(families(server), "millrace_store_failed_checkpoints", "_total", lane="0") >= FAILURES,
          interval=0.1)
    [line] = lines(server, FAILING)
    assert line["level"] == "error" and line["log"] == f"{data}/lanes/0" and line["failures"] == "1"
    assert "shards/0" in line["reason"] and "Check the disk" in line["message"], line

    (data / "shards" / "0").unlink()
    until(lambda: not warnings(), interval=0.1)
    assert server.get("/readyz").json == {"status": "ok"} and failing(server) == 0
    assert len(lines(server, FAILING)) == 1
    [line] = lines(server, OVER)
    assert line["level"] == "notice" and int(line["failures"]) >= FAILURES and int(line["seconds"]) >= FAILURES - 1
    server.kill()
    server.start()
    assert [record["value"]["n"] for record in server.read_all("s")] == list(range(count))


def test_a_log_that_is_damaged_under_a_running_server_is_named(fresh):
    server = fresh("--loops", "1", "--log-format", "json").start()
    server.create("s")
    for number in range(3):
        assert server.append("s", f"value {number}").status == 200
    log, place = find(server.directory / "data", b'"value 1"')
    flip(log, place + 1)
    until(lambda: lines(server, FAILING), interval=0.1)
    [line] = lines(server, FAILING)
    named = f"lanes/0/{log.name} is corrupt at byte "
    assert line["reason"].startswith(named) and ", offset 1: " in line["reason"], line
    assert 0 < place - int(line["reason"].removeprefix(named).split(":")[0]) < 200
    assert "Copy the data that you need before you restart" in line["message"]
    assert server.append("s", "value 3").status == 200
    flip(log, place + 1)
    until(lambda: lines(server, OVER), interval=0.1)
    assert [record["value"] for record in server.read_all("s")] == [f"value {number}" for number in range(4)]
