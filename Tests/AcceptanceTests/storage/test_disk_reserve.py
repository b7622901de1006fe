"""After another program has filled the disk completely, the operations that free space and a restart still work."""

import contextlib
import os
import shutil

import pytest

from support.polling import until
from support.server import LONG
from support.small_disks import EXT4, TMPFS, append, server_on, whole

pytestmark = pytest.mark.parametrize("small_disk", [TMPFS, whole(EXT4)], indirect=True)


def fill(disk):
    """Takes all the space that is free now."""
    with open(disk / "filler", "ab", buffering=0) as file:
        for size in (16 << 20, 1 << 20, 4096, 1024):
            with contextlib.suppress(OSError):
                for _ in range(1024):
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)
    assert shutil.disk_usage(disk).free < 64 << 10


def segments(server):
    return list(server.directory.glob("data/shards/*/*/*.seg"))


def reserve_bytes(server):
    name = "millrace_store_emergency_reserve_bytes "
    [line] = [line for line in server.get("/metrics").body.decode().splitlines() if line.startswith(name)]
    return float(line.removeprefix(name))


@pytest.fixture
def server(small_disk):
    with contextlib.closing(server_on(small_disk)) as server:
        yield server.start()


def test_deleting_trimming_and_shortening_retention_free_space(server, small_disk):
    for stream in ("deleted", "trimmed", "expired"):
        server.create(stream)
        assert append(server, 0, stream).status == 200
    assert server.stop() == 0
    fill(small_disk)
    server.start_unready()
    for left, (method, path, body) in zip((2, 1, 0), [
            ("DELETE", "deleted", None), ("POST", "trimmed/shards/0:trim", {"before": "10"}),
            ("PATCH", "expired", {"retention": {"age": "1s"}})], strict=True):
        fill(small_disk)
        answer = server.request(method, f"/v1/streams/{path}", body)
        assert answer.status in (200, 204), answer
        until(lambda left=left: len(segments(server)) == left)
    (small_disk / "filler").unlink()
    until(lambda: server.get("/readyz").status == 200 and reserve_bytes(server) == 16 << 20)


def test_tokens_can_be_revoked_while_the_disk_is_filled_again_and_again(server, small_disk):
    def create(name, headers=None):
        answer = server.request("PUT", f"/v1/tokens/{name}", {"scopes": ["admin"]}, headers)
        assert answer.status == 201, answer
        return {"Authorization": f"Bearer {answer.json['secret']}"}

    admin = create("admin")
    tokens = {f"t{number}": create(f"t{number}", admin) for number in range(40 if LONG else 8)}
    for name, headers in tokens.items():
        fill(small_disk)
        assert server.request("DELETE", f"/v1/tokens/{name}", headers=admin).status == 204
        assert server.get("/v1/streams", headers=headers).status == 401


@pytest.mark.long
def test_repeated_restarts_keep_records_that_cannot_be_checkpointed(server, small_disk):
    server.create("s")
    for number in range(12):
        assert append(server, number).status == 200
    for restart in range(1, 11):
        fill(small_disk)
        if restart % 3:
            server.kill()
        else:
            assert server.stop() == 0
        fill(small_disk)
        server.start_unready()
        answer = server.request("POST", "/v1/streams/s/shards/0:trim", {"before": str(restart)})
        assert answer.status == 200, answer
    assert append(server, 12).status == 507
    (small_disk / "filler").unlink()
    until(lambda: server.get("/readyz").status == 200)
    server.kill()
    server.start()
    assert [int(record["offset"]) for record in server.read_all("s")] == list(range(10, 120))


def test_a_start_without_a_reserve_names_the_full_disk(server, small_disk):
    assert server.stop() == 0
    shutil.rmtree(server.directory / "data/reserve")
    fill(small_disk)
    with pytest.raises(RuntimeError, match="the disk is full"):
        server.start_unready()
    assert "failed(" not in server.log_text() and "backup" not in server.log_text()
