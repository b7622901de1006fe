"""A backup of a running server is the server at one moment, whatever goes on; and restored it is that server."""

import concurrent.futures
import http.client
import json
import random
import shutil
import socket
import subprocess
import threading

import pytest

from support.backups import PATH, check_whole, take, unpacked
from support.consumers import ack, pull, subscribe
from support.data_files import data, tool
from support.polling import poll, until
from support.server import BINARY, LONG, PATIENCE, Server

SEEDS = range(20 if LONG else 1)


def restored(fresh, archive, *arguments: str) -> Server:
    """A server over what the command makes of the archive; not started yet."""
    server = fresh(*arguments)
    done = tool("restore", archive, "--data", data(server))
    assert done.returncode == 0 and "Next, run " in done.stdout, done
    check_whole(server)
    return server


class Reader:
    """One that takes the beginning of a backup, and the rest when it is told to."""

    def __init__(self, server: Server):
        self.connection = server.connection()
        self.connection.sock = socket.socket()
        self.connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        self.connection.sock.settimeout(PATIENCE)
        self.connection.sock.connect(("127.0.0.1", server.port))
        self.connection.request("GET", PATH)
        self.answer = self.connection.getresponse()
        assert self.answer.status == 200, self.answer.read()

    def save(self, path) -> None:
        with open(path, "wb") as file:
            shutil.copyfileobj(self.answer, file, 1 << 20)

    def close(self) -> None:
        self.answer.close()
        self.connection.close()


def fill(server: Server, stream: str, shards: int, mebibytes: int) -> None:
    """Each shard gets so much."""
    server.create(stream, {"shards": shards})
    for shard in range(shards):
        for number in range(mebibytes):
            values = [{"n": number, "i": index, "pad": "x" * 100_000} for index in range(10)]
            assert server.append_lines(stream, values, shard=shard).status == 200


def contents(server: Server, stream: str) -> list[bytes]:
    """Each shard's values."""
    shards = server.get(f"/v1/streams/{stream}/shards").json["items"]
    raw = {"Accept": "application/octet-stream;framing=newline"}
    answers = [
        server.get(f"/v1/streams/{stream}/shards/{index}/records", headers=raw) for index in range(len(shards))]
    assert {answer.status for answer in answers} == {200}
    return [answer.body for answer in answers]


# One moment

class Actor(threading.Thread):
    """Does one thing after another to what is its own, by a seed, and remembers them in order."""

    def __init__(self, server: Server, number: int, seed: int):
        super().__init__(daemon=True)
        self.server, self.own = server, f"a{number}-"
        self.random = random.Random(f"{seed}/{number}")
        self.model, self.log, self.made = Model(), [], 0
        self.stopping, self.failure = threading.Event(), None

    def run(self) -> None:
        try:
            self.do("create", self.own + "queue", 2)
            subscribe(self.server, self.own + "work", self.own + "queue")
            self.log.append(("subscribe",))
            while not self.stopping.is_set():
                self.act()
        except BaseException as error:  # the test shows it
            self.failure = error

    def act(self) -> None:
        streams = sorted(self.model.streams)
        stream = self.random.choice(streams)
        shards = self.model.streams[stream]["shards"]
        shard = self.random.randrange(len(shards))
        chance = self.random.random()
        if chance < 0.1 and len(streams) < 6:
            self.made += 1
            self.do("create", f"{self.own}{self.made}", self.random.randint(1, 4))
        elif chance < 0.2:
            self.do("label", stream, f"l{len(self.log)}")
        elif chance < 0.25 and not stream.endswith("queue"):
            self.do("delete", stream)
        elif chance < 0.35 and not stream.endswith("queue"):
            earliest, values = shards[shard]
            self.do("trim", stream, shard, self.random.randint(earliest, len(values)))
        elif chance < 0.5:
            self.consume()
        else:
            values = [f"{len(self.log)}.{index}" for index in range(self.random.randint(1, 5))]
            self.do("append", stream, shard, values)

    def do(self, kind: str, stream: str, *rest) -> None:
        path = f"/v1/streams/{stream}"
        if kind == "create":
            answer = self.server.request("PUT", path, {"shards": rest[0]})
        elif kind == "label":
            answer = self.server.request("PATCH", path, {"labels": {"l": rest[0]}})
        elif kind == "delete":
            answer = self.server.request("DELETE", path)
        elif kind == "trim":
            answer = self.server.request("POST", f"{path}/shards/{rest[0]}:trim", {"before": str(rest[1])})
        else:
            answer = self.server.append_lines(stream, rest[1], shard=rest[0])
        assert answer.status in (200, 201, 204), answer
        self.note((kind, stream, *rest))

    def consume(self) -> None:
        messages = pull(self.server, self.own + "work", max_messages=self.random.randint(1, 6))["messages"]
        if messages:
            ack(self.server, self.own + "work", messages)
            self.note(("ack", {(one["record"]["shard"], int(one["record"]["offset"])) for one in messages}))

    def note(self, entry) -> None:
        self.model.apply(entry)
        self.log.append(entry)

    def check(self, server: Server, done: int) -> None:
        """What `server` has is what there was after `done` of the deeds, or some more, and nothing of later ones."""
        listed = server.get(f"/v1/streams?prefix={self.own}").json["items"]
        found = {one["name"]: {
            "label": one["labels"].get("l"),
            "shards": [self.shard(server, one["name"], index, shard) for index, shard in enumerate(
                server.get(f"/v1/streams/{one['name']}/shards").json["items"])]} for one in listed}
        waiting = set()
        while messages := pull(server, self.own + "work", max_messages=1000)["messages"]:
            waiting |= {(one["record"]["shard"], int(one["record"]["offset"])) for one in messages}
        model = Model()
        for count, entry in enumerate(self.log, 1):
            model.apply(entry)
            if count >= done and model.is_like(found, waiting, self.own + "queue"):
                return
        raise AssertionError(f"{self.own} was never so after {done} deeds: {found}, {waiting}; {self.log}")

    @staticmethod
    def shard(server: Server, stream: str, index: int, shard: dict) -> tuple[int, list[str]]:
        records = server.read_all(stream, index)
        earliest = int(shard["earliest"])
        assert [int(one["offset"]) for one in records] == list(range(earliest, int(shard["tail"])))
        return earliest, [one["value"] for one in records]


class Model:
    """What an actor has."""

    def __init__(self):
        self.streams, self.acked = {}, set()

    def apply(self, entry) -> None:
        kind, *rest = entry
        if kind == "create":
            self.streams[rest[0]] = {"label": None, "shards": [(0, []) for _ in range(rest[1])]}
        elif kind == "label":
            self.streams[rest[0]]["label"] = rest[1]
        elif kind == "delete":
            del self.streams[rest[0]]
        elif kind == "trim":
            shards = self.streams[rest[0]]["shards"]
            shards[rest[1]] = rest[2], shards[rest[1]][1]
        elif kind == "append":
            self.streams[rest[0]]["shards"][rest[1]][1].extend(rest[2])
        elif kind == "ack":
            self.acked |= rest[0]

    def is_like(self, found: dict, waiting: set, queue: str) -> bool:
        kept = {name: {**stream, "shards": [(earliest, values[earliest:]) for earliest, values in stream["shards"]]}
                for name, stream in self.streams.items()}
        return kept == found and waiting == {
            (shard, offset) for shard, (_, values) in enumerate(kept[queue]["shards"])
            for offset in range(len(values))} - self.acked


@pytest.mark.parametrize("seed", SEEDS)
def test_it_is_one_moment_of_everything(seed, fresh, tmp_path):
    """Each of several clients, who do one thing after another all over the server's logs, finds what it had after one
    of them: all that was answered before the backup began, and nothing without what came before it."""
    server = fresh("--loops", "3").start()
    actors = [Actor(server, number, seed) for number in range(6)]
    for actor in actors:
        actor.start()
    taken = []
    for number in range(3):
        goals = [len(actor.log) + 25 for actor in actors]
        until(lambda goals=goals: any(actor.failure for actor in actors) or all(
            len(actor.log) >= goal for actor, goal in zip(actors, goals)))
        done = [len(actor.log) for actor in actors]
        take(server, tmp_path / f"{number}.tar")
        taken.append(done)
    for actor in actors:
        actor.stopping.set()
    for actor in actors:
        actor.join(PATIENCE)
        assert actor.failure is None and not actor.is_alive(), actor.failure
    assert not (data(server) / "backup").exists()
    for number, (done, make, loops) in enumerate(zip(taken, (restored, unpacked, restored), "312")):
        copy = make(fresh, tmp_path / f"{number}.tar", "--loops", loops).start()
        for actor, count in zip(actors, done):
            actor.check(copy, count)
        copy.create("new")
        assert copy.append("new", 1).status == 200
        assert copy.stop() == 0
        check_whole(copy)


# While it is taken

@pytest.fixture
def full(fresh):
    """A server with more than connections hold, in several shards."""
    server = fresh("--loops", "2").start()
    fill(server, "deleted", 3, 8)
    fill(server, "trimmed", 2, 8)
    return server


def test_what_is_deleted_meanwhile_is_in_it(full, fresh, tmp_path):
    before = {stream: contents(full, stream) for stream in ("deleted", "trimmed")}
    reader = Reader(full)
    assert full.request("DELETE", "/v1/streams/deleted").status == 204
    assert full.request("POST", "/v1/streams/trimmed:trim", {"before": "tail"}).status == 200
    assert full.append("trimmed", "after").status == 200
    kept = data(full) / "backup"
    # The next checkpoint removes them.
    until(lambda: len({path.name.split("-")[0] for path in kept.glob("*/*.seg")}) >= 4)
    reader.save(tmp_path / "backup.tar")
    reader.close()
    assert poll(lambda: not kept.exists())
    copy = restored(fresh, tmp_path / "backup.tar").start()
    assert {stream: contents(copy, stream) for stream in before} == before
    assert full.read("trimmed").json["records"][0]["value"] == "after"


def test_one_at_a_time_and_who_goes_away_frees_all(full, tmp_path):
    reader = Reader(full)
    second = full.get(PATH)
    assert (second.status, second.json["code"], second.json["retryable"]) == (409, "backup_running", True), second
    assert int(second.headers["retry-after"]) > 0
    assert full.request("HEAD", PATH).status == 200
    reader.close()
    assert poll(lambda: not (data(full) / "backup").exists())
    until(lambda: full.get("/v1/streams").status == 200)
    take(full, tmp_path / "backup.tar")


def test_a_crash_in_the_middle_harms_nothing(full, tmp_path):
    before = contents(full, "deleted")
    reader = Reader(full)
    assert (data(full) / "backup").exists()
    full.kill()
    with pytest.raises((http.client.IncompleteRead, ConnectionError)):
        reader.save(tmp_path / "cut.tar")
    reader.close()
    check_whole(full)
    full.start()
    assert not (data(full) / "backup").exists()
    assert contents(full, "deleted") == before
    take(full, tmp_path / "backup.tar")


def test_appends_go_on(full, tmp_path):
    """While one after another is taken, and each is answered."""
    full.create("s", {"shards": 4})
    with concurrent.futures.ThreadPoolExecutor(5) as pool:
        taken = pool.submit(lambda: [take(full, tmp_path / "backup.tar") for _ in range(4)])

        def append(shard):
            count = 0
            while not taken.done():
                assert full.append("s", count, shard=shard).status == 200
                count += 1
            return count

        counts = list(pool.map(append, range(4)))
        taken.result()
    assert min(counts) > 0
    assert [int(one["tail"]) for one in full.get("/v1/streams/s/shards").json["items"]] == counts


def test_the_command_replaces_a_file_by_a_whole_backup_only(fresh, tmp_path):
    server = fresh("--loops", "1").start()
    server.create("s")
    assert server.append("s", "kept").status == 200
    archive = tmp_path / "backup.tar"
    archive.write_text("the last one")
    done = tool("backup", archive, "--url", server.url)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", ""), done
    whole = archive.read_bytes()
    # The test still holds the port: nobody else answers there.
    server.kill()
    assert tool("backup", archive, "--url", server.url).returncode == 2
    assert archive.read_bytes() == whole and not list(tmp_path.glob("*.part"))
    assert restored(fresh, archive).start().read("s").json["records"][0]["value"] == "kept"


# What is no backup

@pytest.fixture
def archive(fresh, tmp_path):
    server = fresh("--loops", "2").start()
    server.create("s", {"shards": 2})
    for shard in range(2):
        assert server.append_lines("s", list(range(1000)), shard=shard).status == 200
    take(server, tmp_path / "backup.tar")
    return tmp_path / "backup.tar"


def refuse(archive, place, words):
    done = subprocess.run(
        [BINARY, "restore", archive, "--data", place], capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 1 and words in done.stderr, done


def test_what_is_cut_off_or_changed_is_not_restored(archive, tmp_path):
    whole = archive.read_bytes()
    chance = random.Random(1)
    place, broken = tmp_path / "place", tmp_path / "broken.tar"
    for size in (0, 100, 512, len(whole) - 512, *(chance.randrange(len(whole)) for _ in range(5))):
        broken.write_bytes(whole[:size])
        refuse(broken, place, "is truncated")
        assert not place.exists()
    for at in (0, 700, len(whole) - 2000, *(chance.randrange(len(whole) - 4096) for _ in range(5))):
        broken.write_bytes(whole[:at] + bytes([whole[at] ^ 4]) + whole[at + 1:])
        refuse(broken, place, "Nothing was restored")
        assert not place.exists()
    refuse(tmp_path / "none.tar", place, "No such file")


def test_a_server_refuses_what_tar_made_of_half_an_archive(archive, fresh):
    whole = archive.read_bytes()
    server = fresh()
    data(server).mkdir()
    archive.write_bytes(whole[:len(whole) - 3000])
    subprocess.run(["tar", "x", "-f", archive, "-C", data(server)], capture_output=True, check=False)
    assert list(data(server).iterdir())
    with pytest.raises(RuntimeError, match="millrace.store: the file is missing"):
        server.start()


def test_nothing_is_restored_over_something(archive, tmp_path):
    place = tmp_path / "place"
    place.mkdir()
    (place / "note").write_text("mine")
    refuse(archive, place, "is not empty")
    assert [path.name for path in place.iterdir() if path.name != "lock"] == ["note"]


def test_from_a_pipe_and_into_a_directory_where_it_was_broken_off(archive, fresh):
    server = fresh()
    (data(server) / "lanes").mkdir(parents=True)
    (data(server) / "lanes/restoring").touch()
    (data(server) / "lanes/0").mkdir()
    with open(archive, "rb") as file:
        done = subprocess.run(
            [BINARY, "restore", "-", "--data", data(server)], stdin=file, capture_output=True, text=True,
            timeout=PATIENCE)
    assert done.returncode == 0, done
    server.start()
    assert json.loads(server.read("s", 1).body)["records"][0]["value"] == 0


def test_secrets_stay_with_the_owner(archive, fresh):
    for make in restored, unpacked:
        server = make(fresh, archive)
        for path in data(server).rglob("*"):
            assert path.is_dir() or path.stat().st_mode & 0o077 == 0, path
