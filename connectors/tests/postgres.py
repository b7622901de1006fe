"""A real PostgreSQL server for tests: made in a temporary directory, thrown away at the end."""
import contextlib
import hashlib
import os
import pathlib
import shutil
import socket
import subprocess
import sys
import tempfile
import time

import psycopg

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "scripts"))
from ports import held_port  # noqa: E402

PASSWORD = "s3cret/pass'word"
KEPT = ROOT / ".build"
SETTINGS = {
    "listen_addresses": "127.0.0.1",
    "wal_level": "logical",
    "max_replication_slots": "100",
    "max_wal_senders": "20",
    "fsync": "off",
    "full_page_writes": "off",
}


def binaries():
    """The directory of initdb and pg_ctl, or None if PostgreSQL is not installed. POSTGRES_BIN overrides it."""
    if os.environ.get("POSTGRES_BIN"):
        return pathlib.Path(os.environ["POSTGRES_BIN"]).resolve()
    versions = pathlib.Path("/usr/lib/postgresql").glob("*/bin/initdb")
    newest = max(versions, key=lambda path: int(path.parts[-3]), default=None)
    found = newest or shutil.which("initdb")
    return pathlib.Path(found).parent if found else None


@contextlib.contextmanager
def deaf_port():
    """A port of the test's own that nobody listens on, now or later."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        yield taken.getsockname()[1]


class Server:
    """One server with password authentication, on a loopback port and on a socket in `directory`."""

    def __init__(self):
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix="pg-", dir="/tmp"))
        self.port, self._holder = held_port()
        # The server refuses to run as root.
        self._user = {"user": "postgres", "group": "postgres", "extra_groups": []} if os.getuid() == 0 else {}
        if self._user:
            shutil.chown(self.directory, "postgres", "postgres")
        password = self.directory / "password"
        password.write_text(PASSWORD)
        password.chmod(0o644)
        self._initialise(f"--pwfile={password}")
        settings = {**SETTINGS, "port": self.port, "unix_socket_directories": self.directory}
        with open(self.directory / "data/postgresql.conf", "a") as file:
            file.writelines(f"{name} = '{value}'\n" for name, value in settings.items())
        self._databases = 0

    def _initialise(self, password):
        """initdb needs a second of a processor: what it made once is kept, and copied from then on."""
        options = ["--username=postgres", "--auth=scram-sha-256", "--encoding=UTF8", "--locale=C.UTF-8", "--no-sync"]
        made_with = repr((str(binaries()), os.getuid(), PASSWORD, options)).encode()
        kept = KEPT / f"postgres-{hashlib.sha256(made_with).hexdigest()[:16]}"
        data = self.directory / "data"
        if kept.exists():
            subprocess.run(["cp", "-a", kept, data], check=True)
            return
        self._run("initdb", password, *options, f"--pgdata={data}")
        KEPT.mkdir(exist_ok=True)
        copy = pathlib.Path(tempfile.mkdtemp(prefix="postgres-", dir=KEPT))
        subprocess.run(["cp", "-a", data, copy / "data"], check=True)
        with contextlib.suppress(OSError):  # another was faster
            (copy / "data").rename(kept)
        shutil.rmtree(copy)

    def start(self):
        self._control("start", f"--log={self.directory}/log")

    def stop(self, mode="fast"):
        """`mode` is `fast`, or `immediate` for a crash."""
        self._control("stop", f"--mode={mode}")

    def restart(self, mode="fast"):
        self.stop(mode)
        self.start()

    def remove(self):
        self.stop("immediate")
        shutil.rmtree(self.directory)
        self._holder.close()

    def create_database(self):
        """The name of a new empty database."""
        self._databases += 1
        name = f"test_{self._databases}"
        with self.connect("postgres") as connection:
            connection.execute(f"CREATE DATABASE {name}")
        return name

    def config(self, database):
        """What a connector's configuration needs to reach `database` over TCP."""
        return {"host": "127.0.0.1", "port": self.port, "database": database, "username": "postgres",
                "password": PASSWORD}

    def connect(self, database):
        """A connection that commits each statement."""
        return psycopg.connect(host="127.0.0.1", port=self.port, dbname=database, user="postgres", password=PASSWORD,
                               autocommit=True)

    def _control(self, command, *options):
        self._run("pg_ctl", command, "--wait", f"--pgdata={self.directory}/data", *options)

    def _run(self, program, *arguments):
        with open(self.directory / "commands.log", "ab") as log:
            subprocess.run([binaries() / program, *arguments], cwd=self.directory, check=True, stdout=log,
                           stderr=log, stdin=subprocess.DEVNULL, **self._user)


def drop_slot(connection: psycopg.Connection, slot: str) -> None:
    """Once the server has noticed that whoever read from it is gone."""
    deadline = time.monotonic() + 60
    while True:
        try:
            connection.execute("SELECT pg_drop_replication_slot(%s)", [slot])
            return
        except psycopg.errors.ObjectInUse:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.05)
