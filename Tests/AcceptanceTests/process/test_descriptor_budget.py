"""With a low open file limit, excess connections get 503, and storage keeps the descriptors that it needs."""

import contextlib
import socket

from support.server import PATIENCE

LIMIT = 256
SHARDS = 100


def test_excess_readers_get_503_while_reads_and_checkpoints_continue(fresh):
    server = fresh("--loops", "2").start(wrap=("prlimit", f"--nofile={LIMIT}:{LIMIT}"))
    server.create("live")
    server.create("s", {"shards": SHARDS})
    with contextlib.ExitStack() as stack:
        kept = stack.enter_context(contextlib.closing(server.connection()))
        assert server.get("/livez", connection=kept).status == 200
        readers = []
        for _ in range(2 * LIMIT):
            readers.append(stack.enter_context(socket.create_connection(("127.0.0.1", server.port), PATIENCE)))
            readers[-1].sendall(b"GET /v1/streams/live/records?live=sse HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert {reader.recv(12)[9:] for reader in readers} == {b"200", b"503"}

        paths = [f"/v1/streams/s/shards/{shard}/records" for shard in range(SHARDS)]
        for path in paths:
            assert server.request("POST", path, {"n": 1}, connection=kept).status == 200
        # A backup starts with a checkpoint, so the reads that follow open segment files.
        assert server.get("/v1/backup", connection=kept).status == 200
        assert len(list(server.directory.glob("data/shards/*/*/*.seg"))) >= SHARDS
        assert {server.get(path, connection=kept).status for path in paths} == {200}
    assert "Too many open files" not in server.log.read_text()
