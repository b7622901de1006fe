"""The requests that every transport must handle identically."""

import contextlib
import itertools
import os
import pathlib
import random
import subprocess
import tempfile
import time
from collections.abc import Iterator

from support import readings
from support.server import BINARY, PATIENCE, Server, drawn_seed

from . import writes
from .channel import CONGESTED, FAST, HANG_SECONDS, Endpoint, Pace
from .messages import Client, HangError, Request
from .model import StreamModel, Write
from .reads import BOUNDED_FORMATS, LIVE_FORMATS, MergedRead, Read, Record, check_all_records
from .sizes import BOUNDARIES, LARGE_BODY_BYTES, RECORD_BYTES_MAX, near_boundary
from .transports import TRANSPORTS, connect

SEED_OFFSETS = range(int(os.environ.get("SEEDS") or 1))
"""Test parameters. A test's seed is SEED plus its offset, so that test IDs stay the same from run to run."""

JSON_SHARD, BINARY_SHARD, PUT_SHARD, POST_SHARD = SHARDS = range(4)
"""Concurrent appends share a shard. Each upload has its own, because other writes could interleave with its lines."""

PACES = (
    FAST, CONGESTED, Pace(read_bytes=4093, small_buffers=True),
    Pace(read_bytes=16_381, small_buffers=True, bytes_per_second=1_000_000, slow_seconds=0.02))

_stream_numbers = itertools.count()


@contextlib.contextmanager
def temporary_stream(server: Server, shard_count: int = 1) -> Iterator[StreamModel]:
    model = StreamModel(f"transport-{next(_stream_numbers)}", shard_count)
    server.create(model.name, {"shards": shard_count})
    yield model
    response = server.request("DELETE", f"/v1/streams/{model.name}")
    assert response.status < 300, response


def write_all(client: Client, model: StreamModel, batch: list[Write]) -> None:
    model.apply(batch, client.exchange([write.request for write in batch]), client.is_ordered)


def read_all(client: Client, reads: list[Read | MergedRead]) -> None:
    for read, response in zip(reads, client.exchange([read.request for read in reads]), strict=True):
        read.check(response)


def fill(server: Server, model: StreamModel, body_bytes: int, line_bytes: int = 1000) -> None:
    """Appends about `body_bytes` to shard 0, followed by three short records.

    The short records are a separate batch, so the last write of a streamed read is small and follows a large one.
    """
    rng = random.Random(body_bytes)
    sizes = [min(2_000_000, body_bytes - start) for start in range(0, body_bytes, 2_000_000)]
    batches = [*(writes.json_values(rng, size, line_bytes) for size in sizes), [b"1", b"2", b"3"]]
    with connect("keep-alive", direct(server)) as client:
        write_all(client, model, [writes.lines(model, 0, values) for values in batches])


def direct(server: Server) -> Endpoint:
    """Returns the endpoint of the server itself. A TLS server's certificate is self-signed."""
    ca_file = server.arguments[server.arguments.index("--tls-cert") + 1] if server.tls else None
    return Endpoint(server.port, ca_file)


def run_seed(server: Server, endpoint: Endpoint, transport: str, seed_offset: int) -> None:
    """Runs writes, reads and pulls through `endpoint`. `server` is used only to create and delete resources."""
    seed = drawn_seed() + seed_offset
    print(f"To reproduce, set SEED={seed} and run this test with the seed offset 0.")
    rng = random.Random(f"{seed}/{transport}/{bool(endpoint.ca_file)}")
    pace = rng.choice(PACES)
    # A half-close ends a live read by design: the server cannot distinguish it from a reader that has disconnected.
    live_formats = [] if TRANSPORTS[transport].half_close else LIVE_FORMATS
    with temporary_stream(server, len(SHARDS)) as model, connect(transport, endpoint, pace, seed) as client:
        write_all(client, model, _random_writes(model, rng, append_count=rng.choice([4, 12, 40])))
        _read_while_writing(client, model, rng, live_formats)
        read_all(client, [MergedRead(model)])
        _pull_everything(server, client, model, rng)


def _random_lines(rng: random.Random, at_most: int) -> list[bytes]:
    body_bytes = near_boundary(rng, at_most)
    line_bytes = rng.choice([max(40, body_bytes // 40), near_boundary(rng, at_most), RECORD_BYTES_MAX])
    return writes.json_values(rng, body_bytes, line_bytes, compressible=rng.random() < 0.5)


def _random_writes(model: StreamModel, rng: random.Random, append_count: int) -> list[Write]:
    """Returns at least one write for every shard. The more appends there are, the smaller they are."""
    at_most = (4 << 20) // max(8, append_count)
    batch = [
        writes.lines(model, PUT_SHARD, _random_lines(rng, 1 << 20) + _random_lines(rng, 1 << 20), "PUT"),
        writes.lines(model, POST_SHARD, _random_lines(rng, 1 << 20), "POST", "?stream=true"),
        writes.single(model, BINARY_SHARD, rng.randbytes(near_boundary(rng, at_most)), "application/octet-stream")]
    for _ in range(append_count):
        if rng.random() < 0.5:
            batch.append(writes.lines(model, JSON_SHARD, _random_lines(rng, at_most)))
        else:
            size = rng.choice([rng.randrange(2, 200), near_boundary(rng, at_most)])
            batch.append(writes.single(model, JSON_SHARD, writes.json_value(rng, size)))
    rng.shuffle(batch)
    return [writes.with_random_encoding(write, rng) for write in batch]


def _random_read(model: StreamModel, rng: random.Random, format_name: str, tails: list[int]) -> Read:
    """Returns a read that starts at an existing record and ends at or before the shard's entry in `tails`."""
    shard = rng.choice([shard for shard in SHARDS if shard != BINARY_SHARD or "newline" not in format_name])
    start = rng.choice([0, 0, rng.randrange(len(model.shards[shard]))])
    end = rng.choice([tails[shard], tails[shard], rng.randint(start + 1, tails[shard])])
    return Read(model, shard, format_name, start, end)


def _read_while_writing(client: Client, model: StreamModel, rng: random.Random, live_formats: list[str]) -> None:
    """Mixes reads of existing records, further writes, and live reads that include those writes."""
    batch = _random_writes(model, rng, append_count=3)
    tails = [len(values) for values in model.shards]
    reads = [_random_read(model, rng, name, tails) for name in BOUNDED_FORMATS]
    for write in batch:
        tails[write.shard] += len(write.values)
    live_reads = [_random_read(model, rng, name, tails) for name in live_formats]
    steps: list[Read | Write] = [*batch, *reads]
    rng.shuffle(steps)
    # On an ordered connection, a live read would wait forever for the writes queued after it.
    steps = [*steps, *live_reads] if client.is_ordered else [*live_reads, *steps]
    results = list(zip(steps, client.exchange([step.request for step in steps]), strict=True))
    written = [(step, response) for step, response in results if isinstance(step, Write)]
    model.apply([step for step, _ in written], [response for _, response in written], client.is_ordered)
    for step, response in results:
        if isinstance(step, Read):
            step.check(response)


def _pull_everything(server: Server, client: Client, model: StreamModel, rng: random.Random) -> None:
    """Checks that concurrent pulls deliver every record exactly once, and acknowledges the records."""
    path = f"/v1/subscriptions/{model.name}"
    settings = {"stream": model.name, "ordering": "none", "ack_deadline": "1h", "max_in_flight": 100_000}
    assert server.request("PUT", path, settings).status == 201
    records: list[Record] = []
    deadline = time.monotonic() + HANG_SECONDS
    while len(records) < sum(map(len, model.shards)):
        if time.monotonic() > deadline:
            raise HangError(f"pulls delivered only {len(records)} records")
        limits = [{"max_messages": 10_000, "max_bytes": str(size)} for size in (near_boundary(rng, 1 << 20), 16 << 20)]
        messages = []
        for response in client.exchange([Request.with_json("POST", f"{path}:pull", limit) for limit in limits]):
            text = response.expect(200).body.decode()
            messages += readings.members(text, 0, {"messages": readings.items(readings.message)})[0]["messages"]
        if not messages:
            time.sleep(0.01)
            continue
        records += [(one["record"].shard, one["record"].offset, one["record"].value) for one in messages]
        ack_ids = [message["ack_id"] for message in messages]
        (response,) = client.exchange([Request.with_json("POST", f"{path}:ack", {"ack": ack_ids})])
        assert response.expect(200).json["results"] == [{"ack_id": ack_id, "status": "ok"} for ack_id in ack_ids]
    check_all_records(model, sorted(records), "pulls")
    assert server.request("DELETE", path).status < 300


def run_boundary_sweep(server: Server, endpoint: Endpoint, transport: str) -> None:
    """Sends a body of every boundary size, and one byte less and more. Reads each back as a body of the same size."""
    rng = random.Random(transport)
    sizes = [boundary + delta for boundary in BOUNDARIES for delta in (-1, 0, 1)] + [LARGE_BODY_BYTES]
    with temporary_stream(server) as model, connect(transport, endpoint) as client:
        batch = [writes.lines(model, 0, writes.json_values(rng, size, 100_000)) for size in sizes]
        responses = client.exchange([write.request for write in batch])
        model.apply(batch, responses, client.is_ordered)
        ranges = [response.json["ranges"][0] for response in responses]
        # The largest bodies are read only once, to limit the running time.
        read_all(client, [
            Read(model, 0, name, int(one["start"]), int(one["end"]))
            for size, one in zip(sizes, ranges, strict=True)
            for name in rng.sample(["newline", "newline-page"], 2 if size < 500_000 else 1)])


def run_backup(model: StreamModel, endpoint: Endpoint, transport: str) -> None:
    """Downloads a backup, restores it, and compares the restored stream with the model."""
    seed = drawn_seed()
    with connect(transport, endpoint, random.Random(f"{seed}/{transport}").choice(PACES), seed) as client:
        (response,) = client.exchange([Request("GET", "/v1/backup")])
    with tempfile.TemporaryDirectory(prefix="millrace-restored-") as directory:
        archive = pathlib.Path(directory, "backup.tar")
        archive.write_bytes(response.expect(200).body)
        restore = subprocess.run(
            [BINARY, "restore", archive, "--data", f"{directory}/data"], capture_output=True, timeout=PATIENCE)
        assert restore.returncode == 0, restore.stderr
        with Server(directory, ["--loops", "1"]) as restored, connect("keep-alive", direct(restored)) as client:
            read_all(client, [MergedRead(model)])
