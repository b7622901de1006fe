"""Mounts a small file system, runs a server on it, and fills it."""

import os
import shutil
import subprocess
import time

import pytest

from support.polling import until
from support.server import Server

# The disk must hold the server's 256 MiB reserve and several 64 MiB segments, because a trim frees whole segments.
SIZE = 640 << 20
# The tests check whole batches, so each 2 MB batch has only a few records.
LINES = 10
PAD = b"p" * 200_000
TMPFS, EXT4 = "tmpfs", "ext4"


def whole(kind):
    return pytest.param(kind, marks=pytest.mark.long)


@pytest.fixture
def small_disk(request, tmp_path):
    place = tmp_path / "disk"
    place.mkdir()
    if request.param == TMPFS:
        command = ["mount", "-t", "tmpfs", "-o", f"size={SIZE}", "tmpfs", str(place)]
    else:
        image = tmp_path / "image"
        with open(image, "wb") as file:
            file.truncate(SIZE)
        made = shutil.which("mkfs.ext4", path=os.environ["PATH"] + ":/sbin:/usr/sbin")
        if made is None:
            pytest.fail("mkfs.ext4 is not installed. Run `make deps-test`.")
        subprocess.run([made, "-q", "-m", "0", str(image)], check=True)
        command = ["mount", "-o", "loop", str(image), str(place)]
    mounted = subprocess.run(command, capture_output=True, text=True)
    if mounted.returncode != 0:
        pytest.skip(f"mounting {request.param} is not permitted here: {mounted.stderr.strip()}")
    yield place
    # The SQL workers of a killed server can keep their files open for a moment longer.
    subprocess.run(["umount", "--lazy", str(place)], check=True)


def server_on(disk):
    server = Server(disk / "server", ("--loops", "1"))
    server.directory.mkdir()
    server.log = disk.parent / "server.log"  # The log must stay writable when the disk is full.
    return server


def line(number, index):
    return b'{"n":%d,"i":%d,"pad":"%s"}' % (number, index, PAD)


def append(server, number, stream="s"):
    batch = b"\n".join(line(number, index) for index in range(LINES))
    return server.append(stream, batch, {"Content-Type": "application/x-ndjson"}, raw=True)


def fill(server, acknowledged):
    """Appends until the disk stays full, and returns the last response. The first rejection may be temporary, because
    the server then deletes the log files that it no longer needs."""
    while len(acknowledged) < 4000:
        answer = append(server, len(acknowledged))
        if answer.status == 429:
            time.sleep(0.1)
        elif answer.status == 200:
            acknowledged.append(int(answer.json["ranges"][0]["start"]))
        elif answer.status == 507 and stays_full(server):
            return answer
    raise AssertionError("the disk never filled")


def stays_full(server, seconds=3):
    """Returns whether the server, which checks for free space every second, stays unready for `seconds`."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        if server.get("/readyz").status == 200:
            return False
        time.sleep(0.1)
    return True


def wait_for(server, status, seconds=60):
    """Returns the response of /readyz once it has this status."""
    return until(
        lambda: server.get("/readyz"),
        lambda: (server.log_text(), subprocess.run(["du", "-ah", server.directory], capture_output=True, text=True)),
        accept=lambda response: response.status == status, seconds=seconds, interval=0.1, error=AssertionError)


def ballast(place):
    """Fills the remaining space with a file, as another program might, and returns its path."""
    path = place / "ballast"
    with open(path, "wb", buffering=0) as file:
        for piece in (1 << 20, 4096):
            try:
                while True:
                    file.write(b"\1" * piece)
            except OSError:
                pass
    return path
