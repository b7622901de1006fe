"""Takes backups of a server and restores them."""

import contextlib
import shutil
import subprocess

from support.data_files import data, tool
from support.server import Server

PATH = "/v1/backup"


def take(server: Server, path) -> None:
    """Downloads a backup to `path`. A truncated response raises an exception."""
    connection = server.connection()
    with contextlib.closing(connection), open(path, "wb") as file:
        connection.request("GET", PATH)
        answer = connection.getresponse()
        assert answer.status == 200, answer.read()
        assert answer.headers["Content-Type"] == "application/x-tar"
        shutil.copyfileobj(answer, file, 1 << 20)


def unpacked(fresh, archive, *arguments: str) -> Server:
    """Restores `archive` with tar, verifies the data, and returns a server that has not been started."""
    server = fresh(*arguments)
    data(server).mkdir()
    subprocess.run(["tar", "x", "-f", archive, "-C", data(server)], check=True)
    check_whole(server)
    return server


def check_whole(server: Server) -> None:
    verified = tool("verify", "--quiet", data(server))
    assert verified.returncode == 0 and "No corruption found.\n" in verified.stdout, verified


def by_command(fresh, archive):
    server = fresh()
    done = tool("restore", archive, "--data", data(server))
    assert done.returncode == 0 and "revoked" in done.stdout, done
    return server
