"""What earlier releases stored (stores/README.md): unpacked, served as on the day it was written, compared whole."""

import datetime
import json
import pathlib
import subprocess
import tarfile
import time

import pytest

from support.consumers import pull, settle
from support.offline import require_loopback_only
from support.server import BINARY, PATIENCE, Server, TimedOut
from support.stored_catalog import DirectoryCatalog, assert_migrated
from support.stored_server import MigratingServer

STORES = pathlib.Path(__file__).parents[1] / "stores"
RECORD = ("shard", "offset", "timestamp", "key", "headers", "content_type", "value", "value_base64")
"""What version 1 tells of a record. Later ones may tell more."""
HOOK = "https://hook.example.org/x"
AUDIT = "_audit"
"""Only the server appends to this stream, and it may do so at any time."""


class Stored:
    """One archive in a folder of its own, and what a server that opens it has to give: more with each append."""

    def __init__(self, archive: str, folder: pathlib.Path, shims: list[pathlib.Path]):
        require_loopback_only()
        with tarfile.open(STORES / f"{archive}.tar.xz") as packed:
            packed.extraction_filter = getattr(tarfile, "data_filter", None)  # Python 3.11.2 has no filters.
            packed.extractall(folder)
        (self.folder,) = folder.iterdir()
        if (backup := self.folder / "backup.tar").exists():
            subprocess.run([BINARY, "restore", backup, "--data", self.folder / "data"], check=True, timeout=PATIENCE)
            assert_migrated(DirectoryCatalog(self.folder / "data").entries())
        self.want = want = json.loads((self.folder / "want.json").read_text())
        self.shims = shims
        self.gone: list = want.get("gone", [])
        self.acknowledged = {(shard, offset) for shard, offset in want["acked"]}
        self.once: list[dict] = want["idempotent"]
        self.records: dict[tuple[str, int], list[dict]] = {
            (stream, int(shard)): records
            for stream, shards in want["streams"].items() for shard, records in shards.items()}
        self.fields = {*RECORD, *(name for records in self.records.values() for record in records for name in record)}
        last = max(record["timestamp"] for records in self.records.values() for record in records)
        self.written = datetime.datetime.fromisoformat(last).timestamp()
        self.rounds = 0
        self.servers: list[Server] = []

    def server(self, *arguments: str) -> Server:
        """One over this store, not started yet."""
        require_loopback_only()
        self.servers.append(
            MigratingServer(self.folder, arguments, environment=self.environment(), token=self.want.get("token")))
        return self.servers[-1]

    def close(self) -> None:
        for server in self.servers:
            server.close()

    def environment(self) -> dict[str, str]:
        """It is a minute after the last record was written, so that idempotency keys still hold; and no name has an
        address, so that the webhook reaches nobody."""
        late = int(time.time() - self.written) - 60
        return {"LD_PRELOAD": " ".join(map(str, self.shims)), "SLOW_CLOCK_SECONDS": str(late)}

    # Reading

    def known_fields(self, record: dict) -> dict:
        """Drops the fields that were added to responses after this store was written."""
        return {name: value for name, value in record.items() if name in self.fields}

    def check(self, server: Server) -> None:
        """Everything that was stored is there, in its place, and nothing else."""
        for (stream, shard), wanted in self.records.items():
            found = [self.known_fields(record) for record in server.read_all(stream, shard)]
            assert (found[:len(wanted)] if stream == AUDIT else found) == wanted, (stream, shard)
        gone = [(record["offset"], record["value"]) for record in server.read_all("gone")]
        assert gone == [(str(offset), value) for offset, value in enumerate(self.gone)]
        self.check_repeats(server)
        self.check_hook(server)

    def check_repeats(self, server: Server) -> None:
        """Requests that were answered before are told so, and append nothing."""
        producer = {"Producer-Id": "w", "Producer-Epoch": "3", "Producer-Seq": "6"}
        for value, headers, ranges in (
                ({"once": 1}, {"Idempotency-Key": "k1"}, self.once),
                ({"p": 6}, producer, [{"shard": 0, "start": "207", "end": "208"}])):
            again = server.append("plain", value, headers)
            assert again.status == 200 and again.json["duplicate"] and again.json["ranges"] == ranges, again

    def check_hook(self, server: Server) -> None:
        hook = server.get("/v1/subscriptions/hook").json
        assert hook["stream"] == "plain" and hook["delivery"]["url"] == self.want.get("hook", HOOK), hook
        attempts = server.get("/v1/subscriptions/hook/attempts").json["items"]
        assert all("could not resolve" in one.get("error", "") for one in attempts), attempts

    def take_rest(self, server: Server) -> None:
        """What the subscription had not acknowledged comes, all of it, and nothing else."""
        rest = {
            (shard, record["offset"]) for (stream, shard), records in self.records.items() if stream == "orders"
            for record in records} - self.acknowledged
        deadline, count = time.monotonic() + PATIENCE, 500
        while rest:
            if time.monotonic() > deadline:
                raise TimedOut(f"{len(rest)} did not come, such as {min(rest)}")
            messages = pull(server, "work", max_messages=count, wait="1s")["messages"]
            places = [(one["record"]["shard"], one["record"]["offset"]) for one in messages]
            assert rest.issuperset(places), set(places) - rest
            # A machine that is busy may be later than the second that each message has; sooner with fewer of them.
            told = settle(server, "work", ack=[one["ack_id"] for one in messages])
            if "stale" in told:
                count = max(1, count // 2)
            done = {place for place, status in zip(places, told, strict=True) if status == "ok"}
            rest -= done
            self.acknowledged |= done
        assert pull(server, "work")["messages"] == []

    # Writing

    def append(self, server: Server) -> None:
        """Some more behind everything; it is to be there from now on."""
        self.rounds += 1
        for (stream, shard), records in self.records.items():
            if stream == AUDIT:
                continue
            value = {"behind": self.rounds, "of": stream}
            answer = server.append(stream, value, {"Record-Key": "late"}, shard)
            assert answer.status == 200, answer
            (place,) = answer.json["ranges"]
            assert int(place["start"]) == int(records[-1]["offset"]) + 1
            (record,) = server.read(stream, shard, from_=place["start"]).json["records"]
            assert record["value"] == value
            records.append(self.known_fields(record))
        assert server.append("gone", self.rounds).status == 200
        self.gone.append(self.rounds)

    def lives_on(self, server: Server) -> None:
        """The server, which runs, gives everything; and so does it after a stop and after a crash, with what came."""
        self.check(server)
        self.append(server)
        self.take_rest(server)
        assert server.stop() == 0, server.log_text()
        server.start()
        self.check(server)
        self.append(server)
        server.kill()
        server.start()
        self.check(server)
        self.take_rest(server)


def sampled(names: list[str], *short: str) -> list:
    """Returns `names` as test parameters, of which only those in `short` run outside the long suite."""
    return [pytest.param(name, marks=[] if name in short else [pytest.mark.long]) for name in names]


def archives(*, of_clusters: bool) -> list[str]:
    names = sorted(path.name.removesuffix(".tar.xz") for path in STORES.glob("*.tar.xz"))
    # The archives of 0.2.0 and later have different contents, and their own tests.
    return [name for name in names if ("cluster" in name) == of_clusters and name.startswith(("d647a56", "2cacb39"))]
