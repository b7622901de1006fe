"""A deleted stream's records disappear from every file of a quiet server, and other records stay."""

import contextlib
import time

from support.data_files import data
from support.server import files_under

SECRET = "erase-this-value"


def files_with_secret(server):
    found = []
    for path in files_under(data(server)):
        with contextlib.suppress(FileNotFoundError, IsADirectoryError):
            if SECRET.encode() in path.read_bytes():
                found.append(path)
    return found


def test_records_are_erased_within_a_minute_even_if_the_server_restarts(fresh):
    quiet, restarted = servers = [fresh("--loops", "1").start() for _ in range(2)]
    for server in servers:
        for stream, value in (("deleted", SECRET), ("kept", "before")):
            server.create(stream)
            assert server.append(stream, value).status == 200
        assert files_with_secret(server)
        assert server.request("DELETE", "/v1/streams/deleted").status == 204
    restarted.kill()
    restarted.start()
    deadline = time.monotonic() + 60
    while found := files_with_secret(quiet) + files_with_secret(restarted):
        assert time.monotonic() < deadline, found
        time.sleep(2)
    for server in servers:
        assert server.append("kept", "after").status == 200
        server.kill()
        server.start()
        assert [record["value"] for record in server.read_all("kept")] == ["before", "after"]
